//! Checks the `api-approved.kubernetes.io` annotation, which CRDs in the `k8s.io` and
//! `kubernetes.io` groups need. No I/O.

use kontiki_api::go_url::Url;
use kontiki_api::object::text;
use kontiki_json::Value;

pub(super) const ANNOTATION: &str = "api-approved.kubernetes.io";
const PROPOSAL: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// Whether a definition in a protected group is approved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Approval {
    /// The annotation is neither a URL nor a reason.
    Invalid,
    /// The annotation is the URL of the approval.
    Approved,
    /// The annotation says why there is no approval.
    Bypassed,
    Missing,
}

/// Whether definitions in this group need an approval.
pub(super) fn is_protected(group: &str) -> bool {
    let is_in = |domain: &str| {
        let sub = group.strip_suffix(domain);
        sub.is_some_and(|s| s.is_empty() || s.ends_with('.'))
    };
    is_in("k8s.io") || is_in("kubernetes.io")
}

/// The annotation of a definition; empty if it has none.
pub(super) fn annotation(definition: &Value) -> &str {
    text(definition, &["metadata", "annotations", ANNOTATION])
}

/// Classifies the annotation, and returns a message that explains the result.
pub(super) fn classify(annotation: &str) -> (Approval, String) {
    if annotation.is_empty() {
        let why =
            format!("protected groups must have approval annotation {ANNOTATION:?}, {PROPOSAL}");
        (Approval::Missing, why)
    } else if annotation.starts_with("unapproved") {
        (Approval::Bypassed, format!("not approved: {annotation:?}"))
    } else if is_url(annotation) {
        (Approval::Approved, format!("approved in {annotation}"))
    } else {
        let why = format!(
            "protected groups must have approval annotation {ANNOTATION:?} with either a URL or a reason starting with \"unapproved\", {PROPOSAL}"
        );
        (Approval::Invalid, why)
    }
}

/// Whether the text has a scheme and a host.
fn is_url(text: &str) -> bool {
    Url::parse_request_uri(text).is_ok_and(|url| !url.host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_are_urls_or_reasons() {
        for (annotation, expected) in [
            ("", Approval::Missing),
            ("unapproved, experimental", Approval::Bypassed),
            ("https://example.com/1", Approval::Approved),
            ("https:///1", Approval::Invalid),
            ("yes", Approval::Invalid),
        ] {
            assert_eq!(classify(annotation).0, expected, "{annotation}");
        }
        assert!(is_protected("k8s.io") && is_protected("x.kubernetes.io"));
        assert!(!is_protected("myk8s.io") && !is_protected("example.com"));
    }
}
