//! Typed views of [`ControllerRevision`] objects: the fields that the controllers read. No I/O.

use kontiki_api::{ObjectMeta, view};
use kontiki_json::Value;

/// A ControllerRevision.
#[view(of = apps_v1::ControllerRevision)]
#[allow(missing_docs, reason = "the fields are those of the Kubernetes API")]
pub struct ControllerRevision {
    pub metadata: ObjectMeta,
    pub data: Value,
    pub revision: i64,
}

impl ControllerRevision {
    /// The sort key of revisions, the oldest first.
    pub fn sort_key(&self) -> (i64, &Option<String>, &str) {
        let m = &self.metadata;
        (self.revision, &m.creation_timestamp, &m.name)
    }

    /// The pod template that the revision restores.
    pub fn template(&self) -> Value {
        let mut template = self.data["spec"]["template"].clone();
        if let Some(t) = template.as_object_mut() {
            t.remove("$patch");
        }
        template
    }
}
