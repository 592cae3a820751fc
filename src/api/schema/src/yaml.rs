//! Reads YAML as JSON values, and writes it. No I/O.
//!
//! In request bodies and in files of upstream's formats, scalars are interpreted as by upstream's
//! library, which follows YAML 1.1: `yes` is true and `0644` is octal. Kontiki's own files follow
//! YAML 1.2 ([`parse_1_2`]). Aliases are expanded to copies, each of which is charged to the memory
//! budget.

use std::borrow::Cow;
use std::collections::HashMap;

use encoding_rs::{Encoding, UTF_8};
use granit_parser::{Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use kontiki_json::{Map, Number, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::budget::{DEPTH_MAX, DecodeBudget, LimitExceeded, check_key};
use crate::json::{self, SyntaxError, remove_null_fields};
use crate::scalar::decode_base64;

/// The maximum number of duplicate keys that are reported.
const DUPLICATES_MAX: usize = 100;
/// The merge key, which adds the fields of other objects.
const MERGE_KEY: &str = "<<";

/// Why a body is not a YAML document that JSON can express.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum YamlError {
    /// The body is not UTF-8.
    #[error("control characters are not allowed")]
    Encoding,
    /// A file is not text.
    #[error("it is neither UTF-8, nor UTF-16 with a byte order mark; save it as UTF-8")]
    FileEncoding,
    /// The body is not YAML.
    #[error("line {line}: {reason}")]
    Syntax {
        /// The line, from 1.
        line: usize,
        /// The message of the parser.
        reason: String,
    },
    /// The document has something that JSON does not support.
    #[error("{0}")]
    Unsupported(&'static str),
    /// A key is repeated; the message has its line.
    #[error("{0}")]
    DuplicateKey(String),
    /// A field is unknown, is missing or has the wrong type.
    #[error("{path}: {reason}")]
    Field {
        /// The path of the field, as in `users[0].name`; `.` for the document.
        path: String,
        /// The message of serde.
        reason: String,
    },
    /// The document exceeds the limits of depth or memory.
    #[error(transparent)]
    Exceeded(#[from] LimitExceeded),
}

impl From<ScanError> for YamlError {
    fn from(e: ScanError) -> YamlError {
        YamlError::Syntax {
            line: e.marker().line(),
            reason: e.info(),
        }
    }
}

/// The text of a file in one of YAML's encodings. A byte order mark stays in it, and the parser
/// skips it.
///
/// # Errors
/// [`YamlError::FileEncoding`].
pub fn file_text(bytes: &[u8]) -> Result<Cow<'_, str>, YamlError> {
    let encoding = Encoding::for_bom(bytes).map_or(UTF_8, |(encoding, _)| encoding);
    let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
    text.ok_or(YamlError::FileEncoding)
}

/// Parses a whole body. JSON, which is valid YAML and most common, is parsed as JSON.
///
/// # Errors
/// [`YamlError`] if the body is not a single document that JSON can express.
pub fn parse(body: &[u8]) -> Result<Value, YamlError> {
    parse_strict(body).map(|(value, _)| value)
}

/// Like [`parse`], but also reports duplicate keys, with the messages of upstream's library. The
/// last duplicate wins.
///
/// # Errors
/// [`YamlError`] if the body is not a single document that JSON can express.
pub fn parse_strict(body: &[u8]) -> Result<(Value, Vec<String>), YamlError> {
    if body.trim_ascii_start().starts_with(b"{") {
        match json::parse(body) {
            // With duplicates the body is parsed again as YAML, because the message needs the key's
            // line number.
            Ok(parsed) if parsed.duplicates.is_empty() => return Ok((parsed.value, Vec::new())),
            Err(SyntaxError::Exceeded(e)) => return Err(e.into()),
            _ => {}
        }
    }
    let text = std::str::from_utf8(body).map_err(|_| YamlError::Encoding)?;
    let mut loader = Loader::new(text, YamlSource::Request);
    let value = loader.only_document()?;
    Ok((value, loader.duplicate_key_messages))
}

/// Parses each document of a text like [`parse`]. The iterator ends after the first error.
pub fn parse_documents(text: &str) -> impl Iterator<Item = Result<Value, YamlError>> {
    let mut loader = Some(Loader::new(text, YamlSource::UpstreamFile));
    std::iter::from_fn(move || {
        let next = loader.as_mut()?.next_document().transpose();
        loader.take_if(|_| !matches!(next, Some(Ok(_))));
        next
    })
}

/// As [`parse_documents`], but a repeated key is an error.
pub fn parse_documents_strict(text: &str) -> impl Iterator<Item = Result<Value, YamlError>> {
    let mut loader = Some(Loader::new(text, YamlSource::UpstreamFile));
    std::iter::from_fn(move || {
        let reading = loader.as_mut()?;
        let next = reading.next_document().transpose()?;
        let duplicates = std::mem::take(&mut reading.duplicate_key_messages);
        let next = next.and_then(|document| refuse_duplicates(document, duplicates));
        loader.take_if(|_| next.is_err());
        Some(next)
    })
}

/// Parses one of Kontiki's own files, in which `off`, `no` and `0644` are text.
///
/// # Errors
/// [`YamlError`] if the text is not a single document that JSON can express, or repeats a key.
pub fn parse_1_2(text: &str) -> Result<Value, YamlError> {
    let mut loader = Loader::new(text, YamlSource::OwnFile);
    let value = loader.only_document()?;
    refuse_duplicates(value, loader.duplicate_key_messages)
}

/// Decodes a file of one of upstream's formats, such as the scheduler's configuration. As in Go, a
/// field that is null counts as absent.
///
/// # Errors
/// [`YamlError`] if the text is not a single document, repeats a key, or does not fit the type.
pub fn decode<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    let mut loader = Loader::new(text, YamlSource::UpstreamFile);
    let value = loader.only_document()?;
    decode_value(refuse_duplicates(value, loader.duplicate_key_messages)?)
}

/// As [`decode`], but the last of repeated keys wins, as in the files that kubectl reads.
///
/// # Errors
/// [`YamlError`] if the text is not a single document, or does not fit the type.
pub fn decode_leniently<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    decode_value(Loader::new(text, YamlSource::UpstreamFile).only_document()?)
}

/// As [`decode_leniently`], but every scalar except null is the text that was typed. So Go's YAML
/// library reads `010` and `1e3` into a field of type string.
///
/// # Errors
/// [`YamlError`] if the text is not a single document, or does not fit the type.
pub fn decode_as_typed<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    decode_value(Loader::new(text, YamlSource::Texts).only_document()?)
}

fn decode_value<T: DeserializeOwned>(mut value: Value) -> Result<T, YamlError> {
    if value.is_null() {
        value = Map::new().into();
    }
    remove_null_fields(&mut value);
    crate::typed::read(&value).map_err(|e| YamlError::Field {
        path: e.path().to_string(),
        reason: e.inner().to_string(),
    })
}

/// Writes a document that YAML 1.1 and 1.2 read alike. Long lines are not folded.
///
/// # Panics
/// The value is not plain data that JSON could express.
pub fn encode(value: &impl Serialize) -> String {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX / 2 };
    let mut text = ChargedText::default();
    serde_saphyr::to_fmt_writer_with_options(&mut text, value, options)
        .expect("plain data can be written as YAML");
    text.0
}

/// Indentation can make a document a hundred times as large as its JSON.
#[derive(Default)]
struct ChargedText(String);

impl std::fmt::Write for ChargedText {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        kontiki_cost::step();
        self.0.write_str(text)
    }
}

fn refuse_duplicates(value: Value, messages: Vec<String>) -> Result<Value, YamlError> {
    let first = messages.into_iter().next();
    first.map_or(Ok(value), |message| Err(YamlError::DuplicateKey(message)))
}

/// Where a text comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum YamlSource {
    /// YAML 1.1 without directives.
    Request,
    /// YAML 1.1.
    UpstreamFile,
    /// YAML 1.2.
    OwnFile,
    /// Without numbers and booleans.
    Texts,
}

struct Loader<'a> {
    events: Parser<'a, StrInput<'a>>,
    source: YamlSource,
    anchors: HashMap<usize, Value>,
    budget: DecodeBudget,
    /// The line of the last event, from 1.
    line: usize,
    /// The messages about duplicate keys.
    duplicate_key_messages: Vec<String>,
}

impl<'a> Loader<'a> {
    fn new(text: &'a str, source: YamlSource) -> Loader<'a> {
        let options = granit_parser::options! {
            disallow_directives: source == YamlSource::Request,
            // As libyaml, of which upstream's library is a port.
            block_scalar_eof_without_line_feed: true,
            emit_comments: false,
            flow_nesting_limit: DEPTH_MAX,
            block_nesting_limit: DEPTH_MAX,
        };
        Loader {
            events: Parser::new_from_str_with_options(text, options),
            source,
            anchors: HashMap::new(),
            budget: DecodeBudget::default(),
            line: 0,
            duplicate_key_messages: Vec::new(),
        }
    }

    fn next_event(&mut self) -> Result<Event<'a>, YamlError> {
        let next = self.events.next();
        let (event, span) = next.ok_or(YamlError::Unsupported("the text ends too early"))??;
        self.line = span.start.line();
        Ok(event)
    }

    /// The single document; null if there is none. Empty ones do not count, as after a last `---`.
    fn only_document(&mut self) -> Result<Value, YamlError> {
        let mut only = Value::Null;
        while self.has_next_document()? {
            let first = self.next_event()?;
            // All documents share one budget.
            match self.value(first, 0)? {
                Value::Null => {}
                document if only.is_null() => only = document,
                _ => return Err(YamlError::Unsupported("there is more than one document")),
            }
        }
        Ok(only)
    }

    /// The next document, which has a budget of its own.
    fn next_document(&mut self) -> Result<Option<Value>, YamlError> {
        if !self.has_next_document()? {
            return Ok(None);
        }
        self.budget = DecodeBudget::default();
        let first = self.next_event()?;
        self.value(first, 0).map(Some)
    }

    /// Advances to the content of the next document, if there is one.
    fn has_next_document(&mut self) -> Result<bool, YamlError> {
        loop {
            match self.next_event()? {
                Event::StreamEnd { .. } => return Ok(false),
                Event::StreamStart { .. } | Event::DocumentEnd { .. } => {}
                Event::DocumentStart { .. } => return Ok(true),
                _ => return Err(YamlError::Unsupported("a document was expected")),
            }
        }
    }

    /// The value that begins with this event. `name_bytes` is the length of its key: the budget
    /// charges each value for the length of its path.
    fn value(&mut self, first: Event<'a>, name_bytes: usize) -> Result<Value, YamlError> {
        self.budget.charge_value()?;
        let (anchor, value) = match first {
            Event::Scalar {
                value,
                anchor_id,
                tag: Some(tag),
                ..
            } if (tag.handle(), tag.suffix()) == ("tag:yaml.org,2002:", "binary") => {
                let bytes = decode_base64(&value)
                    .map_err(|_| YamlError::Unsupported("a !!binary value is not base64"))?;
                (anchor_id, String::from_utf8_lossy(&bytes).into())
            }
            Event::Scalar {
                value,
                style,
                anchor_id,
                tag,
                ..
            } => (
                anchor_id,
                scalar(value.into_owned(), style, tag.as_deref(), self.source),
            ),
            Event::SequenceStart { anchor_id, .. } => {
                self.budget.enter(name_bytes)?;
                let mut items = Vec::new();
                loop {
                    match self.next_event()? {
                        Event::SequenceEnd { .. } => break,
                        first => items.push(self.value(first, 0)?),
                    }
                }
                self.budget.leave(name_bytes);
                (anchor_id, Value::Array(items))
            }
            Event::MappingStart { anchor_id, .. } => {
                self.budget.enter(name_bytes)?;
                let map = self.object_fields()?;
                self.budget.leave(name_bytes);
                (anchor_id, Value::Object(map))
            }
            Event::Alias { anchor_id, .. } => {
                let Some(value) = self.anchors.get(&anchor_id) else {
                    return Err(YamlError::Unsupported("an anchor contains itself"));
                };
                self.budget.charge_copy(name_bytes, value)?;
                return Ok(value.clone());
            }
            _ => return Err(YamlError::Unsupported("a value was expected")),
        };
        if anchor != 0 {
            self.budget.charge_copy(name_bytes, &value)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    /// The fields of an object.
    fn object_fields(&mut self) -> Result<Map, YamlError> {
        let mut map = Map::new();
        let mut merged = Vec::new();
        loop {
            let key = match self.next_event()? {
                Event::MappingEnd { .. } => break,
                Event::Scalar {
                    value,
                    style: ScalarStyle::Plain { .. },
                    ..
                } if value == MERGE_KEY => {
                    let first = self.next_event()?;
                    merged.push(self.value(first, 0)?);
                    continue;
                }
                Event::Scalar {
                    value,
                    anchor_id: 0,
                    ..
                } if self.source == YamlSource::OwnFile => {
                    self.budget.charge_value()?;
                    value.into_owned()
                }
                first => match self.value(first, 0)? {
                    Value::String(text) => text,
                    key @ (Value::Number(_) | Value::Bool(_)) => key.to_string(),
                    _ => return Err(YamlError::Unsupported("a key is no text")),
                },
            };
            check_key(&key)?;
            if map.is_empty() {
                self.budget.charge_object()?;
            }
            if map.contains_key(&key) && self.duplicate_key_messages.len() < DUPLICATES_MAX {
                let line = self.line;
                let report = format!("line {line}: key {key:?} already set in map");
                self.duplicate_key_messages.push(report);
            }
            let first = self.next_event()?;
            let value = self.value(first, key.len())?;
            map.insert(key, value);
        }
        for value in merged {
            merge(&mut map, value)?;
        }
        Ok(map)
    }
}

/// Adds the fields that the object does not have.
fn merge(map: &mut Map, from: Value) -> Result<(), YamlError> {
    match from {
        Value::Object(fields) => {
            for (key, value) in fields {
                map.entry(key).or_insert(value);
            }
            Ok(())
        }
        Value::Array(all) if !all.iter().any(Value::is_array) => {
            all.into_iter().try_for_each(|one| merge(map, one))
        }
        _ => Err(YamlError::Unsupported(
            "map merge requires map or sequence of maps as the value",
        )),
    }
}

/// A scalar is text if it is quoted, or if its tag says so.
fn scalar(text: String, style: ScalarStyle, tag: Option<&Tag>, source: YamlSource) -> Value {
    let is_text = match tag {
        None => !matches!(style, ScalarStyle::Plain { .. }),
        Some(tag) => !tag.is_yaml_core_schema() || tag.is_yaml_core_schema_tag("str"),
    };
    if is_text || (source == YamlSource::OwnFile && has_type_only_in_1_1(&text)) {
        return Value::String(text);
    }
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        _ if source == YamlSource::Texts => Value::String(text),
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Value::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Value::Bool(false)
        }
        _ => number(&text).map_or(Value::String(text), Value::Number),
    }
}

/// Whether YAML 1.2 reads a scalar as text that 1.1 may read as a boolean or a number.
fn has_type_only_in_1_1(text: &str) -> bool {
    let digits = text.trim_start_matches(['+', '-']).as_bytes();
    let words = ["y", "yes", "on", "n", "no", "off"];
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
        || text.contains('_')
        || matches!(digits, [b'0', b'0'..=b'9', ..])
}

/// Numbers as Go writes them: `0x1f`, `0o17`, `017`, `0b11`, `1_000`, `.5`, `1e3`.
fn number(text: &str) -> Option<Number> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let text = text.replace('_', "");
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(&text)),
    };
    if !digits.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let (radix, integer) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &digits[2..]),
        [b'0', b'o' | b'O', ..] => (8, &digits[2..]),
        [b'0', b'b' | b'B', ..] => (2, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        _ => (10, digits),
    };
    if integer.starts_with(|c: char| c.is_ascii_alphanumeric())
        && let Ok(n) = u64::from_str_radix(integer, radix)
    {
        return match negative {
            false => Some(n.into()),
            true => 0i64.checked_sub_unsigned(n).map(Number::from),
        };
    }
    if !digits
        .bytes()
        .all(|b| b.is_ascii_digit() || b"eE+-.".contains(&b))
    {
        return None;
    }
    let float: f64 = text.parse().ok()?;
    // `1e3` is the number 1000.
    let integer = format!("{float:.0}").parse::<i64>().ok();
    match integer.filter(|_| float.fract() == 0.0) {
        Some(n) => Some(n.into()),
        None => Number::from_f64(float),
    }
}

#[cfg(test)]
mod tests;
