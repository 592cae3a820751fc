//! Defaults and validation of the match criteria (rules, selectors and match conditions) of webhook
//! configurations and admission policies.

use kontiki_api::field::Error;
use kontiki_api::names;
use kontiki_json::json;
use kontiki_model::admissionregistration_v1::{
    MatchCondition, MatchPolicyType, MatchResources, RuleWithOperations, ScopeType,
};
use kontiki_model::{Field, FieldMut, List, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::seen::Seen;

/// The maximum number of match conditions of a webhook or policy.
const MATCH_CONDITIONS_MAX: usize = 64;

/// Sets the defaults of match criteria. A webhook has the same fields, with its rules in `rules`.
pub(crate) fn default_match_criteria(mut criteria: FieldMut<'_, MatchResources>) {
    criteria
        .match_policy()
        .default_to(MatchPolicyType::Equivalent);
    criteria.namespace_selector().default_to_json(json!({}));
    criteria.object_selector().default_to_json(json!({}));
    default_scopes(criteria.resource_rules().cast());
    default_scopes(criteria.exclude_resource_rules().cast());
}

/// Validates the match policy and the selectors.
pub(crate) fn validate_match_policy_and_selectors(
    errors: &mut Errors,
    criteria: Field<'_, MatchResources>,
) {
    errors.check_known_if_set(criteria.match_policy());
    validate_label_selector(errors, criteria.namespace_selector());
    validate_label_selector(errors, criteria.object_selector());
}

pub(crate) fn validate_rule(errors: &mut Errors, rule: Field<'_, RuleWithOperations>) {
    validate_wildcard_list(errors, rule.operations().cast(), "operations");
    for operation in rule.operations().iter() {
        errors.check_known(operation);
    }
    validate_wildcard_list(errors, rule.api_groups(), "API groups");
    validate_wildcard_list(errors, rule.api_versions(), "API versions");
    for version in rule.api_versions().iter() {
        errors.check_not_empty(version);
    }
    validate_resources(errors, rule.resources());
    errors.check_known_if_set(rule.scope());
}

/// Validates that a list is not empty, and has no other items if it has `*`.
fn validate_wildcard_list(errors: &mut Errors, choices: Field<'_, List<str>>, plural_noun: &str) {
    errors.check_has_items(choices, "");
    errors.check_wildcard(choices, plural_noun);
}

/// Validates resources with their subresources: `x`, `x/y`, `x/*`, `*/y`, `*` and `*/*`. No entry
/// may be covered by an earlier entry.
fn validate_resources(errors: &mut Errors, resources: Field<'_, List<str>>) {
    errors.check_has_items(resources, "");
    let mut with_all_subresources = Seen::new();
    let mut wildcard_subresources = Seen::new();
    let mut last_is_named_resource = false;
    for field in resources.iter() {
        if !errors.check_not_empty(field) {
            continue;
        }
        let resource = field.get();
        let Some((name, subresource)) = resource.split_once('/') else {
            // As upstream, only the last entry without a subresource counts.
            last_is_named_resource = resource != "*";
            continue;
        };
        let mut report_covered_by = |by: String| {
            errors.invalid(
                field,
                format!("if '{by}' is present, must not specify {resource}"),
            );
        };
        if with_all_subresources.contains(name) {
            report_covered_by(format!("{name}/*"));
        }
        if wildcard_subresources.contains(subresource) {
            report_covered_by(format!("*/{subresource}"));
        }
        if subresource == "*" {
            with_all_subresources.insert(name);
        }
        if name == "*" {
            wildcard_subresources.insert(subresource);
        }
    }
    if resources.len() > 1 && resources.contains("*/*") {
        errors.invalid(
            resources,
            "if '*/*' is present, must not specify other resources",
        );
    }
    if last_is_named_resource && resources.contains("*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(resources, why);
    }
}

/// Validates the match conditions. `check` returns the error of an expression, if it has one.
pub(crate) fn validate_match_conditions(
    errors: &mut Errors,
    conditions: Field<'_, List<MatchCondition>>,
    mut check: impl FnMut(Field<'_, str>) -> Option<Error>,
) {
    errors.check_items(conditions, MATCH_CONDITIONS_MAX);
    let mut seen = Seen::new();
    for (i, condition) in conditions.iter().enumerate() {
        if condition.expression().get().trim().is_empty() {
            errors.required(condition.expression(), "");
        } else if i < MATCH_CONDITIONS_MAX {
            // Conditions beyond the limit are not compiled, because such a list is refused as a
            // whole.
            errors.extend(check(condition.expression()));
        }
        if errors.check_not_empty(condition.name()) {
            errors.check_text(condition.name(), names::qualified_name_errors);
            errors.check_unique(condition.name(), &mut seen);
        }
    }
}

pub(crate) fn default_scopes(rules: FieldMut<'_, List<RuleWithOperations>>) {
    for mut rule in rules.items() {
        rule.scope().default_to(ScopeType::Wildcard);
    }
}
