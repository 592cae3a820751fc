//! Builds the request to an authentication server, and applies its response to the client's
//! request. No I/O.
//!
//! Follows ingress-nginx's `nginx.tmpl` with nginx's `auth_request`, and `HTTPExternalAuthFilter`
//! of the Gateway API 1.7.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, LOCATION,
    SET_COOKIE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Method, Request, Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::request::{AuthCookie, FilteredRequest, LocalResponse};
use crate::config::{self, AuthProtocol, AuthRoute, AuthServer, NginxAuth, Template, TemplatePart};
use crate::proxy::backends::{Backends, SharedBackend};
use crate::proxy::headers::{FORWARDED_PROTO, REQUEST_ID, hostname, remove_hop_by_hop};
use crate::proxy::limits::HEAD_BYTES_MAX;

/// What nginx's `set_escape_uri` escapes.
const URI_COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// Authentication servers take these for a description of the request by the proxy, and may exempt
/// paths or methods by them.
const DESCRIBING_HEADERS: [&str; 7] = [
    "x-auth-request-redirect",
    "x-forwarded-method",
    "x-forwarded-uri",
    "x-forwarded-url",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
];
/// The status codes with which nginx's `add_header` applies without `always`.
const COOKIE_STATUSES: [u16; 10] = [200, 201, 204, 206, 301, 302, 303, 304, 307, 308];

/// A compiled [`config::ForwardAuth`].
#[derive(Debug)]
pub(crate) struct ForwardAuth {
    pub(crate) target: AuthTarget,
    protocol: AuthProtocol,
    response_headers: Vec<HeaderName>,
}

/// A compiled [`AuthServer`].
#[derive(Debug)]
pub(crate) enum AuthTarget {
    Backend(Arc<SharedBackend>),
    Route(AuthRoute),
}

/// A request to an authentication server.
#[derive(Debug)]
pub(crate) struct AuthRequest {
    pub(crate) head: Parts,
    pub(crate) host: HeaderValue,
    pub(crate) body: Bytes,
}

/// The response when the server has given no verdict. `cause` is not for the client.
pub(crate) fn auth_failure(cause: &str) -> LocalResponse {
    LocalResponse {
        reason: Some("The request cannot be authenticated.".into()),
        cause: Some(format!("the authentication has failed: {cause}").into()),
        ..StatusCode::INTERNAL_SERVER_ERROR.into()
    }
}

fn expand(template: &Template, request: &FilteredRequest<'_>) -> Result<String, StatusCode> {
    let header = |name| {
        let value = request.head.headers.get(name);
        value.and_then(|v| v.to_str().ok()).unwrap_or_default()
    };
    let uri = request.original_uri.path_and_query();
    let uri = uri.map_or("/", PathAndQuery::as_str);
    let host = request.original_host.to_str().unwrap_or_default();
    let mut out = String::new();
    for part in template {
        match part {
            TemplatePart::Text(text) => out += text,
            // The proxy has set this header, or a trusted one.
            TemplatePart::Scheme if header(FORWARDED_PROTO) == "https" => out += "https",
            TemplatePart::Scheme => out += "http",
            TemplatePart::Hostname => out += &hostname(host),
            TemplatePart::Host => out += host,
            TemplatePart::Method => out += request.head.method.as_str(),
            TemplatePart::Uri => out += uri,
            TemplatePart::EscapedUri => out.extend(utf8_percent_encode(uri, URI_COMPONENT)),
            TemplatePart::ClientAddress => out += &request.client_address.to_string(),
            TemplatePart::RequestId => out += header(REQUEST_ID),
        }
        if out.len() > HEAD_BYTES_MAX {
            return Err(StatusCode::URI_TOO_LONG);
        }
    }
    Ok(out)
}

fn expand_value(
    template: &Template,
    request: &FilteredRequest<'_>,
) -> Result<HeaderValue, StatusCode> {
    HeaderValue::try_from(expand(template, request)?).map_err(|_| StatusCode::BAD_REQUEST)
}

/// Removes headers, also in the spellings for which CGI and WSGI have the same variable.
fn remove_headers(headers: &mut HeaderMap, names: &[impl AsRef<str>]) {
    let fold = |byte| match byte {
        b'_' | b'.' => b'-',
        other => other,
    };
    let is_listed = |name: &&HeaderName| {
        let folded = || name.as_str().bytes().map(fold);
        (names.iter()).any(|other| other.as_ref().bytes().map(fold).eq(folded()))
    };
    for name in Vec::from_iter(headers.keys().filter(is_listed).cloned()) {
        headers.remove(name);
    }
}

fn values_of(headers: &HeaderMap, name: &HeaderName) -> Vec<(HeaderName, HeaderValue)> {
    let values = headers.get_all(name).iter();
    Vec::from_iter(values.map(|value| (name.clone(), value.clone())))
}

/// Adds headers to a map, which has a limited size.
fn append(to: &mut HeaderMap, headers: Vec<(HeaderName, HeaderValue)>) -> Result<(), StatusCode> {
    for (name, value) in headers {
        let appended = to.try_append(name, value);
        appended.map_err(|_| StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)?;
    }
    Ok(())
}

/// Parses the path and the query for the server. With `..`, a client could select a page of it that
/// admits everyone.
fn auth_uri(text: String) -> Result<Uri, StatusCode> {
    let uri = PathAndQuery::try_from(text).map_err(|_| StatusCode::BAD_REQUEST)?;
    let path = uri.path().to_ascii_lowercase().replace("%2e", ".");
    let path = path.replace("%2f", "/").replace("%5c", "/");
    let mut elements = path.split(['/', '\\', ';']);
    match path.starts_with('/') && !elements.any(|element| element == "..") {
        true => Ok(uri.into()),
        false => Err(StatusCode::BAD_REQUEST),
    }
}

impl ForwardAuth {
    pub(crate) fn new(auth: &config::ForwardAuth, backends: &Backends) -> ForwardAuth {
        let names = auth.response_headers.iter();
        ForwardAuth {
            target: match auth.server.clone() {
                AuthServer::Backend(name) => AuthTarget::Backend(backends.get_or_create(&name)),
                AuthServer::Route(route) => AuthTarget::Route(route),
            },
            protocol: auth.protocol.clone(),
            response_headers: names.filter_map(|name| name.parse().ok()).collect(),
        }
    }

    /// The longest body of a client, if the server gets it.
    pub(crate) fn body_bytes_max(&self) -> Option<u64> {
        match self.protocol {
            AuthProtocol::GatewayApi {
                body_bytes_max: bytes @ 1..,
                ..
            } => Some(bytes.into()),
            _ => None,
        }
    }

    pub(crate) fn request(
        &self,
        request: &FilteredRequest<'_>,
        body: Bytes,
    ) -> Result<AuthRequest, StatusCode> {
        let (mut head, ()) = Request::new(()).into_parts();
        // The cookies of HTTP/2 have to be joined.
        head.version = request.head.version;
        let host = match &self.protocol {
            AuthProtocol::Nginx(nginx) => {
                head.method = nginx.method.parse().unwrap_or_default();
                head.uri = auth_uri(expand(&nginx.path, request)?)?;
                head.headers = nginx_headers(nginx, request)?;
                expand_value(&nginx.host, request)?
            }
            AuthProtocol::GatewayApi {
                path_prefix,
                request_headers,
                ..
            } => {
                let query = request.original_uri.query();
                let query = query.map_or_default(|query| format!("?{query}"));
                head.method = request.head.method.clone();
                head.uri = auth_uri(format!("{path_prefix}{}{query}", request.path))?;
                head.headers = request.head.headers.clone();
                let is_sent = |name: &HeaderName| {
                    let mut listed = request_headers.iter();
                    name == AUTHORIZATION || listed.any(|n| n.eq_ignore_ascii_case(name.as_str()))
                };
                for name in request.head.headers.keys().filter(|name| !is_sent(name)) {
                    head.headers.remove(name);
                }
                request.original_host.clone()
            }
        };
        if head.method != Method::GET || matches!(self.protocol, AuthProtocol::GatewayApi { .. }) {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        Ok(AuthRequest { head, host, body })
    }

    /// Applies the server's response.
    ///
    /// # Errors
    /// The response for the client, unless the server has admitted the request.
    pub(crate) fn apply(
        &self,
        response: Response<Bytes>,
        request: &mut FilteredRequest<'_>,
    ) -> Result<(), LocalResponse> {
        let (mut head, body) = response.into_parts();
        remove_hop_by_hop(&mut head.headers);
        let status = head.status;
        match &self.protocol {
            AuthProtocol::Nginx(nginx) if status.is_success() => {
                let values = values_of(&head.headers, &SET_COOKIE).into_iter();
                let is_always = nginx.always_sets_cookies;
                let cookies = values.map(|(_, value)| AuthCookie { value, is_always });
                request.auth_cookies.extend(cookies);
            }
            AuthProtocol::Nginx(nginx) => {
                return Err(nginx_refusal(nginx, status, &head.headers, request));
            }
            AuthProtocol::GatewayApi { .. } if status == StatusCode::OK => {}
            AuthProtocol::GatewayApi { .. } if status.is_success() => {
                return Err(StatusCode::FORBIDDEN.into());
            }
            AuthProtocol::GatewayApi { .. }
                if status.is_redirection() || status.is_client_error() =>
            {
                let headers = head.headers.iter().filter(|(n, _)| *n != CONTENT_LENGTH);
                return Err(LocalResponse {
                    headers: headers.map(|(n, v)| (n.clone(), v.clone())).collect(),
                    body: Some(body),
                    ..status.into()
                });
            }
            AuthProtocol::GatewayApi { .. } => return Err(unexpected_status(status)),
        }
        let headers = &mut request.head.headers;
        remove_headers(headers, &self.response_headers);
        for name in &self.response_headers {
            // A setting can list a name twice.
            headers.remove(name);
            append(headers, values_of(&head.headers, name))?;
        }
        Ok(())
    }
}

fn unexpected_status(status: StatusCode) -> LocalResponse {
    auth_failure(&format!("the server has answered {status}"))
}

fn nginx_headers(
    nginx: &NginxAuth,
    request: &FilteredRequest<'_>,
) -> Result<HeaderMap, StatusCode> {
    let mut headers = request.head.headers.clone();
    // The server gets no body.
    headers.remove(CONTENT_LENGTH);
    headers.remove(CONTENT_TYPE);
    remove_headers(&mut headers, &DESCRIBING_HEADERS);
    for (name, template) in &nginx.headers {
        let name: HeaderName = name
            .parse()
            .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        remove_headers(&mut headers, &[&name]);
        let value = expand_value(template, request)?;
        if !value.is_empty() {
            append(&mut headers, vec![(name, value)])?;
        }
    }
    Ok(headers)
}

fn nginx_refusal(
    nginx: &NginxAuth,
    status: StatusCode,
    headers: &HeaderMap,
    request: &FilteredRequest<'_>,
) -> LocalResponse {
    let (status, mut own) = match (status, &nginx.sign_in) {
        (StatusCode::UNAUTHORIZED, Some(sign_in)) => match expand_value(sign_in, request) {
            Ok(location) => (StatusCode::FOUND, vec![(LOCATION, location)]),
            Err(status) => return status.into(),
        },
        (StatusCode::UNAUTHORIZED, None) => (status, values_of(headers, &WWW_AUTHENTICATE)),
        (StatusCode::FORBIDDEN, _) => (status, Vec::new()),
        _ => return unexpected_status(status),
    };
    if status == StatusCode::FOUND || nginx.always_sets_cookies {
        own.extend(values_of(headers, &SET_COOKIE));
    }
    LocalResponse {
        headers: own,
        ..status.into()
    }
}

impl AuthCookie {
    /// Adds the cookie to a backend's response with this status.
    pub(crate) fn apply(self, status: StatusCode, headers: &mut HeaderMap) {
        if self.is_always || COOKIE_STATUSES.contains(&status.as_u16()) {
            headers.append(SET_COOKIE, self.value);
        }
    }
}
