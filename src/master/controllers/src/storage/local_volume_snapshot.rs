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
use kontiki_api::core_v1::PersistentVolumeClaimPhase;
use kontiki_api::local_volumes::{
    BUILT_IN_CLASS_NAME, PROVISIONER, SNAPSHOT_DIRECTORY_PREFIX, SNAPSHOT_GROUP,
};
use kontiki_api::{ObjectMeta, Quantity, Resource, model};
use kontiki_base::Clock;
use kontiki_reconcile::builtin_crds::DefinitionBundle;
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, Reconciler, Selection, View,
    WorkQueue,
};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::storage::local_volume_requests::{
    DirectoryRequests, DirectoryResults, directory_copy_request,
};
use crate::views::{
    NodeView, PersistentVolume, PersistentVolumeClaim, VolumeSnapshot, VolumeSnapshotClass,
    VolumeSnapshotContent,
};
use crate::writes::{add_finalizer_patch, remove_finalizers_patch};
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
    definition_source: include_str!("../../definitions.txt"),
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

struct SnapshotController {
    snapshots: CachedClient<VolumeSnapshot>,
    contents: CachedClient<VolumeSnapshotContent>,
    classes: Informer<VolumeSnapshotClass>,
    claims: CachedClient<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    nodes: CachedClient<NodeView>,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
}

/// Installs the CustomResourceDefinitions and the default VolumeSnapshotClass, and starts the
/// controller.
pub fn start(context: &ControllerContext) {
    let class = model!("VolumeSnapshotClass", {
        "apiVersion": format!("{SNAPSHOT_GROUP}/v1"), "kind": "VolumeSnapshotClass",
        "metadata": {"name": BUILT_IN_CLASS_NAME, "annotations": {IS_DEFAULT_CLASS: "true"}},
        "driver": PROVISIONER, "deletionPolicy": "Delete",
    });
    DEFINITIONS.install(
        context.client_with_field_manager(NAME),
        (VolumeSnapshotClass::resource(), class),
        &context.tasks,
    );
    let controller = SnapshotController {
        snapshots: unshared_client(context, VolumeSnapshot::resource()),
        contents: unshared_client(context, VolumeSnapshotContent::resource()),
        classes: unshared_client(context, VolumeSnapshotClass::resource()).informer,
        claims: context.cached_client(known::persistentvolumeclaims(), NAME),
        volumes: context.informer(known::persistentvolumes()),
        nodes: context.cached_client(known::nodes(), NAME),
        recorder: context.recorder(NAME),
        clock: context.clock.clone(),
    };
    let queue = WorkQueue::default();
    controller.add_event_handlers(&queue);
    context.run(&queue, WORKERS, controller);
}

/// The informers of the snapshot resources are not shared: a master waits for all shared informers
/// before it starts the controllers, and the definitions may not exist yet.
fn unshared_client<V: View>(
    context: &ControllerContext,
    resource: &'static Resource,
) -> CachedClient<V> {
    CachedClient {
        informer: Informer::start(&context.tasks, &context.api, resource, Selection::default()),
        resource,
        client: context.client_with_field_manager(NAME),
    }
}

fn has_finalizer(meta: &ObjectMeta) -> bool {
    meta.finalizers.iter().any(|f| f == FINALIZER)
}

impl SnapshotController {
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
        tokio::join!(
            self.snapshots.wait_for_sync(),
            self.contents.wait_for_sync(),
            self.classes.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.volumes.wait_for_sync(),
            self.nodes.wait_for_sync()
        );
        match key {
            SnapshotKey::Snapshot((namespace, name)) => {
                if let Some(snapshot) = self.snapshots.get(namespace, name) {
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
        let m = &snapshot.metadata;
        let claim = snapshot.spec.source.persistent_volume_claim_name.as_ref();
        let claim = claim.and_then(|name| self.claims.get(&m.namespace, name));
        let volume = claim
            .as_ref()
            .and_then(|c| self.volumes.get("", &c.spec.volume_name));
        let content = self.contents.get("", &snapshot.content_name());
        let restores_from_snapshot = |c: &Arc<PersistentVolumeClaim>| {
            let source = c.source_to_copy().filter(|s| s.is_snapshot());
            c.status.phase == PersistentVolumeClaimPhase::Pending
                && source.is_some_and(|s| s.name == m.name)
        };
        let input = SnapshotInput {
            snapshot,
            content: content.as_deref(),
            claim: claim.as_deref(),
            volume: volume.as_deref(),
            classes: &self.classes.list(),
            is_being_restored: m.is_deleting()
                && self
                    .claims
                    .in_namespace(&m.namespace)
                    .iter()
                    .any(restores_from_snapshot),
            now: self.clock.now(),
        };
        let object_ref = || self.snapshots.object_ref(snapshot);
        match snapshot::plan(&input) {
            None => {}
            Some(SnapshotStep::RecordWaitingEvent(reason, text)) => {
                self.recorder.normal(object_ref(), reason, text);
            }
            Some(SnapshotStep::Patch(patch)) => self.snapshots.patch(snapshot, patch).await?,
            Some(SnapshotStep::SetStatus(status)) => {
                self.snapshots.patch_status(snapshot, &status).await?;
                if let Some(why) = status["error"]["message"].as_str() {
                    self.recorder
                        .warning(object_ref(), "SnapshotCreationFailed", why);
                } else if status["readyToUse"] == true {
                    let text = format!("Snapshot {} is ready to use.", m.key());
                    self.recorder.normal(object_ref(), "SnapshotReady", text);
                }
            }
            Some(SnapshotStep::ProtectClaim(claim)) => {
                let patch = add_finalizer_patch(&claim.metadata, FINALIZER);
                self.claims.patch(claim, patch).await?;
            }
            Some(SnapshotStep::CreateContent(content)) => {
                self.contents.ensure("", &content).await?;
            }
            Some(SnapshotStep::BindContent(content)) => {
                let patch = model!("VolumeSnapshotContent", {
                    "spec": {"volumeSnapshotRef": {"uid": m.uid}},
                });
                self.contents.patch(content, patch).await?;
            }
            Some(SnapshotStep::DeleteContent(content)) => {
                self.contents.delete_if_same_uid(content).await?;
            }
        }
        Ok(())
    }

    /// Removes the finalizer of a claim that has no pending snapshot.
    async fn sync_claim(&self, namespace: &str, name: &str) -> Result<(), CallError> {
        let Some(claim) = self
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
        if !self
            .snapshots
            .in_namespace(namespace)
            .iter()
            .any(is_pending)
        {
            let patch = remove_finalizers_patch(&claim.metadata, &[FINALIZER]);
            self.claims.patch(&claim, patch).await?;
        }
        Ok(())
    }

    /// Syncs the contents of a node. Annotations of the Node carry the requests to copy and remove
    /// directories, and the kubelet's results.
    async fn sync_node(&self, name: &str) -> Result<(), CallError> {
        let node = self.nodes.get("", name);
        let results = node.as_deref().map(DirectoryResults::from_node);
        let mut requests = DirectoryRequests::default();
        for content in self.contents.by_index(BY_NODE, name) {
            let r = &content.spec.volume_snapshot_ref;
            let snapshot = self.snapshots.get(&r.namespace, &r.name);
            let is_used =
                snapshot.is_some_and(|s| content.is_bound_to(&s) && !s.metadata.is_deleting());
            let size = |volume: &str| {
                self.volumes
                    .get("", volume)?
                    .capacity()
                    .map(Quantity::to_int_rounded_up)
            };
            for step in content::plan(&content, is_used, results.as_ref(), size, self.clock.now()) {
                match step {
                    ContentStep::Patch(patch) => self.contents.patch(&content, patch).await?,
                    ContentStep::SetStatus(status) => {
                        self.contents.patch_status(&content, &status).await?;
                    }
                    ContentStep::Copy { source, target } => {
                        let request = directory_copy_request(&source, &self.volumes);
                        requests.copies.insert(target, request);
                    }
                    ContentStep::RemoveDirectory(directory) => {
                        requests.directories_to_discard.insert(directory);
                    }
                }
            }
        }
        if let Some(node) = node {
            requests
                .replace_on_node_for_prefix(&self.nodes, &node, SNAPSHOT_DIRECTORY_PREFIX)
                .await?;
        }
        Ok(())
    }
}
