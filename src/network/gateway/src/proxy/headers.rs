//! Edits HTTP headers in the proxy: `X-Forwarded-*`, hop-by-hop and upgrade headers, cookies, and
//! header filters. No I/O.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use rand::RngExt;

use crate::config::HeaderChanges;

pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const SCHEME: HeaderName = HeaderName::from_static("x-scheme");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
/// No standard has this header, but CGI turns it into the variable `HTTP_PROXY`, which redirects
/// the requests of a backend (httpoxy).
const PROXY: HeaderName = HeaderName::from_static("proxy");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

/// The header values that describe a client's connection to backends.
#[derive(Debug)]
pub(crate) struct ForwardedHeaderValues {
    address: HeaderValue,
    port: HeaderValue,
    scheme: HeaderValue,
}

fn value(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).expect("addresses and numbers are valid")
}

impl ForwardedHeaderValues {
    pub(crate) fn new(client: IpAddr, port: u16, is_tls: bool) -> ForwardedHeaderValues {
        ForwardedHeaderValues {
            address: value(&client.to_string()),
            port: value(&port.to_string()),
            scheme: HeaderValue::from_static(if is_tls { "https" } else { "http" }),
        }
    }

    /// Sets the headers that describe the client to backends. Values from the client are replaced,
    /// because they can be forged.
    pub(crate) fn set_forwarded_headers(&self, headers: &mut HeaderMap, host: &HeaderValue) {
        remove_lookalikes(headers);
        // With the request's id. The map would otherwise grow, and hash its names again, twice.
        let _ = headers.try_reserve(8);
        headers.insert(FORWARDED_FOR, self.address.clone());
        headers.insert(REAL_IP, self.address.clone());
        headers.insert(FORWARDED_HOST, host.clone());
        headers.insert(FORWARDED_PORT, self.port.clone());
        headers.insert(FORWARDED_PROTO, self.scheme.clone());
        headers.insert(FORWARDED_SCHEME, self.scheme.clone());
        headers.insert(SCHEME, self.scheme.clone());
    }

    /// Sets the same headers for a request from a trusted proxy, which has reported the address
    /// `client`. The proxy's values for host, port and scheme are kept.
    pub(crate) fn set_forwarded_headers_behind_proxy(
        &self,
        headers: &mut HeaderMap,
        host: &HeaderValue,
        client: IpAddr,
    ) {
        let reported = |name: HeaderName, fallback: &HeaderValue| {
            headers.get(name).unwrap_or(fallback).clone()
        };
        let original = ForwardedHeaderValues {
            address: value(&client.to_string()),
            port: reported(FORWARDED_PORT, &self.port),
            scheme: reported(FORWARDED_PROTO, &self.scheme),
        };
        let host = reported(FORWARDED_HOST, host);
        original.set_forwarded_headers(headers, &host);
    }
}

/// Removes the headers that backends would take for those of the proxy: `Forwarded` (RFC 7239), and
/// names such as `X_Forwarded_Host`, for which CGI and WSGI have the same variable.
fn remove_lookalikes(headers: &mut HeaderMap) {
    let is_lookalike = |name: &&HeaderName| {
        let name = name.as_str();
        name == "forwarded"
            || name.contains(['_', '.']) && {
                let name = name.replace(['_', '.'], "-");
                name.starts_with("x-forwarded-")
                    || name == REAL_IP.as_str()
                    || name == SCHEME.as_str()
            }
    };
    let names: Vec<HeaderName> = headers.keys().filter(is_lookalike).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Returns the id of a request, after adding 32 random hexadecimal digits if the client has sent
/// none.
pub(crate) fn ensure_request_id(headers: &mut HeaderMap) -> &HeaderValue {
    headers.entry(REQUEST_ID).or_insert_with(|| {
        let random: u128 = rand::rng().random();
        let digits: [u8; 32] =
            std::array::from_fn(|i| b"0123456789abcdef"[(random >> (4 * i)) as usize & 0xf]);
        // The value and its reference count share one allocation.
        HeaderValue::from_maybe_shared(Bytes::from_owner(digits)).expect("digits are valid")
    })
}

fn is_hop_by_hop(name: &HeaderName) -> bool {
    let names = [
        "connection",
        "keep-alive",
        "proxy",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ];
    names.contains(&name.as_str())
}

/// Removes the hop-by-hop headers.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // Most messages have none, and one pass over their few names is cheaper than a lookup for each
    // header.
    if !headers.keys().any(is_hop_by_hop) {
        return;
    }
    if headers.remove(header::TRANSFER_ENCODING).is_some() {
        // The encoding has determined the length of the body (RFC 9112, section 6.3).
        headers.remove(header::CONTENT_LENGTH);
    }
    if headers.contains_key(header::CONNECTION) {
        let named: Vec<HeaderName> = headers
            .get_all(header::CONNECTION)
            .iter()
            .filter_map(|v| v.to_str().ok())
            .flat_map(|v| v.split(','))
            .filter_map(|name| HeaderName::from_bytes(name.trim().as_bytes()).ok())
            // A client must not be able to remove headers that backends rely on.
            .filter(|name| {
                !name.as_str().starts_with("x-forwarded-")
                    && *name != REAL_IP
                    && *name != header::HOST
            })
            .collect();
        for name in named {
            headers.remove(name);
        }
        headers.remove(header::CONNECTION);
    }
    for name in [KEEP_ALIVE, PROXY, PROXY_CONNECTION, header::UPGRADE] {
        headers.remove(name);
    }
    // Other `TE` values concern only the transfer encoding of this connection.
    if headers.get(header::TE).is_some_and(|v| v != "trailers") {
        headers.remove(header::TE);
    }
}

/// Whether a value of `Upgrade` lists a version of HTTP.
fn offers_http(protocols: &HeaderValue) -> bool {
    protocols
        .as_bytes()
        .split(|byte| *byte == b',')
        .any(|protocol| {
            let protocol = protocol.trim_ascii().to_ascii_lowercase();
            protocol.starts_with(b"h2") || protocol.starts_with(b"http/")
        })
}

/// The protocol that an HTTP/1.1 message upgrades to. Upgrades to HTTP/2 are ignored: requests in
/// such a tunnel would bypass the routes and their filters.
pub(crate) fn upgrade_protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(header::UPGRADE).filter(|v| !offers_http(v))?;
    let connection = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|v| v.to_str().ok());
    let mut tokens = connection.flat_map(|v| v.split(','));
    tokens
        .any(|t| t.trim().eq_ignore_ascii_case("upgrade"))
        .then(|| protocol.clone())
}

/// Sets the headers that request or confirm a protocol upgrade.
pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

/// The host and port of a request: from the URI, or else from its single `Host` header.
pub(crate) fn host_of(request: &Parts) -> Option<HeaderValue> {
    if let Some(authority) = request.uri.authority() {
        let host = authority.as_str().rsplit('@').next().unwrap_or_default();
        return HeaderValue::from_bytes(host.as_bytes()).ok();
    }
    let mut hosts = request.headers.get_all(header::HOST).iter();
    let host = hosts.next().filter(|_| hosts.next().is_none())?;
    let is_valid = |b: &u8| b.is_ascii_graphic() && !b"/?#@\\\"<>".contains(b);
    let is_valid = host.as_bytes().iter().all(is_valid);
    is_valid.then(|| host.clone())
}

/// The name in a `Host` header, in lower case, without port and final dot.
pub(crate) fn hostname(host: &str) -> Cow<'_, str> {
    let name = match host.rfind(':') {
        Some(colon) if !host[colon..].contains(']') => &host[..colon],
        _ => host,
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.bytes().any(|b| b.is_ascii_uppercase()) {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    }
}

/// Header changes that have been validated in advance.
#[derive(Debug, Default)]
pub(crate) struct HeaderEdits {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
}

impl HeaderEdits {
    /// Headers with an invalid name or value are skipped. `source` names the object that defines
    /// the route, for the log.
    pub(crate) fn new(source: &str, changes: &HeaderChanges) -> HeaderEdits {
        let parse = |(name, value): &(String, String)| {
            let parsed = HeaderName::from_bytes(name.as_bytes())
                .ok()
                .zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            if parsed.is_none() {
                tracing::warn!(
                    source,
                    header = name,
                    "a route sets an invalid header, which is left out"
                );
            }
            parsed
        };
        HeaderEdits {
            set: changes.set.iter().filter_map(parse).collect(),
            add: changes.add.iter().filter_map(parse).collect(),
            remove: changes
                .remove
                .iter()
                .filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok())
                .collect(),
        }
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

/// Joins the cookies of an HTTP/2 request: HTTP/1.1 has one header for them.
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    let mut cookies = headers.get_all(header::COOKIE).iter();
    let (Some(first), Some(second)) = (cookies.next(), cookies.next()) else {
        return;
    };
    let all: Vec<&[u8]> = [first, second]
        .into_iter()
        .chain(cookies)
        .map(HeaderValue::as_bytes)
        .collect();
    if let Ok(joined) = HeaderValue::from_bytes(&all.join(&b"; "[..])) {
        headers.insert(header::COOKIE, joined);
    }
}

/// The `Set-Cookie` value for session affinity.
pub(crate) fn affinity_cookie(name: &str, value: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(format!("{name}={value}; Path=/; HttpOnly").as_bytes()).ok()
}

/// The address of a client. IPv4-mapped addresses from dual-stack sockets are converted to IPv4.
pub(crate) fn client_address(peer: SocketAddr) -> IpAddr {
    peer.ip().to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_forge_forwarded_headers_under_another_spelling() {
        let mut headers = HeaderMap::new();
        for name in [
            "x_forwarded_host",
            "x-forwarded_for",
            "x_real_ip",
            "forwarded",
            "api_key",
        ] {
            headers.insert(name, value("forged"));
        }
        let client = ForwardedHeaderValues::new([192, 0, 2, 1].into(), 80, false);
        client.set_forwarded_headers(&mut headers, &value("shop"));
        let kept = headers.iter().filter(|(_, value)| *value == "forged");
        assert_eq!(kept.map(|(name, _)| name).collect::<Vec<_>>(), ["api_key"]);
    }

    #[test]
    fn hostnames_are_lowercased_and_stripped_of_their_port() {
        for (host, expected) in [
            ("Shop.Example.com:8443", "shop.example.com"),
            ("a.b.", "a.b"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
        ] {
            assert_eq!(hostname(host), expected);
        }
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "x-secret, X-Forwarded-For"),
            ("x-secret", "1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("te", "trailers"),
        ] {
            headers.append(name, value.parse().expect("valid"));
        }
        remove_hop_by_hop(&mut headers);
        let mut names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["te", "x-forwarded-for"]);
    }

    #[test]
    fn upgrades_to_http2_are_ignored_in_every_spelling() {
        for (protocols, is_upgraded) in [
            ("websocket", true),
            ("H2C", false),
            ("websocket, h2c", false),
            ("HTTP/2.0", false),
        ] {
            let mut headers = HeaderMap::new();
            set_upgrade(&mut headers, HeaderValue::from_static(protocols));
            assert_eq!(
                upgrade_protocol(&headers).is_some(),
                is_upgraded,
                "{protocols}"
            );
        }
    }
}
