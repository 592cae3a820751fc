//! Snapshots of the cluster: its state at one revision, with the keys and settings that all masters
//! share. It is encrypted and authenticated as a whole, with a key that is not in it.
//!
//! Entry points: [`source::SnapshotSource`] takes them, [`schedule::start`] does so periodically,
//! [`transfer`] copies, verifies and restores them, and [`export`] reads their objects.
//! `kontiki_backup` stores them.
//!
//! Invariants: a scheduled snapshot counts as taken only after it was read back and verified, and
//! only after its trial restore are older ones removed. The store is read on a thread of low
//! priority.

pub mod envelope;
mod error;
pub mod export;
mod keys;
pub mod location;
pub mod schedule;
mod section;
pub mod source;
pub mod transfer;
mod trial;

pub use error::SnapshotError;
pub use keys::RecoveryKeys;
pub use schedule::SnapshotConfig;
pub use section::KeysAndSettingsSection;
