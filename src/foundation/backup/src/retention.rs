//! Decides which scheduled snapshots to delete: all but the newest, and one for each of the last
//! hours and days. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::{SnapshotEntry, SnapshotName};

/// The length of a period in seconds, and for how many of them the first snapshot is kept. Only
/// periods with a snapshot count, so that neither a downtime nor a wrong clock ends the history.
const HISTORY: [(i64, usize); 2] = [(3600, 6), (86_400, 7)];

/// The scheduled snapshots of a cluster beyond the newest `keep`, oldest first.
pub fn beyond_newest(entries: &[SnapshotEntry], cluster: &str, keep: usize) -> Vec<SnapshotName> {
    let mut all = scheduled(entries, cluster);
    all.truncate(all.len().saturating_sub(keep.max(1)));
    all
}

fn scheduled(entries: &[SnapshotEntry], cluster: &str) -> Vec<SnapshotName> {
    let own = entries
        .iter()
        .filter(|e| e.is_scheduled && e.name.cluster == cluster);
    let mut all = Vec::from_iter(own.map(|entry| entry.name.clone()));
    // Revisions never go back. A time can come from a clock that was wrong.
    all.sort_by_key(|name| (name.revision, name.time));
    all
}

/// The names to delete, oldest first. `verified` is a snapshot that has been read back and checked.
/// It is always kept, and nothing is deleted unless it is among `entries`.
pub fn names_to_delete(
    entries: &[SnapshotEntry],
    keep: usize,
    verified: &SnapshotName,
) -> Vec<SnapshotName> {
    if !entries.iter().any(|entry| entry.name == *verified) {
        return Vec::new();
    }
    let all = scheduled(entries, &verified.cluster);
    let old = expired(&Vec::from_iter(all.iter().map(|name| name.time)), keep);
    let old = old.map(|index| all[index].clone());
    old.filter(|name| name != verified).collect()
}

/// The positions of the backups to delete, among those with these times, the oldest first.
pub fn expired(times: &[Timestamp], keep: usize) -> impl Iterator<Item = usize> + use<> {
    let mut kept = BTreeSet::new();
    for (seconds, count) in HISTORY {
        let mut firsts = BTreeMap::new();
        for (index, time) in times.iter().enumerate() {
            firsts.entry(time.as_second() / seconds).or_insert(index);
        }
        let firsts = BTreeSet::from_iter(firsts.into_values());
        kept.extend(firsts.into_iter().rev().take(count));
    }
    (0..times.len().saturating_sub(keep.max(1))).filter(move |index| !kept.contains(index))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: i64 = 86_400;

    fn name(cluster: &str, second: i64) -> SnapshotName {
        // All snapshots have the revision 7, so their time alone orders them.
        SnapshotName::new(cluster, Timestamp::from_second(second).expect("a time"), 7)
    }

    fn entry(name: SnapshotName) -> SnapshotEntry {
        SnapshotEntry {
            name,
            bytes: 1,
            is_scheduled: true,
        }
    }

    fn entries(seconds: &[i64]) -> Vec<SnapshotEntry> {
        seconds.iter().map(|s| entry(name("c", *s))).collect()
    }

    fn deleted(entries: &[SnapshotEntry], keep: usize, verified: i64) -> Vec<i64> {
        let names = names_to_delete(entries, keep, &name("c", verified));
        names.iter().map(|name| name.time.as_second()).collect()
    }

    #[test]
    fn the_newest_snapshots_and_the_first_of_the_hour_are_kept() {
        let all = entries(&[50, 10, 30, 20, 40]);
        assert_eq!(deleted(&all, 3, 50), [20]);
        assert!(deleted(&all, 5, 50).is_empty());
        assert_eq!(deleted(&all, 0, 50), [20, 30, 40]);
    }

    #[test]
    fn nothing_is_deleted_before_the_new_snapshot_exists() {
        assert!(deleted(&entries(&[10, 20, 30]), 1, 40).is_empty());
    }

    #[test]
    fn manual_snapshots_and_those_of_other_clusters_are_spared() {
        let mut all = entries(&[10, 20, 30, 40]);
        all[1].is_scheduled = false;
        all.extend([entry(name("other", 15)), entry(name("other", 25))]);
        assert_eq!(deleted(&all, 1, 40), [30]);
    }

    #[test]
    fn a_short_interval_does_not_shorten_the_history() {
        for interval in [60, 600, 3600, DAY / 2] {
            let (mut all, end) = (Vec::new(), 10 * DAY);
            for now in (0..=end).step_by(interval as usize) {
                all.push(entry(name("c", now)));
                let old = names_to_delete(&all, 5, &name("c", now));
                all.retain(|entry| !old.contains(&entry.name));
                assert!(all.len() <= 5 + 6 + 7);
            }
            assert_eq!(all[0].name.time.as_second(), end - 6 * DAY, "{interval}");
        }
    }

    #[test]
    fn a_clock_in_the_future_does_not_end_the_history() {
        let all = entries(&[0, DAY, 2 * DAY, 4000 * DAY]);
        assert!(deleted(&all, 1, 4000 * DAY).is_empty());
    }

    proptest! {
        #[test]
        fn the_verified_snapshot_and_enough_others_are_kept(
            seconds in proptest::collection::btree_set(0..1000i64, 1..12), keep in 0..8usize, verified in any::<proptest::sample::Index>(),
        ) {
            let seconds: Vec<i64> = seconds.into_iter().collect();
            let verified = *verified.get(&seconds);
            let mut all = entries(&seconds);
            all.push(entry(name("d", -1)));
            let deleted = deleted(&all, keep, verified);
            prop_assert!(deleted.iter().all(|d| seconds.contains(d) && *d != verified));
            prop_assert!(seconds.len() - deleted.len() >= keep.clamp(1, seconds.len()));
        }
    }
}
