//! Decodes request bodies as objects of the expected kind, with the errors of upstream's codecs. No
//! I/O.

use kontiki_api::ApiError;
use kontiki_json::Value;

use crate::builtin::Schemas;
use crate::check::{Strictness, check_keeping_empty_lists};
use crate::json;
use crate::schema::Schema;

/// The maximum number of bytes of an unrecognized body that its error quotes.
const SUMMARY_BYTES_MAX: usize = 30;

/// The kind that a request expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedKind<'a> {
    /// The group, or empty for the core group.
    pub group: &'a str,
    /// The version.
    pub version: &'a str,
    /// The kind.
    pub kind: &'a str,
}

impl ExpectedKind<'_> {
    /// The `apiVersion` of such an object.
    pub fn api_version(&self) -> String {
        group_version(self.group, self.version)
    }
}

/// A decoded object.
#[derive(Clone, Debug, PartialEq)]
pub struct DecodedObject {
    /// The object in canonical form, with `apiVersion` and `kind`. Empty lists are kept until
    /// managed fields are updated ([`crate::check::drop_empty_lists`]).
    pub value: Value,
    /// Warnings for the client: `unknown field "spec.foo"`, `duplicate field "spec.bar"`.
    pub warnings: Vec<String>,
}

/// Decodes a JSON body as an object of the expected kind.
///
/// # Errors
/// 400 if the body is not JSON, has another kind or version, has a field of the wrong type or,
/// under [`Strictness::Strict`], has unknown or duplicate fields.
pub fn decode(
    body: &[u8],
    schema: &Schema,
    expected: ExpectedKind<'_>,
    strictness: Strictness,
) -> Result<DecodedObject, ApiError> {
    let parsed = json::parse(body).map_err(|e| unrecognised(body, expected, &e.to_string()))?;
    decode_value(
        parsed.value,
        &parsed.duplicates,
        body,
        schema,
        expected,
        strictness,
    )
}

/// [`decode`] for a parsed value, such as YAML; `body` is only for error messages. An empty list of
/// managed fields stays, as it resets them.
///
/// # Errors
/// The same as [`decode`].
pub fn decode_value(
    mut value: Value,
    duplicates: &[String],
    body: &[u8],
    schema: &Schema,
    expected: ExpectedKind<'_>,
    strictness: Strictness,
) -> Result<DecodedObject, ApiError> {
    let (api_version, kind) = type_meta(&value).map_err(|e| unrecognised(body, expected, &e))?;
    let (group, version) = match api_version.rsplit_once('/') {
        Some(gv) => gv,
        None if api_version.is_empty() => (expected.group, expected.version),
        None => ("", api_version),
    };
    let kind = if kind.is_empty() { expected.kind } else { kind };
    let refuse = |kind: &str, version: &str, why: &dyn std::fmt::Display| {
        let wanted = expected.kind;
        ApiError::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {wanted}: {why}"
        ))
    };
    if (group, version, kind) != (expected.group, expected.version, expected.kind) {
        return Err(if Schemas::builtin().get(group, version, kind).is_none() {
            let gv = group_version(group, version);
            let scheme = go_scheme_location(expected.group);
            refuse(
                kind,
                version,
                &format!("no kind {kind:?} is registered for version {gv:?} in scheme {scheme:?}"),
            )
        } else if kind == expected.kind {
            ApiError::bad_request(format!(
                "the API version in the data ({}) does not match the expected API version ({})",
                group_version(group, version),
                expected.api_version()
            ))
        } else {
            refuse(
                kind,
                version,
                &format!(
                    "converting ({version}.{kind}) to ({}.{}): unknown conversion",
                    go_package(expected.group),
                    expected.kind
                ),
            )
        });
    }
    let refuse = |why: &dyn std::fmt::Display| refuse(expected.kind, expected.version, why);
    let resets_managers = value["metadata"]["managedFields"] == Value::Array(Vec::new());
    let checked =
        check_keeping_empty_lists(schema, &mut value, strictness).map_err(|e| refuse(&e))?;
    if resets_managers {
        value["metadata"]["managedFields"] = Value::Array(Vec::new());
    }
    let mut warnings = Vec::new();
    if strictness != Strictness::Ignore {
        warnings.extend(
            checked
                .unknown_fields
                .iter()
                .map(|p| format!("unknown field {p:?}")),
        );
        // The value of an unknown field is not read, so nothing in it counts as a duplicate.
        let is_unknown = |path: &str| {
            let mut rests = checked
                .unknown_fields
                .iter()
                .filter_map(|u| path.strip_prefix(u));
            rests.any(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let known = duplicates.iter().filter(|path| !is_unknown(path));
        warnings.extend(known.map(|p| format!("duplicate field {p:?}")));
    }
    if strictness == Strictness::Strict && !warnings.is_empty() {
        return Err(refuse(&format!(
            "strict decoding error: {}",
            warnings.join(", ")
        )));
    }
    if let Value::Object(map) = &mut value {
        map.insert("apiVersion".into(), expected.api_version().into());
        map.insert("kind".into(), expected.kind.into());
    }
    Ok(DecodedObject { value, warnings })
}

/// The `apiVersion` and `kind` as written.
fn type_meta(value: &Value) -> Result<(&str, &str), String> {
    let map = match value {
        Value::Object(map) => map,
        Value::Null => return Ok(("", "")),
        other => {
            return Err(format!(
                "json: cannot unmarshal {} into Go value of type struct {{ APIVersion string \
                 \"json:\\\"apiVersion,omitempty\\\"\"; Kind string \"json:\\\"kind,omitempty\\\"\" }}",
                json::type_name(other)
            ));
        }
    };
    let text = |name: &str| match map.get(name) {
        None | Some(Value::Null) => Ok(""),
        Some(Value::String(s)) => Ok(s.as_str()),
        Some(other) => Err(format!(
            "json: cannot unmarshal {} into Go struct field .{name} of type string",
            json::type_name(other)
        )),
    };
    Ok((text("apiVersion")?, text("kind")?))
}

fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() {
        version.to_owned()
    } else {
        [group, "/", version].concat()
    }
}

/// The start of a body: as text if it looks like JSON, otherwise in hexadecimal.
pub fn body_summary(body: &[u8]) -> String {
    let start = &body[..body.len().min(SUMMARY_BYTES_MAX)];
    let mut text = match start.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(start).into_owned(),
        Some(_) => start.iter().map(|b| format!("{b:02x}")).collect(),
    };
    if start.len() < body.len() {
        text.push_str(" ...");
    }
    text
}

/// The error for a body without a known kind.
fn unrecognised(body: &[u8], expected: ExpectedKind<'_>, why: &str) -> ApiError {
    let summary = body_summary(body);
    ApiError::bad_request(format!(
        "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: {why} ({summary})",
        expected.kind
    ))
}

/// The source location of the Go scheme in which upstream registers a group's kinds. Upstream's
/// error messages contain it.
fn go_scheme_location(group: &str) -> &'static str {
    match group {
        "apiextensions.k8s.io" => "pkg/apiserver/apiserver.go:55",
        "apiregistration.k8s.io" => "pkg/apiserver/scheme/scheme.go:28",
        _ => "pkg/api/legacyscheme/scheme.go:30",
    }
}

/// The Go package of a group's internal types.
fn go_package(group: &str) -> &str {
    match group {
        "" => "core",
        g => g.split('.').next().unwrap_or(g),
    }
}

#[cfg(test)]
mod tests;
