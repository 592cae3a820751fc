//! The field and label selectors in access reviews. A selector only narrows a request, so that what
//! cannot be understood is left out of the decision, and named in the status.

use kontiki_api::field::Error;
use kontiki_api::field::selector;
use kontiki_api::{labels, names};
use kontiki_model::authorization_v1::{FieldSelectorAttributes, ResourceAttributes};
use kontiki_model::meta_v1::{FieldSelectorOperator as Operator, FieldSelectorRequirement};
use kontiki_model::{Field, Report};

pub(super) fn validate(errors: &mut Vec<Error>, attributes: Field<'_, ResourceAttributes>) {
    let (fields, labels) = (attributes.field_selector(), attributes.label_selector());
    validate_form(errors, fields);
    for key in fields.requirements().iter().map(|r| r.key()) {
        if key.is_empty() {
            errors.required(key, "must be specified");
        }
    }
    validate_form(errors, labels.cast());
    for requirement in labels.requirements().iter() {
        let key = requirement.key();
        errors.invalid_each(key, names::qualified_name_errors(key.get()));
        for value in requirement.values().iter() {
            errors.invalid_each(value, names::label_value_errors(value.get()));
        }
    }
}

/// The rules for both kinds of selectors. Unknown operators may come from newer clients.
fn validate_form(errors: &mut Vec<Error>, selector: Field<'_, FieldSelectorAttributes>) {
    let (raw, requirements) = (selector.raw_selector(), selector.requirements());
    if !raw.is_empty() && !requirements.is_empty() {
        errors.invalid(raw, "may not specified at the same time as requirements");
    } else if selector.is_set() && raw.is_empty() && requirements.is_empty() {
        let path = selector.error_path();
        let path = path.as_str();
        let why = format!("when {path} is specified, requirements or rawSelector is required");
        errors.required(requirements, why);
    }
    for requirement in requirements.iter() {
        let values = requirement.values();
        match requirement.operator().variant() {
            Some(Operator::In | Operator::NotIn) if values.is_empty() => {
                let why = "must be specified when `operator` is 'In' or 'NotIn'";
                errors.required(values, why);
            }
            Some(Operator::Exists | Operator::DoesNotExist) if !values.is_empty() => {
                let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.forbidden(values, why);
            }
            _ => {}
        }
    }
}

/// The field selector in its text form.
pub(super) fn field_selector(attributes: Field<'_, ResourceAttributes>) -> String {
    let selector = attributes.field_selector();
    if !selector.raw_selector().is_empty() {
        return selector.raw_selector().get().to_owned();
    }
    let terms = selector.requirements().iter().filter_map(term).collect();
    selector::Selector { terms }.to_string()
}

fn term(requirement: Field<'_, FieldSelectorRequirement>) -> Option<selector::Term> {
    let (operator, values) = (requirement.operator(), requirement.values());
    let negated = operator.is(Operator::NotIn);
    (values.len() == 1 && (negated || operator.is(Operator::In))).then(|| selector::Term {
        field: requirement.key().get().to_owned(),
        value: values.item(0).get().to_owned(),
        negated,
    })
}

/// Names the selectors that were not understood; empty if there are none.
pub(super) fn evaluation_error(attributes: Field<'_, ResourceAttributes>) -> String {
    let (fields, labels) = (attributes.field_selector(), attributes.label_selector());
    let terms = fields.requirements().iter().filter_map(term);
    let requirements = labels.requirements().iter();
    let known = requirements.filter(|r| r.operator().variant().is_some());
    let is_field_selector = selector::Selector::parse(fields.raw_selector().get()).is_ok();
    let is_label_selector = labels::Selector::parse(labels.raw_selector().get()).is_ok();
    let selectors = [
        (fields, is_field_selector, terms.count()),
        (labels.cast(), is_label_selector, known.count()),
    ];
    let mut messages = Vec::new();
    for (selector, is_parsed, understood) in selectors {
        if !is_parsed || understood < selector.requirements().len() {
            let part = if understood > 0 { "partially " } else { "" };
            let path = selector.error_path();
            let path = path.as_str();
            messages.push(format!("{path} {part}ignored due to parse error"));
        }
    }
    messages.join("; ")
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn what_is_not_understood_is_named() {
        let error = |attributes| evaluation_error(ResourceAttributes::of(&attributes));
        assert_eq!(error(json!({"fieldSelector": {"rawSelector": "a=b"}})), "");
        let requirements = json!([{"key": "a", "operator": "Exists"}, {"key": "a"}]);
        assert_eq!(
            error(json!({"fieldSelector": {"rawSelector": "*"},
                "labelSelector": {"requirements": requirements}})),
            "fieldSelector ignored due to parse error; \
             labelSelector partially ignored due to parse error"
        );
    }
}
