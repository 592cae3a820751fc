//! Converts objects between API versions for admission (the engine's `KindVersions`) and for
//! managed fields. May call conversion webhooks. The *engine's version* is the storage version for
//! built-in kinds, and the version of the request for custom resources.

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::{ApiError, Resource, catalogue, object};
use kontiki_json::Value;
use kontiki_schema::check::drop_empty_lists;
use kontiki_schema::managed::{VersionChanges, manager_api_versions, merge_configuration};
use kontiki_schema::{ExpectedKind, Schema, Schemas, Strictness};

use super::Engine;
use crate::admission::webhook::KindVersions;
use crate::engine::managed_fields;
use crate::kinds::kind::Kind;
use crate::kinds::schemas;

#[async_trait]
impl KindVersions for Engine {
    fn equivalent_resources(&self, resource: &Resource) -> Vec<&'static Resource> {
        let Some(kind) = self.kinds.for_resource(resource) else {
            return Vec::new();
        };
        let others = self.kinds.all().into_iter().filter(|other| {
            Arc::ptr_eq(&other.cache, &kind.cache) && !std::ptr::eq(other.resource, kind.resource)
        });
        others.map(|other| other.resource).collect()
    }

    fn resource_for_kind(&self, api_version: &str, kind: &str) -> Option<&'static Resource> {
        let mut resources = self.kinds.all().into_iter().map(|k| k.resource);
        resources.find(|r| r.kind == kind && r.api_version() == api_version)
    }

    fn to_served<'a>(&self, stored: &'a Value, resource: &Resource) -> Cow<'a, Value> {
        match self.kinds.for_resource(resource) {
            Some(kind) if kind.is_converted_when_served() => {
                Cow::Owned(kind.to_served_version(stored))
            }
            Some(kind) if !has_version(&kind, stored) => {
                let converted = self.converter.convert_without_webhook(&kind, stored);
                converted.map_or(Cow::Borrowed(stored), Cow::Owned)
            }
            _ => Cow::Borrowed(stored),
        }
    }

    async fn convert_by_webhook(
        &self,
        object: &Value,
        resource: &Resource,
    ) -> Result<Option<Value>, ApiError> {
        let kind = self.kinds.for_resource(resource);
        let Some(kind) = kind.filter(|k| !has_version(k, object)) else {
            return Ok(None);
        };
        let converted = self
            .converter
            .convert_to_served_version(&kind, object.clone());
        converted.await.map(Some)
    }

    fn to_stored(
        &self,
        served: Value,
        resource: &Resource,
        strictness: Strictness,
    ) -> Result<Value, String> {
        let kind = self
            .kinds
            .for_resource(resource)
            .ok_or("the resource is gone")?;
        let expected = schemas::expected_gvk(kind.resource);
        let mut object = served;
        match kind.custom_resource() {
            None => object = check_against_schema(object, kind.schema(), expected, strictness)?,
            Some(custom) => {
                let schema = &custom.version().schema;
                kontiki_apiextensions::check_patched_object(
                    &mut object,
                    schema,
                    expected,
                    strictness,
                )
                .map_err(message)?;
            }
        }
        kind.to_engine_version_with_defaults(&mut object);
        Ok(object)
    }

    fn merge_configuration(
        &self,
        object: &Value,
        configuration: &Value,
        resource: &Resource,
        (group, version, kind): (&str, &str, &str),
    ) -> Result<Value, String> {
        if let Some(schema) = Schemas::builtin().get(group, version, kind) {
            return merge_configuration(schema, object, configuration);
        }
        let kind = self
            .kinds
            .for_resource(resource)
            .ok_or("the resource is gone")?;
        merge_configuration(kind.schema(), object, configuration)
    }

    fn check_subresource_body(
        &self,
        body: Value,
        (group, version, kind): (&str, &str, &str),
    ) -> Result<Value, String> {
        // The options of connections have no schema, and nothing reads them after admission.
        let Some(schema) = Schemas::builtin().get(group, version, kind) else {
            return Ok(body);
        };
        let expected = ExpectedKind {
            group,
            version,
            kind,
        };
        let mut body = check_against_schema(body, schema, expected, Strictness::Ignore)?;
        kontiki_schema::default(schema, &mut body);
        Ok(body)
    }
}

impl Engine {
    /// The versions of a built-in kind, other than that of the request, in which managers own
    /// fields of an object.
    pub(super) fn other_built_in_versions(&self, kind: &Kind, object: &Value) -> Vec<Arc<Kind>> {
        let resource = kind.resource;
        let is_other = |r: &&Resource| {
            (r.group, r.plural) == (resource.group, resource.plural)
                && r.version != resource.version
        };
        let others = catalogue::all().iter().filter(is_other);
        let used = others.filter(|r| {
            manager_api_versions(object)
                .iter()
                .any(|v| *v == r.api_version())
        });
        used.filter_map(|r| self.kinds.for_resource(r)).collect()
    }

    /// The changes that a write makes in [`Engine::other_built_in_versions`].
    pub(super) fn field_changes_in_other_built_in_versions(
        &self,
        kind: &Kind,
        old: &Value,
        new: &Value,
        subresource: &str,
    ) -> Vec<VersionChanges> {
        let changes = |other: Arc<Kind>| {
            let [before, after] = [old, new].map(|object| other.to_served_version(object));
            managed_fields::changes(&other, &before, &after, subresource)
        };
        self.other_built_in_versions(kind, old)
            .into_iter()
            .map(changes)
            .collect()
    }

    /// Returns the changes that a write makes in each other version that a field manager has used.
    /// Without a conversion webhook, custom resources have the same names in all versions.
    ///
    /// # Errors
    /// The webhook has failed.
    pub(super) async fn field_changes_in_other_versions(
        &self,
        kind: &Kind,
        old: &Value,
        new: &Value,
        subresource: &str,
    ) -> Result<Vec<VersionChanges>, ApiError> {
        let mut found = self.field_changes_in_other_built_in_versions(kind, old, new, subresource);
        if kind
            .crd_converter
            .as_ref()
            .is_none_or(|converter| converter.webhook.is_none())
        {
            return Ok(found);
        }
        let request_version = kind.resource.api_version();
        for version in manager_api_versions(old)
            .into_iter()
            .filter(|v| *v != request_version)
        {
            let (group, name) = version.split_once('/').unwrap_or_default();
            // Managers of a version that is no longer served keep their fields.
            let Some(other) = self.kinds.get(group, name, kind.resource.plural) else {
                continue;
            };
            let before = self
                .converter
                .convert_to_served_version(&other, old.clone())
                .await?;
            let after = self
                .converter
                .convert_to_served_version(&other, new.clone())
                .await?;
            let changes = || managed_fields::changes(&other, &before, &after, subresource);
            found.push(kontiki_base::run_cpu_bound(changes));
        }
        Ok(found)
    }
}

/// Whether an object has the version of the kind; those of built-in kinds are converted elsewhere.
fn has_version(kind: &Kind, object: &Value) -> bool {
    let api_version = object::text(object, &["apiVersion"]);
    kind.custom_resource().is_none() || api_version == kind.resource.api_version()
}

fn check_against_schema(
    v: Value,
    schema: &Schema,
    expected: ExpectedKind<'_>,
    strictness: Strictness,
) -> Result<Value, String> {
    // The value is parsed already, so there are no duplicate fields to report and no request body
    // to quote in errors.
    let decoded = kontiki_schema::decode_value(v, &[], b"", schema, expected, strictness);
    let mut value = decoded.map_err(message)?.value;
    drop_empty_lists(schema, &mut value);
    Ok(value)
}

fn message(e: ApiError) -> String {
    e.0.message
}
