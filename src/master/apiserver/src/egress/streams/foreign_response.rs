//! Keeps the responses of pods, kubelets and extension servers away from the client's credentials.
//! They come from the origin of the API, in which a browser stores the login of the dashboard.

use http::header::{AUTHORIZATION, CONTENT_SECURITY_POLICY, HeaderValue, LOCATION};
use http::{HeaderMap, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;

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

/// Where the backend of a `proxy` subresource may send its client, which follows with its
/// credentials.
pub(super) struct ProxyRedirects {
    /// The path of the proxy, without a trailing slash.
    prefix: String,
    /// The number of directories of the request's path below the prefix; `None` for the prefix.
    depth: Option<usize>,
    /// A token would reach that host, and a write could reach a master under another name.
    allows_other_hosts: bool,
}

impl ProxyRedirects {
    /// `rest` is the part of the request's path after `proxy`.
    pub(super) fn of<B>(request: &Request<B>, rest: &str) -> ProxyRedirects {
        let path = request.uri().path();
        let directories = rest.rsplit_once('/').map(|(directories, _)| directories);
        ProxyRedirects {
            prefix: path.strip_suffix(rest).unwrap_or(path).to_owned(),
            depth: directories.and_then(|directories| descend(0, directories)),
            allows_other_hosts: request.method().is_safe()
                && !request.headers().contains_key(AUTHORIZATION),
        }
    }

    pub(super) fn allows(&self, url: &HeaderValue) -> bool {
        let url = String::from_utf8_lossy(url.as_bytes());
        let path = url.split(['?', '#']).next().unwrap_or_default();
        let first_segment = path.split('/').next().unwrap_or_default();
        // Browsers skip tabs, and read `\` as `/`.
        if first_segment.contains(':') || url.starts_with("//") || url.contains(['\\', '\t']) {
            return self.allows_other_hosts;
        }
        let depth = match path.strip_prefix(&self.prefix) {
            _ if path.is_empty() => return true,
            Some(rest) if rest.is_empty() || rest.starts_with('/') => descend(0, rest),
            _ if path.starts_with('/') => None,
            _ => self.depth.and_then(|depth| descend(depth, path)),
        };
        depth.is_some()
    }
}

/// The depth at the end of a path; `None` if the path leaves depth 0.
fn descend(depth: usize, path: &str) -> Option<usize> {
    path.split('/').try_fold(depth, |depth, segment| {
        match &*percent_decode_str(segment).decode_utf8_lossy() {
            "" | "." => Some(depth),
            ".." => depth.checked_sub(1),
            _ => Some(depth + 1),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_relayed(request: http::request::Builder, target: &str) -> bool {
        let request = request.uri("/pods/web:80/proxy/a/b").body(());
        let redirects = ProxyRedirects::of(&request.expect("valid"), "/a/b");
        let response = Response::builder()
            .status(StatusCode::FOUND)
            .header(LOCATION, target);
        let response = response.body(Body::empty()).expect("valid");
        restrict_redirect(response, |url| redirects.allows(url)).status() == StatusCode::FOUND
    }

    #[test]
    fn a_redirect_takes_no_token_to_another_host() {
        let with_token = || Request::builder().header(AUTHORIZATION, "Bearer a");
        for own in ["/pods/web:80/proxy/", "login?next=https://a.example"] {
            assert!(is_relayed(with_token(), own), "{own}");
        }
        for other in ["HTTPS://a.example", "//a.example", "/\\a.example"] {
            assert!(!is_relayed(with_token(), other), "{other}");
        }
    }

    #[test]
    fn a_redirect_takes_no_request_to_another_object() {
        for (method, target, want) in [
            ("DELETE", "../c", true),
            ("DELETE", "?page=../..", true),
            ("DELETE", "../../../../configmaps/a", false),
            ("DELETE", "c/%2e%2E/../..", false),
            ("DELETE", "/pods/web:80/proxy/../../../configmaps/a", false),
            ("DELETE", "/pods/web:80/proxy2", false),
            ("DELETE", "https://master/api/v1/namespaces/a", false),
            ("GET", "https://login.example", true),
        ] {
            let request = Request::builder().method(method);
            assert_eq!(is_relayed(request, target), want, "{method} {target}");
        }
    }
}
