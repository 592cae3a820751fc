//! Typed views of the scheduling constraints in a pod's spec: node affinity, pod affinity and
//! topology spread.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;

use kontiki_api::core_v1::{NodeInclusionPolicy, UnsatisfiableConstraintAction};
use kontiki_api::labels::{LabelOperator, LabelSelector, Requirement, Selector};
use kontiki_api::node_selector::{NodeSelector, NodeSelectorTerm};
use kontiki_api::{OpenEnum, ViewOf, view};
use serde::Deserialize;

/// `spec.affinity`.
#[view(of = core_v1::Affinity, PartialEq)]
pub struct Affinity {
    pub node_affinity: NodeAffinity,
    pub pod_affinity: PodAffinity,
    pub pod_anti_affinity: PodAffinity,
}

/// `spec.affinity.nodeAffinity`.
#[view(of = core_v1::NodeAffinity, PartialEq)]
pub struct NodeAffinity {
    /// The node must match one of these terms.
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub required: Option<NodeSelector>,
    /// A weighted list of terms that the node should match.
    #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")]
    pub preferred: Vec<PreferredSchedulingTerm>,
}

/// A preferred node selector term.
#[view(of = core_v1::PreferredSchedulingTerm, PartialEq)]
pub struct PreferredSchedulingTerm {
    pub weight: i64,
    pub preference: NodeSelectorTerm,
}

/// `spec.affinity.podAffinity` or `podAntiAffinity`.
#[view(of = [core_v1::PodAffinity, core_v1::PodAntiAffinity], PartialEq)]
pub struct PodAffinity {
    /// All of these terms have to be met.
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub required: Vec<PodAffinityTerm>,
    /// A weighted list of terms that should be met.
    #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")]
    pub preferred: Vec<WeightedPodAffinityTerm>,
}

/// Selects pods in the same topology domain.
#[view(of = core_v1::PodAffinityTerm, PartialEq)]
pub struct PodAffinityTerm {
    pub label_selector: SelectorOrNothing,
    pub namespaces: Vec<String>,
    pub namespace_selector: SelectorOrNothing,
    pub topology_key: String,
    pub match_label_keys: Vec<String>,
    pub mismatch_label_keys: Vec<String>,
}

impl PodAffinityTerm {
    /// The label selector with the requirements of `matchLabelKeys` and `mismatchLabelKeys`, for a
    /// pod with these labels.
    pub fn selector_with_label_keys(&self, labels: &BTreeMap<String, String>) -> Selector {
        let keys = [
            (LabelOperator::In, &*self.match_label_keys),
            (LabelOperator::NotIn, &*self.mismatch_label_keys),
        ];
        with_label_keys(&self.label_selector.0, &keys, labels)
    }
}

/// A preferred pod affinity term.
#[view(of = core_v1::WeightedPodAffinityTerm, PartialEq)]
pub struct WeightedPodAffinityTerm {
    pub weight: i64,
    pub pod_affinity_term: PodAffinityTerm,
}

/// `spec.topologySpreadConstraints[]`.
#[view(of = core_v1::TopologySpreadConstraint, PartialEq)]
pub struct TopologySpreadConstraint {
    pub max_skew: i64,
    pub topology_key: String,
    pub when_unsatisfiable: OpenEnum<UnsatisfiableConstraintAction>,
    pub label_selector: SelectorOrNothing,
    pub min_domains: Option<i64>,
    pub node_affinity_policy: OpenEnum<NodeInclusionPolicy>,
    pub node_taints_policy: OpenEnum<NodeInclusionPolicy>,
    pub match_label_keys: Vec<String>,
}

impl TopologySpreadConstraint {
    /// The label selector with the requirements of `matchLabelKeys`, for a pod with these labels.
    pub fn selector_with_label_keys(&self, labels: &BTreeMap<String, String>) -> Selector {
        let keys = [(LabelOperator::In, &*self.match_label_keys)];
        with_label_keys(&self.label_selector.0, &keys, labels)
    }
}

/// Adds a requirement for each key that is among the labels.
fn with_label_keys(
    selector: &Selector,
    keys: &[(LabelOperator, &[String])],
    labels: &BTreeMap<String, String>,
) -> Selector {
    if keys.iter().all(|(_, keys)| keys.is_empty()) || *selector == Selector::nothing() {
        return selector.clone();
    }
    let mut requirements = selector.requirements().to_vec();
    for (operator, keys) in keys {
        for key in *keys {
            if let Some(value) = labels.get(key) {
                requirements.push(Requirement {
                    key: key.clone(),
                    operator: *operator,
                    values: vec![value.clone()],
                });
            }
        }
    }
    Selector::new(requirements)
}

/// A label selector. A missing one matches nothing.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "LabelSelector")]
pub struct SelectorOrNothing(pub Selector);

impl ViewOf<kontiki_api::meta_v1::LabelSelector> for SelectorOrNothing {}

impl Default for SelectorOrNothing {
    fn default() -> Self {
        SelectorOrNothing(Selector::nothing())
    }
}

impl From<LabelSelector> for SelectorOrNothing {
    fn from(given: LabelSelector) -> Self {
        // The API refuses selectors with unknown operators; if one occurs nevertheless, it matches
        // nothing.
        SelectorOrNothing(given.to_selector().unwrap_or_else(|_| Selector::nothing()))
    }
}
