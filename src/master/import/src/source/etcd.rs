//! The readers of etcd: each finds a database, from which `backend` takes the keys.

mod backend;
pub(super) mod data_dir;
// The fields of etcd's protobuf messages that are read.
mod messages;
// Applies the requests of the WAL.
mod replay;
pub(super) mod server;
pub(super) mod snapshot;
mod wal;
