//! Enforces NetworkPolicies: drops the packets from and to the pods of a node that no policy
//! allows.
//!
//! Entry point: [`NetworkPolicies::start`]. It watches the policies and, once there is one, pods,
//! Namespaces and Nodes. [`PolicyPlan`] turns these objects into the sets, maps and chains of an
//! nftables table; [`enforcer`] writes the differences. Each address family has its own plan and
//! table.
//!
//! Invariants:
//! - The plan is pure. The cost of a change depends on what it affects, and a packet takes a few
//!   lookups, regardless of the number of policies.
//! - Without policies there is no table, and pods are not watched.
//! - As long as the table exists, the traffic of a local pod that is not in the plan yet is
//!   dropped. [`NetworkPolicies::admit_pod`] returns when the policies of a new pod are enforced;
//!   its containers start after that.
//! - The table stays in the kernel when the process stops, and the next process replaces it in one
//!   transaction.
//! - Traffic between a pod and its own node always passes.
//! - To ingress rules, the built-in gateway of another node is a pod without labels in the
//!   namespace `gateway.kontiki.dev`.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

mod config;
pub mod enforcer;
// The state that the enforcer shares with callers that wait for policies to take effect.
mod enforcer_progress;
mod network_policies;
pub mod plan;
mod policy;
// Sets of IP addresses or ports, as sorted ranges of numbers.
mod ranges;
pub mod size;
#[cfg(test)]
mod tests;
pub mod verdict;
pub mod views;

pub use config::NetworkPolicyConfig;
pub use enforcer::cleanup;
pub use network_policies::{NetworkPolicies, PoliciesNotEnforced};
pub use plan::PolicyPlan;
