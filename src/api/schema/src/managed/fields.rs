//! Sets of field paths, with set operations and their JSON form `fieldsV1` in
//! `metadata.managedFields`. No I/O.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kontiki_api::field::{ERRORS_MAX, abbreviate};
use kontiki_json::{Map, Value};

use crate::cursor::SchemaCursor;
use crate::schema::SchemaType;

/// A set of paths into an object, as a tree.
///
/// The path elements (*steps*) have the form of `fieldsV1`: `f:name` for a field, `k:{…}` for the
/// list item with these keys, `v:…` for a value of a set, `i:…` for an index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// Whether the path that ends here is in the set.
    pub(super) contains_self: bool,
    /// The longer paths, by their next element. None of these sets is empty.
    pub(super) children: BTreeMap<String, FieldSet>,
    /// Further children as `fieldsV1`, which [`FieldSet::from_value_along`] has passed over.
    pub(super) passed_over: Map,
}

/// The error for a malformed `fieldsV1`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldsError {
    /// The value is not an object of objects.
    #[error("a set of fields must be an object")]
    NotAnObject,
    /// A path element has an unknown type.
    #[error("unknown path element type: {0}")]
    UnknownStep(String),
}

impl FieldSet {
    /// The set of these paths, each a list of field names.
    pub fn from_paths(paths: &[&[&str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let node = path.iter().fold(&mut set, |node, name| {
                node.children.entry(field_path_element(name)).or_default()
            });
            node.contains_self = true;
        }
        set
    }

    /// Whether the set has no paths.
    pub fn is_empty(&self) -> bool {
        !self.contains_self && !self.has_children()
    }

    fn has_children(&self) -> bool {
        !self.children.is_empty() || !self.passed_over.is_empty()
    }

    /// Parses a `fieldsV1`.
    pub fn from_value(value: Value) -> Result<Self, FieldsError> {
        kontiki_cost::step();
        let Value::Object(map) = value else {
            return Err(FieldsError::NotAnObject);
        };
        let mut set = Self::default();
        for (step, value) in map {
            if step == "." {
                set.contains_self = true;
                continue;
            }
            if !["f:", "k:", "v:", "i:"]
                .iter()
                .any(|kind| step.starts_with(kind))
            {
                return Err(FieldsError::UnknownStep(step));
            }
            let mut child = Self::from_value(value)?;
            child.contains_self |= child.children.is_empty();
            set.children.insert(with_plain_escapes(step), child);
        }
        Ok(set)
    }

    /// Parses a `fieldsV1` only along the paths of `guides`, so that the cost follows the size of a
    /// write. The result is only good for adding or subtracting these sets, and for being written.
    pub(super) fn from_value_along(
        value: Value,
        guides: &[&FieldSet],
    ) -> Result<Self, FieldsError> {
        let Value::Object(mut map) = value else {
            return Err(FieldsError::NotAnObject);
        };
        let mut children = BTreeMap::new();
        for step in guides.iter().flat_map(|guide| guide.children.keys()) {
            if let Some(value) = map.remove(step) {
                let below = Vec::from_iter(guides.iter().filter_map(|g| g.children.get(step)));
                let mut child = Self::from_value_along(value, &below)?;
                child.contains_self |= !child.has_children();
                children.insert(step.clone(), child);
            }
        }
        Ok(FieldSet {
            contains_self: map.remove(".").is_some(),
            children,
            passed_over: map,
        })
    }

    /// Writes a `fieldsV1`.
    pub fn into_value(self) -> Value {
        kontiki_cost::step();
        let needs_marker = self.contains_self && self.has_children();
        let mut map = self.passed_over;
        if needs_marker {
            map.insert(".".into(), Value::Object(Map::new()));
        }
        map.extend(
            self.children
                .into_iter()
                .map(|(step, child)| (step, child.into_value())),
        );
        Value::Object(map)
    }

    /// Adds a set below this path element, if it is not empty.
    pub(super) fn insert_child(&mut self, step: String, child: FieldSet) {
        kontiki_cost::step();
        if !child.is_empty() {
            self.children.insert(step, child);
        }
    }

    /// Adds the paths of another set.
    pub(super) fn union_with(&mut self, other: FieldSet) {
        self.contains_self |= other.contains_self;
        if self.children.is_empty() {
            self.children = other.children;
            return;
        }
        for (step, child) in other.children {
            self.children.entry(step).or_default().union_with(child);
        }
    }

    /// Removes the paths of another set, but not the paths below them.
    pub(super) fn subtract(&mut self, other: &FieldSet) {
        self.contains_self &= !other.contains_self;
        self.update_common_children(other, Self::subtract);
    }

    /// Removes the paths of another set, and all paths below them.
    pub(super) fn subtract_subtrees(&mut self, other: &FieldSet) {
        if other.contains_self {
            *self = Self::default();
        } else {
            self.update_common_children(other, Self::subtract_subtrees);
        }
    }

    fn update_common_children(&mut self, other: &FieldSet, change: fn(&mut FieldSet, &FieldSet)) {
        kontiki_cost::step();
        // The smaller set is walked: an object can have many managers, and a write many changes.
        if self.children.len() < other.children.len() {
            self.children.retain(|step, child| {
                let Some(other_child) = other.children.get(step) else {
                    return true;
                };
                change(child, other_child);
                !child.is_empty()
            });
            return;
        }
        for (step, other_child) in &other.children {
            if let Some(child) = self.children.get_mut(step) {
                change(child, other_child);
                if child.is_empty() {
                    self.children.remove(step);
                }
            }
        }
    }

    /// The paths that are in both sets.
    pub(super) fn intersection(&self, other: &FieldSet) -> FieldSet {
        kontiki_cost::step();
        let mut common = FieldSet {
            contains_self: self.contains_self && other.contains_self,
            ..Self::default()
        };
        for (step, child) in &self.children {
            if let Some(other_child) = other.children.get(step) {
                common.insert_child(step.clone(), child.intersection(other_child));
            }
        }
        common
    }

    /// Whether the other set has all paths of this one.
    pub(super) fn is_subset(&self, other: &FieldSet) -> bool {
        (!self.contains_self || other.contains_self)
            && self
                .children
                .iter()
                .all(|(step, child)| other.children.get(step).is_some_and(|t| child.is_subset(t)))
    }

    /// Adds the declared properties that are ancestors of each path, such as `spec` for
    /// `spec.replicas`.
    pub(super) fn with_declared_ancestors(mut self, cursor: Option<SchemaCursor<'_>>) -> FieldSet {
        let children = std::mem::take(&mut self.children);
        for (step, child) in children {
            // `field` also finds the values of a map, which are not declared properties.
            let (declared, below) = match step.strip_prefix("f:") {
                Some(name) => (
                    cursor.and_then(|s| s.declared_property(name)).is_some(),
                    cursor.and_then(|s| s.field(name)),
                ),
                None => (false, cursor.and_then(SchemaCursor::items)),
            };
            let mut child = child.with_declared_ancestors(below);
            child.contains_self |= declared;
            self.children.insert(step, child);
        }
        self
    }

    /// Replaces the paths into an atomic list or object by its own. There are such paths after a
    /// CustomResourceDefinition has made it atomic.
    pub(super) fn collapse_atomic(&mut self, cursor: SchemaCursor<'_>) {
        for (step, child) in self.children.iter_mut().filter(|(_, c)| c.has_children()) {
            let below = match step.strip_prefix("f:") {
                Some(name) => cursor.field(name),
                None => cursor.items(),
            };
            match below.filter(|below| below.ty() != SchemaType::Any) {
                Some(below) if below.is_granular() => child.collapse_atomic(below),
                Some(_) => *child = FieldSet::from_paths(&[&[]]),
                None => {}
            }
        }
    }

    /// The first [`ERRORS_MAX`] paths, formatted as in conflict messages, parents first.
    pub fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect_paths("", &mut paths);
        paths
    }

    fn collect_paths(&self, prefix: &str, paths: &mut Vec<String>) {
        kontiki_cost::step();
        let path_to = |step: &str| format!("{prefix}{}", format_step(step));
        paths.extend(
            self.children
                .iter()
                .filter(|(_, c)| c.contains_self)
                .take(ERRORS_MAX - paths.len())
                .map(|(step, _)| path_to(step)),
        );
        for (step, child) in self.children.iter().filter(|(_, c)| !c.children.is_empty()) {
            child.collect_paths(&path_to(step), paths);
        }
    }
}

/// Go escapes `<`, `>` and `&` in the JSON of a path element. Elements are compared as text.
fn with_plain_escapes(step: String) -> String {
    match step.split_at_checked(2) {
        Some((kind @ ("k:" | "v:"), json)) if json.contains("\\u") => {
            let plain = json.parse::<Value>().map(|value| format!("{kind}{value}"));
            plain.unwrap_or(step)
        }
        _ => step,
    }
}

/// The path element of a field. It avoids formatting macros, because it runs for every field of
/// every write.
pub(super) fn field_path_element(name: &str) -> String {
    ["f:", name].concat()
}

/// Formats a path element as in conflict messages: `.name`, `[name="c"]`, `[="value"]`, `[0]`. A
/// long one is abbreviated, because the paths of all fields below it repeat it.
pub(super) fn format_step(step: &str) -> String {
    const BYTES_MAX: usize = 512;
    let (kind, rest) = step.split_at(step.len().min(2));
    let text = match kind {
        "f:" => format!(".{rest}"),
        "k:" => {
            let keys: Map = serde_json::from_str(rest).unwrap_or_default();
            let mut text = String::from("[");
            for (i, (name, value)) in keys.iter().enumerate() {
                let comma = if i > 0 { "," } else { "" };
                let _ = write!(text, "{comma}{name}={value}");
            }
            text + "]"
        }
        "v:" => format!("[={rest}]"),
        _ => format!("[{rest}]"),
    };
    abbreviate(&text, BYTES_MAX).into_owned()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use proptest::prelude::*;

    use super::*;

    fn set(value: Value) -> FieldSet {
        FieldSet::from_value(value).unwrap()
    }

    #[test]
    fn fields_v1_round_trips() {
        let value = json!({
            "f:metadata": {"f:labels": {".": {}, "f:a": {}}, "f:finalizers": {"v:\"x\"": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}}}, "f:replicas": {}},
        });
        let fields = set(value.clone());
        let paths = [
            ".metadata.labels",
            ".metadata.finalizers[=\"x\"]",
            ".metadata.labels.a",
            ".spec.replicas",
            ".spec.containers[name=\"c\"]",
            ".spec.containers[name=\"c\"].image",
        ];
        assert_eq!(fields.paths(), paths);
        assert_eq!(fields.into_value(), value);
        assert_eq!(
            FieldSet::from_value(json!([])),
            Err(FieldsError::NotAnObject)
        );
        assert_eq!(
            FieldSet::from_value(json!({"x": {}})),
            Err(FieldsError::UnknownStep("x".into()))
        );
    }

    #[test]
    fn paths_and_subtrees_are_subtracted() {
        let all = set(json!({"f:a": {".": {}, "f:b": {}, "f:c": {}}}));
        let mut some = all.clone();
        some.subtract(&set(json!({"f:a": {}})));
        assert_eq!(some, set(json!({"f:a": {"f:b": {}, "f:c": {}}})));
        let mut none = all.clone();
        none.subtract_subtrees(&set(json!({"f:a": {}})));
        assert!(none.is_empty());
        assert_eq!(
            FieldSet::from_paths(&[&["a", "b"]]),
            set(json!({"f:a": {"f:b": {}}}))
        );
    }

    fn sets() -> impl Strategy<Value = FieldSet> {
        prop::collection::vec(prop::collection::vec("[a-c]", 1..4), 0..8).prop_map(|paths| {
            let mut set = FieldSet::default();
            for path in paths {
                path.iter()
                    .fold(&mut set, |at, n| {
                        at.children.entry(format!("f:{n}")).or_default()
                    })
                    .contains_self = true;
            }
            set
        })
    }

    proptest! {
        #[test]
        fn sets_obey_the_laws_of_sets(a in sets(), b in sets()) {
            let mut union = a.clone();
            union.union_with(b.clone());
            prop_assert!(a.is_subset(&union) && b.is_subset(&union));
            let mut only_a = a.clone();
            only_a.subtract(&b);
            prop_assert!(only_a.intersection(&b).is_empty());
            let mut again = only_a;
            again.union_with(a.intersection(&b));
            prop_assert_eq!(&again, &a);
            prop_assert_eq!(FieldSet::from_value(a.clone().into_value()).unwrap(), a);
        }
    }
}
