//! Validates updates so that stored objects stay writable: an error that the stored object already
//! has, because an earlier release accepted it, does not refuse an update. No I/O.
//!
//! A strategy that stops at an error of an unchanged field thus switches its later rules off.

use kontiki_api::field::{Error, subtract};
use kontiki_json::Value;
use kontiki_registry::{Context, disabled_value_errors};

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
        _ => {
            let mut errors = kind.strategy.validate_update(cx, new, old);
            errors.extend(disabled_value_errors(kind.resource, cx.version, new));
            errors
        }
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
