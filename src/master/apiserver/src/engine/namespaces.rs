//! Caches decoded Namespaces for admission.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_cost::Mutex;
use kontiki_json::Value;

use super::Engine;
use crate::admission::NamespaceReader;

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
