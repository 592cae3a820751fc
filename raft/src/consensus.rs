//! Raft: transactions become log entries, and committed entries become state.
//!
//! openraft runs the algorithm. This module gives it the log ([`log`]), the state machine
//! ([`state_machine`]) and connections to the other members ([`transport`], over [`grpc`]), whose
//! requests [`peer_handler`] serves. Writes enter through [`propose`] and linearizable reads
//! through [`read_index`]; both find the leader with [`leader_client`]. [`membership`] reconciles
//! the members, [`leadership`] publishes the current leader, [`election_guard`] delays elections on
//! overloaded machines, and [`maintenance`] expires keys, compacts history and purges the log.

mod address_change;
pub(crate) mod admin;
mod election_guard;
pub(crate) mod grpc;
pub(crate) mod leader_client;
mod leadership;
pub(crate) mod log;
mod log_thread;
pub(crate) mod maintenance;
mod membership;
pub(crate) mod node;
pub(crate) mod peer_handler;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod state_machine;
pub(crate) mod store_core;
pub(crate) mod transport;

use crate::type_config::TypeConfig;

/// This member's openraft instance. Clones are handles to the same instance.
pub(crate) type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;
