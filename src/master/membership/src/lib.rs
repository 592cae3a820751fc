//! A machine's place in its cluster: what its disk says about it, the settings that all masters
//! share, and the request with which it joins as a master.
//!
//! Entry points: [`DiskState::read`], [`MembershipRecord`], [`join_request`].
//!
//! Invariants: the record is written before the keys and the store, so that an interrupted first
//! start or join can be told from a lost disk. A disk that does not fit together is refused with
//! the remedy, and not changed.

pub mod cluster_version;
mod disk;
mod error;
pub mod join_request;
mod record;
pub mod server_token;
mod settings;
pub mod testing;

pub use disk::{DiskState, NodeDirs, OpenMode};
pub use error::MembershipError;
pub use record::{MembershipRecord, MembershipStage, master_name, save_master_name};
pub use settings::ClusterSettings;
