//! [`Dependents`]: which objects a change affects. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::change::GatewayObjectChange;
use crate::gateway_api::index::Index;

/// For each object, by its key `K`, the changes after which it has to be planned again.
#[derive(Debug)]
pub(super) struct Dependents<K> {
    causes: BTreeMap<K, BTreeSet<GatewayObjectChange>>,
    by_cause: Index<GatewayObjectChange, K>,
}

impl<K> Default for Dependents<K> {
    fn default() -> Self {
        Dependents {
            causes: BTreeMap::new(),
            by_cause: Index::default(),
        }
    }
}

impl<K: Ord + Clone> Dependents<K> {
    /// Replaces the causes of an object. Returns the old and the new ones.
    pub(super) fn set(
        &mut self,
        key: &K,
        new: BTreeSet<GatewayObjectChange>,
    ) -> BTreeSet<GatewayObjectChange> {
        let old = self.causes.remove(key).unwrap_or_default();
        for cause in old.difference(&new) {
            self.by_cause.remove(cause, key);
        }
        for cause in new.difference(&old) {
            self.by_cause.insert(cause, key);
        }
        let both = &old | &new;
        if !new.is_empty() {
            self.causes.insert(key.clone(), new);
        }
        both
    }

    /// The objects that a change affects.
    pub(super) fn of<'a>(
        &'a self,
        cause: &GatewayObjectChange,
    ) -> impl Iterator<Item = K> + use<'a, K> {
        self.by_cause.get(cause).cloned()
    }

    /// The objects that have any cause.
    pub(super) fn all(&self) -> impl Iterator<Item = K> {
        self.causes.keys().cloned()
    }
}
