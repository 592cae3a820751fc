//! A JSON request body. The parser agrees with serde_json, and what it accepts can be stored.

use kontiki_json::{RawJson, Value};
use kontiki_schema::json::{SyntaxError, parse};

use crate::oracles::{assert_same, assert_storable, with_float_numbers};

pub(crate) fn run(input: &[u8]) {
    // Damaged text in the store causes no panic when it is decoded on demand.
    let on_demand = Value::from_encoded(input.to_vec().into()).map(|v| kontiki_json::json!(v));
    // Like Go, the parser replaces invalid UTF-8 and unpaired surrogates. `RawJson` checks only
    // the grammar.
    let is_json = serde_json::from_str::<RawJson<'_>>(&String::from_utf8_lossy(input)).is_ok();
    let value = match parse(input) {
        Ok(parsed) => parsed.value,
        Err(SyntaxError::Exceeded(_) | SyntaxError::NumberOutOfRange(_)) => return,
        Err(error) => return assert!(!is_json, "JSON is refused: {error}"),
    };
    assert!(is_json, "invalid JSON is accepted");
    assert_storable(&value);
    if let Ok(reference) = serde_json::from_slice::<Value>(input) {
        if reference.is_object() {
            assert_eq!(
                on_demand.as_ref(),
                Ok(&reference),
                "decoding on demand reads another value"
            );
        }
        let (expected, found) = (with_float_numbers(&reference), with_float_numbers(&value));
        assert_same(&expected, &found, "serde_json reads another value");
    }
}
