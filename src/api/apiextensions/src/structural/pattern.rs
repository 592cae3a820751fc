//! [`Pattern`]: the regular expression of a `pattern` keyword in a CRD's schema, compiled lazily
//! and with size limits.

use std::sync::OnceLock;

use kontiki_api::pattern::{Matcher, translate_go_regex};

/// The maximum size of a compiled pattern.
const COMPILED_BYTES_MAX: usize = 8 << 20;

/// A pattern, compiled on first use: most patterns of most definitions are never used.
#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) text: Box<str>,
    compiled: OnceLock<Result<Matcher, String>>,
}

impl Pattern {
    pub(super) fn new(text: &str) -> Pattern {
        Pattern {
            text: text.into(),
            compiled: OnceLock::new(),
        }
    }

    /// Whether the pattern matches somewhere in the text.
    ///
    /// # Errors
    /// Returns the reason if the pattern is invalid.
    pub(super) fn is_match(&self, text: &str) -> Result<bool, &str> {
        let compiled = self.compiled.get_or_init(|| compile(&self.text));
        let matched = compiled.as_ref().map(|regex| regex.is_match(text));
        matched.map_err(String::as_str)
    }
}

fn compile(pattern: &str) -> Result<Matcher, String> {
    // A pattern that Go accepts fails here only because of its size or an unknown Unicode class.
    let translated = translate_go_regex(pattern).map_err(|e| e.to_string())?;
    Matcher::new(&translated, COMPILED_BYTES_MAX)
        .ok_or_else(|| "expression is not supported".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_and_huge_patterns_are_errors() {
        let is_match = |pattern: &str| Pattern::new(pattern).is_match("ab").map_err(str::to_owned);
        assert_eq!(is_match("^a"), Ok(true));
        assert_eq!(is_match(r"^[\d]"), Ok(false));
        assert!(
            is_match("(")
                .unwrap_err()
                .starts_with("error parsing regexp: ")
        );
        assert_eq!(is_match(r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,256}$"), Ok(true));
        let huge = r"[\pL\pN]{1000}".repeat(90);
        assert_eq!(is_match(&huge).unwrap_err(), "expression is not supported");
    }
}
