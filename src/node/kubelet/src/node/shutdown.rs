//! Graceful node shutdown: stops the pods by priority before the machine stops. By default they
//! restart after the next boot; with a configured grace period they fail, and are replaced.

use std::time::Duration;

use kontiki_base::CancellationToken;
use kontiki_reconcile::ObjectRef;
use tokio::time::Instant;

use crate::config::ShutdownGroup;
use crate::pod::shutdown_record;
use crate::pod::state::{ForcedTermination, ShutdownStop};
use crate::pod::workers::PodWorkers;
use crate::pod::workers::forced_termination::ActivePod;
use crate::runtime::graceful_stop;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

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

/// Stops all pods, one group after the other, and starts no new ones. Returns when the pods have
/// stopped or their grace periods have expired, or early if the token is cancelled.
pub(crate) async fn run(workers: &PodWorkers, token: &CancellationToken) {
    let context = &workers.context;
    let groups = ShutdownGroup::all(&context.config.settings);
    if groups.is_empty() {
        return;
    }
    tracing::info!("the node is shutting down, stopping its pods");
    let node = ObjectRef::node(&context.config.node_name);
    let message = "Shutdown manager detected shutdown event";
    context.recorder.normal(node, "NodeShutdown", message);
    if ShutdownGroup::are_configured(&context.config.settings) {
        token.run_until_cancelled(fail_pods(workers, &groups)).await;
    } else {
        let period = groups.iter().map(|group| group.grace_period).sum();
        let stop = tokio::time::timeout(period, stop_until_boot(workers, &groups));
        token.run_until_cancelled(stop).await;
    }
}

fn grace_seconds(group: &ShutdownGroup) -> i64 {
    i64::try_from(group.grace_period.as_secs()).unwrap_or(i64::MAX)
}

/// Waits until something holds for all pods of a group, for at most its grace period.
async fn wait_for(group: &ShutdownGroup, pods: &[ActivePod], is_done: impl Fn(&str) -> bool) {
    let deadline = Instant::now() + group.grace_period;
    while !pods.iter().all(|p| is_done(&p.pod.metadata.uid)) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn fail_pods(workers: &PodWorkers, groups: &[ShutdownGroup]) {
    let context = &workers.context;
    context
        .node_health
        .send_modify(|h| h.is_shutting_down = true);
    for (group, pods) in groups.iter().zip(by_group(groups, workers.active_pods())) {
        let termination = ForcedTermination {
            grace_seconds_max: grace_seconds(group),
            sets_disruption_target: true,
        };
        for p in &pods {
            context.terminate(&p.pod.metadata.uid, shutdown_record::failure(), termination);
        }
        wait_for(group, &pods, |uid| workers.has_reported_final_status(uid)).await;
    }
}

/// The node stays Ready. The taint of one that is not would count the time for which the whole
/// cluster is off, and its pods would be deleted at the next start.
async fn stop_until_boot(workers: &PodWorkers, groups: &[ShutdownGroup]) {
    let context = &workers.context;
    let stop_of = |group| ShutdownStop {
        since: context.clock.now(),
        grace_seconds_max: grace_seconds(group),
    };
    context.stop_of_new_pods.get_or_init(|| stop_of(&groups[0]));
    for (group, pods) in groups.iter().zip(by_group(groups, workers.active_pods())) {
        for p in &pods {
            workers.stop_until_boot(&p.pod.metadata.uid, stop_of(group));
        }
        wait_for(group, &pods, |uid| workers.is_stopped(uid)).await;
    }
    // A kubelet that has not reached a master since its start does not know its pods.
    if !context.pods.assigned_in_api.has_synced() {
        graceful_stop::stop_containers(&context.runtime).await;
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
    async fn by_default_pods_stop_and_stay_on_their_node() {
        let kubelet = TestKubelet::start();
        let policies = ["Always", "OnFailure", "Never"];
        let uids = policies.map(|p| kubelet.put_pod(p, json!({"restartPolicy": p}), &json!({})));
        for name in policies {
            kubelet
                .wait_for_status(name, "ran", |s| s["phase"] == "Running")
                .await;
        }
        run(&kubelet.workers, &CancellationToken::new()).await;
        assert!(uids.iter().all(|uid| kubelet.workers.is_stopped(uid)));
        for (name, phase) in policies.into_iter().zip(["Running", "Running", "Failed"]) {
            let is_stopped = |s: &kontiki_json::Value| {
                s["phase"] == phase && s["containerStatuses"].to_string().contains("NodeShutdown")
            };
            kubelet.wait_for_status(name, "stopped", is_stopped).await;
        }
        kubelet.put_pod("new", json!({}), &json!({}));
        kubelet
            .wait_for_status("new", "waited", |s| {
                s["startTime"].is_string() && s["phase"] == "Pending"
            })
            .await;
        assert_eq!(kubelet.runtime.container_configs().len(), 3);
    }

    #[tokio::test]
    async fn pods_terminate_with_upstreams_reason_and_new_pods_are_rejected() {
        let kubelet = TestKubelet::start_with(|c| {
            c.settings.shutdown_grace_period = Some(Duration::from_secs(20));
        });
        // The empty objects are extra fields for the pod's spec and for its only container.
        kubelet.put_pod("p", json!({}), &json!({}));
        kubelet
            .wait_for_status("p", "ran", |s| s["phase"] == "Running")
            .await;
        run(&kubelet.workers, &CancellationToken::new()).await;
        kubelet
            .wait_for_status("p", "was ended", |s| {
                let message = "Pod was terminated in response to imminent node shutdown.";
                s["phase"] == "Failed" && s["reason"] == "Terminated" && s["message"] == message
            })
            .await;
        kubelet.put_pod("q", json!({}), &json!({}));
        kubelet
            .wait_for_status("q", "was rejected", |s| s["reason"] == "NodeShutdown")
            .await;
    }
}
