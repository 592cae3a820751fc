//! Preemption (upstream's `DefaultPreemption`): finds a node on which a pod fits if pods of lower
//! priority (the victims) are deleted, and selects the least disruptive set of victims. No I/O.

use std::cmp::Reverse;
use std::sync::Arc;

use kontiki_api::ObjectMeta;
use kontiki_model::policy_v1::PodDisruptionBudgetStatus;
use kontiki_reconcile::views::PodDisruptionBudget;

use crate::cache::{NodeInfo, SchedulerCache};
use crate::plugins::{CycleState, PodDelta, Profile, Reasons};
use crate::pod::Pod;
use crate::select_node::{FitError, count_reasons};

/// The minimum number of candidate nodes to find, if the cluster has that many.
const CANDIDATES_MIN: usize = 100;
/// In large clusters, one candidate is searched for per this many nodes.
const NODES_PER_CANDIDATE: usize = 10;

const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";

/// A node on which the pod fits without the victims.
#[derive(Clone, Debug)]
pub struct PreemptionCandidate {
    /// The node.
    pub node: String,
    /// The pods to delete, highest priority first.
    pub victims: Vec<Arc<Pod>>,
    /// The number of victims whose deletion violates a disruption budget.
    budget_violations: usize,
}

/// Why preemption is not possible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreemptionFailure {
    /// Upstream's message; empty if there are no nodes.
    pub message: String,
    /// Whether victims are terminating on the nominated node already.
    pub has_terminating_victims: bool,
}

impl PreemptionFailure {
    fn new(message: impl Into<String>) -> PreemptionFailure {
        PreemptionFailure {
            message: message.into(),
            has_terminating_victims: false,
        }
    }
}

impl PreemptionCandidate {
    /// The key by which candidates are compared. The candidate with the lowest key is chosen.
    fn cost(&self) -> (usize, i32, i64, usize, bool, Reverse<Option<String>>) {
        let highest = self.victims.first().map_or(i32::MIN, |p| p.spec.priority);
        // The offset makes each victim count, even with a negative priority.
        let weight = |p: &Arc<Pod>| i64::from(p.spec.priority) - i64::from(i32::MIN);
        let highest_victims = self.victims.iter().filter(|p| p.spec.priority == highest);
        let start_time = highest_victims.filter_map(|p| p.start_time.clone()).min();
        (
            self.budget_violations,
            highest,
            self.victims.iter().map(weight).sum(),
            self.victims.len(),
            // Pods that have not started are the youngest.
            start_time.is_some(),
            Reverse(start_time),
        )
    }
}

/// Finds the best candidate for a pod that fits on no node. `cycle` counts the scheduling cycles,
/// and rotates the node at which the search starts.
///
/// # Errors
/// Why preemption is not possible.
pub fn preempt(
    pod: &Pod,
    fit_error: &FitError,
    (cache, profile): (&SchedulerCache, &Profile),
    budgets: &[Arc<PodDisruptionBudget>],
    cycle: usize,
) -> Result<PreemptionCandidate, PreemptionFailure> {
    if !profile.has_preemption {
        return Err(PreemptionFailure::new(""));
    }
    if !pod.spec.can_preempt {
        return Err(PreemptionFailure::new(
            "not eligible due to preemptionPolicy=Never.",
        ));
    }
    let state = CycleState::new(pod, cache, profile);
    let (Ok(state), true) = (state, fit_error.node_count > 0) else {
        return Err(PreemptionFailure::new(""));
    };
    if has_terminating_victims(pod, fit_error, cache) {
        let message = "not eligible due to a terminating pod on the nominated node.";
        return Err(PreemptionFailure {
            has_terminating_victims: true,
            ..PreemptionFailure::new(message)
        });
    }
    let resolvable = fit_error
        .rejections
        .iter()
        .filter(|(_, r)| r.is_resolvable_by_preemption);
    let resolvable: Vec<usize> = resolvable.map(|(node, _)| *node).collect();
    let limit = CANDIDATES_MIN.max(resolvable.len() / NODES_PER_CANDIDATE);
    let (mut candidates, mut rejections) = (Vec::new(), Vec::new());
    for i in 0..resolvable.len() {
        let node = resolvable[(cycle + i) % resolvable.len()];
        match select_victims(pod, cache.node_at(node), &state, budgets) {
            Ok(c) => candidates.push(c),
            Err(r) => rejections.push(r),
        }
        if candidates.len() >= limit && candidates.iter().any(|c| c.budget_violations == 0) {
            break;
        }
    }
    let best = candidates.into_iter().min_by_key(PreemptionCandidate::cost);
    best.ok_or_else(|| {
        let nodes = fit_error.node_count;
        let others = std::iter::repeat_n(NOT_HELPFUL, nodes - rejections.len());
        let reasons = rejections.iter().flat_map(Reasons::iter).chain(others);
        PreemptionFailure::new(count_reasons(nodes, reasons))
    })
}

/// Whether victims of an earlier preemption are still terminating on the nominated node.
fn has_terminating_victims(pod: &Pod, fit_error: &FitError, cache: &SchedulerCache) -> bool {
    let Some(info) = cache.node(&pod.nominated_node_name) else {
        return false;
    };
    let mut rejections = fit_error.rejections.iter();
    let rejection = rejections.find(|(node, _)| *node == info.index);
    // A node without a rejection was never tried, because the pod's node affinity excludes it.
    rejection.is_some_and(|(_, r)| r.is_resolvable_by_preemption)
        && info
            .pods
            .iter()
            .any(|p| p.is_terminating_by_preemption && p.spec.priority < pod.spec.priority)
}

/// Orders pods by their importance: first the priority, then the age.
fn importance(pod: &Arc<Pod>) -> (Reverse<i32>, bool, Option<String>) {
    // A pod that has not started is the youngest.
    let start = pod.start_time.clone();
    (Reverse(pod.spec.priority), start.is_none(), start)
}

/// Selects the fewest victims with the lowest priorities on a node.
fn select_victims(
    pod: &Pod,
    info: &NodeInfo,
    state: &CycleState<'_>,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Result<PreemptionCandidate, Reasons> {
    if info
        .priority_min
        .is_none_or(|lowest| lowest >= pod.spec.priority)
    {
        return Err(Reasons::One(NO_VICTIMS));
    }
    let lower = info.pods.iter();
    let lower = lower.filter(|p| p.spec.priority < pod.spec.priority);
    let mut lower: Vec<Arc<Pod>> = lower.cloned().collect();
    lower.sort_by_cached_key(importance);
    // The deletions are simulated on copies.
    let (mut state, mut info) = (state.clone(), info.clone());
    for p in &lower {
        info.remove(&p.metadata.uid);
        state.adjust_for_pod(p, info.index, PodDelta::Remove);
    }
    state.filter_with_nominated(&info).map_err(|r| r.reasons)?;
    let violating = budget_violations_by_pod(&lower, budgets);
    let (mut victims, mut violations) = (Vec::new(), 0);
    // Pods whose deletion would violate a budget are spared first, then pods with a higher
    // priority.
    for violates in [true, false] {
        for (p, _) in lower
            .iter()
            .zip(&violating)
            .filter(|(_, v)| **v == violates)
        {
            info.add(p.clone());
            state.adjust_for_pod(p, info.index, PodDelta::Add);
            if state.filter_with_nominated(&info).is_err() {
                info.remove(&p.metadata.uid);
                state.adjust_for_pod(p, info.index, PodDelta::Remove);
                victims.push(p.clone());
                violations += usize::from(violates);
            }
        }
    }
    victims.sort_by_cached_key(importance);
    Ok(PreemptionCandidate {
        node: info.name,
        victims,
        budget_violations: violations,
    })
}

/// Returns for each pod whether it violates a budget if all pods are deleted in this order.
fn budget_violations_by_pod(pods: &[Arc<Pod>], budgets: &[Arc<PodDisruptionBudget>]) -> Vec<bool> {
    let mut is_violating = vec![false; pods.len()];
    for budget in budgets {
        // The selector is parsed only for the budgets that can matter.
        if pods
            .iter()
            .all(|pod| pod.metadata.namespace != budget.metadata.namespace)
        {
            continue;
        }
        let (selector, status) = (
            budget.selector(),
            PodDisruptionBudgetStatus::of(&budget.status),
        );
        // As in upstream, an empty selector protects no pods here.
        let protects = |m: &ObjectMeta| {
            m.namespace == budget.metadata.namespace
                && !m.labels.is_empty()
                && !selector.is_everything()
                && selector.matches(&m.labels)
                && !status.disrupted_pods().entry(&m.name).is_set()
        };
        let allowed = usize::try_from(status.disruptions_allowed().get()).unwrap_or(0);
        let protected = pods
            .iter()
            .zip(&mut is_violating)
            .filter(|(pod, _)| protects(&pod.metadata));
        protected
            .skip(allowed)
            .for_each(|(_, is_violating)| *is_violating = true);
    }
    is_violating
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::plugins::testing::{cache_with, node, pod};
    use crate::select_node::NodeSearchCursor;

    fn schedule_pod(pod: &Pod, cache: &SchedulerCache) -> Result<String, FitError> {
        let (profile, mut search) = (Profile::default(), NodeSearchCursor::default());
        crate::select_node::schedule_pod(pod, cache, &profile, &mut search)
    }

    fn requesting(name: &str, cpu: &str, priority: i32) -> Pod {
        let container = json!({"resources": {"requests": {"cpu": cpu}}});
        let spec = json!({"containers": [container], "priority": priority});
        pod(name, &json!({"app": name}), &spec)
    }

    fn budget(app: &str, allowed: i64) -> Arc<PodDisruptionBudget> {
        let v = json!({"metadata": {"namespace": "ns", "name": app}, "spec": {"selector": {"matchLabels": {"app": app}}},
            "status": {"disruptionsAllowed": allowed}});
        Arc::new(kontiki_json::from_value(v).expect("a budget"))
    }

    fn select_node_and_victims(
        p: &Pod,
        c: &SchedulerCache,
        budgets: &[Arc<PodDisruptionBudget>],
    ) -> Result<(String, Vec<String>), String> {
        let fit_error = schedule_pod(p, c).expect_err("it fits on no node");
        let found = preempt(p, &fit_error, (c, &Profile::default()), budgets, 0);
        found.map_err(|e| e.message).map(|f| {
            let names = f.victims.iter().map(|v| v.metadata.name.clone());
            (f.node, names.collect())
        })
    }

    /// Nodes with 4 CPUs each, without labels or taints.
    fn nodes(names: &[&str]) -> Vec<crate::node::SchedulerNode> {
        names
            .iter()
            .map(|n| node(n, &json!({}), &json!({})))
            .collect()
    }

    #[test]
    fn the_fewest_pods_with_the_lowest_priority_are_victims() {
        let pods = vec![
            (requesting("low", "2", 1), "a"),
            (requesting("lower", "2", 0), "a"),
            (requesting("mid", "2", 5), "b"),
            (requesting("mid2", "2", 5), "b"),
        ];
        let c = cache_with(nodes(&["a", "b"]), pods);
        let found = select_node_and_victims(&requesting("p", "2", 9), &c, &[]);
        assert_eq!(found, Ok(("a".into(), vec!["lower".into()])));
        let found = select_node_and_victims(&requesting("p", "4", 9), &c, &[]);
        assert_eq!(found, Ok(("a".into(), vec!["low".into(), "lower".into()])));
        let found = select_node_and_victims(&requesting("p", "2", 9), &c, &[budget("lower", 0)]);
        assert_eq!(found, Ok(("a".into(), vec!["low".into()])));
        let all = ["low", "lower"].map(|app| budget(app, 0));
        let found = select_node_and_victims(&requesting("p", "2", 9), &c, &all);
        assert_eq!(found, Ok(("b".into(), vec!["mid2".into()])));
    }

    #[test]
    fn pods_of_equal_priority_stay_and_reasons_are_counted() {
        let tainted = json!({"taints": [{"key": "k", "effect": "NoSchedule"}]});
        let mut all = nodes(&["a", "b"]);
        all.push(node("c", &json!({}), &tainted));
        let pods = vec![
            (requesting("x", "4", 9), "a"),
            (requesting("y", "4", 9), "b"),
        ];
        let c = cache_with(all, pods);
        assert_eq!(
            select_node_and_victims(&requesting("p", "1", 9), &c, &[]),
            Err("0/3 nodes are available: 1 Preemption is not helpful for scheduling, 2 No preemption victims found for incoming pod.".into())
        );
        let mut never = requesting("p", "1", 10);
        Arc::make_mut(&mut never.spec).can_preempt = false;
        let message = "not eligible due to preemptionPolicy=Never.";
        assert_eq!(
            select_node_and_victims(&never, &c, &[]),
            Err(message.into())
        );
    }

    #[test]
    fn a_nominated_node_is_reserved_and_gets_no_further_victims() {
        let mut victim = requesting("v", "4", 0);
        victim.is_terminating_by_preemption = true;
        let mut c = cache_with(nodes(&["a"]), vec![(victim, "a")]);
        let mut p = requesting("p", "3", 9);
        p.nominated_node_name = "a".into();
        let message = "not eligible due to a terminating pod on the nominated node.";
        assert_eq!(select_node_and_victims(&p, &c, &[]), Err(message.into()));
        c.nominate(&Arc::new(p.clone()));
        c.unassign("v");
        assert!(
            schedule_pod(&requesting("other", "2", 5), &c).is_err(),
            "the node is reserved"
        );
        assert_eq!(
            schedule_pod(&requesting("important", "2", 10), &c),
            Ok("a".into())
        );
        assert_eq!(schedule_pod(&p, &c), Ok("a".into()));
        c.assign(Arc::new(p), "a");
        assert_eq!(
            schedule_pod(&requesting("small", "1", 5), &c),
            Ok("a".into())
        );
    }
}
