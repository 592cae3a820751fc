//! The schemas of the documents that have settings.

use kontiki_json::{Map, Value, json};
use kontiki_migrations::settings::FLAT_FIELDS;

use crate::field_error::FieldErrors;
use crate::sections::catalogue;
use crate::setting::{Scope, Setting};
use crate::{json_schema, settings};

const DIALECT: &str = "http://json-schema.org/draft-07/schema#";

/// The schema of an object with the settings for which `schema_of` returns one.
pub(crate) fn of_section(path: &str, schema_of: &dyn Fn(&Setting) -> Option<Value>) -> Value {
    let all = catalogue();
    let settings = all.settings.iter().filter(|s| s.section == path);
    let mut fields = Map::from_iter(settings.filter_map(|s| Some((s.name(), schema_of(s)?))));
    for (inner, description) in all.sections.iter().filter(|(inner, _)| !inner.is_empty()) {
        let (parent, name) = inner.rsplit_once('.').unwrap_or(("", inner));
        if parent == path
            && let Value::Object(mut schema) = of_section(inner, schema_of)
            && schema
                .get("properties")
                .is_some_and(|all| *all != json!({}))
        {
            schema.insert("description".into(), (*description).into());
            fields.insert(name.to_owned(), schema.into());
        }
    }
    json!({"type": "object", "properties": fields})
}

fn spec(scopes: [Scope; 2], flat_field: &str) -> Value {
    let schema = of_section("", &|s| scopes.contains(&s.scope).then(|| s.schema()));
    let fields = json_schema::fields(&schema).map(|(name, field)| (name.clone(), field.clone()));
    let flat = json!({
        "type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "description": "Settings in an earlier form. They count where the sections of the spec \
                        have no value, and can only be removed.",
    });
    Value::Object(fields.chain([(flat_field.to_owned(), flat)]).collect())
}

/// The `properties` of the settings in the spec of a ClusterConfig. They have no defaults, as a
/// value in the API would override the flags of machines.
pub fn cluster_spec() -> Value {
    spec([Scope::Cluster, Scope::Machine], FLAT_FIELDS[0])
}

/// The `properties` of the spec of a Machine.
pub fn machine_spec() -> Value {
    spec([Scope::Machine, Scope::OneMachine], FLAT_FIELDS[1])
}

/// Refuses a spec that adds or changes a setting in the earlier form.
///
/// # Errors
/// Each such setting, with its place.
pub fn check_form(old_spec: &Value, new_spec: &Value) -> Result<(), FieldErrors> {
    let mut errors = FieldErrors::default();
    for field in FLAT_FIELDS {
        let fields = new_spec.get(field).and_then(Value::as_object);
        for (name, value) in fields.into_iter().flatten() {
            if old_spec.get(field).and_then(|old| old.get(name)) != Some(value) {
                let setting = settings::with_flat_name(name).filter(|s| s.scope != Scope::Local);
                let place = setting.map(|s| format!("use spec.{s} instead"));
                let message = place.unwrap_or_else(|| "unknown field".to_owned());
                errors.add(format!("{field}.{name}"), message);
            }
        }
    }
    errors.or(())
}

/// A schema for editors: it refuses unknown fields, and has no keywords of Kubernetes.
pub(crate) fn for_editors(mut schema: Value, title: &str) -> Value {
    json_schema::visit(&mut schema, &mut |schema| {
        let Some(keywords) = schema.as_object_mut() else {
            return;
        };
        if keywords.contains_key("x-kubernetes-int-or-string") {
            keywords.insert("type".into(), json!(["string", "integer"]));
        }
        if keywords.contains_key("properties") {
            keywords.insert("additionalProperties".into(), false.into());
        }
        keywords.retain(|name, _| !name.starts_with("x-"));
    });
    if let Some(keywords) = schema.as_object_mut() {
        keywords.extend([
            ("$schema".into(), DIALECT.into()),
            ("title".into(), title.into()),
        ]);
    }
    schema
}

/// The JSON Schema of `config.yaml`.
pub fn config_file() -> Value {
    for_editors(
        of_section("", &|s| Some(s.schema())),
        "Kontiki's config.yaml",
    )
}
