//! Cross-origin resource sharing, as the Gateway API's `HTTPCORSFilter` specifies it. No I/O.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::config::CorsPolicy;
use crate::gateway_api::hostname_covers;

const ALL: &str = "*";

/// A compiled [`CorsPolicy`]. A list that is empty has no header.
#[derive(Debug)]
pub(crate) struct Cors {
    /// In lower case; `None` for all.
    origins: Option<Vec<String>>,
    allows_credentials: bool,
    methods: Option<HeaderValue>,
    headers: Option<HeaderValue>,
    exposed_headers: Option<HeaderValue>,
    max_age: HeaderValue,
}

/// The scheme, the host and the port of an origin.
fn split_origin(origin: &str) -> Option<(&str, &str, &str)> {
    let (scheme, authority) = origin.split_once("://")?;
    let with_port = authority.rsplit_once(':');
    let with_port = with_port.filter(|(_, port)| !port.ends_with(']'));
    let (host, port) =
        with_port.unwrap_or((authority, if scheme == "http" { "80" } else { "443" }));
    Some((scheme, host, port))
}

impl Cors {
    pub(crate) fn new(policy: &CorsPolicy) -> Cors {
        let value = |list: &str| {
            HeaderValue::from_bytes(list.as_bytes())
                .ok()
                .filter(|v| !v.is_empty())
        };
        let origins = policy.origins.iter().map(|origin| origin.to_lowercase());
        Cors {
            origins: Some(Vec::from_iter(origins)).filter(|all| !all.iter().any(|o| o == ALL)),
            allows_credentials: policy.allows_credentials,
            methods: value(&policy.methods),
            headers: value(&policy.headers),
            exposed_headers: value(&policy.exposed_headers),
            max_age: policy.max_age_seconds.into(),
        }
    }

    /// Whether all origins get the same response, which caches may then share.
    fn is_public(&self) -> bool {
        self.origins.is_none() && !self.allows_credentials
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let Some(allowed) = &self.origins else {
            return true;
        };
        let Some((scheme, host, port)) = origin.to_str().ok().and_then(split_origin) else {
            return false;
        };
        let mut allowed = allowed.iter().filter_map(|origin| split_origin(origin));
        allowed.any(|(s, h, p)| (s, p) == (scheme, port) && hostname_covers(h, host))
    }

    /// The headers of every response to an origin; `None` if it is not allowed.
    fn granted(&self, origin: Option<&HeaderValue>) -> Option<Vec<(HeaderName, HeaderValue)>> {
        let origin = if self.is_public() {
            HeaderValue::from_static(ALL)
        } else {
            origin.filter(|origin| self.allows(origin))?.clone()
        };
        let mut headers = vec![(ACCESS_CONTROL_ALLOW_ORIGIN, origin)];
        if self.allows_credentials {
            headers.push((
                ACCESS_CONTROL_ALLOW_CREDENTIALS,
                HeaderValue::from_static("true"),
            ));
        }
        let exposed = self.exposed_headers.clone();
        headers.extend(exposed.map(|names| (ACCESS_CONTROL_EXPOSE_HEADERS, names)));
        Some(headers)
    }

    /// The headers of the response to a preflight request; `None` for other requests.
    pub(crate) fn preflight(&self, request: &Parts) -> Option<Vec<(HeaderName, HeaderValue)>> {
        let asked = |name| request.headers.get(name);
        let origin = asked(ORIGIN).filter(|_| request.method == Method::OPTIONS)?;
        asked(ACCESS_CONTROL_REQUEST_METHOD)?;
        let Some(mut headers) = self.granted(Some(origin)) else {
            return Some(Vec::new());
        };
        for (name, allowed, question) in [
            (
                ACCESS_CONTROL_ALLOW_METHODS,
                &self.methods,
                ACCESS_CONTROL_REQUEST_METHOD,
            ),
            (
                ACCESS_CONTROL_ALLOW_HEADERS,
                &self.headers,
                ACCESS_CONTROL_REQUEST_HEADERS,
            ),
        ] {
            // Browsers do not accept `*` for requests with credentials.
            let answer = match allowed {
                Some(all) if all == ALL => asked(question),
                listed => listed.as_ref(),
            };
            headers.extend(answer.map(|value| (name, value.clone())));
        }
        headers.push((ACCESS_CONTROL_MAX_AGE, self.max_age.clone()));
        Some(headers)
    }

    /// Adds the headers for a request with this `Origin` to its response.
    pub(crate) fn apply_to_response(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        for (name, mut value) in self.granted(origin).into_iter().flatten() {
            if name == ACCESS_CONTROL_EXPOSE_HEADERS && value == ALL && self.allows_credentials {
                let names = Vec::from_iter(headers.keys().map(HeaderName::as_str));
                value = HeaderValue::from_bytes(names.join(", ").as_bytes()).unwrap_or(value);
            }
            headers.insert(name, value);
        }
        if !self.is_public() {
            headers.append(VARY, ORIGIN.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cors(origin: &str, allows_credentials: bool) -> Cors {
        Cors::new(&CorsPolicy {
            origins: vec![origin.to_owned()],
            allows_credentials,
            methods: ALL.into(),
            exposed_headers: ALL.into(),
            ..CorsPolicy::default()
        })
    }

    #[test]
    fn an_origin_matches_by_scheme_host_and_port() {
        for (allowed, origin, expected) in [
            ("https://Shop.test", "https://shop.test", true),
            ("https://shop.test:443", "https://shop.test", true),
            ("https://shop.test", "http://shop.test", false),
            ("https://shop.test", "https://shop.test:8443", false),
            ("https://shop.test", "https://shop.test.evil.test", false),
            ("https://*.shop.test", "https://a.b.shop.test", true),
            ("https://*.shop.test", "https://evilshop.test", false),
            ("https://*", "https://[2001:db8::1]", true),
            ("https://*", "null", false),
        ] {
            let is_allowed = cors(allowed, false).allows(&HeaderValue::from_static(origin));
            assert_eq!(is_allowed, expected, "{allowed} {origin}");
        }
    }

    #[test]
    fn no_header_is_a_wildcard_if_credentials_are_allowed() {
        let request = http::Request::options("/")
            .header(ORIGIN, "https://shop.test")
            .header(ACCESS_CONTROL_REQUEST_METHOD, "PUT");
        let (request, ()) = request.body(()).expect("valid").into_parts();
        let cors = cors(ALL, true);
        let response = cors.preflight(&request).expect("it is a preflight request");
        let mut headers = HeaderMap::from_iter(response);
        cors.apply_to_response(request.headers.get(ORIGIN), &mut headers);
        assert_eq!(headers[ACCESS_CONTROL_ALLOW_ORIGIN], "https://shop.test");
        assert_eq!(headers[ACCESS_CONTROL_ALLOW_METHODS], "PUT");
        assert_eq!(headers[VARY], "origin");
        assert!(headers.values().all(|value| value != ALL), "{headers:?}");
    }
}
