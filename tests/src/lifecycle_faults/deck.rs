//! The operations, and the order in which a seed draws them.

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

const OPERATIONS_PER_ROUND: usize = 4;
const DELAY_SECONDS_MAX: u64 = 20;

/// What an administrator does, or what happens to a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A setting that restarts all machines.
    Setting,
    /// A setting that the cluster has to undo.
    HarmfulSetting,
    /// An upgrade to a new release.
    Upgrade,
    /// A rollback, after an upgrade if there is none to take back.
    Rollback,
    /// Finalizes an upgrade, which it makes first if there is none.
    Finalize,
    /// A new CA issues.
    RotateCa,
    /// Retires the old CA, after a rotation if there is none.
    RetireCa,
    /// `certs rotate-ca --stolen`.
    StolenCa,
    /// A new administrator is revoked.
    Revoke,
    /// Saves a snapshot.
    Snapshot,
    /// Restores any earlier snapshot on one master. The others join again.
    Restore,
    /// A master loses its disk, and joins again.
    ReplaceMaster,
    /// The Machine of a master is deleted, and a new one joins.
    RemoveMaster,
    /// The Machine of a worker is deleted, and a new one joins.
    RemoveWorker,
    /// A machine is off until the cluster has noticed that.
    Absence,
    /// Short power failures.
    Crash,
    /// A worker writes a false report to its Machine.
    Lie,
}

impl Operation {
    /// Every operation.
    pub const ALL: [Operation; 17] = [
        Operation::Setting,
        Operation::HarmfulSetting,
        Operation::Upgrade,
        Operation::Rollback,
        Operation::Finalize,
        Operation::RotateCa,
        Operation::RetireCa,
        Operation::StolenCa,
        Operation::Revoke,
        Operation::Snapshot,
        Operation::Restore,
        Operation::ReplaceMaster,
        Operation::RemoveMaster,
        Operation::RemoveWorker,
        Operation::Absence,
        Operation::Crash,
        Operation::Lie,
    ];

    /// Finds an operation by its name, for example `Restore`.
    ///
    /// # Errors
    /// No operation has this name.
    pub fn from_name(name: &str) -> Result<Operation> {
        let all = Operation::ALL;
        all.into_iter()
            .find(|o| format!("{o:?}").eq_ignore_ascii_case(name))
            .with_context(|| format!("there is no operation {name:?}; there are {all:?}"))
    }

    pub(super) fn replaces_machines(self) -> bool {
        matches!(
            self,
            Self::Restore | Self::ReplaceMaster | Self::RemoveMaster | Self::RemoveWorker
        )
    }

    pub(super) fn may_retire_ca(self) -> bool {
        matches!(self, Self::RotateCa | Self::RetireCa | Self::StolenCa)
    }

    /// Whether it may make a good change fail.
    pub(super) fn is_fault(self) -> bool {
        self.replaces_machines() || matches!(self, Self::Absence | Self::Crash | Self::Lie)
    }

    /// These run one at a time: two could destroy the quorum, or put a removal into a snapshot.
    pub(super) fn needs_machines(self) -> bool {
        self.is_fault() || self == Self::Snapshot
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Draw {
    pub(super) operation: Operation,
    /// From the start of the round.
    pub(super) delay_seconds: u64,
    /// Selects the target and the variant.
    pub(super) choice: usize,
}

/// Draws every operation once before it draws any again.
pub(super) struct Deck {
    all: Vec<Operation>,
    remaining: Vec<Operation>,
    random: StdRng,
}

impl Deck {
    pub(super) fn new(operations: &[Operation], seed: u64) -> Deck {
        Deck {
            all: operations.to_vec(),
            remaining: Vec::new(),
            random: StdRng::seed_from_u64(seed),
        }
    }

    /// Makes an operation a part of the next round.
    pub(super) fn put_back(&mut self, operation: Operation) {
        self.remaining.push(operation);
    }

    pub(super) fn next_round(&mut self) -> Vec<Draw> {
        let mut draws: Vec<Draw> = Vec::new();
        for _ in 0..OPERATIONS_PER_ROUND {
            if self.remaining.is_empty() {
                self.remaining.clone_from(&self.all);
                self.remaining.shuffle(&mut self.random);
            }
            let operation = self.remaining.pop().expect("there are operations");
            let mut delay_seconds = self.random.random_range(0..DELAY_SECONDS_MAX);
            if operation == Operation::Restore {
                delay_seconds = DELAY_SECONDS_MAX + 3 * delay_seconds;
            }
            let choice = usize::from(self.random.random::<u16>());
            if draws.iter().all(|draw| draw.operation != operation) {
                draws.push(Draw {
                    operation,
                    delay_seconds,
                    choice,
                });
            }
        }
        draws
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_the_rounds_and_five_have_every_operation() {
        let draw = |seed| {
            let mut deck = Deck::new(&Operation::ALL, seed);
            Vec::from_iter((0..5).flat_map(|_| deck.next_round()))
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        for operation in Operation::ALL {
            assert!(draw(7).iter().any(|d| d.operation == operation));
        }
    }
}
