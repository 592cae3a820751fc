//! Updates field ownership (`metadata.managedFields`) on writes and runs server-side apply, in the
//! version of the request. May call conversion webhooks.

use kontiki_api::object::{map_mut, text};
use kontiki_api::{ApiError, Cause, Reason};
use kontiki_json::Value;
use kontiki_registry::WritableMetadata;
use kontiki_schema::Strictness;
use kontiki_schema::check::drop_empty_lists;
use kontiki_schema::managed::{
    self, ApplyError, FieldSet, OtherVersions, VersionChanges, WriteContext,
};

use super::versions::ManagerVersions;
use crate::kinds::kind::Kind;
use crate::kinds::schemas;

/// What an entry of `managedFields` records about a write, beside its fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ManagedWrite<'a> {
    pub(crate) manager: &'a str,
    /// Empty for the object itself.
    pub(crate) subresource: &'a str,
    /// RFC 3339; empty if no time is recorded.
    pub(crate) time: &'a str,
}

/// The fields that a write to the object or to this subresource leaves unchanged, and does not own.
fn reset_fields(kind: &Kind, subresource: &str) -> Option<FieldSet> {
    if subresource.is_empty() && kind.resource.subresource("status").is_none() {
        return None;
    }
    let mut fields = kind.strategy.reset_fields(subresource).to_vec();
    let kept: Vec<[&str; 2]>;
    match kind.options.status_metadata {
        _ if subresource != "status" => {}
        WritableMetadata::Only(_) => fields.push(&["metadata"]),
        WritableMetadata::Except(names) => {
            kept = names.iter().map(|name| ["metadata", name]).collect();
            fields.extend(kept.iter().map(|path| &path[..]));
        }
    }
    Some(FieldSet::from_paths(&fields))
}

/// The changes of a write in the other versions that managers have used. If the conversion webhook
/// fails there are none, so that the write proceeds, as in upstream.
pub(super) async fn changes_in_other_versions(
    versions: &ManagerVersions<'_>,
    old: &Value,
    new: &Value,
    subresource: &str,
) -> Vec<VersionChanges> {
    let used = managed::manager_api_versions(old);
    if used
        .iter()
        .all(|version| versions.schema(version).is_none())
    {
        return Vec::new();
    }
    let ignored = reset_fields(versions.kind, subresource);
    let changes = VersionChanges::in_versions(versions, used, (old, new), ignored.as_ref());
    Box::pin(changes).await.unwrap_or_default()
}

/// Updates the managed fields of a changed object, in the version of the request. `versions` holds
/// the changes in other versions.
pub(crate) fn on_write(
    kind: &Kind,
    old: Option<&Value>,
    new: &mut Value,
    write: ManagedWrite<'_>,
    versions: &[VersionChanges],
) {
    let ignored = reset_fields(kind, write.subresource);
    let api_version = kind.resource.api_version();
    let ctx = WriteContext {
        manager: write.manager,
        api_version: &api_version,
        subresource: write.subresource,
        now: write.time,
        ignored_fields: ignored.as_ref(),
    };
    if kind.is_converted_when_served() {
        let old = old.map(|o| kind.to_served_version(o));
        let mut served = kind.to_served_version(new);
        managed::update_managed_fields(kind.schema(), old.as_ref(), &mut served, &ctx, versions);
        let meta = map_mut(new, &["metadata"]);
        match served.pointer("/metadata/managedFields") {
            Some(m) => drop(meta.insert("managedFields".into(), m.clone())),
            None => drop(meta.remove("managedFields")),
        }
    } else {
        managed::update_managed_fields(kind.schema(), old, new, &ctx, versions);
    }
    if kind.custom_resource().is_none() {
        drop_empty_lists(kind.storage_schema(), new);
    }
}

/// Applies a configuration, in the version of the request, to the live object.
pub(super) async fn apply(
    versions: &ManagerVersions<'_>,
    live: Option<&Value>,
    config: &Value,
    write: ManagedWrite<'_>,
    force: bool,
) -> Result<Value, ApiError> {
    let kind = versions.kind;
    let ignored = reset_fields(kind, write.subresource);
    let api_version = kind.resource.api_version();
    let ctx = WriteContext {
        manager: write.manager,
        api_version: &api_version,
        subresource: write.subresource,
        now: write.time,
        ignored_fields: ignored.as_ref(),
    };
    let converted = live
        .filter(|_| kind.is_converted_when_served())
        .map(|l| kind.to_served_version(l));
    check_applied_kind(config, kind.resource.kind)?;
    let live = converted.as_ref().or(live);
    let applied =
        managed::apply_across_versions(kind.schema(), live, config, &ctx, force, versions);
    let mut applied = applied.await.map_err(|e| to_api_error(&e))?;
    // Apply configurations lack the zero values of fields that upstream always serializes. Both
    // checks also bring the object into canonical form, and drop unknown fields without reporting
    // them.
    match kind.custom_resource() {
        None => {
            kontiki_schema::check(kind.schema(), &mut applied, Strictness::Ignore)
                .map_err(|e| ApiError::bad_request(e.to_string()))?;
        }
        Some(custom) => {
            let (schema, expected) = (
                &custom.version().schema,
                schemas::expected_gvk(kind.resource),
            );
            kontiki_apiextensions::check_patched_object(
                &mut applied,
                schema,
                expected,
                Strictness::Ignore,
            )?;
        }
    }
    // Converts from the version of the request to the version in which the REST engine processes
    // the kind.
    kind.to_engine_version_with_defaults(&mut applied);
    Ok(applied)
}

/// Refuses an apply configuration of another kind.
pub(crate) fn check_applied_kind(config: &Value, expected: &str) -> Result<(), ApiError> {
    let kind = text(config, &["kind"]);
    if kind == expected {
        return Ok(());
    }
    let api_version = text(config, &["apiVersion"]);
    Err(ApiError::bad_request(format!(
        "invalid object type: {api_version}, Kind={kind}"
    )))
}

/// The response to an apply that has failed.
pub(crate) fn to_api_error(error: &ApplyError) -> ApiError {
    match error {
        ApplyError::Conflicts(conflicts) => {
            let mut conflict = ApiError::new(Reason::Conflict, error.to_string());
            conflict.0.causes = conflicts
                .iter()
                .map(|c| Cause {
                    reason: "FieldManagerConflict".into(),
                    message: c.message(),
                    field: c.field.clone(),
                })
                .collect();
            conflict
        }
        ApplyError::BadRequest(_) => ApiError::bad_request(error.to_string()),
        ApplyError::SchemaMismatch { .. } | ApplyError::Conversion(_) => {
            ApiError::new(Reason::Unknown, error.to_string())
        }
    }
}
