//! Plans the reconciliation of existing roles and bindings with the default policy, like upstream's
//! auto-reconciliation at each start: missing rules and subjects are added, additional ones are
//! kept. Objects with the annotation `autoupdate: "false"` are not changed. No I/O.

use kontiki_json::Value;
use kontiki_model::rbac_v1::{ClusterRole, RoleBinding};
use kontiki_model::{Field, FieldMut, List, Map, metadata};

use super::PolicyRule;
use super::policy_rule::{merge_verbs, uncovered_rules};

/// The annotation that enables reconciliation.
pub(super) const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// How to reconcile an object.
#[derive(Debug, PartialEq)]
pub enum ReconcileAction {
    /// The object is up to date.
    None,
    /// Update the object to this value.
    Update(Value),
    /// Delete and recreate the binding, because its immutable `roleRef` differs.
    Recreate,
}

/// Compares an existing object with its counterpart in the default policy.
pub fn plan(existing: &Value, expected: &Value) -> ReconcileAction {
    if metadata(existing).annotations().entry(AUTOUPDATE).get() == "false" {
        return ReconcileAction::None;
    }
    let role = |binding| {
        let role = RoleBinding::of(binding).role_ref();
        (role.kind().get(), role.name().get())
    };
    if role(existing) != role(expected) {
        return ReconcileAction::Recreate;
    }
    let mut new = existing.clone();
    let (mut role, default) = (ClusterRole::of_mut(&mut new), ClusterRole::of(expected));
    add_missing_entries(role.metadata().labels(), default.metadata().labels());
    add_missing_entries(
        role.metadata().annotations(),
        default.metadata().annotations(),
    );
    // The ClusterRole aggregation controller writes the rules of aggregated roles.
    if !default.aggregation_rule().is_set() {
        let missing = uncovered_rules(
            &PolicyRule::parse_all(existing),
            &PolicyRule::parse_all(expected),
        );
        for rule in merge_verbs(missing) {
            role.rules().push_json(rule.to_value());
        }
    }
    let selectors = default.aggregation_rule().cluster_role_selectors();
    add_missing_items(role.aggregation_rule().cluster_role_selectors(), selectors);
    add_missing_items(
        RoleBinding::of_mut(&mut new).subjects(),
        RoleBinding::of(expected).subjects(),
    );
    if new == *existing {
        ReconcileAction::None
    } else {
        ReconcileAction::Update(new)
    }
}

fn add_missing_entries(mut map: FieldMut<'_, Map<str>>, expected: Field<'_, Map<str>>) {
    for (key, value) in expected.iter() {
        if !map.read().entry(key).is_set() {
            map.insert(key, value.get());
        }
    }
}

fn add_missing_items<T>(mut list: FieldMut<'_, List<T>>, expected: Field<'_, List<T>>) {
    for item in expected.items() {
        if !list.read().items().contains(item) {
            list.push_json(item.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn role(verbs: &[&str]) -> Value {
        json!({"metadata": {"name": "r", "labels": {"a": "1"}, "annotations": {AUTOUPDATE: "true"}},
            "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}]})
    }

    #[test]
    fn missing_rules_are_added_and_additional_ones_stay() {
        let expected = role(&["get", "list", "watch"]);
        assert_eq!(plan(&expected, &expected), ReconcileAction::None);
        assert_eq!(plan(&role(&["*"]), &expected), ReconcileAction::None);
        let mut existing = role(&["get", "delete"]);
        existing["metadata"]["labels"] = json!({"a": "2", "mine": "1"});
        let ReconcileAction::Update(new) = plan(&existing, &expected) else {
            panic!("rules are missing");
        };
        assert_eq!(new["rules"][0], existing["rules"][0]);
        assert_eq!(new["rules"][1]["verbs"], json!(["list", "watch"]));
        assert_eq!(new["metadata"]["labels"], existing["metadata"]["labels"]);
        existing["metadata"]["annotations"][AUTOUPDATE] = "false".into();
        assert_eq!(plan(&existing, &expected), ReconcileAction::None);
    }

    #[test]
    fn subjects_and_roles_of_bindings_are_restored() {
        let subject = |n: &str| json!({"kind": "Group", "name": n});
        let binding = |role: &str, subjects: &[Value]| json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": subjects});
        let expected = binding("r", &[subject("a")]);
        let ReconcileAction::Update(new) = plan(&binding("r", &[subject("b")]), &expected) else {
            panic!("a subject is missing");
        };
        assert_eq!(new["subjects"], json!([subject("b"), subject("a")]));
        assert_eq!(
            plan(&binding("x", &[subject("a")]), &expected),
            ReconcileAction::Recreate
        );
    }

    #[test]
    fn aggregated_rules_are_not_changed() {
        let selector = |n: &str| json!({"matchLabels": {n: "true"}});
        let aggregated = |selectors: &[Value], rules: Value| json!({"metadata": {"name": "r"}, "rules": rules, "aggregationRule": {"clusterRoleSelectors": selectors}});
        let existing = aggregated(&[selector("x")], json!([{"verbs": ["get"]}]));
        assert_eq!(
            plan(&existing, &aggregated(&[selector("x")], Value::Null)),
            ReconcileAction::None
        );
        let ReconcileAction::Update(new) =
            plan(&existing, &aggregated(&[selector("y")], Value::Null))
        else {
            panic!("a selector is missing");
        };
        assert_eq!(
            new["aggregationRule"]["clusterRoleSelectors"],
            json!([selector("x"), selector("y")])
        );
        assert_eq!(new["rules"], existing["rules"]);
    }
}
