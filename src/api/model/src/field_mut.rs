//! Changes fields.

use std::marker::PhantomData;

use kontiki_json::Value;

use crate::NAMES;
use crate::field::Field;
use crate::trail::Trail;
use crate::types::{Enum, List, Map, Time};

/// A field of the type `T` that can be changed. Only setting a value creates the structs on the
/// way to it.
///
/// A field borrows the one that it was reached from, so `let` keeps one step, and not a chain.
pub struct FieldMut<'a, T: ?Sized> {
    /// A value that exists.
    anchor: &'a mut Value,
    /// The fields from `anchor` to this one.
    trail: Trail<'static>,
    ty: PhantomData<T>,
}

fn object_of(value: &mut Value) -> &mut kontiki_json::Map {
    kontiki_api::object::map_mut(value, &[])
}

fn find<'a>(anchor: &'a mut Value, steps: &[u32]) -> Option<&'a mut Value> {
    let step = |value: &'a mut Value, id: &u32| value.get_mut(NAMES[*id as usize]);
    steps.iter().try_fold(anchor, step).filter(|v| !v.is_null())
}

/// The value at the end of the steps; null if it has been missing.
fn create<'a>(anchor: &'a mut Value, steps: &[u32]) -> &'a mut Value {
    steps.iter().fold(anchor, |value, id| {
        let entry = object_of(value).entry(NAMES[*id as usize]);
        entry.or_insert(Value::Null)
    })
}

impl<'a, T: ?Sized> FieldMut<'a, T> {
    /// A value to change.
    #[inline]
    pub fn root(anchor: &'a mut Value) -> Self {
        FieldMut {
            anchor,
            trail: Trail::default(),
            ty: PhantomData,
        }
    }

    #[inline]
    pub(crate) fn child<U: ?Sized>(&mut self, id: u32) -> FieldMut<'_, U> {
        FieldMut {
            anchor: self.anchor,
            trail: self.trail.field(id),
            ty: PhantomData,
        }
    }

    /// Like [`Field::cast`]. With the same type, it lends the field to a function.
    #[inline]
    pub fn cast<U: ?Sized>(&mut self) -> FieldMut<'_, U> {
        FieldMut {
            anchor: self.anchor,
            trail: self.trail,
            ty: PhantomData,
        }
    }

    /// The field for reading. Its path is of no use for errors.
    pub fn read(&self) -> Field<'_, T> {
        let steps = self.trail.steps().iter();
        steps.fold(Field::root(self.anchor), |field, id| field.child(*id))
    }

    /// The field, if it is set.
    pub fn present(self) -> Option<Self> {
        find(self.anchor, self.trail.steps()).map(FieldMut::root)
    }

    /// The struct or map, which becomes an empty one if it is not set.
    pub fn ensure(self) -> Self {
        let value = create(self.anchor, self.trail.steps());
        object_of(value);
        FieldMut::root(value)
    }

    /// Replaces the value. The compiler does not check its shape.
    pub fn set_json(&mut self, value: impl Into<Value>) {
        *create(self.anchor, self.trail.steps()) = value.into();
    }

    /// Like [`FieldMut::set_json`], if the field is not set.
    pub fn default_to_json(&mut self, value: impl Into<Value>) {
        if !self.read().is_set() {
            self.set_json(value);
        }
    }

    /// Removes the field from its struct, and returns its value.
    ///
    /// # Panics
    /// If `self` comes from `of_mut`, `present`, `ensure` or a list, and not from a field's method.
    pub fn remove(&mut self) -> Option<Value> {
        let (last, steps) = self
            .trail
            .steps()
            .split_last()
            .expect("a field of a struct");
        let fields = find(self.anchor, steps)?.as_object_mut()?;
        fields.remove(NAMES[*last as usize])
    }

    /// Gives the field the value of another, or removes it if that is not set.
    pub fn copy_from(&mut self, other: Field<'_, T>) {
        match other.json() {
            Some(value) => self.set_json(value.clone()),
            None => drop(self.remove()),
        }
    }
}

/// The setters of a type, whose values are given as `$value`.
macro_rules! setters {
    (<$($generic:ident)?> $ty:ty, $value:ty, $to_json:expr) => {
        impl<$($generic: Enum)?> FieldMut<'_, $ty> {
            /// Replaces the value.
            pub fn set(&mut self, value: $value) {
                self.set_json($to_json(value));
            }

            /// Sets the value if there is none: the default of a pointer in Go.
            pub fn default_to(&mut self, value: $value) {
                self.default_to_json($to_json(value));
            }

            /// Sets the value if there is none or the zero value: the default of other fields.
            pub fn default_zero_to(&mut self, value: $value) {
                if self.read().get() == Field::<$ty>::unset().get() {
                    self.set(value);
                }
            }
        }
    };
}

setters!(<> str, &str, std::convert::identity);
setters!(<> Time, &str, std::convert::identity);
setters!(<> i64, i64, std::convert::identity);
setters!(<> bool, bool, std::convert::identity);
setters!(<E> E, E, E::as_str);

impl<'a, T: ?Sized> FieldMut<'a, List<T>> {
    /// The items, to change them.
    pub fn items(self) -> impl Iterator<Item = FieldMut<'a, T>> {
        let items = find(self.anchor, self.trail.steps()).and_then(Value::as_array_mut);
        items.into_iter().flatten().map(FieldMut::root)
    }

    /// Appends an item. The compiler does not check its shape.
    pub fn push_json(&mut self, item: impl Into<Value>) {
        match create(self.anchor, self.trail.steps()) {
            Value::Array(items) => items.push(item.into()),
            other => *other = vec![item.into()].into(),
        }
    }

    /// Keeps the items for which `is_kept` is true.
    pub fn retain(&mut self, mut is_kept: impl FnMut(Field<'_, T>) -> bool) {
        if let Some(Value::Array(items)) = find(self.anchor, self.trail.steps()) {
            items.retain(|item| is_kept(Field::root(item)));
        }
    }
}

impl<'a, T: ?Sized> FieldMut<'a, Map<T>> {
    /// The keys with their values, to change these.
    pub fn entries(self) -> impl Iterator<Item = (&'a str, FieldMut<'a, T>)> {
        let entries = find(self.anchor, self.trail.steps()).and_then(Value::as_object_mut);
        let entries = entries.into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), FieldMut::root(value)))
    }

    /// Sets the value of a key. The compiler does not check its shape.
    pub fn insert(&mut self, key: &str, value: impl Into<Value>) {
        object_of(create(self.anchor, self.trail.steps())).insert(key.into(), value.into());
    }

    /// Removes a key, and returns its value.
    pub fn remove_key(&mut self, key: &str) -> Option<Value> {
        let entries = find(self.anchor, self.trail.steps())?.as_object_mut()?;
        entries.remove(key)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use crate::core_v1::{DNSPolicy, Pod, Protocol};

    #[test]
    fn only_setting_creates_structs() {
        let mut object = json!({"unknown": 1});
        let mut pod = Pod::of_mut(&mut object);
        assert!(pod.spec().affinity().present().is_none());
        assert_eq!(pod.spec().containers().items().count(), 0);
        pod.status().phase().remove();
        pod.metadata().labels().insert("a", "b");
        let expected = json!({"unknown": 1, "metadata": {"labels": {"a": "b"}}});
        assert_eq!(object, expected);
    }

    #[test]
    fn defaults_of_pointers_keep_zero_values() {
        let mut object = json!({"spec": {"dnsPolicy": "", "priority": 0, "hostUsers": null,
            "containers": [{"ports": [{}, {"protocol": "UDP"}]}]}});
        let mut pod = Pod::of_mut(&mut object);
        let mut spec = pod.spec();
        spec.dns_policy().default_zero_to(DNSPolicy::Default);
        spec.priority().default_to(7);
        spec.host_users().default_to(true);
        for mut container in spec.containers().items() {
            for mut port in container.ports().items() {
                port.protocol().default_zero_to(Protocol::TCP);
            }
        }
        let expected = json!({"spec": {"dnsPolicy": "Default", "priority": 0, "hostUsers": true,
            "containers": [{"ports": [{"protocol": "TCP"}, {"protocol": "UDP"}]}]}});
        assert_eq!(object, expected);
    }
}
