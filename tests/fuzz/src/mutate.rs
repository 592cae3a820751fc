//! Mutations that libFuzzer lacks. Changing single bytes rarely turns one valid object into
//! another, and rarely nests anything deeply.

use kontiki_api::catalogue;
use kontiki_api::object::text;
use kontiki_json::{Map, Value, json};
use kontiki_schema::{Property, Schema, SchemaType, Schemas};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};

use crate::input::{SEPARATOR, document, split};

/// How deeply generated values nest.
const GENERATED_DEPTH_MAX: usize = 5;

#[rustfmt::skip]
const TEXTS: &[&str] = &[
    "", " ", "a", "a.b", "a/b", "example.com/a", "*", "*.a", "/", "/a/../b", "..", "-", "é", "aé",
    "0", "-1", "50%", "999999999999%", "1Gi", "9Ei", "-9Ei", "1e64", "1n", "1h", "9999999999h",
    "10.96.0.1", "10.0.0.0/8", "0.0.0.0/0", "::", "fd00::/8", "None", "0-3,5", "https://a:1/b",
    "2026-01-01T00:00:00Z", "0000-01-01T00:00:00Z", "9999-12-30T00:00:00Z", "YQ==", "cpu", "memory",
    "self == oldSelf", "object.spec", ".spec.a", "$patch", "$retainKeys", "delete", "replace",
    "$serde_json::private::RawValue",
];
#[rustfmt::skip]
const INTEGERS: &[i64] = &[
    0, 1, 1, 2, 80, -1, 65_535, 65_536, i32::MAX as i64, i32::MIN as i64, i64::MAX, i64::MIN,
];

/// Repeats a short slice many times, as in `((((…`.
pub fn repeat_slice(input: &[u8], size_max: usize, random: &mut SmallRng) -> Option<Vec<u8>> {
    let start = (0..input.len()).choose(random)?;
    let slice = &input[start..input.len().min(start + random.random_range(1..=12))];
    let count = random.random_range(0..=size_max.checked_sub(input.len())? / slice.len());
    Some([&input[..start], &slice.repeat(count), &input[start..]].concat())
}

/// Changes a value in one of the input's JSON documents; `None` if it has none. Where the first
/// document has a built-in kind, new fields come from its schema.
pub fn documents(input: &[u8], random: &mut SmallRng) -> Option<Vec<u8>> {
    let (first, second) = split(input);
    let mut documents = [document(first)?, document(second).unwrap_or(json!({}))];
    if builtin_schema(&documents[0]).is_some() && random.random_bool(0.02) {
        let resource = catalogue::all().choose(random)?;
        let (api_version, kind) = (resource.api_version(), resource.kind);
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}});
        documents = [object, json!({})];
    }
    let originals = documents.clone();
    let mut mutator = Mutator {
        random,
        known_texts: Vec::new(),
        known_values: Vec::new(),
    };
    originals.iter().for_each(|value| mutator.learn(value));
    let changed = &mut documents[usize::from(mutator.random.random_bool(0.4))];
    mutator.mutate(changed, builtin_schema(&originals[0]));
    let texts = documents.map(|document| document.to_string().into_bytes());
    Some(texts.join(SEPARATOR))
}

fn builtin_schema(object: &Value) -> Option<&'static Schema> {
    let kind = catalogue::by_api_version(text(object, &["apiVersion"]), text(object, &["kind"]))?;
    Schemas::builtin().get(kind.group, kind.version, kind.kind)
}

struct Mutator<'a> {
    random: &'a mut SmallRng,
    /// The keys and strings of the input, so that names can refer to each other.
    known_texts: Vec<&'a str>,
    known_values: Vec<&'a Value>,
}

impl<'a> Mutator<'a> {
    fn learn(&mut self, value: &'a Value) {
        self.known_values.push(value);
        match value {
            Value::String(text) => self.known_texts.push(text),
            Value::Array(items) => items.iter().for_each(|item| self.learn(item)),
            Value::Object(fields) => {
                self.known_texts.extend(fields.keys().map(String::as_str));
                fields.values().for_each(|value| self.learn(value));
            }
            _ => {}
        }
    }

    fn mutate(&mut self, value: &mut Value, schema: Option<&Schema>) {
        // Out of ten changes of a list or an object, most go to one of its parts.
        match (value, self.random.random_range(0..10)) {
            (Value::Object(fields), 0..7) if !fields.is_empty() => {
                let is_part = |(key, _): &(&String, _)| !["apiVersion", "kind"].contains(&&key[..]);
                if let Some((key, field)) = fields.iter_mut().filter(is_part).choose(self.random) {
                    self.mutate(field, schema.and_then(|schema| schema.field(key)));
                }
            }
            (Value::Object(fields), 7) if !fields.is_empty() => {
                let key = fields.keys().choose(self.random).cloned();
                fields.remove(&key.unwrap_or_default());
            }
            (Value::Object(fields), _) => self.add_field(fields, schema, 0),
            (Value::Array(items), choice) => {
                let item_schema = schema.and_then(|schema| schema.items.as_deref());
                match ((0..items.len()).choose(self.random), choice) {
                    (Some(index), 0..7) => self.mutate(&mut items[index], item_schema),
                    (Some(index), 7) => drop(items.remove(index)),
                    (Some(index), 8) => items.push(items[index].clone()),
                    _ => items.push(self.generate(item_schema, 0)),
                }
            }
            (value, _) => *value = self.generate(schema, 0),
        }
    }

    fn add_field(&mut self, fields: &mut Map, schema: Option<&Schema>, depth: usize) {
        let property = schema.and_then(|schema| schema.properties.choose(self.random));
        let (key, value) = match property.filter(|_| self.random.random_bool(0.95)) {
            Some(property) => (property.name.to_string(), self.property(property, depth)),
            None => {
                let values = schema.and_then(|schema| schema.additional_properties.as_deref());
                (self.text(), self.generate(values, depth))
            }
        };
        fields.insert(key, value);
    }

    fn property(&mut self, property: &Property, depth: usize) -> Value {
        match property.enum_values.choose(self.random) {
            Some(value) => value.as_ref().into(),
            None => self.generate(Some(&property.schema), depth),
        }
    }

    fn generate(&mut self, schema: Option<&Schema>, depth: usize) -> Value {
        use SchemaType::*;
        if depth > GENERATED_DEPTH_MAX || self.random.random_bool(0.03) {
            return Value::Null;
        }
        let any = [Map, Array, String, String, Int64, Number, Boolean, Json];
        let any = any[self.random.random_range(0..any.len())];
        let is_typed = |ty: &SchemaType| !matches!(ty, Any | Json | JsonSchemaUnion | RawObject);
        match schema.map(|s| s.ty).filter(is_typed).unwrap_or(any) {
            Struct | Map => {
                let mut fields = kontiki_json::Map::new();
                self.add_field(&mut fields, schema, depth + 1);
                for property in schema.iter().flat_map(|schema| &schema.properties) {
                    if property.index_in_required_list.is_some() {
                        let value = self.property(property, depth + 1);
                        fields.insert(property.name.to_string(), value);
                    }
                }
                fields.into()
            }
            Array => json!([self.generate(schema.and_then(|s| s.items.as_deref()), depth + 1)]),
            Boolean => self.random.random::<bool>().into(),
            Number => f64::from_bits(self.random.random()).into(),
            IntOrString if self.random.random() => self.text().into(),
            Int32 | Int64 | IntOrString => INTEGERS.choose(self.random).copied().into(),
            Quantity => self.valid_text(|text| text.parse::<kontiki_api::Quantity>().is_ok()),
            Time | MicroTime => self.valid_text(|text| text.ends_with('Z')),
            Bytes => self.valid_text(|text| text.ends_with('=')),
            String => self.text().into(),
            Any | Json | JsonSchemaUnion | RawObject => {
                let known = self.known_values.choose(self.random);
                known.map_or(Value::Null, |value| (*value).clone())
            }
        }
    }

    fn text(&mut self) -> String {
        let texts = if self.random.random() {
            TEXTS
        } else {
            &self.known_texts
        };
        texts.choose(self.random).copied().unwrap_or("").to_owned()
    }

    fn valid_text(&mut self, is_valid: impl Fn(&str) -> bool) -> Value {
        let texts = TEXTS.iter().copied().filter(|text| is_valid(text));
        texts.choose(self.random).into()
    }
}
