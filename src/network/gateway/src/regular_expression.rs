//! Compiles the regular expressions of Ingresses and routes, for the plan and for the proxy.
//!
//! They match bytes, as in nginx: paths and headers are ASCII, and a Unicode class such as `\w`
//! would take a thousand times the memory.

use regex::bytes::{Regex, RegexBuilder};

/// The memory of a compiled expression, and that of the cache for its searches.
pub(crate) const REGEX_BYTES_MAX: usize = 32 << 10;
/// The longest text of an expression.
const TEXT_BYTES_MAX: usize = 4096;
/// What the proxy may add to an expression: anchors, and the name of a cookie.
const WRAPPER_BYTES_MAX: usize = 4096;

/// Whether a path with this character is meant as a regular expression.
pub(crate) fn is_special(c: char) -> bool {
    "()[]{}*+?|^$\\".contains(c)
}

/// The whole path elements with which an expression begins. All paths that it matches have this
/// prefix, unless it has alternatives outside of groups.
pub(crate) fn literal_prefix(pattern: &str) -> String {
    let pattern = pattern.trim_start_matches('^');
    let literal = pattern.split(|c| is_special(c) || c == '.').next();
    let directory = literal.and_then(|literal| literal.rsplit_once('/'));
    let directory = directory.map_or("", |(directory, _)| directory);
    format!("/{}", directory.trim_matches('/'))
}

/// Compiles an expression that [`is_valid_regex`] has accepted, with anchors around it.
pub(crate) fn compile(text: &str) -> Result<Regex, regex::Error> {
    compile_within(text, REGEX_BYTES_MAX + WRAPPER_BYTES_MAX)
}

fn compile_within(text: &str, bytes_max: usize) -> Result<Regex, regex::Error> {
    let mut builder = RegexBuilder::new(text);
    builder.unicode(false).size_limit(bytes_max);
    builder.dfa_size_limit(bytes_max).build()
}

/// Whether the text is a regular expression within the limits, without the flags `u` and `x`.
pub(crate) fn is_valid_regex(text: &str) -> bool {
    let mut flags = text.split("(?").skip(1).flat_map(|group| {
        let is_flag = |c: &char| c.is_ascii_alphabetic() || *c == '-';
        group.chars().take_while(is_flag)
    });
    text.len() <= TEXT_BYTES_MAX
        && !flags.any(|flag| flag == 'u' || flag == 'x')
        && compile_within(text, REGEX_BYTES_MAX).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_small() {
        for usual in [
            r"(?i)/u/(?P<user>\w{1,64})(/|$)(.*)",
            "/[^/]{1,255}",
            "/bücher/.*",
        ] {
            assert!(is_valid_regex(usual), "{usual}");
        }
        for large in ["(a{100}){100}", r"(?iu)\w", r"(?x)( ?u)\w"] {
            assert!(!is_valid_regex(large), "{large}");
        }
    }
}
