//! Supervises the node's containerd, preloads images into it, and removes everything that it has
//! created.
//!
//! Entry points: [`Containerd::start`], [`images::import_directory`], [`teardown::remove_all`].
//!
//! Invariants: containerd, its shims and the containers outlive this process. After a restart this
//! process adopts the running containerd and never starts a second one. This crate does not depend
//! on pods or on the Kubernetes API.

pub mod config;
mod error;
pub mod handlers;
pub mod images;
pub mod pause;
pub mod shim;
pub mod supervisor;
pub mod teardown;

pub use config::ContainerdConfig;
pub use error::Error;
pub use supervisor::Containerd;
