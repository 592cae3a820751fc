//! [`redirect_target`]: the URL that the header `Location` names.

use http::uri::InvalidUri;
use http::{HeaderValue, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// What servers send unescaped and Go's client escapes, beside bytes that are not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Resolves a `Location` against the absolute URL of its request (RFC 3986, section 5.2).
///
/// # Errors
/// The result is no URL.
pub fn redirect_target(base: &Uri, location: &HeaderValue) -> Result<Uri, InvalidUri> {
    let location = percent_encode(location.as_bytes(), ESCAPED).to_string();
    let reference = location.split('#').next().unwrap_or_default();
    let scheme = base.scheme_str().unwrap_or_default();
    let authority = base.authority().map_or("", |a| a.as_str());
    let (origin, path) = (format!("{scheme}://{authority}"), base.path());
    let first_segment = reference.split(['/', '?']).next().unwrap_or_default();
    let url = match reference.as_bytes() {
        _ if first_segment.contains(':') => reference.to_owned(),
        [] => return Ok(base.clone()),
        [b'/', b'/', ..] => format!("{scheme}:{reference}"),
        [b'/', ..] => format!("{origin}{reference}"),
        [b'?', ..] => format!("{origin}{path}{reference}"),
        _ => {
            let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
            format!("{origin}{directory}/{reference}")
        }
    };
    let url: Uri = url.parse()?;
    let scheme = url.scheme_str().unwrap_or_default();
    let authority = url.authority().map_or("", |a| a.as_str());
    let path = without_dot_segments(url.path());
    let query = url.query().map_or_default(|query| format!("?{query}"));
    format!("{scheme}://{authority}{path}{query}").parse()
}

fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            _ => segments.push(segment),
        }
    }
    if matches!(path.rsplit('/').next(), Some("." | "..")) {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_resolved_against_its_request() {
        let base = Uri::from_static("http://[::1]:8/a/b?q");
        let resolve = |location: &str| {
            let location = HeaderValue::from_bytes(location.as_bytes()).expect("a header");
            redirect_target(&base, &location).map(|url| url.to_string())
        };
        for (location, expected) in [
            ("/c?to=http://x/#top", "http://[::1]:8/c?to=http://x/"),
            ("c", "http://[::1]:8/a/c"),
            ("v2/c.raw", "http://[::1]:8/a/v2/c.raw"),
            ("../../c/.", "http://[::1]:8/c/"),
            ("?r", "http://[::1]:8/a/b?r"),
            ("#top", "http://[::1]:8/a/b?q"),
            ("/ä b%20", "http://[::1]:8/%C3%A4%20b%20"),
            ("https://example.test", "https://example.test/"),
            ("//example.test:81/c?d", "http://example.test:81/c?d"),
        ] {
            assert_eq!(resolve(location).expect(location), expected);
        }
        assert!(resolve("mailto:a@example.test").is_err());
    }
}
