//! Parses, applies and computes JSON merge patches (RFC 7386). No I/O.

use kontiki_json::{Map, Value};

use super::{PatchError, parse};
use crate::json::{remove_null_fields, type_name};

/// Parses a merge patch from the body of a request.
pub fn parse_patch(body: &[u8]) -> Result<Value, PatchError> {
    parse_patch_strictly(body).map(|(patch, _)| patch)
}

/// Like [`parse_patch`], but also returns the paths of duplicate fields.
pub fn parse_patch_strictly(body: &[u8]) -> Result<(Value, Vec<String>), PatchError> {
    let malformed = |e: String| PatchError::Malformed(format!("error decoding patch: {e}"));
    let parsed = parse(body).map_err(malformed)?;
    match parsed.value {
        Value::Null => Err(PatchError::Malformed("Invalid JSON Patch".into())),
        patch @ Value::Object(_) => Ok((patch, parsed.duplicates)),
        other => Err(malformed(format!(
            "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            type_name(&other)
        ))),
    }
}

/// Applies `patch` to `target`: null removes a field, objects are merged, everything else is
/// replaced.
///
/// Null fields of new values are removed, in lists too, as in kube-apiserver. Null items stay.
pub fn apply(target: &mut Value, patch: Value) {
    match (target, patch) {
        (Value::Object(target), Value::Object(patch)) => apply_map(target, patch),
        // In kube-apiserver, a list that replaces an object keeps its null fields.
        (target @ Value::Object(_), patch) => *target = patch,
        (target, mut patch) => {
            remove_null_fields(&mut patch);
            *target = patch;
        }
    }
}

fn apply_map(target: &mut Map, patch: Map) {
    for (key, value) in patch {
        if value.is_null() {
            target.remove(&key);
        } else {
            apply(target.entry(key).or_insert(Value::Null), value);
        }
    }
}

/// The merge patch that turns `from` into `to`. Values of `to` must not contain null, which a merge
/// patch cannot write.
pub fn diff(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else {
        return to.clone();
    };
    let mut patch = Map::new();
    for key in from.keys().filter(|k| !to.contains_key(k)) {
        patch.insert(key.clone(), Value::Null);
    }
    for (key, value) in to {
        match from.get(key) {
            Some(old) if old == value => {}
            // Merging an object replaces an old scalar or list, so the diff need not start with a
            // removal.
            Some(old) => {
                patch.insert(key.clone(), diff(old, value));
            }
            None => {
                patch.insert(key.clone(), value.clone());
            }
        }
    }
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;
    use proptest::prelude::*;

    use super::*;

    /// The examples of RFC 7386, appendix A, except for patches that are not objects, and with
    /// Kubernetes' handling of nulls in lists.
    #[test]
    fn examples_of_the_rfc() {
        for (target, patch, expected) in [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (
                json!({"a": "b"}),
                json!({"b": "c"}),
                json!({"a": "b", "b": "c"}),
            ),
            (json!({"a": "b"}), json!({"a": null}), json!({})),
            (
                json!({"a": "b", "b": "c"}),
                json!({"a": null}),
                json!({"b": "c"}),
            ),
            (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "c"}), json!({"a": ["b"]}), json!({"a": ["b"]})),
            (
                json!({"a": {"b": "c"}}),
                json!({"a": {"b": "d", "c": null}}),
                json!({"a": {"b": "d"}}),
            ),
            (
                json!({"a": [{"b": "c"}]}),
                json!({"a": [1]}),
                json!({"a": [1]}),
            ),
            (
                json!({"e": null}),
                json!({"a": 1}),
                json!({"a": 1, "e": null}),
            ),
            (
                json!([1, 2]),
                json!({"a": "b", "c": null}),
                json!({"a": "b"}),
            ),
            (
                json!({}),
                json!({"a": {"bb": {"ccc": null}}}),
                json!({"a": {"bb": {}}}),
            ),
        ] {
            let mut got = target.clone();
            apply(&mut got, patch.clone());
            assert_eq!(got, expected, "{target} + {patch}");
        }
    }

    #[test]
    fn malformed_patches_are_refused() {
        let text = |b: &[u8]| parse_patch(b).unwrap_err().to_string();
        assert_eq!(
            text(b"[]"),
            "error decoding patch: json: cannot unmarshal array into Go value of type map[string]interface {}"
        );
        assert_eq!(
            text(b"5"),
            "error decoding patch: json: cannot unmarshal number into Go value of type map[string]interface {}"
        );
        assert_eq!(
            text(b"x"),
            "error decoding patch: invalid character 'x' looking for beginning of value"
        );
        assert_eq!(text(b"null"), "Invalid JSON Patch");
        assert_eq!(parse_patch(b"[]").unwrap_err().code(), 400);
    }

    fn document() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            (0..4i64).prop_map(Value::from),
            "[a-c]".prop_map(Value::from)
        ];
        leaf.prop_recursive(4, 32, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map("[a-d]", inner, 0..4)
                    .prop_map(|m| Value::Object(m.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn applying_the_difference_gives_the_target(from in document(), to in document()) {
            let mut got = from.clone();
            apply(&mut got, diff(&from, &to));
            prop_assert_eq!(got, to);
        }
    }
}
