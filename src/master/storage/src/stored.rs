//! The stored format of objects, and its conversion to the JSON that is served. No I/O.
//!
//! A stored value is a format byte, the offset of the object's body, and the object as JSON without
//! its resourceVersion: `[format][u16 little endian][{"apiVersion":…,"kind":…,"metadata":{…},…}]`.
//! `apiVersion`, `kind` and `metadata` come first. The served JSON is therefore built by inserting
//! the revision at a known offset, and a list item, which has neither apiVersion nor kind, is a
//! slice of it.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_apiextensions::EncodedDefault;
use kontiki_cost::Lazy;
use kontiki_json::{Map, RawJson, Value};
use kontiki_schema::RESERVED_KEY;
use memchr::memmem::Finder;

/// The format that this version writes.
const FORMAT: u8 = 1;
/// The format of [encrypted](crate::encryption) objects, which are decrypted before they
/// get here.
pub(crate) const ENCRYPTED: u8 = 2;
const HEADER_BYTES: usize = 3;
/// The start of the body. The resourceVersion is inserted after it.
const METADATA: &[u8] = b"\"metadata\":{";
const REVISION: &[u8] = b"\"resourceVersion\":\"";

/// A stored value in an unknown format.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The format byte is unknown.
    #[error("stored object has format {0}, this binary reads format {FORMAT}")]
    Unknown(u8),
    /// It is still encrypted.
    #[error("stored object cannot be decrypted")]
    Encrypted,
    /// The value is truncated or malformed.
    #[error("stored object is damaged")]
    Damaged,
}

/// Encodes an object for the store, without its resourceVersion.
pub fn encode(object: &Value) -> Bytes {
    encode_with_defaults(object, &[])
}

/// Encodes an object, inserting these defaults of its CRD's schema (already JSON text) for fields
/// that it lacks. No default may be in its metadata.
pub fn encode_with_defaults(object: &Value, defaults: &[EncodedDefault<'_>]) -> Bytes {
    let map = object.as_object().expect("an object is a JSON object");
    let bytes: usize = defaults.iter().map(|d| d.json.len()).sum();
    let mut out = Vec::with_capacity(2048 + bytes);
    out.extend_from_slice(&[FORMAT, 0, 0]);
    out.push(b'{');
    for key in ["apiVersion", "kind"] {
        if let Some(v) = map.get(key) {
            write_field(&mut out, key, v);
            out.push(b',');
        }
    }
    let body_offset =
        u16::try_from(out.len() - HEADER_BYTES).expect("apiVersion and kind are short");
    out[1..3].copy_from_slice(&body_offset.to_le_bytes());
    out.extend_from_slice(METADATA);
    let mut first = true;
    for (key, v) in map
        .get("metadata")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
    {
        if key == "resourceVersion" {
            continue;
        }
        if !std::mem::take(&mut first) {
            out.push(b',');
        }
        write_field(&mut out, key, v);
    }
    assert!(!first, "an object has a name and a uid");
    out.push(b'}');
    if defaults.is_empty() {
        for (key, v) in map.iter().filter(|(key, _)| !is_leading_field(key)) {
            out.push(b',');
            write_field(&mut out, key, v);
        }
    } else {
        let defaults: Vec<&EncodedDefault<'_>> = defaults.iter().collect();
        write_fields_with_defaults(&mut out, map, &defaults, 0);
    }
    out.push(b'}');
    Bytes::from(out)
}

/// Whether this top-level field is written before all others.
fn is_leading_field(key: &str) -> bool {
    matches!(key, "apiVersion" | "kind" | "metadata")
}

/// Writes the fields of a JSON object at this depth, sorted by name and merged with the defaults
/// that it lacks.
fn write_fields_with_defaults(
    out: &mut Vec<u8>,
    map: &Map,
    defaults: &[&EncodedDefault<'_>],
    depth: usize,
) {
    let mut defaults_by_field: BTreeMap<&str, Vec<&EncodedDefault<'_>>> = BTreeMap::new();
    defaults_by_field.extend(map.keys().map(|name| (name.as_str(), Vec::new())));
    for default in defaults {
        defaults_by_field
            .entry(default.path[depth])
            .or_default()
            .push(default);
    }
    for (name, defaults) in defaults_by_field {
        if depth == 0 && is_leading_field(name) {
            continue;
        }
        if !out.ends_with(b"{") {
            out.push(b',');
        }
        match (map.get(name), &defaults[..]) {
            (Some(Value::Object(nested)), [_, ..]) => {
                write_key(out, name);
                out.push(b'{');
                write_fields_with_defaults(out, nested, &defaults, depth + 1);
                out.push(b'}');
            }
            (Some(v), _) => write_field(out, name, v),
            (None, defaults) => {
                write_key(out, name);
                defaults
                    .iter()
                    .for_each(|d| out.extend_from_slice(d.json.as_bytes()));
            }
        }
    }
}

fn write_key(out: &mut Vec<u8>, key: &str) {
    serde_json::to_writer(&mut *out, key).expect("a string is written to memory");
    out.push(b':');
}

fn write_field(out: &mut Vec<u8>, name: &str, value: &Value) {
    write_key(out, name);
    value.write_to(out);
}

/// Splits a stored value into the offset of the body and the JSON.
fn parse_header(stored: &[u8]) -> Result<(usize, &[u8]), FormatError> {
    let [format, low, high, json @ ..] = stored else {
        return Err(FormatError::Damaged);
    };
    match *format {
        FORMAT => {}
        ENCRYPTED => return Err(FormatError::Encrypted),
        other => return Err(FormatError::Unknown(other)),
    }
    let body_offset = usize::from(u16::from_le_bytes([*low, *high]));
    if json
        .get(body_offset..)
        .is_none_or(|b| !b.starts_with(METADATA))
    {
        return Err(FormatError::Damaged);
    }
    Ok((body_offset, json))
}

/// The JSON of a stored value, without a resourceVersion.
pub fn json(stored: &[u8]) -> Result<&[u8], FormatError> {
    parse_header(stored).map(|(_, json)| json)
}

/// Reads the JSON of a stored object, whose parts are decoded on demand. Earlier versions could
/// store objects that nest too deeply for parsers, or have the key that `serde_json` reserves.
/// Those parts are left out, so that such an object can still be written and deleted.
///
/// # Errors
/// The bytes are not JSON.
pub fn try_parse(json: &Bytes) -> serde_json::Result<Value> {
    fn readable_part(raw: RawJson<'_>, levels: usize) -> serde_json::Result<Value> {
        let below = |raw| readable_part(raw, levels - 1);
        match raw.0.as_bytes().first() {
            Some(b'{' | b'[') if levels == 0 => Ok(Value::Null),
            Some(b'{') => {
                let fields: BTreeMap<String, RawJson<'_>> = serde_json::from_str(raw.0)?;
                let fields = fields.into_iter().filter(|(key, _)| key != RESERVED_KEY);
                fields.map(|(key, raw)| Ok((key, below(raw)?))).collect()
            }
            Some(b'[') => serde_json::from_str::<Vec<RawJson<'_>>>(raw.0)?
                .into_iter()
                .map(below)
                .collect(),
            _ => serde_json::from_str(raw.0),
        }
    }
    match Value::from_encoded(json.clone()) {
        Ok(object) if !has_reserved_key(json) => Ok(object),
        _ => readable_part(serde_json::from_slice(json)?, kontiki_schema::DEPTH_MAX),
    }
}

fn has_reserved_key(json: &[u8]) -> bool {
    static FINDER: Lazy<Finder<'_>> = Lazy::new(|| Finder::new(RESERVED_KEY));
    // Inside a string, a quote follows a backslash.
    FINDER.find_iter(json).any(|at| {
        matches!(json[..at], [.., b'{' | b',', b'"'])
            && json[at + RESERVED_KEY.len()..].starts_with(b"\":")
    })
}

/// As [`try_parse`], for bytes from the cache or the engine.
pub fn parse(json: &Bytes) -> Value {
    try_parse(json).expect("the cache holds JSON")
}

/// The served bytes of an object: JSON with its resourceVersion.
#[derive(Clone, Debug)]
pub struct ServedJson {
    /// The whole object.
    pub bytes: Bytes,
    /// The offset of the body, after apiVersion and kind.
    body_offset: u16,
    /// The number of digits of the revision.
    revision_digits: u8,
}

impl ServedJson {
    /// Encodes the object at a revision, between the bytes `before` and `after`. Both results share
    /// one buffer.
    pub fn with_prefix_and_suffix(
        stored: &[u8],
        revision: u64,
        before: &[u8],
        after: &[u8],
    ) -> Result<(ServedJson, Bytes), FormatError> {
        let (body_offset, json) = parse_header(stored)?;
        let insert_at = body_offset + METADATA.len();
        let digits = revision.to_string();
        let mut out = BytesMut::with_capacity(
            before.len() + json.len() + REVISION.len() + digits.len() + 2 + after.len(),
        );
        out.put_slice(before);
        out.put_slice(&json[..insert_at]);
        out.put_slice(REVISION);
        out.put_slice(digits.as_bytes());
        out.put_slice(b"\",");
        out.put_slice(&json[insert_at..]);
        out.put_slice(after);
        let buffer = out.freeze();
        let bytes = buffer.slice(before.len()..buffer.len() - after.len());
        let body_offset = u16::try_from(body_offset).map_err(|_| FormatError::Damaged)?;
        let digits = u8::try_from(digits.len()).expect("a u64 has 20 digits at most");
        Ok((
            ServedJson {
                bytes,
                body_offset,
                revision_digits: digits,
            },
            buffer,
        ))
    }

    /// Encodes the object at a revision.
    pub fn new(stored: &[u8], revision: u64) -> Result<ServedJson, FormatError> {
        ServedJson::with_prefix_and_suffix(stored, revision, b"", b"").map(|(s, _)| s)
    }

    /// The length of the opening brace, apiVersion and kind, which the items of lists lack.
    pub fn body_offset(&self) -> usize {
        self.body_offset.into()
    }

    /// The same object in another encoding.
    pub fn with_bytes(&self, bytes: impl Into<Bytes>) -> ServedJson {
        let bytes = bytes.into();
        ServedJson { bytes, ..*self }
    }

    /// The JSON before and after the resourceVersion.
    pub fn without_revision(&self) -> [&[u8]; 2] {
        let from = usize::from(self.body_offset) + METADATA.len();
        let to = from + REVISION.len() + usize::from(self.revision_digits) + b"\",".len();
        [&self.bytes[..from], &self.bytes[to..]]
    }

    /// The object with another resourceVersion.
    pub fn at_revision(&self, revision: u64) -> Bytes {
        let from = usize::from(self.body_offset) + METADATA.len() + REVISION.len();
        let to = from + usize::from(self.revision_digits);
        let digits = revision.to_string();
        let mut out = BytesMut::with_capacity(self.bytes.len() + digits.len());
        out.put_slice(&self.bytes[..from]);
        out.put_slice(digits.as_bytes());
        out.put_slice(&self.bytes[to..]);
        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn what_earlier_versions_stored_can_be_read_and_stored_again() {
        let deep = format!("{}1{}", r#"{"a":["#.repeat(100), "]}".repeat(100));
        for spec in [deep.as_str(), r#"{"$serde_json::private::RawValue":1}"#] {
            let json = format!(r#"{{"metadata":{{"name":"x"}},"spec":{spec}}}"#);
            assert!(serde_json::from_str::<serde_json::Value>(&json).is_err());
            let object = parse(&json.into());
            assert_eq!(object["metadata"]["name"], "x");
            assert_eq!(kontiki_schema::check_storable(&object), Ok(()));
            assert!(object.to_string().parse::<serde_json::Value>().is_ok());
        }
    }

    #[test]
    fn the_revision_is_inserted_and_replaced() {
        let object = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a", "uid": "u", "resourceVersion": "7"}, "data": {"x": "y"}});
        let stored = encode(&object);
        assert_eq!(stored[0], FORMAT);
        let served = ServedJson::new(&stored, 42).expect("own format");
        let mut want = object.clone();
        want["metadata"]["resourceVersion"] = "42".into();
        assert_eq!(
            serde_json::from_slice::<Value>(&served.bytes).expect("JSON"),
            want
        );
        want["metadata"]["resourceVersion"] = "1000".into();
        assert_eq!(
            serde_json::from_slice::<Value>(&served.at_revision(1000)).expect("JSON"),
            want
        );
        let item = [&b"{"[..], &served.bytes[served.body_offset()..]].concat();
        let item: Value = serde_json::from_slice(&item).expect("JSON");
        assert_eq!(
            item,
            json!({"metadata": {"name": "a", "uid": "u", "resourceVersion": "42"}, "data": {"x": "y"}})
        );
    }

    #[test]
    fn the_stored_format_is_stable() {
        let object = json!({"kind": "K", "apiVersion": "v1", "metadata": {"name": "a"}, "z": 1});
        let golden = b"\x01\x1e\x00{\"apiVersion\":\"v1\",\"kind\":\"K\",\"metadata\":{\"name\":\"a\"},\"z\":1}";
        assert_eq!(encode(&object)[..], golden[..]);
    }

    #[test]
    fn defaults_are_inserted_where_they_belong() {
        let object = json!({"kind": "K", "apiVersion": "g/v1", "metadata": {"name": "a"}, "spec": {"b": 1, "d": {}}, "z": 1});
        let default = |path, json| EncodedDefault { path, json };
        let defaults = [
            default(vec!["spec", "c"], "[3]"),
            default(vec!["spec", "d", "e"], "{\"f\":4}"),
            default(vec!["y"], "2"),
        ];
        let mut whole = object.clone();
        whole["spec"] = json!({"b": 1, "c": [3], "d": {"e": {"f": 4}}});
        whole["y"] = 2.into();
        assert_eq!(encode_with_defaults(&object, &defaults), encode(&whole));
    }

    #[test]
    fn malformed_values_are_refused() {
        assert!(matches!(json(b""), Err(FormatError::Damaged)));
        assert!(matches!(json(b"\x09\0\0{}"), Err(FormatError::Unknown(9))));
        assert!(matches!(json(b"\x01\x01\0{}"), Err(FormatError::Damaged)));
    }

    #[test]
    fn the_reserved_key_is_harmless_inside_a_string() {
        let quoted = format!("{{\"{RESERVED_KEY}");
        let object = json!({"a": ["", RESERVED_KEY], "b": RESERVED_KEY, quoted: 1});
        let parsed = parse(&object.to_vec().into());
        assert!(parsed.as_object().and_then(Map::encoded_depth).is_some());
        assert_eq!(parsed, object);
    }
}
