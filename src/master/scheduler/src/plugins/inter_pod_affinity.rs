//! The plugin `InterPodAffinity`: filters and scores nodes by the affinity and anti-affinity
//! between pods in the same topology domain.

use kontiki_api::labels::Selector;

use super::Profile;
use super::{NodeRejection, Plugin, PodDelta, SCORE_MAX};
use crate::cache::{
    AssignedPodTerm, DomainCounts, NodeInfo, PodFilter, PodSelector, SchedulerCache,
    SelectedNamespaces, TermKind,
};
use crate::cluster_event::ClusterEvent;
use crate::constraints::PodAffinityTerm;
use crate::pod::Pod;

/// Required terms of the pod with the existing pods that they count.
#[derive(Clone, Debug)]
struct CountedTerms {
    filter: PodFilter,
    /// The pods that the filter counts, for the topology key of each term.
    counts_by_term: Vec<DomainCounts>,
}

impl CountedTerms {
    fn new(terms: &[PodAffinityTerm], pod: &Pod, cache: &SchedulerCache) -> CountedTerms {
        let filter = PodFilter {
            selectors: terms
                .iter()
                .map(|t| pod_selector_of(t, pod, cache))
                .collect(),
            controller_uid: None,
            includes_terminating: true,
        };
        let matching = cache.count_pods(&filter);
        let count = |term: &PodAffinityTerm| {
            let mut pods = DomainCounts::new(cache.topology_domains(&term.topology_key));
            matching.iter().for_each(|(node, n)| pods.add(node, n));
            pods
        };
        CountedTerms {
            counts_by_term: terms.iter().map(count).collect(),
            filter,
        }
    }

    fn count_pod(&mut self, other: &Pod, node: usize, delta: PodDelta) {
        if self.filter.matches(other) {
            for pods in &mut self.counts_by_term {
                pods.add(node, delta.amount());
            }
        }
    }
}

/// The affinity of existing pods and of the pod itself, by topology domain.
#[derive(Clone, Debug, Default)]
pub struct PreFilterState {
    /// The existing pods with an anti-affinity term that selects the pod, by topology key.
    existing_anti_affinity: Vec<DomainCounts>,
    /// Pods that match all required affinity terms of the pod.
    affinity: Option<CountedTerms>,
    /// Whether the pod matches its own affinity terms.
    matches_itself: bool,
    /// Pods that match each required anti-affinity term of the pod.
    anti_affinity: Vec<CountedTerms>,
}

impl PreFilterState {
    /// Calculates the state for a pod.
    pub fn new(pod: &Pod, cache: &SchedulerCache) -> PreFilterState {
        let affinity = &pod.spec.affinity;
        let terms = &affinity.pod_affinity.required;
        let counted = (!terms.is_empty()).then(|| CountedTerms::new(terms, pod, cache));
        let anti_affinity = affinity.pod_anti_affinity.required.iter();
        let mut out = PreFilterState {
            existing_anti_affinity: Vec::new(),
            matches_itself: counted.as_ref().is_some_and(|c| c.filter.matches(pod)),
            affinity: counted,
            anti_affinity: anti_affinity
                .map(|t| CountedTerms::new(std::slice::from_ref(t), pod, cache))
                .collect(),
        };
        for (term, owner_counts_by_node) in cache.affinity_terms_selecting(pod) {
            if term.kind == TermKind::RequiredAntiAffinity {
                let pods =
                    counts_for_key(&mut out.existing_anti_affinity, &term.topology_key, cache);
                owner_counts_by_node
                    .iter()
                    .for_each(|(node, n)| pods.add(node, n));
            }
        }
        out
    }

    /// Whether no term applies to the pod.
    pub fn is_empty(&self) -> bool {
        self.affinity.is_none()
            && self.anti_affinity.is_empty()
            && self.existing_anti_affinity.is_empty()
    }

    /// Adds or removes another pod on a node in this state.
    pub fn count_pod(
        &mut self,
        pod: &Pod,
        other: &Pod,
        node: usize,
        delta: PodDelta,
        cache: &SchedulerCache,
    ) {
        for terms in self.affinity.iter_mut().chain(&mut self.anti_affinity) {
            terms.count_pod(other, node, delta);
        }
        if other.spec.affinity.pod_anti_affinity.required.is_empty() {
            return;
        }
        let namespace = cache.namespace_labels(&pod.metadata.namespace);
        for term in AssignedPodTerm::for_pod(other) {
            if term.kind == TermKind::RequiredAntiAffinity && term.matches(pod, namespace) {
                counts_for_key(&mut self.existing_anti_affinity, &term.topology_key, cache)
                    .add(node, delta.amount());
            }
        }
    }

    /// Rejects nodes that violate required affinity, anti-affinity, or the anti-affinity of
    /// existing pods.
    #[inline]
    pub fn filter(&self, node: usize) -> Result<(), NodeRejection> {
        let has_pods = |pods: &DomainCounts| pods.count_in_domain_of(node).is_some_and(|n| n > 0);
        if let Some(affinity) = &self.affinity
            && !affinity.counts_by_term.iter().all(has_pods)
        {
            // The first pod of a group with affinity to itself has no other pod to match.
            let is_first = self.matches_itself
                && affinity.counts_by_term.iter().all(|p| p.sum() == 0)
                && affinity
                    .counts_by_term
                    .iter()
                    .all(|p| p.count_in_domain_of(node).is_some());
            if !is_first {
                let text = "node(s) didn't match pod affinity rules";
                return Err(NodeRejection::unresolvable(Plugin::InterPodAffinity, text));
            }
        }
        if self
            .anti_affinity
            .iter()
            .flat_map(|t| &t.counts_by_term)
            .any(has_pods)
        {
            let text = "node(s) didn't match pod anti-affinity rules";
            return Err(NodeRejection::unschedulable(Plugin::InterPodAffinity, text));
        }
        if self.existing_anti_affinity.iter().any(has_pods) {
            let text = "node(s) didn't satisfy existing pods anti-affinity rules";
            return Err(NodeRejection::unschedulable(Plugin::InterPodAffinity, text));
        }
        Ok(())
    }
}

/// Returns the counters for a topology key, and creates them if they are missing. `counters` are
/// sorted by key.
fn counts_for_key<'a>(
    counters: &'a mut Vec<DomainCounts>,
    key: &str,
    cache: &SchedulerCache,
) -> &'a mut DomainCounts {
    let index = counters
        .binary_search_by(|d| d.key().cmp(key))
        .unwrap_or_else(|index| {
            counters.insert(index, DomainCounts::new(cache.topology_domains(key)));
            index
        });
    &mut counters[index]
}

/// The pods that a term of `owner` selects.
fn pod_selector_of(term: &PodAffinityTerm, owner: &Pod, cache: &SchedulerCache) -> PodSelector {
    let by_labels = &term.namespace_selector.0;
    let namespaces = if by_labels.is_everything() {
        SelectedNamespaces::All
    } else {
        let mut names = term.namespaces.clone();
        if *by_labels != Selector::nothing() {
            let selected = cache
                .namespaces()
                .filter(|(_, labels)| by_labels.matches(*labels));
            names.extend(selected.map(|(name, _)| name.clone()));
            names.sort_unstable();
        } else if names.is_empty() {
            names.push(owner.metadata.namespace.clone());
        }
        SelectedNamespaces::Named(names)
    };
    PodSelector {
        namespaces,
        labels: term.selector_with_label_keys(&owner.metadata.labels),
    }
}

/// Scores nodes by the weights of the preferred terms of the pod, and by the terms of existing pods
/// that select it.
pub fn score(
    pod: &Pod,
    nodes: &[&NodeInfo],
    cache: &SchedulerCache,
    profile: &Profile,
) -> Vec<i64> {
    let mut weights: Vec<DomainCounts> = Vec::new();
    let affinity = &pod.spec.affinity;
    let preferred = [
        (1, &affinity.pod_affinity.preferred),
        (-1, &affinity.pod_anti_affinity.preferred),
    ];
    let has_preferred = preferred.iter().any(|(_, terms)| !terms.is_empty());
    for (sign, term) in preferred
        .iter()
        .flat_map(|(sign, all)| all.iter().map(move |t| (sign, t)))
    {
        let filter = PodFilter {
            selectors: vec![pod_selector_of(&term.pod_affinity_term, pod, cache)],
            controller_uid: None,
            includes_terminating: true,
        };
        let counts = counts_for_key(&mut weights, &term.pod_affinity_term.topology_key, cache);
        for (node, n) in cache.count_pods(&filter).iter() {
            counts.add(node, sign * term.weight * n);
        }
    }
    if has_preferred || !profile.ignores_preferred_terms_of_existing_pods {
        for (term, owner_counts_by_node) in cache.affinity_terms_selecting(pod) {
            let weight = match term.kind {
                TermKind::RequiredAntiAffinity => 0,
                TermKind::RequiredAffinity => profile.hard_pod_affinity_weight,
                TermKind::Preferred(weight) => weight,
            };
            if weight != 0 {
                let counts = counts_for_key(&mut weights, &term.topology_key, cache);
                owner_counts_by_node
                    .iter()
                    .for_each(|(node, n)| counts.add(node, weight * n));
            }
        }
    }
    if weights.is_empty() {
        return vec![0; nodes.len()];
    }
    let sum = |i: &&NodeInfo| {
        weights
            .iter()
            .filter_map(|w| w.count_in_domain_of(i.index))
            .sum::<i64>()
    };
    normalize_min_max(&nodes.iter().map(sum).collect::<Vec<i64>>())
}

/// Scales sums so that the lowest becomes 0 and the highest [`SCORE_MAX`].
#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "sums of weights are small"
)]
fn normalize_min_max(sums: &[i64]) -> Vec<i64> {
    let lowest = sums.iter().copied().min().unwrap_or(0);
    let range = sums.iter().copied().max().unwrap_or(0) - lowest;
    let scale = |sum: &i64| {
        if range == 0 {
            return 0;
        }
        (SCORE_MAX as f64 * ((sum - lowest) as f64 / range as f64)) as i64
    };
    sums.iter().map(scale).collect()
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    let terms = &pod.spec.affinity.pod_affinity.required;
    let anti_terms = &pod.spec.affinity.pod_anti_affinity.required;
    let selects = |t: &PodAffinityTerm, owner: &Pod, other: &Pod| {
        // Namespace selectors are not resolved here: they may select the other pod.
        let is_in_other_namespace = t.namespace_selector.0 == Selector::nothing()
            && !t.namespaces.contains(&other.metadata.namespace)
            && (!t.namespaces.is_empty() || other.metadata.namespace != owner.metadata.namespace);
        !is_in_other_namespace
            && t.selector_with_label_keys(&owner.metadata.labels)
                .matches(&other.metadata.labels)
    };
    let attracts = |other: &Pod| !terms.is_empty() && terms.iter().all(|t| selects(t, pod, other));
    match event {
        ClusterEvent::PodAssigned(other) => attracts(other),
        ClusterEvent::PodUpdated { old, new } => {
            // Each anti-affinity term blocks the pod by itself.
            let is_lifted = |t: &PodAffinityTerm| selects(t, pod, old) && !selects(t, pod, new);
            // A lost match counts too: the pod may now be the first of its group.
            attracts(old) != attracts(new) || anti_terms.iter().any(is_lifted)
        }
        ClusterEvent::PodRemoved(other) => {
            let other_terms = &other.spec.affinity.pod_anti_affinity.required;
            // Once the last pod that its terms select is gone, the pod can be the first of its
            // group.
            attracts(other)
                || anti_terms.iter().any(|t| selects(t, pod, other))
                || other_terms.iter().any(|t| selects(t, other, pod))
        }
        ClusterEvent::NodeChanged { .. } => event.changes_node_labels(),
        // The pods on the node no longer count.
        ClusterEvent::NodeRemoved(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::{Value, json};

    use super::super::testing::{cache_with, fits_by_node, node, pod};
    use super::*;
    use crate::node::SchedulerNode;

    fn node_in_zone(name: &str, zone: &str) -> SchedulerNode {
        node(name, &json!({"zone": zone}), &json!({}))
    }

    fn term(app: &str) -> Value {
        json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": app}}})
    }

    fn pod_with(name: &str, app: &str, kind: &str, term: &Value) -> Pod {
        let list = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        pod(
            name,
            &json!({"app": app}),
            &json!({"affinity": {kind: list}}),
        )
    }

    #[test]
    fn affinity_and_anti_affinity_reject_nodes() {
        let nodes = || vec![node_in_zone("n1", "a"), node_in_zone("n2", "b")];
        let c = cache_with(
            nodes(),
            vec![(pod("db", &json!({"app": "db"}), &json!({})), "n1")],
        );
        assert_eq!(
            fits_by_node(&pod_with("p", "web", "podAffinity", &term("db")), &c),
            [true, false]
        );
        assert_eq!(
            fits_by_node(&pod_with("p", "web", "podAntiAffinity", &term("db")), &c),
            [false, true]
        );
        let existing = pod_with("db", "db", "podAntiAffinity", &term("web"));
        let c = cache_with(nodes(), vec![(existing, "n2")]);
        assert_eq!(
            fits_by_node(&pod("p", &json!({"app": "web"}), &json!({})), &c),
            [true, false],
            "the anti-affinity of an existing pod also rejects nodes"
        );
    }

    #[test]
    fn the_first_pod_of_a_group_needs_a_node_with_the_topology_key() {
        let c = cache_with(
            vec![node_in_zone("n1", "a"), node("n2", &json!({}), &json!({}))],
            vec![],
        );
        assert_eq!(
            fits_by_node(&pod_with("p", "x", "podAffinity", &term("x")), &c),
            [true, false]
        );
        assert_eq!(
            fits_by_node(&pod_with("p", "x", "podAffinity", &term("y")), &c),
            [false, false]
        );
    }

    #[test]
    fn namespaces_are_selected_by_their_labels() {
        let mut other = pod("db", &json!({"app": "db"}), &json!({}));
        other.metadata.namespace = "other".into();
        let mut c = cache_with(vec![node_in_zone("n1", "a")], vec![(other, "n1")]);
        c.set_namespace("other", Some([("team".to_owned(), "t".to_owned())].into()));
        let mut t = term("db");
        assert_eq!(
            fits_by_node(&pod_with("p", "x", "podAffinity", &t), &c),
            [false]
        );
        t["namespaceSelector"] = json!({"matchLabels": {"team": "t"}});
        assert_eq!(
            fits_by_node(&pod_with("p", "x", "podAffinity", &t), &c),
            [true]
        );
    }

    #[test]
    fn preferred_terms_score_nodes() {
        let c = cache_with(
            vec![node_in_zone("n1", "a"), node_in_zone("n2", "b")],
            vec![(pod("db", &json!({"app": "db"}), &json!({})), "n2")],
        );
        let list = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 5, "podAffinityTerm": term("db")}]});
        let p = pod("p", &json!({}), &json!({"affinity": {"podAffinity": list}}));
        let scores = |p: &Pod, c: &SchedulerCache| {
            let nodes: Vec<&NodeInfo> = c.nodes().map(|(_, i)| i).collect();
            score(p, &nodes, c, &Profile::default())
        };
        assert_eq!(scores(&p, &c), [0, 100]);
        // Terms of existing pods count as well: preferred terms, and required terms with the
        // weight 1.
        let web = pod("w", &json!({"app": "web"}), &json!({}));
        for (kind, want) in [("podAffinity", [0, 100]), ("podAntiAffinity", [0, 0])] {
            let existing = pod_with("db", "db", kind, &term("web"));
            let c = cache_with(
                vec![node_in_zone("n1", "a"), node_in_zone("n2", "b")],
                vec![(existing, "n2")],
            );
            assert_eq!(scores(&web, &c), want, "{kind}");
        }
    }

    #[test]
    fn a_pod_is_retried_when_another_pod_stops_matching_a_term() {
        let relabelled = |old: &str, new: &str| {
            let labelled = |app: &str| Arc::new(pod("o", &json!({"app": app}), &json!({})));
            let (old, new) = (labelled(old), labelled(new));
            ClusterEvent::PodUpdated { old, new }
        };
        let list =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": [term("db"), term("cache")]});
        let spec = json!({"affinity": {"podAntiAffinity": list}});
        let blocked = pod("p", &json!({}), &spec);
        assert!(may_become_schedulable(&blocked, &relabelled("db", "web")));
        assert!(!may_become_schedulable(&blocked, &relabelled("web", "db")));
        let first = pod_with("p", "db", "podAffinity", &term("db"));
        assert!(may_become_schedulable(&first, &relabelled("db", "web")));
    }
}
