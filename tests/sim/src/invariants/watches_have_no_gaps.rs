//! Checks in the simulation that watchers receive every change exactly once and in order, also when
//! they resume at another master. Only a compaction can make them skip changes.

use std::sync::Arc;

use simulated_raft::StoreChange;

use super::Violation;
use super::states_are_equal::{AppliedStates, KeyChange};

/// The position of a watcher.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchPosition {
    /// The last revision whose changes the watcher has received.
    revision: u64,
    /// The number of received changes of the next revision.
    changes_seen: usize,
}

impl WatchPosition {
    /// The revision to continue from at another master.
    pub(crate) fn resume(&mut self) -> u64 {
        // If the watcher has only a part of a transaction, it receives all of it again.
        self.changes_seen = 0;
        self.revision + 1
    }

    /// Continues after a revision whose state the watcher has read.
    pub(crate) fn reset(&mut self, revision: u64) {
        *self = WatchPosition {
            revision,
            changes_seen: 0,
        };
    }

    /// The last revision whose changes the watcher has received.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn advance(
        &mut self,
        change: &Arc<StoreChange>,
        applied: &AppliedStates,
    ) -> Result<(), Violation> {
        let revision = self.revision + 1;
        if change.revision.0 != revision {
            return Err(format!(
                "a watcher expects revision {revision}, and receives {}",
                change.revision
            ));
        }
        let Some(changes) = applied.changes(revision) else {
            return Err(format!(
                "a watcher receives revision {revision}, which no machine has applied"
            ));
        };
        let given: KeyChange = (change.key.clone(), change.value.clone());
        if changes.get(self.changes_seen) != Some(&given) {
            return Err(format!(
                "change {} of revision {revision} is {given:?} for a watcher, and the revision has {changes:?}",
                self.changes_seen
            ));
        }
        self.changes_seen += 1;
        if self.changes_seen == changes.len() {
            self.reset(revision);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use simulated_raft::Revision;
    use simulated_raft::simulation::{AppliedPosition, StorageEvent};

    use super::*;

    fn applied() -> AppliedStates {
        let mut applied = AppliedStates::default();
        let changed = |revision, key: &'static str| StorageEvent::KeyChanged {
            revision,
            key: Bytes::from_static(key.as_bytes()),
            value: None,
        };
        let done = StorageEvent::Applied(AppliedPosition {
            index: 1,
            term: 1,
            revision: 2,
            digest: 0,
        });
        for event in [changed(1, "a"), changed(1, "b"), changed(2, "c"), done] {
            applied
                .record_and_check("m", &event)
                .expect("the revisions are consecutive");
        }
        applied
    }

    fn change(revision: u64, key: &'static str) -> Arc<StoreChange> {
        Arc::new(StoreChange {
            revision: Revision(revision),
            key: Bytes::from_static(key.as_bytes()),
            value: None,
            previous: None,
            create_revision: Revision(0),
        })
    }

    #[test]
    fn missing_and_repeated_changes_are_found() {
        let applied = applied();
        let mut position = WatchPosition::default();
        assert_eq!(position.advance(&change(1, "a"), &applied), Ok(()));
        assert_eq!(position.resume(), 1, "a part of a transaction is repeated");
        assert!(position.clone().advance(&change(1, "b"), &applied).is_err());
        assert_eq!(position.advance(&change(1, "a"), &applied), Ok(()));
        assert!(position.clone().advance(&change(2, "c"), &applied).is_err());
        assert_eq!(position.advance(&change(1, "b"), &applied), Ok(()));
        assert!(position.clone().advance(&change(1, "b"), &applied).is_err());
        assert_eq!(position.resume(), 2);
        assert_eq!(position.advance(&change(2, "c"), &applied), Ok(()));
        assert!(position.advance(&change(3, "d"), &applied).is_err());
    }
}
