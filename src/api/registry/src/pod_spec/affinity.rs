//! Validation of node affinity, pod affinity and pod anti-affinity.

use std::collections::HashMap;

use kontiki_api::names::{
    dns1123_label_errors, dns1123_subdomain_errors, label_value_errors, qualified_name_errors,
};
use kontiki_model::core_v1::{
    Affinity, NodeSelector, NodeSelectorOperator as Operator, NodeSelectorRequirement,
    NodeSelectorTerm, PodAffinity, PodAffinityTerm,
};
use kontiki_model::{Field, List, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::labels::validate_label_selector;
use crate::validation::seen::Seen;

const BAD_OPERATOR_MESSAGE: &str = "not a valid selector operator";

/// The pod affinity and the anti-affinity, which have the same fields.
pub(super) fn pod_affinities(affinity: Field<'_, Affinity>) -> [Field<'_, PodAffinity>; 2] {
    [affinity.pod_affinity(), affinity.pod_anti_affinity().cast()]
}

pub(super) fn validate_affinity(errors: &mut Errors, affinity: Field<'_, Affinity>) {
    let node = affinity.node_affinity();
    if let Some(selector) = node
        .required_during_scheduling_ignored_during_execution()
        .present()
    {
        validate_node_selector(errors, selector);
    }
    for term in node
        .preferred_during_scheduling_ignored_during_execution()
        .iter()
    {
        validate_weight(errors, term.weight());
        validate_node_selector_term(errors, term.preference());
    }
    for pod in pod_affinities(affinity) {
        for term in pod
            .required_during_scheduling_ignored_during_execution()
            .iter()
        {
            validate_pod_affinity_term(errors, term);
        }
        for term in pod
            .preferred_during_scheduling_ignored_during_execution()
            .iter()
        {
            validate_weight(errors, term.weight());
            validate_pod_affinity_term(errors, term.pod_affinity_term());
        }
    }
}

/// Validates a required node selector, such as that of a pod or of a PersistentVolume.
pub(crate) fn validate_node_selector(errors: &mut Errors, selector: Field<'_, NodeSelector>) {
    let terms = selector.node_selector_terms();
    errors.check_has_items(terms, "must have at least one node selector term");
    for term in terms.iter() {
        validate_node_selector_term(errors, term);
        // In preferred terms, malformed values cause only a warning.
        for value in term
            .match_expressions()
            .iter()
            .flat_map(|e| e.values().iter())
        {
            errors.check_text(value, label_value_errors);
        }
    }
}

fn validate_node_selector_term(errors: &mut Errors, term: Field<'_, NodeSelectorTerm>) {
    for expression in term.match_expressions().iter() {
        validate_node_selector_requirement(errors, expression);
    }
    for field in term.match_fields().iter() {
        if !matches!(
            field.operator().variant(),
            Some(Operator::In | Operator::NotIn)
        ) {
            errors.invalid(field.operator(), BAD_OPERATOR_MESSAGE);
        } else if field.values().len() != 1 {
            let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field \
                       selector";
            errors.required(field.values(), why);
        }
        if field.key().get() != "metadata.name" {
            errors.invalid(field.key(), "not a valid field selector key");
            continue;
        }
        for value in field.values().iter() {
            errors.check_text(value, dns1123_subdomain_errors);
        }
    }
}

fn validate_node_selector_requirement(
    errors: &mut Errors,
    requirement: Field<'_, NodeSelectorRequirement>,
) {
    let values = requirement.values();
    match requirement.operator().variant() {
        Some(Operator::In | Operator::NotIn) if values.is_empty() => {
            errors.required(
                values,
                "must be specified when `operator` is 'In' or 'NotIn'",
            );
        }
        Some(Operator::Exists | Operator::DoesNotExist) if !values.is_empty() => {
            let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.forbidden(values, why);
        }
        Some(Operator::Gt | Operator::Lt) if values.len() != 1 => {
            let why = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.required(values, why);
        }
        Some(_) => {}
        None => errors.invalid(requirement.operator(), BAD_OPERATOR_MESSAGE),
    }
    errors.check_text(requirement.key(), qualified_name_errors);
}

fn validate_weight(errors: &mut Errors, weight: Field<'_, i64>) {
    if !(1..=100).contains(&weight.get()) {
        errors.invalid(weight, "must be in the range 1-100");
    }
}

fn validate_pod_affinity_term(errors: &mut Errors, term: Field<'_, PodAffinityTerm>) {
    validate_label_selector(errors, term.label_selector());
    validate_label_selector(errors, term.namespace_selector());
    for namespace in term.namespaces().iter() {
        // Upstream reports `namespace`, without an index.
        for why in dns1123_label_errors(namespace.get()) {
            errors.invalid(
                namespace.reported_at(&term.error_path().child("namespace")),
                why,
            );
        }
    }
    validate_label_keys(errors, term);
    errors.check_has_text(term.topology_key(), "can not be empty");
    errors.check_text(term.topology_key(), qualified_name_errors);
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`, also of a topology spread constraint.
pub(super) fn validate_label_keys(errors: &mut Errors, term: Field<'_, PodAffinityTerm>) {
    let selector = term.label_selector();
    let matched = term.match_label_keys();
    for keys in [matched, term.mismatch_label_keys()] {
        if selector.is_set() {
            keys.iter()
                .for_each(|key| errors.check_text(key, qualified_name_errors));
        } else if !keys.is_empty() {
            errors.forbidden(keys, "must not be specified when labelSelector is not set");
        }
    }
    if matched.is_empty() {
        return;
    }
    // The creation of a pod adds a requirement for each key, so only a second one is a conflict.
    let indexes: HashMap<&str, usize> = matched.texts().zip(0..).collect();
    let mut selected = Seen::from_iter(selector.match_labels().keys());
    for key in selector.match_expressions().iter().map(|e| e.key().get()) {
        if let (false, Some(index)) = (selected.insert(key), indexes.get(key)) {
            let at = term.cast::<List<str>>().item(*index);
            errors.invalid_showing(at, key, "exists in both matchLabelKeys and labelSelector");
        }
    }
    let mismatched = Seen::from_iter(term.mismatch_label_keys().texts());
    for key in matched.iter().filter(|key| mismatched.contains(key.get())) {
        errors.invalid(key, "exists in both matchLabelKeys and mismatchLabelKeys");
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::cases::errors_at;
    use crate::testing::error_paths;

    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

    #[test]
    fn terms_and_weights_are_validated() {
        let a = json!({
            "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "Is"},
                {"key": "a", "operator": "Gt", "values": ["1"]}]}]}, PREFERRED: [{"weight": 0, "preference": {}}]},
            "podAntiAffinity": {REQUIRED: [{"labelSelector": {}, "topologyKey": "a b"}]},
        });
        let e = errors_at("a", &a, validate_affinity);
        assert_eq!(
            error_paths(&e),
            [
                format!(
                    "a.nodeAffinity.{REQUIRED}.nodeSelectorTerms[0].matchExpressions[0].operator"
                ),
                format!("a.nodeAffinity.{PREFERRED}[0].weight"),
                format!("a.podAntiAffinity.{REQUIRED}[0].topologyKey"),
            ]
        );
    }
}
