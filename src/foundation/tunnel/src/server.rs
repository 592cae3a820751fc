//! The node's end of a reverse tunnel: serves the master's HTTP/2 `CONNECT` requests by opening TCP
//! connections to allowed addresses and copying bytes in both directions.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_base::{Tasks, error_chain};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::{
    KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, PORT_CLOSED, STREAM_WINDOW_BYTES, STREAMS_MAX,
    TUNNEL_WINDOW_BYTES, TaskExecutor,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The buffers of a connection. Logs flow to the master, and each read costs a system call and a
/// wake-up of the tunnel's task.
const BUFFER_TO_NODE_BYTES: usize = 8 << 10;
const BUFFER_TO_MASTER_BYTES: usize = 64 << 10;

/// Whether masters may connect to an address through this node.
pub type AddressFilter = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Opens the connections that the master requests, if `filter` allows their address, until the
/// tunnel ends.
///
/// # Errors
/// The outer connection failed.
pub async fn serve<S>(
    connection: S,
    filter: AddressFilter,
    tasks: &Tasks,
) -> Result<(), hyper::Error>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let tasks = TaskExecutor(tasks.clone());
    let stream_executor = tasks.clone();
    let service = service_fn(move |request| {
        let (filter, stream_executor) = (filter.clone(), stream_executor.clone());
        async move { Ok::<_, Infallible>(connect(request, &filter, &stream_executor).await) }
    });
    Builder::new(tasks)
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
        .serve_connection(TokioIo::new(connection), service)
        .await
}

fn respond(status: StatusCode, reason: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(reason));
    *response.status_mut() = status;
    response
}

async fn connect(
    request: Request<Incoming>,
    filter: &AddressFilter,
    executor: &TaskExecutor,
) -> Response<Full<Bytes>> {
    let authority = request.uri().authority().map(ToString::to_string);
    let to: Option<SocketAddr> = authority.and_then(|a| a.parse().ok());
    let (Some(to), &Method::CONNECT) = (to, request.method()) else {
        let reason = "a tunnel requires CONNECT with an address and a port".to_owned();
        return respond(StatusCode::BAD_REQUEST, reason);
    };
    if !filter(to.ip()) {
        let reason = format!("{} does not belong to this node", to.ip());
        return respond(StatusCode::FORBIDDEN, reason);
    }
    let connected = match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await {
        Ok(connected) => connected,
        Err(_) => return respond(StatusCode::GATEWAY_TIMEOUT, "i/o timeout".into()),
    };
    let mut backend = match connected {
        Ok(stream) => stream,
        Err(e) if e.kind() == std::io::ErrorKind::ConnectionRefused => {
            return respond(PORT_CLOSED, e.to_string());
        }
        Err(e) => return respond(StatusCode::BAD_GATEWAY, e.to_string()),
    };
    // Interactive sessions need low latency.
    if let Err(e) = backend.set_nodelay(true) {
        return respond(StatusCode::BAD_GATEWAY, e.to_string());
    }
    executor.execute(async move {
        // The upgrade completes when the response has been sent.
        let Ok(stream) = hyper::upgrade::on(request).await else {
            return;
        };
        let mut stream = TokioIo::new(stream);
        let (to_node, to_master) = (BUFFER_TO_NODE_BYTES, BUFFER_TO_MASTER_BYTES);
        let copy =
            tokio::io::copy_bidirectional_with_sizes(&mut stream, &mut backend, to_node, to_master);
        if let Err(e) = copy.await {
            tracing::debug!(%to, error = error_chain(&e), "a connection through a tunnel failed");
        }
    });
    respond(StatusCode::OK, String::new())
}
