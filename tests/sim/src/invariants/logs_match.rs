//! Checks Raft's log matching in the simulation: if two logs have an entry with the same index and
//! term, they are equal up to it. By induction it is enough to check that these entries are equal
//! and that their predecessors have the same term.

use std::collections::HashMap;

use simulated_raft::simulation::{LogPosition, LoggedEntry, StorageEvent};

use super::{MachineLog, Violation};

/// All entries, with the term of their predecessors.
#[derive(Debug, Default)]
pub(crate) struct LogsMatch {
    entries: HashMap<LogPosition, KnownEntry>,
}

#[derive(Debug)]
struct KnownEntry {
    machine: String,
    digest: u64,
    term_before: Option<u64>,
}

impl LogsMatch {
    pub(crate) fn check(
        &mut self,
        machine: &str,
        log: &MachineLog,
        event: &StorageEvent,
    ) -> Result<(), Violation> {
        match event {
            StorageEvent::EntryAppended(entry) => self.check_entry(machine, log, entry),
            StorageEvent::Opened { log: entries, .. } => entries
                .iter()
                .try_for_each(|entry| self.check_entry(machine, log, entry)),
            _ => Ok(()),
        }
    }

    fn check_entry(
        &mut self,
        machine: &str,
        log: &MachineLog,
        entry: &LoggedEntry,
    ) -> Result<(), Violation> {
        let term_before = log.term_before(entry.index);
        let LoggedEntry { index, term, .. } = *entry;
        let known = self
            .entries
            .entry(LogPosition { index, term })
            .or_insert_with(|| KnownEntry {
                machine: machine.to_owned(),
                digest: entry.digest,
                term_before,
            });
        if known.digest != entry.digest {
            return Err(format!(
                "entry {index} of term {term} differs between {} and {machine}",
                known.machine
            ));
        }
        match (known.term_before, term_before) {
            (Some(known_before), Some(before)) if known_before != before => Err(format!(
                "entry {index} of term {term} follows one of term {known_before} on {} and one of term {before} on \
                 {machine}",
                known.machine
            )),
            (None, Some(_)) => {
                known.term_before = term_before;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, digest: u64) -> LoggedEntry {
        LoggedEntry {
            index,
            term,
            digest,
        }
    }

    fn log(entries: &[LoggedEntry]) -> MachineLog {
        MachineLog {
            entries: entries.iter().map(|entry| (entry.index, *entry)).collect(),
            ..MachineLog::default()
        }
    }

    #[test]
    fn different_entries_and_predecessors_are_found() {
        let mut invariant = LogsMatch::default();
        let (first, second) = (entry(1, 1, 5), entry(2, 2, 6));
        let machine_log = log(&[first, second]);
        assert_eq!(
            invariant.check("a", &machine_log, &StorageEvent::EntryAppended(first)),
            Ok(())
        );
        assert_eq!(
            invariant.check("a", &machine_log, &StorageEvent::EntryAppended(second)),
            Ok(())
        );
        assert_eq!(
            invariant.check("b", &machine_log, &StorageEvent::EntryAppended(second)),
            Ok(())
        );
        let other = entry(2, 2, 7);
        assert!(
            invariant
                .check("b", &machine_log, &StorageEvent::EntryAppended(other))
                .is_err()
        );
        let diverged_log = log(&[entry(1, 2, 9), second]);
        assert!(
            invariant
                .check("b", &diverged_log, &StorageEvent::EntryAppended(second))
                .is_err()
        );
    }
}
