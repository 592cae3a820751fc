//! The plugin `PodTopologySpread`: spreads pods over topology domains. `DoNotSchedule` constraints
//! reject nodes, `ScheduleAnyway` constraints score them.
//!
//! Pods without constraints get the default constraints of the profile. Upstream's defaults spread
//! the pods of the same Services and controller over hosts and zones.

use std::sync::Arc;

use kontiki_api::core_v1::NodeInclusionPolicy;
use kontiki_api::core_v1::UnsatisfiableConstraintAction::{self, DoNotSchedule, ScheduleAnyway};
use kontiki_api::labels::Selector;
use kontiki_api::well_known::{HOSTNAME_LABEL, ZONE_LABEL};

use super::Profile;
use super::{NodeRejection, Plugin, PodDelta, SCORE_MAX, node_affinity, taint_toleration};
use crate::cache::{
    NodeCounts, NodeCriteria, NodeInfo, PodFilter, PodSelector, SchedulerCache, SelectedNamespaces,
    TopologyDomains,
};
use crate::cluster_event::ClusterEvent;
use crate::constraints::TopologySpreadConstraint;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// Upstream's default constraints: topology key and `maxSkew`.
const DEFAULT_CONSTRAINTS: [(&str, i64); 2] = [(HOSTNAME_LABEL, 3), (ZONE_LABEL, 5)];
/// The controllers whose pods are spread by default.
const SPREAD_CONTROLLERS: [(&str, &str); 3] = [
    ("v1", "ReplicationController"),
    ("apps/v1", "ReplicaSet"),
    ("apps/v1", "StatefulSet"),
];

/// A constraint, and the pods that it counts.
#[derive(Clone, Debug)]
struct Constraint {
    domains: Arc<TopologyDomains>,
    max_skew: i64,
    min_domains: i64,
    /// Whether nodes that the pod's node affinity excludes are left out.
    honors_affinity: bool,
    /// Whether nodes with taints that the pod does not tolerate are left out.
    honors_taints: bool,
    filter: PodFilter,
}

impl Constraint {
    fn new(c: &TopologySpreadConstraint, filter: PodFilter, cache: &SchedulerCache) -> Constraint {
        Constraint {
            domains: cache.topology_domains(&c.topology_key),
            max_skew: c.max_skew,
            min_domains: c.min_domains.unwrap_or(1),
            honors_affinity: c.node_affinity_policy != NodeInclusionPolicy::Ignore,
            honors_taints: c.node_taints_policy == NodeInclusionPolicy::Honor,
            filter,
        }
    }

    /// Whether pods count on every node that has the topology keys.
    fn includes_all_nodes(&self, pod: &Pod) -> bool {
        (!self.honors_affinity || node_affinity::matches_all_nodes(pod)) && !self.honors_taints
    }

    /// Whether pods on each node count, by the node's index.
    fn included_nodes(&self, pod: &Pod, cache: &SchedulerCache) -> Arc<[bool]> {
        let (spec, mut criteria) = (&pod.spec, NodeCriteria::default());
        if self.honors_affinity {
            criteria.node_selector.clone_from(&spec.node_selector);
            let required = &spec.affinity.node_affinity.required;
            criteria.affinity.clone_from(required);
        }
        criteria.tolerations = self.honors_taints.then(|| spec.tolerations.clone());
        cache.nodes_matching_criteria(criteria, |node| {
            (!self.honors_affinity || node_affinity::matches(pod, node))
                && (!self.honors_taints || taint_toleration::filter(pod, node).is_ok())
        })
    }

    /// The pod counts by node. An empty selector matches no pods, as upstream.
    fn count(&self, cache: &SchedulerCache) -> Arc<NodeCounts> {
        if self.counts_nothing() {
            return Arc::default();
        }
        cache.count_pods(&self.filter)
    }

    fn counts_nothing(&self) -> bool {
        self.filter.controller_uid.is_none()
            && self
                .filter
                .selectors
                .iter()
                .all(|s| s.labels.is_everything())
    }
}

/// The constraints in `spec.topologySpreadConstraints` with this `whenUnsatisfiable`.
fn explicit_constraints(
    pod: &Pod,
    when: UnsatisfiableConstraintAction,
    cache: &SchedulerCache,
) -> Vec<Constraint> {
    let given = pod.spec.topology_spread_constraints.iter();
    let given = given.filter(|c| c.when_unsatisfiable == when);
    given
        .map(|c| {
            let filter = in_namespace(pod, c.selector_with_label_keys(&pod.metadata.labels));
            Constraint::new(c, filter, cache)
        })
        .collect()
}

fn in_namespace(pod: &Pod, labels: Selector) -> PodFilter {
    PodFilter {
        selectors: vec![PodSelector {
            namespaces: SelectedNamespaces::Named(vec![pod.metadata.namespace.clone()]),
            labels,
        }],
        controller_uid: None,
        includes_terminating: false,
    }
}

/// The profile's constraints for the pods of the same Services and controller.
fn default_constraints(
    pod: &Pod,
    when: UnsatisfiableConstraintAction,
    cache: &SchedulerCache,
    profile: &Profile,
) -> Vec<Constraint> {
    if profile.default_constraints.is_none() && when != ScheduleAnyway {
        return Vec::new();
    }
    let controller = pod.metadata.controller().filter(|o| {
        let mut kinds = SPREAD_CONTROLLERS.iter();
        kinds.any(|(version, kind)| o.api_version == *version && o.kind == *kind)
    });
    let labels = cache.services.merged_selector_for(pod);
    if controller.is_none() && labels.is_empty() {
        return Vec::new();
    }
    let filter = PodFilter {
        controller_uid: controller.map(|o| o.uid.clone()),
        ..in_namespace(pod, Selector::from_map(&labels))
    };
    let system_default = |(key, max_skew): (&str, i64)| TopologySpreadConstraint {
        max_skew,
        topology_key: key.to_owned(),
        when_unsatisfiable: ScheduleAnyway.into(),
        ..TopologySpreadConstraint::default()
    };
    let defaults = match &profile.default_constraints {
        Some(given) => given.clone(),
        None => DEFAULT_CONSTRAINTS.map(system_default).into(),
    };
    let wanted = defaults.iter().filter(|c| c.when_unsatisfiable == when);
    wanted
        .map(|c| Constraint::new(c, filter.clone(), cache))
        .collect()
}

fn constraints(
    pod: &Pod,
    when: UnsatisfiableConstraintAction,
    cache: &SchedulerCache,
    profile: &Profile,
) -> Vec<Constraint> {
    if pod.spec.topology_spread_constraints.is_empty() {
        default_constraints(pod, when, cache, profile)
    } else {
        explicit_constraints(pod, when, cache)
    }
}

/// Whether every node that has one of these topology keys has all of them. Then nodes do not have
/// to be checked one by one.
fn are_on_same_nodes(keys: &[Arc<TopologyDomains>], nodes: usize) -> bool {
    keys.len() == 1 || keys.iter().all(|k| k.labelled_node_count() == nodes)
}

/// A `DoNotSchedule` constraint with the number of pods in each domain.
#[derive(Clone, Debug)]
struct CountedConstraint {
    constraint: Constraint,
    /// Whether the constraint counts the pod itself.
    counts_itself: bool,
    /// The number of pods in each domain. `None` for a domain without an eligible node.
    pods_by_domain: Vec<Option<i64>>,
    /// The lowest pod count of a domain, or 0 if there are fewer domains than `minDomains`.
    pods_min: i64,
    /// Whether each node is eligible. `None` if every node with the topology key is eligible.
    eligible_nodes: Option<Arc<[bool]>>,
}

impl CountedConstraint {
    /// Adds `n` to the count of the node's domain, if the node is eligible.
    fn add(&mut self, node: usize, n: i64) {
        let mut included = self.eligible_nodes.iter();
        if included.all(|i| i.get(node) == Some(&true))
            && let Some(domain) = self.constraint.domains.domain_of(node)
            && let Some(sum) = &mut self.pods_by_domain[domain]
        {
            *sum += n;
        }
    }

    fn update_lowest(&mut self) {
        let (mut lowest, mut domains) = (i64::MAX, 0);
        for n in self.pods_by_domain.iter().flatten() {
            lowest = lowest.min(*n);
            domains += 1;
        }
        let has_enough = domains > 0 && domains >= self.constraint.min_domains;
        self.pods_min = if has_enough { lowest } else { 0 };
    }
}

/// The `DoNotSchedule` constraints of a pod, with the numbers of existing pods in each domain.
#[derive(Clone, Debug, Default)]
pub struct PreFilterState(Vec<CountedConstraint>);

impl PreFilterState {
    /// Counts the existing pods for the constraints of a pod.
    pub fn new(pod: &Pod, cache: &SchedulerCache, profile: &Profile) -> PreFilterState {
        let required = constraints(pod, DoNotSchedule, cache, profile);
        if required.is_empty() {
            return PreFilterState::default();
        }
        // A node counts only if it has all topology keys.
        let nodes = cache.node_indices_in_search_order();
        let keys: Vec<Arc<TopologyDomains>> = required.iter().map(|c| c.domains.clone()).collect();
        let are_on_same_nodes = are_on_same_nodes(&keys, nodes.len());
        let count = |constraint: Constraint| {
            let includes_all = constraint.includes_all_nodes(pod) && are_on_same_nodes;
            let included = (!includes_all).then(|| {
                let included = constraint.included_nodes(pod, cache);
                if are_on_same_nodes {
                    return included;
                }
                let has_keys = |node: usize| keys.iter().all(|d| d.domain_of(node).is_some());
                let included = included.iter().enumerate();
                included.map(|(node, i)| *i && has_keys(node)).collect()
            });
            let mut pods = vec![included.is_none().then_some(0); constraint.domains.len()];
            for (node, is_included) in included.iter().flat_map(|i| i.iter()).enumerate() {
                if *is_included && let Some(domain) = constraint.domains.domain_of(node) {
                    pods[domain] = Some(0);
                }
            }
            let selector = &constraint.filter.selectors[0].labels;
            let by_node = constraint.count(cache);
            let mut counted = CountedConstraint {
                counts_itself: selector.matches(&pod.metadata.labels),
                pods_by_domain: pods,
                pods_min: 0,
                eligible_nodes: included,
                constraint,
            };
            by_node.iter().for_each(|(node, n)| counted.add(node, n));
            counted.update_lowest();
            counted
        };
        PreFilterState(required.into_iter().map(count).collect())
    }

    /// Whether the pod has no such constraints.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds or removes another pod on a node in this state.
    pub fn count_pod(&mut self, other: &Pod, node: usize, delta: PodDelta) {
        for c in &mut self.0 {
            if !c.constraint.counts_nothing() && c.constraint.filter.matches(other) {
                c.add(node, delta.amount());
                c.update_lowest();
            }
        }
    }

    /// Rejects nodes in whose domain the pod would exceed `maxSkew`.
    #[inline]
    pub fn filter(&self, node: usize) -> Result<(), NodeRejection> {
        for c in &self.0 {
            let Some(domain) = c.constraint.domains.domain_of(node) else {
                let text =
                    "node(s) didn't match pod topology spread constraints (missing required label)";
                return Err(NodeRejection::unresolvable(Plugin::PodTopologySpread, text));
            };
            let pods_in_domain = c.pods_by_domain[domain].unwrap_or(0);
            if pods_in_domain + i64::from(c.counts_itself) - c.pods_min > c.constraint.max_skew {
                let text = "node(s) didn't match pod topology spread constraints";
                return Err(NodeRejection::unschedulable(
                    Plugin::PodTopologySpread,
                    text,
                ));
            }
        }
        Ok(())
    }
}

/// A `ScheduleAnyway` constraint with its pod counts and weight.
struct ScoredConstraint {
    constraint: Constraint,
    /// The pod count of each domain or, if the topology key is the hostname label, of each node.
    pods: Vec<i64>,
    is_by_node: bool,
    /// Makes constraints with few and with many domains comparable.
    weight: f64,
}

/// Scores nodes: fewer pods in their domains are better.
pub fn score(
    pod: &Pod,
    nodes: &[&NodeInfo],
    cache: &SchedulerCache,
    profile: &Profile,
) -> Vec<i64> {
    let preferred = constraints(pod, ScheduleAnyway, cache, profile);
    if preferred.is_empty() {
        return vec![0; nodes.len()];
    }
    // With upstream's default constraints, nodes without a zone are still spread by host.
    let needs_all_keys =
        !pod.spec.topology_spread_constraints.is_empty() || profile.default_constraints.is_some();
    let keys: Vec<Arc<TopologyDomains>> = preferred.iter().map(|c| c.domains.clone()).collect();
    let is_scored =
        |node: usize| !needs_all_keys || keys.iter().all(|d| d.domain_of(node).is_some());
    let are_on_same_nodes =
        !needs_all_keys || are_on_same_nodes(&keys, cache.node_indices_in_search_order().len());
    let scored: Vec<usize> = nodes
        .iter()
        .map(|i| i.index)
        .filter(|n| is_scored(*n))
        .collect();
    let preferred: Vec<ScoredConstraint> = preferred
        .into_iter()
        .map(|c| count_for_scores(pod, c, (&scored, &is_scored), are_on_same_nodes, cache))
        .collect();
    let raw = |info: &&NodeInfo| {
        let sum = preferred.iter().filter_map(|c| {
            let domain = c.constraint.domains.domain_of(info.index)?;
            let index = if c.is_by_node { info.index } else { domain };
            let pods = c.pods.get(index).copied().unwrap_or(0);
            #[allow(
                clippy::cast_precision_loss,
                reason = "counts of pods and nodes are small"
            )]
            let part = pods as f64 * c.weight + (c.constraint.max_skew - 1) as f64;
            Some(part)
        });
        #[allow(clippy::cast_possible_truncation, reason = "a sum of counts of pods")]
        let rounded = sum.sum::<f64>().round() as i64;
        is_scored(info.index).then_some(rounded)
    };
    let raw: Vec<Option<i64>> = nodes.iter().map(raw).collect();
    let highest = raw.iter().flatten().copied().max().unwrap_or(0);
    let lowest = raw.iter().flatten().copied().min().unwrap_or(0);
    raw.into_iter()
        .map(|s| match s {
            None => 0,
            Some(_) if highest == 0 => SCORE_MAX,
            Some(s) => SCORE_MAX * (highest + lowest - s) / highest,
        })
        .collect()
}

fn count_for_scores(
    pod: &Pod,
    constraint: Constraint,
    (scored, is_scored): (&[usize], &impl Fn(usize) -> bool),
    are_on_same_nodes: bool,
    cache: &SchedulerCache,
) -> ScoredConstraint {
    let by_node = constraint.count(cache);
    let is_by_node = constraint.domains.key() == HOSTNAME_LABEL;
    let (pods, size);
    if is_by_node {
        pods = by_node.to_dense_vec();
        size = scored.len();
    } else {
        let domains = &constraint.domains;
        let mut is_candidate = vec![false; domains.len()];
        let mut lacks_label = false;
        for node in scored {
            match domains.domain_of(*node) {
                Some(domain) => is_candidate[domain] = true,
                None => lacks_label = true,
            }
        }
        // Upstream counts the nodes without the label as one domain.
        size = is_candidate.iter().filter(|c| **c).count() + usize::from(lacks_label);
        let includes_all = constraint.includes_all_nodes(pod) && are_on_same_nodes;
        let included = (!includes_all).then(|| constraint.included_nodes(pod, cache));
        let includes = |node: usize| {
            let mut included = included.iter();
            included.all(|i| i.get(node) == Some(&true) && is_scored(node))
        };
        let mut by_domain = vec![0; domains.len()];
        for (node, n) in by_node.iter() {
            if let Some(domain) = domains.domain_of(node)
                && includes(node)
            {
                by_domain[domain] += n;
            }
        }
        pods = by_domain;
    }
    #[allow(clippy::cast_precision_loss, reason = "counts of nodes are small")]
    let weight = ((size + 2) as f64).ln();
    ScoredConstraint {
        constraint,
        pods,
        is_by_node,
        weight,
    }
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    let constraints = &pod.spec.topology_spread_constraints;
    if constraints.is_empty() {
        // The constraints of the profile count pods that are not known here.
        return true;
    }
    let metadata = &pod.metadata;
    let counts = |p: &Pod| {
        let mut constraints = constraints.iter();
        p.metadata.namespace == metadata.namespace
            && constraints.any(|c| {
                c.selector_with_label_keys(&metadata.labels)
                    .matches(&p.metadata.labels)
            })
    };
    // The values of the topology keys; `None` if the node lacks one.
    let domains = |n: &SchedulerNode| -> Option<Vec<String>> {
        let keys = constraints.iter().map(|c| &c.topology_key);
        keys.map(|k| n.metadata.labels.get(k).cloned()).collect()
    };
    match event {
        ClusterEvent::PodAssigned(p) | ClusterEvent::PodRemoved(p) => counts(p),
        ClusterEvent::PodUpdated { old, new } => {
            old.metadata.labels != new.metadata.labels && (counts(old) || counts(new))
        }
        ClusterEvent::NodeRemoved(node) => domains(node).is_some(),
        ClusterEvent::NodeChanged { old, new } => {
            let domains_now = domains(new);
            match old {
                None => domains_now.is_some(),
                Some(old) => {
                    domains(old) != domains_now
                        || (domains_now.is_some() && old.taints != new.taints)
                }
            }
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::super::testing::{cache_with, fits_by_node, node, pod};
    use super::*;
    use crate::cache_update::CacheUpdate;

    fn node_in_zone(name: &str, zone: &str) -> SchedulerNode {
        node(
            name,
            &json!({"zone": zone, HOSTNAME_LABEL: name}),
            &json!({}),
        )
    }

    fn spread(when: UnsatisfiableConstraintAction, more: &Value) -> Pod {
        let mut c = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": when,
            "labelSelector": {"matchLabels": {"app": "x"}}});
        c.as_object_mut()
            .expect("an object")
            .extend(more.as_object().expect("an object").clone());
        pod(
            "p",
            &json!({"app": "x"}),
            &json!({"topologySpreadConstraints": [c]}),
        )
    }

    fn app_pod(name: &str) -> Pod {
        pod(name, &json!({"app": "x"}), &json!({}))
    }

    fn scores(pod: &Pod, cache: &SchedulerCache) -> Vec<i64> {
        let nodes: Vec<&NodeInfo> = cache.nodes().map(|(_, i)| i).collect();
        score(pod, &nodes, cache, &Profile::default())
    }

    #[test]
    fn hard_constraints_limit_the_skew() {
        let unlabelled = node("n3", &json!({}), &json!({}));
        let c = cache_with(
            vec![node_in_zone("n1", "a"), node_in_zone("n2", "b"), unlabelled],
            vec![(app_pod("q"), "n1")],
        );
        let p = spread(DoNotSchedule, &json!({}));
        assert_eq!(fits_by_node(&p, &c), [false, true, false]);
        let state = PreFilterState::new(&p, &c, &Profile::default());
        assert!(
            !state
                .filter(2)
                .expect_err("the node has no zone label")
                .is_resolvable_by_preemption
        );
        let few = spread(DoNotSchedule, &json!({"minDomains": 3}));
        assert_eq!(fits_by_node(&few, &c), [false, true, false]);
        let all = spread(DoNotSchedule, &json!({"labelSelector": {}}));
        assert_eq!(
            fits_by_node(&all, &c),
            [true, true, false],
            "an empty selector counts no pods"
        );
    }

    #[test]
    fn excluded_nodes_do_not_form_domains() {
        let tainted = json!({"taints": [{"key": "k", "effect": "NoSchedule"}]});
        let empty = node("n3", &json!({"zone": "c"}), &tainted);
        let nodes = vec![node_in_zone("n1", "a"), node_in_zone("n2", "b"), empty];
        let pods = vec![(app_pod("q"), "n1"), (app_pod("r"), "n2")];
        let c = cache_with(nodes, pods);
        let ignoring = spread(DoNotSchedule, &json!({}));
        assert_eq!(
            fits_by_node(&ignoring, &c),
            [false; 3],
            "the zone c has no pod"
        );
        let honoring = spread(DoNotSchedule, &json!({"nodeTaintsPolicy": "Honor"}));
        assert_eq!(fits_by_node(&honoring, &c), [true, true, false]);
        let selecting = |policy: &str| {
            let mut p = spread(DoNotSchedule, &json!({"nodeAffinityPolicy": policy}));
            Arc::make_mut(&mut p.spec).node_selector = [("zone".to_owned(), "a".to_owned())].into();
            p
        };
        assert_eq!(fits_by_node(&selecting("Honor"), &c), [true, false, false]);
        assert_eq!(fits_by_node(&selecting("Ignore"), &c), [false; 3]);
    }

    #[test]
    fn soft_constraints_prefer_the_domain_with_fewer_pods() {
        let c = cache_with(
            vec![node_in_zone("n1", "a"), node_in_zone("n2", "b")],
            vec![(app_pod("q"), "n1"), (app_pod("r"), "n1")],
        );
        let p = spread(ScheduleAnyway, &json!({}));
        assert_eq!(fits_by_node(&p, &c), [true, true]);
        let scores = scores(&p, &c);
        assert!(scores[1] > scores[0], "{scores:?}");
    }

    #[test]
    fn pods_of_a_controller_or_service_are_spread_over_hosts_by_default() {
        let owned = |name: &str, kind: &str| {
            let mut p = app_pod(name);
            let owner = json!([{"apiVersion": "apps/v1", "kind": kind, "name": "rs", "uid": "u", "controller": true}]);
            p.metadata.owner_references = kontiki_json::from_value(owner).expect("owners");
            p
        };
        let mut c = cache_with(
            vec![node_in_zone("n1", "a"), node_in_zone("n2", "a")],
            vec![(owned("q", "ReplicaSet"), "n1")],
        );
        let spread = scores(&owned("p", "ReplicaSet"), &c);
        assert!(spread[1] > spread[0], "{spread:?}");
        assert_eq!(scores(&owned("p", "DaemonSet"), &c), [0, 0]);
        assert_eq!(scores(&app_pod("p"), &c), [0, 0]);
        let service = json!({"metadata": {"namespace": "ns", "name": "s"}, "spec": {"selector": {"app": "x"}}});
        let service = kontiki_json::from_value(service).expect("a Service");
        c.services.set(&service, CacheUpdate::Store);
        assert_eq!(scores(&app_pod("p"), &c), spread);
        c.services.set(&service, CacheUpdate::Remove);
        assert_eq!(scores(&app_pod("p"), &c), [0, 0]);
    }

    #[test]
    fn match_label_keys_restrict_the_selector() {
        let versioned = |name: &str, v: &str| pod(name, &json!({"app": "x", "v": v}), &json!({}));
        let c = cache_with(
            vec![node_in_zone("n1", "a"), node_in_zone("n2", "b")],
            vec![(versioned("q", "1"), "n1")],
        );
        let mut p = spread(DoNotSchedule, &json!({"matchLabelKeys": ["v"]}));
        p.metadata.labels.insert("v".into(), "2".into());
        assert_eq!(fits_by_node(&p, &c), [true, true]);
    }
}
