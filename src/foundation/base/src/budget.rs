//! Budgets for the *expanded* size of API objects: what a planner makes of them, such as routes for
//! each combination of hostname and path.
//!
//! A planner estimates that size without expanding the object, and skips what does not fit. Older
//! objects of a namespace go first, so every planner decides the same, in whichever order it has
//! seen the objects.

use std::collections::{BTreeMap, BTreeSet};

/// The limits of a planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The largest size of one object.
    pub object_max: u64,
    /// The largest sum of the sizes in one namespace.
    pub namespace_max: u64,
    /// What the sizes count, in the plural, for messages.
    pub unit: &'static str,
}

/// Why an object is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverBudget {
    /// The object alone is too large.
    #[error("it expands to {size} {}, and the limit for one object is {}", budget.unit, budget.object_max)]
    Object {
        /// The size of the object.
        size: u64,
        /// The limits.
        budget: Budget,
    },
    /// Older objects have used up the budget of the namespace.
    #[error("older objects of its namespace have used up the limit of {} {}", .0.namespace_max, .0.unit)]
    Namespace(Budget),
}

impl Budget {
    /// Checks the size of one object.
    ///
    /// # Errors
    /// The size is above [`Budget::object_max`].
    pub fn check_object(self, size: u64) -> Result<(), OverBudget> {
        if size > self.object_max {
            return Err(OverBudget::Object { size, budget: self });
        }
        Ok(())
    }
}

/// The sizes of the objects of all namespaces, by the key `K` of each object.
#[derive(Debug)]
pub struct NamespaceBudgets<K> {
    budget: Budget,
    namespaces: BTreeMap<String, NamespaceUsage<K>>,
    /// The namespaces with changes that [`NamespaceBudgets::allocate`] has not seen.
    changed: BTreeSet<String>,
}

#[derive(Debug)]
struct NamespaceUsage<K> {
    /// The creation time and the size of each object.
    objects: BTreeMap<K, (String, u64)>,
    /// The sum of the sizes that are within the limit for one object.
    total: u64,
    /// The objects for which the namespace has no room.
    excluded: BTreeSet<K>,
}

impl<K: Ord + Clone> NamespaceBudgets<K> {
    /// Without objects.
    pub fn new(budget: Budget) -> Self {
        NamespaceBudgets {
            budget,
            namespaces: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }

    /// Records the creation time (RFC 3339, UTC) and the size of an object; `None` removes it.
    pub fn set(&mut self, namespace: &str, key: &K, object: Option<(&str, u64)>) {
        let usage = self.namespaces.entry(namespace.to_owned());
        let usage = usage.or_insert_with(|| NamespaceUsage {
            objects: BTreeMap::new(),
            total: 0,
            excluded: BTreeSet::new(),
        });
        let old = match object {
            Some((created, size)) => usage.objects.insert(key.clone(), (created.into(), size)),
            None => usage.objects.remove(key),
        };
        let counted = |size: &u64| *size <= self.budget.object_max;
        usage.total -= old.map(|(_, size)| size).filter(counted).unwrap_or(0);
        usage.total += object.map(|(_, size)| size).filter(counted).unwrap_or(0);
        self.changed.insert(namespace.to_owned());
    }

    /// Decides which objects fit after the calls of [`NamespaceBudgets::set`]. Returns those that
    /// have gained or lost their room in a namespace; they have to be planned again.
    pub fn allocate(&mut self) -> Vec<K> {
        let mut affected = Vec::new();
        for namespace in std::mem::take(&mut self.changed) {
            let Some(usage) = self.namespaces.get_mut(&namespace) else {
                continue;
            };
            let excluded = usage.objects_without_room(self.budget);
            affected.extend(excluded.symmetric_difference(&usage.excluded).cloned());
            usage.excluded = excluded;
            if usage.objects.is_empty() {
                self.namespaces.remove(&namespace);
            }
        }
        affected
    }

    /// Whether an object may be planned, as of the last [`NamespaceBudgets::allocate`].
    /// `current_size` is that of the state to be planned, which can be newer than the recorded one.
    ///
    /// # Errors
    /// The object is too large, or its namespace has no room for it.
    pub fn check(&self, namespace: &str, key: &K, current_size: u64) -> Result<(), OverBudget> {
        if let Some(usage) = self.namespaces.get(namespace) {
            if usage.excluded.contains(key) {
                return Err(OverBudget::Namespace(self.budget));
            }
            let recorded_size = usage.objects.get(key).map_or(0, |(_, size)| *size);
            self.budget.check_object(recorded_size)?;
        }
        self.budget.check_object(current_size)
    }
}

impl<K: Ord + Clone> NamespaceUsage<K> {
    fn objects_without_room(&self, budget: Budget) -> BTreeSet<K> {
        let mut excluded = BTreeSet::new();
        if self.total <= budget.namespace_max {
            return excluded;
        }
        let mut objects: Vec<_> = self.objects.iter().collect();
        objects.retain(|(_, (_, size))| *size <= budget.object_max);
        objects.sort_by_key(|(_, (created, _))| created);
        let mut room = budget.namespace_max;
        for (key, (_, size)) in objects {
            match room.checked_sub(*size) {
                Some(rest) => room = rest,
                None => drop(excluded.insert(key.clone())),
            }
        }
        excluded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Budget = Budget {
        object_max: 6,
        namespace_max: 10,
        unit: "routes",
    };

    #[test]
    fn older_objects_keep_their_room_in_any_order_of_arrival() {
        let objects = [
            ("z", "1", 6),
            ("a", "2", 5),
            ("huge", "0", u64::MAX),
            ("b", "3", 4),
        ];
        for rotation in 0..objects.len() {
            let mut budgets = NamespaceBudgets::new(BUDGET);
            budgets.set("other", &"c", Some(("9", 6)));
            for (key, created, size) in objects.iter().cycle().skip(rotation).take(4) {
                budgets.set("shop", key, Some((created, *size)));
                budgets.allocate();
            }
            let fits = ["z", "a", "huge", "b"].map(|key| budgets.check("shop", &key, 0).is_ok());
            assert_eq!(fits, [true, false, false, true]);
            assert_eq!(budgets.check("other", &"c", 0), Ok(()));
            budgets.set("shop", &"z", None);
            assert_eq!(budgets.allocate(), ["a"]);
            assert_eq!(budgets.check("shop", &"a", 0), Ok(()));
            assert!(budgets.check("shop", &"a", 7).is_err(), "it has grown");
        }
    }
}
