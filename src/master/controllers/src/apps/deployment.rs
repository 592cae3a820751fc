//! The Deployment controller: keeps a ReplicaSet for each pod template, and rolls out new
//! templates. Writes ReplicaSets, and the status and revision annotation of Deployments.

mod annotations;
// The sizes of ReplicaSets that `maxSurge` and `maxUnavailable` allow.
mod limits;
mod plan;
mod revision;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_json::Value;
use kontiki_model::{metadata, metadata_mut};
use kontiki_reconcile::{Action, CallError, EventRecorder, Informer, InformerEvent, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, queue_of_keys};
use crate::controller_utils::{
    ControllerRefManager, Owner, add_pod_indexers, controlled_by, enqueue_owners_on_change,
};
use crate::views::{Deployment, Pod, ReplicaSet};
use crate::writes::is_namespace_terminating;

use annotations::REVISION;
pub(crate) use limits::max_replicas;
pub use plan::{DeploymentCommand, DeploymentPlan, plan};
use revision::{POD_TEMPLATE_HASH, find_new_replica_set, replica_set_name};

const WORKERS: usize = 5;
const NAME: &str = "deployment-controller";

struct DeploymentController {
    deployments: CachedClient<Deployment>,
    sets: CachedClient<ReplicaSet>,
    pods: Informer<Pod>,
    recorder: EventRecorder,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let deployments = context.cached_client::<Deployment>(known::deployments(), NAME);
    let sets = context.cached_client::<ReplicaSet>(known::replicasets(), NAME);
    let pods = context.informer::<Pod>(known::pods());
    add_pod_indexers(&pods);
    let queue = queue_of_keys(&deployments);
    enqueue_owners_on_change(&sets, &queue, &deployments, Deployment::selector);
    // With the strategy `Recreate`, new pods are created when the last old pod has terminated.
    let (q, s) = (queue.clone(), sets.clone());
    pods.add_event_handler(move |e| {
        let pod = e.object();
        if !matches!(e, InformerEvent::Deleted(_)) && !pod.is_terminated() {
            return;
        }
        let owner = pod.metadata.controller().filter(|o| o.kind == "ReplicaSet");
        let set = owner.and_then(|o| s.get(&pod.metadata.namespace, &o.name));
        if let Some(deployment) = set.as_ref().and_then(|s| s.metadata.controller()) {
            q.add((pod.metadata.namespace.clone(), deployment.name.clone()));
        }
    });
    let controller = DeploymentController {
        deployments,
        sets,
        pods,
        recorder: context.recorder(NAME),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for DeploymentController {
    fn name(&self) -> &'static str {
        "deployment"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.deployments.wait_for_sync(),
            self.sets.wait_for_sync(),
            self.pods.wait_for_sync()
        );
        let Some(deployment) = self.deployments.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        if deployment.selector().is_everything() {
            let object_ref = self.deployments.object_ref(&deployment);
            let text = "This deployment is selecting all pods. A non-empty selector is required.";
            self.recorder.warning(object_ref, "SelectingAll", text);
            return Ok(Action::AwaitChange);
        }
        let sets = self.claim_replica_sets(&deployment).await?;
        let plan = plan(
            &deployment,
            &sets,
            |new_set| self.has_old_pods(&sets, new_set),
            self.context.clock.now(),
        );
        let mut current = (*deployment).clone();
        for command in plan.commands {
            self.execute(&mut current, command).await?;
        }
        Ok(plan.requeue_after_seconds.map_or(Action::AwaitChange, |s| {
            Action::RequeueAfter(Duration::from_secs(u64::try_from(s).unwrap_or(1)))
        }))
    }
}

impl DeploymentController {
    /// The ReplicaSets that a Deployment controls, after adoption and release.
    async fn claim_replica_sets(
        &self,
        deployment: &Deployment,
    ) -> Result<Vec<Arc<ReplicaSet>>, CallError> {
        let selector = deployment.selector();
        let owner = Owner::new(known::deployments(), &deployment.metadata);
        let refs = ControllerRefManager::new(owner, &self.sets);
        let candidates = self.sets.in_namespace(&deployment.metadata.namespace);
        refs.claim(candidates, |s| selector.matches(&s.metadata.labels))
            .await
    }

    /// Whether any old ReplicaSet has pods that have not terminated.
    fn has_old_pods(&self, sets: &[Arc<ReplicaSet>], new: Option<&ReplicaSet>) -> bool {
        let is_old = |s: &ReplicaSet| new.is_none_or(|n| n.metadata.uid != s.metadata.uid);
        let has_pods = |s: &ReplicaSet| {
            let pods = controlled_by(&self.pods, &s.metadata.uid);
            s.status.replicas > 0 || pods.iter().any(|p| !p.is_terminated())
        };
        sets.iter().any(|s| is_old(s) && has_pods(s))
    }

    async fn execute(
        &self,
        deployment: &mut Deployment,
        command: DeploymentCommand,
    ) -> Result<(), CallError> {
        match command {
            DeploymentCommand::CreateReplicaSet {
                hash,
                replicas,
                annotations,
            } => {
                self.create_replica_set(deployment, &hash, replicas, &annotations)
                    .await
            }
            DeploymentCommand::Scale {
                set,
                replicas,
                annotations,
            } => {
                let patch = model!(apps_v1::ReplicaSet, {
                    "metadata": {"annotations": annotations},
                    "spec": {"replicas": replicas},
                });
                self.sets.patch(&set, patch).await?;
                if replicas != set.replicas() {
                    self.record_scaling(deployment, &set.metadata.name, set.replicas(), replicas);
                }
                Ok(())
            }
            DeploymentCommand::SetAnnotationsAndMinReadySeconds { set, annotations } => {
                let patch = model!(apps_v1::ReplicaSet, {
                    "metadata": {"annotations": annotations},
                    "spec": {"minReadySeconds": deployment.spec.min_ready_seconds},
                });
                self.sets.patch(&set, patch).await
            }
            DeploymentCommand::DeleteReplicaSet(set) => self.sets.delete_if_unchanged(&set).await,
            DeploymentCommand::SetRevision(revision) => {
                let patch = model!(apps_v1::Deployment, {
                    "metadata": {"annotations": {REVISION: revision}},
                });
                // At the main resource, an annotation would raise the generation.
                self.patch_status(deployment, patch).await
            }
            DeploymentCommand::SetStatus(status) => {
                let patch = model!(apps_v1::Deployment, { "status": status });
                self.patch_status(deployment, patch).await
            }
        }
    }

    async fn create_replica_set(
        &self,
        deployment: &mut Deployment,
        hash: &str,
        replicas: i32,
        annotations: &BTreeMap<String, String>,
    ) -> Result<(), CallError> {
        let set = new_replica_set(deployment, hash, replicas, annotations);
        match self.sets.create(&deployment.metadata.namespace, &set).await {
            Ok(created) => {
                if replicas > 0 {
                    self.record_scaling(deployment, object::name(&created), 0, replicas);
                }
                Ok(())
            }
            Err(e) if e.is_already_exists() => {
                self.resolve_collision(deployment, object::name(&set), e)
                    .await
            }
            Err(e) if is_namespace_terminating(&e) => Ok(()),
            Err(e) => {
                let object_ref = self.deployments.object_ref(deployment);
                let text = format!(
                    "Failed to create new replica set {:?}: {e}",
                    object::name(&set)
                );
                self.recorder
                    .warning(object_ref, "ReplicaSetCreateError", text);
                Err(e)
            }
        }
    }

    /// Handles a ReplicaSet that exists already. Either the informer does not show it yet, or two
    /// templates have the same hash. In the second case the collision count is incremented, which
    /// changes the next hash.
    async fn resolve_collision(
        &self,
        deployment: &mut Deployment,
        name: &str,
        error: CallError,
    ) -> Result<(), CallError> {
        let existing: Value = self
            .sets
            .client
            .get(known::replicasets(), &deployment.metadata.namespace, name)
            .await?;
        if let Ok(set) = kontiki_json::from_value::<ReplicaSet>(existing.clone()) {
            let owner = set.metadata.controller();
            let is_owned = owner.is_some_and(|o| o.uid == deployment.metadata.uid);
            if is_owned && find_new_replica_set(deployment, &[Arc::new(set)]).is_some() {
                self.sets.cache_write_response(&existing);
                return Ok(());
            }
        }
        let count = deployment.status.collision_count.unwrap_or(0) + 1;
        let patch = model!(apps_v1::Deployment, {"status": {"collisionCount": count}});
        self.patch_status(deployment, patch).await?;
        Err(error)
    }

    /// Patches a Deployment and updates the resourceVersion of the local copy, so that further
    /// patches do not conflict.
    async fn patch_status(
        &self,
        deployment: &mut Deployment,
        patch: Value,
    ) -> Result<(), CallError> {
        let written = self
            .deployments
            .patch_subresource(deployment, "status", patch);
        if let Some(written) = written.await? {
            metadata(&written)
                .resource_version()
                .get()
                .clone_into(&mut deployment.metadata.resource_version);
        }
        Ok(())
    }

    fn record_scaling(&self, deployment: &Deployment, set: &str, from: i32, to: i32) {
        let direction = if to > from { "up" } else { "down" };
        let text = format!("Scaled {direction} replica set {set} from {from} to {to}");
        let object_ref = self.deployments.object_ref(deployment);
        self.recorder.normal(object_ref, "ScalingReplicaSet", text);
    }
}

/// The ReplicaSet for the current template of a Deployment.
fn new_replica_set(
    deployment: &Deployment,
    hash: &str,
    replicas: i32,
    annotations: &BTreeMap<String, String>,
) -> Value {
    let mut template = deployment.template();
    metadata_mut(&mut template)
        .labels()
        .insert(POD_TEMPLATE_HASH, hash);
    let mut selector = deployment.spec.selector.clone().unwrap_or_default();
    selector
        .match_labels
        .insert(POD_TEMPLATE_HASH.into(), hash.into());
    let owner = Owner::new(known::deployments(), &deployment.metadata);
    model!(apps_v1::ReplicaSet, {
        "apiVersion": known::replicasets().api_version(), "kind": known::replicasets().kind,
        "metadata": {
            "namespace": deployment.metadata.namespace,
            "name": replica_set_name(&deployment.metadata.name, hash),
            "labels": metadata(&template).labels().json(), "annotations": annotations,
            "ownerReferences": [owner.controller_ref()],
        },
        "spec": {
            "replicas": replicas, "minReadySeconds": deployment.spec.min_ready_seconds,
            "selector": selector, "template": template,
        },
    })
}
