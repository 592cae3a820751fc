//! Matches the `NodeSelector` of a node affinity against the labels and the name of a node. No I/O.

use std::cmp::Ordering;

use serde::Serialize;

use crate::ObjectMeta;
use crate::view;

/// A node selector. A node matches if any term matches.
#[view(PartialEq, Serialize)]
pub struct NodeSelector {
    /// The terms.
    pub node_selector_terms: Vec<NodeSelectorTerm>,
}

/// One term of a node selector. All of its requirements must match; an empty term matches no node.
#[view(PartialEq, Serialize, omit_empty)]
pub struct NodeSelectorTerm {
    /// Requirements for labels.
    pub match_expressions: Vec<NodeSelectorRequirement>,
    /// Requirements for fields (`metadata.name`).
    pub match_fields: Vec<NodeSelectorRequirement>,
}

/// A requirement for a label or a field.
#[view(PartialEq, Serialize, omit_empty)]
#[allow(missing_docs, reason = "the fields are those of the Kubernetes API")]
pub struct NodeSelectorRequirement {
    pub key: String,
    pub operator: String,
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
        match self.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            "Gt" => compare() == Some(Ordering::Greater),
            "Lt" => compare() == Some(Ordering::Less),
            _ => false,
        }
    }
}
