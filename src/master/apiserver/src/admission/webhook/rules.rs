//! Parses the rules of webhooks and policies, and matches them against an operation on a resource
//! (upstream's `predicates/rules`). No I/O.

use kontiki_api::Resource;
use kontiki_model::Field;
use kontiki_model::admissionregistration_v1::NamedRuleWithOperations;

use crate::admission::AdmissionOperation;

const ANY: &str = "*";

/// One of the rules of a webhook.
#[derive(Debug)]
pub(super) struct WebhookRule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Resource and subresource, which is empty for the object itself.
    resources: Vec<(String, String)>,
    /// The `resourceNames`; empty matches all objects.
    names: Vec<String>,
    /// The scopes of the resources. An unknown `scope` has neither, and matches nothing.
    matches_cluster_scoped: bool,
    matches_namespaced: bool,
}

fn contains_or_wildcard(items: &[String], wanted: &str) -> bool {
    items.iter().any(|item| item == ANY || item == wanted)
}

impl WebhookRule {
    /// Parses a rule of a configuration.
    pub(super) fn new(rule: Field<'_, NamedRuleWithOperations>) -> WebhookRule {
        let split = |resource: &str| {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            (resource.to_owned(), subresource.to_owned())
        };
        WebhookRule {
            operations: rule.operations().to_strings(),
            groups: rule.api_groups().to_strings(),
            versions: rule.api_versions().to_strings(),
            resources: rule.resources().texts().map(split).collect(),
            names: rule.resource_names().to_strings(),
            matches_cluster_scoped: matches!(rule.scope().get(), "" | ANY | "Cluster"),
            matches_namespaced: matches!(rule.scope().get(), "" | ANY | "Namespaced"),
        }
    }

    /// Whether the rule matches this operation on exactly this group, version and resource.
    pub(super) fn matches(
        &self,
        operation: AdmissionOperation,
        resource: &Resource,
        subresource: &str,
    ) -> bool {
        self.matches_ignoring_group_version(operation, resource, subresource)
            && contains_or_wildcard(&self.groups, resource.group)
            && contains_or_wildcard(&self.versions, resource.version)
    }

    /// Whether the rule matches this operation on the resource, ignoring group and version.
    pub(super) fn matches_ignoring_group_version(
        &self,
        operation: AdmissionOperation,
        resource: &Resource,
        subresource: &str,
    ) -> bool {
        let is_in_scope = if resource.namespaced {
            self.matches_namespaced
        } else {
            self.matches_cluster_scoped
        };
        let names_resource = |(r, s): &(String, String)| {
            (r == ANY || r == resource.plural) && (s == ANY || s == subresource)
        };
        is_in_scope
            && contains_or_wildcard(&self.operations, operation.name())
            && self.resources.iter().any(names_resource)
    }

    /// Whether the rule matches an object of this name.
    pub(super) fn matches_name(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|n| n == name)
    }

    /// Whether the rule matches any operation on the resource or on one of its subresources.
    pub(super) fn covers_resource(&self, resource: &Resource) -> bool {
        let mut resources = self.resources.iter();
        resources.any(|(r, _)| r == ANY || r == resource.plural)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::catalogue::known;
    use kontiki_json::json;

    use super::*;
    use kontiki_json::Value;

    #[test]
    fn rules_match_by_operation_resource_and_scope() {
        use AdmissionOperation::{Connect, Create, Delete, Update};
        let matches = |rule: &Value, operation, resource, subresource| {
            WebhookRule::new(Field::root(rule)).matches(operation, resource, subresource)
        };
        let rule = |operations: Value, resources: Value, scope: &str| json!({"operations": operations, "apiGroups": [""], "apiVersions": ["v1"], "resources": resources, "scope": scope});
        let (pods, nodes) = (known::pods(), known::nodes());

        let created = rule(json!(["CREATE"]), json!(["pods"]), "*");
        assert!(matches(&created, Create, pods, ""));
        assert!(!matches(&created, Create, pods, "eviction"));
        assert!(!matches(&created, Update, pods, ""));
        assert!(!matches(&created, Create, nodes, ""));
        assert!(!matches(&created, Create, known::deployments(), ""));

        let all = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
        assert!(matches(&all, Delete, known::deployments(), ""));
        assert!(
            !matches(&all, Update, pods, "status"),
            "* does not match subresources"
        );
        let status = rule(json!(["*"]), json!(["*/status"]), "*");
        assert!(matches(&status, Update, nodes, "status"));
        assert!(!matches(&status, Update, nodes, ""));
        let everything = rule(json!(["*"]), json!(["*/*"]), "*");
        assert!(matches(&everything, Connect, pods, "attach"));
        assert!(matches(&everything, Create, pods, ""));

        for (scope, has_pods, has_nodes) in [
            ("*", true, true),
            ("Cluster", false, true),
            ("Namespaced", true, false),
            ("other", false, false),
        ] {
            let rule = rule(json!(["*"]), json!(["*"]), scope);
            assert_eq!(matches(&rule, Create, pods, ""), has_pods, "{scope}");
            assert_eq!(matches(&rule, Create, nodes, ""), has_nodes, "{scope}");
        }
    }
}
