//! Connects to the runtime's streaming server, whose URL is in the response to an Exec, Attach or
//! PortForward call.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, UPGRADE};
use http::{HeaderMap, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Collected, Empty, Limited};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_api::ApiError;
use kontiki_base::{Tasks, error_chain};
use kontiki_http::Connection;

use super::spdy;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of bytes read from an error response.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// The header that negotiates the protocol above SPDY.
pub(super) const PROTOCOL_HEADER: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// A connection that was upgraded to SPDY.
pub(super) struct RuntimeConnection {
    /// The response headers of the upgrade.
    pub(super) headers: HeaderMap,
    pub(super) io: TokioIo<Upgraded>,
}

/// Connects to the URL and upgrades to SPDY. `protocols` are offered in this order.
pub(super) async fn connect(
    url: &str,
    protocols: &[HeaderValue],
    tasks: &Tasks,
) -> Result<RuntimeConnection, ApiError> {
    match tokio::time::timeout(CONNECT_TIMEOUT, upgrade(url, protocols, tasks)).await {
        Ok(connection) => connection,
        Err(_) => Err(ApiError::internal(
            "timed out waiting for the container runtime to accept the stream",
        )),
    }
}

fn streaming_error(e: &(dyn std::error::Error + 'static)) -> ApiError {
    ApiError::internal(format!(
        "the container runtime's streaming server: {}",
        error_chain(e)
    ))
}

async fn upgrade(
    url: &str,
    protocols: &[HeaderValue],
    tasks: &Tasks,
) -> Result<RuntimeConnection, ApiError> {
    let uri: Uri = url.parse().map_err(|e| streaming_error(&e))?;
    let (Some("http"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err(ApiError::internal(format!(
            "the container runtime returned the streaming URL {url}, but only http is supported"
        )));
    };
    let host = authority.host().trim_matches(['[', ']']);
    let connection = Connection::direct((host, authority.port_u16().unwrap_or(80)))
        .await
        .map_err(|e| streaming_error(&e))?;
    let started = connection.start_http1(tasks, "runtime stream").await;
    let mut sender = started.map_err(|e| streaming_error(&e))?;
    let path = uri.path_and_query().map_or("/", |p| p.as_str());
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header(HOST, authority.as_str())
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, spdy::UPGRADE_PROTOCOL)
        .header(CONTENT_LENGTH, 0);
    for p in protocols {
        request = request.header(PROTOCOL_HEADER, p);
    }
    let request = request
        .body(Empty::<Bytes>::new())
        .map_err(|e| streaming_error(&e))?;
    let mut response = sender
        .send_request(request)
        .await
        .map_err(|e| streaming_error(&e))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = response.status();
        let body = Limited::new(response.into_body(), ERROR_BYTES_MAX)
            .collect()
            .await;
        let body = body.map_or_default(Collected::to_bytes);
        let message = format!(
            "the container runtime rejects the stream with {status}: {}",
            String::from_utf8_lossy(&body).trim()
        );
        return Err(ApiError::internal(message));
    }
    let upgraded = hyper::upgrade::on(&mut response)
        .await
        .map_err(|e| streaming_error(&e))?;
    Ok(RuntimeConnection {
        headers: std::mem::take(response.headers_mut()),
        io: TokioIo::new(upgraded),
    })
}
