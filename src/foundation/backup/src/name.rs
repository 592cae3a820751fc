//! The names of snapshots: they contain the cluster, the time and the revision, and sort by time.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The first and last part of every name.
const PREFIX: &str = "kontiki-";
const SUFFIX: &str = ".snapshot";
/// The end of the name of the empty file that marks a snapshot as scheduled.
const MARK_SUFFIX: &str = ".scheduled";
/// The format of the time, in UTC.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// `kontiki-<cluster>-<UTC time>-r<revision>.snapshot`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    /// The cluster's id.
    pub cluster: String,
    /// When the snapshot was begun, in whole seconds.
    pub time: Timestamp,
    /// The snapshot's revision.
    pub revision: u64,
}

impl SnapshotName {
    /// The name of a snapshot of this cluster.
    pub fn new(cluster: &str, time: Timestamp, revision: u64) -> SnapshotName {
        SnapshotName {
            cluster: cluster.to_owned(),
            time: Timestamp::from_second(time.as_second()).unwrap_or(time),
            revision,
        }
    }

    /// The name of the hidden file that marks this snapshot as scheduled.
    pub(crate) fn mark(&self) -> String {
        format!(".{self}{MARK_SUFFIX}")
    }

    /// Whether a file is a snapshot, its mark, or a part of one that was not finished.
    pub fn is_own_file(file: &str) -> bool {
        let end = file.find(SUFFIX).map(|at| at + SUFFIX.len());
        let name = match file.strip_prefix('.') {
            Some(_) => end.map_or("", |end| file[..end].trim_start_matches('.')),
            None => file,
        };
        name.parse::<SnapshotName>().is_ok()
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self
            .time
            .to_zoned_datetime(TimeZone::UTC)
            .strftime(TIME_FORMAT);
        write!(
            f,
            "{PREFIX}{}-{time}-r{}{SUFFIX}",
            self.cluster, self.revision
        )
    }
}

/// The text is not the name of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its name does not match kontiki-<cluster>-<time>-r<revision>.snapshot")]
pub struct InvalidSnapshotName;

impl FromStr for SnapshotName {
    type Err = InvalidSnapshotName;

    fn from_str(text: &str) -> Result<SnapshotName, InvalidSnapshotName> {
        let parse = || {
            let inner = text.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
            let (rest, revision) = inner.rsplit_once("-r")?;
            let (cluster, time) = rest.rsplit_once('-')?;
            let time = jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?;
            let name = SnapshotName {
                cluster: cluster.to_owned(),
                time: time.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp(),
                revision: revision.parse().ok()?,
            };
            // A name that is formatted in another way was not written by this program.
            (!cluster.is_empty() && name.to_string() == text).then_some(name)
        };
        parse().ok_or(InvalidSnapshotName)
    }
}

/// A snapshot in a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotEntry {
    /// The name of the snapshot.
    pub name: SnapshotName,
    /// The size of the snapshot.
    pub bytes: u64,
    /// Whether the schedule has taken it. No other snapshot is ever deleted.
    pub is_scheduled: bool,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_name_contains_cluster_time_and_revision() {
        let time = "2026-11-20T19:15:07.9Z".parse().expect("a time");
        let name = SnapshotName::new("00c0ffee", time, 42);
        let text = "kontiki-00c0ffee-20261120T191507Z-r42.snapshot";
        assert_eq!(name.to_string(), text);
        assert_eq!(text.parse(), Ok(name));
    }

    #[test]
    fn other_names_are_refused() {
        for text in [
            "",
            "kontiki-a-20261120T191507Z-r42",
            "kontiki-a-20261120T191507Z-r042.snapshot",
            "kontiki-a-20261320T191507Z-r42.snapshot",
            "kontiki--20261120T191507Z-r42.snapshot",
            "kontiki-20261120T191507Z-r42.snapshot",
            "my-kontiki-a-20261120T191507Z-r42.snapshot",
            ".kontiki-a-20261120T191507Z-r42.snapshot.partial",
            "etcd-snapshot-1",
        ] {
            assert_eq!(
                text.parse::<SnapshotName>(),
                Err(InvalidSnapshotName),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn names_are_read_back_and_sort_by_time(
            cluster in "[a-z0-9-]{1,20}", a in 0..4_000_000_000i64, b in 0..4_000_000_000i64, revision in any::<u64>(),
        ) {
            let at = |s| SnapshotName::new(&cluster, Timestamp::from_second(s).expect("a time"), revision);
            prop_assert_eq!(at(a).to_string().parse(), Ok(at(a)));
            if a != b {
                prop_assert_eq!(at(a).to_string() < at(b).to_string(), a < b);
            }
        }
    }
}
