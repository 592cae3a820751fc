//! The invariants that the simulation checks, one per submodule. They are checked against the
//! simulated machines' disk writes and the responses that clients receive.

pub(crate) mod committed_is_never_lost;
pub(crate) mod linearizable;
pub(crate) mod logs_match;
pub(crate) mod one_leader_per_term;
// Machines that have applied the same entries have the same state.
pub(crate) mod states_are_equal;
pub(crate) mod watches_have_no_gaps;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use simulated_raft::simulation::{LogPosition, LoggedEntry, StorageEvent};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_util::sync::CancellationToken;

use committed_is_never_lost::CommittedIsNeverLost;
use logs_match::LogsMatch;
use one_leader_per_term::OneLeaderPerTerm;
use states_are_equal::AppliedStates;

/// The description of a violated guarantee.
pub(crate) type Violation = String;

/// The log on the disk of a machine.
#[derive(Debug, Default)]
pub(crate) struct MachineLog {
    pub(crate) entries: BTreeMap<u64, LoggedEntry>,
    /// The last purged entry.
    pub(crate) last_purged: Option<LogPosition>,
    /// The index of the last applied entry.
    pub(crate) applied_index: Option<u64>,
}

impl MachineLog {
    /// The term of the previous entry, if it is known.
    pub(crate) fn term_before(&self, index: u64) -> Option<u64> {
        let before = index.checked_sub(1)?;
        match self.entries.get(&before) {
            Some(entry) => Some(entry.term),
            None => self
                .last_purged
                .filter(|purged| purged.index == before)
                .map(|purged| purged.term),
        }
    }

    /// The index of the last entry, even if it is purged.
    pub(crate) fn last_index(&self) -> Option<u64> {
        let last = self.entries.last_key_value().map(|(index, _)| *index);
        last.max(self.last_purged.map(|purged| purged.index))
    }

    fn apply(&mut self, event: &StorageEvent) {
        match event {
            StorageEvent::Opened {
                log,
                purged,
                applied,
            } => {
                self.entries = log.iter().map(|entry| (entry.index, *entry)).collect();
                self.last_purged = *purged;
                self.applied_index = applied.map(|applied| applied.index);
            }
            StorageEvent::EntryAppended(entry) => {
                self.entries.insert(entry.index, *entry);
            }
            StorageEvent::Truncated { from } => drop(self.entries.split_off(from)),
            StorageEvent::Purged { last } => {
                self.entries = self.entries.split_off(&(last.index + 1));
                self.last_purged = Some(*last);
            }
            StorageEvent::Applied(applied) => self.applied_index = Some(applied.index),
            StorageEvent::Vote { .. } | StorageEvent::KeyChanged { .. } => {}
        }
    }
}

/// The invariants that are checked during a run.
#[derive(Default)]
pub(crate) struct InvariantChecker {
    inner: Mutex<CheckState>,
    /// Cancelled by the first violation, which ends the run.
    pub(crate) violated: CancellationToken,
    /// The subscribers to votes.
    votes: Mutex<Vec<UnboundedSender<ObservedVote>>>,
}

/// A vote of a machine for a candidate.
#[derive(Debug, Clone)]
pub(crate) struct ObservedVote {
    pub(crate) voter: String,
    pub(crate) candidate: u64,
}

#[derive(Default)]
struct CheckState {
    logs: BTreeMap<String, MachineLog>,
    one_leader: OneLeaderPerTerm,
    logs_match: LogsMatch,
    committed: CommittedIsNeverLost,
    states: AppliedStates,
    /// The number of databases that were opened on each machine.
    opened: BTreeMap<String, u64>,
    violation: Option<Violation>,
}

impl InvariantChecker {
    /// Checks an event of a machine.
    pub(crate) fn observe(&self, machine: &str, event: &StorageEvent) {
        self.publish_vote(machine, event);
        let mut inner = self.inner.lock();
        let CheckState {
            logs,
            one_leader,
            logs_match,
            committed,
            states,
            opened,
            ..
        } = &mut *inner;
        let log = logs.entry(machine.to_owned()).or_default();
        if matches!(event, StorageEvent::Opened { .. }) {
            *opened.entry(machine.to_owned()).or_default() += 1;
        }
        let applied_before = log.applied_index;
        log.apply(event);
        let result = one_leader
            .check(machine, event)
            .and_then(|()| logs_match.check(machine, log, event))
            .and_then(|()| committed.check(machine, log, applied_before, event))
            .and_then(|()| states.record_and_check(machine, event));
        drop(inner);
        if let Err(violation) = result {
            self.fail(violation);
        }
    }

    /// Subscribes to all votes.
    pub(crate) fn votes(&self) -> UnboundedReceiver<ObservedVote> {
        let (sender, votes) = unbounded_channel();
        self.votes.lock().push(sender);
        votes
    }

    fn publish_vote(&self, machine: &str, event: &StorageEvent) {
        if let StorageEvent::Vote {
            leader,
            elected: false,
            ..
        } = event
        {
            let vote = ObservedVote {
                voter: machine.to_owned(),
                candidate: *leader,
            };
            self.votes
                .lock()
                .retain(|sender| sender.send(vote.clone()).is_ok());
        }
    }

    /// Records a violation, and ends the run.
    pub(crate) fn fail(&self, violation: Violation) {
        self.inner.lock().violation.get_or_insert(violation);
        self.violated.cancel();
    }

    pub(crate) fn verdict(&self) -> Result<(), Violation> {
        self.inner.lock().violation.clone().map_or(Ok(()), Err)
    }

    /// Calls a function with the applied states.
    pub(crate) fn with_applied_states<T>(&self, read: impl FnOnce(&AppliedStates) -> T) -> T {
        read(&self.inner.lock().states)
    }

    /// The number of opened databases.
    pub(crate) fn opened_database_count(&self) -> u64 {
        self.inner.lock().opened.values().sum()
    }

    /// The number of terms with a leader.
    pub(crate) fn leader_count(&self) -> u64 {
        self.inner.lock().one_leader.count()
    }
}
