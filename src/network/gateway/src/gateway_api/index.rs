//! [`Index`]: ordered sets by a key. No I/O.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

/// The values `V` of each key `K`. It keeps no key without values.
#[derive(Debug)]
pub(crate) struct Index<K, V>(BTreeMap<K, BTreeSet<V>>);

impl<K, V> Default for Index<K, V> {
    fn default() -> Self {
        Index(BTreeMap::new())
    }
}

impl<K: Ord + Clone, V: Ord + Clone> Index<K, V> {
    pub(crate) fn insert(&mut self, key: &K, value: &V) {
        self.0.entry(key.clone()).or_default().insert(value.clone());
    }

    pub(crate) fn remove(&mut self, key: &K, value: &V) {
        if let Some(values) = self.0.get_mut(key)
            && values.remove(value)
            && values.is_empty()
        {
            self.0.remove(key);
        }
    }

    /// Removes a key, and returns its values.
    pub(crate) fn remove_key(&mut self, key: &K) -> BTreeSet<V> {
        self.0.remove(key).unwrap_or_default()
    }

    pub(crate) fn get<'a>(&'a self, key: &K) -> impl Iterator<Item = &'a V> + use<'a, K, V> {
        self.0.get(key).into_iter().flatten()
    }

    /// The values of a key as a set, if it has any.
    pub(crate) fn set_of<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&BTreeSet<V>>
    where
        K: Borrow<Q>,
    {
        self.0.get(key)
    }
}
