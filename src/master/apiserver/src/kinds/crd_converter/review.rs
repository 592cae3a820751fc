//! Encodes the `ConversionReview` (`apiextensions.k8s.io`) that is sent to a conversion webhook,
//! and validates its response. No I/O.

use bytes::Bytes;
use kontiki_api::names;
use kontiki_api::object::{name, namespace, uid};
use kontiki_api::well_known::ANNOTATIONS_BYTES_MAX;
use kontiki_json::{Map, Value, json};
use kontiki_model::apiextensions_v1::ConversionReview;
use kontiki_model::meta_v1::TypeMeta;
use kontiki_schema::json::type_name;

use crate::egress::webhook_client::ReviewVersion;

const GROUP: &str = "apiextensions.k8s.io";
const KIND: &str = "ConversionReview";

/// The body of the request to the webhook.
pub(super) fn encode(
    version: ReviewVersion,
    uid: &str,
    desired: &str,
    objects: &[&mut Value],
) -> Bytes {
    #[derive(serde::Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Review<'a> {
        kind: &'a str,
        api_version: String,
        request: Request<'a>,
    }
    #[derive(serde::Serialize)]
    struct Request<'a> {
        uid: &'a str,
        #[serde(rename = "desiredAPIVersion")]
        desired: &'a str,
        objects: &'a [&'a mut Value],
    }
    let review = Review {
        kind: KIND,
        api_version: version.api_version(GROUP),
        request: Request {
            uid,
            desired,
            objects,
        },
    };
    let body = serde_json::to_vec(&review);
    body.expect("a review is written to memory").into()
}

/// Returns the converted objects in the response to the request with this UID. They are not
/// validated yet.
///
/// # Errors
/// The response is invalid, or the webhook could not convert the objects.
pub(super) fn parse_response(
    body: &[u8],
    version: ReviewVersion,
    expected_uid: &str,
) -> Result<Vec<Value>, String> {
    let review = kontiki_schema::json::parse(body);
    let review = review.map_err(|e| format!("couldn't get version/kind; json parse error: {e}"))?;
    let mut json = review.value;
    let review = ConversionReview::of(&json);
    let (api_version, kind) = (review.api_version().get(), review.kind().get());
    let expected = version.api_version(GROUP);
    // Only `v1` requires the response to repeat the type and the UID.
    let is_checked = version == ReviewVersion::V1;
    if is_checked && (api_version, kind) != (expected.as_str(), KIND) {
        let got = match api_version {
            "" => "/",
            other_version => other_version,
        };
        return Err(format!(
            "expected webhook response of {expected}, Kind={KIND}, got {got}, Kind={kind}"
        ));
    }
    let Some(response) = review.response().present() else {
        return Err("no response provided".to_owned());
    };
    let response_uid = response.uid().get();
    if is_checked && response_uid != expected_uid {
        return Err(format!(
            "expected response.uid={expected_uid:?}, got {response_uid:?}"
        ));
    }
    let status = response.result().status().get();
    if status != "Success" {
        return Err(match response.result().message().get() {
            "" => format!("response.result.status was '{status}', not 'Success'"),
            message => message.to_owned(),
        });
    }
    let mut review = ConversionReview::of_mut(&mut json);
    match review
        .response()
        .converted_objects()
        .remove()
        .unwrap_or_default()
    {
        Value::Array(objects) => Ok(objects),
        Value::Null => Ok(Vec::new()),
        other => Err(format!(
            "json: cannot unmarshal {} into Go struct field ConversionResponse.response.convertedObjects of type []runtime.RawExtension",
            type_name(&other)
        )),
    }
}

/// Returns the converted object with the metadata of the original; only labels and annotations may
/// change.
///
/// # Errors
/// The converted object is invalid.
pub(super) fn validate_converted_object(
    original: &Value,
    mut converted: Value,
    api_version: &str,
) -> Result<Value, String> {
    let kind = TypeMeta::of(&converted).kind().get();
    if kind.is_empty() {
        return Err(format!(
            "Object 'Kind' is missing in '{}'",
            kontiki_api::field::abbreviate(&converted.to_string(), 256)
        ));
    }
    let version = TypeMeta::of(&converted).api_version().get();
    if version != api_version {
        let why = "invalid groupVersion";
        return Err(format!(
            "{why} (expected {api_version}, received {version})"
        ));
    }
    let expected = TypeMeta::of(original).kind().get();
    if kind != expected {
        let why = "invalid kind";
        return Err(format!("{why} (expected {expected}, received {kind})"));
    }
    for (field_name, read_field) in [
        ("name", name as fn(&Value) -> &str),
        ("namespace", namespace),
        ("UID", uid),
    ] {
        let (before, after) = (read_field(original), read_field(&converted));
        if before != after {
            return Err(format!(
                "must have the same {field_name}: {before} != {after}"
            ));
        }
    }
    let mut metadata = original["metadata"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    let new_metadata = match converted.get_mut("metadata").map(Value::take) {
        Some(Value::Object(new_metadata)) => new_metadata,
        Some(other) => {
            let found = go_type(&other);
            return Err(format!(
                "invalid metadata of type {found} in converted object"
            ));
        }
        None => return Err("missing metadata in converted object".to_owned()),
    };
    for field in ["labels", "annotations"] {
        match new_metadata.get(field) {
            None | Some(Value::Null) => drop(metadata.remove(field)),
            Some(Value::Object(entries)) => {
                validate_labels_or_annotations(field, entries, metadata.get(field))?;
                metadata.insert(field.to_owned(), json!(entries));
            }
            Some(other) => {
                let found = go_type(other);
                let why = format!("invalid metadata.{field} of type {found} in converted object");
                return Err(why);
            }
        }
    }
    converted["metadata"] = Value::Object(metadata);
    Ok(converted)
}

/// Validates labels or annotations, except those that the original object already had.
fn validate_labels_or_annotations(
    field: &str,
    entries: &Map,
    before: Option<&Value>,
) -> Result<(), String> {
    if let Some((key, value)) = entries.iter().find(|(_, value)| !value.is_string()) {
        let found = go_type(value);
        let why = format!("must be a string, but is {found} in converted object");
        return Err(format!("metadata.{field}[{key}] {why}"));
    }
    if before.and_then(Value::as_object) == Some(entries) {
        return Ok(());
    }
    let mut errors = Vec::new();
    let mut add = |path: &str, value: &str, why: String| {
        errors.push(format!("{path}: Invalid value: {value:?}: {why}"));
    };
    let mut bytes = 0;
    for (key, value) in entries {
        let value = value.as_str().unwrap_or_default();
        bytes += key.len() + value.len();
        if field == "labels" {
            for why in names::qualified_name_errors(key) {
                add("metadata.labels", key, why);
            }
            for why in names::label_value_errors(value) {
                add("metadata.labels", value, why);
            }
        } else {
            for why in names::qualified_name_errors(&key.to_lowercase()) {
                add("metadata.annotation", key, why);
            }
        }
    }
    if field == "annotations" && bytes > ANNOTATIONS_BYTES_MAX {
        let why = format!("may not be more than {ANNOTATIONS_BYTES_MAX} bytes");
        errors.push(format!("metadata.annotation: Too long: {why}"));
    }
    match &errors[..] {
        [] => Ok(()),
        [one] => Err(one.clone()),
        several => Err(format!("[{}]", several.join(", "))),
    }
}

/// The Go type name that upstream's messages use for a value.
fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(n) if n.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_validated_as_in_upstream() {
        let answer = |response: Value| json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response});
        let parse = |version, answer: &Value| {
            parse_response(answer.to_string().as_bytes(), version, "u").map(|objects| objects.len())
        };
        let success = json!({"status": "Success"});
        let good = answer(json!({"uid": "u", "result": success, "convertedObjects": [{}, {}]}));
        assert_eq!(parse(ReviewVersion::V1, &good), Ok(2));
        for (wrong, why) in [
            (
                json!({}),
                "expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got /, Kind=",
            ),
            (answer(Value::Null), "no response provided"),
            (
                answer(json!({"uid": "x"})),
                "expected response.uid=\"u\", got \"x\"",
            ),
            (
                answer(json!({"uid": "u"})),
                "response.result.status was '', not 'Success'",
            ),
            (
                answer(json!({"uid": "u", "result": {"status": "Failure", "message": "no way"}})),
                "no way",
            ),
        ] {
            assert_eq!(parse(ReviewVersion::V1, &wrong), Err(why.to_owned()));
        }
        // `v1beta1` has no such checks.
        let without_type_and_uid =
            json!({"response": {"result": success, "convertedObjects": [{}]}});
        assert_eq!(parse(ReviewVersion::V1Beta1, &without_type_and_uid), Ok(1));
    }

    #[test]
    fn only_labels_and_annotations_of_the_metadata_change() {
        type Change<'a> = &'a dyn Fn(&mut Value);
        let metadata = json!({"name": "a", "namespace": "n", "uid": "u", "generation": 3, "labels": {"old": "1"}});
        let original =
            json!({"apiVersion": "g/v1", "kind": "K", "metadata": metadata, "spec": {"x": 1}});
        let converted = |change: &dyn Fn(&mut Value)| {
            let mut object = json!({"apiVersion": "g/v2", "kind": "K", "metadata": {"name": "a", "namespace": "n", "uid": "u"}});
            change(&mut object);
            validate_converted_object(&original, object, "g/v2")
        };
        let accepted = converted(&|o| {
            o["metadata"]["labels"] = json!({"new": "2"});
            o["metadata"]["generation"] = 9.into();
            o["spec"] = json!({"y": 1});
        });
        let accepted = accepted.expect("valid");
        assert_eq!(accepted["spec"], json!({"y": 1}));
        assert_eq!(
            accepted["metadata"],
            json!({"name": "a", "namespace": "n", "uid": "u", "generation": 3, "labels": {"new": "2"}})
        );
        let cases: [(Change<'_>, &str); 7] = [
            (
                &|o| o["kind"] = "L".into(),
                "invalid kind (expected K, received L)",
            ),
            (
                &|o| o["apiVersion"] = "g/v1".into(),
                "invalid groupVersion (expected g/v2, received g/v1)",
            ),
            (
                &|o| o["metadata"]["uid"] = "v".into(),
                "must have the same UID: u != v",
            ),
            (
                &|o| o["metadata"]["name"] = "b".into(),
                "must have the same name: a != b",
            ),
            (
                &|o| o["metadata"]["labels"] = json!([]),
                "invalid metadata.labels of type []interface {} in converted object",
            ),
            (
                &|o| o["metadata"]["labels"] = json!({"a": 1}),
                "metadata.labels[a] must be a string, but is int64 in converted object",
            ),
            (
                &|o| o["metadata"]["annotations"] = json!({"-": ""}),
                "metadata.annotation: Invalid value: \"-\": ",
            ),
        ];
        for (change, why) in cases {
            let refused = converted(change).expect_err(why);
            assert!(refused.starts_with(why), "{refused}");
        }
    }
}
