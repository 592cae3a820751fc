//! Decodes request bodies (objects, patches and delete options) from JSON, YAML or protobuf. No
//! I/O.

use bytes::Bytes;
use kontiki_api::{ApiError, Reason};
use kontiki_json::Value;
use kontiki_registry::CustomResource;
use kontiki_schema::{DecodedObject, ExpectedKind, Schema, protobuf};

use crate::engine::options::{DeleteOptions, FieldValidation, WriteVerb};
use crate::engine::patches::Patch;
use crate::kinds::kind::Kind;
use crate::kinds::schemas;

/// The media type without its parameters.
fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

fn unsupported_media_type() -> ApiError {
    ApiError::new(
        Reason::UnsupportedMediaType,
        "the body of the request was in an unknown format - accepted media types include: application/json, application/yaml, application/vnd.kubernetes.protobuf",
    )
}

/// Decodes a body as an object of this kind, with warnings about unknown fields.
pub(super) fn decode(
    content_type: &str,
    bytes: &Bytes,
    schema: &Schema,
    expected: ExpectedKind<'_>,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let mut repeated = Vec::new();
    let DecodedObject { value, warnings } = match media_type(content_type) {
        "" | "application/json" => {
            kontiki_schema::decode(bytes, schema, expected, validation.into())?
        }
        "application/yaml" => {
            let v = parse_yaml(bytes, validation, &mut repeated)?;
            // Here and for protobuf, `&[]` is the list of duplicate fields.
            kontiki_schema::decode_value(v, &[], bytes, schema, expected, validation.into())?
        }
        protobuf::MEDIA_TYPE => {
            let d = protobuf::decode(bytes).map_err(|e| ApiError::bad_request(e.to_string()))?;
            // As in upstream, protobuf has no unknown fields: those of a later version are skipped.
            let strictness = kontiki_schema::Strictness::Ignore;
            kontiki_schema::decode_value(d.object, &[], bytes, schema, expected, strictness)?
        }
        _ => return Err(unsupported_media_type()),
    };
    Ok((value, [repeated, warnings].concat()))
}

/// Parses YAML. Duplicate keys are refused, added to `warnings` or ignored.
fn parse_yaml(
    bytes: &[u8],
    validation: FieldValidation,
    warnings: &mut Vec<String>,
) -> Result<Value, ApiError> {
    let (mut value, repeated) = kontiki_schema::yaml::parse_strict(bytes)
        .map_err(|e| ApiError::bad_request(format!("error converting YAML to JSON: yaml: {e}")))?;
    match validation {
        FieldValidation::Strict if !repeated.is_empty() => {
            return Err(ApiError::bad_request(format!(
                "error strict decoding YAML: yaml: unmarshal errors:\n  {}",
                repeated.join("\n  ")
            )));
        }
        FieldValidation::Warn => warnings.extend(repeated),
        _ => {}
    }
    // `2.0` is an integer, also in YAML that is written as JSON.
    kontiki_apiextensions::canonicalize_numbers(&mut value);
    Ok(value)
}

/// Decodes an object of the resource: checked, defaulted, and in the version in which it is stored.
pub(super) fn object(
    kind: &Kind,
    content_type: &str,
    bytes: &Bytes,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let expected = schemas::expected_gvk(kind.resource);
    let (mut decoded, warnings) = match kind.custom_resource() {
        None => decode(content_type, bytes, kind.schema(), expected, validation)?,
        Some(custom) => decode_custom(custom, content_type, bytes, expected, validation)?,
    };
    // The engine version is the API version in which the REST engine handles objects of this kind;
    // it can differ from the served one.
    kind.to_engine_version_with_defaults(&mut decoded);
    Ok((decoded, warnings))
}

/// Decodes a body as a custom resource.
fn decode_custom(
    resource: &CustomResource,
    content_type: &str,
    bytes: &Bytes,
    expected: ExpectedKind<'_>,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let mut repeated = Vec::new();
    let (value, duplicates) = match media_type(content_type) {
        "" | "application/json" => {
            let parsed = kontiki_schema::json::parse(bytes);
            let parsed = parsed.map_err(|e| {
                let why = format!("couldn't get version/kind; json parse error: {e}");
                ApiError::bad_request(why)
            })?;
            (parsed.value, parsed.duplicates)
        }
        "application/yaml" => (parse_yaml(bytes, validation, &mut repeated)?, Vec::new()),
        _ => return Err(unsupported_media_type()),
    };
    let schema = &resource.version().schema;
    let strictness = validation.into();
    let decoded = kontiki_apiextensions::decode_value(
        value,
        &duplicates,
        bytes,
        schema,
        expected,
        strictness,
    )?;
    Ok((decoded.value, [repeated, decoded.warnings].concat()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PatchType {
    Json,
    Merge,
    Strategic,
    Apply,
}

/// The type of a patch, by its media type.
pub(super) fn patch_type(content_type: &str) -> Result<(PatchType, WriteVerb), ApiError> {
    Ok(match media_type(content_type) {
        "application/json-patch+json" => (PatchType::Json, WriteVerb::Patch),
        "application/merge-patch+json" => (PatchType::Merge, WriteVerb::Patch),
        "application/strategic-merge-patch+json" => (PatchType::Strategic, WriteVerb::Patch),
        "application/apply-patch+yaml" => (PatchType::Apply, WriteVerb::Apply),
        _ => {
            let mut e = ApiError::new(Reason::UnsupportedMediaType, "415: Unsupported Media Type");
            e.0.writes_empty_details = true;
            return Err(e);
        }
    })
}

/// Checks that objects of the kind can be patched in this way: custom resources have no strategic
/// merge patches.
pub(super) fn check_patch_type(kind: &Kind, patch_type: PatchType) -> Result<(), ApiError> {
    if patch_type == PatchType::Strategic && kind.custom_resource().is_some() {
        return Err(ApiError::new(
            Reason::UnsupportedMediaType,
            "the body of the request was in an unknown format - accepted media types include: application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml",
        ));
    }
    Ok(())
}

/// Parses a patch. It is checked against the schema when it is applied. Returns the warnings with
/// it.
pub(super) fn patch(
    patch_type: PatchType,
    bytes: Bytes,
    validation: FieldValidation,
) -> Result<(Patch, Vec<String>), ApiError> {
    let mut warnings = Vec::new();
    let patch = match patch_type {
        PatchType::Json => Patch::Json(bytes),
        PatchType::Merge => Patch::Merge(bytes),
        PatchType::Strategic => Patch::Strategic(bytes),
        PatchType::Apply => Patch::Apply(parse_yaml(&bytes, validation, &mut warnings)?),
    };
    Ok((patch, warnings))
}

/// Decodes the options of a deletion.
pub(super) fn delete_options(content_type: &str, bytes: &Bytes) -> Result<DeleteOptions, ApiError> {
    let is_json = matches!(media_type(content_type), "" | "application/json");
    let refuse = |why: String| {
        ApiError::bad_request(format!(
            "couldn't get version/kind; json parse error: {why}"
        ))
    };
    let options = match media_type(content_type) {
        "" | "application/json" => {
            kontiki_schema::json::parse(bytes)
                .map_err(|e| refuse(e.to_string()))?
                .value
        }
        "application/yaml" => parse_yaml(bytes, FieldValidation::Ignore, &mut Vec::new())?,
        protobuf::MEDIA_TYPE => {
            protobuf::decode(bytes)
                .map_err(|e| ApiError::bad_request(e.to_string()))?
                .object
        }
        _ => return Err(unsupported_media_type()),
    };
    if is_json && !options.is_object() && !options.is_null() {
        return Err(refuse("json: cannot unmarshal into Go value of type struct { APIVersion string; Kind string }".into()));
    }
    let kind = options
        .get("kind")
        .and_then(Value::as_str)
        .unwrap_or("DeleteOptions");
    if kind != "DeleteOptions" {
        let version = options
            .get("apiVersion")
            .and_then(Value::as_str)
            .unwrap_or("v1");
        return Err(ApiError::bad_request(format!(
            "no kind {kind:?} is registered for version {version:?} in scheme \"pkg/apis/meta/internalversion/scheme/register.go:27\""
        )));
    }
    let schema = schemas::delete_options();
    let mut checked = options;
    kontiki_schema::check(schema, &mut checked, kontiki_schema::Strictness::Ignore)
        .map_err(|e| ApiError::bad_request(e.to_string()))?;
    DeleteOptions::from_value(&checked)
}
