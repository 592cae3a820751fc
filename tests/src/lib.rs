//! Shared support for cluster tests and benchmarks: nodes in network namespaces, kubectl, waiting
//! for conditions, load.
//!
//! Entry points: [`host::TestHost`] (a namespace without a default route), [`node::TestNode`] (a
//! `kontiki up` in it), [`lab::TestLab`] (a multi-node cluster), [`faults::run`] (clients during
//! faults, and the checks of their history), [`conformance::run`] (upstream's specs), [`bench`].
//!
//! Invariants: no packet leaves the namespaces that this crate creates, and every process that it
//! starts is stopped, by process id.

pub mod bench;
pub mod conformance;
pub mod faults;
pub mod history;
pub mod host;
pub mod lab;
pub mod linearizability;
pub mod machine;
pub mod master;
pub mod network_handle;
pub mod node;
pub mod process;
pub mod registry;
pub mod wait;
pub mod worker;
pub mod workload;
