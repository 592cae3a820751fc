//! Incremental, verified copies of a directory that untrusted processes write to, in
//! [restic's repository format](https://restic.readthedocs.io/en/stable/100_references.html),
//! version 2.
//!
//! Entry points: a [`Copier`] reads a directory into a [`Repository`], [`apply`] makes a directory
//! equal to a copy, and [`verify`] reads it back. [`check`] and [`prune`] maintain a repository.
//! All calls block.
//!
//! Files are cut into blocks of one size, so a file that changes in place is copied and updated in
//! place. A repository need not be complete: it may hold only what differs from a [`Manifest`] that
//! both sides have.
//!
//! Invariants: no symbolic link below a directory is followed, whatever changes meanwhile. Every
//! blob is compared with its hash when it is read. A file of a repository is never changed, and a
//! pack is removed only after the index that omits it is stored.

mod apply;
mod backend;
mod crypto;
mod error;
mod id;
mod index;
mod maintenance;
mod manifest;
mod packer;
mod paths;
mod repository;
mod scan;
#[cfg(test)]
mod tests;
mod tree;
mod work;

pub use apply::{ApplyOptions, apply};
pub use backend::{Backend, DirectoryBackend, FileKind, FileName};
pub use crypto::MasterKey;
pub use error::{Error, Result};
pub use id::Id;
pub use index::Index;
pub use maintenance::{check, prune};
pub use manifest::Manifest;
pub use paths::ensure_room;
pub use repository::{FILE_BYTES_MAX, Repository, Snapshot};
pub use scan::{Capture, Copier, CopySummary, verify};
pub use work::{Priority, Progress};
