//! The ReplicaSet controller: creates and deletes pods until each ReplicaSet has `spec.replicas` of
//! them, and writes its status.
//!
//! ReplicationControllers differ only in naming, so [`start_for_kind`] serves both kinds, as
//! upstream's controller does.

mod plan;

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use kontiki_api::Resource;
use kontiki_api::apps_v1::ReplicaSetConditionType;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::model;
use kontiki_reconcile::drain::PodDrainState;
use kontiki_reconcile::{Action, CallError, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, queue_of_keys};
use crate::controller_utils::workload_conditions;
use crate::controller_utils::{
    ControllerRefManager, DrainingPods, Owner, PodControl, ReconcileThrottle, add_pod_indexers,
    controlled_by, enqueue_owners_on_change, orphan_pods, pod_from_template, slow_start_batch,
};
use crate::views::{Condition, Pod, ReplicaSet};
use crate::writes::is_namespace_terminating;

pub use plan::{ObservedPods, ReplicaSetCommand, ReplicaSetPlan, plan};

const WORKERS: usize = 5;

/// The differences between the controllers of ReplicaSets and of ReplicationControllers.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaKind {
    /// The resource whose objects are reconciled.
    pub(crate) resource: &'static Resource,
    /// The name of the controller in logs and metrics.
    pub(crate) controller_name: &'static str,
    /// The field manager of the controller's writes.
    pub(crate) field_manager: &'static str,
    /// The source component of the controller's events.
    pub(crate) event_component: &'static str,
}

struct ReplicaSetController {
    kind: ReplicaKind,
    sets: CachedClient<ReplicaSet>,
    pods: CachedClient<Pod>,
    pod_control: PodControl,
    draining_pods: DrainingPods,
    throttle: ReconcileThrottle<ControllerKey>,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let kind = ReplicaKind {
        resource: known::replicasets(),
        controller_name: "replicaset",
        field_manager: "replicaset-controller",
        event_component: "replicaset-controller",
    };
    start_for_kind(context, kind);
}

/// Starts the controller for one of the two kinds.
pub(crate) fn start_for_kind(context: &ControllerContext, kind: ReplicaKind) {
    let sets = context.cached_client::<ReplicaSet>(kind.resource, kind.field_manager);
    let pods = context.cached_client::<Pod>(known::pods(), kind.field_manager);
    add_pod_indexers(&pods);
    let pod_control = PodControl::new(&pods, context.recorder(kind.event_component));
    let queue = queue_of_keys(&sets);
    enqueue_owners_on_change(&pods, &queue, &sets, ReplicaSet::selector);
    let q = queue.clone();
    let draining_pods = DrainingPods::watch(context, move |pod| {
        if let Some(owner) = pod.metadata.controller() {
            q.add((pod.metadata.namespace.clone(), owner.name.clone()));
        }
    });
    let controller = ReplicaSetController {
        kind,
        draining_pods,
        pod_control,
        sets,
        pods,
        throttle: ReconcileThrottle::default(),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for ReplicaSetController {
    fn name(&self) -> &'static str {
        self.kind.controller_name
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.sets.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.draining_pods.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let Some(set) = self.sets.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let owned = controlled_by(&self.pods, &set.metadata.uid);
        let orphans = orphan_pods(&self.pods, &key.0);
        let related = self.related_pods(&set);
        let replaced = self
            .draining_pods
            .select(&owned, PodDrainState::has_replacement);
        let plan = {
            let observed = ObservedPods {
                owned: &owned,
                orphans: &orphans,
                related: &related,
                replaced: &replaced,
                expected_deletions: &self.pod_control.expected_deletions(),
            };
            plan(&set, &observed, self.context.clock.now())
        };
        let reaches_burst_limit = plan
            .commands
            .iter()
            .any(ReplicaSetCommand::reaches_burst_limit);
        let failure = self.execute(&set, plan.commands).await.err();
        self.write_status(&set, failure.as_ref()).await?;
        let namespace_terminates = match failure {
            Some(e) if !is_namespace_terminating(&e) => return Err(e),
            failure => failure.is_some(),
        };
        // If a command reached the limit of pods per reconciliation, more pods remain, so the next
        // reconciliation follows at once instead of after an interval.
        if !reaches_burst_limit || namespace_terminates {
            self.throttle.delay_next_reconcile(key, owned.len());
        }
        Ok(Action::from(plan.requeue_after))
    }
}

impl ReplicaSetController {
    /// Pods of the other ReplicaSets of the same owner (upstream's `getIndirectlyRelatedPods`).
    fn related_pods(&self, set: &ReplicaSet) -> Vec<Arc<Pod>> {
        let Some(owner) = set.metadata.controller() else {
            return Vec::new();
        };
        let sets = self.sets.in_namespace(&set.metadata.namespace);
        let related = sets.iter().filter(|s| {
            s.metadata.uid != set.metadata.uid
                && s.metadata.controller().is_some_and(|o| o.uid == owner.uid)
        });
        related
            .flat_map(|s| controlled_by(&self.pods, &s.metadata.uid))
            .collect()
    }

    async fn execute(
        &self,
        set: &ReplicaSet,
        commands: Vec<ReplicaSetCommand>,
    ) -> Result<(), CallError> {
        let owner = Owner::new(self.kind.resource, &set.metadata);
        let refs = ControllerRefManager::new(owner, &self.pods);
        for command in commands {
            match command {
                ReplicaSetCommand::Adopt(pod) => drop(refs.adopt(&pod).await?),
                ReplicaSetCommand::Release(pod) => refs.release(&pod).await?,
                ReplicaSetCommand::Create(count) => {
                    let pod = pod_from_template(owner, &set.template());
                    slow_start_batch(count, |_| self.pod_control.create(owner, &pod)).await?;
                }
                ReplicaSetCommand::Delete(pods) => {
                    let deletions = pods.iter().map(|p| self.pod_control.delete(owner, p));
                    let results = join_all(deletions).await;
                    results.into_iter().collect::<Result<(), _>>()?;
                }
            }
        }
        Ok(())
    }

    async fn write_status(
        &self,
        set: &ReplicaSet,
        failure: Option<&CallError>,
    ) -> Result<(), CallError> {
        let owned = controlled_by(&self.pods, &set.metadata.uid);
        let now = self.context.clock.now();
        let mut status = plan::status(set, &owned, &self.pod_control.expected_deletions(), now);
        if !std::ptr::eq(self.kind.resource, known::replicasets()) {
            // ReplicationControllers do not have this field.
            status.terminating_replicas = None;
        }
        match failure {
            Some(e) => {
                let reason = if status.replicas > set.replicas() {
                    "FailedDelete"
                } else {
                    "FailedCreate"
                };
                let failed = Condition::new(
                    ReplicaSetConditionType::ReplicaFailure,
                    ConditionStatus::True,
                    reason,
                    e.to_string(),
                    now,
                );
                workload_conditions::set(&mut status.conditions, failed);
            }
            None => conditions::remove(
                &mut status.conditions,
                ReplicaSetConditionType::ReplicaFailure,
            ),
        }
        if status == set.status {
            return Ok(());
        }
        let status = model!(apps_v1::ReplicaSetStatus, status);
        match self.sets.patch_status(set, &status).await {
            // The change that caused the conflict enqueues the key again.
            Err(e) if !e.is_conflict() => Err(e),
            _ => Ok(()),
        }
    }
}
