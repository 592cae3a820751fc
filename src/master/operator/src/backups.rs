//! The condition `BackedUp`: whether the loss of any one machine can be undone.

use jiff::Timestamp;
use kontiki_api::conditions::Condition;
use kontiki_cluster::BackupReport;

use crate::machines::KnownMachine;
use crate::operator::Operator;
use crate::status;
use crate::volume_coverage::VolumeCoverage;

const BACKED_UP: &str = "BackedUp";

/// What is known beside the reports of the masters.
#[derive(Default)]
pub(crate) struct BackupFacts {
    /// Whether the destination is a bucket or a network file system.
    is_remote: bool,
    /// Whether a client has fetched the recovery file since its key was made.
    is_recovery_file_saved: bool,
}

impl BackupFacts {
    pub(crate) fn read(operator: &Operator) -> BackupFacts {
        BackupFacts {
            is_remote: operator
                .started()
                .is_ok_and(|(_, snapshots)| snapshots.status().is_remote),
            is_recovery_file_saved: operator.parts.encryption.is_recovery_file_saved(),
        }
    }
}

pub(crate) fn condition(
    machines: &[KnownMachine],
    facts: &BackupFacts,
    volumes: &VolumeCoverage<'_>,
    now: Timestamp,
) -> Condition {
    let masters = machines.iter().filter(|m| m.member.is_some());
    let reports = masters.filter_map(|m| Some((&*m.name, m.observed()?.backup.as_ref()?)));
    let state = judge(&Vec::from_iter(reports), facts, volumes, now);
    status::condition(BACKED_UP, BACKED_UP, state, now)
}

/// The reason and the message.
fn judge(
    reports: &[(&str, &BackupReport)],
    facts: &BackupFacts,
    volumes: &VolumeCoverage<'_>,
    now: Timestamp,
) -> (&'static str, String) {
    let (reason, snapshots) = judge_snapshots(reports, facts, now);
    match volumes.message() {
        None => (reason, snapshots),
        Some(message) if reason == BACKED_UP => {
            let reason = volumes.reason().unwrap_or(BACKED_UP);
            (reason, format!("{message}; {snapshots}"))
        }
        Some(message) => (reason, format!("{snapshots}; {message}")),
    }
}

fn judge_snapshots(
    reports: &[(&str, &BackupReport)],
    facts: &BackupFacts,
    now: Timestamp,
) -> (&'static str, String) {
    for (name, backup) in reports {
        if let Some(problem) = &backup.problem {
            return ("Failing", format!("{name}: {problem}"));
        }
    }
    let newest = reports.iter().max_by_key(|(_, backup)| backup.time);
    let newest = match newest.map(|(name, b)| (name, b.interval_seconds, &b.snapshot)) {
        Some((_, 0, _)) => return ("Disabled", "spec.backups.interval is 0".into()),
        Some((name, _, Some(snapshot))) => format!("the newest snapshot is {snapshot}, by {name}"),
        _ => {
            let why = "the first snapshot is taken five minutes after the start of a master";
            return ("NoSnapshotYet", why.into());
        }
    };
    let is_recent = |(_, backup): &&(&str, &BackupReport)| {
        let age = backup.time.map(|time| now.duration_since(time).as_secs());
        age.is_some_and(|age| age.unsigned_abs() <= 2 * backup.interval_seconds)
    };
    match reports.iter().filter(is_recent).count() {
        0 => ("Outdated", newest),
        1 if !facts.is_remote => (
            "LocalOnly",
            format!(
                "only one master has a recent snapshot, on its own disk: set spec.backups.destination to a bucket, or add masters; {newest}"
            ),
        ),
        _ if reports.len() == 1 && !facts.is_recovery_file_saved => (
            "RecoveryFileNotSaved",
            format!(
                "only the master has the key of the snapshots: keep the output of `kontiki snapshot recovery-file` elsewhere; {newest}"
            ),
        ),
        _ => (BACKED_UP, newest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume_coverage::{Coverage, Gap};

    #[test]
    fn a_cluster_is_backed_up_only_if_it_can_lose_any_one_machine() {
        let now = Timestamp::now();
        let report = |hours: &i64| BackupReport {
            snapshot: Some("s".into()),
            time: Some(now - jiff::SignedDuration::from_hours(*hours)),
            interval_seconds: 3600,
            problem: None,
        };
        for (ages, is_remote, is_recovery_file_saved, claims, want) in [
            (&[1][..], false, true, 0, "LocalOnly"),
            (&[1, 9, 9], false, true, 0, "LocalOnly"),
            (&[1, 1, 9], false, false, 0, BACKED_UP),
            (&[9, 9, 9], true, true, 0, "Outdated"),
            (&[1], true, false, 0, "RecoveryFileNotSaved"),
            (&[1], true, true, 0, BACKED_UP),
            (&[1, 9, 9], true, false, 0, BACKED_UP),
            (&[1, 1, 1], true, true, 1, "VolumesNotBackedUp"),
        ] {
            let reports = Vec::from_iter(ages.iter().map(report));
            let reports = Vec::from_iter(reports.iter().map(|report| ("m", report)));
            let facts = BackupFacts {
                is_remote,
                is_recovery_file_saved,
            };
            let volumes = (0..claims).map(|_| ("shop/data", Coverage::Missing(Gap::NoneYet)));
            let volumes = VolumeCoverage(volumes.collect());
            assert_eq!(judge(&reports, &facts, &volumes, now).0, want, "{ages:?}");
        }
    }
}
