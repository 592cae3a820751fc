//! Shared support for cluster tests and benchmarks: nodes in network namespaces, kubectl, waiting
//! for conditions, load.
//!
//! Entry points: [`host::TestHost`] (a namespace without a default route), [`node::TestNode`] (a
//! `kontiki up` in it), [`lab::TestLab`] (a multi-node cluster), [`wait::Observer`] (waits for
//! objects), [`faults::run`] (clients during faults, and the checks of their history),
//! [`conformance::run`] (upstream's specs), [`scenarios`] (programs and files of other projects).
//!
//! Invariants: no packet leaves the namespaces that this crate creates, and every process that it
//! starts is stopped, by process id.

pub mod browser;
pub mod conformance;
pub mod cost;
pub mod dns;
pub mod etcd;
pub mod faults;
pub mod http;
pub mod sample;
// The calls, responses and watch events that clients record during faults, and their consistency
// checks.
pub mod history;
pub mod host;
pub mod lab;
// Upgrades, a rollback and a CA rotation in a lab, and requests of pods meanwhile.
pub mod lifecycle;
// Random, overlapping operations on a lab, judged by a workload.
pub mod lifecycle_faults;
pub mod linearizability;
// One `kontiki` process with its own address and directories; `master` and `worker` run it in these
// roles.
pub mod machine;
pub mod master;
// Enters the network namespace of a node or a pod.
pub mod network_handle;
pub mod node;
pub mod process;
pub mod reference;
// A read-only container image registry.
pub mod registry;
pub mod scenarios;
pub mod wait;
pub mod worker;
// The API clients that write, read and watch during faults.
pub mod workload;
