//! Compiles regular expressions in Go's (RE2) syntax for CEL, with a size limit.

use kontiki_api::pattern::translate;
use regex::{Regex, RegexBuilder};

/// The maximum memory of a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Compiles a pattern.
///
/// # Errors
/// Go's message for a pattern that is not valid.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    RegexBuilder::new(&translate(pattern)?)
        .size_limit(PATTERN_BYTES_MAX)
        .dfa_size_limit(PATTERN_BYTES_MAX)
        .build()
        .map_err(|_| format!("error parsing regexp: expression is too large: `{pattern}`"))
}
