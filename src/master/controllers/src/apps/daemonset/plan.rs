//! Decides which pods of a DaemonSet to create and delete, and computes its status (upstream's
//! `manage` and `rollingUpdate`). No I/O.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use kontiki_api::apps_v1::DaemonSetUpdateStrategyType;
use kontiki_api::core_v1::PodPhase;

use super::placement::{NodeFit, Placement, with_daemon_tolerations};
use crate::controller_utils::{Rounding, scaled_value, to_i32};
use crate::views::{DaemonSet, DaemonSetStatus, NodeView, Pod};

/// The label of pods and revisions with the hash of their template.
pub(crate) const REVISION_HASH_LABEL: &str = "controller-revision-hash";
/// The annotation of DaemonSets that counts the changes of the template.
pub(super) const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
/// The label of pods with the value of the annotation [`TEMPLATE_GENERATION`].
pub(super) const POD_TEMPLATE_GENERATION: &str = "pod-template-generation";

/// The cluster state that the plan for a DaemonSet depends on.
pub struct ObservedDaemonSet<'a> {
    /// All nodes.
    pub nodes: &'a [Arc<NodeView>],
    /// The pods that the DaemonSet controls.
    pub pods: &'a [Arc<Pod>],
    /// Uids of deleted pods that the informer still shows as running.
    pub expected_deletions: &'a HashSet<String>,
    /// The hash of the current template.
    pub template_hash: &'a str,
    /// Returns how long a failed pod on this node has to stay before it is replaced.
    pub remaining_backoff: &'a dyn Fn(&str) -> Option<Duration>,
}

/// The writes for one DaemonSet.
#[derive(Debug, Default)]
pub struct DaemonSetPlan {
    /// Names of the nodes that get a pod.
    pub create: Vec<String>,
    /// The pods to delete.
    pub delete: Vec<Arc<Pod>>,
    /// The new status.
    pub status: DaemonSetStatus,
    /// When to plan again without an event: a backoff ends, or a pod becomes available.
    pub requeue_after: Option<Duration>,
}

struct DaemonSetPlanner<'a> {
    set: &'a DaemonSet,
    observed: &'a ObservedDaemonSet<'a>,
    now: Timestamp,
    fit_by_node: BTreeMap<&'a str, NodeFit>,
    /// Pods by `target_node`: their node, or before scheduling the only node that their affinity
    /// allows. Scheduled pods come first, then the oldest.
    pods_by_node: BTreeMap<&'a str, Vec<&'a Arc<Pod>>>,
    plan: DaemonSetPlan,
}

/// Plans the creation and deletion of pods. A rolling update continues when each node has its pod.
pub fn plan(set: &DaemonSet, observed: &ObservedDaemonSet<'_>, now: Timestamp) -> DaemonSetPlan {
    let placement = Placement::from_template(&with_daemon_tolerations(set.template()));
    let nodes = observed.nodes.iter();
    let fits = nodes.map(|n| (n.metadata.name.as_str(), placement.fit(n)));
    let mut planner = DaemonSetPlanner {
        set,
        observed,
        now,
        fit_by_node: fits.collect(),
        pods_by_node: BTreeMap::new(),
        plan: DaemonSetPlan::default(),
    };
    planner.group_pods();
    planner.plan.status = planner.status();
    planner.manage();
    let is_in_sync = planner.plan.create.is_empty() && planner.plan.delete.is_empty();
    if is_in_sync && planner.is_rolling() {
        planner.rolling_update();
    }
    planner.plan
}

impl<'a> DaemonSetPlanner<'a> {
    fn group_pods(&mut self) {
        for pod in self.observed.pods {
            // The kubelet or the pod garbage collector removes terminated pods that are being
            // deleted.
            let is_awaiting_removal = pod.is_terminated() && self.is_deleting(pod);
            if !is_awaiting_removal && !pod.target_node().is_empty() {
                self.pods_by_node
                    .entry(pod.target_node())
                    .or_default()
                    .push(pod);
            }
        }
        for pods in self.pods_by_node.values_mut() {
            pods.sort_by_key(|p| {
                let m = &p.metadata;
                (p.node_name.is_empty(), &m.creation_timestamp, &m.name)
            });
        }
    }

    fn is_deleting(&self, pod: &Pod) -> bool {
        pod.metadata.is_deleting() || self.observed.expected_deletions.contains(&pod.metadata.uid)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pod.is_available(i64::from(self.set.spec.min_ready_seconds), self.now)
    }

    /// As upstream's `IsPodUpdated`. Upstream can have several revisions for one template.
    fn is_updated(&self, pod: &Pod) -> bool {
        let label = |name| pod.metadata.labels.get(name);
        let generation = self.set.metadata.annotations.get(TEMPLATE_GENERATION);
        label(REVISION_HASH_LABEL).is_some_and(|hash| hash == self.observed.template_hash)
            || generation.is_some() && label(POD_TEMPLATE_GENERATION) == generation
    }

    fn is_rolling(&self) -> bool {
        self.set.spec.update_strategy.kind == DaemonSetUpdateStrategyType::RollingUpdate
    }

    /// The pods of a node that are not being deleted.
    fn undeleted_pods(&self, node: &str) -> Vec<&'a Arc<Pod>> {
        let pods = self.pods_by_node.get(node).into_iter().flatten();
        pods.filter(|p| !self.is_deleting(p)).copied().collect()
    }

    fn status(&mut self) -> DaemonSetStatus {
        let mut status = DaemonSetStatus {
            observed_generation: self.set.metadata.generation,
            collision_count: self.set.status.collision_count,
            ..DaemonSetStatus::default()
        };
        for (node, fit) in &self.fit_by_node {
            let oldest = self.pods_by_node.get(node).and_then(|pods| pods.first());
            if *fit != NodeFit::ShouldRun {
                status.number_misscheduled += i32::from(oldest.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            if let Some(pod) = oldest {
                status.current_number_scheduled += 1;
                status.number_ready += i32::from(pod.ready);
                status.number_available += i32::from(self.is_available(pod));
                status.updated_number_scheduled += i32::from(self.is_updated(pod));
            }
        }
        status.number_unavailable = status.desired_number_scheduled - status.number_available;
        if status.number_ready != status.number_available {
            let seconds = u64::try_from(self.set.spec.min_ready_seconds).unwrap_or(0);
            self.requeue_after(Duration::from_secs(seconds.max(1)));
        }
        status
    }

    fn requeue_after(&mut self, delay: Duration) {
        let earlier = self.plan.requeue_after.map_or(delay, |d| d.min(delay));
        self.plan.requeue_after = Some(earlier);
    }

    /// Creates missing pods. Deletes excess pods, terminated pods, and pods on nodes where they
    /// must not run.
    fn manage(&mut self) {
        let fits: Vec<_> = self
            .fit_by_node
            .iter()
            .map(|(node, fit)| (*node, *fit))
            .collect();
        for (node, fit) in fits {
            let pods = self.undeleted_pods(node);
            if fit == NodeFit::MustNotRun {
                self.plan.delete.extend(pods.into_iter().cloned());
                continue;
            }
            if fit == NodeFit::ShouldRun && !self.pods_by_node.contains_key(node) {
                self.plan.create.push(node.to_owned());
                continue;
            }
            let (terminated, running): (Vec<_>, Vec<_>) =
                pods.into_iter().partition(|p| p.is_terminated());
            for pod in terminated {
                let backoff = (self.observed.remaining_backoff)(node)
                    .filter(|_| pod.phase == PodPhase::Failed);
                match backoff {
                    Some(delay) => self.requeue_after(delay),
                    None => self.plan.delete.push(pod.clone()),
                }
            }
            self.keep_one_pod_per_node(node, fit, &running);
        }
        // The scheduler never assigns these pods, and the pod garbage collector only deletes
        // assigned pods.
        let without_node = self
            .pods_by_node
            .iter()
            .filter(|(n, _)| !self.fit_by_node.contains_key(*n));
        let unassigned = without_node
            .flat_map(|(_, pods)| pods)
            .filter(|p| p.node_name.is_empty() && !self.is_deleting(p));
        let unassigned: Vec<_> = unassigned.map(|p| (*p).clone()).collect();
        self.plan.delete.extend(unassigned);
    }

    /// Keeps one pod on a node, or an old and a new one during an update with surge.
    fn keep_one_pod_per_node(&mut self, node: &str, fit: NodeFit, running: &[&Arc<Pod>]) {
        // Percentages are rounded up, so one node is enough to find out whether surge is enabled.
        let (max_surge, _) = self.max_surge_and_unavailable(1);
        if max_surge == 0 {
            let excess = running.iter().skip(1).map(|p| (*p).clone());
            self.plan.delete.extend(excess);
            return;
        }
        if running.is_empty() && fit == NodeFit::ShouldRun {
            self.plan.create.push(node.to_owned());
        }
        let (new, old): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) =
            running.iter().copied().partition(|p| self.is_updated(p));
        let excess = new.iter().skip(1).chain(old.iter().skip(1));
        let mut deleted: Vec<_> = excess.map(|p| (*p).clone()).collect();
        if let (Some(new), Some(old)) = (new.first(), old.first())
            && (!old.ready || self.is_available(new))
        {
            deleted.push((*old).clone());
        }
        self.plan.delete.extend(deleted);
    }

    /// `maxSurge` and `maxUnavailable` for this number of nodes.
    fn max_surge_and_unavailable(&self, nodes: i32) -> (i32, i32) {
        let rolling = self.set.spec.update_strategy.rolling_update.as_ref();
        let Some(rolling) = rolling.filter(|_| self.is_rolling()) else {
            return (0, 0);
        };
        let scaled = [&rolling.max_surge, &rolling.max_unavailable].map(|v| {
            v.as_ref()
                .map_or(0, |v| scaled_value(Some(v), nodes, Rounding::Up))
        });
        (scaled[0], scaled[1])
    }

    fn rolling_update(&mut self) {
        let desired = self
            .fit_by_node
            .iter()
            .filter(|(_, fit)| **fit == NodeFit::ShouldRun);
        let desired: Vec<&str> = desired.map(|(node, _)| *node).collect();
        let mut nodes: Vec<&str> = self.pods_by_node.keys().copied().collect();
        nodes.extend(
            desired
                .iter()
                .filter(|n| !self.pods_by_node.contains_key(**n)),
        );
        let desired = to_i32(desired.len());
        let (max_surge, max_unavailable) = self.max_surge_and_unavailable(desired);
        if max_surge == 0 {
            self.update_without_surge(&nodes, max_unavailable.max(1));
        } else {
            self.update_with_surge(&nodes, max_surge, desired);
        }
    }

    /// The new and the old pod of a node. There is at most one of each, because `manage` found no
    /// excess pods.
    fn new_and_old_pod(&self, node: &str) -> (Option<&'a Arc<Pod>>, Option<&'a Arc<Pod>>) {
        let (new, old): (Vec<_>, Vec<_>) = self
            .undeleted_pods(node)
            .into_iter()
            .partition(|p| self.is_updated(p));
        (new.first().copied(), old.first().copied())
    }

    /// Deletes old pods as far as `max_unavailable` allows. Old pods that are unavailable are
    /// always replaced.
    fn update_without_surge(&mut self, nodes: &[&str], max_unavailable: i32) {
        let (mut unavailable, mut replaced, mut candidates) = (0, Vec::new(), Vec::new());
        for node in nodes {
            match self.new_and_old_pod(node) {
                (Some(new), None) => unavailable += i32::from(!self.is_available(new)),
                (None, Some(old)) if self.is_available(old) => candidates.push(old.clone()),
                (None, Some(old)) => {
                    replaced.push(old.clone());
                    unavailable += 1;
                }
                _ => unavailable += 1,
            }
        }
        let remaining = usize::try_from(max_unavailable - unavailable).unwrap_or(0);
        self.plan.delete.extend(replaced);
        let candidates = candidates.into_iter().take(remaining);
        self.plan.delete.extend(candidates);
    }

    /// Creates new pods beside old ones as far as `max_surge` allows. When a new pod is available,
    /// [`DaemonSetPlanner::manage`] deletes the old one.
    fn update_with_surge(&mut self, nodes: &[&str], max_surge: i32, desired: i32) {
        let (mut surge, mut available) = (0, 0);
        let (mut replaced, mut candidates) = (Vec::new(), Vec::new());
        let mut misplaced = Vec::new();
        for node in nodes {
            let (new, old) = self.new_and_old_pod(node);
            let pod = old.or(new);
            available += i32::from(pod.is_some_and(|p| self.is_available(p)));
            let is_desired = self.fit_by_node.get(node) == Some(&NodeFit::ShouldRun);
            match (new, old) {
                (None, Some(old)) => match (is_desired, self.is_available(old)) {
                    (true, true) => candidates.push((*node).to_owned()),
                    (true, false) => replaced.push((*node).to_owned()),
                    (false, true) => misplaced.push(old.clone()),
                    (false, false) => self.plan.delete.push(old.clone()),
                },
                (Some(new), Some(_)) => surge += i32::from(!self.is_available(new)),
                _ => {}
            }
        }
        let remaining = usize::try_from(max_surge - surge).unwrap_or(0);
        self.plan.create.extend(replaced);
        let candidates = candidates.into_iter().take(remaining);
        self.plan.create.extend(candidates);
        // A pod on a node where it must not run any more stays until enough others are available.
        let deletable = usize::try_from(available - desired).unwrap_or(0);
        self.plan
            .delete
            .extend(misplaced.into_iter().take(deletable));
    }
}

#[cfg(test)]
mod tests;
