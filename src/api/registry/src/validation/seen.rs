//! A set for finding duplicates, which does not allocate for the short lists of most objects.

use std::collections::HashSet;
use std::hash::Hash;

const INLINE_MAX: usize = 8;

pub(crate) struct Seen<T> {
    first: [Option<T>; INLINE_MAX],
    rest: HashSet<T>,
}

impl<T: Copy + Eq + Hash> Seen<T> {
    pub(crate) fn new() -> Self {
        Seen {
            first: [None; INLINE_MAX],
            rest: HashSet::new(),
        }
    }

    /// Adds a value, and returns whether it is new.
    pub(crate) fn insert(&mut self, value: T) -> bool {
        let mut slots = self.first.iter_mut();
        match slots.find(|slot| slot.is_none_or(|seen| seen == value)) {
            Some(slot) => slot.replace(value).is_none(),
            None => self.rest.insert(value),
        }
    }

    pub(crate) fn contains(&self, value: T) -> bool {
        self.first.contains(&Some(value)) || self.rest.contains(&value)
    }
}

impl<T: Copy + Eq + Hash> FromIterator<T> for Seen<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        let mut seen = Seen::new();
        for value in values {
            seen.insert(value);
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_beyond_the_inline_part() {
        let mut seen = Seen::new();
        assert!((0..20).all(|n| !seen.contains(n) && seen.insert(n)));
        assert!((0..20).all(|n| seen.contains(n) && !seen.insert(n)));
    }
}
