//! Encodes DNS queries.

const TYPE_A: u16 = 1;
const CLASS_IN: u16 = 1;

/// A DNS query for the A records of a name.
///
/// # Panics
/// Panics if a label of the name is too long.
pub fn a_record_query(name: &str) -> Vec<u8> {
    // Recursion desired, one question.
    let mut bytes = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len()).expect("a short label"));
        bytes.extend(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend(TYPE_A.to_be_bytes());
    bytes.extend(CLASS_IN.to_be_bytes());
    bytes
}
