//! The jobs with which a node copies its local volumes: to a repository of backups, to another
//! node, and back.
//!
//! Entry point: [`VolumeJobs::handle`], which answers the leader's requests at the kubelet. The
//! [`protocol`] has them. The kubelet provides the [`VolumeHost`].
//!
//! Invariants: a node opens no connection for a copy. The leader fetches what a job wants to read
//! or write, so a node has no credentials and reaches only the repository of its job. A copy gets
//! the name of its volume only after it was verified, and while the volume is held. A directory
//! that it replaces is kept as a deleted one. Without a job, nothing runs and nothing is in memory.

mod backups;
mod error;
mod host;
mod layout;
pub mod protocol;
mod receive;
mod send;
mod server;
pub mod storage;

pub use error::JobError;
pub use host::{HookPhase, Standing, VolumeHost};
pub use layout::{BACKUPS_DIR, Layout};
pub use server::VolumeJobs;
