//! A minimal HTTP server for health checks and metrics.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::{Response, StatusCode};
use kontiki_base::{CancellationToken, Tasks};
use kontiki_listener::{ConnectionLimits, HttpListener, HttpRequest, HttpTransport};
use tokio::net::TcpListener;

/// The maximum number of connections of one server. One address can have a quarter of them.
const CONNECTIONS_MAX: usize = 1024;

/// A response.
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    /// An additional header.
    pub(crate) header: Option<(HeaderName, HeaderValue)>,
    pub(crate) body: String,
}

impl HttpResponse {
    pub(crate) fn text(status: StatusCode, body: impl Into<String>) -> HttpResponse {
        HttpResponse {
            status,
            content_type: "text/plain; charset=utf-8",
            header: None,
            body: body.into(),
        }
    }

    pub(crate) fn json(is_healthy: bool, body: &kontiki_json::Value) -> HttpResponse {
        let status = if is_healthy {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        HttpResponse {
            status,
            content_type: "application/json",
            header: None,
            body: body.to_string(),
        }
    }

    fn into_hyper_response(self) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(Bytes::from(self.body)));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.extend(self.header);
        response
    }
}

/// The address is in use, or does not belong to this machine.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}")]
pub struct ListenError {
    /// The address.
    pub address: SocketAddr,
    /// The cause.
    #[source]
    pub source: std::io::Error,
}

pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|source| ListenError { address, source })
}

/// Serves requests by their path until the token is cancelled.
pub(crate) fn serve(
    tasks: &Tasks,
    token: CancellationToken,
    name: String,
    listener: TcpListener,
    respond: impl Fn(&str) -> HttpResponse + Send + Sync + 'static,
) {
    let respond = Arc::new(respond);
    let mut server = HttpListener::new(HttpTransport::Http1);
    server.limits = ConnectionLimits::with_total(CONNECTIONS_MAX);
    let served = server.serve(listener, token, move |_| {
        let respond = respond.clone();
        move |request: HttpRequest| ready(Ok(respond(request.uri().path()).into_hyper_response()))
    });
    tasks.spawn_transient(name, served);
}
