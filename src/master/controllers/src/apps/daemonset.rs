//! The DaemonSet controller: keeps one pod on each node that the template selects. Writes pods,
//! ControllerRevisions and the status of DaemonSets.

mod backoff;
mod placement;
mod plan;

use std::collections::BTreeSet;

use async_trait::async_trait;
use futures::future::join_all;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PodPhase;
use kontiki_api::{Resource, model};
use kontiki_model::metadata_mut;
use kontiki_reconcile::{Action, CallError, EventRecorder, Informer, InformerEvent, Reconciler};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::controller_utils::{
    ControllerRefManager, Owner, PodControl, ReconcileThrottle, RevisionHistory, add_pod_indexers,
    enqueue_owners_on_change, pod_from_template, slow_start_batch,
};
use crate::monitored_resources::builtin_resource;
use crate::views::{DaemonSet, NodeView, Pod};
use crate::writes::is_namespace_terminating;

use backoff::FailedPodBackoffs;
use placement::{assign_to_node, with_daemon_tolerations};
pub use plan::{DaemonSetPlan, ObservedDaemonSet, plan};
use plan::{POD_TEMPLATE_GENERATION, REVISION_HASH_LABEL, TEMPLATE_GENERATION};

const WORKERS: usize = 2;
const FIELD_MANAGER: &str = "daemon-set-controller";
/// The maximum number of pods that one reconciliation creates or deletes (upstream's
/// `BurstReplicas`).
const BURST_REPLICAS: usize = 250;

struct DaemonSetController {
    sets: CachedClient<DaemonSet>,
    pods: CachedClient<Pod>,
    nodes: Informer<NodeView>,
    history: RevisionHistory,
    recorder: EventRecorder,
    pod_control: PodControl,
    throttle: ReconcileThrottle<ControllerKey>,
    context: ControllerContext,
    backoffs: Mutex<FailedPodBackoffs>,
}

fn daemonsets() -> &'static Resource {
    builtin_resource("apps", "v1", "daemonsets")
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let sets = context.cached_client::<DaemonSet>(daemonsets(), FIELD_MANAGER);
    let pods = context.cached_client::<Pod>(known::pods(), FIELD_MANAGER);
    let nodes = context.informer::<NodeView>(known::nodes());
    add_pod_indexers(&pods);
    let recorder = context.recorder("daemonset-controller");
    let pod_control = PodControl::new(&pods, recorder.clone());
    let queue = queue_of_keys(&sets);
    enqueue_owners_on_change(&pods, &queue, &sets, DaemonSet::selector);
    let (q, s) = (queue.clone(), sets.clone());
    nodes.add_event_handler(move |e| {
        if let InformerEvent::Updated { old, new } = e
            && old.metadata.labels == new.metadata.labels
            && old.spec.taints == new.spec.taints
        {
            return;
        }
        for set in s.list() {
            q.add(key_of(&set.metadata));
        }
    });
    let controller = DaemonSetController {
        pod_control,
        history: RevisionHistory::new(context, FIELD_MANAGER, REVISION_HASH_LABEL),
        sets,
        pods,
        nodes,
        recorder,
        throttle: ReconcileThrottle::default(),
        context: context.clone(),
        backoffs: Mutex::default(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.sets.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.nodes.wait_for_sync(),
            self.history.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let Some(set) = self.sets.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let owner = Owner::new(daemonsets(), &set.metadata);
        let selector = set.selector();
        if selector.is_everything() {
            let text = "This daemon set is selecting all pods. A non-empty selector is required.";
            self.recorder
                .warning(owner.object_ref(), "SelectingAll", text);
            return Ok(Action::AwaitChange);
        }
        if set.metadata.is_deleting() {
            return Ok(Action::AwaitChange);
        }
        let mut revisions = self.history.claim_revisions(owner, &selector).await?;
        let mut collision_count = set.status.collision_count.unwrap_or(0);
        let current = self
            .history
            .ensure_revision(owner, set.template(), &mut revisions, &mut collision_count)
            .await?;
        let hash = current.metadata.labels.get(REVISION_HASH_LABEL);
        let hash = hash.cloned().unwrap_or_default();
        let pods = ControllerRefManager::new(owner, &self.pods)
            .claim_pods(|p| selector.matches(&p.metadata.labels))
            .await?;
        let mut plan = {
            let observed = ObservedDaemonSet {
                nodes: &self.nodes.list(),
                pods: &pods,
                expected_deletions: &self.pod_control.expected_deletions(),
                template_hash: &hash,
                remaining_backoff: &|node| {
                    self.backoffs
                        .lock()
                        .remaining(&set.metadata.uid, node, Instant::now())
                },
            };
            plan(&set, &observed, self.context.clock.now())
        };
        if collision_count > 0 {
            plan.status.collision_count = Some(collision_count);
        }
        let result = self.execute(&set, &hash, &plan).await;
        if plan.status != set.status {
            let status = model!(apps_v1::DaemonSetStatus, plan.status);
            self.sets.patch_status(&set, &status).await?;
        }
        match result {
            Err(e) if !is_namespace_terminating(&e) => return Err(e),
            _ => {}
        }
        // If the plan reached `BURST_REPLICAS`, more pods remain, so the next reconciliation
        // follows at once instead of after an interval.
        if plan.create.len().max(plan.delete.len()) < BURST_REPLICAS {
            self.throttle.delay_next_reconcile(key, self.nodes.len());
        }
        let hashes: BTreeSet<&String> = pods
            .iter()
            .filter_map(|p| p.metadata.labels.get(REVISION_HASH_LABEL))
            .collect();
        let mut live = BTreeSet::from([current.metadata.name.as_str()]);
        live.extend(revisions.iter().filter_map(|r| {
            let hash = r.metadata.labels.get(REVISION_HASH_LABEL)?;
            hashes.contains(hash).then_some(r.metadata.name.as_str())
        }));
        let limit = set.spec.revision_history_limit.unwrap_or(i32::MAX);
        self.history.truncate(&revisions, &live, limit).await?;
        Ok(Action::from(plan.requeue_after))
    }
}

impl DaemonSetController {
    /// Reports a terminated pod that is replaced, and starts the backoff of its node if it has
    /// failed.
    fn report_terminated(&self, set: &DaemonSet, pod: &Pod) {
        let object_ref = self.sets.object_ref(set);
        // `target_node` is the pod's node or, before the pod is bound, the only node that its
        // affinity allows.
        let (m, node) = (&pod.metadata, pod.target_node());
        if pod.phase == PodPhase::Succeeded {
            let text = format!(
                "Found succeeded daemon pod {} on node {node}, will try to delete it",
                m.key()
            );
            self.recorder.normal(object_ref, "SucceededDaemonPod", text);
        } else if pod.phase == PodPhase::Failed {
            let text = format!(
                "Found failed daemon pod {} on node {node}, will try to kill it",
                m.key()
            );
            self.recorder.warning(object_ref, "FailedDaemonPod", text);
            self.backoffs
                .lock()
                .record_failure(&set.metadata.uid, node, Instant::now());
        }
    }

    async fn execute(
        &self,
        set: &DaemonSet,
        hash: &str,
        plan: &DaemonSetPlan,
    ) -> Result<(), CallError> {
        let owner = Owner::new(daemonsets(), &set.metadata);
        let mut pod = pod_from_template(owner, &with_daemon_tolerations(set.template()));
        metadata_mut(&mut pod)
            .labels()
            .insert(REVISION_HASH_LABEL, hash);
        if let Some(generation) = set.metadata.annotations.get(TEMPLATE_GENERATION) {
            metadata_mut(&mut pod)
                .labels()
                .insert(POD_TEMPLATE_GENERATION, generation.as_str());
        }
        let nodes = &plan.create[..plan.create.len().min(BURST_REPLICAS)];
        let create = |i: usize| {
            let mut pod = pod.clone();
            assign_to_node(&mut pod, &nodes[i]);
            async move { self.pod_control.create(owner, &pod).await }
        };
        let create_result = slow_start_batch(nodes.len(), create).await;
        let deletions = plan.delete.iter().take(BURST_REPLICAS).map(|pod| {
            self.report_terminated(set, pod);
            self.pod_control.delete(owner, pod)
        });
        let results = join_all(deletions).await;
        results.into_iter().chain([create_result]).collect()
    }
}
