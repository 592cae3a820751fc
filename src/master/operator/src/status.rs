//! The conditions of the ClusterConfig and of Machines. No I/O.

use jiff::Timestamp;
use kontiki_api::conditions::Condition;
use kontiki_cluster::rollout::Progress;
use kontiki_cluster::{UP_TO_DATE, reason, some_of};
use kontiki_raft::MemberRole;

use crate::machines::KnownMachine;

/// Conditions are true for exactly one reason.
fn condition(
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
        Progress::Failed(why) => ("Failed", why.as_str()),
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
    let ready = machine.problem().unwrap_or(("Ready", String::new()));
    let ignored = machine.observed().map(|o| o.ignored_options.clone());
    [
        condition("Ready", "Ready", ready, now),
        up_to_date(change.unwrap_or((reason::UP_TO_DATE, String::new())), now),
        options_agree(ignored.unwrap_or_default(), now),
    ]
}

/// The conditions of the ClusterConfig, apart from [`UP_TO_DATE`].
pub(crate) fn of_cluster(
    machines: &[KnownMachine],
    store_problem: Option<String>,
    now: Timestamp,
) -> [Condition; 4] {
    let present = machines.iter().filter(|m| m.takes_part());
    let problems: Vec<String> = present
        .clone()
        .filter_map(KnownMachine::problem)
        .map(|(_, why)| why)
        .chain(store_problem)
        .collect();
    let healthy = match problems.is_empty() {
        true => (
            "Healthy",
            format!("all {} machines are ready", present.clone().count()),
        ),
        false => ("Unhealthy", some_of(problems, "; ")),
    };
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
        condition("Healthy", "Healthy", healthy, now),
        condition("Redundant", "Redundant", redundant, now),
        condition("BackedUp", "BackedUp", backed_up(machines, now), now),
        options_agree(ignored.collect(), now),
    ]
}

fn backed_up(machines: &[KnownMachine], now: Timestamp) -> (&'static str, String) {
    let masters = machines.iter().filter(|m| m.member.is_some());
    let reports: Vec<_> = masters
        .filter_map(|m| Some((&m.name, m.observed()?.backup.as_ref()?)))
        .collect();
    for (name, backup) in &reports {
        if let Some(problem) = &backup.problem {
            return ("Failing", format!("{name}: {problem}"));
        }
    }
    let newest = reports.iter().max_by_key(|(_, backup)| backup.time);
    match newest.map(|(name, b)| (name, b.interval_seconds, b.snapshot.as_ref().zip(b.time))) {
        Some((_, 0, _)) => ("Disabled", "spec.backups.interval is 0".into()),
        Some((name, interval, Some((snapshot, time)))) => {
            let is_recent = now.duration_since(time).as_secs().unsigned_abs() <= 2 * interval;
            (
                if is_recent { "BackedUp" } else { "Outdated" },
                format!("the newest snapshot is {snapshot}, by {name}"),
            )
        }
        _ => (
            "NoSnapshotYet",
            "the first snapshot is taken five minutes after the start of a master".into(),
        ),
    }
}
