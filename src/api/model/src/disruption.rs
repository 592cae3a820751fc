//! Sets the `DisruptionAllowed` condition in a PodDisruptionBudget's status (upstream's
//! `component-helpers/apps/poddisruptionbudget`). No I/O.

use jiff::Timestamp;
use kontiki_api::conditions;
use kontiki_api::object::time_text;
use kontiki_json::{Value, json};

use crate::generated::policy_v1::PodDisruptionBudgetStatus;

/// The condition that says whether pods may be evicted.
pub const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";
/// The reason of a budget whose pods could not be counted.
pub const SYNC_FAILED: &str = "SyncFailed";

/// Sets the condition according to `disruptionsAllowed`, or to the failure of counting the pods.
pub fn set_disruption_allowed_condition(status: &mut Value, failure: Option<&str>, now: Timestamp) {
    let counts = PodDisruptionBudgetStatus::of(status);
    let allowed = failure.is_none() && counts.disruptions_allowed().get() > 0;
    let (value, reason) = match (failure, allowed) {
        (Some(_), _) => ("False", SYNC_FAILED),
        (None, true) => ("True", "SufficientPods"),
        (None, false) => ("False", "InsufficientPods"),
    };
    let mut conditions = counts.conditions().items().to_vec();
    let condition = json!({
        "type": DISRUPTION_ALLOWED, "status": value, "reason": reason, "message": failure.unwrap_or_default(),
        "observedGeneration": counts.observed_generation().get(),
        "lastTransitionTime": time_text(now),
    });
    conditions::set(&mut conditions, condition);
    PodDisruptionBudgetStatus::of_mut(status)
        .conditions()
        .set_json(conditions);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_follows_disruptions_allowed() {
        let at = |s| Timestamp::from_second(s).expect("in range");
        let mut status = json!({"disruptionsAllowed": 2, "observedGeneration": 3, "conditions": [{"type": "x"}]});
        set_disruption_allowed_condition(&mut status, None, at(0));
        let first = status["conditions"][1].clone();
        assert_eq!(
            (
                &first["status"],
                &first["reason"],
                &first["observedGeneration"]
            ),
            (&json!("True"), &json!("SufficientPods"), &json!(3))
        );
        set_disruption_allowed_condition(&mut status, None, at(9));
        assert_eq!(status["conditions"][1], first, "nothing changed");
        status["disruptionsAllowed"] = 0.into();
        set_disruption_allowed_condition(&mut status, None, at(9));
        assert_eq!(status["conditions"][1]["reason"], "InsufficientPods");
        assert_eq!(
            status["conditions"][1]["lastTransitionTime"],
            "1970-01-01T00:00:09Z"
        );
        set_disruption_allowed_condition(&mut status, Some("why"), at(10));
        assert_eq!(status["conditions"][1]["message"], "why");
        assert_eq!(status["conditions"].as_array().map(Vec::len), Some(2));
    }
}
