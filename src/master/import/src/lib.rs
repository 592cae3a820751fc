//! Reads the state of a k3s or kubeadm cluster from etcd or kine, and creates a store with it.
//!
//! Entry points: [`OldStore::open`] copies the state from a [`Source`], [`OldStore::survey`] says
//! what an import would do, and [`import`] creates the store of a new cluster's only master. All of
//! them block.
//!
//! Invariants: the source is only read. Every key of it is imported, or left out for a
//! [`LeftOutReason`], or a [`Blocker`]. No Secret reaches the disk in clear, not even in a scratch
//! file. A damaged source gives an error, and no store. Memory grows with the number of keys, and
//! not with the size of the objects.

// The keys of the old store, and where their values are in the scratch file.
mod contents;
mod encryption;
mod error;
mod findings;
mod front_proxy;
// Upstream's keys.
mod layout;
mod name;
mod new_store;
// Decodes stored values, and converts them to the versions that Kontiki stores.
mod object;
mod old_store;
mod scratch;
mod source;
mod survey;
#[cfg(test)]
mod tests;

pub use contents::SourceFacts;
pub use encryption::OldEncryption;
pub use error::{ImportError, SourceProblem};
pub use findings::{
    Blocker, Count, DecryptionProblem, Examples, LeftOutReason, RefusalReason, Remark, RemarkKind,
};
pub use name::{ObjectName, ResourceName};
pub use new_store::{Destination, Edit, Imported, import};
pub use old_store::{OldObject, OldStore};
pub use source::{EtcdServer, Source};
pub use survey::Survey;
