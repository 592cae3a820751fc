//! Validates updates so that stored objects stay writable: an error that the stored object already
//! has, because an earlier release accepted it, does not refuse an update. No I/O.

use std::collections::HashMap;

use kontiki_api::field::Error;
use kontiki_json::Value;
use kontiki_registry::Context;

use crate::engine::{WritablePart, metadata, validate_without_blocking_others};
use crate::kinds::kind::Kind;

/// The errors that an update adds to those of the stored object.
pub(super) fn added_errors(
    kind: &Kind,
    part: WritablePart,
    cx: &Context<'_>,
    new: &Value,
    old: &Value,
) -> Vec<Error> {
    let mut errors = metadata::validate_update(new, old, kind);
    errors.extend(strategy_errors(kind, part, cx, new, old));
    if !errors.is_empty() {
        subtract(&mut errors, &stored_errors(kind, part, cx, old));
    }
    errors
}

fn strategy_errors(
    kind: &Kind,
    part: WritablePart,
    cx: &Context<'_>,
    new: &Value,
    old: &Value,
) -> Vec<Error> {
    validate_without_blocking_others(kind, || match part {
        WritablePart::Status | WritablePart::Approval => {
            kind.strategy.validate_status_update(cx, new, old)
        }
        WritablePart::Finalize => kind.strategy.validate_finalize(cx, new),
        _ => kind.strategy.validate_update(cx, new, old),
    })
}

/// The errors of an update that changes nothing.
fn stored_errors(kind: &Kind, part: WritablePart, cx: &Context<'_>, old: &Value) -> Vec<Error> {
    let mut errors = metadata::validate_update(old, old, kind);
    // Custom resources tolerate unchanged values by their own rules, under which a transition rule
    // can demand a change.
    if kind.custom_resource().is_none() {
        // These subresources refuse some pods altogether, which is no error of the pod.
        let subresource = match part {
            WritablePart::EphemeralContainers | WritablePart::Resize => "",
            _ => cx.subresource,
        };
        let cx = Context { subresource, ..*cx };
        errors.extend(strategy_errors(kind, part, &cx, old, old));
    }
    errors
}

/// Removes one error for each equal one in `stored`. Indexes do not count, because an item moves
/// when an earlier one is removed.
fn subtract(errors: &mut Vec<Error>, stored: &[Error]) {
    let mut counts: HashMap<String, usize> = HashMap::new();
    for error in stored {
        *counts.entry(identity(error)).or_default() += 1;
    }
    errors.retain(|error| match counts.get_mut(&identity(error)) {
        Some(count @ 1..) => {
            *count -= 1;
            false
        }
        _ => true,
    });
}

fn identity(error: &Error) -> String {
    let field = error.field.split(['[', ']']);
    let field: Vec<&str> = field
        .filter(|part| part.parse::<usize>().is_err())
        .collect();
    format!(
        "{field:?} {:?} {:?} {}",
        error.kind, error.value, error.detail
    )
}
