//! The pod garbage collector: deletes pods of deleted nodes, terminating pods that were never
//! scheduled or whose node is out of service, and the oldest terminated pods above a threshold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::error_chain;
use kontiki_model::core_v1::PodStatus;
use kontiki_reconcile::{Client, DeleteOptions, if_exists};

use crate::context::ControllerContext;
use crate::views::{NodeView, Pod};
use crate::writes::{disruption_target_condition, merge_pod_status};

/// The time between two collections (upstream's `gcCheckPeriod`).
const GC_CHECK_PERIOD: Duration = Duration::from_secs(20);
/// How long a node has to be missing before its pods are deleted (upstream's `quarantineTime`).
const QUARANTINE_TIME: Duration = Duration::from_secs(40);
const ORPHANED: (&str, &str) = ("DeletionByPodGC", "PodGC: node no longer exists");
/// The maximum number of concurrent deletions.
const DELETIONS_MAX: usize = 256;
const STATUS_ATTEMPTS_MAX: u32 = 5;
/// The maximum number of terminated pods that are kept (kube-controller-manager's
/// `--terminated-pod-gc-threshold`).
pub const TERMINATED_PODS_MAX: usize = 12_500;

/// Nodes that have pods but do not exist, with the time since which they are missing.
pub type MissingNodes = BTreeMap<String, Timestamp>;

/// The pods to delete, and the nodes that are missing now.
pub fn plan(
    pods: &[Arc<Pod>],
    nodes: &BTreeSet<&str>,
    missing_before: &MissingNodes,
    now: Timestamp,
) -> (Vec<Arc<Pod>>, MissingNodes) {
    let mut missing = MissingNodes::new();
    for pod in pods {
        if !pod.node_name.is_empty() && !nodes.contains(pod.node_name.as_str()) {
            let since = missing_before.get(&pod.node_name).copied().unwrap_or(now);
            missing.insert(pod.node_name.clone(), since);
        }
    }
    let quarantine: SignedDuration = QUARANTINE_TIME.try_into().unwrap_or_default();
    let is_orphaned = |p: &Pod| {
        let since = missing.get(&p.node_name);
        since.is_some_and(|since| now.duration_since(*since) >= quarantine)
    };
    let is_unscheduled = |p: &Pod| p.node_name.is_empty() && p.metadata.is_deleting();
    let mut deleted: Vec<Arc<Pod>> = pods
        .iter()
        .filter(|p| is_orphaned(p) || is_unscheduled(p))
        .cloned()
        .collect();
    let mut terminated: Vec<&Arc<Pod>> = pods
        .iter()
        .filter(|p| p.is_terminated() && !p.metadata.is_deleting())
        .collect();
    let excess = terminated.len().saturating_sub(TERMINATED_PODS_MAX);
    if excess > 0 {
        terminated.sort_by_key(|p| &p.metadata.creation_timestamp);
        deleted.extend(terminated.into_iter().take(excess).cloned());
    }
    (deleted, missing)
}

/// The terminating pods on nodes that are not ready and tainted as out of service. No kubelet will
/// finish their deletion.
pub fn terminating_on_out_of_service_nodes(
    pods: &[Arc<Pod>],
    nodes: &[Arc<NodeView>],
) -> Vec<Arc<Pod>> {
    let down = nodes
        .iter()
        .filter(|n| n.is_out_of_service() && !n.is_ready());
    let down: BTreeSet<&str> = down.map(|n| n.metadata.name.as_str()).collect();
    let pods = pods.iter();
    pods.filter(|p| p.metadata.is_deleting() && down.contains(p.node_name.as_str()))
        .cloned()
        .collect()
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let pods = context.informer::<Pod>(known::pods());
    let nodes = context.informer::<NodeView>(known::nodes());
    let client = context.client_with_field_manager("pod-garbage-collector");
    let (clock, token) = (context.clock.clone(), context.tasks.token().clone());
    context
        .tasks
        .spawn_restarting("pod-garbage-collector", move || {
            let (pods, nodes, client) = (pods.clone(), nodes.clone(), client.clone());
            let (clock, token) = (clock.clone(), token.clone());
            let collect = async move {
                let mut missing = MissingNodes::new();
                loop {
                    tokio::time::sleep(GC_CHECK_PERIOD).await;
                    tokio::join!(pods.wait_for_sync(), nodes.wait_for_sync());
                    let nodes = nodes.list();
                    let names = nodes.iter().map(|n| n.metadata.name.as_str()).collect();
                    let all_pods = pods.list();
                    let deleted;
                    (deleted, missing) = plan(&all_pods, &names, &missing, clock.now());
                    let out_of_service_pods =
                        terminating_on_out_of_service_nodes(&all_pods, &nodes);
                    for batch in [deleted, out_of_service_pods]
                        .concat()
                        .chunks(DELETIONS_MAX)
                    {
                        let deletions = batch.iter().map(|pod| {
                            let is_orphaned = missing.contains_key(&pod.node_name);
                            force_delete(&client, pod, is_orphaned.then_some(ORPHANED), clock.now())
                        });
                        join_all(deletions).await;
                    }
                }
            };
            async move {
                token.run_until_cancelled(collect).await;
            }
        });
}

/// Deletes a pod. A pod that has not terminated is first marked `Failed`, because no kubelet will
/// do that and a Job may wait for it. `disruption` is the reason and the message of its condition
/// `DisruptionTarget`.
pub(super) async fn force_delete(
    client: &Client,
    pod: &Pod,
    disruption: Option<(&str, &str)>,
    now: Timestamp,
) {
    let m = &pod.metadata;
    let options = DeleteOptions {
        grace_period_seconds: Some(0),
        ..DeleteOptions::for_uid(&m.uid)
    };
    let fail_and_delete = async {
        let (mut current, mut attempts) = (None::<Pod>, 1);
        loop {
            let pod = current.as_ref().unwrap_or(pod);
            if pod.is_terminated() || pod.metadata.uid != m.uid {
                break;
            }
            let m = &pod.metadata;
            let mut status =
                model!(core_v1::PodStatus, {"phase": "Failed", "observedGeneration": m.generation});
            if let Some((reason, message)) = disruption {
                let condition = disruption_target_condition(m, reason, message, now);
                PodStatus::of_mut(&mut status)
                    .conditions()
                    .push_json(condition);
            }
            match merge_pod_status(client, m, &status).await {
                // The taint that has led here makes other controllers write to the pod too.
                Err(e) if e.is_conflict() && attempts < STATUS_ATTEMPTS_MAX => attempts += 1,
                result => break result?,
            }
            current = Some(client.get(known::pods(), &m.namespace, &m.name).await?);
        }
        client
            .delete(known::pods(), &m.namespace, &m.name, &options)
            .await
    };
    if let Err(e) = if_exists(fail_and_delete.await) {
        tracing::warn!(
            pod = m.key(),
            error = error_chain(&e),
            "a pod cannot be garbage collected, trying again"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kontiki_api::ObjectMeta;

    fn pod(name: &str, node: &str, phase: &str) -> Arc<Pod> {
        let metadata = ObjectMeta {
            name: name.into(),
            ..ObjectMeta::default()
        };
        Arc::new(Pod {
            metadata,
            node_name: node.into(),
            phase: phase.into(),
            ..Pod::default()
        })
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn names(deleted: &[Arc<Pod>]) -> Vec<&str> {
        deleted.iter().map(|p| p.metadata.name.as_str()).collect()
    }

    #[test]
    fn pods_of_a_missing_node_are_deleted_after_the_quarantine() {
        let pods = [
            pod("a", "gone", "Running"),
            pod("b", "here", "Running"),
            pod("c", "", "Pending"),
        ];
        let nodes = BTreeSet::from(["here"]);
        let (deleted, missing) = plan(&pods, &nodes, &MissingNodes::new(), at(0));
        assert!(deleted.is_empty(), "the informer may only be behind");
        let (deleted, missing) = plan(&pods, &nodes, &missing, at(39));
        assert!(deleted.is_empty());
        let (deleted, _) = plan(&pods, &nodes, &missing, at(40));
        assert_eq!(names(&deleted), ["a"]);
        let (_, missing) = plan(&pods, &BTreeSet::from(["here", "gone"]), &missing, at(41));
        assert!(missing.is_empty(), "a node that came back is forgotten");
    }

    #[test]
    fn only_terminating_pods_of_a_node_out_of_service_are_deleted() {
        let node = |name: &str, taint: &str, ready: &str| -> Arc<NodeView> {
            let node = kontiki_json::json!({"metadata": {"name": name}, "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            Arc::new(kontiki_json::from_value(node).expect("a node"))
        };
        let taint = "node.kubernetes.io/out-of-service";
        let nodes = [
            node("down", taint, "Unknown"),
            node("up", taint, "True"),
            node("lost", "other", "Unknown"),
        ];
        let terminating = |name: &str, node: &str| {
            let mut pod = Pod::clone(&pod(name, node, "Running"));
            pod.metadata.deletion_timestamp = Some("2026-01-01T00:00:00Z".into());
            Arc::new(pod)
        };
        let pods = [
            terminating("a", "down"),
            terminating("b", "up"),
            terminating("c", "lost"),
            pod("d", "down", "Running"),
        ];
        assert_eq!(
            names(&terminating_on_out_of_service_nodes(&pods, &nodes)),
            ["a"]
        );
    }

    #[test]
    fn a_terminating_pod_that_was_never_scheduled_is_deleted() {
        let mut terminating = Pod::clone(&pod("a", "", "Pending"));
        terminating.metadata.deletion_timestamp = Some("2026-01-01T00:00:00Z".into());
        let (deleted, _) = plan(
            &[Arc::new(terminating)],
            &BTreeSet::new(),
            &MissingNodes::new(),
            at(0),
        );
        assert_eq!(names(&deleted), ["a"]);
    }

    #[test]
    fn the_oldest_terminated_pods_above_the_threshold_are_deleted() {
        let pods: Vec<Arc<Pod>> = (0..TERMINATED_PODS_MAX + 2)
            .map(|i| {
                let mut p = Pod::clone(&pod(&format!("p{i}"), "", "Succeeded"));
                p.metadata.creation_timestamp =
                    Some(format!("2026-01-01T00:00:00.{:06}Z", 999_999 - i));
                Arc::new(p)
            })
            .collect();
        let (deleted, _) = plan(&pods, &BTreeSet::new(), &MissingNodes::new(), at(0));
        let last = TERMINATED_PODS_MAX + 1;
        assert_eq!(
            names(&deleted),
            [format!("p{last}"), format!("p{}", last - 1)]
        );
    }
}
