//! Backups, moves and standbys of local volumes, on a lab.

// A server of S3, and restic as the reader of its repositories.
pub(crate) mod bucket;
// A client of PostgreSQL that records which rows are acknowledged.
pub(crate) mod client;
// The short test, for `make test`.
mod counter;
// Files with all that a copy has to keep.
mod files;
// The long tests, for `make test-all`.
mod postgresql;
