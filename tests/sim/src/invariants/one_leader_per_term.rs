//! Checks Raft's election safety in the simulation: a term has at most one leader. This requires
//! that votes survive crashes.

use std::collections::BTreeMap;

use simulated_raft::simulation::StorageEvent;

use super::Violation;

/// The leader of each term.
#[derive(Debug, Default)]
pub(crate) struct OneLeaderPerTerm {
    leaders: BTreeMap<u64, u64>,
}

impl OneLeaderPerTerm {
    pub(crate) fn check(&mut self, machine: &str, event: &StorageEvent) -> Result<(), Violation> {
        let StorageEvent::Vote {
            term,
            leader,
            elected: true,
        } = event
        else {
            return Ok(());
        };
        let first = *self.leaders.entry(*term).or_insert(*leader);
        if first == *leader {
            return Ok(());
        }
        Err(format!(
            "term {term} has two leaders: {first:016x}, and for {machine} {leader:016x}"
        ))
    }

    pub(crate) fn count(&self) -> u64 {
        self.leaders.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(term: u64, leader: u64, elected: bool) -> StorageEvent {
        StorageEvent::Vote {
            term,
            leader,
            elected,
        }
    }

    #[test]
    fn a_second_leader_of_a_term_is_found() {
        let mut invariant = OneLeaderPerTerm::default();
        assert_eq!(invariant.check("a", &vote(1, 7, true)), Ok(()));
        assert_eq!(invariant.check("b", &vote(1, 7, true)), Ok(()));
        assert_eq!(invariant.check("b", &vote(1, 8, false)), Ok(()));
        assert_eq!(invariant.check("b", &vote(2, 8, true)), Ok(()));
        assert!(invariant.check("c", &vote(1, 8, true)).is_err());
    }
}
