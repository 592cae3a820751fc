//! Raft: transactions become log entries, and committed entries become state.
//!
//! openraft runs the algorithm. This module gives it the log ([`log`]), the state machine
//! ([`state_machine`]) and connections to the other members ([`transport`], over [`grpc`]), whose
//! requests [`peer_handler`] serves. Writes enter through [`propose`] and linearizable reads
//! through [`read_index`]; both find the leader with [`leader_client`]. [`membership`] reconciles
//! the members, [`leadership`] publishes the current leader, [`timing`] and [`election_guard`]
//! adapt to slow machines, [`replica_check`] compares the members, [`upkeep`] looks after the
//! files, and [`maintenance`] expires keys, compacts history and purges the log.

// Announces this member's new name or address after a restart.
mod address_change;
// Lists and removes members, and transfers the leadership.
pub(crate) mod admin;
pub(crate) mod connector;
mod election_guard;
pub(crate) mod findings;
pub(crate) mod grpc;
mod health;
pub(crate) mod leader_client;
mod leadership;
pub(crate) mod log;
// The thread that writes and syncs the log.
mod log_thread;
pub(crate) mod maintenance;
mod membership;
// Starts, runs and stops this member's Raft thread.
pub(crate) mod node;
pub(crate) mod peer_handler;
pub(crate) mod peer_identity;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod repair;
mod replica_check;
pub(crate) mod state_hashes;
pub(crate) mod state_machine;
// The state that the store's threads share.
pub(crate) mod store_core;
pub(crate) mod timing;
pub(crate) mod transport;
mod upkeep;
pub(crate) mod wire;
// The types with which openraft is configured.
pub(crate) mod type_config;

use crate::consensus::type_config::TypeConfig;

/// This member's openraft instance. Clones are handles to the same instance.
pub(crate) type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;
