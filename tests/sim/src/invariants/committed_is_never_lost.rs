//! Checks Raft's leader completeness and state machine safety in the simulation: committed entries
//! are in the log of every later leader, and all machines apply the same entry at an index. An
//! entry counts as committed once a machine has applied it.
//!
//! The applied state may be ahead of the log on the same disk, because committed entries can be
//! applied before they are written locally. After a crash such a log resumes after the applied
//! position.

use std::collections::{BTreeMap, BTreeSet};

use simulated_raft::simulation::{AppliedPosition, LogPosition, LoggedEntry, StorageEvent};

use super::{MachineLog, Violation};

/// The applied entries.
#[derive(Debug, Default)]
pub(crate) struct CommittedIsNeverLost {
    entries: BTreeMap<u64, LoggedEntry>,
    /// The position of the newest applied entry.
    last_applied: Option<LogPosition>,
    /// Terms whose leader was checked.
    checked_terms: BTreeSet<u64>,
}

impl CommittedIsNeverLost {
    /// `before` is the last index that the machine had applied before this event.
    pub(crate) fn check(
        &mut self,
        machine: &str,
        log: &MachineLog,
        before: Option<u64>,
        event: &StorageEvent,
    ) -> Result<(), Violation> {
        match event {
            StorageEvent::Applied(applied) => self.check_applied(machine, log, before, applied),
            // The leader is the first machine that records its election.
            StorageEvent::Vote {
                term,
                elected: true,
                ..
            } if self.checked_terms.insert(*term) => self.check_leader(machine, log, *term),
            StorageEvent::Truncated { from } => match log.applied_index {
                Some(applied) if *from <= applied => Err(format!(
                    "{machine} truncates its log from {from} on, although it has applied {applied}"
                )),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn check_applied(
        &mut self,
        machine: &str,
        log: &MachineLog,
        before: Option<u64>,
        applied: &AppliedPosition,
    ) -> Result<(), Violation> {
        let first = before.map_or(0, |index| index + 1);
        for index in first..=applied.index {
            let Some(entry) = log.entries.get(&index) else {
                // The entry came with a snapshot, or is already purged.
                continue;
            };
            let committed = *self.entries.entry(index).or_insert(*entry);
            if committed != *entry {
                return Err(format!(
                    "{machine} applies entry {index} of term {}, but the committed one has term {}",
                    entry.term, committed.term
                ));
            }
        }
        if let Some(committed) = self.entries.get(&applied.index)
            && committed.term != applied.term
        {
            return Err(format!(
                "{machine} has applied entry {} of term {}, but the committed one has term {}",
                applied.index, applied.term, committed.term
            ));
        }
        let position = LogPosition {
            index: applied.index,
            term: applied.term,
        };
        self.last_applied = self.last_applied.max(Some(position));
        Ok(())
    }

    fn check_leader(&self, machine: &str, log: &MachineLog, term: u64) -> Result<(), Violation> {
        let Some(last) = self.last_applied else {
            return Ok(());
        };
        let has_entry = match log.entries.get(&last.index) {
            Some(entry) => entry.term == last.term,
            None => log
                .last_purged
                .is_some_and(|purged| purged.index >= last.index),
        };
        if has_entry || last.term >= term {
            return Ok(());
        }
        Err(format!(
            "{machine} leads term {term} without the committed entry {} of term {}; its log ends at {:?}",
            last.index,
            last.term,
            log.last_index()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> LoggedEntry {
        LoggedEntry {
            index,
            term,
            digest: index * 100 + term,
        }
    }

    fn log(entries: &[LoggedEntry]) -> MachineLog {
        MachineLog {
            entries: entries.iter().map(|entry| (entry.index, *entry)).collect(),
            ..MachineLog::default()
        }
    }

    fn applied(index: u64, term: u64) -> StorageEvent {
        StorageEvent::Applied(AppliedPosition {
            index,
            term,
            revision: 0,
            digest: 0,
        })
    }

    fn elected(term: u64) -> StorageEvent {
        StorageEvent::Vote {
            term,
            leader: 1,
            elected: true,
        }
    }

    #[test]
    fn leaders_without_a_committed_entry_are_found() {
        let mut invariant = CommittedIsNeverLost::default();
        let whole = log(&[entry(1, 1), entry(2, 1)]);
        assert_eq!(invariant.check("a", &whole, None, &applied(2, 1)), Ok(()));
        assert_eq!(invariant.check("b", &whole, None, &elected(2)), Ok(()));
        let short = log(&[entry(1, 1)]);
        assert!(invariant.check("c", &short, None, &elected(3)).is_err());
        let other = log(&[entry(1, 1), entry(2, 3)]);
        assert!(invariant.check("c", &other, None, &elected(4)).is_err());
    }

    #[test]
    fn different_entries_at_an_index_are_found() {
        let mut invariant = CommittedIsNeverLost::default();
        let one = log(&[entry(1, 1)]);
        assert_eq!(invariant.check("a", &one, None, &applied(1, 1)), Ok(()));
        let other = log(&[entry(1, 2)]);
        assert!(invariant.check("b", &other, None, &applied(1, 2)).is_err());
    }

    #[test]
    fn truncated_logs_with_applied_entries_are_found() {
        let mut invariant = CommittedIsNeverLost::default();
        let mut machine_log = log(&[entry(1, 1), entry(2, 1)]);
        machine_log.applied_index = Some(2);
        let truncated = StorageEvent::Truncated { from: 2 };
        assert!(
            invariant
                .check("a", &machine_log, None, &truncated)
                .is_err()
        );
    }
}
