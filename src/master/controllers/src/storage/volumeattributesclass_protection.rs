//! The VolumeAttributesClass protection controller: a finalizer keeps a deleted class until no
//! PersistentVolumeClaim or PersistentVolume uses it.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::{by_name, known};
use kontiki_api::{ObjectMeta, Resource};
use kontiki_json::json;
use kontiki_reconcile::{
    Action, CallError, Client, Informer, InformerEvent, NO_SUBRESOURCE, Reconciler, WorkQueue, run,
};

use crate::context::ControllerContext;
use crate::views::{PartialObjectMetadata, PersistentVolume, PersistentVolumeClaim};
use crate::writes::patch_if_unchanged;

const WORKERS: usize = 1;
const FINALIZER: &str = "kubernetes.io/vac-protection";
/// The index of claims and volumes by the classes that they use.
const BY_CLASS: &str = "volumeattributesclass";

struct ProtectionController {
    resource: &'static Resource,
    classes: Informer<PartialObjectMetadata>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    client: Client,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = by_name("storage.k8s.io", "v1", "volumeattributesclasses");
    let resource = resource.expect("the resource is in the catalogue");
    let classes = context.informer::<PartialObjectMetadata>(resource);
    let claims = context.informer::<PersistentVolumeClaim>(known::persistentvolumeclaims());
    let volumes = context.informer::<PersistentVolume>(known::persistentvolumes());
    claims.add_indexer(BY_CLASS, |c| classes_of_claim(c).into_iter().collect());
    volumes.add_indexer(BY_CLASS, |v| classes_of_volume(v).into_iter().collect());
    let queue: WorkQueue<String> = WorkQueue::default();
    let q = queue.clone();
    classes.add_event_handler(move |e| {
        let m = &e.object().metadata;
        if m.is_deleting() || !has_finalizer(m) {
            q.add(m.name.clone());
        }
    });
    let q = queue.clone();
    claims.add_event_handler(move |e| {
        released_classes(e, classes_of_claim)
            .into_iter()
            .for_each(|c| q.add(c));
    });
    let q = queue.clone();
    volumes.add_event_handler(move |e| {
        released_classes(e, classes_of_volume)
            .into_iter()
            .for_each(|c| q.add(c));
    });
    let controller = ProtectionController {
        resource,
        classes,
        claims,
        volumes,
        client: context.client_with_field_manager("volumeattributesclass-protection-controller"),
    };
    run(&context.tasks, &queue, WORKERS, Arc::new(controller));
}

/// The classes that a claim uses: the requested class, the current class, and the target of a
/// pending modification.
fn classes_of_claim(claim: &PersistentVolumeClaim) -> BTreeSet<String> {
    let status = &claim.status;
    let all = [
        &claim.spec.volume_attributes_class_name,
        &status.current_volume_attributes_class_name,
        &status
            .modify_volume_status
            .target_volume_attributes_class_name,
    ];
    all.into_iter().filter(|c| !c.is_empty()).cloned().collect()
}

fn classes_of_volume(volume: &PersistentVolume) -> BTreeSet<String> {
    let class = &volume.spec.volume_attributes_class_name;
    (!class.is_empty())
        .then(|| class.clone())
        .into_iter()
        .collect()
}

/// The classes that an object has stopped using.
fn released_classes<V>(
    event: &InformerEvent<V>,
    classes: fn(&V) -> BTreeSet<String>,
) -> BTreeSet<String> {
    match event {
        InformerEvent::Added(_) => BTreeSet::new(),
        InformerEvent::Updated { old, new } => &classes(old) - &classes(new),
        InformerEvent::Deleted(last) => classes(last),
    }
}

fn has_finalizer(meta: &ObjectMeta) -> bool {
    meta.finalizers.iter().any(|f| f == FINALIZER)
}

#[async_trait]
impl Reconciler<String> for ProtectionController {
    fn name(&self) -> &'static str {
        "volumeattributesclass-protection"
    }

    async fn reconcile(&self, name: &String) -> Result<Action, CallError> {
        tokio::join!(
            self.classes.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.volumes.wait_for_sync()
        );
        let Some(class) = self.classes.get("", name) else {
            return Ok(Action::AwaitChange);
        };
        let m = &class.metadata;
        let is_used = || {
            let using_claims = self.claims.by_index(BY_CLASS, name);
            !using_claims.is_empty() || !self.volumes.by_index(BY_CLASS, name).is_empty()
        };
        let finalizers: Vec<&str> = match (m.is_deleting(), has_finalizer(m)) {
            (true, true) if !is_used() => {
                let all = m.finalizers.iter().map(String::as_str);
                all.filter(|f| *f != FINALIZER).collect()
            }
            // Adds the finalizer to classes that were created before admission added it.
            (false, false) => {
                let all = m.finalizers.iter().map(String::as_str);
                all.chain([FINALIZER]).collect()
            }
            _ => return Ok(Action::AwaitChange),
        };
        let patch = json!({"metadata": {"finalizers": finalizers}});
        let (client, classes) = (&self.client, &self.classes);
        patch_if_unchanged(
            client,
            classes,
            self.resource,
            &*class,
            NO_SUBRESOURCE,
            patch,
        )
        .await?;
        Ok(Action::AwaitChange)
    }
}
