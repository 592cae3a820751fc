//! Measures the bytes of cached objects, so that flow control can estimate the cost of a list. No
//! I/O.

use kontiki_storage::keys;

use super::Cache;

/// The maximum number of objects that are measured. A longer list is expensive in any case.
const COUNTED_OBJECTS_MAX: usize = 1000;

impl Cache {
    /// Sums the bytes of the objects in a namespace (all namespaces if empty), stopping at
    /// `objects_max` or `bytes_max`.
    pub(crate) fn total_object_bytes_up_to(
        &self,
        namespace: &str,
        objects_max: usize,
        bytes_max: usize,
    ) -> usize {
        let inner = self.inner.read();
        let prefix = keys::namespaced_name(namespace, "");
        let objects = inner
            .entries_with_key_prefix(&prefix)
            .take(objects_max.min(COUNTED_OBJECTS_MAX));
        let mut bytes = 0;
        for entry in objects {
            bytes += entry.len();
            if bytes >= bytes_max {
                break;
            }
        }
        bytes
    }
}
