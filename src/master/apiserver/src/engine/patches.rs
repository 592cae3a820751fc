//! Applies a patch to a stored object in the version of the request, then checks and defaults the
//! result like any other request body. No I/O.

use bytes::Bytes;
use kontiki_api::field::{Error, ErrorKind, Path};
use kontiki_api::object::map_mut;
use kontiki_api::{ApiError, Reason};
use kontiki_json::Value;
use kontiki_schema::patch::{PatchError, json, merge, strategic};
use kontiki_schema::{DecodedObject, ExpectedKind, Schema, Strictness};

use crate::engine::options::FieldValidation;
use crate::engine::untouched_items::UntouchedItems;
use crate::kinds::kind::Kind;
use crate::kinds::schemas;

/// The body of a patch request.
pub(crate) enum Patch {
    /// RFC 6902.
    Json(Bytes),
    /// RFC 7386.
    Merge(Bytes),
    /// Strategic merge patch.
    Strategic(Bytes),
    /// Server-side apply; decoded, as it may be YAML.
    Apply(Value),
}

/// Applies a patch to a stored object. Returns the checked and defaulted result, with warnings for
/// the client.
pub(crate) fn apply(
    kind: &Kind,
    old: &Value,
    patch: &Patch,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let (new, mut warnings) = apply_unchecked(
        kind.schema(),
        kind.to_served_version(old),
        patch,
        validation,
    )?;
    if let Some(new) = check_changed_items(kind, old, &new, patch) {
        return Ok((new, warnings));
    }
    let (new, further) = check_and_default(kind, old, new, validation)?;
    warnings.extend(further);
    Ok((new, warnings))
}

/// As [`check_and_default`], without the stored items of long lists. `None` if there are none, or
/// if there is something to report, whose paths need all items. With a generation, a new default in
/// only some items would count as a change.
fn check_changed_items(kind: &Kind, old: &Value, new: &Value, patch: &Patch) -> Option<Value> {
    let is_plain = kind.custom_resource().is_none() && !kind.is_converted_when_served();
    if !is_plain || kind.options.has_generation || !matches!(patch, Patch::Json(_)) {
        return None;
    }
    let mut new = new.clone();
    let items = Some(UntouchedItems::take(&mut new, old)).filter(|items| !items.is_empty())?;
    let (mut new, _) = check_and_default(kind, old, new, FieldValidation::Strict).ok()?;
    items.restore(&mut new).then_some(new)
}

fn check_and_default(
    kind: &Kind,
    old: &Value,
    mut new: Value,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let expected = schemas::expected_gvk(kind.resource);
    let mut warnings = Vec::new();
    let untouched = Untouched::take(kind, &mut new, old);
    match kind.custom_resource() {
        None => warnings.extend(check_patched_object(
            kind.schema(),
            expected,
            &mut new,
            validation,
        )?),
        Some(custom) => {
            let schema = &custom.version().schema;
            let checked = kontiki_apiextensions::check_patched_object(
                &mut new,
                schema,
                expected,
                validation.into(),
            );
            warnings.extend(checked?);
        }
    }
    // The REST engine has built-in kinds in their storage version, and custom resources in the
    // version of the request.
    if untouched.spec.is_some() {
        kontiki_schema::default(kind.schema(), &mut new);
        // Defaults of other fields may depend on the spec.
        untouched.restore(&mut new);
        kind.strategy.default(&mut new);
    } else {
        kind.to_engine_version_with_defaults(&mut new);
    }
    untouched.restore(&mut new);
    Ok((new, warnings))
}

/// The large parts of a built-in object that a patch has left alone. They keep their stored form,
/// and are not checked again.
#[derive(Default)]
struct Untouched {
    spec: Option<Value>,
    managed_fields: Option<Value>,
}

impl Untouched {
    fn take(kind: &Kind, new: &mut Value, old: &Value) -> Untouched {
        if kind.custom_resource().is_some() || kind.is_converted_when_served() {
            return Untouched::default();
        }
        let take = |new: &mut Value, old: &Value, name: &str| {
            let is_untouched = old.get(name).is_some_and(|old| new.get(name) == Some(old));
            new.as_object_mut().filter(|_| is_untouched)?.remove(name)
        };
        let metadata = new.get_mut("metadata");
        Untouched {
            managed_fields: metadata.and_then(|new| take(new, &old["metadata"], "managedFields")),
            spec: take(new, old, "spec"),
        }
    }

    fn restore(&self, new: &mut Value) {
        if let Some(spec) = &self.spec {
            map_mut(new, &[]).insert("spec".into(), spec.clone());
        }
        if let Some(managers) = &self.managed_fields {
            map_mut(new, &["metadata"]).insert("managedFields".into(), managers.clone());
        }
    }
}

/// Applies a patch to a virtual object: one that is never stored, such as a Scale.
pub(crate) fn apply_to_virtual_object(
    schema: &Schema,
    expected: ExpectedKind<'_>,
    old: &Value,
    patch: &Patch,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let (mut new, mut warnings) = apply_unchecked(schema, old.clone(), patch, validation)?;
    warnings.extend(check_patched_object(
        schema, expected, &mut new, validation,
    )?);
    Ok((new, warnings))
}

/// The patched object, which is not checked yet, and the warnings about the patch itself.
fn apply_unchecked(
    schema: &Schema,
    mut value: Value,
    patch: &Patch,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), ApiError> {
    let duplicate_warnings = |paths: Vec<String>| {
        paths
            .iter()
            .map(|path| format!("duplicate field {path:?}"))
            .collect()
    };
    let warnings: Vec<String> = match patch {
        Patch::Json(body) => {
            let mut p = json::parse_patch(body).map_err(|e| to_api_error(&e))?;
            let warnings = std::mem::take(&mut p.warnings);
            json::apply(&mut value, p).map_err(|e| to_api_error(&e))?;
            warnings
        }
        Patch::Merge(body) => {
            let (p, duplicates) =
                merge::parse_patch_strictly(body).map_err(|e| to_api_error(&e))?;
            merge::apply(&mut value, p);
            duplicate_warnings(duplicates)
        }
        Patch::Strategic(body) => {
            let (mut p, duplicates) =
                strategic::parse_patch_strictly(body).map_err(|e| to_api_error(&e))?;
            // Unlike in the other patches, upstream takes `2.0` for an integer.
            kontiki_apiextensions::canonicalize_numbers(&mut p);
            strategic::apply(schema, &mut value, p).map_err(|e| to_api_error(&e))?;
            duplicate_warnings(duplicates)
        }
        Patch::Apply(_) => unreachable!("the callers pass an apply to the field manager"),
    };
    Ok((value, report(warnings, validation)?))
}

/// The warnings that the client gets, or with strict validation its refusal.
fn report(warnings: Vec<String>, validation: FieldValidation) -> Result<Vec<String>, ApiError> {
    match validation {
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Strict if !warnings.is_empty() => Err(invalid_patch(format!(
            "strict decoding error: {}",
            warnings.join(", ")
        ))),
        _ => Ok(warnings),
    }
}

/// Upstream reports the whole object as the invalid value, followed by the reason.
fn invalid_patch(why: String) -> ApiError {
    let error = Error::new(ErrorKind::Invalid, &Path::new("patch"), None, why);
    ApiError::invalid("", "", "", &[error])
}

/// Checks a patched object, and returns warnings.
fn check_patched_object(
    schema: &Schema,
    expected: ExpectedKind<'_>,
    object: &mut Value,
    validation: FieldValidation,
) -> Result<Vec<String>, ApiError> {
    // A patched value has no duplicate fields (`&[]`), and no request body that errors could quote
    // (`b""`).
    let patched = std::mem::take(object);
    let checked =
        kontiki_schema::decode_value(patched, &[], b"", schema, expected, Strictness::Warn);
    let DecodedObject { value, warnings } = checked.map_err(|e| invalid_patch(e.0.message))?;
    *object = value;
    report(warnings, validation)
}

fn to_api_error(e: &PatchError) -> ApiError {
    let mut error = match e {
        PatchError::Malformed(_) => ApiError::bad_request(e.to_string()),
        PatchError::TooManyOperations(_) => {
            return ApiError::new(
                Reason::RequestEntityTooLarge,
                format!("Request entity too large: {e}"),
            );
        }
        // Upstream replaces the reason by this text.
        PatchError::DoesNotApply(_) | PatchError::TestFailed(_) => {
            let mut error = ApiError::new(
                Reason::Invalid,
                "the server rejected our request due to an error in our request",
            );
            error.0.writes_empty_details = true;
            error
        }
        PatchError::Strategic(_) => ApiError::new(Reason::Unknown, e.to_string()),
    };
    error.0.code = e.code();
    error
}
