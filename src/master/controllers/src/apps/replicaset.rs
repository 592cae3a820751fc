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
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_json::json;
use kontiki_reconcile::{Action, CallError, Client, Informer, Reconciler, run};

use crate::context::{ControllerContext, ControllerKey, queue_of_keys};
use crate::controller_utils::workload_conditions;
use crate::controller_utils::{
    ControllerRefManager, DeletionExpectations, Owner, PodControl, ReconcileThrottle,
    add_pod_indexers, enqueue_owners_on_change, orphan_pods, pod_from_template, pods_controlled_by,
    slow_start_batch,
};
use crate::views::{Condition, Pod, ReplicaSet};
use crate::writes::{is_namespace_terminating, patch_if_unchanged};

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
    sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
    client: Client,
    pod_control: PodControl,
    expectations: DeletionExpectations,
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
    let sets = context.informer::<ReplicaSet>(kind.resource);
    let pods = context.informer::<Pod>(known::pods());
    add_pod_indexers(&pods);
    let expectations = DeletionExpectations::new(&pods);
    let queue = queue_of_keys(&sets);
    enqueue_owners_on_change(&pods, &queue, kind.resource, &sets, ReplicaSet::selector);
    let client = context.client_with_field_manager(kind.field_manager);
    let recorder = context.recorder(kind.event_component);
    let controller = ReplicaSetController {
        kind,
        pod_control: PodControl::new(&pods, client.clone(), recorder, expectations.clone()),
        sets,
        pods,
        client,
        expectations,
        throttle: ReconcileThrottle::default(),
        context: context.clone(),
    };
    run(&context.tasks, &queue, WORKERS, Arc::new(controller));
}

#[async_trait]
impl Reconciler<ControllerKey> for ReplicaSetController {
    fn name(&self) -> &'static str {
        self.kind.controller_name
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.sets.wait_for_sync(), self.pods.wait_for_sync());
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let Some(set) = self.sets.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let owned = pods_controlled_by(&self.pods, &set.metadata.uid);
        let orphans = orphan_pods(&self.pods, &key.0);
        let related = self.related_pods(&set);
        let plan = {
            let observed = ObservedPods {
                owned: &owned,
                orphans: &orphans,
                related: &related,
                expected_deletions: &self.expectations.pending_uids(),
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
        Ok(plan
            .requeue_after
            .map_or(Action::AwaitChange, Action::RequeueAfter))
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
            .flat_map(|s| pods_controlled_by(&self.pods, &s.metadata.uid))
            .collect()
    }

    async fn execute(
        &self,
        set: &ReplicaSet,
        commands: Vec<ReplicaSetCommand>,
    ) -> Result<(), CallError> {
        let owner = Owner::new(self.kind.resource, &set.metadata);
        let refs = ControllerRefManager::new(owner, &self.client, known::pods(), &self.pods);
        for command in commands {
            match command {
                ReplicaSetCommand::Adopt(pod) => drop(refs.adopt(&pod).await?),
                ReplicaSetCommand::Release(pod) => refs.release(&pod).await?,
                ReplicaSetCommand::Create(count) => {
                    let pod = pod_from_template(owner, set.template());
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
        let owned = pods_controlled_by(&self.pods, &set.metadata.uid);
        let now = self.context.clock.now();
        let mut status = plan::status(set, &owned, &self.expectations.pending_uids(), now);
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
                let failed = Condition::new("ReplicaFailure", "True", reason, e.to_string(), now);
                workload_conditions::set(&mut status.conditions, failed);
            }
            None => conditions::remove(&mut status.conditions, "ReplicaFailure"),
        }
        if status == set.status {
            return Ok(());
        }
        let (r, patch) = (self.kind.resource, json!({ "status": status }));
        match patch_if_unchanged(&self.client, &self.sets, r, set, "status", patch).await {
            // The change that caused the conflict enqueues the key again.
            Err(e) if !e.is_conflict() => Err(e),
            _ => Ok(()),
        }
    }
}
