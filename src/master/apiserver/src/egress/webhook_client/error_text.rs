//! Formats the errors of failed webhook calls. They match the messages of upstream's HTTP client
//! for the same cause, because operators search for these. No I/O.

use std::error::Error;
use std::io;

use http::StatusCode;
use kontiki_api::Status;
use kontiki_http::ConnectError;
use rustls::CertificateError;

/// The maximum length of the response body that a message quotes.
const QUOTED_BYTES_MAX: usize = 2048;

/// The message for a URL that cannot be reached.
pub(super) fn connect_error(host: &str, port: u16, e: &ConnectError) -> String {
    match (e, e.source().and_then(|e| e.downcast_ref())) {
        (ConnectError::Tcp(_), Some(e)) => tcp_error(host, port, e),
        (ConnectError::Tls(e), _) => tls_error(e),
        _ => kontiki_base::error_chain(e),
    }
}

fn tcp_error(host: &str, port: u16, e: &io::Error) -> String {
    // Only the errors of the resolver have no number.
    if e.raw_os_error().is_none() {
        return format!("dial tcp: lookup {host}: no such host");
    }
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    };
    let text = e.to_string();
    let reason = text.split(" (os error").next().unwrap_or_default();
    format!("dial tcp {host}:{port}: connect: {}", reason.to_lowercase())
}

/// The message for a failed TLS handshake.
pub(super) fn tls_error(e: &io::Error) -> String {
    let inner = e.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(e)) => {
            format!(
                "tls: failed to verify certificate: x509: {}",
                certificate_error(e)
            )
        }
        Some(e) => format!("tls: {e}"),
        None if e.kind() == io::ErrorKind::UnexpectedEof => "EOF".into(),
        None => e.to_string(),
    }
}

fn certificate_error(e: &CertificateError) -> String {
    match e {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".into(),
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            format!("certificate has expired or is not yet valid: {e}")
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            // rustls formats the certificate's names as `DnsName("a.b")`.
            let names = presented.iter();
            let names: Vec<&str> = names.map(|n| n.split('"').nth(1).unwrap_or(n)).collect();
            let (names, expected) = (names.join(", "), expected.to_str());
            format!("certificate is valid for {names}, not {expected}")
        }
        other => other.to_string(),
    }
}

pub(super) fn is_caused_by_eof(e: &dyn Error) -> bool {
    let source = e.source().and_then(|e| e.downcast_ref::<io::Error>());
    source.is_some_and(|e| e.kind() == io::ErrorKind::UnexpectedEof)
}

/// The message for a connection that broke before the response arrived.
pub(super) fn exchange_error(e: &hyper::Error) -> String {
    if e.is_incomplete_message() || e.is_closed() || e.is_canceled() || is_caused_by_eof(e) {
        return "EOF".into();
    }
    match e.source() {
        Some(source) => format!("{e}: {source}"),
        None => e.to_string(),
    }
}

/// The message for an unsuccessful response: its `Status`, or a text for the status code.
pub(super) fn status_error(status: StatusCode, is_text: bool, body: &[u8]) -> Option<String> {
    if status.is_success() {
        return None;
    }
    if status.is_redirection() {
        return Some(format!(
            "the server answered with a redirect ({}), which is not followed",
            status.as_u16()
        ));
    }
    let api_status = serde_json::from_slice(body).ok();
    let api_status = api_status.as_ref().and_then(Status::from_value);
    if let Some(api_status) = api_status.filter(|s| !s.message.is_empty()) {
        return Some(api_status.message);
    }
    let text = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES_MAX)]);
    let text = if is_text { text.trim() } else { "unknown" };
    Some(match status.as_u16() {
        400 => "the server rejected our request for an unknown reason".into(),
        401 => "the server has asked for the client to provide credentials".into(),
        403 | 415 => text.to_owned(),
        404 => "the server could not find the requested resource".into(),
        405 => "the server does not allow this method on the requested resource".into(),
        409 => "the server reported a conflict".into(),
        422 => "the server rejected our request due to an error in our request".into(),
        429 => "the server has received too many requests and has asked us to try again later".into(),
        503 => "the server is currently unable to handle the request".into(),
        504 => "the server was unable to return a response in the time allotted, but may still be processing the request".into(),
        500.. => format!("an error on the server ({text:?}) has prevented the request from succeeding"),
        code => format!("the server responded with the status code {code} but did not return more information"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_those_of_upstreams_client() {
        let refused = io::Error::from_raw_os_error(111);
        assert_eq!(
            tcp_error("127.0.0.1", 9, &refused),
            "dial tcp 127.0.0.1:9: connect: connection refused"
        );
        let message_for = |code, body: &str| {
            let status = StatusCode::from_u16(code).expect("a code");
            status_error(status, true, body.as_bytes())
        };
        assert_eq!(message_for(200, ""), None);
        assert_eq!(
            message_for(500, "broken\n").as_deref(),
            Some("an error on the server (\"broken\") has prevented the request from succeeding")
        );
        assert_eq!(
            message_for(404, "").as_deref(),
            Some("the server could not find the requested resource")
        );
        let status = r#"{"kind":"Status","status":"Failure","message":"no such path"}"#;
        assert_eq!(message_for(404, status).as_deref(), Some("no such path"));
        assert!(message_for(307, "").is_some_and(|t| t.contains("redirect")));
    }
}
