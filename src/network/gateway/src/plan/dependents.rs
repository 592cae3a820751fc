//! [`Dependents`]: which objects a change affects. No I/O.

use crate::change::GatewayObjectChange;
use std::collections::{BTreeMap, BTreeSet};

/// For each object, by its key `K`, the changes after which it has to be planned again.
#[derive(Debug)]
pub(super) struct Dependents<K> {
    causes: BTreeMap<K, BTreeSet<GatewayObjectChange>>,
    by_cause: BTreeMap<GatewayObjectChange, BTreeSet<K>>,
}

impl<K> Default for Dependents<K> {
    fn default() -> Self {
        Dependents {
            causes: BTreeMap::new(),
            by_cause: BTreeMap::new(),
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
            if let Some(keys) = self.by_cause.get_mut(cause)
                && keys.remove(key)
                && keys.is_empty()
            {
                self.by_cause.remove(cause);
            }
        }
        for cause in new.difference(&old) {
            let keys = self.by_cause.entry(cause.clone()).or_default();
            keys.insert(key.clone());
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
        self.by_cause.get(cause).into_iter().flatten().cloned()
    }

    /// The objects that have any cause.
    pub(super) fn all(&self) -> impl Iterator<Item = K> {
        self.causes.keys().cloned()
    }
}
