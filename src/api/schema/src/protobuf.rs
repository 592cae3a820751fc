//! Encodes and decodes objects as protobuf (`application/vnd.kubernetes.protobuf`), the default of
//! many Go clients. No I/O.
//!
//! A body is `k8s\0` and a `runtime.Unknown` with the kind and the message. [`encode`] and
//! [`decode`] convert from and to JSON values, with a table of the field numbers of every built-in
//! kind. Decoded objects contain the zero values that Go encodes, so they must be checked against
//! the schema like every other body.
//!
//! No input can cause a panic, and memory is limited. Custom resources and tables have no protobuf
//! form.

mod read;
mod table;
mod wire;
mod write;

use kontiki_json::{Map, Value};

use crate::budget::{DecodeBudget, LimitExceeded};
use table::{FieldType, MessageDescriptor};
use wire::{WireReader, put_bytes};

/// The media type.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// The prefix of every body.
pub const MAGIC: &[u8; 4] = b"k8s\0";

/// The maximum length of a body; requests are limited to less.
pub const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Why an object cannot be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtobufError {
    /// The kind has no protobuf form.
    #[error("object {kind} of {api_version} does not implement the protobuf marshalling interface")]
    NoSuchMessage {
        /// Group and version.
        api_version: String,
        /// Kind.
        kind: String,
    },
    /// A field of the object has the wrong type.
    #[error("{field}: {wanted} expected")]
    WrongType {
        /// The field.
        field: String,
        /// The type in the message.
        wanted: &'static str,
    },
    /// The body does not start with [`MAGIC`].
    #[error("provided data does not appear to be a protobuf message, expected prefix {MAGIC:?}")]
    NoMagic,
    /// The bytes are not a valid message of this kind.
    #[error("proto: {0}")]
    Malformed(&'static str),
    /// A body or a frame is longer than [`BODY_BYTES_MAX`].
    #[error("proto: the length of {0} is over the limit")]
    TooLong(&'static str),
    /// The object exceeds the limits of depth or memory.
    #[error("proto: {0}")]
    Exceeded(#[from] LimitExceeded),
    /// The encoding or content type is not supported.
    #[error("unexpected content type {0} of the embedded object")]
    ContentType(String),
}

/// A decoded object.
#[derive(Clone, Debug, PartialEq)]
pub struct DecodedProtobuf {
    /// Group and version, as in `apps/v1`.
    pub api_version: String,
    /// Kind.
    pub kind: String,
    /// The object, including `apiVersion` and `kind`.
    pub object: Value,
}

/// Whether a body has the prefix of protobuf.
pub fn is_protobuf(body: &[u8]) -> bool {
    body.starts_with(MAGIC)
}

/// Encodes an object of this version and kind with its envelope.
pub fn encode(api_version: &str, kind: &str, object: &Value) -> Result<Vec<u8>, ProtobufError> {
    Ok(envelope(
        api_version,
        kind,
        &encode_message(api_version, kind, object)?,
    ))
}

/// Encodes an object without an envelope, for [`envelope`] or [`ListFrame`].
pub fn encode_message(
    api_version: &str,
    kind: &str,
    object: &Value,
) -> Result<Vec<u8>, ProtobufError> {
    let message = message_of_kind(api_version, kind)?;
    let mut raw = Vec::with_capacity(1024);
    let fields = object.as_object().ok_or(ProtobufError::WrongType {
        field: kind.to_owned(),
        wanted: "an object",
    })?;
    // The last argument is the nesting depth.
    write::message(message, fields, &mut raw, 0)?;
    Ok(raw)
}

/// What surrounds the items of a list, so that it can be sent without being assembled. The items
/// come from [`encode_message`].
#[derive(Debug)]
pub struct ListFrame {
    /// What precedes the first item.
    pub head: Vec<u8>,
    /// The length of the whole body.
    pub body_bytes: usize,
    items_field: u32,
}

impl ListFrame {
    /// What follows the last item.
    pub const TAIL: &[u8] = ENVELOPE_TAIL;

    /// The frame of a list with this metadata, and with items of these lengths.
    pub fn new(
        api_version: &str,
        kind: &str,
        metadata: Value,
        item_lengths: impl IntoIterator<Item = usize>,
    ) -> Result<ListFrame, ProtobufError> {
        let metadata = Value::from_iter([("metadata", metadata)]);
        let metadata = encode_message(api_version, kind, &metadata)?;
        let mut fields = message_of_kind(api_version, kind)?.fields.iter();
        let field = fields.find(|f| f.name == "items");
        let field = field.ok_or_else(|| ProtobufError::WrongType {
            field: kind.to_owned(),
            wanted: "a list",
        })?;
        let item_bytes: usize = (item_lengths.into_iter())
            .map(|length| wire::bytes_field_len(field.number, length))
            .sum();
        let mut head = Vec::new();
        put_envelope_head(&mut head, api_version, kind, metadata.len() + item_bytes);
        head.extend_from_slice(&metadata);
        Ok(ListFrame {
            body_bytes: head.len() + item_bytes + ENVELOPE_TAIL.len(),
            head,
            items_field: field.number,
        })
    }

    /// Appends an item.
    pub fn put_item(&self, body: &mut Vec<u8>, message: &[u8]) {
        put_bytes(body, self.items_field, message);
    }
}

/// The empty fields 3 `contentEncoding` and 4 `contentType` of `Unknown`.
const ENVELOPE_TAIL: &[u8] = b"\x1a\x00\x22\x00";

/// Wraps an encoded message in the magic prefix and a `runtime.Unknown`.
pub fn envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(raw.len() + api_version.len() + kind.len() + 32);
    put_envelope_head(&mut body, api_version, kind, raw.len());
    body.extend_from_slice(raw);
    body.extend_from_slice(ENVELOPE_TAIL);
    body
}

/// Appends what precedes a message of `length` bytes.
fn put_envelope_head(body: &mut Vec<u8>, api_version: &str, kind: &str, length: usize) {
    // The fields of `Unknown`: 1 `typeMeta` (1 `apiVersion`, 2 `kind`), 2 `raw`.
    let mut type_meta = Vec::new();
    put_bytes(&mut type_meta, 1, api_version.as_bytes());
    put_bytes(&mut type_meta, 2, kind.as_bytes());
    body.extend_from_slice(MAGIC);
    put_bytes(body, 1, &type_meta);
    wire::put_length(body, 2, length);
}

/// Decodes a body.
pub fn decode(body: &[u8]) -> Result<DecodedProtobuf, ProtobufError> {
    decode_with_budget(body, &mut DecodeBudget::default())
}

fn decode_with_budget(
    body: &[u8],
    budget: &mut DecodeBudget,
) -> Result<DecodedProtobuf, ProtobufError> {
    if body.len() > BODY_BYTES_MAX {
        return Err(ProtobufError::TooLong("a body"));
    }
    let envelope = body.strip_prefix(MAGIC).ok_or(ProtobufError::NoMagic)?;
    let (mut api_version, mut kind, mut raw, mut content_type) =
        (String::new(), String::new(), &[][..], String::new());
    // The field numbers are explained in the function `envelope_around`.
    let mut reader = WireReader::new(envelope);
    while let Some(field) = reader.next_field()? {
        match field.number {
            1 => {
                let mut reader = WireReader::new(field.bytes()?);
                while let Some(field) = reader.next_field()? {
                    match field.number {
                        1 => api_version = field.string()?,
                        2 => kind = field.string()?,
                        _ => {}
                    }
                }
            }
            2 => raw = field.bytes()?,
            4 => content_type = field.string()?,
            _ => {}
        }
    }
    if !content_type.is_empty() && content_type != MEDIA_TYPE {
        return Err(ProtobufError::ContentType(content_type));
    }
    let mut fields = Map::new();
    // Counts one level of nesting. The argument is the length of the field's name, and the root has
    // none.
    budget.enter(0)?;
    read::message(
        message_of_kind(&api_version, &kind)?,
        raw,
        &mut fields,
        budget,
    )?;
    budget.leave(0);
    fields.insert("apiVersion".into(), api_version.clone().into());
    fields.insert("kind".into(), kind.clone().into());
    Ok(DecodedProtobuf {
        api_version,
        kind,
        object: Value::Object(fields),
    })
}

/// The message of a kind. The kinds of `meta.k8s.io`, such as `DeleteOptions`, are found under
/// every group.
fn message_of_kind(
    api_version: &str,
    kind: &str,
) -> Result<&'static MessageDescriptor, ProtobufError> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let name = crate::definition_name(group, version, kind);
    let shared = || table::message_by_name(&format!("io.k8s.apimachinery.pkg.apis.meta.v1.{kind}"));
    table::message_by_name(&name)
        .or_else(shared)
        .ok_or_else(|| ProtobufError::NoSuchMessage {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
        })
}

/// A frame of a watch: the length in four bytes, then a `WatchEvent` whose object is a body of
/// [`encode`].
pub fn watch_frame(event_type: &str, object: &[u8]) -> Vec<u8> {
    let mut raw = Vec::with_capacity(object.len() + 8);
    put_bytes(&mut raw, 1, object);
    let mut event = Vec::with_capacity(raw.len() + 24);
    put_bytes(&mut event, 1, event_type.as_bytes());
    put_bytes(&mut event, 2, &raw);
    let mut frame = Vec::with_capacity(event.len() + 4);
    // Objects are limited to much less than 4 GiB.
    frame.extend_from_slice(&u32::try_from(event.len()).unwrap_or(u32::MAX).to_be_bytes());
    frame.extend_from_slice(&event);
    frame
}

/// A frame of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchFrame<'a> {
    /// The event type, such as `ADDED`.
    pub event_type: String,
    /// The body of the object.
    pub object: &'a [u8],
    /// The length of the frame in bytes.
    pub length: usize,
}

/// Decodes the first frame of a watch; `None` if it is not complete.
pub fn read_watch_frame(stream: &[u8]) -> Result<Option<WatchFrame<'_>>, ProtobufError> {
    let Some((length, rest)) = stream.split_first_chunk::<4>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > BODY_BYTES_MAX {
        return Err(ProtobufError::TooLong("a frame"));
    }
    let Some(event) = rest.get(..length) else {
        return Ok(None);
    };
    let (mut event_type, mut object) = (String::new(), &[][..]);
    let mut reader = WireReader::new(event);
    while let Some(field) = reader.next_field()? {
        match field.number {
            1 => event_type = field.string()?,
            2 => {
                let mut reader = WireReader::new(field.bytes()?);
                while let Some(field) = reader.next_field()? {
                    if field.number == 1 {
                        object = field.bytes()?;
                    }
                }
            }
            _ => {}
        }
    }
    Ok(Some(WatchFrame {
        event_type,
        object,
        length: length + 4,
    }))
}

#[cfg(test)]
mod tests;
