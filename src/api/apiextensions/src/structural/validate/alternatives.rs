//! Validates a custom resource's value against the `anyOf`, `oneOf`, `allOf` and `not` of its
//! schema. No I/O.

use kontiki_api::field::FieldPath;
use kontiki_json::Value;

use super::validate;
use crate::structural::node::{Constraints, StructuralNode};
use crate::structural::validation_result::{ResultDetail, ValidationResult};

/// Validates a value against one alternative. The old value is not passed, because upstream does
/// not ratchet errors inside alternatives.
fn try_alternative(
    node: &StructuralNode,
    value: &Value,
    value_path: &FieldPath<'_>,
    detail: ResultDetail,
) -> ValidationResult {
    let mut out = ValidationResult::new(detail);
    validate(node, value, None, value_path, &mut out);
    out
}

/// The alternative with the most successful checks, whose errors are shown.
fn best_alternative(
    nodes: &[StructuralNode],
    value: &Value,
    value_path: &FieldPath<'_>,
) -> ValidationResult {
    let mut results = nodes
        .iter()
        .map(|n| try_alternative(n, value, value_path, ResultDetail::AllErrors));
    let first = results.next().unwrap_or_default();
    results.fold(first, |best, next| {
        if next.passed_check_count > best.passed_check_count {
            next
        } else {
            best
        }
    })
}

/// Checks `anyOf`, `oneOf`, `allOf` and `not`.
pub(super) fn check(
    constraints: &Constraints,
    value: &Value,
    value_path: &FieldPath<'_>,
    out: &mut ValidationResult,
) {
    if !constraints.any_of.is_empty() {
        let mut results = constraints
            .any_of
            .iter()
            .map(|n| try_alternative(n, value, value_path, ResultDetail::VerdictOnly));
        match results.find(|f| !f.is_invalid) {
            Some(valid) => out.passed_check_count += valid.passed_check_count,
            None => {
                out.add_whole_object_error(value_path, |path| {
                    format!("{path:?} must validate at least one schema (anyOf)")
                });
                if out.detail == ResultDetail::AllErrors {
                    out.merge(best_alternative(&constraints.any_of, value, value_path));
                }
            }
        }
    }
    if !constraints.one_of.is_empty() {
        let results = constraints
            .one_of
            .iter()
            .map(|n| try_alternative(n, value, value_path, ResultDetail::VerdictOnly));
        let valid = results
            .filter(|f| !f.is_invalid)
            .map(|f| f.passed_check_count);
        let (count, matches) = valid.fold((0, 0), |(count, _), matches| (count + 1, matches));
        match count {
            1 => out.passed_check_count += matches,
            0 => {
                out.add_whole_object_error(value_path, |path| {
                    format!(
                        "{path:?} must validate one and only one schema (oneOf). Found none valid"
                    )
                });
                if out.detail == ResultDetail::AllErrors {
                    out.merge(best_alternative(&constraints.one_of, value, value_path));
                }
            }
            count => {
                out.add_whole_object_error(value_path, |path| {
                    format!("{path:?} must validate one and only one schema (oneOf). Found {count} valid alternatives")
                });
            }
        }
    }
    if !constraints.all_of.is_empty() {
        let mut count = 0;
        for node in &constraints.all_of {
            let found = try_alternative(node, value, value_path, out.detail);
            count += usize::from(!found.is_invalid);
            out.merge(found);
        }
        if count < constraints.all_of.len() {
            let suffix = if count == 0 { ". None validated" } else { "" };
            out.add_whole_object_error(value_path, |path| {
                format!("{path:?} must validate all the schemas (allOf){suffix}")
            });
        }
    }
    if let Some(not) = &constraints.not
        && !try_alternative(not, value, value_path, ResultDetail::VerdictOnly).is_invalid
    {
        out.add_whole_object_error(value_path, |path| {
            format!("{path:?} must not validate the schema (not)")
        });
    }
}
