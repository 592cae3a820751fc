//! Generates values for fields from their schemas and from the pools in `values.yaml`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kontiki_json::{Map, Value, json};
use kontiki_schema::{Property, Schema, SchemaType, yaml};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use regex::Regex;
use serde::Deserialize;

/// Deeper structs get only their required fields.
const OPTIONAL_DEPTH_MAX: usize = 2;

/// Lengths at and beyond the usual limits of strings.
const BOUNDARY_LENGTHS: [usize; 16] = [
    15, 16, 32, 33, 52, 53, 63, 64, 65, 128, 129, 253, 254, 256, 257, 1025,
];

/// The fields of metadata that only sequences of requests set.
pub(super) const WRITTEN_BY_SERVERS: [&str; 3] = ["managedFields", "resourceVersion", "selfLink"];

/// Values by a regular expression for the end of `Type.field`, in any case.
type ByName = Vec<(String, Vec<Value>)>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PoolFile {
    fields: ByName,
    keys: ByName,
    plausible: BTreeMap<String, Vec<Value>>,
    hostile: BTreeMap<String, Vec<Value>>,
}

struct Pools {
    fields: Vec<(Regex, Vec<Value>)>,
    keys: Vec<(Regex, Vec<Value>)>,
    plausible: BTreeMap<String, Vec<Value>>,
    hostile: BTreeMap<String, Vec<Value>>,
}

static POOLS: LazyLock<Pools> = LazyLock::new(|| {
    let file: PoolFile = yaml::decode(include_str!("values.yaml")).expect("the pools are valid");
    let compile = |pools: ByName| {
        let pattern = |name| Regex::new(&format!("(?i)({name})$")).expect("the pattern is valid");
        pools
            .into_iter()
            .map(|(name, pool)| (pattern(name), pool))
            .collect()
    };
    Pools {
        fields: compile(file.fields),
        keys: compile(file.keys),
        plausible: file.plausible,
        hostile: file.hostile,
    }
});

/// A property, with the struct that has it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) parent: &'static Schema,
    pub(super) property: &'static Property,
}

impl Member {
    /// The first pool whose pattern matches and whose values have the JSON type of `like`.
    fn pool(self, pools: &'static [(Regex, Vec<Value>)], like: &Value) -> Option<&'static [Value]> {
        let name = format!("{}.{}", self.parent.name, self.property.name);
        let fits = |pool: &[Value]| pool[0].is_string() == like.is_string();
        let found = pools
            .iter()
            .find(|(pattern, pool)| fits(pool) && pattern.is_match(&name));
        found.map(|(_, pool)| pool.as_slice())
    }

    /// The quoted and capitalized words of the description. They include the values of the many
    /// enums that the schema does not declare.
    fn documented_values(self) -> Vec<Value> {
        static WORD: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r#"["'`]([\w./*-]+)["'`]|[a-z,:] ([A-Z]\w+)"#).expect("the pattern is valid")
        });
        let words = WORD.captures_iter(&self.property.description);
        words.map(|word| word.extract::<1>().1[0].into()).collect()
    }
}

/// The schema that a value of this schema has when it is generated.
pub(super) fn concrete(schema: &'static Schema) -> &'static Schema {
    match (schema.ty, &schema.additional_properties) {
        (SchemaType::JsonSchemaUnion, Some(object)) => object,
        _ => schema,
    }
}

/// A source of values.
pub(super) struct Values<'a> {
    pub(super) rng: &'a mut StdRng,
    /// The probability that a scalar or a key is a boundary case or invalid.
    pub(super) hostility: f64,
}

impl Values<'_> {
    /// A value for a member, or for one of its items: `schema` is that of the value.
    pub(super) fn value(&mut self, member: Member, schema: &'static Schema) -> Value {
        self.nested(member, schema, 0)
    }

    /// A value with only the required fields.
    pub(super) fn minimal(&mut self, member: Member, schema: &'static Schema) -> Value {
        self.nested(member, schema, OPTIONAL_DEPTH_MAX)
    }

    /// A key for a member that is a map.
    pub(super) fn key(&mut self, member: Member) -> String {
        let pool = match member.pool(&POOLS.keys, &json!("")) {
            _ if self.rng.random_bool(self.hostility / 2.0) => &POOLS.hostile["String"],
            Some(pool) => pool,
            None => &POOLS.plausible["String"],
        };
        self.pick(pool).as_str().unwrap_or_default().to_owned()
    }

    fn nested(&mut self, member: Member, schema: &'static Schema, depth: usize) -> Value {
        let schema = concrete(schema);
        let count = if depth < OPTIONAL_DEPTH_MAX {
            self.rng.random_range(1..=2)
        } else {
            1
        };
        match (schema.ty, &schema.items, &schema.additional_properties) {
            (SchemaType::Struct, ..) => self.fields(schema, depth).into(),
            (SchemaType::Array, Some(item), _) => (0..count)
                .map(|_| self.nested(member, item, depth))
                .collect(),
            (SchemaType::Map, _, Some(item)) => {
                let entries =
                    (0..count).map(|_| (self.key(member), self.nested(member, item, depth)));
                Value::Object(entries.collect())
            }
            (ty, ..) => self.scalar(member, ty),
        }
    }

    fn fields(&mut self, parent: &'static Schema, depth: usize) -> Map {
        let mut fields = Map::new();
        for property in &parent.properties {
            let is_required = property.index_in_required_list.is_some();
            let is_chosen = depth < OPTIONAL_DEPTH_MAX
                && self.rng.random_range(0..=parent.properties.len()) == 0;
            if is_required || is_chosen && !WRITTEN_BY_SERVERS.contains(&&*property.name) {
                let value = self.nested(Member { parent, property }, &property.schema, depth + 1);
                fields.insert(property.name.to_string(), value);
            }
        }
        fields
    }

    fn scalar(&mut self, member: Member, ty: SchemaType) -> Value {
        let type_name = format!("{ty:?}");
        let plausible = POOLS
            .plausible
            .get(&type_name)
            .unwrap_or(&POOLS.plausible["Any"]);
        if self.rng.random_bool(self.hostility) {
            return match self.rng.random_range(0..8) {
                0 if ty == SchemaType::String => {
                    let length = BOUNDARY_LENGTHS.choose(self.rng).copied();
                    "a".repeat(length.unwrap_or_default()).into()
                }
                1 | 2 if ty == SchemaType::String => "".into(),
                _ => self.pick(POOLS.hostile.get(&type_name).unwrap_or(plausible)),
            };
        }
        if let Some(value) = member.property.enum_values.choose(self.rng) {
            return value.as_ref().into();
        }
        let has_pools = matches!(
            ty,
            SchemaType::String | SchemaType::Int32 | SchemaType::Int64
        );
        if has_pools && let Some(pool) = member.pool(&POOLS.fields, &plausible[0]) {
            return self.pick(pool);
        }
        if ty == SchemaType::String && self.rng.random_bool(0.4) {
            let documented = member.documented_values();
            if !documented.is_empty() {
                return self.pick(&documented);
            }
        }
        self.pick(plausible)
    }

    /// Prefers the first values, so that names in one object often refer to one another.
    fn pick(&mut self, pool: &[Value]) -> Value {
        let end = if self.rng.random_bool(0.3) {
            pool.len().min(2)
        } else {
            pool.len()
        };
        pool[self.rng.random_range(0..end)].clone()
    }
}
