//! The conditions of a claim about its backups and its standby. No I/O.

use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::conditions::Condition;
use kontiki_api::object::time_text;
use kontiki_cluster::volume_copies::{BACKED_UP, InvalidInterval, STANDBY_READY, VolumeCopies};

/// What a copy may take beyond two intervals.
const COPY_ALLOWANCE: Duration = Duration::from_mins(1);

fn is_recent(time: Timestamp, interval: Duration, now: Timestamp) -> bool {
    now.duration_since(time).unsigned_abs()
        <= interval.saturating_mul(2).saturating_add(COPY_ALLOWANCE)
}

fn condition(kind: &str, reason: &str, parts: [Option<String>; 3], now: Timestamp) -> Condition {
    let status = if reason == kind { "True" } else { "False" };
    let message = Vec::from_iter(parts.into_iter().flatten()).join("; ");
    Condition::new(kind, status, reason, message, now)
}

/// `None` before the first attempt. `activity` describes a long copy that is running.
pub(crate) fn backed_up(
    copies: &VolumeCopies,
    interval: Option<Duration>,
    activity: Option<String>,
    now: Timestamp,
) -> Option<Condition> {
    let (last, problem) = (copies.backup.as_ref(), copies.backup_problem.as_ref());
    let reason = match (last, problem.filter(|_| interval.is_some())) {
        (_, Some(_)) => "Failing",
        (None, None) => activity.as_ref().map(|_| "Copying")?,
        (Some(last), None) if interval.is_none_or(|i| is_recent(last.time, i, now)) => BACKED_UP,
        (Some(_), None) => "Outdated",
    };
    let good = last.map(|l| {
        format!(
            "the last good backup is {} of {}, in {}",
            l.id, l.time, l.repository
        )
    });
    let parts = [problem.map(|p| p.message.clone()), good, activity];
    Some(Condition {
        last_probe_time: last.map(|last| time_text(last.time)),
        ..condition(BACKED_UP, reason, parts, now)
    })
}

/// `None` in a class without standbys. `lastProbeTime` is the moment that the standby shows.
pub(crate) fn standby_ready(
    copies: &VolumeCopies,
    interval: Result<Option<Duration>, InvalidInterval>,
    activity: Option<String>,
    now: Timestamp,
) -> Option<Condition> {
    let interval = match interval {
        Ok(interval) => interval?,
        Err(why) => {
            return Some(condition(
                STANDBY_READY,
                "InvalidClass",
                [Some(why.to_string()), None, None],
                now,
            ));
        }
    };
    let standby = copies
        .standby
        .as_ref()
        .and_then(|s| Some((&s.node, s.time?)));
    let reason = match (standby, &copies.standby_problem) {
        (_, Some(_)) => "Failing",
        (None, None) => "Copying",
        (Some((_, time)), None) if is_recent(time, interval, now) => STANDBY_READY,
        (Some(_), None) => "Lagging",
    };
    let state = match standby {
        Some((node, time)) => format!("the standby on {node} has the data of {time}"),
        None => "there is no complete standby yet".to_owned(),
    };
    let problem = copies.standby_problem.as_ref().map(|p| p.message.clone());
    Some(Condition {
        last_probe_time: standby.map(|(_, time)| time_text(time)),
        ..condition(STANDBY_READY, reason, [problem, Some(state), activity], now)
    })
}
