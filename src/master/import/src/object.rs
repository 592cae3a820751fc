//! Decodes a stored value to the object that Kontiki stores.

mod cbor;
// What upstream adds to objects when it reads them.
mod late_fields;
mod versions;

use kontiki_api::{KubernetesVersion, Resource};
use kontiki_json::Value;
use kontiki_model::{metadata, metadata_mut};
use kontiki_schema::{Schema, Schemas, Strictness, protobuf};

use crate::findings::RefusalReason;
use crate::name::ObjectName;

pub(crate) use late_fields::ip_family;

/// Whether a value begins like an object.
pub(crate) fn has_known_encoding(value: &[u8]) -> bool {
    protobuf::is_protobuf(value) || value.starts_with(cbor::MAGIC) || value.starts_with(b"{\"")
}

pub(crate) fn api_version(object: &Value) -> &str {
    top_level_text(object, "apiVersion")
}

pub(crate) fn kind(object: &Value) -> &str {
    top_level_text(object, "kind")
}

fn top_level_text<'a>(object: &'a Value, field: &str) -> &'a str {
    object.get(field).and_then(Value::as_str).unwrap_or("")
}

/// The schema of a built-in resource in the version of Kubernetes that a new cluster serves.
pub(crate) fn schema_of(resource: &Resource) -> &'static Schema {
    let schemas = Schemas::of(KubernetesVersion::newest());
    let schema = schemas.get(resource.group, resource.version, resource.kind);
    schema.expect("each resource of the catalogue has a schema")
}

/// Decodes an object. `storage` is its resource if that is built in; custom resources stay in their
/// version, and the API server prunes and defaults them when it reads them. `primary_family` is
/// that of the cluster's Services.
pub(crate) fn decode(
    value: &[u8],
    name: &ObjectName,
    storage: Option<&'static Resource>,
    primary_family: &str,
) -> Result<Value, RefusalReason> {
    let object = if protobuf::is_protobuf(value) {
        versions::decode_protobuf(value)?
    } else if let Some(content) = value.strip_prefix(cbor::MAGIC) {
        cbor::decode(content).ok_or(RefusalReason::Malformed)?
    } else {
        let parsed = kontiki_schema::json::parse(value);
        parsed.map_err(|_| RefusalReason::Malformed)?.value
    };
    adopt(object, name, storage, primary_family)
}

/// The steps of [`decode`] that follow the parsing.
pub(crate) fn adopt(
    mut object: Value,
    name: &ObjectName,
    storage: Option<&'static Resource>,
    primary_family: &str,
) -> Result<Value, RefusalReason> {
    let meta = metadata(&object);
    let group = api_version(&object).rsplit_once('/').map_or("", |gv| gv.0);
    if name.name.is_empty()
        || (meta.namespace().get(), meta.name().get()) != (&*name.namespace, &*name.name)
        || storage.is_none() && group != name.resource.group
        || storage.is_some_and(|resource| resource.kind != kind(&object))
    {
        return Err(RefusalReason::Misplaced);
    }
    if let Some(resource) = storage {
        versions::convert(&mut object, resource)?;
        check(&mut object, resource)?;
        late_fields::add(&mut object, resource, primary_family);
        set_defaults(&mut object, resource);
    }
    metadata_mut(&mut object).self_link().remove();
    Ok(object)
}

/// Brings an object into the canonical form of its schema.
fn check(object: &mut Value, resource: &Resource) -> Result<(), RefusalReason> {
    let checked = kontiki_schema::check(schema_of(resource), object, Strictness::Warn);
    let unknown_field = checked.map_err(RefusalReason::Schema)?.unknown_fields.pop();
    unknown_field.map_or(Ok(()), |field| Err(RefusalReason::UnknownField(field)))
}

fn set_defaults(object: &mut Value, resource: &Resource) {
    let strategy = kontiki_registry::strategy(resource.group, resource.plural);
    kontiki_schema::default(schema_of(resource), object);
    strategy.default(object);
    strategy.default_by_gates(KubernetesVersion::newest(), object);
}
