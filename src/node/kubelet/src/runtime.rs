//! The container runtime: the [`cri`] client, the configuration of sandboxes and containers that is
//! sent to it, and their state and logs that are read from it.

pub mod container_config;
pub mod cri;
pub mod dns;
pub mod downward_api;
pub mod env;
#[cfg(test)]
pub(crate) mod fake;
pub(crate) mod graceful_stop;
pub mod hosts_file;
pub mod labels;
pub mod logs;
pub(crate) mod pleg;
pub(crate) mod runtime_class;
pub mod runtime_features;
pub mod runtime_status;
pub mod sandbox_config;
pub mod security;
pub mod teardown;
pub mod termination_message;
