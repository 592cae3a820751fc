//! Computes when the next snapshot is due, from the names of the existing snapshots. No I/O.

use std::time::Duration;

use jiff::Timestamp;

use crate::SnapshotName;

/// How long until the next snapshot of this cluster is due: an interval after the newest one. Names
/// with a time in the future, from a wrong clock, are ignored.
pub fn time_until_due(
    names: &[String],
    cluster: &str,
    interval: Duration,
    now: Timestamp,
) -> Duration {
    let newest = names
        .iter()
        .filter_map(|text| text.parse::<SnapshotName>().ok())
        .filter(|name| name.cluster == cluster && name.time <= now)
        .map(|name| name.time)
        .max();
    let Some(newest) = newest else {
        return Duration::ZERO;
    };
    let age = u64::try_from(now.as_second() - newest.as_second()).unwrap_or(0);
    interval.saturating_sub(Duration::from_secs(age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_an_interval_after_the_newest_of_its_cluster() {
        let at = |s| Timestamp::from_second(s).expect("a time");
        // Each name has a cluster, a time in seconds, and the store revision 1.
        let names: Vec<String> = [("c", 100), ("c", 200), ("d", 290), ("c", 900)]
            .map(|(cluster, s)| SnapshotName::new(cluster, at(s), 1).to_string())
            .to_vec();
        let due = |now| time_until_due(&names, "c", Duration::from_secs(150), at(now)).as_secs();
        assert_eq!(due(300), 50);
        assert_eq!(due(350), 0);
        assert_eq!(due(800), 0);
        assert_eq!(due(950), 100);
        assert_eq!(
            time_until_due(&[], "c", Duration::from_secs(150), at(1)),
            Duration::ZERO
        );
    }
}
