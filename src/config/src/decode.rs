//! Decodes YAML documents and collects all type errors. serde stops at the first error, so the
//! invalid field is removed and the rest is decoded again until no error is left.

use kontiki_json::Value;
use kontiki_schema::typed::{self, Mismatch, MismatchKind};
use kontiki_schema::yaml;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_path_to_error::Segment;

use crate::field_error::{FieldErrors, field_path, unknown_field};
use crate::json_schema;

/// Decoding stops after this many errors.
const ERRORS_MAX: usize = 50;

/// Parses YAML.
///
/// # Errors
/// The text is not valid YAML, or has a duplicate field.
pub(crate) fn parse_yaml(text: &str) -> Result<Value, FieldErrors> {
    yaml::parse_1_2(text).map_err(|e| FieldErrors::at("", format!("not valid YAML: {e}")))
}

/// One segment of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PathSegment {
    Field(String),
    Index(usize),
}

/// A document from which invalid fields were removed.
struct PartialDocument {
    value: Value,
    /// The paths of the removed fields in the original document.
    removed: Vec<Vec<PathSegment>>,
}

impl PartialDocument {
    /// Removes the value at a path of the partial document. Returns its path in the original
    /// document, and the value.
    fn remove(&mut self, path: &[PathSegment]) -> (Vec<PathSegment>, Option<Value>) {
        let mut original = Vec::new();
        for segment in path {
            original.push(match segment {
                PathSegment::Index(n) => PathSegment::Index(self.original_index(&original, *n)),
                field @ PathSegment::Field(_) => field.clone(),
            });
        }
        self.removed.push(original.clone());
        let value = path
            .split_last()
            .and_then(|(last, parent)| remove_from(descend(&mut self.value, parent)?, last));
        (original, value)
    }

    /// The index of a list item in the original document.
    fn original_index(&self, list: &[PathSegment], current: usize) -> usize {
        let mut removed: Vec<usize> = self
            .removed
            .iter()
            .filter_map(|t| match t.split_last() {
                Some((PathSegment::Index(n), rest)) if rest == list => Some(*n),
                _ => None,
            })
            .collect();
        removed.sort_unstable();
        removed
            .into_iter()
            .fold(current, |n, r| if r <= n { n + 1 } else { n })
    }
}

fn descend<'a>(value: &'a mut Value, path: &[PathSegment]) -> Option<&'a mut Value> {
    path.iter()
        .try_fold(value, |current, segment| match segment {
            PathSegment::Field(name) => current.get_mut(name),
            PathSegment::Index(n) => current.get_mut(*n),
        })
}

fn remove_from(value: &mut Value, segment: &PathSegment) -> Option<Value> {
    match (segment, value) {
        (PathSegment::Field(name), Value::Object(fields)) => fields.remove(name),
        (PathSegment::Index(n), Value::Array(items)) if *n < items.len() => Some(items.remove(*n)),
        _ => None,
    }
}

/// Decodes a type, and adds everything that does not match it to `errors`. The value lacks the
/// invalid fields, and is `None` if one of them is required.
pub(crate) fn decode<T: DeserializeOwned + JsonSchema>(
    value: Value,
    errors: &mut FieldErrors,
) -> Option<T> {
    let mut partial = PartialDocument {
        value,
        removed: Vec::new(),
    };
    while partial.removed.len() < ERRORS_MAX {
        let error = match typed::read(&partial.value) {
            Ok(value) => return Some(value),
            Err(e) => e,
        };
        let path: Vec<PathSegment> = error
            .path()
            .iter()
            .filter_map(|s| match s {
                Segment::Seq { index } => Some(PathSegment::Index(*index)),
                Segment::Map { key } => Some(PathSegment::Field(key.clone())),
                Segment::Enum { .. } | Segment::Unknown => None,
            })
            .collect();
        let error = error.into_inner();
        // Accept unquoted integers for strings. Other numbers are refused: their original notation
        // is lost.
        if error.kind == MismatchKind::NotAString
            && let Some(invalid) = descend(&mut partial.value, &path)
            && (invalid.is_i64() || invalid.is_u64())
        {
            *invalid = Value::String(invalid.to_string());
            continue;
        }
        let (mut original, value) = partial.remove(&path);
        if let MismatchKind::MissingField(field) = error.kind {
            original.push(PathSegment::Field(field.to_owned()));
            // A field that was removed as invalid is reported already.
            if !partial.removed.contains(&original) {
                errors.add(path_text(&original), "required");
            }
        } else {
            let schema = json_schema::of::<T>();
            let schema = path.iter().fold(&schema, |schema, segment| match segment {
                PathSegment::Field(name) => json_schema::child(schema, Some(name)),
                PathSegment::Index(_) => json_schema::child(schema, None),
            });
            let is_hidden = json_schema::hides(schema, value.as_ref().unwrap_or_default());
            errors.add(
                path_text(&original),
                explain(&error, is_hidden, value.as_ref()),
            );
        }
        if path.is_empty() {
            break;
        }
    }
    None
}

/// Formats a path, as in `network.links[0].mtu`.
fn path_text(path: &[PathSegment]) -> String {
    path.iter()
        .fold(String::new(), |text, segment| match segment {
            PathSegment::Index(n) => format!("{text}[{n}]"),
            PathSegment::Field(name) => field_path(&text, name),
        })
}

/// Describes an error with the value and a hint.
fn explain(error: &Mismatch, is_hidden: bool, value: Option<&Value>) -> String {
    let is_number = value.is_some_and(Value::is_number);
    let value = value.map_or_else(String::new, ToString::to_string);
    let text = value.trim_matches('"');
    match &error.kind {
        MismatchKind::UnknownField(name, known) => unknown_field(name, known),
        _ if is_hidden => "not a string; write it in quotes".to_owned(),
        MismatchKind::UnknownVariant(name, known) => {
            let known = known.join(", ");
            format!("{name:?} is not a valid value; use one of {known}")
        }
        // Only addresses and ranges are parsed here, so a valid address is in place of a range.
        MismatchKind::Unparsable if text.parse::<std::net::IpAddr>().is_ok() => {
            format!("{value} has no prefix length; write it as {text}/24")
        }
        MismatchKind::Unparsable => format!(
            "{value} is neither an address such as 192.0.2.10 nor a range such as 192.0.2.0/24"
        ),
        MismatchKind::NotAString => format!("{value} is not a string; write it in quotes"),
        MismatchKind::NotInRange if is_number => format!("{value} is out of range"),
        MismatchKind::NotInRange => format!("{value} is not a number"),
        MismatchKind::Expected(expected) => format!("{value} is not {expected}"),
        MismatchKind::MissingField(_) | MismatchKind::Custom => format!("{value} is {error}"),
    }
}
