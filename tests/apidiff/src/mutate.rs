//! [`Fields`]: lists the fields of a kind at every depth, and changes one of them in an object.

use kontiki_json::{Value, json};
use kontiki_schema::{Schema, SchemaType};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::values::{Member, Values, WRITTEN_BY_SERVERS, concrete};

/// How often a recursive type is on one path.
const RECURSION_MAX: usize = 2;

/// How far in the list of fields a related field is at most.
const NEIGHBOURS: usize = 6;

/// The number of fields among which one that the object has is sought.
const DRAWS_MAX: usize = 100;

/// Lengths beyond the usual limits of lists.
const LONG_LISTS: [usize; 5] = [4, 9, 17, 33, 65];

#[derive(Debug)]
struct Field {
    /// Its path without indexes and keys, as in `spec.containers.ports.name`.
    name: String,
    path: Vec<Member>,
}

/// The fields of a kind, depth first, so that related fields are close to one another.
#[derive(Debug)]
pub(super) struct Fields(Vec<Field>);

impl Fields {
    pub(super) fn of(schema: &'static Schema) -> Fields {
        let mut fields = Fields(Vec::new());
        fields.collect(schema, &[]);
        fields
    }

    fn collect(&mut self, schema: &'static Schema, parents: &[Member]) {
        let parent = concrete(schema);
        if let Some(item) = item_schema(parent) {
            return self.collect(item, parents);
        }
        if parents
            .iter()
            .filter(|m| std::ptr::eq(m.parent, parent))
            .count()
            >= RECURSION_MAX
        {
            return;
        }
        for property in &parent.properties {
            let path = [parents, &[Member { parent, property }]].concat();
            let names: Vec<&str> = path.iter().map(|m| m.property.name.as_ref()).collect();
            let name = names.join(".");
            let selects_endpoint = matches!(name.as_str(), "apiVersion" | "kind");
            if !selects_endpoint && !WRITTEN_BY_SERVERS.contains(&&*property.name) {
                self.0.push(Field {
                    name,
                    path: path.clone(),
                });
                self.collect(&property.schema, &path);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has_below(&self, prefix: &str) -> bool {
        self.0.iter().any(|field| field.name.starts_with(prefix))
    }

    /// A field at or below a path, if there is one.
    pub(super) fn choose_below(&self, rng: &mut StdRng, prefix: &str) -> Option<usize> {
        let below: Vec<usize> = (0..self.len())
            .filter(|i| self.0[*i].name.starts_with(prefix))
            .collect();
        if rng.random() {
            below.first().copied()
        } else {
            below.choose(rng).copied()
        }
    }

    /// A field near the previous one, one that the object has, or any. Most are below `prefix`; if
    /// that is empty, most are neither metadata nor status.
    pub(super) fn choose(
        &self,
        rng: &mut StdRng,
        object: &Value,
        prefix: &str,
        previous: Option<usize>,
    ) -> usize {
        if let Some(previous) = previous.filter(|_| rng.random_bool(0.4)) {
            let end = (previous + NEIGHBOURS).min(self.len() - 1);
            return rng.random_range(previous.saturating_sub(NEIGHBOURS)..=end);
        }
        let is_usual = |name: &str| match prefix {
            "" => !name.starts_with("status") && !name.contains("metadata."),
            _ => name.starts_with(prefix),
        };
        let may_be_unusual = rng.random_bool(0.1);
        let candidates: Vec<usize> = (0..self.len())
            .filter(|i| may_be_unusual || is_usual(&self.0[*i].name))
            .collect();
        let draws = if rng.random_bool(0.3) { DRAWS_MAX } else { 1 };
        let mut field = 0;
        for _ in 0..draws {
            field = candidates.choose(rng).copied().unwrap_or_default();
            if has(object, &self.0[field].path) {
                break;
            }
        }
        field
    }

    /// Sets, changes or removes a field. Missing parents are added with their required fields.
    pub(super) fn mutate(
        &self,
        rng: &mut StdRng,
        object: &mut Value,
        field: usize,
        hostility: f64,
    ) {
        mutate_below(
            &mut Values {
                rng,
                hostility: 0.0,
            },
            object,
            &self.0[field].path,
            hostility,
        );
    }
}

fn item_schema(schema: &'static Schema) -> Option<&'static Schema> {
    match schema.ty {
        SchemaType::Array => schema.items.as_deref(),
        SchemaType::Map => schema.additional_properties.as_deref(),
        _ => None,
    }
}

/// Whether a field is set. Fields below maps are not found.
fn has(value: &Value, path: &[Member]) -> bool {
    match (value, path) {
        (_, []) => true,
        (Value::Array(items), _) => items.iter().any(|item| has(item, path)),
        (_, [first, rest @ ..]) => value
            .get(&*first.property.name)
            .is_some_and(|v| has(v, rest)),
    }
}

fn mutate_below(values: &mut Values<'_>, parent: &mut Value, path: &[Member], hostility: f64) {
    let (Some(fields), [member, rest @ ..]) = (parent.as_object_mut(), path) else {
        return;
    };
    let name = member.property.name.as_ref();
    let mut schema = concrete(&member.property.schema);
    if rest.is_empty() && fields.contains_key(name) && values.rng.random_bool(0.2) {
        fields.remove(name);
        return;
    }
    let mut value = fields.entry(name).or_insert(Value::Null);
    if rest.is_empty() {
        values.hostility = hostility;
        return change(values, *member, schema, value);
    }
    if value.is_null() {
        *value = values.minimal(*member, schema);
    }
    while let Some(item) = item_schema(schema) {
        if values.rng.random_bool(0.1) {
            add_item(values, *member, item, value);
        }
        let is_last = values.rng.random_bool(0.7);
        let items: Vec<&mut Value> = match value {
            Value::Array(items) => items.iter_mut().collect(),
            Value::Object(entries) => entries.values_mut().collect(),
            _ => return,
        };
        let mut items = items.into_iter();
        let Some(chosen) = (if is_last {
            items.next_back()
        } else {
            items.choose(values.rng)
        }) else {
            return;
        };
        value = chosen;
        schema = concrete(item);
    }
    mutate_below(values, value, rest, hostility);
}

fn add_item(
    values: &mut Values<'_>,
    member: Member,
    schema: &'static Schema,
    collection: &mut Value,
) {
    let item = values.minimal(member, schema);
    match collection {
        Value::Array(items) => items.push(item),
        Value::Object(entries) => drop(entries.insert(values.key(member), item)),
        _ => {}
    }
}

fn change(values: &mut Values<'_>, member: Member, schema: &'static Schema, value: &mut Value) {
    let is_hostile = values.rng.random_bool(values.hostility);
    match (values.rng.random_range(0..10), item_schema(schema), value) {
        (0, _, value) if is_hostile && schema.ty == SchemaType::Array => *value = json!([]),
        (0 | 1, _, value) if is_hostile && schema.ty == SchemaType::Struct => *value = json!({}),
        (1, Some(item), value) if is_hostile && schema.ty == SchemaType::Array => {
            values.hostility = 0.0;
            let length = LONG_LISTS.choose(values.rng).copied().unwrap_or_default();
            *value = (0..length).map(|_| values.minimal(member, item)).collect();
        }
        (2 | 3, _, Value::Array(items)) => items.extend(items.choose(values.rng).cloned()),
        (4, _, Value::Array(items)) => items.reverse(),
        (5..=7, Some(item), value) if !value.is_null() => add_item(values, member, item, value),
        (.., value) => *value = values.value(member, schema),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_schema::{Schemas, Strictness};
    use rand::SeedableRng;

    use super::*;

    fn grown_pod(seed: u64) -> Value {
        let schema = Schemas::builtin().get("", "v1", "Pod").expect("built in");
        let fields = Fields::of(schema);
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut pod = json!({});
        for _ in 0..100 {
            let field = fields.choose(rng, &pod, "", None);
            fields.mutate(rng, &mut pod, field, 0.0);
        }
        kontiki_schema::check(schema, &mut pod.clone(), Strictness::Strict)
            .expect("it has the schema");
        pod
    }

    #[test]
    fn objects_follow_their_schema_and_depend_only_on_the_seed() {
        assert_eq!(grown_pod(1), grown_pod(1));
        assert_ne!(grown_pod(1), grown_pod(2));
    }
}
