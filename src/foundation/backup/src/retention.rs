//! Decides which snapshots to delete, keeping the newest snapshots of a cluster. No I/O.

use crate::SnapshotName;

/// The names to delete, oldest first: snapshots of this cluster beyond the newest `keep`.
/// `verified` is a snapshot that has been read back and checked. It is always kept, and nothing is
/// deleted unless it is among `names`.
pub fn names_to_delete(
    names: &[String],
    cluster: &str,
    keep: usize,
    verified: &SnapshotName,
) -> Vec<String> {
    let mut snapshots: Vec<(SnapshotName, &String)> = names
        .iter()
        .filter_map(|text| Some((text.parse::<SnapshotName>().ok()?, text)))
        .filter(|(name, _)| name.cluster == cluster)
        .collect();
    if !snapshots.iter().any(|(name, _)| name == verified) {
        return Vec::new();
    }
    // Revisions never go back. A time can come from a clock that was wrong.
    snapshots.sort_by_key(|(name, _)| (name.revision, name.time));
    let old = snapshots.len().saturating_sub(keep.max(1));
    snapshots
        .into_iter()
        .take(old)
        .filter(|(name, _)| name != verified)
        .map(|(_, text)| text.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use proptest::prelude::*;

    use super::*;

    fn name(cluster: &str, second: i64) -> SnapshotName {
        // All snapshots have the revision 7, so their time alone orders them.
        SnapshotName::new(cluster, Timestamp::from_second(second).expect("a time"), 7)
    }

    fn names(seconds: &[i64]) -> Vec<String> {
        seconds.iter().map(|s| name("c", *s).to_string()).collect()
    }

    #[test]
    fn the_newest_snapshots_are_kept() {
        let all = names(&[50, 10, 30, 20, 40]);
        assert_eq!(
            names_to_delete(&all, "c", 3, &name("c", 50)),
            names(&[10, 20])
        );
        assert!(names_to_delete(&all, "c", 5, &name("c", 50)).is_empty());
        assert_eq!(names_to_delete(&all, "c", 0, &name("c", 50)).len(), 4);
    }

    #[test]
    fn nothing_is_deleted_before_the_new_snapshot_exists() {
        assert!(names_to_delete(&names(&[10, 20, 30]), "c", 1, &name("c", 40)).is_empty());
    }

    #[test]
    fn other_files_and_clusters_are_ignored() {
        let mut all = names(&[10, 20]);
        all.push(name("other", 5).to_string());
        all.push("kontiki-c-notes.txt".into());
        assert_eq!(names_to_delete(&all, "c", 1, &name("c", 20)), names(&[10]));
    }

    proptest! {
        #[test]
        fn the_verified_snapshot_and_enough_others_are_kept(
            seconds in proptest::collection::btree_set(0..1000i64, 1..12), keep in 0..8usize, verified in any::<proptest::sample::Index>(),
        ) {
            let seconds: Vec<i64> = seconds.into_iter().collect();
            let verified = name("c", *verified.get(&seconds));
            let mut all = names(&seconds);
            all.push(name("d", 0).to_string());
            let deleted = names_to_delete(&all, "c", keep, &verified);
            prop_assert!(deleted.iter().all(|d| names(&seconds).contains(d) && *d != verified.to_string()));
            prop_assert!(seconds.len() - deleted.len() >= keep.clamp(1, seconds.len()));
        }
    }
}
