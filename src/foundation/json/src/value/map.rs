//! [`Map`]: a JSON object that its clones share, and that stays text until it is read.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::{fmt, ops};

use super::Value;
use crate::encoded::{EncodedObject, Token, Tokens};
use crate::fields::{Fields, IntoIter, Iter, IterMut};

static NO_FIELDS: Fields<Value> = Fields::new();

/// The fields of a JSON object, sorted by name.
///
/// A method that takes `&mut self` makes the object its own, and drops its text, even if it changes
/// nothing. Those that take a name do so only if the field exists.
#[derive(Clone, Default)]
pub struct Map(Option<Arc<Node>>);

enum Node {
    Decoded(Fields<Value>),
    /// The fields are decoded by the first reader.
    Encoded(EncodedObject, OnceLock<Fields<Value>>),
}

fn decode_fields(object: &EncodedObject) -> Fields<Value> {
    let (mut tokens, mut fields) = (object.tokens(), Fields::new());
    while let Some(Token::String(name)) = tokens.next()
        && let Some(value) = decode_value(&mut tokens)
    {
        fields.insert(name, value);
    }
    fields
}

/// The next value; `None` at the end of a list.
fn decode_value(tokens: &mut Tokens<'_>) -> Option<Value> {
    Some(match tokens.next()? {
        Token::Null => Value::Null,
        Token::Bool(value) => Value::Bool(value),
        Token::Number(number) => Value::Number(number),
        Token::String(text) => Value::String(text),
        Token::Object(object) => Value::Object(object.map_or_else(Map::new, Map::encoded)),
        Token::ListStart => Value::Array(std::iter::from_fn(|| decode_value(tokens)).collect()),
        Token::ListEnd => return None,
    })
}

impl Map {
    /// An empty object, which needs no allocation.
    pub const fn new() -> Map {
        Map(None)
    }

    pub(super) fn encoded(object: EncodedObject) -> Map {
        Map(Some(Arc::new(Node::Encoded(object, OnceLock::new()))))
    }

    #[inline]
    fn fields(&self) -> &Fields<Value> {
        match self.0.as_deref() {
            None => &NO_FIELDS,
            Some(Node::Decoded(fields)) => fields,
            Some(Node::Encoded(object, fields)) => fields.get_or_init(|| decode_fields(object)),
        }
    }

    fn fields_mut(&mut self) -> &mut Fields<Value> {
        // No weak reference is ever made, so nothing else can get at a node with a count of one.
        let is_own =
            |node: &Arc<Node>| Arc::strong_count(node) == 1 && matches!(**node, Node::Decoded(_));
        if !self.0.as_ref().is_some_and(is_own) {
            let fields = std::mem::take(self).into_fields();
            self.0 = Some(Arc::new(Node::Decoded(fields)));
        }
        match self.0.as_mut().and_then(Arc::get_mut) {
            Some(Node::Decoded(fields)) => fields,
            _ => unreachable!("the node is decoded, and not shared"),
        }
    }

    fn into_fields(self) -> Fields<Value> {
        match self.0.map(Arc::try_unwrap) {
            None => Fields::new(),
            Some(Ok(Node::Decoded(fields))) => fields,
            Some(Ok(Node::Encoded(object, fields))) => fields
                .into_inner()
                .unwrap_or_else(|| decode_fields(&object)),
            // The shared node is decoded, and not a copy of it, so that both share their children.
            Some(Err(shared)) => Map(Some(shared)).fields().clone(),
        }
    }

    fn as_encoded(&self) -> Option<&EncodedObject> {
        match self.0.as_deref()? {
            Node::Encoded(object, _) => Some(object),
            Node::Decoded(_) => None,
        }
    }

    pub(super) fn text(&self) -> Option<&[u8]> {
        self.as_encoded().map(EncodedObject::text)
    }

    /// The levels of objects and lists, including this one, if the object has not changed since
    /// [`Value::from_encoded`]. It does not decode the object.
    pub fn encoded_depth(&self) -> Option<usize> {
        self.as_encoded().map(EncodedObject::depth)
    }

    /// Whether both are the same object, or have the same text. Unlike `==` it decodes nothing, and
    /// can be false for equal objects.
    pub fn is_same_as(&self, other: &Map) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
            || self.text().is_some_and(|text| Some(text) == other.text())
    }

    /// The number of fields.
    pub fn len(&self) -> usize {
        self.fields().len()
    }

    /// Whether there are no fields.
    pub fn is_empty(&self) -> bool {
        match self.text() {
            Some(text) => text[1..].trim_ascii_start() == b"}",
            None => self.fields().len() == 0,
        }
    }

    /// The value of a field.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.fields().get(name)
    }

    /// Whether the field exists.
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The value of a field, to change it.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        self.get(name)?;
        self.fields_mut().get_mut(name)
    }

    /// Sets a field, and returns its earlier value.
    pub fn insert(&mut self, name: String, value: Value) -> Option<Value> {
        self.fields_mut().insert(name, value)
    }

    /// Removes a field, and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        self.get(name)?;
        self.fields_mut().remove(name)
    }

    /// Removes all fields.
    pub fn clear(&mut self) {
        self.0 = None;
    }

    /// A field that may be missing.
    pub fn entry(&mut self, name: impl Into<String>) -> Entry<'_> {
        Entry(self.fields_mut(), name.into())
    }

    /// Keeps the fields for which `is_kept` is true. It is called in the order of the names.
    pub fn retain(&mut self, is_kept: impl FnMut(&String, &mut Value) -> bool) {
        if self.0.is_some() {
            self.fields_mut().retain(is_kept);
        }
    }

    /// The names and values.
    pub fn iter(&self) -> Iter<'_, Value> {
        self.fields().iter()
    }

    /// The names, with their values to change.
    pub fn iter_mut(&mut self) -> IterMut<'_, Value> {
        self.fields_mut().iter_mut()
    }

    /// The names.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> + ExactSizeIterator + Clone {
        self.iter().map(|(name, _)| name)
    }

    /// The values.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> + ExactSizeIterator + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The values, to change them.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }
}

/// A field of a [`Map`] that may be missing.
pub struct Entry<'a>(&'a mut Fields<Value>, String);

impl<'a> Entry<'a> {
    /// The field's value, which becomes `value` if the field is missing.
    pub fn or_insert(self, value: Value) -> &'a mut Value {
        self.or_insert_with(|| value)
    }

    /// As [`Entry::or_insert`], with a value that is only made if it is needed.
    pub fn or_insert_with(self, value: impl FnOnce() -> Value) -> &'a mut Value {
        self.0.get_or_insert_with(self.1, value)
    }

    /// As [`Entry::or_insert`], with null.
    pub fn or_default(self) -> &'a mut Value {
        self.or_insert(Value::Null)
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Map) -> bool {
        self.is_same_as(other) || self.len() == other.len() && self.iter().eq(other)
    }
}

impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|field| field.hash(state));
    }
}

impl fmt::Debug for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Value::Object(self.clone()).fmt(f)
    }
}

/// Null if there is no such field.
impl<K: AsRef<str> + ?Sized> ops::Index<&K> for Map {
    type Output = Value;

    fn index(&self, name: &K) -> &Value {
        self.get(name.as_ref()).unwrap_or_default()
    }
}

impl Extend<(String, Value)> for Map {
    fn extend<I: IntoIterator<Item = (String, Value)>>(&mut self, fields: I) {
        for (name, value) in fields {
            self.insert(name, value);
        }
    }
}

impl FromIterator<(String, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(from: I) -> Map {
        let mut fields = Fields::new();
        for (name, value) in from {
            fields.insert(name, value);
        }
        Map((fields.len() > 0).then(|| Arc::new(Node::Decoded(fields))))
    }
}

impl IntoIterator for Map {
    type Item = (String, Value);
    type IntoIter = IntoIter<Value>;

    fn into_iter(self) -> IntoIter<Value> {
        self.into_fields().into_fields()
    }
}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a String, &'a Value);
    type IntoIter = Iter<'a, Value>;

    fn into_iter(self) -> Iter<'a, Value> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Map {
    type Item = (&'a String, &'a mut Value);
    type IntoIter = IterMut<'a, Value>;

    fn into_iter(self) -> IterMut<'a, Value> {
        self.iter_mut()
    }
}
