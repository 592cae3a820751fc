//! Builds the `status.conditions` of Gateway API objects. No I/O.

use jiff::Timestamp;
use kontiki_api::object::{list, text, time_text};
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_api::{conditions, model};
use kontiki_json::Value;

/// A condition without its timestamp and generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The condition's `type`.
    pub kind: &'static str,
    /// Whether the condition's `status` is `True`.
    pub is_true: bool,
    /// The condition's `reason`.
    pub reason: &'static str,
    /// The condition's `message`.
    pub message: String,
}

impl Condition {
    /// A condition with status `True`.
    pub fn new_true(kind: &'static str, reason: &'static str) -> Condition {
        Condition {
            kind,
            is_true: true,
            reason,
            message: String::new(),
        }
    }

    /// A condition with status `False`.
    pub fn new_false(
        kind: &'static str,
        reason: &'static str,
        message: impl Into<String>,
    ) -> Condition {
        Condition {
            kind,
            is_true: false,
            reason,
            message: message.into(),
        }
    }

    /// A condition of another type with the same status, reason and message.
    #[must_use]
    pub fn of_kind(&self, kind: &'static str) -> Condition {
        Condition {
            kind,
            ..self.clone()
        }
    }

    /// Returns the condition as JSON. If its status is unchanged, `lastTransitionTime` is kept from
    /// `old`, the current conditions.
    pub fn to_json(&self, old: &[Value], generation: i64, now: Timestamp) -> Value {
        let status = if self.is_true { "True" } else { "False" };
        let new = model!("condition", {
            "type": self.kind,
            "status": status,
            "reason": self.reason,
            "message": self.message,
            "observedGeneration": generation,
            "lastTransitionTime": time_text(now),
        });
        conditions::keep_transition_time(old, new)
    }
}

/// Returns all conditions as JSON.
pub fn conditions_to_json(
    conditions: &[Condition],
    old: &[Value],
    generation: i64,
    now: Timestamp,
) -> Vec<Value> {
    let written = conditions.iter().map(|c| c.to_json(old, generation, now));
    written.collect()
}

/// Updates a list in which controllers keep their conditions for each Gateway: the entries of other
/// controllers are followed by `own`. An entry names its Gateway in the field `reference_field`.
pub fn replace_own_statuses<'a>(
    current: &[Value],
    reference_field: &str,
    own: impl Iterator<Item = (Value, &'a [Condition])>,
    generation: i64,
    now: Timestamp,
) -> Vec<Value> {
    let is_own = |entry: &&Value| text(entry, &["controllerName"]) == GATEWAY_CONTROLLER_NAME;
    let others = current.iter().filter(|entry| !is_own(entry)).cloned();
    let own = own.map(|(reference, conditions)| {
        let mut old = current.iter().filter(is_own);
        let old = old.find(|entry| entry[reference_field] == reference);
        let old = old.map_or_default(|entry| list(entry, &["conditions"]));
        let mut entry = model!("reporter", {
            "controllerName": GATEWAY_CONTROLLER_NAME,
            "conditions": conditions_to_json(conditions, old, generation, now),
        });
        entry[reference_field] = reference;
        entry
    });
    others.chain(own).collect()
}
