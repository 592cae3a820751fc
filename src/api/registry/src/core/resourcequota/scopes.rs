//! Validation of the scopes of a ResourceQuota: the known scopes, and the resources that each of
//! them can limit.

use std::collections::HashSet;

use kontiki_model::core_v1::{
    ResourceName, ResourceQuotaScope as Scope, ResourceQuotaSpec,
    ScopeSelectorOperator as Operator, ScopedResourceSelectorRequirement,
};
use kontiki_model::{Enum, Field, Report};

use crate::pod_spec::resources::is_standard_resource;
use crate::validation::Errors;

const CONFLICTING_SCOPES: [[Scope; 2]; 2] = [
    [Scope::BestEffort, Scope::NotBestEffort],
    [Scope::Terminating, Scope::NotTerminating],
];

/// The resources that the scopes for pods can limit.
const POD_RESOURCES: [&str; 7] = [
    "pods",
    "cpu",
    "memory",
    "limits.cpu",
    "limits.memory",
    "requests.cpu",
    "requests.memory",
];

/// The resources that the scope `VolumeAttributesClass` can limit.
const PVC_RESOURCES: [&str; 2] = ["persistentvolumeclaims", "requests.storage"];

/// Whether a quota can limit this resource for the objects of a scope.
fn scope_supports_resource(scope: Scope, resource: &str) -> bool {
    match scope {
        Scope::BestEffort => resource == "pods",
        Scope::VolumeAttributesClass => PVC_RESOURCES.contains(&resource),
        _ => POD_RESOURCES.contains(&resource),
    }
}

/// Checks `scopes` and `scopeSelector` of a quota's spec.
pub(super) fn validate(errors: &mut Errors, spec: Field<'_, ResourceQuotaSpec>) {
    // Each error repeats the scopes, so a scope gets one error for all resources.
    let is_misapplied = |scope| {
        spec.hard()
            .keys()
            .any(|name| is_standard_quota_resource(name) && !scope_supports_resource(scope, name))
    };
    let misapplied = Vec::from_iter(
        Scope::ALL
            .iter()
            .filter(|scope| is_misapplied(**scope))
            .map(|scope| scope.as_str()),
    );
    let why = "unsupported scope applied to resource";
    let scopes = spec.scopes();
    if scopes.iter().any(|scope| scope.variant().is_none()) {
        errors.invalid(scopes, "unsupported scope");
    }
    for _ in misapplied.iter().filter(|scope| scopes.contains(scope)) {
        errors.invalid(scopes, why);
    }
    let expressions = spec.scope_selector().match_expressions();
    let selected = HashSet::<&str>::from_iter(expressions.iter().map(|e| e.scope_name().get()));
    for _ in misapplied.iter().filter(|scope| selected.contains(*scope)) {
        errors.invalid(spec.scope_selector().reported_as(expressions), why);
    }
    // Upstream reports no index.
    for expression in expressions.iter() {
        validate_operator(errors, expression.reported_as(expressions));
    }
    for pair in CONFLICTING_SCOPES.map(|pair| pair.map(Scope::as_str)) {
        if pair.iter().all(|scope| scopes.contains(scope)) {
            errors.invalid(scopes, "conflicting scopes");
        }
        if pair.iter().all(|scope| selected.contains(scope)) {
            errors.invalid(scopes.reported_as(expressions), "conflicting scopes");
        }
    }
}

fn validate_operator(
    errors: &mut Errors,
    expression: Field<'_, ScopedResourceSelectorRequirement>,
) {
    let operator = expression.operator();
    let values = expression.values();
    match expression.scope_name().variant() {
        None => errors.invalid(expression.scope_name(), "unsupported scope"),
        Some(Scope::PriorityClass | Scope::VolumeAttributesClass) => {}
        Some(_) if operator.is(Operator::Exists) => {}
        Some(_) => errors.invalid(
            operator,
            "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
             ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, \
             ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity",
        ),
    }
    match operator.variant() {
        Some(Operator::In | Operator::NotIn) if values.is_empty() => errors.required(
            values,
            "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
        ),
        Some(Operator::Exists | Operator::DoesNotExist) if !values.is_empty() => errors.invalid(
            values,
            "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
        ),
        Some(_) => {}
        None => errors.invalid(operator, "not a valid selector operator"),
    }
}

pub(super) fn is_standard_quota_resource(name: &str) -> bool {
    is_standard_resource(name) && name != ResourceName::Storage.as_str()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::error_paths;
    use kontiki_api::field::Path;
    use kontiki_json::Value;

    #[test]
    fn scopes_fit_the_resources_and_their_operators() {
        let scope_errors = |hard: &str, scope: &str, operator: &str, values: Value| {
            let expression = json!({"scopeName": scope, "operator": operator, "values": values});
            let spec =
                json!({"hard": {hard: "1"}, "scopeSelector": {"matchExpressions": [expression]}});
            let mut errors = Errors::new();
            validate(
                &mut errors,
                Field::root(&spec).reported_at(&Path::new("spec")),
            );
            let start = "spec.scopeSelector.matchExpressions";
            let found = error_paths(&errors)
                .into_iter()
                .map(|f| f.trim_start_matches(start).to_owned());
            found.collect::<Vec<String>>()
        };
        assert!(scope_errors("cpu", "PriorityClass", "In", json!(["high"])).is_empty());
        assert!(
            scope_errors(
                "count/widgets.example.com",
                "BestEffort",
                "Exists",
                json!([])
            )
            .is_empty()
        );
        assert_eq!(scope_errors("cpu", "BestEffort", "Exists", json!([])), [""]);
        assert_eq!(
            scope_errors("pods", "VolumeAttributesClass", "Exists", json!([])),
            [""]
        );
        assert_eq!(
            scope_errors("pods", "BestEffort", "In", json!(["x"])),
            [".operator"]
        );
        assert_eq!(
            scope_errors("pods", "PriorityClass", "NotIn", json!([])),
            [".values"]
        );
        assert_eq!(
            scope_errors("pods", "PriorityClass", "Exists", json!(["x"])),
            [".values"]
        );
        assert_eq!(
            scope_errors("pods", "Unknown", "Like", json!([])),
            [".scopeName", ".operator"]
        );
    }
}
