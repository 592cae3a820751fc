//! Reads and writes objects before the API server starts, without admission,
//! validation or encryption. The caller has to be the only writer.

use kontiki_api::{ApiError, Resource};
use kontiki_json::{Value, json};
use kontiki_raft::{Range, Store};
use serde::de::DeserializeOwned;

use crate::store_error::store_api_error;
use crate::{keys, records, stored};

fn decode(value: &[u8]) -> Option<Value> {
    let json = bytes::Bytes::copy_from_slice(stored::json(value).ok()?);
    stored::try_parse(&json).ok()
}

/// The objects of a resource, without those that cannot be decoded.
///
/// # Errors
/// The store cannot be read.
pub fn list<T: DeserializeOwned>(
    store: &dyn Store,
    resource: &Resource,
) -> Result<Vec<T>, ApiError> {
    let prefix = keys::resource_prefix(resource.group, resource.plural);
    let page = store.range(Range::prefix(prefix), None, 0);
    let page = page.map_err(|e| store_api_error(&e))?;
    let objects = page.kvs.iter().filter_map(|kv| decode(&kv.value));
    Ok(objects
        .filter_map(|object| kontiki_json::from_value(object).ok())
        .collect())
}

/// Applies a merge patch. An object that does not exist starts with only its name and a new UID.
///
/// # Errors
/// The store is unavailable.
pub async fn merge(
    store: &dyn Store,
    resource: &Resource,
    (namespace, name): (&str, &str),
    patch: &Value,
) -> Result<(), ApiError> {
    let key = keys::object(
        &keys::resource_prefix(resource.group, resource.plural),
        namespace,
        name,
    );
    let found = store.get(&key, None).map_err(|e| store_api_error(&e))?;
    let mut object = found
        .and_then(|kv| decode(&kv.value))
        .unwrap_or_else(|| json!({"metadata": {"name": name, "uid": crate::uid::random()}}));
    kontiki_schema::patch::merge::apply(&mut object, patch.clone());
    let written = store.txn(records::put(key, stored::encode(&object))).await;
    written.map(drop).map_err(|e| store_api_error(&e))
}
