//! Graceful node shutdown: terminates the pods by priority before the machine stops.

use std::time::Duration;

use kontiki_base::CancellationToken;
use kontiki_reconcile::ObjectRef;
use tokio::time::Instant;

use crate::config::ShutdownGroup;
use crate::pod::state::{ForcedTermination, StatusReason};
use crate::pod::workers::PodWorkers;
use crate::pod::workers::forced_termination::ActivePod;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// Distributes pods to the groups, which are sorted by priority.
fn by_group(groups: &[ShutdownGroup], pods: Vec<ActivePod>) -> Vec<Vec<ActivePod>> {
    let mut out: Vec<Vec<ActivePod>> = groups.iter().map(|_| Vec::new()).collect();
    for p in pods {
        let priority = p.pod.spec.priority.unwrap_or(0);
        let above = groups.partition_point(|g| g.priority <= priority);
        if let Some(group) = out.get_mut(above.saturating_sub(1)) {
            group.push(p);
        }
    }
    out
}

/// Terminates all pods, one group after the other, and rejects new pods. Returns when the pods have
/// terminated or their grace periods have expired, or early if the token is cancelled.
pub(crate) async fn run(workers: &PodWorkers, token: &CancellationToken) {
    let context = &workers.context;
    let groups = ShutdownGroup::all(&context.config.settings);
    if groups.is_empty() {
        return;
    }
    tracing::info!("the node is shutting down, terminating its pods");
    let node = ObjectRef::node(&context.config.node_name);
    let message = "Shutdown manager detected shutdown event";
    context.recorder.normal(node, "NodeShutdown", message);
    context
        .node_health
        .send_modify(|h| h.is_shutting_down = true);
    let pods = by_group(&groups, workers.active_pods());
    for (group, pods) in groups.iter().zip(pods) {
        let grace_seconds = i64::try_from(group.grace_period.as_secs()).unwrap_or(i64::MAX);
        let uids: Vec<&str> = pods.iter().map(|p| &*p.pod.metadata.uid).collect();
        for uid in &uids {
            let status_reason = StatusReason::new("Terminated", MESSAGE);
            let termination = ForcedTermination {
                grace_seconds_max: grace_seconds,
                sets_disruption_target: true,
            };
            workers.context.terminate(uid, status_reason, termination);
        }
        let deadline = Instant::now() + group.grace_period;
        while !uids.iter().all(|u| workers.has_reported_final_status(u))
            && Instant::now() < deadline
        {
            tokio::select! {
                () = token.cancelled() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::json;

    use super::*;
    use crate::runtime::runtime_status::PodRuntimeStatus;
    use crate::testing::kubelet::TestKubelet;

    fn groups(all: &[(i64, u64)]) -> Vec<ShutdownGroup> {
        let group = |(priority, seconds): &(i64, u64)| ShutdownGroup {
            priority: *priority,
            grace_period: Duration::from_secs(*seconds),
        };
        all.iter().map(group).collect()
    }

    #[test]
    fn a_pod_belongs_to_the_highest_group_not_above_its_priority() {
        let pod = |priority: i64| ActivePod {
            pod: Arc::new(
                kontiki_json::from_value(json!({"spec": {"priority": priority}})).expect("a pod"),
            ),
            runtime_status: PodRuntimeStatus::default(),
        };
        let pods = [-5, 0, 99, 100, 2_000_000_000].map(pod).into();
        let groups = groups(&[(0, 10), (100, 10), (1000, 10)]);
        let sizes: Vec<usize> = by_group(&groups, pods).iter().map(Vec::len).collect();
        assert_eq!(sizes, [3, 1, 1]);
    }

    #[tokio::test]
    async fn pods_terminate_with_upstreams_reason_and_new_pods_are_rejected() {
        let kubelet =
            TestKubelet::start_with(|c| c.settings.shutdown_grace_period = Duration::from_secs(20));
        // The empty objects are extra fields for the pod's spec and for its only container.
        kubelet.put_pod("p", json!({}), &json!({}));
        kubelet
            .wait_for_status("p", "ran", |s| s["phase"] == "Running")
            .await;
        run(&kubelet.workers, &CancellationToken::new()).await;
        kubelet
            .wait_for_status("p", "was ended", |s| {
                s["phase"] == "Failed" && s["reason"] == "Terminated" && s["message"] == MESSAGE
            })
            .await;
        kubelet.put_pod("q", json!({}), &json!({}));
        kubelet
            .wait_for_status("q", "was rejected", |s| s["reason"] == "NodeShutdown")
            .await;
    }
}
