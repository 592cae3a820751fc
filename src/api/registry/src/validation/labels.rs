//! Validation of labels, annotations and label selectors.

use kontiki_api::field::Error;
use kontiki_api::labels::REQUIREMENTS_MAX;
use kontiki_api::names;
use kontiki_model::meta_v1::{LabelSelector, LabelSelectorOperator as Operator, ObjectMeta};
use kontiki_model::{Field, Json, Map, Report};

use super::Errors;

/// The size of all keys and values of annotations.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// Adds an error with the map's path for each message about one of its keys or values.
pub(crate) fn invalid_in_map<T: ?Sized>(
    errors: &mut Errors,
    map: Field<'_, Map<T>>,
    text: &str,
    messages: Vec<String>,
) {
    let error = |message| Error::invalid(&map.error_path(), text, message);
    errors.extend(messages.into_iter().map(error));
}

pub(crate) fn validate_labels(errors: &mut Errors, labels: Field<'_, Map<str>>) {
    for (key, value) in labels.iter() {
        let value = value.get();
        invalid_in_map(errors, labels, key, names::qualified_name_errors(key));
        invalid_in_map(errors, labels, value, names::label_value_errors(value));
    }
}

pub(crate) fn validate_annotations(errors: &mut Errors, annotations: Field<'_, Map<str>>) {
    let mut bytes = 0;
    for (key, value) in annotations.iter() {
        let messages = names::qualified_name_errors(&key.to_lowercase());
        invalid_in_map(errors, annotations, key, messages);
        bytes += key.len() + value.get().len();
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.too_long(annotations, ANNOTATIONS_BYTES_MAX);
    }
}

/// Validates labels and annotations.
pub fn validate_template_metadata(errors: &mut Errors, metadata: Field<'_, ObjectMeta>) {
    validate_labels(errors, metadata.labels());
    validate_annotations(errors, metadata.annotations());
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
        let key = expression.key();
        errors.invalid_each(key, names::qualified_name_errors(key.get()));
        for value in values.iter() {
            errors.invalid_each(value, names::label_value_errors(value.get()));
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
