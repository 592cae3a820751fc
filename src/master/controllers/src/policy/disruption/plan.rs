//! Calculates the status of a PodDisruptionBudget from its pods. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::disruption;
use kontiki_model::policy_v1::PodDisruptionBudgetStatus;

use crate::controller_utils::{Rounding, scaled_value};
use crate::views::{Pod, PodDisruptionBudget};

/// How long the deletion of an evicted pod may take (upstream's `DeletionTimeout`). After that the
/// pod counts as healthy again.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);

/// The result of a calculation.
#[derive(Debug, Default)]
pub(super) struct DisruptionPlan {
    /// The merge patch of the status, if it changes.
    pub(super) patch: Option<Value>,
    /// When the next evicted pod reaches the deletion timeout.
    pub(super) requeue_after: Option<Duration>,
    /// Evicted pods that were not deleted within the timeout.
    pub(super) not_deleted: Vec<Arc<Pod>>,
}

/// Whether the budget needs the expected number of pods from their controllers: for
/// `maxUnavailable` and for percentages.
pub(super) fn needs_controller_scale(budget: &PodDisruptionBudget) -> bool {
    let spec = &budget.spec;
    spec.max_unavailable.is_some() || spec.min_available.as_ref().is_some_and(Value::is_string)
}

/// Calculates the status of a budget. `expected` is the sum of the replicas of the pods'
/// controllers, or the reason why it is unknown.
pub(super) fn plan(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    expected: Result<i32, String>,
    now: Timestamp,
) -> DisruptionPlan {
    let mut status = budget.status.clone();
    if !status.is_object() {
        status = model!(policy_v1::PodDisruptionBudgetStatus, {});
    }
    let expected = match expected {
        Ok(n) => n,
        Err(why) => {
            PodDisruptionBudgetStatus::of_mut(&mut status)
                .disruptions_allowed()
                .set(0);
            disruption::set_disruption_allowed_condition(&mut status, Some(&why), now);
            return DisruptionPlan {
                patch: status_patch(&budget.status, status),
                ..DisruptionPlan::default()
            };
        }
    };
    let mut result = DisruptionPlan::default();
    let mut disrupted: BTreeMap<&str, &str> = BTreeMap::new();
    let mut healthy = 0;
    for pod in pods.iter().filter(|p| !p.metadata.is_deleting()) {
        let name = pod.metadata.name.as_str();
        let since = PodDisruptionBudgetStatus::of(&budget.status)
            .disrupted_pods()
            .entry(name)
            .opt();
        let time = since.and_then(|s| s.parse::<Timestamp>().ok());
        match since.zip(time.and_then(|t| t.checked_add(DELETION_TIMEOUT).ok())) {
            Some((since, deletion_deadline)) if deletion_deadline >= now => {
                disrupted.insert(name, since);
                let remaining = deletion_deadline.duration_since(now).unsigned_abs();
                // One second later the timeout has passed for certain.
                let remaining = remaining + Duration::from_secs(1);
                result.requeue_after =
                    Some(result.requeue_after.map_or(remaining, |a| a.min(remaining)));
                continue;
            }
            Some(_) => result.not_deleted.push(pod.clone()),
            None => {}
        }
        healthy += i32::from(pod.ready);
    }
    // `true`: percentages are rounded up.
    let desired = match (&budget.spec.max_unavailable, &budget.spec.min_available) {
        (Some(max_unavailable), _) => {
            (expected - scaled_value(Some(max_unavailable), expected, Rounding::Up)).max(0)
        }
        (None, Some(min_available)) => scaled_value(Some(min_available), expected, Rounding::Up),
        (None, None) => 0,
    };
    let allowed = if expected > 0 {
        (healthy - desired).max(0)
    } else {
        0
    };
    let mut counts = PodDisruptionBudgetStatus::of_mut(&mut status);
    counts.current_healthy().set(healthy.into());
    counts.desired_healthy().set(desired.into());
    counts.expected_pods().set(expected.into());
    counts.disruptions_allowed().set(allowed.into());
    counts.observed_generation().set(budget.metadata.generation);
    counts
        .disrupted_pods()
        .set_json(model!(Map<Time>, disrupted));
    disruption::set_disruption_allowed_condition(&mut status, None, now);
    result.patch = status_patch(&budget.status, status);
    result
}

/// The merge patch between two statuses, if they differ.
fn status_patch(old: &Value, mut new: Value) -> Option<Value> {
    let before = PodDisruptionBudgetStatus::of(old).disrupted_pods();
    let other_fields = |status: &Value| {
        let mut rest = status.clone();
        PodDisruptionBudgetStatus::of_mut(&mut rest)
            .ensure()
            .disrupted_pods()
            .remove();
        rest
    };
    if before.equals(PodDisruptionBudgetStatus::of(&new).disrupted_pods())
        && other_fields(old) == other_fields(&new)
    {
        return None;
    }
    let mut status = PodDisruptionBudgetStatus::of_mut(&mut new);
    for name in before.keys() {
        if !status.read().disrupted_pods().entry(name).is_set() {
            status.disrupted_pods().insert(name, Value::Null);
        }
    }
    Some(model!(policy_v1::PodDisruptionBudget, {"status": new}))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn now() -> Timestamp {
        "2026-01-01T00:10:00Z".parse().expect("a time")
    }

    fn budget(spec: &Value, status: &Value) -> PodDisruptionBudget {
        let v = json!({"metadata": {"name": "b", "generation": 1}, "spec": spec, "status": status});
        kontiki_json::from_value(v).expect("a budget")
    }

    fn pods(ready: &[bool]) -> Vec<Arc<Pod>> {
        let pod = |(i, ready): (usize, &bool)| {
            let mut p = Pod {
                ready: *ready,
                ..Pod::default()
            };
            p.metadata.name = format!("p{i}");
            Arc::new(p)
        };
        ready.iter().enumerate().map(pod).collect()
    }

    fn counts(spec: &Value, ready: &[bool], expected: i32) -> [i64; 4] {
        let counted = plan(&budget(spec, &json!({})), &pods(ready), Ok(expected), now());
        let status = counted.patch.expect("it is new")["status"].take();
        [
            "expectedPods",
            "desiredHealthy",
            "currentHealthy",
            "disruptionsAllowed",
        ]
        .map(|k| status[k].as_i64().expect("a number"))
    }

    #[test]
    fn healthy_pods_beyond_the_desired_number_may_be_disrupted() {
        let two_of_three_ready = [true, true, false];
        assert_eq!(
            counts(&json!({"minAvailable": 1}), &two_of_three_ready, 3),
            [3, 1, 2, 1]
        );
        assert_eq!(
            counts(&json!({"minAvailable": "50%"}), &two_of_three_ready, 3),
            [3, 2, 2, 0]
        );
        assert_eq!(
            counts(&json!({"maxUnavailable": 1}), &two_of_three_ready, 3),
            [3, 2, 2, 0]
        );
        assert_eq!(
            counts(&json!({"maxUnavailable": "100%"}), &two_of_three_ready, 3),
            [3, 0, 2, 2]
        );
        assert_eq!(counts(&json!({"minAvailable": 0}), &[], 0), [0, 0, 0, 0]);
        assert!(needs_controller_scale(&budget(
            &json!({"minAvailable": "1%"}),
            &json!({})
        )));
        assert!(!needs_controller_scale(&budget(
            &json!({"minAvailable": 1}),
            &json!({})
        )));
    }

    #[test]
    fn evicted_pods_do_not_count_until_the_deletion_timeout() {
        let plan_evicted_at = |since: &str| {
            let old = json!({"disruptedPods": {"p0": since, "gone": since}});
            plan(
                &budget(&json!({"minAvailable": 1}), &old),
                &pods(&[true, true]),
                Ok(2),
                now(),
            )
        };
        let fresh = plan_evicted_at("2026-01-01T00:09:00Z");
        assert_eq!(fresh.requeue_after, Some(Duration::from_secs(61)));
        let written = fresh.patch.expect("a change")["status"].take();
        assert_eq!(written["currentHealthy"], 1);
        assert_eq!(
            written["disruptedPods"],
            json!({"p0": "2026-01-01T00:09:00Z", "gone": null})
        );
        let late = plan_evicted_at("2026-01-01T00:00:00Z");
        assert_eq!((late.requeue_after, late.not_deleted.len()), (None, 1));
        assert_eq!(late.patch.expect("a change")["status"]["currentHealthy"], 2);
    }

    #[test]
    fn an_unchanged_status_is_not_written() {
        let spec = json!({"minAvailable": 1});
        let count = |status_before: &Value, expected| {
            plan(
                &budget(&spec, status_before),
                &pods(&[true]),
                expected,
                now(),
            )
        };
        let mut first = count(&json!({}), Ok(1)).patch.expect("a change")["status"].take();
        assert_eq!(count(&first, Ok(1)).patch, None);
        first
            .as_object_mut()
            .expect("an object")
            .remove("disruptedPods");
        assert_eq!(
            count(&first, Ok(1)).patch,
            None,
            "an empty map equals a missing one"
        );
        let failed = count(&first, Err("why".into())).patch.expect("a change");
        assert_eq!(failed["status"]["disruptionsAllowed"], 0);
        assert_eq!(failed["status"]["conditions"][0]["reason"], "SyncFailed");
    }
}
