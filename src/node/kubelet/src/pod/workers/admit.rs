//! Admits or rejects a new pod, and preempts other pods for a critical pod. An admitted pod's
//! requests and limits are recorded in `allocations`, and count against the node's capacity from
//! then on.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_base::error_chain;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::{Informer, InformerEvent, View};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::WorkerContext;
use super::pod_ranges::PodRanges;
use crate::config::threshold::Pressure;
use crate::pod::admission::{host_ports, placement};
use crate::pod::state::{ForcedTermination, PodState, StatusReason};
use crate::pod::view::Pod;
use crate::pod::{admission, preemption};
use crate::runtime::security;

mod resize;
mod resource_assignment;

pub(super) use resize::RESIZE_RETRY_INTERVAL;

/// How long a sync waits for the Node. Other pods wait for the same workers.
const NODE_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a pod is past admission: it has a sandbox from before the kubelet's start, or will never
/// get one.
fn is_past_admission(state: &PodState, pod: &Pod) -> bool {
    !state.runtime.observed.sandboxes.is_empty() || pod.is_terminal() || pod.metadata.is_deleting()
}

/// Decides whether new pods and resizes fit the node, and grants them their resources.
pub(super) struct PodAdmission {
    context: Arc<WorkerContext>,
    /// The Node of this kubelet.
    node: Informer<NodeView>,
    pub(super) pod_ranges: PodRanges,
}

impl PodAdmission {
    pub(super) fn new(context: Arc<WorkerContext>) -> PodAdmission {
        let node = context
            .informers
            .own_node(&context.config.node_name, &context.tasks);
        PodAdmission {
            context,
            node,
            pod_ranges: PodRanges::default(),
        }
    }

    /// Returns a signal for changes of the Node that outdate the kubelet's last status: its
    /// extended resources change, it is marked as unknown, or another Node replaces it.
    pub(super) fn outdated_status(&self) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        let (sender, last_uid) = (changed.clone(), Mutex::new(None));
        self.node.add_event_handler(move |event| {
            let (InformerEvent::Added(node) | InformerEvent::Updated { new: node, .. }) = event
            else {
                return;
            };
            let uid = &node.metadata().uid;
            let is_replaced = last_uid
                .lock()
                .replace(uid.clone())
                .is_some_and(|last| last != *uid);
            if is_replaced
                || placement::is_status_unknown(node)
                || event.changes(placement::extended_resources)
            {
                sender.notify_one();
            }
        });
        changed
    }

    pub(super) fn follow_pod_ranges(&self) {
        self.pod_ranges.follow(&self.node, &self.context);
    }

    /// Checks a new pod against the Node's labels and taints, and records a mismatch for
    /// [`Self::admit`]. Returns false if the Node cannot be read.
    pub(super) async fn check_node_labels_and_taints(
        &self,
        pod: &Pod,
        state: &Mutex<PodState>,
    ) -> bool {
        let context = &self.context;
        let is_new = {
            let state = state.lock();
            !state.is_admission_decided
                && !state.is_removed_from_api
                && !is_past_admission(&state, pod)
        };
        // A pod with a start time was admitted before a reboot, and later changes of labels do not
        // affect it.
        if !is_new || pod.status.start_time.is_some() {
            return true;
        }
        let name = &context.config.node_name;
        let initial = || placement::as_at_registration(&context.config, &context.machine);
        let fits = match self.node.get("", name) {
            Some(node) => placement::rejection(&node, pod).is_none(),
            // Static pods start without an API server.
            None => {
                (pod.is_static || self.node.has_synced())
                    && placement::rejection(&initial(), pod).is_none()
            }
        };
        if fits {
            state.lock().placement_rejection = None;
            return true;
        }
        // A rejection is final, and the cache can be older than the Node that the scheduler has
        // seen.
        let read = context.client.get::<NodeView>(known::nodes(), "", name);
        let node = match tokio::time::timeout(NODE_READ_TIMEOUT, read).await {
            Ok(Ok(node)) => node,
            Ok(Err(e)) if e.is_not_found() => initial(),
            Ok(Err(e)) => {
                tracing::debug!(
                    error = error_chain(&e),
                    "cannot read the Node to admit a pod"
                );
                return false;
            }
            Err(_) => return false,
        };
        state.lock().placement_rejection = placement::rejection(&node, pod);
        true
    }

    /// Admits or rejects a new pod.
    pub(super) fn admit(&self, state: &mut PodState, pod: &Pod) {
        let context = &self.context;
        if state.is_admission_decided || state.is_removed_from_api {
            return;
        }
        state.is_admission_decided = true;
        state.shutdown = context.stop_of_new_pods.get().copied();
        let misplacement = state.placement_rejection.take();
        if is_past_admission(state, pod) {
            // The pod was admitted before the kubelet restarted, and its eviction, preemption or
            // termination for a shutdown may have begun.
            let reason = pod.status.reason.as_deref();
            if let Some(reason @ ("Evicted" | "Terminated" | preemption::REASON)) = reason {
                let message = pod.status.message.clone().unwrap_or_default();
                state.failure = Some(StatusReason::new(reason, message));
            }
            let dir = context.volumes.pod_dir(&pod.metadata.uid);
            return context.allocations.restore(pod, &dir);
        }
        let security_rejection = || {
            security::admission::rejection(
                pod,
                &context.config,
                &context.machine,
                &state.runtime.features,
            )
        };
        // A controller would replace a rejected pod without end, so its pods wait for the port.
        let port_rejection = || {
            let is_final = pod.metadata.controller().is_none() && !pod.is_static;
            let conflict = is_final.then(|| host_ports::conflict(pod, &context.config));
            Some(StatusReason::new("NodePorts", conflict.flatten()?))
        };
        let mut health = context.node_health.borrow().clone();
        // Such a pod cleans the volume up, or waits for it.
        if context.volumes.claimed.is_any_stopped(pod) {
            health.pressure.remove(&Pressure::Disk);
        }
        let early_rejection = health
            .rejection(pod)
            .or_else(security_rejection)
            .or_else(port_rejection);
        let mut victims = Vec::new();
        let reject = |others: &[Arc<Pod>]| {
            early_rejection
                .or_else(|| admission::rejection(pod, others, &context.config, &context.machine))
                .or(misplacement)
                .or_else(|| {
                    match admission::pods_to_preempt(pod, others, &context.config, &context.machine)
                    {
                        Ok(pods) => victims = pods,
                        Err(reason) => return Some(reason),
                    }
                    None
                })
        };
        match context.allocations.admit(pod, &context.pods.list(), reject) {
            None => self.preempt(victims),
            Some(why) => self.reject(state, pod, why),
        }
    }

    /// Terminates pods whose resources a critical pod needs. This runs in a task, because the
    /// caller may hold the locks of their states.
    fn preempt(&self, pods: Vec<Arc<Pod>>) {
        if pods.is_empty() {
            return;
        }
        let context = self.context.clone();
        self.context
            .tasks
            .spawn_transient("preemption", async move {
                for pod in pods {
                    let (reason, message) = (preemption::REASON, preemption::MESSAGE);
                    context.record_warning(&pod, reason, message);
                    let status_reason = StatusReason::new(reason, message);
                    let termination = ForcedTermination {
                        grace_seconds_max: i64::MAX,
                        sets_disruption_target: true,
                    };
                    context.terminate(&pod.metadata.uid, status_reason, termination);
                }
            });
    }

    /// Marks a rejected pod as failed.
    pub(super) fn reject(&self, state: &mut PodState, pod: &Pod, why: StatusReason) {
        let StatusReason { reason, message } = why;
        let status_message = format!("Pod was rejected: {message}");
        self.context.record_warning(pod, &reason, message);
        let failure = StatusReason::new(reason, status_message);
        state.failure.get_or_insert(failure);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::testing::kubelet::TestKubelet;

    #[tokio::test]
    async fn a_pod_is_rejected_only_if_the_newest_node_does_not_match() {
        let node = |zone: &str| json!({"metadata": {"name": "node1", "labels": {"zone": zone}}});
        let api = FakeApi::default();
        api.put(known::nodes(), node("a"));
        let kubelet = TestKubelet::start_with_api(api, |_| {});
        let cache = &kubelet.workers.admission.node;
        cache.wait_for_sync().await;
        cache.insert(kontiki_json::from_value(node("stale")).expect("a node"));
        for zone in ["a", "b"] {
            // The arguments are the pod's name, its spec, and further fields of its one container.
            kubelet.put_pod(zone, json!({"nodeSelector": {"zone": zone}}), &json!({}));
        }
        kubelet
            .wait_for_status("a", "ran", |s| s["phase"] == "Running")
            .await;
        let is_rejected =
            |s: &kontiki_json::Value| s["phase"] == "Failed" && s["reason"] == "NodeAffinity";
        kubelet
            .wait_for_status("b", "was rejected", is_rejected)
            .await;
        assert_eq!(kubelet.runtime.container_configs().len(), 1);
    }
}
