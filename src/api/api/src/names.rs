//! Validates name formats (RFC 1123, RFC 1035, qualified names) with upstream's messages, and
//! generates names for `generateName`.
//!
//! Each validation function returns error messages; the list is empty for valid names.

use kontiki_cost::Lazy;

use rand::RngExt;
use regex::Regex;

/// The maximum length of a DNS-1123 label.
pub const DNS_LABEL_BYTES_MAX: usize = 63;
/// The maximum length of a DNS-1123 subdomain.
pub const DNS_SUBDOMAIN_BYTES_MAX: usize = 253;

macro_rules! pattern {
    ($name:ident, $re:expr) => {
        static $name: Lazy<Regex> =
            Lazy::new(|| Regex::new(concat!("^(?:", $re, ")$")).expect("a valid pattern"));
    };
}

pattern!(LABEL, "[a-z0-9]([-a-z0-9]*[a-z0-9])?");
pattern!(
    SUBDOMAIN,
    r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*"
);
pattern!(
    SUBDOMAIN_WITH_UNDERSCORES,
    r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*"
);
pattern!(LABEL_1035, "[a-z]([-a-z0-9]*[a-z0-9])?");
pattern!(QUALIFIED, "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]");
pattern!(LABEL_VALUE, "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?");

fn too_long(max: usize) -> String {
    format!("must be no more than {max} bytes")
}

/// The message for a regex mismatch, with examples.
pub fn regex_error(message: &str, pattern: &str, examples: &[&str]) -> String {
    let quoted: Vec<String> = examples.iter().map(|x| format!("'{x}'")).collect();
    if quoted.is_empty() {
        format!("{message} (regex used for validation is '{pattern}')")
    } else {
        format!(
            "{message} (e.g. {}, regex used for validation is '{pattern}')",
            quoted.join(",  or ")
        )
    }
}

/// Whether the text has the syntax of a DNS-1123 label or, with `allows_dots`, of a subdomain. The
/// length is not checked.
fn has_dns1123_syntax(s: &str, allows_dots: bool) -> bool {
    // Most names are checked without a regex, which takes a thousand times longer.
    let bytes = s.as_bytes();
    let alnum = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit();
    let Some((&first, &last)) = bytes.first().zip(bytes.last()) else {
        return false;
    };
    alnum(first)
        && alnum(last)
        && bytes.iter().enumerate().all(|(i, &c)| {
            alnum(c)
                || (c == b'-' && bytes[i - 1] != b'.' && bytes[i + 1] != b'.')
                || (allows_dots && c == b'.' && bytes[i - 1] != b'.' && bytes[i + 1] != b'.')
        })
}

/// A DNS-1123 label: names of namespaces, containers, ports.
pub fn dns1123_label_errors(s: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if s.len() > DNS_LABEL_BYTES_MAX {
        errors.push(too_long(DNS_LABEL_BYTES_MAX));
    }
    if !has_dns1123_syntax(s, false) && !LABEL.is_match(s) {
        errors.push(if SUBDOMAIN.is_match(s) {
            "must not contain dots".into()
        } else {
            regex_error(
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start \
                 and end with an alphanumeric character",
                "[a-z0-9]([-a-z0-9]*[a-z0-9])?",
                &["my-name", "123-abc"],
            )
        });
    }
    errors
}

/// A DNS-1123 subdomain: names of most objects.
pub fn dns1123_subdomain_errors(s: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if s.len() > DNS_SUBDOMAIN_BYTES_MAX {
        errors.push(too_long(DNS_SUBDOMAIN_BYTES_MAX));
    }
    if !has_dns1123_syntax(s, true) && !SUBDOMAIN.is_match(s) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must \
             start and end with an alphanumeric character",
            r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*",
            &["example.com"],
        ));
    }
    errors
}

/// A DNS-1123 subdomain whose labels may start with an underscore and contain more of them: search
/// domains of pods.
pub fn dns1123_subdomain_with_underscores(s: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if s.len() > DNS_SUBDOMAIN_BYTES_MAX {
        errors.push(too_long(DNS_SUBDOMAIN_BYTES_MAX));
    }
    if !SUBDOMAIN_WITH_UNDERSCORES.is_match(s) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and \
             must start and end with an alphanumeric character",
            r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*",
            &["example.com"],
        ));
    }
    errors
}

/// A DNS-1035 label: names of services.
pub fn dns1035_label_errors(s: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if s.len() > DNS_LABEL_BYTES_MAX {
        errors.push(too_long(DNS_LABEL_BYTES_MAX));
    }
    if !LABEL_1035.is_match(s) {
        errors.push(regex_error(
            "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic \
             character, and end with an alphanumeric character",
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        ));
    }
    errors
}

/// A qualified name, `[prefix/]name`: keys of labels, annotations, finalizers.
pub fn qualified_name_errors(s: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let example = ["MyName", "my.name", "123-abc"];
    let message = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an \
                   alphanumeric character";
    let pattern = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
    let parts: Vec<&str> = s.split('/').collect();
    let name = match parts[..] {
        [name] => name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".into());
            } else {
                errors.extend(
                    dns1123_subdomain_errors(prefix)
                        .into_iter()
                        .map(|e| format!("prefix part {e}")),
                );
            }
            name
        }
        _ => {
            let e = regex_error(&format!("a valid label key {message}"), pattern, &example);
            return vec![format!(
                "{e} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
            )];
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".into());
    } else if name.len() > DNS_LABEL_BYTES_MAX {
        errors.push(format!("name part {}", too_long(DNS_LABEL_BYTES_MAX)));
    }
    if !has_dns1123_syntax(name, true) && !QUALIFIED.is_match(name) {
        errors.push(regex_error(
            &format!("name part {message}"),
            pattern,
            &example,
        ));
    }
    errors
}

/// The value of a label.
pub fn label_value_errors(s: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if s.len() > DNS_LABEL_BYTES_MAX {
        errors.push(too_long(DNS_LABEL_BYTES_MAX));
    }
    if !has_dns1123_syntax(s, false) && !LABEL_VALUE.is_match(s) {
        errors.push(regex_error(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must \
             start and end with an alphanumeric character",
            "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?",
            &["MyValue", "my_value", "12345"],
        ));
    }
    errors
}

/// A name that may be a segment of a URL path.
pub fn path_segment_errors(s: &str) -> Vec<String> {
    if s == "." || s == ".." {
        return vec![format!("may not be '{s}'")];
    }
    let bad: Vec<String> = ["/", "%"]
        .iter()
        .filter(|c| s.contains(**c))
        .map(|c| format!("may not contain '{c}'"))
        .collect();
    bad
}

/// The characters of generated suffixes: no vowels, no look-alikes.
const SUFFIX_LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// The maximum length of the part of a `generateName` that is used.
pub const GENERATE_NAME_BYTES_MAX: usize = 63 - 5;

/// Five random characters, as in generated names of upstream.
pub fn random_suffix() -> String {
    let mut rng = rand::rng();
    (0..5)
        .map(|_| char::from(SUFFIX_LETTERS[rng.random_range(0..SUFFIX_LETTERS.len())]))
        .collect()
}

/// A generated name for this `generateName`.
pub fn generate(base: &str) -> String {
    let mut end = base.len().min(GENERATE_NAME_BYTES_MAX);
    while !base.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{}", &base[..end], random_suffix())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_path_agrees_with_the_regex() {
        for s in [
            "a", "a-b", "-a", "a-", "a.b", "a..b", "a.-b", "a-.b", "", "A", "a_b", ".a", "a.", "1",
            "a--b",
        ] {
            assert_eq!(has_dns1123_syntax(s, true), SUBDOMAIN.is_match(s), "{s:?}");
            assert_eq!(has_dns1123_syntax(s, false), LABEL.is_match(s), "{s:?}");
        }
    }

    #[test]
    fn messages_are_those_of_kubernetes() {
        assert_eq!(dns1123_label_errors("a.b"), ["must not contain dots"]);
        assert!(qualified_name_errors("a/b/c")[0].ends_with("'/' (e.g. 'example.com/MyName')"));
        assert!(qualified_name_errors("a/b/c")[0].starts_with("a valid label key must consist of"));
        assert_eq!(
            qualified_name_errors("/x"),
            ["prefix part must be non-empty"]
        );
        assert!(label_value_errors("b c")[0].starts_with("a valid label must be an empty string"));
        assert!(dns1123_subdomain_errors(&"a".repeat(254))[0].contains("253"));
    }

    #[test]
    fn generated_names_have_a_maximum_length() {
        assert_eq!(generate("web-").len(), 9);
        assert_eq!(generate(&"x".repeat(100)).len(), 63);
    }
}
