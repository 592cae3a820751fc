//! Checks in the simulation that the state machine is deterministic: machines that have applied the
//! same entries have the same state, every revision has the same changes on all machines, and
//! revisions have no gaps.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use simulated_raft::simulation::StorageEvent;

use super::Violation;

/// A key and its new value.
pub(crate) type KeyChange = (Bytes, Option<Bytes>);

/// The applied history, as written by the first machine that applied each entry.
#[derive(Debug, Default)]
pub(crate) struct AppliedStates {
    /// The changes of each revision.
    revisions: BTreeMap<u64, Vec<KeyChange>>,
    /// The hash of the state after each entry, and the machine that reported it.
    digests: HashMap<u64, (u64, String)>,
    /// The changes that each machine is writing.
    machines: BTreeMap<String, MachineProgress>,
    /// The values of each key with their revisions.
    keys: BTreeMap<Bytes, Vec<(u64, Option<Bytes>)>>,
}

#[derive(Debug, Default)]
struct MachineProgress {
    revision: u64,
    changes: BTreeMap<u64, Vec<KeyChange>>,
}

impl AppliedStates {
    pub(crate) fn record_and_check(
        &mut self,
        machine: &str,
        event: &StorageEvent,
    ) -> Result<(), Violation> {
        match event {
            StorageEvent::Opened { applied, .. } => {
                let applying = MachineProgress {
                    revision: applied.map_or(0, |applied| applied.revision),
                    changes: BTreeMap::new(),
                };
                self.machines.insert(machine.to_owned(), applying);
                Ok(())
            }
            StorageEvent::KeyChanged {
                revision,
                key,
                value,
            } => {
                let applying = self.machines.entry(machine.to_owned()).or_default();
                let changes = applying.changes.entry(*revision).or_default();
                changes.push((key.clone(), value.clone()));
                Ok(())
            }
            StorageEvent::Applied(applied) => {
                self.check_changes(machine, applied.revision)?;
                let (digest, first) = self
                    .digests
                    .entry(applied.index)
                    .or_insert_with(|| (applied.digest, machine.to_owned()));
                if *digest != applied.digest {
                    return Err(format!(
                        "after entry {} the state of {machine} differs from that of {first}",
                        applied.index
                    ));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks the changes of a machine up to a revision.
    fn check_changes(&mut self, machine: &str, upto: u64) -> Result<(), Violation> {
        let applying = self.machines.entry(machine.to_owned()).or_default();
        for (revision, changes) in std::mem::take(&mut applying.changes) {
            if revision != applying.revision + 1 {
                return Err(format!(
                    "{machine} applies revision {revision} after {}",
                    applying.revision
                ));
            }
            applying.revision = revision;
            match self.revisions.get(&revision) {
                Some(expected) if *expected == changes => {}
                Some(expected) => {
                    return Err(format!(
                        "revision {revision} has the changes {changes:?} on {machine}, and {expected:?} elsewhere"
                    ));
                }
                None => {
                    for (key, value) in &changes {
                        let values = self.keys.entry(key.clone()).or_default();
                        values.push((revision, value.clone()));
                    }
                    self.revisions.insert(revision, changes);
                }
            }
        }
        if applying.revision == upto {
            Ok(())
        } else {
            Err(format!(
                "{machine} has applied revision {upto}, but has written changes up to {}",
                applying.revision
            ))
        }
    }

    /// The changes of a revision.
    pub(crate) fn changes(&self, revision: u64) -> Option<&[KeyChange]> {
        self.revisions.get(&revision).map(Vec::as_slice)
    }

    /// The newest applied revision.
    pub(crate) fn newest_revision(&self) -> u64 {
        self.revisions
            .last_key_value()
            .map_or(0, |(revision, _)| *revision)
    }

    /// All changes, in order.
    pub(crate) fn all_changes(&self) -> impl Iterator<Item = (u64, &[KeyChange])> {
        self.revisions
            .iter()
            .map(|(revision, changes)| (*revision, changes.as_slice()))
    }

    /// The value of a key at a revision, with the revision that wrote it.
    pub(crate) fn value_at(&self, key: &[u8], revision: u64) -> Option<(u64, &Bytes)> {
        let values = self.keys.get(key)?;
        let count = values.partition_point(|(since, _)| *since <= revision);
        let (since, value) = values.get(count.checked_sub(1)?)?;
        value.as_ref().map(|value| (*since, value))
    }

    /// All keys at a revision in order, with their values and the revisions that wrote them.
    pub(crate) fn key_values_at(
        &self,
        revision: u64,
    ) -> impl Iterator<Item = (&Bytes, u64, &Bytes)> {
        self.keys.keys().filter_map(move |key| {
            self.value_at(key, revision)
                .map(|(since, value)| (key, since, value))
        })
    }
}

#[cfg(test)]
mod tests {
    use simulated_raft::simulation::AppliedPosition;

    use super::*;

    fn changed(revision: u64, value: &'static str) -> StorageEvent {
        StorageEvent::KeyChanged {
            revision,
            key: Bytes::from_static(b"k"),
            value: Some(Bytes::from_static(value.as_bytes())),
        }
    }

    fn applied(index: u64, revision: u64, digest: u64) -> StorageEvent {
        StorageEvent::Applied(AppliedPosition {
            index,
            term: 1,
            revision,
            digest,
        })
    }

    #[test]
    fn different_states_are_found() {
        let mut invariant = AppliedStates::default();
        for event in [changed(1, "x"), changed(2, "y"), applied(5, 2, 7)] {
            assert_eq!(invariant.record_and_check("a", &event), Ok(()));
        }
        assert_eq!(
            invariant.value_at(b"k", 1).unwrap(),
            (1, &Bytes::from_static(b"x"))
        );
        assert_eq!(
            invariant.value_at(b"k", 9).unwrap(),
            (2, &Bytes::from_static(b"y"))
        );
        assert_eq!(
            invariant.record_and_check("b", &changed(1, "other")),
            Ok(())
        );
        assert!(invariant.record_and_check("b", &applied(4, 1, 0)).is_err());
        assert_eq!(invariant.record_and_check("c", &changed(1, "x")), Ok(()));
        assert_eq!(invariant.record_and_check("c", &changed(2, "y")), Ok(()));
        assert!(invariant.record_and_check("c", &applied(5, 2, 8)).is_err());
    }

    #[test]
    fn gaps_between_revisions_are_found() {
        let mut invariant = AppliedStates::default();
        assert_eq!(invariant.record_and_check("a", &changed(2, "x")), Ok(()));
        assert!(invariant.record_and_check("a", &applied(1, 2, 0)).is_err());
        assert!(invariant.record_and_check("b", &applied(1, 1, 0)).is_err());
    }
}
