//! The VolumeAttributesClass protection controller: a finalizer keeps a deleted class until no
//! PersistentVolumeClaim or PersistentVolume uses it.

use std::collections::BTreeSet;

use async_trait::async_trait;
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_reconcile::{Action, CallError, Informer, InformerEvent, Reconciler, View, WorkQueue};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, queue_of};
use crate::monitored_resources::builtin_resource;
use crate::views::{PartialObjectMetadata, PersistentVolume, PersistentVolumeClaim};
use crate::writes::{add_finalizer_patch, remove_finalizers_patch};

const WORKERS: usize = 1;
const FIELD_MANAGER: &str = "volumeattributesclass-protection-controller";
const FINALIZER: &str = "kubernetes.io/vac-protection";
/// The index of claims and volumes by the classes that they use.
const BY_CLASS: &str = "volumeattributesclass";

struct ProtectionController {
    classes: CachedClient<PartialObjectMetadata>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("storage.k8s.io", "v1", "volumeattributesclasses");
    let classes = context.cached_client::<PartialObjectMetadata>(resource, FIELD_MANAGER);
    let claims = context.informer::<PersistentVolumeClaim>(known::persistentvolumeclaims());
    let volumes = context.informer::<PersistentVolume>(known::persistentvolumes());
    claims.add_indexer(BY_CLASS, |c| classes_of_claim(c).into_iter().collect());
    volumes.add_indexer(BY_CLASS, |v| classes_of_volume(v).into_iter().collect());
    let queue = queue_of(&classes, |class| {
        let m = &class.metadata;
        (m.is_deleting() || !has_finalizer(m)).then(|| m.name.clone())
    });
    enqueue_released_classes(&queue, &claims, classes_of_claim);
    enqueue_released_classes(&queue, &volumes, classes_of_volume);
    let controller = ProtectionController {
        classes,
        claims,
        volumes,
    };
    context.run(&queue, WORKERS, controller);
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

/// Enqueues the classes that objects have stopped using.
fn enqueue_released_classes<V: View>(
    queue: &WorkQueue<String>,
    objects: &Informer<V>,
    classes: fn(&V) -> BTreeSet<String>,
) {
    let queue = queue.clone();
    objects.add_event_handler(move |event| {
        let released = match event {
            InformerEvent::Added(_) => return,
            InformerEvent::Updated { old, new } => &classes(old) - &classes(new),
            InformerEvent::Deleted(last) => classes(last),
        };
        released.into_iter().for_each(|class| queue.add(class));
    });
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
        let patch = match (m.is_deleting(), has_finalizer(m)) {
            (true, true) if !is_used() => remove_finalizers_patch(m, &[FINALIZER]),
            // Adds the finalizer to classes that were created before admission added it.
            (false, false) => add_finalizer_patch(m, FINALIZER),
            _ => return Ok(Action::AwaitChange),
        };
        self.classes.patch(&class, patch).await?;
        Ok(Action::AwaitChange)
    }
}
