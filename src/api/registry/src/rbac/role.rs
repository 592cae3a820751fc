//! The API server's strategy for Roles and ClusterRoles: validation.

use kontiki_api::names;
use kontiki_json::Value;
use kontiki_model::rbac_v1::{ClusterRole, PolicyRule};
use kontiki_model::{Field, Report};

use crate::strategy::{Context, KindOptions, Strategy};
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;

pub(crate) struct Role {
    /// True for Roles, false for ClusterRoles.
    pub(crate) namespaced: bool,
}

impl Strategy for Role {
    fn options(&self) -> KindOptions {
        KindOptions {
            allow_create_on_update: true,
            ..KindOptions::default()
        }
    }

    fn validate_name(&self, name: &str, _is_generate_name: bool) -> Vec<String> {
        names::path_segment_errors(name)
    }

    fn validate(&self, _cx: &Context<'_>, object: &Value) -> Errors {
        let mut errors = Errors::new();
        // A Role has a subset of the fields of a ClusterRole.
        let role = ClusterRole::of(object);
        for rule in role.rules().iter() {
            validate_rule(&mut errors, rule, self.namespaced);
        }
        let selectors = role.aggregation_rule().cluster_role_selectors();
        if role.aggregation_rule().is_set() && selectors.is_empty() {
            let why = "at least one clusterRoleSelector required if aggregationRule is non-nil";
            errors.required(selectors, why);
        }
        for selector in selectors.iter() {
            let before = errors.len();
            validate_label_selector(&mut errors, selector);
            if errors.len() > before {
                errors.invalid_showing(selector, Value::Null, "invalid label selector.");
            }
        }
        errors
    }
}

fn validate_rule(errors: &mut Errors, rule: Field<'_, PolicyRule>, namespaced: bool) {
    errors.check_has_items(rule.verbs(), "verbs must contain at least one value");
    let urls = rule.non_resource_urls();
    if !urls.is_empty() {
        if namespaced {
            errors.invalid(urls, "namespaced rules cannot apply to non-resource URLs");
        }
        if rule.api_groups().len() + rule.resources().len() + rule.resource_names().len() > 0 {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.invalid(urls, why);
        }
        return;
    }
    errors.check_has_items(
        rule.api_groups(),
        "resource rules must supply at least one api group",
    );
    errors.check_has_items(
        rule.resources(),
        "resource rules must supply at least one resource",
    );
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::assert_create_errors;
    use crate::testing::defaulted;
    use crate::testing::{empty_cluster_context, error_paths};

    #[test]
    fn rules_need_verbs_and_resources() {
        let error_fields = |namespaced, r: Value| {
            error_paths(
                &Role { namespaced }.validate(&empty_cluster_context(), &json!({"rules": [r]})),
            )
        };
        assert!(
            error_fields(
                true,
                json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]})
            )
            .is_empty()
        );
        assert_eq!(
            error_fields(true, json!({"verbs": ["get"]})),
            ["rules[0].apiGroups", "rules[0].resources"]
        );
        assert_eq!(
            error_fields(true, json!({"nonResourceURLs": ["/x"]})),
            ["rules[0].verbs", "rules[0].nonResourceURLs"]
        );
        assert!(
            error_fields(false, json!({"nonResourceURLs": ["/x"], "verbs": ["get"]})).is_empty()
        );
    }

    #[test]
    fn an_invalid_selector_is_also_reported_as_a_whole() {
        let kind = &Role { namespaced: false };
        let base = defaulted(
            kind,
            json!({"aggregationRule": {"clusterRoleSelectors": [{}]}}),
        );
        let cases = r#"
            {"matchLabels": {"": ""}} => ~ Invalid, ~.matchLabels Invalid;
        "#;
        assert_create_errors(
            kind,
            &base,
            "/aggregationRule/clusterRoleSelectors/0",
            cases,
        );
    }
}
