//! Validation that several kinds share, with the messages of Kubernetes. Part of the API server; no
//! I/O.

pub(crate) mod checks;
pub(crate) mod conditions;
pub(crate) mod labels;
pub(crate) mod network;
pub(crate) mod node_labels;
pub(crate) mod pvc_spec;
pub(crate) mod seen;
pub(crate) mod values;
pub(crate) mod warnings;
pub(crate) mod workload;

use std::net::IpAddr;

use kontiki_api::field::{Error, ErrorKind, Path};
use kontiki_api::labels::REQUIREMENTS_MAX;
use kontiki_api::names;
use kontiki_api::object::{list, text};
use serde_json::{Map, Value};

use crate::fields::semantically_equal;

pub(crate) type Errors = Vec<Error>;

/// A `NotSupported` error that keeps the order of the supported values;
/// `field::Error::not_supported` sorts them.
pub(crate) fn not_supported_in_given_order(
    path: &Path,
    value: impl Into<Value>,
    supported: &[&str],
) -> Error {
    let list: Vec<String> = supported.iter().map(|x| format!("{x:?}")).collect();
    Error::new(
        ErrorKind::NotSupported,
        path,
        Some(&value.into()),
        format!("supported values: {}", list.join(", ")),
    )
}

/// An `Invalid` error with the value as upstream prints its Go type.
pub(crate) fn invalid_with_go_value(
    path: &Path,
    value_text: String,
    detail: impl Into<String>,
) -> Error {
    Error {
        kind: ErrorKind::Invalid,
        field: path.as_str().to_owned(),
        value: Some(value_text),
        detail: detail.into(),
    }
}

/// Adds an `Invalid` error for each message.
pub(crate) fn add_invalid_per_message(
    errors: &mut Errors,
    path: &Path,
    value: &str,
    messages: Vec<String>,
) {
    errors.extend(messages.into_iter().map(|c| Error::invalid(path, value, c)));
}

pub(crate) fn validate_immutable(
    errors: &mut Errors,
    path: &Path,
    new: Option<&Value>,
    old: Option<&Value>,
) {
    // Missing, null and empty values count as equal.
    if !semantically_equal(new, old) {
        errors.push(Error::invalid(
            path,
            new.cloned().unwrap_or_default(),
            "field is immutable",
        ));
    }
}

pub(crate) fn validate_non_negative(errors: &mut Errors, path: &Path, v: &Value, key: &str) {
    if let Some(n) = v.get(key).and_then(Value::as_i64)
        && n < 0
    {
        errors.push(Error::invalid(&path.child(key), n, NOT_NEGATIVE_MESSAGE));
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

pub(crate) fn validate_ip(errors: &mut Errors, path: &Path, value: &str) -> Option<IpAddr> {
    let parsed = value.parse().ok();
    if parsed.is_none() {
        errors.push(Error::invalid(
            path,
            value,
            "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        ));
    }
    parsed
}

pub(crate) fn validate_cidr(errors: &mut Errors, path: &Path, value: &str) -> Option<ipnet::IpNet> {
    let parsed = value.parse().ok();
    if parsed.is_none() {
        errors.push(Error::invalid(
            path,
            value,
            "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        ));
    }
    parsed
}

/// Endpoints may not have loopback, link-local and unspecified addresses.
pub(crate) fn validate_endpoint_ip(errors: &mut Errors, path: &Path, ip: IpAddr) {
    let ip_text = ip.to_string();
    // A connection to an IPv4-mapped address reaches the IPv4 address.
    let ip = ip.to_canonical();
    let mut refuse = |why: &str| errors.push(Error::invalid(path, ip_text.as_str(), why));
    let link_local_multicast = match ip {
        IpAddr::V4(v4) => v4.octets()[..3] == [224, 0, 0],
        IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
    };
    let link_local = match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    if ip.is_unspecified() {
        refuse("may not be unspecified (0.0.0.0 or ::)");
    } else if ip.is_loopback() {
        refuse("may not be in the loopback range (127.0.0.0/8, ::1/128)");
    } else if link_local {
        refuse("may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    } else if link_local_multicast {
        refuse("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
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

/// Validates that a path within a volume is relative and has no `..`.
pub(crate) fn validate_local_descending_path(errors: &mut Errors, path: &Path, value: &str) {
    if value.starts_with('/') {
        errors.push(Error::invalid(path, value, "must be a relative path"));
    }
    validate_path_no_backsteps(errors, path, value);
}

pub(crate) fn validate_path_no_backsteps(errors: &mut Errors, path: &Path, value: &str) {
    if value.split('/').any(|part| part == "..") {
        errors.push(Error::invalid(path, value, "must not contain '..'"));
    }
}

pub(crate) fn validate_labels(errors: &mut Errors, path: &Path, labels: Option<&Value>) {
    let Some(map) = labels.and_then(Value::as_object) else {
        return;
    };
    for (key, value) in map {
        add_invalid_per_message(errors, path, key, names::qualified_name_errors(key));
        let value = value.as_str().unwrap_or_default();
        add_invalid_per_message(errors, path, value, names::label_value_errors(value));
    }
}

pub(crate) fn validate_template_metadata(errors: &mut Errors, path: &Path, meta: Option<&Value>) {
    let Some(meta) = meta else { return };
    validate_labels(errors, &path.child("labels"), meta.get("labels"));
    let Some(annotations) = meta.get("annotations").and_then(Value::as_object) else {
        return;
    };
    for key in annotations.keys() {
        add_invalid_per_message(
            errors,
            &path.child("annotations"),
            key,
            names::qualified_name_errors(&key.to_lowercase()),
        );
    }
}

pub(crate) fn validate_label_selector(errors: &mut Errors, path: &Path, selector: &Value) {
    validate_labels(
        errors,
        &path.child("matchLabels"),
        selector.get("matchLabels"),
    );
    let expressions = list(selector, &["matchExpressions"]);
    let match_labels = selector.get("matchLabels").and_then(Value::as_object);
    let requirements = expressions.len() + match_labels.map_or(0, Map::len);
    if requirements > REQUIREMENTS_MAX {
        errors.push(Error::too_many(path, requirements, REQUIREMENTS_MAX));
    }
    for (i, expression) in expressions.iter().enumerate() {
        let at = path.child("matchExpressions").index(i);
        let values = list(expression, &["values"]);
        match text(expression, &["operator"]) {
            "In" | "NotIn" if values.is_empty() => errors.push(Error::required(
                &at.child("values"),
                "must be specified when `operator` is 'In' or 'NotIn'",
            )),
            "Exists" | "DoesNotExist" if !values.is_empty() => errors.push(Error::forbidden(
                &at.child("values"),
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            )),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.push(Error::invalid(
                &at.child("operator"),
                other,
                "not a valid selector operator",
            )),
        }
        let key = text(expression, &["key"]);
        add_invalid_per_message(
            errors,
            &at.child("key"),
            key,
            names::qualified_name_errors(key),
        );
        for (j, v) in values.iter().filter_map(Value::as_str).enumerate() {
            add_invalid_per_message(
                errors,
                &at.child("values").index(j),
                v,
                names::label_value_errors(v),
            );
        }
    }
}

/// Whether a `LabelSelector` is empty, and matches everything.
pub(crate) fn selector_is_empty(selector: &Value) -> bool {
    selector
        .get("matchLabels")
        .and_then(Value::as_object)
        .is_none_or(Map::is_empty)
        && list(selector, &["matchExpressions"]).is_empty()
}

/// Validates a number or a percentage of pods.
pub(crate) fn validate_int_or_percent(errors: &mut Errors, at: &Path, v: Option<&Value>) {
    match v {
        Some(Value::String(s)) => {
            let digits = s.strip_suffix('%').unwrap_or_default();
            if digits.is_empty() || !digits.bytes().all(|c| c.is_ascii_digit()) {
                let message =
                    "a valid percent string must be a numeric string followed by an ending '%'";
                let why = names::regex_error(message, "[0-9]+%", &["1%", "93%"]);
                errors.push(Error::invalid(at, s.as_str(), why));
            }
        }
        Some(Value::Number(n)) if n.as_i64().is_some_and(|n| n < 0) => {
            errors.push(Error::invalid(at, n.as_i64(), NOT_NEGATIVE_MESSAGE));
        }
        _ => {}
    }
}

pub(crate) fn validate_at_most_100_percent(errors: &mut Errors, at: &Path, v: Option<&Value>) {
    if let Some(Value::String(s)) = v
        && int_or_percent_value(v) > 100
    {
        errors.push(Error::invalid(
            at,
            s.as_str(),
            "must not be greater than 100%",
        ));
    }
}

/// The number in front of a `%`, or the plain number; 0 if malformed.
pub(crate) fn int_or_percent_value(v: Option<&Value>) -> i64 {
    match v {
        Some(Value::String(s)) => s
            .strip_suffix('%')
            .and_then(|d| d.parse().ok())
            .unwrap_or_default(),
        other => other.and_then(Value::as_i64).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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

    #[test]
    fn selector_operators_are_validated() {
        let mut e = Errors::new();
        let s = json!({"matchExpressions": [{"key": "a", "operator": "Is"}, {"key": "a", "operator": "In"},
            {"key": "a", "operator": "Exists", "values": ["b"]}]});
        validate_label_selector(&mut e, &Path::new("s"), &s);
        let fields: Vec<&str> = e.iter().map(|e| e.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "s.matchExpressions[0].operator",
                "s.matchExpressions[1].values",
                "s.matchExpressions[2].values"
            ]
        );
    }

    #[test]
    fn forbidden_endpoints_cannot_be_written_as_ipv6() {
        for address in ["::ffff:127.0.0.1", "::ffff:169.254.169.254"] {
            let mut errors = Errors::new();
            validate_endpoint_ip(
                &mut errors,
                &Path::new("ip"),
                address.parse().expect("an address"),
            );
            assert_eq!(errors.len(), 1, "{address}");
        }
    }
}
