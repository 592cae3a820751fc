//! Extracts and removes the bearer token in the headers of a request. No I/O.
//!
//! Browsers cannot set headers on WebSockets, so there the token is sent as a subprotocol, as in
//! upstream.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};

/// The prefix of the subprotocol; the token follows in base64url.
pub const WEBSOCKET_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// The bearer token of a request.
pub fn parse(headers: &HeaderMap) -> Option<String> {
    let authorization = headers.get(AUTHORIZATION).and_then(|v| v.to_str().ok());
    let token = authorization
        .and_then(|v| v.split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
        .map(|(_, token)| token.trim());
    let token =
        token.or_else(|| subprotocols(headers).find(|p| p.starts_with(WEBSOCKET_PREFIX)))?;
    let Some(encoded) = token.strip_prefix(WEBSOCKET_PREFIX) else {
        return Some(token.to_owned());
    };
    let decoded = URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
    Some(String::from_utf8(decoded).unwrap_or_default())
}

/// Removes the bearer token, so that a proxy does not pass it on.
pub fn remove(headers: &mut HeaderMap) {
    headers.remove(AUTHORIZATION);
    if !subprotocols(headers).any(|p| p.starts_with(WEBSOCKET_PREFIX)) {
        return;
    }
    let is_other = |p: &&str| !p.starts_with(WEBSOCKET_PREFIX);
    let others: Vec<&str> = subprotocols(headers).filter(is_other).collect();
    let others = HeaderValue::from_bytes(others.join(", ").as_bytes());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Some(others) = others.ok().filter(|o| !o.is_empty()) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, others);
    }
}

/// The WebSocket subprotocols that a client offers, including one with a token.
pub fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter();
    let offered = lists.flat_map(|list| list.to_str().unwrap_or_default().split(','));
    offered.map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_a_second_header_counts_and_is_not_passed_on() {
        let mut headers = HeaderMap::new();
        for list in ["chat".to_owned(), format!("{WEBSOCKET_PREFIX}YQ, mail")] {
            headers.append(SEC_WEBSOCKET_PROTOCOL, list.try_into().expect("a value"));
        }
        assert_eq!(parse(&headers).as_deref(), Some("a"));
        remove(&mut headers);
        assert_eq!(Vec::from_iter(subprotocols(&headers)), ["chat", "mail"]);
    }
}
