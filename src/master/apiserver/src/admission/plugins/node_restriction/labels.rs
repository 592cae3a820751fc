//! Finds the label changes that `NodeRestriction` forbids a kubelet to make on its own Node. No
//! I/O.

use std::collections::BTreeSet;

use kontiki_api::node_labels::kubelet_may_set;
use kontiki_json::Value;
use kontiki_model::metadata;

/// The changed labels that a kubelet may not set, sorted.
pub(super) fn forbidden_changes<'a>(new: &'a Value, old: &'a Value) -> Vec<&'a str> {
    let (new, old) = (metadata(new).labels(), metadata(old).labels());
    let keys = BTreeSet::from_iter(new.keys().chain(old.keys()));
    let differs = |key: &&str| new.entry(key).json() != old.entry(key).json();
    keys.into_iter()
        .filter(differs)
        .filter(|k| !kubelet_may_set(k))
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn unchanged_labels_are_allowed() {
        let node = |labels: Value| json!({"metadata": {"labels": labels}});
        let old = node(json!({"node-role.kubernetes.io/worker": "", "k8s.io/a": "1"}));
        assert_eq!(forbidden_changes(&old, &old), [""; 0]);
        let new = node(json!({"k8s.io/a": "2", "mine": "1"}));
        assert_eq!(
            forbidden_changes(&new, &old),
            ["k8s.io/a", "node-role.kubernetes.io/worker"]
        );
    }
}
