//! [`CacheUpdate`]: whether an informer's object is stored in the scheduler's cache or removed from
//! it. No I/O.

use std::collections::HashMap;
use std::hash::Hash;

/// What the cache does with an object that it is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheUpdate {
    /// The object was added or has changed.
    Store,
    /// The object was deleted.
    Remove,
}

impl CacheUpdate {
    /// Stores an object in a map, or removes it.
    pub(crate) fn apply<K: Hash + Eq, V: Clone>(self, map: &mut HashMap<K, V>, key: K, object: &V) {
        match self {
            CacheUpdate::Store => map.insert(key, object.clone()),
            CacheUpdate::Remove => map.remove(&key),
        };
    }
}
