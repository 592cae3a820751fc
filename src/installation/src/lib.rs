//! A node on its host: what the running node and the commands for it share.
//!
//! Entry points: [`config::resolve`] gives the settings in effect, [`RunDirLock`] makes a process
//! the only one of a node, [`service`] is its systemd unit, [`certificates`] and [`JoinedWorker`]
//! are its identity, and [`checks`] say whether the host can run it.
//!
//! Invariants: nothing here starts a component of the node, or prints.

pub mod certificate_metrics;
pub mod certificates;
pub mod checks;
pub mod config;
pub mod dns_sockets;
pub mod effective_settings;
// Raises `RLIMIT_NOFILE`.
pub mod file_limit;
pub mod host_check;
pub mod host_facts;
mod host_record;
pub mod joined_worker;
pub mod kubelet_dir;
pub mod machine_stop;
pub mod memory_protection;
pub mod network_probes;
pub mod own_files;
mod run_dir_lock;
pub mod runtime;
pub mod service;
pub mod version;
pub mod volumes_dir;

pub use config::KontikiConfig;
pub use host_record::HostRecord;
pub use joined_worker::JoinedWorker;
pub use run_dir_lock::{CONTAINER_VOLUME, RunDirLock, VOLUME_OWNER_FILE, lock_container_volume};

/// The error with which a node stops in order to start again.
#[derive(Debug, thiserror::Error)]
#[error("the node starts again with what the cluster has assigned to it")]
pub struct RestartRequested;
