//! Reads fields.

use std::collections::HashSet;
use std::marker::PhantomData;

use jiff::Timestamp;
use kontiki_api::field::Path;
use kontiki_json::Value;

use crate::NAMES;
use crate::trail::Trail;
use crate::types::{Enum, IntOrString, List, Map, Quantity, Text, Time};

/// A field of the type `T` in an object, which may or may not be set. The fields of a struct that
/// is not set are not set either, so a chain of calls needs no checks.
pub struct Field<'a, T: ?Sized> {
    /// Never null.
    value: Option<&'a Value>,
    trail: Trail<'a>,
    ty: PhantomData<T>,
}

fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(fields), Value::Object(others)) if fields.is_same_as(others) => true,
        (Value::Object(fields), Value::Object(others)) => {
            fields.iter().all(|(key, value)| is_same(value, &b[key]))
                && others
                    .iter()
                    .all(|(key, value)| value.is_null() || fields.contains_key(key))
        }
        _ => a == b,
    }
}

impl<T: ?Sized> Clone for Field<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: ?Sized> Copy for Field<'_, T> {}

impl<'a, T: ?Sized> Field<'a, T> {
    #[inline]
    fn new(value: Option<&'a Value>, trail: Trail<'a>) -> Self {
        Field {
            value: match value {
                Some(Value::Null) => None,
                other => other,
            },
            trail,
            ty: PhantomData,
        }
    }

    /// A value with the empty path.
    #[inline]
    pub fn root(value: &'a Value) -> Self {
        Field::new(Some(value), Trail::default())
    }

    /// A value that may be missing, such as the old object of a write.
    pub fn or_unset(value: Option<&'a Value>) -> Self {
        Field::new(value, Trail::default())
    }

    /// A field that is not set, such as the old object of a create.
    pub fn unset() -> Self {
        Field::new(None, Trail::default())
    }

    #[inline]
    pub(crate) fn child<U: ?Sized>(&self, id: u32) -> Field<'a, U> {
        let value = match self.value {
            Some(Value::Object(fields)) => fields.get(NAMES[id as usize]),
            _ => None,
        };
        Field::new(value, self.trail.field(id))
    }

    /// The same value as another type with the same fields, as for an ephemeral container that is
    /// validated as a container. The compiler does not check this.
    #[inline]
    pub fn cast<U: ?Sized>(&self) -> Field<'a, U> {
        Field::new(self.value, self.trail)
    }

    /// The value, unless it is missing or null.
    #[inline]
    pub fn json(&self) -> Option<&'a Value> {
        self.value
    }

    /// A copy of the value; null if it is not set.
    pub fn to_json(&self) -> Value {
        self.value.cloned().unwrap_or_default()
    }

    /// Whether there is a value, be it empty. This is `!= nil` for a pointer in Go.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.value.is_some()
    }

    /// The field, if it is set.
    #[inline]
    pub fn present(self) -> Option<Self> {
        self.value.map(|_| self)
    }

    /// Whether two fields have the same value. Missing and empty values are the same, and so are
    /// missing and null fields within them, which can be stored in either way.
    pub fn equals(&self, other: Field<'_, T>) -> bool {
        let has_content = |value: &&Value| match value {
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::String(text) => !text.is_empty(),
            _ => true,
        };
        let [a, b] = [self.value, other.value].map(|value| value.filter(has_content));
        is_same(a.unwrap_or(&Value::Null), b.unwrap_or(&Value::Null))
    }

    /// The path in error messages, as in `spec.containers[0].image`.
    pub fn error_path(&self) -> Path {
        self.trail.to_path(&NAMES)
    }

    /// The same value with the path of another field, where upstream reports its errors there.
    pub fn reported_as<U: ?Sized>(&self, other: Field<'a, U>) -> Self {
        Field::new(self.value, other.trail)
    }

    /// The same value with a path that upstream reports although no field has it.
    pub fn reported_at(&self, path: &'a Path) -> Self {
        Field::new(self.value, Trail::starting_at(path))
    }
}

impl<'a, T: Text + ?Sized> Field<'a, T> {
    /// The text, or empty.
    #[inline]
    pub fn get(&self) -> &'a str {
        self.opt().unwrap_or_default()
    }

    /// The text, if it is set.
    #[inline]
    pub fn opt(&self) -> Option<&'a str> {
        self.value?.as_str()
    }

    /// Whether the text is missing or empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.get().is_empty()
    }
}

impl<E: Enum> Field<'_, E> {
    /// The constant; `None` for other text.
    #[inline]
    pub fn variant(&self) -> Option<E> {
        E::parse(self.get())
    }

    /// Whether the field holds this constant.
    #[inline]
    pub fn is(&self, constant: E) -> bool {
        self.get() == constant.as_str()
    }
}

impl Field<'_, i64> {
    /// The number, or 0.
    pub fn get(&self) -> i64 {
        self.opt().unwrap_or_default()
    }

    /// The number, if it is set.
    pub fn opt(&self) -> Option<i64> {
        self.value?.as_i64()
    }
}

impl Field<'_, bool> {
    /// Whether the field is `true`.
    pub fn get(&self) -> bool {
        self.opt().unwrap_or_default()
    }

    /// The value, if it is set.
    pub fn opt(&self) -> Option<bool> {
        self.value?.as_bool()
    }
}

impl Field<'_, Quantity> {
    /// The quantity, or 0.
    pub fn get(&self) -> Quantity {
        self.opt().unwrap_or(Quantity::ZERO)
    }

    /// The quantity, if it is set.
    pub fn opt(&self) -> Option<Quantity> {
        match self.value? {
            Value::String(text) => text.parse().ok(),
            number => number.to_string().parse().ok(),
        }
    }
}

impl Field<'_, Time> {
    /// The time, if it is set.
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.opt()?.parse().ok()
    }
}

impl<'a> Field<'a, IntOrString> {
    /// The field as a number, if it is one. A missing value is 0, as in Go.
    pub fn as_int(&self) -> Option<Field<'a, i64>> {
        self.as_text().is_none().then(|| self.cast())
    }

    /// The field as text, if it is that.
    pub fn as_text(&self) -> Option<Field<'a, str>> {
        self.value?.is_string().then(|| self.cast())
    }
}

impl<'a, T: ?Sized> Field<'a, List<T>> {
    /// The items as JSON.
    pub fn items(&self) -> &'a [Value] {
        match self.value {
            Some(Value::Array(items)) => items,
            _ => &[],
        }
    }

    /// The items.
    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = Field<'a, T>> + ExactSizeIterator + Clone + use<'a, T>
    {
        let list = *self;
        (0..self.len()).map(move |index| list.item(index))
    }

    /// An item, which is not set if the list is shorter.
    pub fn item(&self, index: usize) -> Field<'a, T> {
        kontiki_cost::step();
        Field::new(self.items().get(index), self.trail.index(index))
    }

    /// The first item for which `is_wanted` holds; not set if there is none.
    pub fn find(&self, mut is_wanted: impl FnMut(Field<'a, T>) -> bool) -> Field<'a, T> {
        let found = self.iter().find(|item| is_wanted(*item));
        found.unwrap_or_else(Field::unset)
    }

    /// The only item; `None` if there are none or several.
    pub fn single(&self) -> Option<Field<'a, T>> {
        (self.len() == 1).then(|| self.item(0))
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.items().len()
    }

    /// Whether the list is missing or empty.
    pub fn is_empty(&self) -> bool {
        self.items().is_empty()
    }
}

impl<'a, T: Text + ?Sized> Field<'a, List<T>> {
    /// The texts of the items.
    pub fn texts(&self) -> impl Iterator<Item = &'a str> + Clone + use<'a, T> {
        self.items().iter().map(|v| v.as_str().unwrap_or_default())
    }

    /// Copies of the texts.
    pub fn to_strings(&self) -> Vec<String> {
        self.texts().map(str::to_owned).collect()
    }

    /// The texts that `other` lacks. The time is linear in the lengths of the lists.
    pub fn texts_not_in(&self, other: Field<'_, List<T>>) -> Vec<&'a str> {
        let known: HashSet<&str> = other.texts().collect();
        self.texts().filter(|text| !known.contains(text)).collect()
    }

    /// Whether an item has this text.
    pub fn contains(&self, text: &str) -> bool {
        self.texts().any(|item| item == text)
    }
}

impl<'a, T: ?Sized> Field<'a, Map<T>> {
    fn entries(&self) -> Option<&'a kontiki_json::Map> {
        self.value?.as_object()
    }

    /// The keys in ascending order, with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, Field<'a, T>)> + use<'a, T> {
        let trail = self.trail;
        let entries = self.entries().into_iter().flatten();
        entries.map(move |(key, value)| {
            kontiki_cost::step();
            (key.as_str(), Field::new(Some(value), trail.key(key)))
        })
    }

    /// The keys in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &'a str> + use<'a, T> {
        self.iter().map(|(key, _)| key)
    }

    /// The value of a key, which is not set if the map lacks the key.
    pub fn entry(&self, key: &'a str) -> Field<'a, T> {
        Field::new(self.entries().and_then(|e| e.get(key)), self.trail.key(key))
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.entries().map_or(0, kontiki_json::Map::len)
    }

    /// Whether the map is missing or empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::batch_v1::CronJob;
    use crate::core_v1::{Pod, Protocol};

    #[test]
    fn missing_null_and_mistyped_fields_have_zero_values() {
        for object in [
            json!({}),
            json!({"spec": null}),
            json!({"spec": 1}),
            json!({"spec": {"nodeName": 1, "containers": {}, "nodeSelector": [], "priority": "1"}}),
        ] {
            let spec = Pod::of(&object).spec();
            assert_eq!((spec.node_name().get(), spec.priority().opt()), ("", None));
            assert!(spec.containers().is_empty() && spec.node_selector().is_empty());
        }
    }

    #[test]
    fn paths_have_names_indexes_and_keys() {
        let object = json!({"spec": {"containers": [{}, {
            "resources": {"limits": {"cpu": "500m"}}, "ports": [{"protocol": "UDP"}]}]}});
        let container = Pod::of(&object).spec().containers().item(1);
        let (_, cpu) = container
            .resources()
            .limits()
            .iter()
            .next()
            .expect("a limit");
        assert_eq!(cpu.get().millis(), 500);
        let path = "spec.containers[1].resources.limits[cpu]";
        assert_eq!(cpu.error_path().as_str(), path);
        let other = Path::new("other");
        let protocol = container.reported_at(&other).ports().item(0).protocol();
        assert_eq!(protocol.variant().map(Enum::as_str), Some("UDP"));
        assert!(protocol.is(Protocol::UDP));
        assert_eq!(protocol.error_path().as_str(), "other.ports[0].protocol");
    }

    #[test]
    fn the_deepest_field_has_a_path() {
        let job = Field::<CronJob>::unset().spec().job_template().spec();
        let affinity = job.template().spec().affinity().pod_affinity();
        let terms = affinity.preferred_during_scheduling_ignored_during_execution();
        let selector = terms.item(0).pod_affinity_term().label_selector();
        let value = selector.match_expressions().item(0).values().item(2);
        assert!(value.error_path().as_str().ends_with("[0].values[2]"));
    }

    #[test]
    fn null_fields_equal_missing_ones() {
        let equals = |a, b| Pod::of(&a).equals(Pod::of(&b));
        assert!(equals(
            json!({"a": [{"b": null}]}),
            json!({"a": [{}], "c": null})
        ));
        assert!(!equals(json!({"a": [{}]}), json!({"a": [{"b": false}]})));
        assert!(!equals(json!({"a": [{"b": {}}]}), json!({"a": [{}]})));
    }
}
