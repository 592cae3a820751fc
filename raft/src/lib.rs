//! The replicated, revisioned byte store.
//!
//! **Job.** Stores ordered keys with their values, replicates every write through Raft, and keeps a
//! history from which earlier revisions and changes can be read. [`Store`] is the interface.
//! [`RaftStore::open`] opens the replicated store and [`memory`] creates one for tests;
//! [`conformance`] checks that both behave in the same way. A *member* is the store of one master
//! (control plane node).
//!
//! **The path of a write.** Concurrent transactions are queued and batched into one Raft entry,
//! which is written and synced once. When the entry is committed, each transaction is evaluated and
//! applied with its own revision. Then observers receive the changes, and the writes return.
//!
//! **Invariants.**
//! - An acknowledged write survives every crash. A failed write is applied completely or not at
//!   all, and [`StoreError::write_certainty`] says whether it may have been applied.
//! - Revisions are the same on all masters and have no gaps: every transaction that changes
//!   something gets the next one.
//! - Applying is deterministic: time is a part of the entry, and nothing depends on hash order,
//!   randomness or the machine.
//! - A member never votes with data that it is known to have lost, and stops serving when its state
//!   differs from that of the others. Damaged data is set aside, never deleted by a repair.
//! - Observers receive a change before its write returns.
//! - All data on disk begins with a format version, or is in a directory whose marker file has one.
//! - Every queue has a limit in [`limits`], and an error for when it is reached.
//!
//! **Boundaries.** This crate knows nothing of Kubernetes: keys and values are bytes. Callers must
//! not depend on openraft or RocksDB.

/// A place where this crate's tests can kill the process or inject an error. No other build has it.
macro_rules! fail_point {
    ($($arguments:tt)*) => {
        #[cfg(test)]
        fail::fail_point!($($arguments)*);
    };
}

pub mod backup;
mod codec;
// The payload of Raft entries.
mod command;
mod config;
pub mod conformance;
mod consensus;
mod datadir;
mod error;
pub mod limits;
mod members;
mod memory;
mod metrics;
mod observers;
// Clock, randomness, tasks and threads: real or simulated.
mod platform;
mod raft_store;
pub mod recover;
#[cfg(simulation)]
pub mod simulation;
mod snapshot;
mod storage;
mod store;
mod transaction;
mod types;

pub use config::{Bootstrap, PEER_SERVER_NAME, PeerConfig, StoreConfig};
pub use consensus::wire::{DecodedMessage, MessageType};
pub use datadir::peers::can_replace_lost_directory;
pub use datadir::{DirectoryOwner, directory_owner};
pub use error::{OpenError, StoreError, StoreFailure, WriteCertainty};
pub use members::{
    ClusterError, Leadership, Member, MemberProblem, MemberRole, MemberStatus, Repair,
};
pub use memory::{MemoryStore, memory};
pub use metrics::StoreMetrics;
pub use observers::{Observer, ObserverRegistration, StatePart};
pub use raft_store::RaftStore;
pub use store::Store;
pub use types::{
    ChangePage, KeyValue, Op, Precondition, Range, RangePage, Revision, StoreChange, Txn,
    TxnOutcome,
};

#[cfg(test)]
mod tests {
    mod backup;
    mod cluster;
    mod conformance;
    mod crash;
    mod datadir;
    mod fail_point;
    mod failure;
    mod histogram;
    mod maintenance;
    mod model;
    mod snapshot;
    mod support;
}
