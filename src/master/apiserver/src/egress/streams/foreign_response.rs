//! Keeps the responses of pods, kubelets and extension servers away from the client's credentials.
//! They come from the origin of the API, in which a browser stores the login of the dashboard.

use http::header::{CONTENT_SECURITY_POLICY, HeaderValue, LOCATION};
use http::{HeaderMap, Response, StatusCode};

use crate::server::body::Body;
use crate::server::respond;

/// Without `allow-same-origin`, a page and the windows that it opens have origins of their own.
const SANDBOX: &str = "sandbox allow-downloads allow-forms allow-modals allow-popups allow-scripts";
/// Headers that a browser applies to the whole origin.
const ORIGIN_HEADERS: [&str; 6] = [
    "alt-svc",
    "clear-site-data",
    "nel",
    "report-to",
    "service-worker-allowed",
    "strict-transport-security",
];

/// Makes browsers treat the response as that of another site.
pub(super) fn sandbox(headers: &mut HeaderMap) {
    for name in ORIGIN_HEADERS {
        headers.remove(name);
    }
    // All policies of a response apply, so that of the backend can only restrict it further.
    headers.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
}

/// Refuses a redirect unless its target is allowed. Go's clients follow it with their token
/// (CVE-2022-3172).
pub(crate) fn restrict_redirect(
    response: Response<Body>,
    is_allowed: impl Fn(&HeaderValue) -> bool,
) -> Response<Body> {
    if response.status().is_redirection()
        && !response.headers().get_all(LOCATION).iter().all(is_allowed)
    {
        let why = "the backend attempted to redirect this request, which is not permitted";
        return respond::text(StatusCode::BAD_GATEWAY, why);
    }
    response
}

/// Whether a URL has neither a scheme nor a host. Browsers skip tabs, and read `\` as `/`.
pub(super) fn is_relative(url: &HeaderValue) -> bool {
    let url = String::from_utf8_lossy(url.as_bytes());
    let first_segment = url.split(['/', '?', '#']).next().unwrap_or_default();
    !(first_segment.contains(':') || url.starts_with("//") || url.contains(['\\', '\t']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_takes_no_token_to_another_host() {
        let status = |target: &str| {
            let response = Response::builder()
                .status(StatusCode::FOUND)
                .header(LOCATION, target);
            restrict_redirect(response.body(Body::empty()).expect("valid"), is_relative).status()
        };
        for own in ["/pods/web:80/proxy/", "login?next=https://a.example"] {
            assert_eq!(status(own), StatusCode::FOUND, "{own}");
        }
        for other in ["HTTPS://a.example", "//a.example", "/\\a.example"] {
            assert_eq!(status(other), StatusCode::BAD_GATEWAY, "{other}");
        }
    }
}
