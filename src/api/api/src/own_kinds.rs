//! What the API server knows of Kontiki's own kinds, which are custom resources.

use kontiki_json::Value;

use crate::ObjectReader;

/// Their API group.
pub const GROUP: &str = "kontiki.dev";
/// The annotation of the ClusterConfig with the user name of the last write to its spec.
pub const AUTHOR_ANNOTATION: &str = "kontiki.dev/changed-by";

/// A write to an object of [`GROUP`], without those to a status.
pub struct OwnKindWrite<'a> {
    /// The resource.
    pub plural: &'a str,
    /// The stored object; `None` for a creation.
    pub old: Option<&'a Value>,
    /// The object after the write; `None` for a deletion.
    pub new: Option<&'a Value>,
    /// The other objects.
    pub objects: &'a dyn ObjectReader,
}

/// Checks a write. It returns warnings for the client, or why the write is refused.
pub type CheckOwnKind = fn(&OwnKindWrite<'_>) -> Result<Vec<String>, String>;
