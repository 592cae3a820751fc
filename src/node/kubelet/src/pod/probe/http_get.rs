//! Sends the HTTP request of a probe or hook, and follows redirects to the same host.

use bytes::Bytes;
use http::HeaderValue;
use http::response::Parts;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use kontiki_http::{Connection, redirect_target};

use kontiki_api::core_v1::URIScheme;

use super::{ProbeTarget, RESPONSE_BYTES_MAX, authority, connect_tcp};
use crate::pod::view::HttpGetAction;

/// The maximum number of requests in a chain of redirects.
const REQUESTS_MAX: usize = 10;

/// The target of one request.
#[derive(Clone, Debug)]
struct ProbeLocation<'a> {
    is_https: bool,
    host: &'a str,
    port: u16,
    /// The path with the query.
    path: String,
    /// Whether a `Host` header of the action applies, which it does until a redirect to an absolute
    /// URL.
    keeps_host_header: bool,
}

impl<'a> ProbeLocation<'a> {
    /// The target of a redirect; `None` if it is on another host.
    fn follow(&self, header: &HeaderValue) -> Result<Option<ProbeLocation<'a>>, String> {
        let scheme = if self.is_https { "https" } else { "http" };
        let base = format!(
            "{scheme}://{}{}",
            authority(self.host, self.port),
            self.path
        );
        let url = base.parse().and_then(|base| redirect_target(&base, header));
        let url = url.map_err(|e| format!("failed to parse Location header {header:?}: {e}"))?;
        if url.host().map(|host| host.trim_matches(['[', ']'])) != Some(self.host) {
            return Ok(None);
        }
        let is_https = match url.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(format!("unsupported protocol scheme in {header:?}")),
        };
        let mut segments = header.as_bytes().split(|byte| b"/?#".contains(byte));
        let is_absolute = segments.next().is_some_and(|first| first.contains(&b':'));
        Ok(Some(ProbeLocation {
            is_https,
            host: self.host,
            port: url.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
            path: url.path_and_query().map_or_default(ToString::to_string),
            keeps_host_header: self.keeps_host_header && !is_absolute,
        }))
    }
}

/// Returns the status code and the body of the last response. A redirect to another host is such a
/// response.
pub(super) async fn status_after_redirects(
    target: &ProbeTarget<'_>,
    action: &HttpGetAction,
) -> Result<(u16, Bytes), String> {
    let (host, port) = target.address(action.host.as_deref(), &action.port)?;
    let path = action.path.as_deref().unwrap_or_default();
    let mut location = ProbeLocation {
        is_https: action.scheme == URIScheme::HTTPS,
        host,
        port,
        path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        keeps_host_header: true,
    };
    for _ in 0..REQUESTS_MAX {
        let (head, body) = get(&location, action).await?;
        let status = head.status.as_u16();
        let header = head.headers.get(http::header::LOCATION);
        let header = header.filter(|h| !h.is_empty() && matches!(status, 301..=303 | 307 | 308));
        let next = header.map(|h| location.follow(h));
        match next.transpose()?.flatten() {
            Some(next) => location = next,
            None => return Ok((status, body)),
        }
    }
    Err(format!("stopped after {REQUESTS_MAX} redirects"))
}

async fn get(
    location: &ProbeLocation<'_>,
    action: &HttpGetAction,
) -> Result<(Parts, Bytes), String> {
    let (host, port) = (location.host, location.port);
    let authority = authority(host, port);
    let mut request = http::Request::get(&location.path).header(http::header::CONNECTION, "close");
    for header in &action.http_headers {
        if location.keeps_host_header || !header.name.eq_ignore_ascii_case("host") {
            request = request.header(&header.name, header.value.as_bytes());
        }
    }
    let user_agent = format!(
        "kube-probe/1.{}",
        kontiki_api::KubernetesVersion::newest().minor()
    );
    for (name, value) in [
        ("host", authority.as_str()),
        ("user-agent", &user_agent),
        ("accept", "*/*"),
    ] {
        if !request.headers_ref().is_some_and(|h| h.contains_key(name)) {
            request = request.header(name, value);
        }
    }
    let request = request
        .body(Empty::<Bytes>::new())
        .map_err(|e| e.to_string())?;
    let mut connection = connect_tcp(host, port).await?;
    if location.is_https {
        // Pods can have self-signed certificates. The empty list offers no ALPN protocol.
        let tls = kontiki_pki::tls::client_without_verification(&[]).map_err(|e| e.to_string())?;
        let started = connection.start_tls(tls.into(), host).await;
        connection = started.map_err(|e| e.to_string())?;
    }
    send(connection, request).await
}

/// Polls the connection itself, so that the timeout of a probe also closes it.
async fn send(
    connection: Connection,
    request: http::Request<Empty<Bytes>>,
) -> Result<(Parts, Bytes), String> {
    let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
        // Go's client accepts both.
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .handshake(TokioIo::new(connection))
        .await
        .map_err(|e| e.to_string())?;
    let exchange = async {
        let response = sender
            .send_request(request)
            .await
            .map_err(|e| e.to_string())?;
        let (head, body) = response.into_parts();
        // The body is read so that small responses are not cut off, which servers would log.
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        Ok::<_, String>((head, body.unwrap_or_default().to_bytes()))
    };
    tokio::pin!(exchange, connection);
    tokio::select! {
        biased;
        head = &mut exchange => head,
        closed = &mut connection => match closed {
            // The connection can end when the response is complete.
            Ok(()) => exchange.await,
            Err(e) => Err(e.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_resolved_against_its_request() {
        let base = ProbeLocation {
            is_https: false,
            host: "::1",
            port: 8080,
            path: "/a/b?q".into(),
            keeps_host_header: true,
        };
        for (header, expected) in [
            (
                "/login?to=http://x/#top",
                Some((8080, "/login?to=http://x/")),
            ),
            ("c", Some((8080, "/a/c"))),
            ("../../c/.", Some((8080, "/c/"))),
            ("?r", Some((8080, "/a/b?r"))),
            ("https://[::1]", Some((443, "/"))),
            ("//[::1]:81/c?d", Some((81, "/c?d"))),
            ("http://example.com/", None),
        ] {
            let next = base
                .follow(&HeaderValue::from_static(header))
                .expect("valid");
            assert_eq!(
                next.as_ref().map(|l| (l.port, l.path.as_str())),
                expected,
                "{header}"
            );
        }
        assert!(
            base.follow(&HeaderValue::from_static("ftp://[::1]/"))
                .is_err()
        );
    }

    #[tokio::test]
    async fn headers_that_go_accepts_do_not_fail_a_probe() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        for header in ["a : b", "a: b\r\n c"] {
            let (near, mut far) = tokio::io::duplex(1024);
            let server = async {
                far.read_u8().await.expect("a request");
                let response = format!("HTTP/1.1 204 X\r\n{header}\r\n\r\n");
                far.write_all(response.as_bytes()).await.expect("sent");
            };
            let sent = send(Connection::new(near), http::Request::new(Empty::new()));
            let (response, ()) = tokio::join!(sent, server);
            assert_eq!(response.expect(header).0.status, 204);
        }
    }
}
