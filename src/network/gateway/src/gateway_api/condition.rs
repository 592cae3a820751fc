//! Builds the `status.conditions` of Gateway API objects. No I/O.

use jiff::Timestamp;
use kontiki_api::conditions;
use kontiki_api::object::time_text;
use kontiki_json::{Value, json};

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

    /// Returns the condition as JSON. If its status is unchanged, `lastTransitionTime` is kept from
    /// `old`, the current conditions.
    pub fn to_json(&self, old: &[Value], generation: i64, now: Timestamp) -> Value {
        let status = if self.is_true { "True" } else { "False" };
        let new = json!({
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
