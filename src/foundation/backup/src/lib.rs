//! Stores snapshots of a cluster's state in a directory of this machine, or in an S3-compatible
//! bucket, and beside them the repositories of its volumes.
//!
//! **Job.** Writes snapshots atomically, lists, reads and deletes them, and decides which ones are
//! old ([`retention`]) and when the next one is due ([`schedule`]).
//!
//! **Entry point.** [`BackupDestination::open`].
//!
//! **Invariants.** A file or object with a [`SnapshotName`] is complete: files are written under
//! another name, synced and renamed, and objects appear when their last part is confirmed. Only
//! scheduled snapshots, of the right cluster, are ever deleted. Files are readable only by
//! their owner: a snapshot contains the cluster's keys.
//!
//! **Out of scope.** This crate treats snapshots as opaque bytes, and never parses them.

mod bucket;
mod credentials;
mod destination;
mod directory;
mod name;
// In-memory pipes between blocking threads and asynchronous tasks.
mod pipe;
mod repositories;
pub mod retention;
pub mod schedule;
#[cfg(test)]
mod tests;
mod transport;

pub use bucket::BucketOptions;
pub use destination::{BackupDestination, Upload};
pub use name::{SnapshotEntry, SnapshotName};
pub use pipe::{ChunkStream, PipeReader, PipeWriter, blocking_reader, pipe};

/// Why an operation on a destination failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The destination's address or one of its options is invalid.
    #[error("the snapshot destination {destination:?} cannot be used: {reason}")]
    Invalid {
        /// The destination.
        destination: String,
        /// Why the destination is invalid.
        reason: String,
    },
    /// There is no such snapshot.
    #[error(
        "there is no snapshot {name:?} in {destination}: `kontiki snapshot list` lists the existing ones"
    )]
    NotFound {
        /// The requested name.
        name: String,
        /// The destination.
        destination: String,
    },
    /// An operation on a file or directory failed.
    #[error("cannot {operation} {path}")]
    File {
        /// The operation.
        operation: &'static str,
        /// The path.
        path: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// An operation on the bucket failed.
    #[error("cannot {operation} in {destination}")]
    Bucket {
        /// The operation.
        operation: &'static str,
        /// The bucket.
        destination: String,
        /// The error of the service.
        source: object_store::Error,
    },
}
