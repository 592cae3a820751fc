//! [`CacheFeed`]: the store observer that loads the watch caches at startup and passes each change
//! to the cache of its resource.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::thread;

use kontiki_cost::Mutex;
use kontiki_raft::{KeyValue, Observer, Revision, StatePart, StoreChange};
use kontiki_storage::keys;
use rustc_hash::FxHashMap;

use crate::kinds::custom_kinds::CustomKinds;
use crate::storage::cache::{Cache, Entry};

/// The entries of each resource, by its prefix.
type EntriesByPrefix = HashMap<String, BTreeMap<Box<str>, Arc<Entry>>>;

/// Observes the store and passes each change to the cache of its resource.
pub(crate) struct CacheFeed {
    built_in: FxHashMap<String, Arc<Cache>>,
    custom: Arc<CustomKinds>,
    /// Held during a load, whose new caches are empty and unused until its end.
    loading: Mutex<()>,
}

impl CacheFeed {
    pub(crate) fn new(
        built_in: impl IntoIterator<Item = Arc<Cache>>,
        custom: Arc<CustomKinds>,
    ) -> CacheFeed {
        let built_in = built_in.into_iter();
        CacheFeed {
            built_in: built_in.map(|c| (c.prefix().to_owned(), c)).collect(),
            custom,
            loading: Mutex::default(),
        }
    }

    /// Drops the events that the store has compacted, and the caches of deleted definitions.
    /// Otherwise every resource would keep thousands of old objects, however rarely it changes.
    pub(crate) fn compact(&self, compacted: Revision) {
        let Some(_loading) = self.loading.try_lock() else {
            return;
        };
        for cache in self.built_in.values().cloned().chain(self.custom.caches()) {
            cache.compact(compacted.0);
        }
        self.custom.remove_unused_caches();
    }

    /// Returns the cache for a storage key, and the rest of the key. Custom resources may be loaded
    /// before their definition; a cache that is created for them has all events after `revision`.
    fn cache_for_key<'a>(&self, key: &'a [u8], revision: u64) -> Option<(Arc<Cache>, &'a str)> {
        // `object_key` is `NAMESPACE/NAME`, or `NAME` if the object is cluster-scoped.
        let (prefix, object_key) = keys::split(key)?;
        let built_in = self.built_in.get(prefix).cloned();
        let cache = built_in.unwrap_or_else(|| self.custom.get_or_create_cache(prefix, revision));
        Some((cache, object_key))
    }

    /// Decodes a part of the initial state.
    fn decode_part(&self, part: StatePart<'_>) -> EntriesByPrefix {
        let mut states = EntriesByPrefix::new();
        for kv in part {
            self.decode_object(&kv, &mut states);
        }
        states
    }

    /// Adds an object of the initial state to the entries of its resource.
    fn decode_object(&self, kv: &KeyValue, states: &mut EntriesByPrefix) {
        let Some((cache, object_key)) = self.cache_for_key(&kv.key, 0) else {
            tracing::debug!(key = %kv.key.escape_ascii(), "ignoring a stored key of an unknown resource");
            return;
        };
        let Some(entry) = cache.cached_or_decoded_entry(object_key, kv) else {
            return;
        };
        if let Some(state) = states.get_mut(cache.prefix()) {
            state.insert(object_key.into(), entry);
        } else {
            let state = BTreeMap::from([(Box::from(object_key), entry)]);
            states.insert(cache.prefix().to_owned(), state);
        }
    }
}

impl Observer for CacheFeed {
    fn replace_state(&self, parts: Vec<StatePart<'_>>, revision: Revision) {
        let _loading = self.loading.lock();
        // Decoded in parallel, because a master serves only after all objects are loaded.
        let mut states = thread::scope(|scope| {
            let mut parts = parts.into_iter();
            let first = parts.next();
            let others: Vec<_> = parts.map(|p| scope.spawn(|| self.decode_part(p))).collect();
            let mut states = first.map_or_default(|p| self.decode_part(p));
            for other in others {
                let other = other
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                for (prefix, mut entries) in other {
                    states.entry(prefix).or_default().append(&mut entries);
                }
            }
            states
        });
        let mut load = |cache: &Cache| {
            let state = states.remove(cache.prefix()).unwrap_or_default();
            cache.load(state, revision.0);
        };
        // CustomResourceDefinitions are a built-in kind; loading them adds the caches of their
        // custom resources.
        let existing_custom = self.custom.caches();
        existing_custom.iter().for_each(|c| load(c));
        self.built_in.values().for_each(|c| load(c));
        let is_new = |c: &Arc<Cache>| !existing_custom.iter().any(|b| Arc::ptr_eq(b, c));
        let added = self.custom.caches().into_iter().filter(is_new);
        added.for_each(|c| load(&c));
    }

    fn apply_changes(&self, changes: &[Arc<StoreChange>]) {
        for change in changes {
            if let Some((cache, object_key)) =
                self.cache_for_key(&change.key, change.revision.0 - 1)
            {
                cache.apply(object_key, change);
            }
        }
    }
}
