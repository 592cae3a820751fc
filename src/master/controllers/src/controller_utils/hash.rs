//! Computes the hashes of pod templates that appear in the names of ReplicaSets and
//! ControllerRevisions.

/// Upstream's alphabet of `SafeEncodeString`: without vowels, so that hashes do not contain words.
const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// The FNV-1a hash of a text and the collision count, if there is one, encoded with [`ALPHABET`].
pub(crate) fn name_suffix_hash(text: &str, collision_count: Option<i32>) -> String {
    let count = collision_count.map_or_default(|n| n.to_string());
    let sum = text
        .bytes()
        .chain(count.bytes())
        .fold(0x811c_9dc5_u32, |hash, byte| {
            (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
        });
    let encode = |digit: u8| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()]);
    sum.to_string().bytes().map(encode).collect()
}
