//! The machine and its Node object: hardware, health, status, Lease and shutdown.

mod drift;
pub mod health;
pub(crate) mod host;
pub(crate) mod host_file;
pub mod host_stats;
pub(crate) mod lease;
pub mod machine_info;
pub(crate) mod reservation;
pub mod shutdown;
pub(crate) mod status;
