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

/// A write is refused. The text tells the client why, and what to do instead.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WriteRefusal(pub String);

/// Checks a write, and returns warnings for the client.
pub type CheckOwnKind = fn(&OwnKindWrite<'_>) -> Result<Vec<String>, WriteRefusal>;
