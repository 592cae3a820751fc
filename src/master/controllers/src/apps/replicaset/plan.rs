//! Decides which pods a ReplicaSet adopts, releases, creates and deletes, and computes its status.
//! No I/O.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_model::metadata;

use crate::controller_utils::{BURST_REPLICAS, plan_ownership, sort_for_deletion, to_i32};
use crate::views::{Pod, ReplicaSet, ReplicaSetStatus};

/// The pods that a plan depends on.
#[derive(Debug)]
pub struct ObservedPods<'a> {
    /// Pods that the ReplicaSet controls.
    pub owned: &'a [Arc<Pod>],
    /// Pods in the ReplicaSet's namespace that have no controller.
    pub orphans: &'a [Arc<Pod>],
    /// Pods of the other ReplicaSets of the same Deployment.
    pub related: &'a [Arc<Pod>],
    /// Uids of pods that get a replacement before a drain evicts them.
    pub replaced: &'a BTreeSet<String>,
    /// Uids of deleted pods that the informer still shows as running.
    pub expected_deletions: &'a HashSet<String>,
}

/// One step of a plan.
#[derive(Clone, Debug)]
pub enum ReplicaSetCommand {
    /// Become the controller of an orphan.
    Adopt(Arc<Pod>),
    /// Remove the owner reference of a pod that the selector does not match any more.
    Release(Arc<Pod>),
    /// Create this number of pods.
    Create(usize),
    /// Delete these pods.
    Delete(Vec<Arc<Pod>>),
}

impl ReplicaSetCommand {
    /// Whether the command reaches the burst limit, so that more pods may have to be created or
    /// deleted.
    pub(super) fn reaches_burst_limit(&self) -> bool {
        match self {
            ReplicaSetCommand::Create(count) => *count >= BURST_REPLICAS,
            ReplicaSetCommand::Delete(pods) => pods.len() >= BURST_REPLICAS,
            ReplicaSetCommand::Adopt(_) | ReplicaSetCommand::Release(_) => false,
        }
    }
}

/// The writes for one ReplicaSet.
#[derive(Debug, Default)]
pub struct ReplicaSetPlan {
    /// Commands in their order of execution.
    pub commands: Vec<ReplicaSetCommand>,
    /// The time until the next pod becomes available, which changes the status without an event.
    pub requeue_after: Option<Duration>,
}

/// Plans the adoption, release, creation and deletion of pods.
pub fn plan(set: &ReplicaSet, observed: &ObservedPods<'_>, now: Timestamp) -> ReplicaSetPlan {
    if set.metadata.is_deleting() {
        return ReplicaSetPlan::default();
    }
    let is_active =
        |p: &Pod| p.is_active() && !observed.expected_deletions.contains(&p.metadata.uid);
    let candidates = observed.owned.iter().chain(observed.orphans);
    let selector = set.selector();
    let ownership = plan_ownership(
        &set.metadata,
        candidates.filter(|p| is_active(p)).cloned(),
        |p| selector.matches(&p.metadata.labels),
    );
    let releases = ownership
        .release
        .into_iter()
        .map(ReplicaSetCommand::Release);
    let adoptions = ownership.adopt.iter().cloned();
    let mut commands = Vec::from_iter(releases.chain(adoptions.map(ReplicaSetCommand::Adopt)));
    let mut active = ownership.owned;
    active.extend(ownership.adopt);
    let replicas = usize::try_from(set.replicas()).unwrap_or(0);
    let requeue_after = time_until_next_available(set, &active, now);
    // A ReplicaSet that is scaled to zero does not wait for the eviction.
    if replicas > 0 {
        active.retain(|pod| !observed.replaced.contains(&pod.metadata.uid));
    }
    match active.len().cmp(&replicas) {
        Ordering::Less => {
            let missing = replicas - active.len();
            commands.push(ReplicaSetCommand::Create(missing.min(BURST_REPLICAS)));
        }
        Ordering::Greater => {
            let excess = active.len() - replicas;
            let mut ranked = active;
            sort_for_deletion(&mut ranked, observed.related, now);
            ranked.truncate(excess.min(BURST_REPLICAS));
            commands.push(ReplicaSetCommand::Delete(ranked));
        }
        Ordering::Equal => {}
    }
    ReplicaSetPlan {
        commands,
        requeue_after,
    }
}

/// The time until the first ready pod has been ready for `minReadySeconds`.
fn time_until_next_available(
    set: &ReplicaSet,
    active: &[Arc<Pod>],
    now: Timestamp,
) -> Option<Duration> {
    let min_ready = i64::from(set.spec.min_ready_seconds);
    let not_yet_available = active
        .iter()
        .filter(|p| p.ready && !p.is_available(min_ready, now));
    let seconds = not_yet_available
        .filter_map(|p| p.ready_since)
        .map(|since| since.as_second() + min_ready - now.as_second())
        .min()?;
    Some(Duration::from_secs(
        u64::try_from(seconds.max(1)).unwrap_or(1),
    ))
}

/// The status of a ReplicaSet with these pods; its conditions are unchanged.
pub(super) fn status(
    set: &ReplicaSet,
    owned: &[Arc<Pod>],
    expected_deletions: &HashSet<String>,
    now: Timestamp,
) -> ReplicaSetStatus {
    let (selector, template) = (set.selector(), set.template());
    let template_labels = metadata(&template).labels();
    let is_terminating =
        |p: &Pod| p.metadata.is_deleting() || expected_deletions.contains(&p.metadata.uid);
    let matching = owned
        .iter()
        .filter(|p| !p.is_terminated() && selector.matches(&p.metadata.labels));
    let (terminating, active): (Vec<_>, Vec<_>) = matching.partition(|p| is_terminating(p));
    let count = |keep: &dyn Fn(&Pod) -> bool| to_i32(active.iter().filter(|p| keep(p)).count());
    let fully_labeled = |p: &Pod| {
        template_labels
            .iter()
            .all(|(k, v)| p.metadata.labels.get(k).map(String::as_str) == v.opt())
    };
    ReplicaSetStatus {
        replicas: count(&|_| true),
        fully_labeled_replicas: count(&fully_labeled),
        ready_replicas: count(&|p| p.ready),
        available_replicas: count(&|p| p.is_available(i64::from(set.spec.min_ready_seconds), now)),
        terminating_replicas: Some(to_i32(terminating.len())),
        observed_generation: set.metadata.generation.max(set.status.observed_generation),
        conditions: set.status.conditions.clone(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn replica_set(replicas: i32) -> ReplicaSet {
        kontiki_json::from_value(json!({
            "metadata": {"namespace": "ns", "name": "rs", "uid": "rs", "generation": 3},
            "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "x"}},
                     "template": {"metadata": {"labels": {"app": "x", "v": "1"}}}}
        }))
        .expect("a set")
    }

    fn pod(name: &str, change: impl FnOnce(&mut Pod)) -> Arc<Pod> {
        let mut p = Pod {
            node_name: "n".into(),
            phase: "Running".into(),
            ready: true,
            ..Pod::default()
        };
        p.metadata.name = name.into();
        p.metadata.uid = name.into();
        p.metadata.labels.insert("app".into(), "x".into());
        change(&mut p);
        Arc::new(p)
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn planned_commands(
        set: &ReplicaSet,
        owned_pods: &[Arc<Pod>],
        orphans: &[Arc<Pod>],
        expected_deletions: &[&str],
    ) -> Vec<String> {
        let expected_deletions = expected_deletions.iter().map(|u| (*u).to_owned()).collect();
        let controlled = |pod: &Arc<Pod>| {
            let mut pod = Pod::clone(pod);
            let owner = json!([{
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "rs", "uid": "rs", "controller": true,
            }]);
            pod.metadata.owner_references = kontiki_json::from_value(owner).expect("a reference");
            Arc::new(pod)
        };
        let owned_pods: Vec<Arc<Pod>> = owned_pods.iter().map(controlled).collect();
        let observed = ObservedPods {
            owned: &owned_pods,
            orphans,
            related: &[],
            replaced: &BTreeSet::from(["replaced".to_owned()]),
            expected_deletions: &expected_deletions,
        };
        let names = |p: &[Arc<Pod>]| {
            p.iter()
                .map(|p| p.metadata.name.clone())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let commands = plan(set, &observed, at(1000)).commands;
        let show = |c| match c {
            ReplicaSetCommand::Adopt(p) => format!("adopt {}", p.metadata.name),
            ReplicaSetCommand::Release(p) => format!("release {}", p.metadata.name),
            ReplicaSetCommand::Create(n) => format!("create {n}"),
            ReplicaSetCommand::Delete(p) => format!("delete {}", names(&p)),
        };
        commands.into_iter().map(show).collect()
    }

    #[test]
    fn missing_pods_are_created_and_terminating_pods_do_not_count() {
        assert_eq!(
            planned_commands(&replica_set(3), &[], &[], &[]),
            ["create 3"]
        );
        let failed = pod("f", |p| p.phase = "Failed".into());
        let terminating = pod("g", |p| p.metadata.deletion_timestamp = Some("t".into()));
        let owned_pods = [pod("a", |_| {}), failed, terminating, pod("l", |_| {})];
        assert_eq!(
            planned_commands(&replica_set(2), &owned_pods, &[], &["l"]),
            ["create 1"]
        );
        assert_eq!(
            planned_commands(&replica_set(10_000), &[], &[], &[]),
            ["create 500"]
        );
    }

    #[test]
    fn a_pod_that_a_drain_replaces_runs_beside_the_replicas() {
        let pods = [pod("replaced", |_| {}), pod("new", |p| p.ready = false)];
        let planned = |replicas, pods| planned_commands(&replica_set(replicas), pods, &[], &[]);
        assert_eq!(planned(1, &pods[..1]), ["create 1"]);
        assert!(planned(1, &pods).is_empty());
        assert_eq!(planned(0, &pods), ["delete new replaced"]);
    }

    #[test]
    fn pods_are_adopted_and_released_by_their_labels() {
        let owned_pods = [pod("a", |p| p.metadata.labels.clear())];
        let orphans = [
            pod("o", |_| {}),
            pod("other", |p| p.metadata.labels.clear()),
        ];
        assert_eq!(
            planned_commands(&replica_set(1), &owned_pods, &orphans, &[]),
            ["release a", "adopt o"]
        );
        let mut deleting = replica_set(1);
        deleting.metadata.deletion_timestamp = Some("t".into());
        assert!(planned_commands(&deleting, &owned_pods, &orphans, &[]).is_empty());
    }

    #[test]
    fn pods_are_deleted_in_upstreams_order() {
        let owned_pods = [
            pod("1-unassigned", |p| p.node_name.clear()),
            pod("2-pending", |p| p.phase = "Pending".into()),
            pod("3-not-ready", |p| p.ready = false),
            pod("4-cheap", |p| p.deletion_cost = -1),
            pod("6-young", |p| p.ready_since = Some(at(999))),
            pod("7-restarted", |p| {
                (p.highest_restart_count, p.ready_since, p.node_name) =
                    (5, Some(at(1)), "m".into());
            }),
            pod("8-old", |p| {
                (p.ready_since, p.node_name) = (Some(at(1)), "m".into());
            }),
            pod("5-crowded", |p| p.ready_since = Some(at(1000))),
        ];
        for n in 1..owned_pods.len() {
            let got = planned_commands(
                &replica_set(i32::try_from(owned_pods.len() - n).expect("small")),
                &owned_pods,
                &[],
                &[],
            );
            let count = got[0].split(' ').count() - 1;
            let last = got[0]
                .rsplit(' ')
                .next()
                .expect("a name")
                .chars()
                .next()
                .expect("a digit");
            assert_eq!(
                (count, last.to_digit(10)),
                (n, u32::try_from(n).ok()),
                "{got:?}"
            );
        }
    }

    #[test]
    fn the_status_counts_pods_and_the_plan_requeues_when_the_next_pod_becomes_available() {
        let mut s = replica_set(2);
        s.spec.min_ready_seconds = 30;
        let owned_pods = [
            pod("a", |p| p.ready_since = Some(at(960))),
            pod("b", |p| {
                (p.ready_since, p.metadata.labels) = (
                    Some(at(990)),
                    [("app".into(), "x".into()), ("v".into(), "1".into())].into(),
                );
            }),
            pod("g", |p| p.metadata.deletion_timestamp = Some("t".into())),
        ];
        let got = status(&s, &owned_pods, &HashSet::new(), at(1000));
        let counts = (
            got.replicas,
            got.fully_labeled_replicas,
            got.ready_replicas,
            got.available_replicas,
        );
        assert_eq!(
            (counts, got.terminating_replicas, got.observed_generation),
            ((2, 1, 2, 1), Some(1), 3)
        );
        let observed = ObservedPods {
            owned: &owned_pods,
            orphans: &[],
            related: &[],
            replaced: &BTreeSet::new(),
            expected_deletions: &HashSet::new(),
        };
        assert_eq!(
            plan(&s, &observed, at(1000)).requeue_after,
            Some(Duration::from_secs(20))
        );
    }
}
