//! Compiles regular expressions in Go's (RE2) syntax for CEL, with a size limit.

use kontiki_api::pattern::{Matcher, TranslatedPattern, translate_go_regex};

/// The maximum memory of a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// The size limits that a constant pattern is compiled with, until one fits. The regex crate does
/// not report the size of a pattern.
const SIZE_STEPS: [usize; 4] = [16 << 10, 64 << 10, 256 << 10, PATTERN_BYTES_MAX];

/// Compiles a pattern.
///
/// # Errors
/// Go's message for a pattern that is too large.
pub(crate) fn compile(pattern: &str, translated: &TranslatedPattern) -> Result<Matcher, String> {
    Matcher::new(translated, PATTERN_BYTES_MAX)
        .ok_or_else(|| format!("error parsing regexp: expression is too large: `{pattern}`"))
}

/// Compiles a constant pattern of an expression, and subtracts its size from `bytes_left`. Returns
/// `None` if the pattern is not valid or does not fit; after a pattern that does not fit, no bytes
/// are left.
pub(crate) fn compile_within_budget(pattern: &str, bytes_left: &mut usize) -> Option<Matcher> {
    let translated = translate_go_regex(pattern).ok()?;
    let available = std::mem::take(bytes_left);
    let mut sizes = SIZE_STEPS
        .into_iter()
        .take_while(|bytes| *bytes <= available);
    let (bytes, regex) =
        sizes.find_map(|bytes| Some((bytes, Matcher::new(&translated, bytes)?)))?;
    *bytes_left = available - bytes;
    Some(regex)
}
