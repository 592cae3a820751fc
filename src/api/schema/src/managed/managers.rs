//! Decodes, updates and encodes the entries of `metadata.managedFields`: field managers and the
//! fields that they own. No I/O.

use std::collections::BTreeMap;

use kontiki_api::field::abbreviate;
use kontiki_api::object::text;
use kontiki_json::{Map, Value};

use super::fields::{FieldSet, FieldsError};

/// The limit for entries of the operation `Update`; the oldest ones beyond it are merged.
pub const UPDATE_MANAGERS_MAX: usize = 10;

/// The manager of merged entries.
const ANCIENT_CHANGES_MANAGER: &str = "ancient-changes";

/// The operation by which a manager owns fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ManagerOperation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

impl ManagerOperation {
    fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// One entry of `managedFields`. The struct's field order is the sort order of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manager {
    pub(super) operation: ManagerOperation,
    /// RFC 3339 with seconds, in UTC; empty if unknown.
    pub(super) time: String,
    pub(super) name: String,
    pub(super) api_version: String,
    pub(super) subresource: String,
    pub(super) fields: FieldSet,
}

impl Manager {
    /// Whether both entries belong to the same manager and operation. For `Apply`, the version does
    /// not matter.
    pub(super) fn has_same_identity(&self, other: &Manager) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> impl Ord + '_ {
        let version = (self.operation == ManagerOperation::Update).then_some(&self.api_version);
        (self.operation, &self.name, &self.subresource, version)
    }

    /// The manager, formatted as in conflict messages.
    pub(super) fn conflict_name(&self) -> String {
        let mut text = format!("{:?}", self.name);
        if !self.subresource.is_empty() {
            text += &format!(" with subresource {:?}", self.subresource);
        }
        if self.operation == ManagerOperation::Update {
            text += &format!(" using {}", self.api_version);
        }
        // Each conflict repeats the name, and no rule limits the length of the version.
        abbreviate(&text, 1024).into_owned()
    }

    fn sort_key(&self) -> impl Ord + '_ {
        (
            self.operation,
            &self.time,
            &self.name,
            &self.api_version,
            &self.subresource,
        )
    }

    fn decode(
        entry: Value,
        parse: impl Fn(Value) -> Result<FieldSet, FieldsError>,
    ) -> Option<Manager> {
        let Value::Object(mut entry) = entry else {
            return None;
        };
        let mut text = |name: &str| match entry.remove(name) {
            Some(Value::String(text)) => text,
            _ => String::new(),
        };
        let (time, name) = (text("time"), text("manager"));
        let (api_version, subresource) = (text("apiVersion"), text("subresource"));

        let operation = match entry.get("operation")?.as_str()? {
            "Apply" => ManagerOperation::Apply,
            "Update" => ManagerOperation::Update,
            _ => return None,
        };
        let fields = entry
            .remove("fieldsV1")
            .unwrap_or_else(|| Value::Object(Map::new()));
        Some(Manager {
            operation,
            time,
            name,
            api_version,
            subresource,
            fields: parse(fields).ok()?,
        })
    }

    fn encode(self) -> Value {
        let mut entry = Map::new();
        entry.insert("apiVersion".into(), self.api_version.into());
        entry.insert("fieldsType".into(), "FieldsV1".into());
        entry.insert("fieldsV1".into(), self.fields.into_value());
        entry.insert("manager".into(), self.name.into());
        entry.insert("operation".into(), self.operation.as_str().into());
        if !self.subresource.is_empty() {
            entry.insert("subresource".into(), self.subresource.into());
        }
        if !self.time.is_empty() {
            entry.insert("time".into(), self.time.into());
        }
        Value::Object(entry)
    }
}

/// Parses a `managedFields` list; `None` if it is malformed.
pub(super) fn decode(list: Option<Value>) -> Option<Vec<Manager>> {
    let Some(Value::Array(entries)) = list else {
        return Some(Vec::new());
    };
    entries
        .into_iter()
        .map(|entry| Manager::decode(entry, FieldSet::from_value))
        .collect()
}

/// Parses a stored list for a write that changes only the fields in `written`; see
/// [`FieldSet::from_value_along`].
pub(super) fn decode_for_write(list: &[Value], written: &[&FieldSet]) -> Option<Vec<Manager>> {
    // Managers beyond the limit are merged, which takes all their fields.
    if list.len() >= UPDATE_MANAGERS_MAX {
        return decode(Some(list.into()));
    }
    let parse = |fields| FieldSet::from_value_along(fields, written);
    list.iter()
        .map(|entry| Manager::decode(entry.clone(), parse))
        .collect()
}

/// Parses a list from a client or a webhook. It is stricter than [`decode`], which has to read
/// whatever is stored.
pub(super) fn decode_sent(list: Vec<Value>) -> Option<Vec<Manager>> {
    let is_complete = |entry: &Value| {
        entry["fieldsType"] == "FieldsV1" && !text(entry, &["apiVersion"]).is_empty()
    };
    let is_valid = list.iter().all(is_complete);
    let mut managers = is_valid.then(|| decode(Some(list.into())))??;
    // A client that renames managers can repeat one. Its last entry counts.
    managers.reverse();
    managers.sort_by(|a, b| a.identity().cmp(&b.identity()));
    managers.dedup_by(|a, b| a.has_same_identity(b));
    Some(managers)
}

/// Sets an object's `managedFields`, or removes it if there are no managers.
pub(super) fn encode(object: &mut Value, mut managers: Vec<Manager>) {
    managers.retain(|m| !m.fields.is_empty());
    managers.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    let list: Vec<Value> = managers.into_iter().map(Manager::encode).collect();
    set_managed_fields(object, (!list.is_empty()).then(|| list.into()));
}

/// Removes `managedFields` from an object, and returns it.
pub(super) fn take_managed_fields(object: &mut Value) -> Option<Value> {
    object
        .get_mut("metadata")?
        .as_object_mut()?
        .remove("managedFields")
}

/// Sets `managedFields` of an object that has metadata.
pub(super) fn set_managed_fields(object: &mut Value, list: Option<Value>) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    match list {
        Some(list) => metadata.insert("managedFields".into(), list),
        None => metadata.remove("managedFields"),
    };
}

/// Adds fields to a manager, and updates its time.
pub(super) fn add_or_merge(managers: &mut Vec<Manager>, changed: Manager) {
    match managers.iter_mut().find(|m| m.has_same_identity(&changed)) {
        Some(manager) => {
            manager.fields.union_with(changed.fields);
            manager.time = changed.time;
        }
        None => managers.push(changed),
    }
}

/// Merges the oldest updates beyond [`UPDATE_MANAGERS_MAX`] into one entry for each version.
pub(super) fn cap_update_managers(managers: &mut Vec<Manager>) {
    let mut updates: Vec<usize> = (0..managers.len())
        .filter(|i| managers[*i].operation == ManagerOperation::Update)
        .collect();
    let mut count = updates.len();
    if count <= UPDATE_MANAGERS_MAX {
        return;
    }
    updates.sort_by(|a, b| managers[*a].sort_key().cmp(&managers[*b].sort_key()));
    // If an API version has only one old entry, that entry keeps its manager name.
    let mut buckets: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for i in updates {
        if count <= UPDATE_MANAGERS_MAX {
            break;
        }
        let bucket = buckets.entry(&managers[i].api_version).or_default();
        count -= usize::from(!bucket.is_empty());
        bucket.push(i);
    }
    for bucket in Vec::from_iter(buckets.into_values().filter(|b| b.len() > 1)) {
        let mut merged = Manager {
            name: ANCIENT_CHANGES_MANAGER.into(),
            subresource: String::new(),
            ..managers[bucket[0]].clone()
        };
        for i in &bucket[1..] {
            merged
                .fields
                .union_with(std::mem::take(&mut managers[*i].fields));
            merged.time.clone_from(&managers[*i].time);
        }
        managers[bucket[0]] = merged;
    }
    managers.retain(|m| !m.fields.is_empty());
}
