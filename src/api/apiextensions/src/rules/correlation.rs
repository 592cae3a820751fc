//! Pairs the values of an updated custom resource with their old values, for `oldSelf` and for
//! ratcheting of CEL validation rules. No I/O.

use std::cell::OnceCell;

use kontiki_json::Value;

use crate::structural::correlation::{OldItems, is_unchanged};
use crate::structural::node::StructuralNode;

/// A new value with its old value.
#[derive(Debug)]
pub(super) struct NewAndOldValue<'a> {
    node: &'a StructuralNode,
    new: &'a Value,
    old: &'a Value,
    is_equal: OnceCell<bool>,
}

impl<'a> NewAndOldValue<'a> {
    pub(super) fn new(
        node: &'a StructuralNode,
        new: &'a Value,
        old: &'a Value,
    ) -> NewAndOldValue<'a> {
        let is_equal = OnceCell::new();
        NewAndOldValue {
            node,
            new,
            old,
            is_equal,
        }
    }

    pub(super) fn old(&self) -> &'a Value {
        self.old
    }

    /// The pair of a field, if the old object has it.
    pub(super) fn field(&self, name: &str, new: &'a Value) -> Option<NewAndOldValue<'a>> {
        Some(NewAndOldValue::new(
            self.node.field(name)?,
            new,
            self.old.get(name)?,
        ))
    }

    /// Pairs each item of a list of type `map` with the old item that has its keys.
    pub(super) fn items(&self) -> impl Fn(&'a Value) -> Option<NewAndOldValue<'a>> {
        let old = OldItems::new(self.node, self.old);
        let node = self.node.items.as_deref();
        move |new| Some(NewAndOldValue::new(node?, new, old.find(new)?))
    }

    /// Whether at most the order of lists of type `map` has changed. The result is cached.
    pub(super) fn is_unchanged(&self) -> bool {
        let compare = || self.new == self.old || is_unchanged(self.node, self.new, self.old);
        *self.is_equal.get_or_init(compare)
    }
}

/// The old/new pair of a value, or else the pair of its nearest ancestor that has one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Correlation<'a, 'c> {
    pub(super) pair: Option<&'c NewAndOldValue<'a>>,
    pub(super) ancestor_pair: Option<&'c NewAndOldValue<'a>>,
}

impl<'a, 'c> Correlation<'a, 'c> {
    /// The correlation of a direct child value.
    pub(super) fn child(&self, own: Option<&'c NewAndOldValue<'a>>) -> Correlation<'a, 'c> {
        Correlation {
            pair: own,
            ancestor_pair: self.pair.or(self.ancestor_pair),
        }
    }

    /// Whether the update left the value unchanged.
    pub(super) fn is_unchanged(&self) -> bool {
        (self.pair.or(self.ancestor_pair)).is_some_and(NewAndOldValue::is_unchanged)
    }
}
