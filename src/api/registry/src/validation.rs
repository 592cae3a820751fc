//! Validation that several kinds share, with the messages of Kubernetes.

pub(crate) mod checks;
pub(crate) mod conditions;
pub(crate) mod labels;
pub(crate) mod network;
pub(crate) mod node_labels;
pub(crate) mod pvc_spec;
pub(crate) mod seen;
pub(crate) mod signers;
pub(crate) mod values;
pub(crate) mod warnings;
pub(crate) mod workload;

use kontiki_api::field::{Error, Path};
use kontiki_api::names;

pub(crate) type Errors = Vec<Error>;

/// Refuses a request as a whole. Upstream prints the empty path as `[]`.
pub(crate) fn forbidden_altogether(detail: &str) -> Error {
    Error::forbidden(&Path::new("[]"), detail)
}

/// The text that the rules of names apply to: a generateName may end with dashes.
pub(crate) fn name_to_check(name: &str, is_generate_name: bool) -> &str {
    if is_generate_name {
        name.trim_end_matches('-')
    } else {
        name
    }
}

pub(crate) const NOT_NEGATIVE_MESSAGE: &str = "must be greater than or equal to 0";
pub(crate) const PORT_RANGE_MESSAGE: &str = "must be between 1 and 65535, inclusive";

pub(crate) fn is_valid_port(n: i64) -> bool {
    (1..=65535).contains(&n)
}

/// The errors of a port name, which has to be an IANA service name.
pub(crate) fn port_name_errors(name: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let bytes = name.as_bytes();
    if bytes.len() > 15 {
        errors.push("must be no more than 15 characters".into());
    }
    if bytes.is_empty()
        || !bytes
            .iter()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || *c == b'-')
    {
        errors.push("must contain only alphanumeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !bytes.iter().any(u8::is_ascii_lowercase) {
        errors.push("must contain at least one letter (a-z)".into());
    }
    if name.contains("--") {
        errors.push("must not contain consecutive hyphens".into());
    }
    if name.starts_with('-') || name.ends_with('-') {
        errors.push("must not begin or end with a hyphen".into());
    }
    errors
}

/// The errors of a key of a ConfigMap or Secret.
pub(crate) fn config_key_errors(key: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if key.len() > names::DNS_SUBDOMAIN_BYTES_MAX {
        errors.push(format!(
            "must be no more than {} characters",
            names::DNS_SUBDOMAIN_BYTES_MAX
        ));
    }
    if key.is_empty()
        || !key
            .bytes()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_' | b'.'))
    {
        errors.push(names::regex_error(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
            "[-._a-zA-Z0-9]+",
            &["key.name", "KEY_NAME", "key-name"],
        ));
    }
    match key {
        "." => errors.push("must not be '.'".into()),
        ".." => errors.push("must not be '..'".into()),
        k if k.starts_with("..") => errors.push("must not start with '..'".into()),
        _ => {}
    }
    errors
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn port_names_are_iana_service_names() {
        assert!(port_name_errors("http").is_empty());
        assert_eq!(
            port_name_errors("a--b"),
            ["must not contain consecutive hyphens"]
        );
        assert_eq!(
            port_name_errors("1"),
            ["must contain at least one letter (a-z)"]
        );
        assert_eq!(
            port_name_errors("abcdefghijklmnop"),
            ["must be no more than 15 characters"]
        );
    }
}
