//! The named string formats of Kubernetes' CEL format library, and their validation, as in
//! `format.dns1123Label().validate(name)`.

use kontiki_api::go_url::Url;
use kontiki_api::names;

use crate::time;

/// The names of all formats.
pub(crate) const NAMES: [&str; 13] = [
    "dns1123Label",
    "dns1123Subdomain",
    "dns1035Label",
    "qualifiedName",
    "dns1123LabelPrefix",
    "dns1123SubdomainPrefix",
    "dns1035LabelPrefix",
    "labelValue",
    "uri",
    "uuid",
    "byte",
    "date",
    "datetime",
];

/// A named format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedFormat(&'static str);

impl NamedFormat {
    pub(crate) fn named(name: &str) -> Option<NamedFormat> {
        NAMES.into_iter().find(|n| *n == name).map(NamedFormat)
    }

    /// The regular expression length that upstream's cost for this format is based on.
    pub(crate) fn pattern_length(self) -> u64 {
        match self.0 {
            "dns1123Label" | "dns1035Label" | "dns1123LabelPrefix" | "dns1035LabelPrefix" => 30,
            "labelValue" => 40,
            _ => 60,
        }
    }

    /// The validation errors of a string; empty if it is valid.
    pub(crate) fn validate(self, text: &str) -> Vec<String> {
        // A prefix may end in a dash, because a suffix is appended to it.
        let prefix = |text: &str| match text.strip_suffix('-') {
            Some(start) => format!("{start}a"),
            None => text.to_owned(),
        };
        let check = |is_valid: bool, problem: &str| {
            if is_valid {
                Vec::new()
            } else {
                vec![problem.to_owned()]
            }
        };
        match self.0 {
            "dns1123Label" => names::dns1123_label_errors(text),
            "dns1123Subdomain" => names::dns1123_subdomain_errors(text),
            "dns1035Label" => names::dns1035_label_errors(text),
            "dns1123LabelPrefix" => names::dns1123_label_errors(&prefix(text)),
            "dns1123SubdomainPrefix" => names::dns1123_subdomain_errors(&prefix(text)),
            "dns1035LabelPrefix" => names::dns1035_label_errors(&prefix(text)),
            "qualifiedName" => names::qualified_name_errors(text),
            "labelValue" => names::label_value_errors(text),
            "uri" => check(
                Url::parse_request_uri(text).is_ok(),
                "invalid URI for request",
            ),
            "uuid" => check(is_uuid(text), "does not match the UUID format"),
            "byte" => check(time::bytes_from_base64(text).is_some(), "invalid base64"),
            "date" => {
                let is_date = text.len() == 10 && time::parse_date_or_time(text).is_some();
                check(is_date, "invalid date")
            }
            _ => check(time::parse_timestamp(text).is_some(), "invalid datetime"),
        }
    }
}

fn is_uuid(text: &str) -> bool {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let is_grouped = text.len() == 32
        || (text.len() == 36 && [8, 13, 18, 23].iter().all(|i| text.as_bytes()[*i] == b'-'));
    is_grouped && digits.len() == 32 && digits.chars().all(|c| c.is_ascii_hexdigit())
}
