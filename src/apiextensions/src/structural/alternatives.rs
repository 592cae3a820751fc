//! Validates a custom resource's value against the `anyOf`, `oneOf`, `allOf` and `not` of its
//! schema. No I/O.

use serde_json::Value;

use super::constraints::Constraints;
use super::findings::{Findings, Place};
use super::node::StructuralNode;
use super::validate::validate;

/// Validates a value against one alternative. The old value is not passed, because upstream does
/// not ratchet errors inside alternatives.
fn try_alternative(
    node: &StructuralNode,
    v: &Value,
    place: &Place<'_>,
    is_quick: bool,
) -> Findings {
    let mut out = Findings::new(is_quick);
    validate(node, v, None, place, &mut out);
    out
}

/// The alternative with the most successful checks, whose errors are shown.
fn best(nodes: &[StructuralNode], v: &Value, place: &Place<'_>) -> Findings {
    let mut all = nodes.iter().map(|n| try_alternative(n, v, place, false));
    let first = all.next().unwrap_or_default();
    all.fold(first, |best, next| {
        if next.matches > best.matches {
            next
        } else {
            best
        }
    })
}

/// Checks `anyOf`, `oneOf`, `allOf` and `not`.
pub(super) fn check(c: &Constraints, v: &Value, place: &Place<'_>, out: &mut Findings) {
    if !c.any_of.is_empty() {
        let mut all = c.any_of.iter().map(|n| try_alternative(n, v, place, true));
        match all.find(|f| !f.is_invalid) {
            Some(valid) => out.matches += valid.matches,
            None => {
                out.fail_object(place, |path| {
                    format!("{path:?} must validate at least one schema (anyOf)")
                });
                if !out.is_quick {
                    out.merge(best(&c.any_of, v, place));
                }
            }
        }
    }
    if !c.one_of.is_empty() {
        let all = c.one_of.iter().map(|n| try_alternative(n, v, place, true));
        let valid = all.filter(|f| !f.is_invalid).map(|f| f.matches);
        let (count, matches) = valid.fold((0, 0), |(count, _), matches| (count + 1, matches));
        match count {
            1 => out.matches += matches,
            0 => {
                out.fail_object(place, |path| {
                    format!(
                        "{path:?} must validate one and only one schema (oneOf). Found none valid"
                    )
                });
                if !out.is_quick {
                    out.merge(best(&c.one_of, v, place));
                }
            }
            count => {
                out.fail_object(place, |path| {
                    format!("{path:?} must validate one and only one schema (oneOf). Found {count} valid alternatives")
                });
            }
        }
    }
    if !c.all_of.is_empty() {
        let mut count = 0;
        for node in &c.all_of {
            let found = try_alternative(node, v, place, out.is_quick);
            count += usize::from(!found.is_invalid);
            out.merge(found);
        }
        if count < c.all_of.len() {
            let none = if count == 0 { ". None validated" } else { "" };
            out.fail_object(place, |path| {
                format!("{path:?} must validate all the schemas (allOf){none}")
            });
        }
    }
    if let Some(not) = &c.not
        && !try_alternative(not, v, place, true).is_invalid
    {
        out.fail_object(place, |path| {
            format!("{path:?} must not validate the schema (not)")
        });
    }
}
