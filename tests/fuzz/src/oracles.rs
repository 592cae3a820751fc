//! Checks that several targets share.

use kontiki_json::Value;

/// The API server stores objects as JSON, and reads them with serde_json.
#[track_caller]
pub(crate) fn assert_storable(value: &Value) {
    kontiki_schema::check_storable(value).expect("an accepted value can be stored");
    let stored = serde_json::to_vec(value).expect("a value is written to memory");
    match serde_json::from_slice(&stored) {
        Ok(read) => assert_same(value, &read, "a stored value changes"),
        Err(error) => panic!("a stored value cannot be read: {error}"),
    }
}

/// Like `assert_eq`, but prints only the first difference.
#[track_caller]
pub(crate) fn assert_same(expected: &Value, found: &Value, problem: &str) {
    assert!(
        expected == found,
        "{problem}: {}",
        first_difference(Some(expected), Some(found))
    );
}

fn first_difference(expected: Option<&Value>, found: Option<&Value>) -> String {
    let nested = match (expected, found) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            let key = a.keys().chain(b.keys()).find(|k| a.get(k) != b.get(k));
            key.map(|key| format!(".{key}{}", first_difference(a.get(key), b.get(key))))
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            let index = (0..a.len().max(b.len())).find(|i| a.get(*i) != b.get(*i));
            index.map(|i| format!("[{i}]{}", first_difference(a.get(i), b.get(i))))
        }
        _ => None,
    };
    let text = |value: Option<&Value>| value.map_or("nothing".into(), Value::to_string);
    nested.unwrap_or_else(|| format!(" is {} instead of {}", text(found), text(expected)))
}

/// The value with all numbers as floats, for parsers that differ on whether `-0` or `1e3` is an
/// integer.
pub(crate) fn with_float_numbers(value: &Value) -> Value {
    match value {
        Value::Number(number) => number.as_f64().into(),
        Value::Array(items) => items.iter().map(with_float_numbers).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| (key.clone(), with_float_numbers(value)))
            .collect(),
        other => other.clone(),
    }
}
