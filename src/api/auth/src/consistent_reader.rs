//! [`ConsistentReader`]: the trait for reading cached objects after waiting for all writes that any
//! master has committed (a linearizable read).

use async_trait::async_trait;
use kontiki_api::{ApiError, ObjectReader};

/// A cache of the cluster's objects that can wait for the newest state.
#[async_trait]
pub trait ConsistentReader: ObjectReader {
    /// The revision up to which the cache has all writes.
    fn applied_revision(&self) -> u64;

    /// The revision of an object's last write; `None` if it does not exist. The object is not
    /// decoded.
    fn revision_of(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<u64>;

    /// Waits until the cache has every write that was committed before this call, and returns its
    /// revision.
    ///
    /// # Errors
    /// No quorum confirms the revision.
    async fn read_index(&self) -> Result<u64, ApiError>;
}
