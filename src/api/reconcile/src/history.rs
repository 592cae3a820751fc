//! The questions and answers of the history: the changes that people and tools have made.

use jiff::Timestamp;
use kontiki_json::Value;
use serde::{Deserialize, Serialize};

/// The client of the writes of `kontiki undo`.
pub const UNDO_CLIENT: &str = "kontiki-undo";

/// Selects changes. Empty and absent fields select all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The objects in this namespace, and the Namespace itself. It does not apply if `kind` is
    /// cluster-scoped.
    pub namespace: String,
    /// A kind as kubectl accepts it, such as `deploy` or `deployments.apps`.
    pub kind: String,
    /// The name of the objects. It needs a kind.
    pub name: String,
    /// The name of the user who made the changes.
    pub user: String,
    /// Changes after this time.
    pub since: Option<Timestamp>,
    /// Changes before this revision: [`HistoryPage::next`] of the previous page.
    pub before: Option<u64>,
    /// The size of the page; by default 50, and at most 1,000.
    pub limit: Option<usize>,
    /// Whether [`Change::before`] and [`Change::after`] are wanted.
    pub has_objects: bool,
    /// Whether the values of Secrets and Addons are wanted.
    pub has_secrets: bool,
}

impl HistoryQuery {
    /// The query of the URL, not yet encoded.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        let flag = |is_set: bool| String::from(if is_set { "true" } else { "" });
        let mut pairs = vec![
            ("namespace", self.namespace.clone()),
            ("kind", self.kind.clone()),
            ("name", self.name.clone()),
            ("user", self.user.clone()),
            ("since", self.since.map_or_default(|t| t.to_string())),
            ("before", self.before.map_or_default(|r| r.to_string())),
            ("limit", self.limit.map_or_default(|n| n.to_string())),
            ("objects", flag(self.has_objects)),
            ("secrets", flag(self.has_secrets)),
        ];
        pairs.retain(|(_, value)| !value.is_empty());
        pairs
    }
}

/// Changes that the user may read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryPage {
    /// The newest first.
    pub changes: Vec<Change>,
    /// Set if there may be older changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// Changes until this time may be missing. `None` if no history is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<Timestamp>,
}

/// What a change did to its object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ChangeVerb {
    /// It created the object.
    Create,
    /// It changed the object.
    #[default]
    Update,
    /// It deleted the object, or began to.
    Delete,
}

/// A write of one object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Change {
    /// The revision of the write.
    pub revision: u64,
    /// The time on the master that made the write.
    pub time: Timestamp,
    /// The name of the user.
    pub user: String,
    /// The client's program, as in `kubectl`.
    pub client: String,
    /// What it did.
    pub verb: ChangeVerb,
    /// For a deletion that follows from another, such as that of the namespace or of an owner: the
    /// revision of the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<u64>,
    /// The group and the version in which the object was stored.
    pub api_version: String,
    /// The object's kind.
    pub kind: String,
    /// The plural name of its resource.
    pub resource: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The object's UID.
    pub uid: String,
    /// What an update has changed, except for the status and the server's own metadata.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldChange>,
    /// The object before an update or a deletion, if it was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The object after an update, if it was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
    /// Whether an administrator has erased the contents of the change.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_erased: bool,
}

/// The change of one field.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FieldChange {
    /// As in `spec.containers[web].resources.limits.cpu` or `data.app.conf`. The items of a list
    /// are named if all have different names; any other list is one value.
    pub path: String,
    /// `None` if the field was added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// `None` if it was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
}

/// What stands for a value of a Secret that was not asked for.
pub const HIDDEN: &str = "(hidden)";
