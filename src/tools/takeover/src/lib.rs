//! Takes over a cluster of k3s or kubeadm, one machine after the other, and puts it back.
//!
//! Entry points: [`OldInstallation::read`] finds what runs on a machine, [`Plan`] says what becomes
//! of it, [`Journal`] records the steps of [`host`] that convert the machine, [`turn`] lets one
//! machine be converted at a time, and [`finish`] replaces add-ons by built-ins.
//!
//! Invariants: reading and planning change nothing. The old store, keys and configuration are
//! never written. Every step can be repeated after an interruption, and undone. Nothing prints.

mod finding;
pub mod finish;
pub mod host;
mod journal;
mod marks;
mod old;
mod options;
mod plan;
mod pods;
pub mod turn;

pub use finding::{Finding, Findings, Outcome};
pub use journal::{Entry, Journal, Step};
pub use old::{ControlPlane, Distribution, OldInstallation, OldMachine, Root};
pub use plan::{ClusterPlan, Plan};
