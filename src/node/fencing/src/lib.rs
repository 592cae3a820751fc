//! Fencing: the watchdog resets a node that is cut off from the masters, and the leader then lets
//! its pods run elsewhere. `docs/decisions/0102-a-node-fences-itself.md` has the argument.
//!
//! Entry points: [`Guard`] on a node, and [`Fencer`] on the leader. They meet in an annotation of
//! the node's Lease ([`NodeLease`]).
//!
//! Invariants: the guard feeds the watchdog only for a limited time after it has renewed its
//! record, or after a majority of its witnesses have vouched that they reach no master either. The
//! leader marks a node as fenced only after both have been impossible for longer than that. The
//! kubelet learns of no pod while its node is marked.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

mod fencer;
mod gate;
mod guard;
mod record;
#[cfg(test)]
mod simulation;
mod witness;

pub use fencer::{Fencer, Progress};
pub use guard::{Guard, GuardConfig};
pub use record::{NodeLease, void_record_patch};
pub use witness::{Answer, Peers, WITNESS_PATH, Witness};
