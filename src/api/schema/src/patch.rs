//! The three patch types besides apply: JSON patch (RFC 6902), merge patch (RFC 7386) and strategic
//! merge patch. No I/O.
//!
//! Each is parsed from a request body and applied to a `kontiki_json::Value`. Where the RFCs do not
//! specify them, results and error messages match kube-apiserver. The result is not validated here.

pub mod json;
pub mod merge;
pub mod strategic;

use kontiki_json::Value;

use crate::json::Parsed;

/// The limit for the operations of a JSON patch; longer ones are refused with 413.
pub const JSON_PATCH_OPERATIONS_MAX: usize = 10_000;

/// Why a patch could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The body is not a patch of the declared type.
    #[error("{0}")]
    Malformed(String),
    /// There are more operations than [`JSON_PATCH_OPERATIONS_MAX`].
    #[error(
        "The allowed maximum operations in a JSON patch is {JSON_PATCH_OPERATIONS_MAX}, got {0}"
    )]
    TooManyOperations(usize),
    /// A well-formed JSON patch cannot be applied to this document.
    #[error("{0}")]
    DoesNotApply(String),
    /// A `test` operation of a JSON patch failed.
    #[error("{0}")]
    TestFailed(String),
    /// A strategic merge patch cannot be applied to this document.
    #[error("{0}")]
    Strategic(String),
}

impl PatchError {
    /// The HTTP status code of this error.
    pub fn code(&self) -> u16 {
        match self {
            Self::Malformed(_) => 400,
            Self::TooManyOperations(_) => 413,
            Self::DoesNotApply(_) | Self::TestFailed(_) => 422,
            Self::Strategic(_) => 500,
        }
    }
}

/// Parses the bytes of a patch; errors have the text of Go's JSON decoder.
pub(crate) fn parse(body: &[u8]) -> Result<Parsed, String> {
    crate::json::parse(body).map_err(|e| e.to_string())
}

/// A value as Go prints it with `%v`, for error messages.
pub(crate) fn format_like_go(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::String(s) => s.clone(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(format_like_go).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(map) => {
            let fields: Vec<String> = map
                .iter()
                .map(|(k, v)| format!("{k}:{}", format_like_go(v)))
                .collect();
            format!("map[{}]", fields.join(" "))
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kontiki_json::json;

    #[test]
    fn syntax_errors_have_the_text_of_go() {
        assert_eq!(parse(b"{").unwrap_err(), "unexpected end of JSON input");
        assert_eq!(parse(b"").unwrap_err(), "unexpected end of JSON input");
        assert_eq!(
            parse(b"x").unwrap_err(),
            "invalid character 'x' looking for beginning of value"
        );
        assert_eq!(
            parse(b"\n  ]").unwrap_err(),
            "invalid character ']' looking for beginning of value"
        );
        assert_eq!(
            parse(b"{} y").unwrap_err(),
            "invalid character 'y' after top-level value"
        );
    }

    #[test]
    fn values_print_like_go_maps() {
        let v = json!({"name": "q", "emptyDir": {}, "n": [1, null, true]});
        assert_eq!(
            format_like_go(&v),
            "map[emptyDir:map[] n:[1 <nil> true] name:q]"
        );
    }
}
