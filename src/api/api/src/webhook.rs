//! Validates the address of an admission or conversion webhook (upstream's `ValidateWebhookURL` and
//! `ValidateWebhookService`).

use crate::field::{Error, Path};
use crate::go_url::Url;
use crate::names::dns1123_subdomain_errors;

/// The errors of `clientConfig.url`, which is reported as `at`.
pub fn url_errors(text: &str, at: &Path) -> Vec<Error> {
    const FORM: &str = "desired format: https://host[/path]";
    let url = match Url::parse(text) {
        Ok(url) => url,
        Err(why) => {
            let why = format!("url must be a valid URL: {why}; {FORM}");
            return vec![Error::required(at, why)];
        }
    };
    let mut errors = Vec::new();
    if url.scheme != "https" {
        let why = format!("'https' is the only allowed URL scheme; {FORM}");
        errors.push(Error::invalid(at, url.scheme, why));
    }
    if url.host.is_empty() {
        let why = format!("host must be specified; {FORM}");
        errors.push(Error::invalid(at, "", why));
    }
    let present = |part: String| (!part.is_empty()).then_some(part);
    for (part, subject) in [
        (url.user, "user information is"),
        (present(url.fragment), "fragments are"),
        (present(url.query), "query parameters are"),
    ] {
        let why = || format!("{subject} not permitted in the URL");
        errors.extend(part.map(|part| Error::invalid(at, part, why())));
    }
    errors
}

/// Why `clientConfig.service.path` is no absolute path of DNS subdomains. Only the first fault is
/// named, because each error repeats the path.
pub fn service_path_error(path: &str) -> Option<String> {
    if !path.is_empty() && !path.starts_with('/') {
        return Some("must start with a '/'".into());
    }
    let mut segments = path.split_terminator('/').skip(1).enumerate();
    segments.find_map(|(i, segment)| {
        if segment.is_empty() {
            return Some(format!("segment[{i}] may not be empty"));
        }
        let errors = dns1123_subdomain_errors(segment);
        errors.first().map(|why| format!("segment[{i}]: {why}"))
    })
}
