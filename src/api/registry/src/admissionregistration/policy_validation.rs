//! Validation of the fields of admission policies and of their bindings. Errors are reported in
//! upstream's order.

use kontiki_api::names;
use kontiki_model::admissionregistration_v1::{
    MatchResources, Mutation, OperationType, ParamKind, ParamRef, PatchType,
    ValidatingAdmissionPolicy, Validation, Variable,
};
use kontiki_model::meta_v1::StatusReason;
use kontiki_model::{Field, List, Report};

use super::admission_rules::{validate_match_policy_and_selectors, validate_rule};
use super::policy_expressions::ExpressionErrors;
use crate::validation::Errors;
use crate::validation::checks::{Checks, Format};
use crate::validation::labels::validate_label_selector;
use crate::validation::seen::Seen;

const REASONS: [StatusReason; 3] = [
    StatusReason::Forbidden,
    StatusReason::Invalid,
    StatusReason::RequestEntityTooLarge,
];

/// The operations that a mutating policy may match.
const MUTATING_OPERATIONS: [OperationType; 4] = [
    OperationType::Wildcard,
    OperationType::CONNECT,
    OperationType::CREATE,
    OperationType::UPDATE,
];

/// The maximum number of audit annotations of a policy.
const ANNOTATIONS_MAX: usize = 20;
/// The longest expression of an audit annotation.
const ANNOTATION_EXPRESSION_BYTES_MAX: usize = 5 * 1024;

/// The reserved words of CEL, which cannot be variable names.
const RESERVED: [&str; 21] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];

const MISSING_EXPRESSION: &str = "expression is not specified";

/// Validates the criteria that select the requests of a policy or binding.
pub(super) fn validate_match_resources(errors: &mut Errors, criteria: Field<'_, MatchResources>) {
    validate_match_policy_and_selectors(errors, criteria);
    for rule in criteria
        .resource_rules()
        .iter()
        .chain(criteria.exclude_resource_rules().iter())
    {
        let mut seen = Seen::new();
        for name in rule.resource_names().iter() {
            errors.check_text(name, names::path_segment_errors);
            errors.check_unique(name, &mut seen);
        }
        validate_rule(errors, rule.rule_with_operations());
    }
}

/// Refuses the operation `DELETE`, which has no object to mutate.
pub(super) fn validate_mutating_operations(
    errors: &mut Errors,
    criteria: Field<'_, MatchResources>,
) {
    let rules = criteria.resource_rules();
    // Upstream reports no indexes.
    for operations in rules
        .iter()
        .map(|rule| rule.reported_as(rules).operations())
    {
        for operation in operations.iter() {
            errors.check_one_of(operation.reported_as(operations), &MUTATING_OPERATIONS);
        }
    }
}

pub(super) fn validate_param_kind(errors: &mut Errors, param: Field<'_, ParamKind>) {
    let field = param.api_version();
    let (group, version) = field.get().split_once('/').unwrap_or(("", field.get()));
    if version.contains('/') {
        errors.invalid(
            field,
            format!("unexpected GroupVersion string: {}", field.get()),
        );
    } else if errors.check_not_empty(field) {
        for (part, format) in [
            (group, names::dns1123_subdomain_errors as Format),
            (version, names::dns1035_label_errors),
        ] {
            if !part.is_empty() && !format(part).is_empty() {
                errors.invalid_showing(field, part, format(part).join(","));
            }
        }
        if version.is_empty() {
            errors.invalid(field, "version must be specified");
        }
    }
    let messages = names::dns1035_label_errors(&param.kind().get().to_lowercase()).join(",");
    if errors.check_not_empty(param.kind()) && !messages.is_empty() {
        let why = format!("may have mixed case, but should otherwise match: {messages}");
        errors.invalid(param.kind(), why);
    }
}

/// Validates that an expression is set and compiles.
fn validate_expression(
    errors: &mut Errors,
    expression: Field<'_, str>,
    missing: &str,
    compiled: &mut ExpressionErrors,
) {
    if expression.get().trim().is_empty() {
        errors.required(expression, missing);
    } else {
        errors.extend(compiled.take(expression));
    }
}

pub(super) fn validate_variables(
    errors: &mut Errors,
    variables: Field<'_, List<Variable>>,
    compiled: &mut ExpressionErrors,
) {
    for variable in variables.iter() {
        let name = variable.name().get();
        let starts_name = |c: char| c == '_' || c.is_ascii_alphabetic();
        if name.trim().is_empty() {
            errors.required(variable.name(), "name is not specified");
        } else if !name.starts_with(starts_name)
            || !name.chars().all(|c| starts_name(c) || c.is_ascii_digit())
            || RESERVED.contains(&name)
        {
            errors.invalid(variable.name(), "must be a valid CEL identifier");
        }
        validate_expression(errors, variable.expression(), MISSING_EXPRESSION, compiled);
    }
}

pub(super) fn validate_validations(
    errors: &mut Errors,
    validations: Field<'_, List<Validation>>,
    compiled: &mut ExpressionErrors,
) {
    for validation in validations.iter() {
        validate_expression(
            errors,
            validation.expression(),
            MISSING_EXPRESSION,
            compiled,
        );
        errors.extend(compiled.take(validation.message_expression()));
        for text in [validation.message_expression(), validation.message()] {
            if !text.is_empty() && text.get().trim().is_empty() {
                errors.invalid(text, "must be non-empty if specified");
            }
        }
        if validation.message().get().trim().contains(['\n', '\r']) {
            errors.invalid(validation.message(), "must not contain line breaks");
        }
        errors.check_enum_if_set(validation.reason(), &REASONS);
    }
}

pub(super) fn validate_audit_annotations(
    errors: &mut Errors,
    policy: Field<'_, ValidatingAdmissionPolicy>,
    compiled: &mut ExpressionErrors,
) {
    let annotations = policy.spec().audit_annotations();
    if annotations.len() > ANNOTATIONS_MAX {
        let why = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.invalid(annotations, why);
    }
    let mut seen = Seen::new();
    for annotation in annotations.iter() {
        let key = annotation.key();
        match policy.metadata().name().get() {
            "" => errors.invalid(key, "requires metadata.name be non-empty"),
            name => {
                let qualified = format!("{name}/{}", key.get());
                let messages = names::qualified_name_errors(&qualified);
                errors.invalid_each_showing(key, &qualified, messages);
            }
        }
        let expression = annotation.value_expression();
        if expression.get().trim().len() > ANNOTATION_EXPRESSION_BYTES_MAX {
            let why = format!("must not exceed {ANNOTATION_EXPRESSION_BYTES_MAX} bytes in length");
            errors.required(expression, why);
        } else {
            validate_expression(
                errors,
                expression,
                "valueExpression is not specified",
                compiled,
            );
        }
        errors.check_unique(key, &mut seen);
    }
}

pub(super) fn validate_mutations(
    errors: &mut Errors,
    mutations: Field<'_, List<Mutation>>,
    compiled: &mut ExpressionErrors,
) {
    errors.check_has_items(mutations, "mutations must contain at least one item");
    for mutation in mutations.iter() {
        let (patch, other, other_text) = match errors.check_required_known(mutation.patch_type()) {
            Some(PatchType::ApplyConfiguration) => (
                mutation.apply_configuration().cast(),
                mutation.json_patch(),
                "{jsonPatch}",
            ),
            Some(PatchType::JSONPatch) => (
                mutation.json_patch(),
                mutation.apply_configuration().cast(),
                "{applyConfiguration}",
            ),
            None => continue,
        };
        let kind = mutation.patch_type().get();
        if patch.is_set() {
            validate_expression(errors, patch.expression(), "", compiled);
        } else {
            errors.required(patch, format!("must be specified when patchType is {kind}"));
        }
        if other.is_set() {
            let why = format!("must not be specified when patchType is {kind}");
            errors.invalid_showing(other, other_text, why);
        }
    }
}

pub(super) fn validate_param_ref(errors: &mut Errors, reference: Field<'_, ParamRef>) {
    let (name, selector) = (reference.name(), reference.selector());
    errors.check_text(name, names::path_segment_errors);
    validate_label_selector(errors, selector);
    if !name.is_empty() && selector.is_set() {
        let why = "name and selector are mutually exclusive";
        errors.forbidden(name, why);
        errors.forbidden(selector, why);
    } else if name.is_empty() && !selector.is_set() {
        errors.required(reference, "one of name or selector must be specified");
    }
    errors.check_required_known(reference.parameter_not_found_action());
}
