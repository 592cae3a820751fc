//! Creates, updates and deletes mirror pods, the API objects that represent static pods. Deleting a
//! mirror pod does not stop its static pod.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::well_known::MIRROR_POD_ANNOTATION;
use kontiki_json::Value;
use kontiki_model::core_v1;
use kontiki_reconcile::OwnershipView;
use kontiki_reconcile::client::DeleteOptions;
use kontiki_reconcile::{Action, CallError, PatchKind, Reconciler};
use serde::Deserialize;

use super::context::WorkerContext;
use crate::pod::static_pods::{PodKey, StaticPod};
use crate::pod::view::{Condition, Pod, PodStatus};

/// The number of mirror pods that are reconciled concurrently.
const WORKERS: usize = 2;
/// The retry delay while the node is not registered.
const NODE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The reconciler of mirror pods.
pub(super) struct MirrorPods {
    context: Arc<WorkerContext>,
}

/// Whether a mirror pod still represents the static pod with this UID.
fn represents(mirror: &Pod, uid: &str) -> bool {
    let mirrored_uid = mirror.metadata.annotations.get(MIRROR_POD_ANNOTATION);
    mirrored_uid.is_some_and(|mirrored| mirrored == uid) && !mirror.metadata.is_deleting()
}

/// Whether the mirror pod's status still matches the static pod's, meaning that no other component
/// has changed it.
fn is_unchanged(mirror: &PodStatus, status: &PodStatus) -> bool {
    let is_mirrored = |condition: &Condition| {
        let mut all = mirror.conditions.iter();
        all.any(|c| c.kind == condition.kind && c.status == condition.status)
    };
    mirror.phase == status.phase && status.conditions.iter().all(is_mirrored)
}

impl MirrorPods {
    /// Starts the reconciler.
    pub(super) fn start(context: &Arc<WorkerContext>) {
        let reconciler = Arc::new(MirrorPods {
            context: context.clone(),
        });
        let queue = &context.mirror_pod_queue;
        kontiki_reconcile::run(&context.tasks, queue, WORKERS, reconciler);
    }

    /// The static pod that runs under this name, and its manifest.
    fn running_static_pod(&self, key: &PodKey) -> Option<Arc<StaticPod>> {
        let context = &self.context;
        let running = context.pods.running_static_pods.get(&key.0, &key.1)?;
        let manifests = context.static_pods.desired_pods.lock();
        let manifest = manifests.get(key)?;
        (manifest.uid() == running.metadata.uid).then(|| manifest.clone())
    }

    async fn create(&self, pod: &StaticPod) -> Result<Action, CallError> {
        let context = &self.context;
        let name = &context.config.node_name;
        let node: OwnershipView = match context.client.get(known::nodes(), "", name).await {
            Err(e) if e.is_not_found() => return Ok(Action::RequeueAfter(NODE_RETRY_DELAY)),
            node => node?,
        };
        // The API server accepts pods from a kubelet only if its Node owns them.
        let owner = model!(meta_v1::OwnerReference, {
            "apiVersion": "v1", "kind": "Node", "name": name, "uid": node.metadata.uid,
            "controller": true,
        });
        let mut object = pod.object.clone();
        let mut mirror = core_v1::Pod::of_mut(&mut object);
        mirror.status().remove();
        mirror.metadata().uid().remove();
        mirror.metadata().owner_references().set_json(vec![owner]);
        mirror
            .metadata()
            .annotations()
            .insert(MIRROR_POD_ANNOTATION, pod.uid());
        let namespace = &pod.pod.metadata.namespace;
        let created = context
            .client
            .create(known::pods(), namespace, &object)
            .await?;
        context.pods.assigned_in_api.cache_write_response(&created);
        Ok(Action::AwaitChange)
    }

    async fn delete(&self, mirror: &Pod) -> Result<Action, CallError> {
        let metadata = &mirror.metadata;
        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            ..DeleteOptions::for_uid(&metadata.uid)
        };
        let client = &self.context.client;
        let deleted = client.delete(known::pods(), &metadata.namespace, &metadata.name, &options);
        match deleted.await {
            // NotFound and Conflict mean that the pod is deleted or replaced, which the watch will
            // report.
            Err(e) if !e.is_not_found() && !e.is_conflict() => Err(e),
            _ => Ok(Action::AwaitChange),
        }
    }

    async fn copy_status(
        &self,
        key: &PodKey,
        uid: &str,
        mirror: &Pod,
    ) -> Result<Action, CallError> {
        let context = &self.context;
        let metadata = &mirror.metadata;
        let state = context.pod_states.get(uid);
        let written = state.and_then(|s| s.lock().status.written.clone());
        let Some(mut status) = written else {
            return Ok(Action::AwaitChange);
        };
        core_v1::PodStatus::of_mut(&mut status)
            .observed_generation()
            .set(metadata.generation);
        let view = PodStatus::deserialize(&status).unwrap_or_default();
        let mirror_status = (metadata.uid.clone(), status);
        let is_written =
            context.static_pods.mirror_statuses.lock().get(key) == Some(&mirror_status);
        if is_written && is_unchanged(&mirror.status, &view) {
            return Ok(Action::AwaitChange);
        }
        let patch = model!(core_v1::Pod, {
            "metadata": {"uid": metadata.uid}, "status": mirror_status.1,
        });
        let (pods, name) = (known::pods(), (&*metadata.namespace, &*metadata.name));
        let patched = context
            .client
            .patch(pods, name, "status", PatchKind::Merge, &patch);
        let patched: Value = match patched.await {
            Err(e) if e.is_not_found() => return Ok(Action::AwaitChange),
            patched => patched?,
        };
        context
            .static_pods
            .mirror_statuses
            .lock()
            .insert(key.clone(), mirror_status);
        context.pods.assigned_in_api.cache_write_response(&patched);
        Ok(Action::AwaitChange)
    }
}

#[async_trait]
impl Reconciler<PodKey> for MirrorPods {
    fn name(&self) -> &'static str {
        "mirror-pods"
    }

    async fn reconcile(&self, key: &PodKey) -> Result<Action, CallError> {
        let context = &self.context;
        context.static_pods.wait_for_manifests().await;
        context.pods.assigned_in_api.wait_for_sync().await;
        let running = self.running_static_pod(key);
        let is_expected = || {
            context.static_pods.desired_pods.lock().contains_key(key)
                || context.pod_states.is_terminating(key)
        };
        if running.is_none() && is_expected() {
            // The key is queued again when the static pod starts or terminates.
            return Ok(Action::AwaitChange);
        }
        match (running, context.pods.mirror_pod(&key.0, &key.1)) {
            (None, None) => Ok(Action::AwaitChange),
            (Some(pod), None) => self.create(&pod).await,
            (Some(pod), Some(mirror)) if represents(&mirror, pod.uid()) => {
                self.copy_status(key, pod.uid(), &mirror).await
            }
            (_, Some(mirror)) => {
                context.static_pods.mirror_statuses.lock().remove(key);
                self.delete(&mirror).await
            }
        }
    }
}
