//! [`Fields`]: values by name, sorted.

use std::collections::{BTreeMap, btree_map};
use std::{slice, vec};

/// The most fields that are kept in a list. An insertion moves the fields after it, so a list of
/// any length would let a request with its keys in reverse order take quadratic time.
const LISTED_MAX: usize = 48;

/// Nearly all objects have few fields, for which a list is smaller and faster than a tree. One of
/// the two is always empty.
#[derive(Clone)]
pub(crate) struct Fields<V> {
    few: Vec<(String, V)>,
    many: BTreeMap<String, V>,
}

impl<V> Default for Fields<V> {
    fn default() -> Self {
        Fields::new()
    }
}

impl<V> Fields<V> {
    pub(crate) const fn new() -> Self {
        Fields {
            few: Vec::new(),
            many: BTreeMap::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.few.len() + self.many.len()
    }

    /// A scan is faster than a binary search, because most names differ in their length.
    fn position(&self, name: &str) -> Option<usize> {
        self.few.iter().position(|(key, _)| key == name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&V> {
        match self.position(name) {
            Some(at) => Some(&self.few[at].1),
            None => self.many.get(name),
        }
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut V> {
        match self.position(name) {
            Some(at) => Some(&mut self.few[at].1),
            None => self.many.get_mut(name),
        }
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<V> {
        match self.position(name) {
            Some(at) => Some(self.few.remove(at).1),
            None => self.many.remove(name),
        }
    }

    pub(crate) fn get_or_insert_with(&mut self, name: String, new: impl FnOnce() -> V) -> &mut V {
        if self.few.len() == LISTED_MAX {
            self.many = std::mem::take(&mut self.few).into_iter().collect();
        }
        if !self.many.is_empty() {
            return self.many.entry(name).or_insert_with(new);
        }
        let found = self.few.binary_search_by(|field| field.0.cmp(&name));
        let at = found.unwrap_or_else(|at| {
            self.few.insert(at, (name, new()));
            at
        });
        &mut self.few[at].1
    }

    pub(crate) fn insert(&mut self, name: String, value: V) -> Option<V> {
        // Fields mostly arrive in their order.
        let has_room = self.few.len() < LISTED_MAX && self.many.is_empty();
        if has_room && self.few.last().is_none_or(|(last, _)| *last < name) {
            self.few.push((name, value));
            return None;
        }
        let mut unused = Some(value);
        let field = self.get_or_insert_with(name, || unused.take().expect("it is called once"));
        unused.map(|value| std::mem::replace(field, value))
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&String, &mut V) -> bool) {
        self.few.retain_mut(|(name, value)| is_kept(name, value));
        self.many.retain(is_kept);
    }

    pub(crate) fn iter(&self) -> Iter<'_, V> {
        Iter(self.few.iter(), self.many.iter())
    }

    pub(crate) fn iter_mut(&mut self) -> IterMut<'_, V> {
        IterMut(self.few.iter_mut(), self.many.iter_mut())
    }

    pub(crate) fn into_fields(self) -> IntoIter<V> {
        IntoIter(self.few.into_iter(), self.many.into_iter())
    }
}

/// The names and values of an object.
#[derive(Clone, Debug)]
pub struct Iter<'a, V>(slice::Iter<'a, (String, V)>, btree_map::Iter<'a, String, V>);

/// The names of an object, with their values to change.
#[derive(Debug)]
pub struct IterMut<'a, V>(
    slice::IterMut<'a, (String, V)>,
    btree_map::IterMut<'a, String, V>,
);

/// The names and values of an object, which it gives up.
#[derive(Debug)]
pub struct IntoIter<V>(vec::IntoIter<(String, V)>, btree_map::IntoIter<String, V>);

/// An iterator over the list and the tree. `$to_item` converts an item of the list.
macro_rules! iterator {
    ($name:ident $(<$a:lifetime>)?, $item:ty, $to_item:expr) => {
        impl<$($a,)? V> Iterator for $name<$($a,)? V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                self.0.next().map($to_item).or_else(|| self.1.next())
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                let len = self.0.len() + self.1.len();
                (len, Some(len))
            }
        }

        impl<$($a,)? V> DoubleEndedIterator for $name<$($a,)? V> {
            fn next_back(&mut self) -> Option<$item> {
                self.0.next_back().map($to_item).or_else(|| self.1.next_back())
            }
        }

        impl<$($a,)? V> ExactSizeIterator for $name<$($a,)? V> {}
    };
}

iterator!(Iter<'a>, (&'a String, &'a V), |field| (&field.0, &field.1));
iterator!(IterMut<'a>, (&'a String, &'a mut V), |field| (
    &field.0,
    &mut field.1
));
iterator!(IntoIter, (String, V), std::convert::identity);
