//! The StatefulSet controller: keeps pods with stable names and volumes, and updates them in the
//! order of their ordinals. Writes pods, PersistentVolumeClaims, ControllerRevisions and the status
//! of StatefulSets.

// The ordinals, names, labels and claims of the pods.
mod identity;
mod plan;
// The owner references of claims that implement `persistentVolumeClaimRetentionPolicy`.
mod retention;
pub mod size;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::known;
use kontiki_api::{model, object};
use kontiki_json::Value;
use kontiki_reconcile::{Action, CallError, EventRecorder, InformerEvent, Reconciler};

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::controller_utils::{
    ControllerRefManager, Owner, PodControl, ReconcileThrottle, RevisionHistory, add_pod_indexers,
    enqueue_owners_on_change, slow_start_batch,
};
use crate::views::{ControllerRevision, PersistentVolumeClaim, Pod, StatefulSet};

use identity::{ordinal, owns_claim, revision_of, statefulsets};
pub use plan::{ObservedStatefulSet, StatefulSetCommand, StatefulSetPlan, is_parallel, plan};
pub use retention::ClaimOwnerChange;

const WORKERS: usize = 5;
const NAME: &str = "statefulset-controller";
/// The label with the hash of a revision's template.
const REVISION_HASH_LABEL: &str = "controller.kubernetes.io/hash";

struct StatefulSetController {
    sets: CachedClient<StatefulSet>,
    pods: CachedClient<Pod>,
    claims: CachedClient<PersistentVolumeClaim>,
    history: RevisionHistory,
    recorder: EventRecorder,
    pod_control: PodControl,
    throttle: ReconcileThrottle<ControllerKey>,
    context: ControllerContext,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let sets = context.cached_client::<StatefulSet>(statefulsets(), NAME);
    let pods = context.cached_client::<Pod>(known::pods(), NAME);
    add_pod_indexers(&pods);
    let recorder = context.recorder(NAME);
    let pod_control = PodControl::new(&pods, recorder.clone());
    let queue = queue_of_keys(&sets);
    enqueue_owners_on_change(&pods, &queue, &sets, StatefulSet::selector);
    let claims =
        context.cached_client::<PersistentVolumeClaim>(known::persistentvolumeclaims(), NAME);
    // A pod may wait for the deletion of an earlier claim.
    let (q, s) = (queue.clone(), sets.clone());
    claims.add_event_handler(move |e| {
        let m = &e.object().metadata;
        if matches!(e, InformerEvent::Deleted(_)) {
            for set in s
                .in_namespace(&m.namespace)
                .iter()
                .filter(|s| owns_claim(s, &m.name))
            {
                q.add(key_of(&set.metadata));
            }
        }
    });
    let controller = StatefulSetController {
        pod_control,
        claims,
        history: RevisionHistory::new(context, NAME, REVISION_HASH_LABEL),
        sets,
        pods,
        recorder,
        throttle: ReconcileThrottle::default(),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for StatefulSetController {
    fn name(&self) -> &'static str {
        "statefulset"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.sets.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.claims.wait_for_sync(),
            self.history.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let Some(set) = self.sets.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        if let Err(reason) = size::BUDGET.check_object(size::size(&set)) {
            let text = format!("its pods are not managed: {reason}");
            self.recorder
                .warning(self.sets.object_ref(&set), "TooLarge", text);
            return Ok(Action::AwaitChange);
        }
        let owner = Owner::new(statefulsets(), &set.metadata);
        let mut revisions = self.history.claim_revisions(owner, &set.selector()).await?;
        let pods = self.claim_pods(&set).await?;
        let mut collision_count = set.status.collision_count.unwrap_or(0);
        let update = self
            .history
            .ensure_revision(owner, set.template(), &mut revisions, &mut collision_count)
            .await?;
        let current = revisions
            .iter()
            .find(|r| r.metadata.name == set.status.current_revision);
        let current: Arc<ControllerRevision> = current.unwrap_or(&update).clone();
        let plan = {
            let observed = ObservedStatefulSet {
                pods: &pods,
                expected_deletions: &self.pod_control.expected_deletions(),
                get_claim: &|name| self.claims.get(&key.0, name),
                current_revision: &current,
                update_revision: &update,
                collision_count,
            };
            plan(&set, &observed, self.context.clock.now())
        };
        let result = self.execute_all(&set, &plan.commands).await;
        let status = plan.status;
        if status != set.status {
            let status = model!(apps_v1::StatefulSetStatus, status);
            self.sets.patch_status(&set, &status).await?;
        }
        result?;
        self.throttle.delay_next_reconcile(key, pods.len());
        let mut live: BTreeSet<&str> = pods.iter().map(|p| revision_of(p)).collect();
        live.extend([
            current.metadata.name.as_str(),
            update.metadata.name.as_str(),
        ]);
        let limit = set.spec.revision_history_limit.unwrap_or(i32::MAX);
        self.history.truncate(&revisions, &live, limit).await?;
        let min_ready_seconds = u64::try_from(set.spec.min_ready_seconds).unwrap_or(0);
        if min_ready_seconds > 0 && status.ready_replicas != status.available_replicas {
            return Ok(Action::RequeueAfter(Duration::from_secs(min_ready_seconds)));
        }
        Ok(Action::AwaitChange)
    }
}

impl StatefulSetController {
    /// The pods of a StatefulSet, after adoption and release. A pod's name must also have the form
    /// `<set>-<ordinal>`.
    async fn claim_pods(&self, set: &StatefulSet) -> Result<Vec<Arc<Pod>>, CallError> {
        let selector = set.selector();
        let is_member = |p: &Pod| {
            selector.matches(&p.metadata.labels) && ordinal(&set.metadata, &p.metadata).is_some()
        };
        let owner = Owner::new(statefulsets(), &set.metadata);
        let refs = ControllerRefManager::new(owner, &self.pods);
        refs.claim_pods(is_member).await
    }

    async fn execute_all(
        &self,
        set: &StatefulSet,
        commands: &[StatefulSetCommand],
    ) -> Result<(), CallError> {
        if is_parallel(set) {
            return slow_start_batch(commands.len(), |i| self.execute(set, &commands[i])).await;
        }
        for command in commands {
            self.execute(set, command).await?;
        }
        Ok(())
    }

    async fn execute(
        &self,
        set: &StatefulSet,
        command: &StatefulSetCommand,
    ) -> Result<(), CallError> {
        let owner = Owner::new(statefulsets(), &set.metadata);
        match command {
            StatefulSetCommand::CreatePod { pod, claims } => {
                let name = object::name(pod);
                let created = match self.create_claims(owner, name, claims).await {
                    Ok(()) => self
                        .pods
                        .create(&set.metadata.namespace, pod)
                        .await
                        .map(drop),
                    Err(e) => Err(e),
                };
                // `AlreadyExists` gets no event: the pod was created earlier, and the informer does
                // not show it yet.
                if !created.as_ref().is_err_and(CallError::is_already_exists) {
                    self.record_pod_event(owner, "Create", name, created.as_ref().err());
                }
                created
            }
            StatefulSetCommand::CreateClaims { pod, claims } => {
                self.create_claims(owner, pod, claims).await
            }
            StatefulSetCommand::SetClaimOwners(claim, change) => {
                if change.has_conflict {
                    let text = format!(
                        "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, the retention policy is ignored for this claim",
                        claim.metadata.name
                    );
                    self.recorder
                        .warning(owner.object_ref(), "ConflictingController", text);
                }
                let patch = model!(core_v1::PersistentVolumeClaim, {
                    "metadata": {"ownerReferences": change.owners},
                });
                self.claims.patch(claim, patch).await
            }
            StatefulSetCommand::SetIdentityLabels(pod, labels) => {
                let patch = model!(core_v1::Pod, {"metadata": {"labels": labels}});
                let written = self.pods.patch(pod, patch).await;
                self.record_pod_event(owner, "Update", &pod.metadata.name, written.as_ref().err());
                written
            }
            StatefulSetCommand::DeletePod(pod) => {
                let deleted = self.pod_control.delete_without_event(pod).await.map(drop);
                self.record_pod_event(owner, "Delete", &pod.metadata.name, deleted.as_ref().err());
                deleted
            }
        }
    }

    async fn create_claims(
        &self,
        owner: Owner<'_>,
        pod: &str,
        claims: &[Value],
    ) -> Result<(), CallError> {
        for claim in claims {
            let (name, set) = (object::name(claim), &owner.metadata.name);
            match self.claims.create(&owner.metadata.namespace, claim).await {
                Ok(_) => {
                    let text =
                        format!("Create Claim {name} Pod {pod} in StatefulSet {set} success");
                    self.recorder
                        .normal(owner.object_ref(), "SuccessfulCreate", text);
                }
                Err(e) if e.is_already_exists() => {}
                Err(e) => {
                    let text = format!(
                        "Create Claim {name} for Pod {pod} in StatefulSet {set} failed error: {e}"
                    );
                    self.recorder
                        .warning(owner.object_ref(), "FailedCreate", text);
                    return Err(e);
                }
            }
        }
        Ok(())
    }

    /// Records an event about a pod, with upstream's reasons and texts.
    fn record_pod_event(&self, owner: Owner<'_>, verb: &str, pod: &str, error: Option<&CallError>) {
        let (set_ref, set) = (owner.object_ref(), &owner.metadata.name);
        match error {
            None => {
                let text = format!("{verb} Pod {pod} in StatefulSet {set} successful");
                self.recorder
                    .normal(set_ref, &format!("Successful{verb}"), text);
            }
            Some(e) => {
                let text = format!("{verb} Pod {pod} in StatefulSet {set} failed error: {e}");
                self.recorder
                    .warning(set_ref, &format!("Failed{verb}"), text);
            }
        }
    }
}
