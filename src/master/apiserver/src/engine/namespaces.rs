//! Caches decoded Namespaces for admission, and computes the change that deleting a Namespace
//! makes.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_api::object;
use kontiki_json::Value;
use parking_lot::Mutex;

use super::update::is_ready_for_removal;
use super::{Engine, metadata};
use crate::admission::NamespaceReader;
use crate::engine::options::DeleteOptions;

/// The maximum number of decoded Namespaces that are cached.
const DECODED_MAX: usize = 64;

/// A decoded Namespace with its revision.
type DecodedNamespace = (u64, Arc<Value>);

/// The Namespaces that admission has read recently, by name. Each write reads its Namespace several
/// times.
#[derive(Default)]
pub(super) struct DecodedNamespaces(Mutex<HashMap<Box<str>, DecodedNamespace>>);

impl NamespaceReader for Engine {
    fn namespace(&self, name: &str) -> Option<Arc<Value>> {
        let entry = self
            .kinds
            .kind_in_storage_version("", "namespaces")?
            .cache
            .get("", name)?;
        let mut decoded = self.decoded_namespaces.0.lock();
        if let Some((revision, object)) = decoded.get(name)
            && *revision == entry.revision
        {
            return Some(object.clone());
        }
        if decoded.len() >= DECODED_MAX {
            decoded.clear();
        }
        let object = Arc::new(entry.decode());
        decoded.insert(name.into(), (entry.revision, object.clone()));
        Some(object)
    }
}

/// The namespace after a request to delete it, and whether it can be removed at once. It is
/// `Terminating` until its content and finalizers are gone. `None` if it is being deleted already.
pub(super) fn plan_deletion(
    mut value: Value,
    _options: &DeleteOptions,
    now: jiff::Timestamp,
) -> Option<(Value, bool)> {
    let before = value.clone();
    let meta = metadata::get_mut(&mut value);
    meta.entry("deletionTimestamp")
        .or_insert_with(|| object::time_text(now).into());
    object::map_mut(&mut value, &["status"]).insert("phase".into(), "Terminating".into());
    let is_removable = is_ready_for_removal(&value);
    (is_removable || value != before).then_some((value, is_removable))
}
