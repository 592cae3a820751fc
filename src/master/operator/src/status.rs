//! The conditions of the ClusterConfig and of Machines. No I/O.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition};
use kontiki_cluster::health::HealthState;
use kontiki_cluster::rollout::Progress;
use kontiki_cluster::{UP_TO_DATE, reason, some_of};
use kontiki_config::HealthCheck;
use kontiki_raft::MemberRole;

use crate::machines::KnownMachine;

/// The condition, and the reason for which it is true.
const HEALTHY: &str = "Healthy";
pub(crate) const CHECKS_FAILED: &str = "ChecksFailed";
const NOT_MEASURED: &str = "NotMeasured";
const NOT_REFRESHED: &str = "NotRefreshed";

/// Conditions are true for exactly one reason.
pub(crate) fn condition(
    kind: &str,
    good_reason: &str,
    (reason, message): (&str, String),
    now: Timestamp,
) -> Condition {
    let is_true = reason == good_reason;
    let status = if is_true { "True" } else { "False" };
    Condition::new(kind, status, reason, message, now)
}

pub(crate) fn up_to_date(state: (&str, String), now: Timestamp) -> Condition {
    condition(UP_TO_DATE, reason::UP_TO_DATE, state, now)
}

/// The condition of a cluster that was restored or recovered.
pub(crate) fn restored(summary: &str, lost_images: &[String], now: Timestamp) -> Condition {
    let state = match lost_images {
        [] => ("Complete", summary.to_owned()),
        names => (
            "ImagesMissing",
            format!(
                "no master has the layers of {}: run `kontiki image push` again, or `kontiki image remove-pushed`; {summary}",
                some_of(names, ", ")
            ),
        ),
    };
    condition("Restored", "Complete", state, now)
}

/// What is in the way of a machine; `None` if it runs what it should.
pub(crate) fn obstacle(progress: &Progress) -> Option<(&'static str, String)> {
    let (reason, message) = match progress {
        Progress::Done => return None,
        Progress::Staging(error) => (
            "Staging",
            error.as_deref().unwrap_or("it downloads the release"),
        ),
        Progress::Pending => ("Pending", "it waits for its turn"),
        Progress::Draining => ("Draining", "its pods are leaving before a reboot"),
        Progress::Changing => ("Changing", "it tries a change"),
        Progress::Unreachable => ("Unreachable", "it changes when it is back"),
        Progress::Failed(why) => return Some(("Failed", why.to_string())),
    };
    Some((reason, message.to_owned()))
}

fn options_agree(ignored: Vec<String>, now: Timestamp) -> Condition {
    let state = match ignored.is_empty() {
        true => ("Agree", String::new()),
        false => (
            "Ignored",
            format!("these have no effect: {}", some_of(ignored, "; ")),
        ),
    };
    condition("OptionsAgree", "Agree", state, now)
}

/// The conditions of a Machine. `change` is what [`obstacle`] returns, or the step of its removal.
pub(crate) fn of_machine(
    machine: &KnownMachine,
    change: Option<(&str, String)>,
    now: Timestamp,
) -> [Condition; 3] {
    let ready = machine
        .problem()
        .map_or(("Ready", String::new()), |(why, message)| {
            (why.reason(), message)
        });
    let ignored = machine.observed().map(|o| o.ignored_options.clone());
    [
        condition("Ready", "Ready", ready, now),
        up_to_date(change.unwrap_or((reason::UP_TO_DATE, String::new())), now),
        options_agree(ignored.unwrap_or_default(), now),
    ]
}

/// The condition `Healthy` of a Machine. `state` is `None` unless it is measured.
pub(crate) fn health_of(
    machine: &KnownMachine,
    state: Option<HealthState>,
    now: Timestamp,
) -> Condition {
    let name = &machine.name;
    let unknown = |reason: &str, why: &str| {
        Condition::new(HEALTHY, "Unknown", reason, format!("{name} {why}"), now)
    };
    match state {
        Some(HealthState::Failing(failures)) => {
            let all = some_of(failures.iter().map(ToString::to_string), "; ");
            Condition::new(
                HEALTHY,
                "False",
                CHECKS_FAILED,
                format!("{name}: {all}"),
                now,
            )
        }
        _ if machine.problem().is_some() => unknown("NotReady", "is not ready"),
        Some(HealthState::NotMeasured) => unknown(NOT_MEASURED, "reports no checks"),
        Some(HealthState::Stale) => unknown(
            NOT_REFRESHED,
            "has not been checked lately; the log of the leader may say why",
        ),
        None if machine.node.is_none() => Condition::new(HEALTHY, "True", "NoNode", "", now),
        Some(HealthState::Passing) => Condition::new(HEALTHY, "True", HEALTHY, "", now),
        None => unknown(NOT_MEASURED, "has not been checked yet"),
        Some(HealthState::Undecided) => {
            let object = machine.object.as_ref();
            let stored = object.and_then(|m| conditions::find(&m.status.conditions, HEALTHY));
            let measured = stored.filter(|c| [HEALTHY, CHECKS_FAILED].contains(&&*c.reason));
            measured
                .cloned()
                .unwrap_or_else(|| unknown(NOT_MEASURED, "has not been checked yet"))
        }
    }
}

/// The condition `Healthy` of the ClusterConfig. `measured` has that of each measured Machine.
pub(crate) fn cluster_health(
    machines: &[KnownMachine],
    measured: &[Condition],
    ignored: &BTreeSet<HealthCheck>,
    store_problem: Option<String>,
    now: Timestamp,
) -> Condition {
    let messages = |reason: &str| {
        let found = measured.iter().filter(|c| c.reason == reason);
        Vec::from_iter(found.map(|c| c.message.clone()))
    };
    let present = machines.iter().filter(|m| m.takes_part());
    let failed = messages(CHECKS_FAILED);
    let reason = if failed.is_empty() {
        "Unhealthy"
    } else {
        CHECKS_FAILED
    };
    let problems: Vec<String> = present
        .clone()
        .filter_map(KnownMachine::problem)
        .map(|(_, why)| why)
        .chain(store_problem)
        .chain(failed)
        .collect();
    for (status, reason, all) in [
        ("False", reason, problems),
        ("Unknown", NOT_REFRESHED, messages(NOT_REFRESHED)),
        ("Unknown", NOT_MEASURED, messages(NOT_MEASURED)),
    ] {
        if !all.is_empty() {
            return Condition::new(HEALTHY, status, reason, some_of(all, "; "), now);
        }
    }
    let mut message = format!("all {} machines are ready", present.count());
    if !measured.is_empty() {
        message += ", and the nodes pass their checks";
    }
    if !ignored.is_empty() {
        let names = some_of(ignored.iter().map(ToString::to_string), ", ");
        message += &format!(" (ignored: {names})");
    }
    Condition::new(HEALTHY, "True", HEALTHY, message, now)
}

/// The conditions of the ClusterConfig that are measured, while its controller does not work.
pub(crate) fn not_refreshed(now: Timestamp) -> [Condition; 2] {
    let why = "the leader has not refreshed the status lately; its log says why";
    [HEALTHY, "Redundant"].map(|kind| Condition::new(kind, "Unknown", NOT_REFRESHED, why, now))
}

/// The conditions of the ClusterConfig that follow from its machines alone.
pub(crate) fn of_cluster(machines: &[KnownMachine], now: Timestamp) -> [Condition; 2] {
    let present = machines.iter().filter(|m| m.takes_part());
    let voters = machines.iter().filter(|m| {
        m.member
            .as_ref()
            .is_some_and(|m| m.role == MemberRole::Voter)
    });
    let all = voters.clone().count();
    let available = voters.filter(|m| m.is_available()).count();
    let redundant = match available.saturating_sub(all / 2 + 1) {
        0 if all < 3 => (
            "TooFewMasters",
            "the API stops with one master; three masters survive the loss of one".to_owned(),
        ),
        0 => (
            "MastersDown",
            format!(
                "{available} of {all} voting masters work, and the API stops with the next one"
            ),
        ),
        spare => (
            "Redundant",
            format!("{spare} of {all} voting masters can fail"),
        ),
    };
    let ignored = present.flat_map(|m| {
        m.observed()
            .into_iter()
            .flat_map(|o| &o.ignored_options)
            .map(|option| format!("{option} on {}", m.name))
    });
    [
        condition("Redundant", "Redundant", redundant, now),
        options_agree(ignored.collect(), now),
    ]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_cluster::checks::CheckFailure;
    use kontiki_json::{from_value, json};

    use super::*;

    #[test]
    fn a_cluster_of_ready_machines_is_healthy_only_if_that_was_measured() {
        let now = Timestamp::now();
        let health = |stored: &str, state: HealthState| {
            let node = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            let object = json!({"status": {"conditions": [{"type": HEALTHY, "reason": stored}]}});
            let machine = KnownMachine {
                name: "w1".into(),
                object: Some(Arc::new(from_value(object).expect("a Machine"))),
                node: Some(Arc::new(from_value(node).expect("a Node"))),
                member: None,
            };
            let measured = [health_of(&machine, Some(state), now)];
            cluster_health(&[machine], &measured, &BTreeSet::new(), None, now)
                .status
                .to_string()
        };
        let failure = CheckFailure {
            check: HealthCheck::Dns,
            message: "no answer".into(),
        };
        assert_eq!(health(CHECKS_FAILED, HealthState::Passing), "True");
        assert_eq!(
            health(HEALTHY, HealthState::Failing(vec![failure])),
            "False"
        );
        assert_eq!(health(HEALTHY, HealthState::Stale), "Unknown");
        assert_eq!(health(HEALTHY, HealthState::NotMeasured), "Unknown");
        assert_eq!(health(HEALTHY, HealthState::Undecided), "True");
        assert_eq!(health(CHECKS_FAILED, HealthState::Undecided), "False");
        assert_eq!(health("NoNode", HealthState::Undecided), "Unknown");
    }
}
