//! Splits an input into the parts that a target needs.

use kontiki_json::Value;

/// The line between the parts of an input.
pub(crate) const SEPARATOR: &[u8] = b"\n---\n";

/// The first part and the rest, which is empty without a separator.
pub(crate) fn split(input: &[u8]) -> (&[u8], &[u8]) {
    let mut windows = input.windows(SEPARATOR.len());
    match windows.position(|window| window == SEPARATOR) {
        Some(at) => (&input[..at], &input[at + SEPARATOR.len()..]),
        None => (input, &[]),
    }
}

/// A JSON document, as the API server reads it.
pub(crate) fn document(part: &[u8]) -> Option<Value> {
    Some(kontiki_schema::json::parse(part).ok()?.value)
}
