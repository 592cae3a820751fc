//! Whether each local volume has a backup that would outlive its node.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kontiki_api::object::time_text;
use kontiki_cluster::some_of;
use kontiki_cluster::untrusted::clean_text;
use kontiki_cluster::volume_copies::BACKUP_ANNOTATION;
use kontiki_cluster::volumes::storing_node;
use kontiki_config::BackupSettings;

use crate::record::Record;
use crate::volumes::{LocalVolume, VolumeFacts};

/// The first backup starts after five minutes, and has until then.
const FIRST_BACKUP_TIME: SignedDuration = SignedDuration::from_mins(15);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    Recent,
    /// The volume is new.
    Pending,
    Missing(Gap),
    Exempt,
}

impl Coverage {
    pub(crate) const LABELS: [&str; 4] = ["recent", "pending", "missing", "exempt"];

    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Recent => "recent",
            Self::Pending => "pending",
            Self::Missing(_) => "missing",
            Self::Exempt => "exempt",
        }
    }
}

/// Why a volume has no backup that counts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    NotProvisioned,
    Failing { error: String },
    NoneYet,
    Outdated { time: Timestamp },
    OnOwnNode { node: String },
    OnMissingNode { node: String },
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotProvisioned => write!(
                f,
                "Kontiki has not provisioned it: back it up yourself, and annotate the claim or its class with {BACKUP_ANNOTATION}=false"
            ),
            Self::Failing { error } => f.write_str(error),
            Self::NoneYet => f.write_str("no backup has finished yet"),
            Self::Outdated { time } => write!(f, "the last one is from {}", time_text(*time)),
            Self::OnOwnNode { node } => write!(f, "the last one is on its own node {node}"),
            Self::OnMissingNode { node } => write!(f, "the last one is on {node}, which is gone"),
        }
    }
}

fn judge(
    volume: &LocalVolume,
    facts: &VolumeFacts,
    interval: Duration,
    now: Timestamp,
) -> Coverage {
    if !volume.needs_backups || interval.is_zero() {
        return Coverage::Exempt;
    }
    if !volume.is_provisioned {
        return Coverage::Missing(Gap::NotProvisioned);
    }
    let gap = match &volume.copies.backup {
        None if now.duration_since(volume.created) < FIRST_BACKUP_TIME => return Coverage::Pending,
        None => Gap::NoneYet,
        Some(backup) => match storing_node(backup).map(str::to_owned) {
            Some(node) if node == volume.node => Gap::OnOwnNode { node },
            Some(node) if facts.missing_backup_nodes.contains(&node) => Gap::OnMissingNode { node },
            _ if now.duration_since(backup.time).unsigned_abs() > interval.saturating_mul(2) => {
                Gap::Outdated { time: backup.time }
            }
            _ => return Coverage::Recent,
        },
    };
    let problem = volume.copies.backup_problem.as_ref();
    Coverage::Missing(problem.map_or(gap, |problem| Gap::Failing {
        error: clean_text(&problem.message),
    }))
}

/// The coverage of all local volumes, by their claims.
#[derive(Default)]
pub(crate) struct VolumeCoverage<'a>(pub(crate) BTreeMap<&'a str, Coverage>);

impl<'a> VolumeCoverage<'a> {
    pub(crate) fn of(facts: &'a VolumeFacts, record: &Record, now: Timestamp) -> Self {
        let interval = record
            .target()
            .settings
            .get_or_default(BackupSettings::interval);
        let all = facts.local.iter();
        let judged = all.map(|(claim, volume)| (&**claim, judge(volume, facts, interval, now)));
        VolumeCoverage(judged.collect())
    }

    pub(crate) fn count(&self, label: &str) -> usize {
        self.0.values().filter(|c| c.label() == label).count()
    }

    /// The reason for which `BackedUp` is false, if the volumes give one.
    pub(crate) fn reason(&self) -> Option<&'static str> {
        let has = |is_wanted: fn(&Coverage) -> bool| self.0.values().any(is_wanted);
        if has(|c| matches!(c, Coverage::Missing(_))) {
            return Some("VolumesNotBackedUp");
        }
        has(|c| *c == Coverage::Pending).then_some("NoVolumeBackupYet")
    }

    /// `None` if no volume needs a backup.
    pub(crate) fn message(&self) -> Option<String> {
        let all = self.0.values().filter(|c| **c != Coverage::Exempt).count();
        let recent = self.0.values().filter(|c| **c == Coverage::Recent).count();
        let missing = Vec::from_iter(self.0.iter().filter_map(|(claim, c)| match c {
            Coverage::Missing(gap) => Some(format!("{claim} ({gap})")),
            _ => None,
        }));
        let mut message = format!("{recent} of {all} volumes have a recent backup");
        if !missing.is_empty() {
            message += &format!(", but not {}", some_of(&missing, ", "));
        }
        if let new @ 1.. = all - recent - missing.len() {
            message += &format!(", and {new} too new for one");
        }
        (all > 0).then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_cluster::volume_copies::{CopyProblem, LastBackup, Standby};

    use super::*;

    #[test]
    fn a_backup_counts_if_it_is_recent_and_outlives_the_node() {
        let now = Timestamp::now();
        let ago = |minutes| now - SignedDuration::from_mins(minutes);
        let facts = VolumeFacts {
            missing_backup_nodes: ["gone".into()].into(),
            ..VolumeFacts::default()
        };
        let volume = |age, backup: Option<(i64, &str)>| {
            let mut volume = LocalVolume {
                node: "own".into(),
                is_provisioned: true,
                created: ago(age),
                needs_backups: true,
                ..LocalVolume::default()
            };
            volume.copies.standby = Some(Standby {
                node: "other".into(),
                time: Some(now),
            });
            volume.copies.backup = backup.map(|(age, repository)| LastBackup {
                id: String::new(),
                time: ago(age),
                repository: repository.into(),
            });
            volume
        };
        let judged = |volume: &LocalVolume| judge(volume, &facts, Duration::from_hours(1), now);
        let missing = Coverage::Missing;
        for (age, backup, want) in [
            (14, None, Coverage::Pending),
            (16, None, missing(Gap::NoneYet)),
            (999, Some((119, "s3://b/v")), Coverage::Recent),
            (999, Some((1, "other:/b")), Coverage::Recent),
            (
                999,
                Some((121, "/nfs")),
                missing(Gap::Outdated { time: ago(121) }),
            ),
            (
                999,
                Some((1, "own:/b")),
                missing(Gap::OnOwnNode { node: "own".into() }),
            ),
            (
                999,
                Some((1, "gone:/b")),
                missing(Gap::OnMissingNode {
                    node: "gone".into(),
                }),
            ),
        ] {
            assert_eq!(judged(&volume(age, backup)), want);
        }
        let mut failing = volume(999, None);
        failing.copies.backup_problem = Some(CopyProblem {
            time: now,
            message: "the bucket is full".into(),
            attempts: 1,
        });
        let all = [("a/db", judged(&failing)), ("a/new", Coverage::Pending)];
        assert_eq!(
            VolumeCoverage(all.into())
                .message()
                .expect("there are volumes"),
            "0 of 2 volumes have a recent backup, but not a/db (the bucket is full), and 1 too new for one"
        );
        failing.needs_backups = false;
        assert_eq!(judged(&failing), Coverage::Exempt);
    }
}
