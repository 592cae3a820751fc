//! Field ownership: `metadata.managedFields` and server-side apply. No I/O.
//!
//! Every write runs through this module once, after decoding and defaulting, and before the server
//! sets its own fields (status on create, allocated addresses): [`update_managed_fields`] for
//! create, update and patch, [`apply`] for apply. [`merge_configuration`] is for changes that get
//! no field manager. The functions follow structured-merge-diff and the field manager of
//! kube-apiserver.
//!
//! A manager that wrote another API version of the object owns fields by their names in that
//! version. The caller converts objects between the versions ([`OtherVersions`]).

mod compare;
// Validates the request body of a server-side apply.
mod config;
mod fields;
mod list_items;
mod managers;
mod merge;
mod merge_configuration;
mod prune;
mod scale;
mod versions;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use kontiki_api::field::ERRORS_MAX;
use kontiki_api::object::{get, list, uid};
use kontiki_api::well_known::ANNOTATIONS_BYTES_MAX;
use kontiki_json::Value;

pub use fields::{FieldSet, FieldsError};
pub use managers::{ManagerOperation, UPDATE_MANAGERS_MAX};
pub use merge_configuration::{MergeError, merge_configuration};
pub use scale::{ReplicasPath, copy_managers_from_scale, copy_managers_to_scale};
pub use versions::{ConversionError, OtherVersions, VersionChanges};

use crate::cursor::SchemaCursor;
use crate::json::{self, Parsed};
use crate::schema::Schema;
use compare::{applied_fields, compare_objects, strip_unownable_fields};
use managers::Manager;
use merge::{drop_nulls, empty_object, merge};
use prune::Versions;
use versions::SameFields;

const MANAGED_FIELDS: [&str; 2] = ["metadata", "managedFields"];

/// The annotation of client-side `kubectl apply` with the last applied configuration.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The manager of `kubectl apply`, which can take over the fields that it applied client-side.
const KUBECTL: &str = "kubectl";

/// The manager of fields from before the first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// The properties of a write that field ownership depends on.
#[derive(Clone, Copy, Debug)]
pub struct WriteContext<'a> {
    /// The field manager: `?fieldManager=`, or the first part of the user agent.
    pub manager: &'a str,
    /// The version in which the object is written, as in `apps/v1`.
    pub api_version: &'a str,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// The time as RFC 3339 with seconds, in UTC.
    pub now: &'a str,
    /// Fields that the write leaves unchanged, such as `status` for the object itself; they get no
    /// owner.
    pub ignored_fields: Option<&'a FieldSet>,
}

/// The API versions in which an object's field managers have written it.
pub fn manager_api_versions(object: &Value) -> BTreeSet<&str> {
    let entries = get(object, &MANAGED_FIELDS);
    let entries = entries.and_then(Value::as_array).into_iter().flatten();
    entries
        .filter_map(|entry| entry.get("apiVersion")?.as_str())
        .collect()
}

impl WriteContext<'_> {
    /// Whether the write keeps a manager of this version. As in upstream, those of another API
    /// group are dropped, which happens to an Event that is written in both of its groups.
    fn keeps(&self, api_version: &str) -> bool {
        let [own, other] = [self.api_version, api_version].map(|v| v.split_once('/').unzip().0);
        own == other || api_version.is_empty()
    }

    fn as_manager(&self, operation: ManagerOperation, fields: FieldSet) -> Manager {
        let name = if self.manager.is_empty() {
            "unknown"
        } else {
            self.manager
        };
        Manager {
            operation,
            time: self.now.to_owned(),
            name: name.to_owned(),
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.to_owned(),
            fields,
        }
    }
}

/// A field that another manager owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldConflict {
    /// The other manager, formatted as in conflict messages.
    pub manager: String,
    /// The field, as in `.metadata.labels.diff`.
    pub field: String,
}

impl FieldConflict {
    /// The message of the cause, whose reason is `FieldManagerConflict`.
    pub fn message(&self) -> String {
        format!("conflict with {}", self.manager)
    }
}

/// Why a configuration could not be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// 409 with reason Conflict and one cause for each of the first thousand conflicts.
    #[error("{}", conflicts_message(.0))]
    Conflicts(Vec<FieldConflict>),
    /// 400: the configuration cannot be applied.
    #[error("{0}")]
    BadRequest(String),
    /// 500, as in upstream: the configuration does not match the schema.
    #[error("failed to create typed patch object ({object}): {reason}")]
    SchemaMismatch {
        /// Namespace, name and kind.
        object: String,
        /// The field and its error.
        reason: String,
    },
    /// 500: a conversion webhook has failed.
    #[error(transparent)]
    Conversion(#[from] ConversionError),
}

impl ApplyError {
    /// The HTTP status code of this error.
    pub fn code(&self) -> u16 {
        match self {
            Self::Conflicts(_) => 409,
            Self::BadRequest(_) => 400,
            Self::SchemaMismatch { .. } | Self::Conversion(_) => 500,
        }
    }
}

fn conflicts_message(conflicts: &[FieldConflict]) -> String {
    if let [one] = conflicts {
        return format!(
            "Apply failed with 1 conflict: {}: {}",
            one.message(),
            one.field
        );
    }
    let mut names: Vec<&str> = conflicts.iter().map(|c| c.manager.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let mut lines = Vec::new();
    for name in names {
        lines.push(format!("conflicts with {name}:"));
        lines.extend(
            conflicts
                .iter()
                .filter(|c| c.manager == name)
                .map(|c| format!("- {}", c.field)),
        );
    }
    format!(
        "Apply failed with {} conflicts: {}",
        conflicts.len(),
        lines.join("\n")
    )
}

/// Updates the managed fields of `new` for a create (`old` is `None`), an update or a patch.
///
/// Clients can change managed fields as in upstream: an empty list resets them; a missing or
/// malformed list keeps the list of `old`. An existing object without managed fields does not get
/// any. `in_other_versions` has the changes for the managers of other API versions.
pub fn update_managed_fields(
    schema: &Schema,
    old: Option<&Value>,
    new: &mut Value,
    ctx: &WriteContext<'_>,
    in_other_versions: &[VersionChanges],
) {
    let cursor = SchemaCursor::root(schema);
    let requested = managers::take_managed_fields(new);
    let live = old.and_then(|o| get(o, &MANAGED_FIELDS));
    let comparison = match old {
        Some(old) => compare_objects(cursor, old, new, ctx.ignored_fields),
        None => compare_objects(cursor, &empty_object(cursor), new, ctx.ignored_fields),
    };
    let keeps_all = |old| manager_api_versions(old).into_iter().all(|v| ctx.keeps(v));
    if comparison.is_empty()
        && live.is_some()
        && requested.as_ref() == live
        && old.is_some_and(keeps_all)
    {
        managers::set_managed_fields(new, requested);
        return;
    }
    let is_changed = !comparison.is_empty();
    let written = VersionChanges::new(ctx.api_version, comparison);
    let versions = in_other_versions.iter().chain([&written]);
    let touched = Vec::from_iter(versions.flat_map(|v| [&v.changed, &v.removed]));
    let mut owners = managers_before_write(requested, live, ctx.subresource, &touched);
    if owners.is_empty() && old.is_some_and(|o| !uid(o).is_empty()) {
        return;
    }
    owners.retain(|o| ctx.keeps(&o.api_version));
    if is_changed {
        for owner in &mut owners {
            if owner.api_version == ctx.api_version {
                owner.fields.collapse_atomic(cursor);
            }
            let changes = written.or_in_version(&owner.api_version, in_other_versions);
            owner.fields.subtract(&changes.changed);
            owner.fields.subtract(&changes.removed);
        }
        owners.retain(|o| !o.fields.is_empty());
        if !written.changed.is_empty() {
            managers::add_or_merge(
                &mut owners,
                ctx.as_manager(ManagerOperation::Update, written.changed),
            );
        }
        managers::cap_update_managers(&mut owners);
    }
    managers::encode(new, owners);
}

/// The managers before a write: those that the client has sent (`requested`) if they are usable,
/// else those of the stored object.
fn managers_before_write(
    requested: Option<Value>,
    live: Option<&Value>,
    subresource: &str,
    touched: &[&FieldSet],
) -> Vec<Manager> {
    let stored = live.and_then(Value::as_array).map_or_default(Vec::as_slice);
    let live = || managers::decode_for_write(stored, touched).unwrap_or_default();
    match requested {
        // Managed fields cannot be changed through a subresource.
        Some(Value::Array(list)) if subresource.is_empty() => {
            if is_reset(&list) {
                return Vec::new();
            }
            if list == stored {
                return live();
            }
            managers::decode_sent(list)
                .filter(|m| !m.is_empty())
                .unwrap_or_else(live)
        }
        _ => live(),
    }
}

/// Restores the managed fields of `original` if admission has made them malformed in `mutated`.
pub fn restore_if_malformed(original: &Value, mutated: &mut Value) {
    let (before, after) = (
        list(original, &MANAGED_FIELDS),
        list(mutated, &MANAGED_FIELDS),
    );
    if after != before && managers::decode_sent(after.to_vec()).is_none() {
        managers::set_managed_fields(mutated, get(original, &MANAGED_FIELDS).cloned());
    }
}

fn is_reset(list: &[Value]) -> bool {
    match list {
        [] => true,
        [one] => one.as_object().is_some_and(kontiki_json::Map::is_empty),
        _ => false,
    }
}

/// If `new` differs from `old` only in the times of managed fields, restores the times of `old`, so
/// that the write is recognized as a no-op. Call it just before the object is stored.
pub fn keep_times_if_unchanged(old: &Value, new: &mut Value) {
    let Some(live) = get(old, &MANAGED_FIELDS) else {
        return;
    };
    let Some(Value::Array(list)) = get(new, &MANAGED_FIELDS) else {
        return;
    };
    let equal_ignoring_time = |a: &Value, b: &Value| match (a.as_object(), b.as_object()) {
        (Some(a), Some(b)) => {
            let len_without_time =
                |m: &'_ kontiki_json::Map| m.len() - usize::from(m.contains_key("time"));
            len_without_time(a) == len_without_time(b)
                && a.iter().all(|(k, v)| k == "time" || b.get(k) == Some(v))
        }
        _ => a == b,
    };
    let live_list = live.as_array().map_or_default(Vec::as_slice);
    if list.len() != live_list.len()
        || !list
            .iter()
            .zip(live_list)
            .all(|(a, b)| equal_ignoring_time(a, b))
    {
        return;
    }
    if equal_ignoring_managed_fields(old, new) {
        managers::set_managed_fields(new, Some(live.clone()));
    }
}

fn equal_ignoring_managed_fields(a: &Value, b: &Value) -> bool {
    let (Some(a), Some(b)) = (a.as_object(), b.as_object()) else {
        return false;
    };
    let metadata_equal = |a: &Value, b: &Value| match (a.as_object(), b.as_object()) {
        (Some(a), Some(b)) => {
            a.len() == b.len()
                && a.iter()
                    .all(|(k, v)| k == "managedFields" || b.get(k) == Some(v))
        }
        _ => a == b,
    };
    let equal = |k: &str, v: &Value| match b.get(k) {
        Some(other) if k == "metadata" => metadata_equal(v, other),
        other => other == Some(v),
    };
    a.len() == b.len() && a.iter().all(|(k, v)| equal(k, v))
}

/// [`apply_across_versions`] for a kind whose fields have the same names in all versions.
pub fn apply(
    schema: &Schema,
    live: Option<&Value>,
    config: &Value,
    ctx: &WriteContext<'_>,
    force: bool,
) -> Result<Value, ApplyError> {
    let applied = apply_across_versions(schema, live, config, ctx, force, &SameFields);
    match pin!(applied).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(applied) => applied,
        Poll::Pending => unreachable!("an apply only waits for conversions"),
    }
}

/// Applies `config` to the live object, or to an empty one of the same name, and returns the result
/// with its managed fields. The result needs defaulting like every decoded object. With `force`,
/// fields of other managers are taken over instead of causing conflicts.
pub async fn apply_across_versions(
    schema: &Schema,
    live: Option<&Value>,
    config: &Value,
    ctx: &WriteContext<'_>,
    force: bool,
    other_versions: &impl OtherVersions,
) -> Result<Value, ApplyError> {
    let cursor = SchemaCursor::root(schema);
    config::check(cursor, config, ctx)?;
    let mut live = live.cloned().unwrap_or_else(|| empty_object(cursor));
    let mut fields = applied_fields(Some(cursor), config);
    if let Some(ignored) = ctx.ignored_fields {
        fields.subtract_subtrees(ignored);
    }
    let mut applier = ctx.as_manager(ManagerOperation::Apply, fields);
    let owners = take_managers(cursor, &mut live, ctx)
        .into_iter()
        .map(|mut owner| {
            let own = other_versions.schema(&owner.api_version).unwrap_or(schema);
            owner.fields.collapse_atomic(SchemaCursor::root(own));
            owner
        });
    let (previous, mut others): (Vec<_>, _) = owners.partition(|o| o.has_same_identity(&applier));
    let previous = previous.first();
    others.retain(|o| ctx.keeps(&o.api_version));

    let mut object = merge(Some(cursor), Some(&live), config);
    if let Some(previous) = previous.filter(|p| ctx.keeps(&p.api_version)) {
        let versions = Versions {
            applied: (ctx.api_version, cursor),
            others: other_versions,
        };
        let owners = Vec::from_iter(others.iter().chain([&applier]));
        object = versions.prune(object, previous, &owners).await?;
        if other_versions.may_rename_fields()
            && other_versions.schema(&previous.api_version).is_some()
        {
            // The previous version may lack fields that are applied now.
            object = merge(Some(cursor), Some(&object), config);
        }
    }
    strip_unownable_fields(&mut applier.fields);
    let comparison = compare_objects(cursor, &live, &object, ctx.ignored_fields);
    let written = VersionChanges::new(ctx.api_version, comparison);
    drop_nulls(Some(cursor), &mut object);

    let used = others.iter().map(|o| o.api_version.as_str()).collect();
    let elsewhere =
        VersionChanges::in_versions(other_versions, used, (&live, &object), ctx.ignored_fields);
    let elsewhere = elsewhere.await?;
    let taken_over = LazyCell::new(|| match ctx.manager {
        KUBECTL => fields_of_client_side_apply(cursor, &live),
        _ => FieldSet::default(),
    });
    let mut conflicts = Vec::new();
    for other in &mut others {
        let changes = written.or_in_version(&other.api_version, &elsewhere);
        if !force && conflicts.len() < ERRORS_MAX {
            let mut fields = other.fields.intersection(&changes.changed);
            if !fields.is_empty() {
                fields.subtract(&taken_over);
                conflicts.extend(conflicts_with(other, &fields));
            }
        }
        other.fields.subtract(&changes.changed);
        other.fields.subtract(&changes.removed);
    }
    conflicts.truncate(ERRORS_MAX);
    if !conflicts.is_empty() {
        return Err(ApplyError::Conflicts(conflicts));
    }

    let is_live_but_for_nulls = || {
        let mut cleaned = live.clone();
        drop_nulls(Some(cursor), &mut cleaned);
        cleaned == object
    };
    if written.changed.is_empty() && written.removed.is_empty() && is_live_but_for_nulls() {
        // The object is unchanged except possibly for its ownership, so the time is kept.
        applier.time = previous.map_or_default(|b| b.time.clone());
    }
    others.push(applier);
    managers::encode(&mut object, others);
    if ctx.manager == KUBECTL {
        update_last_applied_annotation(&mut object, config);
    }
    Ok(object)
}

/// Removes the managers from the live object of an apply. If there are none, its fields get one, so
/// that changes of them are conflicts.
fn take_managers(
    cursor: SchemaCursor<'_>,
    live: &mut Value,
    ctx: &WriteContext<'_>,
) -> Vec<Manager> {
    let mut owners = managers::decode(managers::take_managed_fields(live)).unwrap_or_default();
    if owners.is_empty() {
        let comparison = compare_objects(cursor, &empty_object(cursor), live, ctx.ignored_fields);
        let fields = VersionChanges::new(ctx.api_version, comparison).changed;
        let first_owner = WriteContext {
            manager: BEFORE_FIRST_APPLY,
            ..*ctx
        };
        owners.push(first_owner.as_manager(ManagerOperation::Update, fields));
        owners.retain(|o| !o.fields.is_empty());
    }
    owners
}

fn conflicts_with(owner: &Manager, fields: &FieldSet) -> Vec<FieldConflict> {
    let manager = owner.conflict_name();
    fields
        .paths()
        .into_iter()
        .map(|field| FieldConflict {
            manager: manager.clone(),
            field,
        })
        .collect()
}

/// The fields that client-side `kubectl apply` has written, and that have not changed since.
fn fields_of_client_side_apply(cursor: SchemaCursor<'_>, live: &Value) -> FieldSet {
    let annotation = live
        .pointer("/metadata/annotations")
        .and_then(|a| a.get(LAST_APPLIED));
    let applied = annotation
        .and_then(Value::as_str)
        .and_then(|a| json::parse(a.as_bytes()).ok());
    let Some(Parsed { value: applied, .. }) = applied else {
        return FieldSet::default();
    };
    let mut fields = applied_fields(Some(cursor), &applied);
    fields.subtract(&compare_objects(cursor, &applied, live, None).modified);
    fields
}

/// Updates the annotation of client-side `kubectl apply`, if it exists. It is removed if the
/// annotations would get too large, which is why users switch to server-side apply.
fn update_last_applied_annotation(object: &mut Value, config: &Value) {
    let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") else {
        return;
    };
    let Some(annotation) = annotations.get_mut(LAST_APPLIED).filter(|a| **a != "") else {
        return;
    };
    let mut applied = config.clone();
    if let Some(Value::Object(annotations)) = applied.pointer_mut("/metadata/annotations") {
        annotations.remove(LAST_APPLIED);
    }
    *annotation = Value::String(format!("{applied}\n"));
    let size = |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if annotations.iter().map(size).sum::<usize>() > ANNOTATIONS_BYTES_MAX {
        annotations.remove(LAST_APPLIED);
    }
}

#[cfg(test)]
mod tests;
