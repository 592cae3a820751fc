//! The input and the output of the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_cluster::gate::Verdict;
use kontiki_cluster::health::{ClusterHealth, HealthState};
use kontiki_cluster::reasons::MissingVirtualIp;
use kontiki_cluster::rollout::DrainState;
use kontiki_cluster::volume_operations::VolumeMove;
use kontiki_cluster::{ClusterConfig, ClusterStatus, Login, MachineStatus};
use kontiki_json::Value;
use kontiki_pki::ClusterKeys;

use super::upgrade::UpgradeFacts;
use crate::backups::BackupFacts;
use crate::ca_rotation::CaFacts;
use crate::machines::KnownMachine;
use crate::record::Record;
use crate::volumes::VolumeFacts;

/// All that a pass knows.
pub(crate) struct Inventory<'a> {
    pub(crate) record: &'a Record,
    pub(crate) config: &'a ClusterConfig,
    pub(crate) machines: &'a [KnownMachine],
    pub(crate) health: &'a ClusterHealth,
    /// Of the current keys.
    pub(crate) ca: &'a CaFacts,
    /// `None` until they are listed.
    pub(crate) addons: Option<Vec<Arc<kontiki_cluster::Addon>>>,
    /// Those that the spec names, as far as they exist.
    pub(crate) logins: BTreeMap<String, Login>,
    pub(crate) missing_virtual_ip: Option<MissingVirtualIp>,
    pub(crate) store_problem: Option<String>,
    pub(crate) lost_images: Vec<String>,
    pub(crate) volumes: VolumeFacts,
    pub(crate) backups: BackupFacts,
    pub(crate) time: Timestamp,
    /// The time for which this master has led, which is the clock of `health`.
    pub(crate) now: Duration,
    pub(crate) results: TaskResults,
}

impl Inventory<'_> {
    pub(crate) fn health_of(&self, name: &str) -> Option<HealthState> {
        self.health.get(name).map(|node| node.state(self.now))
    }
}

/// Work whose result the planner needs. Each can be repeated.
pub(crate) enum Task<'a> {
    /// Also deletes the bootstrap tokens.
    ReplaceEncryptionKeys,
    ReplaceTokenKeys {
        before: Timestamp,
    },
    /// Frees the stored keys from a CA that goes, and generates the keys of the next phase.
    PrepareCas {
        is_stolen: bool,
        rewraps_token_keys: bool,
    },
    InspectUpgrade {
        version: &'a str,
    },
    PrepareUpgrade {
        takes_snapshot: bool,
    },
    /// Cordons the Node, and evicts the pods that do not wait for a replacement.
    Drain {
        machine: &'a KnownMachine,
        is_removal: bool,
    },
    /// Cordons the Node, and evicts the pods without a controller that use these claims.
    EvictUnmanagedUsers {
        machine: &'a KnownMachine,
        claims: BTreeSet<String>,
    },
    /// Creates VolumeMoves, by their claims, for the machine of this name.
    CreateMoves {
        name: &'a str,
        moves: BTreeMap<String, Value>,
    },
    RemoveMember {
        id: u64,
    },
    Revoke {
        name: &'a str,
        revocation: Value,
    },
}

/// The results of the tasks of this pass. Errors are the texts of other components.
#[derive(Default)]
pub(crate) struct TaskResults {
    pub(crate) encryption_keys: Option<Result<(), String>>,
    pub(crate) token_keys: Option<Result<(), String>>,
    pub(crate) next_cas: Option<ClusterKeys>,
    pub(crate) upgrade: Option<UpgradeFacts>,
    /// With the name of the snapshot.
    pub(crate) preparation: Option<Result<Option<String>, String>>,
    /// By the name of the machine, and whether it is for a removal.
    pub(crate) drains: BTreeMap<(String, bool), DrainState>,
    /// By the name of the machine.
    pub(crate) unmanaged_users: BTreeMap<String, DrainState>,
    /// Why moves were not created, by the name of the machine and then by claim.
    pub(crate) move_errors: BTreeMap<String, BTreeMap<String, String>>,
    pub(crate) member_removals: BTreeMap<u64, Result<(), String>>,
    /// Whether the Revocation existed before.
    pub(crate) revocations: BTreeMap<String, Result<bool, String>>,
}

/// An Event, with its reason and its message.
#[derive(Debug)]
pub(crate) enum Notice {
    Normal(&'static str, String),
    Warning(&'static str, String),
}

/// A write. If it fails, the pass ends.
pub(crate) enum Action<'a> {
    WriteRecord(Box<Record>),
    WriteStatus(Box<ClusterStatus>),
    Notify(Notice),
    /// An earlier snapshot would bring back keys that the machines no longer have.
    SaveNewKeys,
    /// A failure ends only the actions of this machine.
    Machine(&'a KnownMachine, Vec<MachineAction>),
}

/// A write that concerns one machine.
pub(crate) enum MachineAction {
    SetFinalizer(bool),
    PatchNode(Value),
    WriteStatus(Box<MachineStatus>),
    DeleteMove(Arc<VolumeMove>),
    DeleteNode,
    DeleteMachine,
    TransferLeadership,
    Notify(Notice),
}

/// What follows the actions.
pub(crate) enum Next<'a> {
    /// Add its result to the inventory, and plan again.
    Run(Task<'a>),
    /// The record has changed.
    NewPass,
    /// The pass is complete. `is_active` asks for the next one soon.
    Measure { verdict: Verdict, is_active: bool },
}

/// Actions in their order. The leader may stop between any two.
pub(crate) struct Plan<'a> {
    pub(crate) actions: Vec<Action<'a>>,
    pub(crate) next: Next<'a>,
}

/// A part of the planning, which either ends it with a plan or yields a value for the next part.
pub(super) type Step<'a, T = ()> = ControlFlow<Plan<'a>, T>;

/// The result of a task, or else the plan that runs it.
pub(super) fn require<T>(result: Option<T>, task: Task<'_>) -> Step<'_, T> {
    match result {
        Some(result) => ControlFlow::Continue(result),
        None => ControlFlow::Break(Plan {
            actions: Vec::new(),
            next: Next::Run(task),
        }),
    }
}

/// Ends the pass with a new record.
pub(super) fn commit<'a, T>(
    record: Record,
    then: impl IntoIterator<Item = Action<'a>>,
) -> Step<'a, T> {
    let mut actions = vec![Action::WriteRecord(Box::new(record))];
    actions.extend(then);
    ControlFlow::Break(Plan {
        actions,
        next: Next::NewPass,
    })
}
