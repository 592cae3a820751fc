//! The plugin `NodeAffinity`: filters and scores nodes by the pod's node selector and node
//! affinity, and by the profile's `addedAffinity`.

use kontiki_api::core_v1::NodeSelectorOperator;
use kontiki_api::node_selector::NodeSelectorTerm;

use super::Profile;
use super::{NodeRejection, Plugin};
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// Rejects a pod if each term of its required node affinity selects nodes by name, and no name can
/// satisfy any term.
pub fn pre_filter(pod: &Pod) -> Result<(), NodeRejection> {
    if node_names(pod).is_some_and(|names| names.is_empty()) {
        let text = "pod affinity terms conflict".to_owned();
        return Err(NodeRejection::unresolvable_on_all_nodes(
            Plugin::NodeAffinity,
            text,
        ));
    }
    Ok(())
}

/// The nodes that the required affinity selects by name, as for DaemonSet pods. `None` if other
/// nodes may match as well.
pub fn node_names(pod: &Pod) -> Option<Vec<&str>> {
    let required = pod.spec.affinity.node_affinity.required.as_ref()?;
    if required.node_selector_terms.is_empty() {
        return None;
    }
    let mut names = Vec::new();
    for term in &required.node_selector_terms {
        names.extend(names_of_term(term)?);
    }
    names.sort_unstable();
    names.dedup();
    Some(names)
}

fn names_of_term(term: &NodeSelectorTerm) -> Option<Vec<&str>> {
    let mut lists = term
        .match_fields
        .iter()
        .filter(|r| r.key == "metadata.name" && r.operator == NodeSelectorOperator::In)
        .map(|r| &r.values);
    let mut names: Vec<&str> = lists.next()?.iter().map(String::as_str).collect();
    for other in lists {
        names.retain(|n| other.iter().any(|o| o == n));
    }
    Some(names)
}

/// Rejects nodes that the node selector or the required node affinity of the pod or of the profile
/// does not match.
pub fn filter(pod: &Pod, node: &SchedulerNode, profile: &Profile) -> Result<(), NodeRejection> {
    let reject = |text| Err(NodeRejection::unresolvable(Plugin::NodeAffinity, text));
    let added = profile.added_affinity.required.as_ref();
    if added.is_some_and(|a| !a.matches(&node.metadata)) {
        return reject("node(s) didn't match scheduler-enforced node affinity");
    }
    if matches(pod, node) {
        return Ok(());
    }
    reject("node(s) didn't match Pod's node affinity/selector")
}

/// Whether every node matches.
pub fn matches_all_nodes(pod: &Pod) -> bool {
    pod.spec.node_selector.is_empty() && pod.spec.affinity.node_affinity.required.is_none()
}

/// Whether the pod's node selector and required node affinity match the node.
pub fn matches(pod: &Pod, node: &SchedulerNode) -> bool {
    let labels = &node.metadata.labels;
    let mut selector = pod.spec.node_selector.iter();
    let selected = selector.all(|(k, v)| labels.get(k) == Some(v));
    let required = &pod.spec.affinity.node_affinity.required;
    selected && required.as_ref().is_none_or(|r| r.matches(&node.metadata))
}

/// The sum of the weights of the preferred terms that match the node.
pub fn score(pod: &Pod, node: &SchedulerNode, profile: &Profile) -> i64 {
    let preferred = &pod.spec.affinity.node_affinity.preferred;
    let terms = preferred.iter().chain(&profile.added_affinity.preferred);
    terms
        .filter(|p| p.preference.matches(&node.metadata))
        .map(|p| p.weight)
        .sum()
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    // A pod without its own affinity was rejected by the profile's affinity.
    event.node_newly_satisfies(|n| matches(pod, n))
        || (matches_all_nodes(pod) && event.changes_node_labels())
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    // Both take a name, labels and a spec.
    use super::super::testing::{node, pod};
    use super::*;

    fn filter(pod: &Pod, node: &SchedulerNode) -> Result<(), NodeRejection> {
        super::filter(pod, node, &Profile::default())
    }

    fn requiring(terms: &Value) -> Pod {
        let required =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        pod(
            "p",
            &json!({}),
            &json!({"affinity": {"nodeAffinity": required}}),
        )
    }

    #[test]
    fn every_operator_compares_as_upstream() {
        let n = node("n1", &json!({"disk": "ssd", "cores": "8"}), &json!({}));
        for (key, operator, values, want) in [
            ("disk", "In", json!(["hdd", "ssd"]), true),
            ("disk", "NotIn", json!(["ssd"]), false),
            ("none", "NotIn", json!(["ssd"]), true),
            ("disk", "Exists", json!([]), true),
            ("disk", "DoesNotExist", json!([]), false),
            ("cores", "Gt", json!(["7"]), true),
            ("cores", "Lt", json!(["8"]), false),
            ("disk", "Gt", json!(["7"]), false),
        ] {
            let p = requiring(
                &json!([{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]),
            );
            assert_eq!(filter(&p, &n).is_ok(), want, "{key} {operator} {values}");
        }
        let by_name = |name: &str| {
            requiring(
                &json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]}]),
            )
        };
        assert!(filter(&by_name("n1"), &n).is_ok() && filter(&by_name("n2"), &n).is_err());
    }

    #[test]
    fn one_matching_term_is_enough_and_an_empty_term_matches_nothing() {
        let n = node("n", &json!({"a": "b"}), &json!({}));
        let has = |key: &str| json!({"matchExpressions": [{"key": key, "operator": "Exists"}]});
        assert!(filter(&requiring(&json!([has("x"), has("a")])), &n).is_ok());
        assert!(filter(&requiring(&json!([{}])), &n).is_err());
        let with_other_selector = pod("p", &json!({}), &json!({"nodeSelector": {"a": "c"}}));
        assert!(filter(&with_other_selector, &n).is_err());
    }

    #[test]
    fn weights_of_preferred_terms_are_added() {
        let n = node("n", &json!({"a": "b"}), &json!({}));
        let has = |key: &str, weight: i64| json!({"weight": weight, "preference": {"matchExpressions": [{"key": key, "operator": "Exists"}]}});
        let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": [has("a", 5), has("x", 9), has("a", 2)]});
        assert_eq!(
            score(
                &pod(
                    "p",
                    &json!({}),
                    &json!({"affinity": {"nodeAffinity": preferred}})
                ),
                &n,
                &Profile::default()
            ),
            7
        );
    }

    #[test]
    fn the_affinity_of_the_profile_is_added() {
        let added = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}]}});
        let profile = Profile {
            added_affinity: kontiki_json::from_value(added).expect("an affinity"),
            ..Profile::default()
        };
        let p = pod("p", &json!({}), &json!({}));
        let in_pool = node("n", &json!({"pool": "a"}), &json!({}));
        assert!(super::filter(&p, &in_pool, &profile).is_ok());
        let r = super::filter(&p, &node("m", &json!({}), &json!({})), &profile);
        let text = "node(s) didn't match scheduler-enforced node affinity";
        assert_eq!(
            r,
            Err(NodeRejection::unresolvable(Plugin::NodeAffinity, text))
        );
    }

    #[test]
    fn terms_that_name_nodes_restrict_the_search() {
        let names = |lists: &[&[&str]]| {
            let fields = lists
                .iter()
                .map(|l| json!({"key": "metadata.name", "operator": "In", "values": l}));
            json!({"matchFields": fields.collect::<Vec<_>>()})
        };
        let one = requiring(&json!([names(&[&["b", "a"], &["b"]]), names(&[&["c"]])]));
        assert_eq!(node_names(&one), Some(vec!["b", "c"]));
        let label = json!({"matchExpressions": [{"key": "a", "operator": "Exists"}]});
        assert_eq!(
            node_names(&requiring(&json!([names(&[&["b"]]), label]))),
            None
        );
        let conflict = requiring(&json!([names(&[&["a"], &["b"]])]));
        assert!(pre_filter(&conflict).is_err() && pre_filter(&one).is_ok());
    }
}
