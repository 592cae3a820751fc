//! Matches the `NodeSelector` of a node affinity against the labels and the name of a node. No I/O.

use std::cmp::Ordering;

use serde::Serialize;

use crate::enums::core_v1::NodeSelectorOperator;
use crate::view;
use crate::{ObjectMeta, OpenEnum};

/// A node selector. A node matches if any term matches.
#[view(of = core_v1::NodeSelector, PartialEq, Serialize)]
pub struct NodeSelector {
    /// The terms.
    pub node_selector_terms: Vec<NodeSelectorTerm>,
}

/// One term of a node selector. All of its requirements must match; an empty term matches no node.
#[view(of = core_v1::NodeSelectorTerm, PartialEq, Serialize, omit_empty)]
pub struct NodeSelectorTerm {
    /// Requirements for labels.
    pub match_expressions: Vec<NodeSelectorRequirement>,
    /// Requirements for fields (`metadata.name`).
    pub match_fields: Vec<NodeSelectorRequirement>,
}

/// A requirement for a label or a field.
#[view(of = core_v1::NodeSelectorRequirement, PartialEq, Serialize, omit_empty)]
#[allow(missing_docs, reason = "the fields are those of the Kubernetes API")]
pub struct NodeSelectorRequirement {
    pub key: String,
    pub operator: OpenEnum<NodeSelectorOperator>,
    pub values: Vec<String>,
}

impl NodeSelector {
    /// Whether one of the terms matches a node.
    pub fn matches(&self, node: &ObjectMeta) -> bool {
        self.node_selector_terms.iter().any(|t| t.matches(node))
    }
}

impl NodeSelectorTerm {
    /// Whether the term matches a node.
    pub fn matches(&self, node: &ObjectMeta) -> bool {
        let is_empty = self.match_expressions.is_empty() && self.match_fields.is_empty();
        let label =
            |r: &NodeSelectorRequirement| r.matches(node.labels.get(&r.key).map(String::as_str));
        let field =
            |r: &NodeSelectorRequirement| r.key == "metadata.name" && r.matches(Some(&node.name));
        !is_empty && self.match_expressions.iter().all(label) && self.match_fields.iter().all(field)
    }
}

impl NodeSelectorRequirement {
    fn matches(&self, value: Option<&str>) -> bool {
        let is_listed = value.is_some_and(|v| self.values.iter().any(|x| x == v));
        let compare = || {
            let bound = self.values.first()?.parse::<i64>().ok()?;
            Some(value?.parse::<i64>().ok()?.cmp(&bound))
        };
        match self.operator.variant() {
            Some(NodeSelectorOperator::In) => is_listed,
            Some(NodeSelectorOperator::NotIn) => !is_listed,
            Some(NodeSelectorOperator::Exists) => value.is_some(),
            Some(NodeSelectorOperator::DoesNotExist) => value.is_none(),
            Some(NodeSelectorOperator::Gt) => compare() == Some(Ordering::Greater),
            Some(NodeSelectorOperator::Lt) => compare() == Some(Ordering::Less),
            None => false,
        }
    }
}
