//! Validation of labels, annotations and label selectors.

use kontiki_api::labels::REQUIREMENTS_MAX;
use kontiki_api::names;
use kontiki_model::meta_v1::{LabelSelector, LabelSelectorOperator as Operator, ObjectMeta};
use kontiki_model::object_meta::{validate_labels, validate_template_metadata};
use kontiki_model::{Field, Json, Map, Report};

use super::Errors;
use super::checks::Checks;

/// An annotation, which is not set if the object lacks it.
pub(crate) fn annotation<'a>(metadata: Field<'a, ObjectMeta>, key: &'a str) -> Field<'a, str> {
    metadata.annotations().entry(key)
}

/// The metadata in the template of a claim can have only labels and annotations.
pub(crate) fn validate_claim_metadata(errors: &mut Errors, metadata: Field<'_, ObjectMeta>) {
    validate_template_metadata(errors, metadata);
    for (key, field) in metadata.cast::<Map<Json>>().iter() {
        // Go clients send zero values, such as `creationTimestamp: null`.
        let is_zero = field.equals(Field::unset())
            || (key == "generation" && metadata.generation().get() == 0);
        if !is_zero && !matches!(key, "labels" | "annotations") {
            // Upstream derives the name from that of the Go field.
            let path = metadata
                .error_path()
                .child(if key == "uid" { "uID" } else { key });
            errors.forbidden(field.reported_at(&path), "cannot be set");
        }
    }
}

pub(crate) fn validate_label_selector(errors: &mut Errors, selector: Field<'_, LabelSelector>) {
    validate_labels(errors, selector.match_labels());
    let requirements = selector.match_expressions().len() + selector.match_labels().len();
    if requirements > REQUIREMENTS_MAX {
        errors.too_many(selector, requirements, REQUIREMENTS_MAX);
    }
    for expression in selector.match_expressions().iter() {
        let values = expression.values();
        match expression.operator().variant() {
            Some(Operator::In | Operator::NotIn) if values.is_empty() => errors.required(
                values,
                "must be specified when `operator` is 'In' or 'NotIn'",
            ),
            Some(Operator::Exists | Operator::DoesNotExist) if !values.is_empty() => errors
                .forbidden(
                    values,
                    "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
                ),
            Some(_) => {}
            None => errors.invalid(expression.operator(), "not a valid selector operator"),
        }
        errors.check_text(expression.key(), names::qualified_name_errors);
        for value in values.iter() {
            errors.check_text(value, names::label_value_errors);
        }
    }
}

/// Whether a selector has no requirements, and matches everything.
pub(crate) fn selector_is_empty(selector: Field<'_, LabelSelector>) -> bool {
    selector.match_labels().is_empty() && selector.match_expressions().is_empty()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::testing::error_paths;

    #[test]
    fn selector_operators_are_validated() {
        let mut errors = Errors::new();
        let selector = json!({"matchExpressions": [{"key": "a", "operator": "Is"},
            {"key": "a", "operator": "In"}, {"key": "a", "operator": "Exists", "values": ["b"]}]});
        validate_label_selector(&mut errors, LabelSelector::of(&selector));
        assert_eq!(
            error_paths(&errors),
            [
                "matchExpressions[0].operator",
                "matchExpressions[1].values",
                "matchExpressions[2].values"
            ]
        );
    }
}
