//! The snapshot controller for local volumes. It writes VolumeSnapshots, VolumeSnapshotContents,
//! finalizers of claims, and copy requests on Nodes.
//!
//! For the driver [`PROVISIONER`] it does the work of upstream's snapshot controller ([`snapshot`])
//! and of a CSI driver's snapshot sidecar ([`content`]). Upstream's controller may run at the same
//! time: both give a VolumeSnapshotContent ("content") the same name and derive the same status
//! from it, and each removes its own finalizers.

mod content;
mod snapshot;

use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    BUILT_IN_CLASS_NAME, PROVISIONER, SNAPSHOT_DIRECTORY_PREFIX, SNAPSHOT_GROUP,
};
use kontiki_api::{ObjectMeta, Quantity};
use kontiki_base::Clock;
use kontiki_json::{Value, json};
use kontiki_reconcile::builtin_crds::DefinitionBundle;
use kontiki_reconcile::{
    Action, CallError, Client, EventRecorder, Informer, InformerEvent, NO_SUBRESOURCE, ObjectRef,
    Reconciler, Selection, WorkQueue, run,
};

use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::storage::local_volume_requests::{
    DirectoryRequests, DirectoryResults, directory_copy_request,
};
use crate::views::{
    NodeView, PersistentVolume, PersistentVolumeClaim, VolumeSnapshot, VolumeSnapshotClass,
    VolumeSnapshotContent,
};
use crate::writes::{delete_if_same_uid, patch_if_unchanged};
use content::ContentStep;
use snapshot::{SnapshotInput, SnapshotStep};

/// One worker, so that a claim does not lose its finalizer while a snapshot of it is started.
const WORKERS: usize = 1;
const NAME: &str = "local-volume-snapshot-controller";
/// The finalizer of snapshots and contents, and of claims until their snapshots are taken.
const FINALIZER: &str = "kontiki.dev/local-snapshot";
/// The annotation that marks the default VolumeSnapshotClass of a driver.
const IS_DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// The index of local VolumeSnapshotContents by node.
const BY_NODE: &str = "node";

static DEFINITIONS: DefinitionBundle = DefinitionBundle {
    group: SNAPSHOT_GROUP,
    categories: &[],
    api_approval_url: "https://github.com/kubernetes-csi/external-snapshotter",
    version_annotation: "controller-gen.kubebuilder.io/version",
    version: "v8.0.0+kontiki.1",
    definition_source: include_str!("local_volume_snapshot/definitions.txt"),
};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum SnapshotKey {
    Snapshot(ControllerKey),
    /// A claim whose finalizer may have to be removed.
    Claim(ControllerKey),
    /// The VolumeSnapshotContents of a node. The empty name stands for contents without a valid
    /// volume or snapshot handle (`NODE/DIRECTORY`).
    Node(String),
}

#[derive(Clone)]
struct SnapshotInformers {
    snapshots: Informer<VolumeSnapshot>,
    contents: Informer<VolumeSnapshotContent>,
    classes: Informer<VolumeSnapshotClass>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    nodes: Informer<NodeView>,
}

struct SnapshotController {
    informers: SnapshotInformers,
    client: Client,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
}

/// Installs the CustomResourceDefinitions and the default VolumeSnapshotClass, and starts the
/// controller.
pub fn start(context: &ControllerContext) {
    let class = json!({
        "apiVersion": format!("{SNAPSHOT_GROUP}/v1"), "kind": "VolumeSnapshotClass",
        "metadata": {"name": BUILT_IN_CLASS_NAME, "annotations": {IS_DEFAULT_CLASS: "true"}},
        "driver": PROVISIONER, "deletionPolicy": "Delete",
    });
    let (api, tasks, select_all) = (&context.api, &context.tasks, Selection::default);
    DEFINITIONS.install(
        context.client_with_field_manager(NAME),
        (VolumeSnapshotClass::resource(), class),
        tasks,
    );
    // The informers of the snapshot resources are not shared: a master waits for all shared
    // informers before it starts the controllers, and the definitions may not exist yet.
    let informers = SnapshotInformers {
        snapshots: Informer::start(tasks, api, VolumeSnapshot::resource(), select_all()),
        contents: Informer::start(tasks, api, VolumeSnapshotContent::resource(), select_all()),
        classes: Informer::start(tasks, api, VolumeSnapshotClass::resource(), select_all()),
        claims: context.informer(known::persistentvolumeclaims()),
        volumes: context.informer(known::persistentvolumes()),
        nodes: context.informer(known::nodes()),
    };
    let queue = WorkQueue::default();
    informers.add_event_handlers(&queue);
    let controller = SnapshotController {
        informers,
        client: context.client_with_field_manager(NAME),
        recorder: context.recorder(NAME),
        clock: context.clock.clone(),
    };
    run(tasks, &queue, WORKERS, Arc::new(controller));
}

fn has_finalizer(meta: &ObjectMeta) -> bool {
    meta.finalizers.iter().any(|f| f == FINALIZER)
}

/// The patch that adds the controller's finalizer.
fn add_finalizer_patch(meta: &ObjectMeta) -> Value {
    let finalizers: Vec<&str> = meta
        .finalizers
        .iter()
        .map(String::as_str)
        .chain([FINALIZER])
        .collect();
    json!({"metadata": {"finalizers": finalizers}})
}

/// The patch that removes these finalizers.
fn remove_finalizers_patch(meta: &ObjectMeta, removed: &[&str]) -> Value {
    let others = meta
        .finalizers
        .iter()
        .filter(|f| !removed.contains(&f.as_str()));
    json!({"metadata": {"finalizers": others.collect::<Vec<_>>()}})
}

impl SnapshotInformers {
    fn add_event_handlers(&self, queue: &WorkQueue<SnapshotKey>) {
        self.contents.add_indexer(BY_NODE, |c| {
            Vec::from_iter(c.is_local().then(|| content::node_of(c).to_owned()))
        });
        let (q, contents) = (queue.clone(), self.contents.clone());
        self.snapshots.add_event_handler(move |e| {
            let (snapshot, m) = (e.object(), &e.object().metadata);
            q.add(SnapshotKey::Snapshot(key_of(m)));
            if let Some(claim) = &snapshot.spec.source.persistent_volume_claim_name {
                q.add(SnapshotKey::Claim((m.namespace.clone(), claim.clone())));
            }
            if let Some(content) = contents.get("", &snapshot.content_name()) {
                q.add(SnapshotKey::Node(content::node_of(&content).to_owned()));
            }
        });
        let q = queue.clone();
        self.contents.add_event_handler(move |e| {
            let r = &e.object().spec.volume_snapshot_ref;
            q.add(SnapshotKey::Snapshot((r.namespace.clone(), r.name.clone())));
            q.add(SnapshotKey::Node(content::node_of(e.object()).to_owned()));
        });
        let (q, snapshots) = (queue.clone(), self.snapshots.clone());
        self.classes.add_event_handler(move |_| {
            for snapshot in snapshots.list() {
                q.add(SnapshotKey::Snapshot(key_of(&snapshot.metadata)));
            }
        });
        let (q, snapshots) = (queue.clone(), self.snapshots.clone());
        self.claims.add_event_handler(move |e| {
            let m = &e.object().metadata;
            if has_finalizer(m) {
                q.add(SnapshotKey::Claim(key_of(m)));
            }
            // Snapshots may wait for their source claim, and deleted snapshots wait for claims that
            // are being restored from them.
            for snapshot in snapshots.in_namespace(&m.namespace) {
                if snapshot.status.ready_to_use != Some(true) || snapshot.metadata.is_deleting() {
                    q.add(SnapshotKey::Snapshot(key_of(&snapshot.metadata)));
                }
            }
        });
        let q = queue.clone();
        self.nodes.add_event_handler(move |e| {
            let is_same = |old: &NodeView, new: &NodeView| {
                old.metadata.annotations == new.metadata.annotations
            };
            if !matches!(e, InformerEvent::Updated { old, new } if is_same(old, new)) {
                q.add(SnapshotKey::Node(e.object().metadata.name.clone()));
            }
        });
    }
}

#[async_trait]
impl Reconciler<SnapshotKey> for SnapshotController {
    fn name(&self) -> &'static str {
        "local-volume-snapshot"
    }

    async fn reconcile(&self, key: &SnapshotKey) -> Result<Action, CallError> {
        let caches = &self.informers;
        tokio::join!(
            caches.snapshots.wait_for_sync(),
            caches.contents.wait_for_sync(),
            caches.classes.wait_for_sync(),
            caches.claims.wait_for_sync(),
            caches.volumes.wait_for_sync(),
            caches.nodes.wait_for_sync()
        );
        match key {
            SnapshotKey::Snapshot((namespace, name)) => {
                if let Some(snapshot) = caches.snapshots.get(namespace, name) {
                    self.sync_snapshot(&snapshot).await?;
                }
            }
            SnapshotKey::Claim((namespace, name)) => self.sync_claim(namespace, name).await?,
            SnapshotKey::Node(name) => self.sync_node(name).await?,
        }
        Ok(Action::AwaitChange)
    }
}

impl SnapshotController {
    /// Executes one step. The watch event of its write triggers the next step.
    async fn sync_snapshot(&self, snapshot: &VolumeSnapshot) -> Result<(), CallError> {
        let (caches, client, m) = (&self.informers, &self.client, &snapshot.metadata);
        let claim = snapshot.spec.source.persistent_volume_claim_name.as_ref();
        let claim = claim.and_then(|name| caches.claims.get(&m.namespace, name));
        let volume = claim
            .as_ref()
            .and_then(|c| caches.volumes.get("", &c.spec.volume_name));
        let content = caches.contents.get("", &snapshot.content_name());
        let restores_from_snapshot = |c: &Arc<PersistentVolumeClaim>| {
            let source = c.source_to_copy().filter(|s| s.is_snapshot());
            c.status.phase == "Pending" && source.is_some_and(|s| s.name == m.name)
        };
        let input = SnapshotInput {
            snapshot,
            content: content.as_deref(),
            claim: claim.as_deref(),
            volume: volume.as_deref(),
            classes: &caches.classes.list(),
            is_being_restored: m.is_deleting()
                && caches
                    .claims
                    .in_namespace(&m.namespace)
                    .iter()
                    .any(restores_from_snapshot),
            now: self.clock.now(),
        };
        let (snapshots, contents) = (
            VolumeSnapshot::resource(),
            VolumeSnapshotContent::resource(),
        );
        let object_ref = || ObjectRef::new(snapshots, m);
        match snapshot::plan(&input) {
            None => {}
            Some(SnapshotStep::RecordWaitingEvent(reason, text)) => {
                self.recorder.normal(object_ref(), reason, text);
            }
            Some(SnapshotStep::Patch(patch)) => {
                patch_if_unchanged(
                    client,
                    &caches.snapshots,
                    snapshots,
                    snapshot,
                    NO_SUBRESOURCE,
                    patch,
                )
                .await?;
            }
            Some(SnapshotStep::SetStatus(status)) => {
                let patch = json!({ "status": status });
                patch_if_unchanged(
                    client,
                    &caches.snapshots,
                    snapshots,
                    snapshot,
                    "status",
                    patch,
                )
                .await?;
                if let Some(why) = status["error"]["message"].as_str() {
                    self.recorder
                        .warning(object_ref(), "SnapshotCreationFailed", why);
                } else if status["readyToUse"] == true {
                    let text = format!("Snapshot {} is ready to use.", m.key());
                    self.recorder.normal(object_ref(), "SnapshotReady", text);
                }
            }
            Some(SnapshotStep::ProtectClaim(claim)) => {
                let (r, patch) = (
                    known::persistentvolumeclaims(),
                    add_finalizer_patch(&claim.metadata),
                );
                patch_if_unchanged(client, &caches.claims, r, claim, NO_SUBRESOURCE, patch).await?;
            }
            Some(SnapshotStep::CreateContent(content)) => {
                match client.create(contents, "", &content).await {
                    Ok(created) => caches.contents.cache_write_response(&created),
                    Err(e) if e.is_already_exists() => {}
                    Err(e) => return Err(e),
                }
            }
            Some(SnapshotStep::BindContent(content)) => {
                let patch = json!({"spec": {"volumeSnapshotRef": {"uid": m.uid}}});
                patch_if_unchanged(
                    client,
                    &caches.contents,
                    contents,
                    content,
                    NO_SUBRESOURCE,
                    patch,
                )
                .await?;
            }
            Some(SnapshotStep::DeleteContent(content)) => {
                delete_if_same_uid(client, contents, &content.metadata).await?;
            }
        }
        Ok(())
    }

    /// Removes the finalizer of a claim that has no pending snapshot.
    async fn sync_claim(&self, namespace: &str, name: &str) -> Result<(), CallError> {
        let caches = &self.informers;
        let Some(claim) = caches
            .claims
            .get(namespace, name)
            .filter(|c| has_finalizer(&c.metadata))
        else {
            return Ok(());
        };
        let is_pending = |s: &Arc<VolumeSnapshot>| {
            s.spec.source.persistent_volume_claim_name.as_deref() == Some(name)
                && has_finalizer(&s.metadata)
                && !s.metadata.is_deleting()
                && s.status.ready_to_use != Some(true)
        };
        if !caches
            .snapshots
            .in_namespace(namespace)
            .iter()
            .any(is_pending)
        {
            let patch = remove_finalizers_patch(&claim.metadata, &[FINALIZER]);
            let r = known::persistentvolumeclaims();
            patch_if_unchanged(
                &self.client,
                &caches.claims,
                r,
                &*claim,
                NO_SUBRESOURCE,
                patch,
            )
            .await?;
        }
        Ok(())
    }

    /// Syncs the contents of a node. Annotations of the Node carry the requests to copy and remove
    /// directories, and the kubelet's results.
    async fn sync_node(&self, name: &str) -> Result<(), CallError> {
        let caches = &self.informers;
        let node = caches.nodes.get("", name);
        let results = node.as_deref().map(DirectoryResults::from_node);
        let mut requests = DirectoryRequests::default();
        for content in caches.contents.by_index(BY_NODE, name) {
            let r = &content.spec.volume_snapshot_ref;
            let snapshot = caches.snapshots.get(&r.namespace, &r.name);
            let is_used =
                snapshot.is_some_and(|s| content.is_bound_to(&s) && !s.metadata.is_deleting());
            let size = |volume: &str| {
                caches
                    .volumes
                    .get("", volume)?
                    .capacity()
                    .map(Quantity::to_int_rounded_up)
            };
            for step in content::plan(&content, is_used, results.as_ref(), size, self.clock.now()) {
                let (subresource, patch) = match step {
                    ContentStep::Patch(patch) => (NO_SUBRESOURCE, patch),
                    ContentStep::SetStatus(status) => ("status", json!({ "status": status })),
                    ContentStep::Copy { source, target } => {
                        requests
                            .copies
                            .insert(target, directory_copy_request(&source, &caches.volumes));
                        continue;
                    }
                    ContentStep::RemoveDirectory(directory) => {
                        requests.directories_to_discard.insert(directory);
                        continue;
                    }
                };
                let r = VolumeSnapshotContent::resource();
                patch_if_unchanged(
                    &self.client,
                    &caches.contents,
                    r,
                    &*content,
                    subresource,
                    patch,
                )
                .await?;
            }
        }
        match node {
            Some(node) => {
                requests
                    .replace_on_node_for_prefix(
                        &self.client,
                        &caches.nodes,
                        &node,
                        SNAPSHOT_DIRECTORY_PREFIX,
                    )
                    .await
            }
            None => Ok(()),
        }
    }
}
