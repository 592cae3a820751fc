//! Decodes request bodies as custom resources, with the errors of upstream's codecs. No I/O.

use kontiki_api::ApiError;
use kontiki_api::field::{Error, ErrorKind, Path};
use kontiki_api::object::{name, text};
use kontiki_json::Value;
use kontiki_schema::body_summary;
use kontiki_schema::{DecodedObject, ExpectedKind, Strictness};

use crate::StructuralSchema;
use crate::structural::MalformedMetadata;

const BODY_BYTES_MAX: usize = 4096;

/// The counterpart of [`kontiki_schema::decode_value`] for custom resources: checks `apiVersion`
/// and `kind`, prunes, and reports unknown and duplicate fields. `body` is only for error messages.
/// Defaults are not set.
///
/// # Errors
/// 400 if the body is not an object, has no kind, has another version, has malformed metadata or,
/// under [`Strictness::Strict`], has unknown or duplicate fields. 422 if it has another kind.
pub fn decode_value(
    mut value: Value,
    duplicates: &[String],
    body: &[u8],
    schema: &StructuralSchema,
    expected: ExpectedKind<'_>,
    strictness: Strictness,
) -> Result<DecodedObject, ApiError> {
    let is_text = |key: &str| value.get(key).is_none_or(|v| v.is_string() || v.is_null());
    if !(value.is_object() || value.is_null()) || !is_text("apiVersion") || !is_text("kind") {
        // These errors are the same for all kinds, so the decoder of built-in kinds reports them,
        // with the schema converted to its type.
        let builtin = schema.as_builtin_schema();
        return kontiki_schema::decode_value(
            value, duplicates, body, builtin, expected, strictness,
        );
    }
    let kind = text(&value, &["kind"]);
    if kind.is_empty() {
        let body_text = String::from_utf8_lossy(&body[..body.len().min(BODY_BYTES_MAX)]);
        return Err(ApiError::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): Object 'Kind' is missing in '{body_text}' ({})",
            expected.kind,
            body_summary(body)
        )));
    }
    let api_version = text(&value, &["apiVersion"]);
    if api_version != expected.api_version() {
        return Err(ApiError::bad_request(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({})",
            expected.api_version()
        )));
    }
    check_kind(&value, expected)?;
    let refuse = |why: &str| {
        let ExpectedKind { version, kind, .. } = expected;
        ApiError::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: {why}"
        ))
    };
    // `coerce` prunes the object, and returns the paths of the unknown fields.
    let pruned = schema.coerce(&mut value, MalformedMetadata::Refused);
    let unknown = pruned.map_err(|e| refuse(&e))?;
    let warnings = warnings(duplicates, &unknown, strictness);
    if strictness == Strictness::Strict && !warnings.is_empty() {
        return Err(refuse(&strict_error(&warnings)));
    }
    Ok(DecodedObject { value, warnings })
}

/// [`decode_value`] for the result of a patch or an apply. Returns warnings.
///
/// # Errors
/// 422 if the object has another kind or version, has malformed metadata or, under
/// [`Strictness::Strict`], has unknown fields.
pub fn check_patched_object(
    value: &mut Value,
    schema: &StructuralSchema,
    expected: ExpectedKind<'_>,
    strictness: Strictness,
) -> Result<Vec<String>, ApiError> {
    // Upstream reports the whole object as the invalid value, followed by the reason.
    let refuse = |why: String| {
        let error = Error::new(ErrorKind::Invalid, &Path::new("patch"), None, why);
        ApiError::invalid("", "", "", &[error])
    };
    if text(value, &["kind"]).is_empty() {
        return Err(refuse("Object 'Kind' is missing".to_owned()));
    }
    check_kind(value, expected)?;
    let unknown = schema
        .coerce(value, MalformedMetadata::Refused)
        .map_err(refuse)?;
    let warnings = warnings(&[], &unknown, strictness);
    if strictness == Strictness::Strict && !warnings.is_empty() {
        return Err(refuse(strict_error(&warnings)));
    }
    Ok(warnings)
}

/// Refuses objects of another kind or version.
fn check_kind(value: &Value, expected: ExpectedKind<'_>) -> Result<(), ApiError> {
    let (kind, api_version) = (text(value, &["kind"]), text(value, &["apiVersion"]));
    let mut errors = Vec::new();
    for (field, found, wanted) in [
        ("kind", kind, expected.kind),
        ("apiVersion", api_version, &expected.api_version()),
    ] {
        if found != wanted {
            let detail = format!("must be {wanted}");
            errors.push(Error::invalid(&Path::new(field), found, detail));
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
    Err(ApiError::invalid(group, kind, name(value), &errors))
}

fn warnings(duplicates: &[String], unknown: &[String], strictness: Strictness) -> Vec<String> {
    if strictness == Strictness::Ignore {
        return Vec::new();
    }
    let duplicates = duplicates
        .iter()
        .map(|path| format!("duplicate field \"{path}\""));
    let unknown = unknown
        .iter()
        .map(|path| format!("unknown field \"{path}\""));
    duplicates.chain(unknown).collect()
}

fn strict_error(warnings: &[String]) -> String {
    format!("strict decoding error: {}", warnings.join(", "))
}

#[cfg(test)]
mod tests;
