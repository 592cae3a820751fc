//! Computes the status of a Deployment: replica counts and the conditions `Available`,
//! `Progressing` and `ReplicaFailure`. No I/O.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::OpenEnum;
use kontiki_api::apps_v1::DeploymentConditionType;
use kontiki_api::conditions;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::object::time_text;

use super::limits::rolling_limits;
use crate::controller_utils::workload_conditions;
use crate::views::{Condition, Deployment, DeploymentStatus, ReplicaSet};

pub(super) const AVAILABLE: DeploymentConditionType = DeploymentConditionType::Available;
pub(super) const PROGRESSING: DeploymentConditionType = DeploymentConditionType::Progressing;
pub(super) const REPLICA_FAILURE: DeploymentConditionType = DeploymentConditionType::ReplicaFailure;
const REASON_COMPLETE: &str = "NewReplicaSetAvailable";
const REASON_TIMED_OUT: &str = "ProgressDeadlineExceeded";

/// A new condition.
pub(super) fn new_condition(
    kind: DeploymentConditionType,
    status: impl Into<OpenEnum<ConditionStatus>>,
    reason: &str,
    message: String,
    now: Timestamp,
) -> Condition {
    Condition {
        last_update_time: Some(time_text(now)),
        ..Condition::new(kind, status, reason, message, now)
    }
}

/// The progress deadline in seconds. `None` if it is unset or `i32::MAX`, which means no deadline.
pub(super) fn progress_deadline_seconds(deployment: &Deployment) -> Option<i32> {
    deployment
        .spec
        .progress_deadline_seconds
        .filter(|s| *s != i32::MAX)
}

/// The status with current counts and the condition `Available`.
pub(super) fn status_with_counts_and_availability(
    deployment: &Deployment,
    sets: &[Arc<ReplicaSet>],
    new: Option<&ReplicaSet>,
    now: Timestamp,
) -> DeploymentStatus {
    let sum = |count_in: &dyn Fn(&ReplicaSet) -> i32| {
        sets.iter()
            .map(|s| count_in(s))
            .fold(0, i32::saturating_add)
    };
    let available = sum(&|s| s.status.available_replicas);
    let mut conditions = deployment.status.conditions.clone();
    let is_available = available >= deployment.replicas() - rolling_limits(deployment).unavailable;
    let (status, reason, text) = if is_available {
        (
            ConditionStatus::True,
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
        )
    } else {
        (
            ConditionStatus::False,
            "MinimumReplicasUnavailable",
            "Deployment does not have minimum availability.",
        )
    };
    workload_conditions::set(
        &mut conditions,
        new_condition(AVAILABLE, status, reason, text.into(), now),
    );
    DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: sum(&|s| s.status.replicas),
        updated_replicas: new.map_or(0, |s| s.status.replicas),
        ready_replicas: sum(&|s| s.status.ready_replicas),
        available_replicas: available,
        unavailable_replicas: (sum(&ReplicaSet::replicas) - available).max(0),
        terminating_replicas: Some(sum(&|s| s.status.terminating_replicas.unwrap_or(0))),
        collision_count: deployment.status.collision_count,
        conditions,
    }
}

/// Whether all pods have the current template and are available.
pub(super) fn is_complete(deployment: &Deployment, status: &DeploymentStatus) -> bool {
    let replicas = deployment.replicas();
    status.updated_replicas == replicas
        && status.replicas == replicas
        && status.available_replicas == replicas
}

fn has_progressed(old: &DeploymentStatus, new: &DeploymentStatus) -> bool {
    new.updated_replicas > old.updated_replicas
        || new.replicas - new.updated_replicas < old.replicas - old.updated_replicas
        || new.ready_replicas > old.ready_replicas
        || new.available_replicas > old.available_replicas
}

/// Seconds until the progress deadline, negative after it. `None` if the rollout is complete or has
/// no deadline.
fn seconds_until_deadline(
    deployment: &Deployment,
    status: &DeploymentStatus,
    now: Timestamp,
) -> Option<i64> {
    let (deadline, progress) = (
        progress_deadline_seconds(deployment)?,
        conditions::find(&status.conditions, PROGRESSING)?,
    );
    if progress.reason == REASON_COMPLETE
        || progress.status != ConditionStatus::True && progress.reason != "DeploymentResumed"
    {
        return None;
    }
    let since: Timestamp = progress.last_update_time.as_deref()?.parse().ok()?;
    Some(since.as_second() + i64::from(deadline) - now.as_second())
}

/// The status during a rollout, and the seconds until the progress deadline has to be checked.
pub(super) fn rollout_status(
    deployment: &Deployment,
    sets: &[Arc<ReplicaSet>],
    new: Option<&ReplicaSet>,
    now: Timestamp,
) -> (DeploymentStatus, Option<i64>) {
    let mut status = status_with_counts_and_availability(deployment, sets, new, now);
    let subject = new.map_or_else(
        || format!("Deployment {:?}", deployment.metadata.name),
        |n| format!("ReplicaSet {:?}", n.metadata.name),
    );
    let current = conditions::find(&deployment.status.conditions, PROGRESSING).cloned();
    let was_complete = status.replicas == status.updated_replicas
        && current
            .as_ref()
            .is_some_and(|c| c.reason == REASON_COMPLETE);
    if progress_deadline_seconds(deployment).is_none() {
        conditions::remove(&mut status.conditions, PROGRESSING);
    } else if !was_complete {
        if is_complete(deployment, &status) {
            let text = format!("{subject} has successfully progressed.");
            workload_conditions::set(
                &mut status.conditions,
                new_condition(
                    PROGRESSING,
                    ConditionStatus::True,
                    REASON_COMPLETE,
                    text,
                    now,
                ),
            );
        } else if has_progressed(&deployment.status, &status) {
            let mut c = new_condition(
                PROGRESSING,
                ConditionStatus::True,
                "ReplicaSetUpdated",
                format!("{subject} is progressing."),
                now,
            );
            // The update time is the time of the last progress, and changes although status and
            // reason do not.
            if let Some(old) = current.filter(|o| o.status == ConditionStatus::True) {
                c.last_transition_time = old.last_transition_time;
            }
            conditions::remove(&mut status.conditions, PROGRESSING);
            status.conditions.push(c);
        } else if seconds_until_deadline(deployment, &status, now)
            .is_some_and(|remaining| remaining < 0)
        {
            let text = format!("{subject} has timed out progressing.");
            workload_conditions::set(
                &mut status.conditions,
                new_condition(
                    PROGRESSING,
                    ConditionStatus::False,
                    REASON_TIMED_OUT,
                    text,
                    now,
                ),
            );
        }
    }
    let failure = new
        .into_iter()
        .chain(sets.iter().map(|set| &**set))
        .find_map(|status| conditions::find(&status.status.conditions, REPLICA_FAILURE).cloned());
    match failure {
        Some(c) => {
            let c = new_condition(REPLICA_FAILURE, c.status, &c.reason, c.message, now);
            workload_conditions::set(&mut status.conditions, c);
        }
        None => conditions::remove(&mut status.conditions, REPLICA_FAILURE),
    }
    let remaining = if is_complete(deployment, &status) {
        None
    } else {
        seconds_until_deadline(deployment, &status, now)
    };
    (status, remaining.map(|l| l.max(0) + 1))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn deployment(status: &kontiki_json::Value) -> Deployment {
        kontiki_json::from_value(json!({
            "metadata": {"name": "d", "generation": 2},
            "spec": {"replicas": 2, "progressDeadlineSeconds": 60, "strategy": {"type": "RollingUpdate"}},
            "status": status
        }))
        .expect("a deployment")
    }

    fn replica_set(replicas: i32, available: i32) -> Arc<ReplicaSet> {
        let status = json!({"replicas": replicas, "readyReplicas": available, "availableReplicas": available});
        let v =
            json!({"metadata": {"name": "d-1"}, "spec": {"replicas": replicas}, "status": status});
        Arc::new(kontiki_json::from_value(v).expect("a set"))
    }

    fn at(s: i64) -> Timestamp {
        Timestamp::from_second(s).expect("in range")
    }

    fn progress(status: &DeploymentStatus) -> (&str, &str) {
        let c = conditions::find(&status.conditions, PROGRESSING).expect("the condition exists");
        (&c.reason, &c.message)
    }

    #[test]
    fn a_rollout_progresses_and_completes() {
        let d = deployment(&json!({}));
        let (one, seconds_to_deadline) =
            rollout_status(&d, &[replica_set(2, 1)], Some(&replica_set(2, 1)), at(100));
        assert_eq!(
            progress(&one),
            ("ReplicaSetUpdated", "ReplicaSet \"d-1\" is progressing.")
        );
        assert_eq!(
            (one.unavailable_replicas, seconds_to_deadline),
            (1, Some(61))
        );
        assert_eq!(
            conditions::find(&one.conditions, AVAILABLE).map(|c| c.status.as_str()),
            Some("False")
        );
        let mut d = d;
        d.status = one;
        let (two, seconds_to_deadline) =
            rollout_status(&d, &[replica_set(2, 2)], Some(&replica_set(2, 2)), at(110));
        assert_eq!(
            progress(&two),
            (
                REASON_COMPLETE,
                "ReplicaSet \"d-1\" has successfully progressed."
            )
        );
        assert_eq!((seconds_to_deadline, two.observed_generation), (None, 2));
    }

    #[test]
    fn a_rollout_without_progress_times_out() {
        let mut d = deployment(&json!({}));
        d.status = rollout_status(&d, &[replica_set(2, 1)], Some(&replica_set(2, 1)), at(100)).0;
        let (still, seconds_to_deadline) =
            rollout_status(&d, &[replica_set(2, 1)], Some(&replica_set(2, 1)), at(130));
        assert_eq!(
            (progress(&still).0, seconds_to_deadline),
            ("ReplicaSetUpdated", Some(31))
        );
        let (late, seconds_to_deadline) =
            rollout_status(&d, &[replica_set(2, 1)], Some(&replica_set(2, 1)), at(161));
        assert_eq!(
            (progress(&late).0, seconds_to_deadline),
            (REASON_TIMED_OUT, None)
        );
    }

    #[test]
    fn the_failure_of_a_replica_set_is_shown_by_the_deployment() {
        let d = deployment(&json!({}));
        let mut failing = (*replica_set(2, 0)).clone();
        failing.status.conditions = vec![new_condition(
            REPLICA_FAILURE,
            "True",
            "FailedCreate",
            "no".into(),
            at(1),
        )];
        let (s, _) = rollout_status(&d, &[Arc::new(failing)], None, at(100));
        assert_eq!(
            conditions::find(&s.conditions, REPLICA_FAILURE).map(|c| c.reason.as_str()),
            Some("FailedCreate")
        );
    }
}
