//! Converts objects between API versions for admission (the engine's `KindVersions`) and for
//! managed fields. May call conversion webhooks. The *engine's version* is the storage version for
//! built-in kinds, and the version of the request for custom resources.

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use kontiki_api::{ApiError, Resource, catalogue, object};
use kontiki_apiextensions::CustomResourceVersion;
use kontiki_json::Value;
use kontiki_model::{metadata, metadata_mut};
use kontiki_schema::check::drop_empty_lists;
use kontiki_schema::managed::{ConversionError, OtherVersions, merge_configuration};
use kontiki_schema::{ExpectedKind, Schema, Schemas, Strictness};

use super::Engine;
use crate::admission::webhook::KindVersions;
use crate::kinds::conversion::Converter;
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
        if let Some(schema) = Schemas::of(self.kinds.version()).get(group, version, kind) {
            return merge_configuration(schema, object, configuration).map_err(|e| e.to_string());
        }
        let kind = self
            .kinds
            .for_resource(resource)
            .ok_or("the resource is gone")?;
        merge_configuration(kind.schema(), object, configuration).map_err(|e| e.to_string())
    }

    fn check_subresource_body(
        &self,
        body: Value,
        (group, version, kind): (&str, &str, &str),
    ) -> Result<Value, String> {
        // The options of connections have no schema, and nothing reads them after admission.
        let Some(schema) = Schemas::of(self.kinds.version()).get(group, version, kind) else {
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

/// The versions of a kind other than that of a request, in which fields may have other names, and
/// lists other types. Versions that are no longer served count, because their managers still own
/// fields.
pub(super) struct ManagerVersions<'a> {
    pub(super) converter: &'a Converter,
    /// The version of the request.
    pub(super) kind: &'a Kind,
}

impl ManagerVersions<'_> {
    /// The name of a version, if that has the group of the kind.
    fn name<'v>(&self, api_version: &'v str) -> Option<&'v str> {
        let name = api_version.strip_prefix(self.kind.resource.group)?;
        name.strip_prefix('/')
    }

    fn built_in(&self, api_version: &str) -> Option<&'static Resource> {
        let resource = self.kind.resource;
        catalogue::by_name(resource.group, self.name(api_version)?, resource.plural)
    }

    fn custom(&self, api_version: &str) -> Option<&CustomResourceVersion> {
        let name = self.name(api_version)?;
        let mut versions = self.kind.custom_resource()?.definition().versions.iter();
        versions.find(|version| version.name == name)
    }
}

impl OtherVersions for ManagerVersions<'_> {
    fn schema(&self, api_version: &str) -> Option<&Schema> {
        if self.name(api_version)? == self.kind.resource.version {
            return None;
        }
        match &self.kind.crd_converter {
            None => self
                .built_in(api_version)
                .map(|r| schemas::for_resource(r, self.kind.kubernetes)),
            Some(_) => Some(self.custom(api_version)?.schema.as_builtin_schema()),
        }
    }

    fn may_rename_fields(&self) -> bool {
        let converter = self.kind.crd_converter.as_ref();
        converter.is_none_or(|converter| converter.webhook.is_some())
    }

    async fn convert(
        &self,
        mut object: Value,
        api_version: &str,
    ) -> Result<Value, ConversionError> {
        if !self.may_rename_fields() {
            return Ok(object);
        }
        if let Some(version) = self.custom(api_version) {
            let converted = self.converter.convert_to(self.kind, version, object);
            return converted.await.map_err(message).map_err(ConversionError);
        }
        let from = self.built_in(object::text(&object, &["apiVersion"]));
        if let Some((from, to)) = from.zip(self.built_in(api_version)) {
            // As in upstream, required fields that are missing come back with their zero values.
            // A value of a wrong type is refused when the result of the write is checked.
            let schema = schemas::for_resource(from, self.kind.kubernetes);
            let _ = kontiki_schema::check(schema, &mut object, Strictness::Ignore);
            kontiki_registry::convert(&mut object, from, to);
        }
        Ok(object)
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
    if metadata(&value).managed_fields().is_empty() {
        metadata_mut(&mut value).managed_fields().remove();
    }
    Ok(value)
}

fn message(e: ApiError) -> String {
    e.0.message
}
