//! Streams the log of a container from its kubelet to a WebSocket client. Browsers need this,
//! because they cannot read endless responses.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::header::{
    CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use kontiki_api::ApiError;
use kontiki_listener::HttpRequest;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};

use super::{StreamProxy, StreamUpstream, forward};
use crate::server::body::Body;

/// The subprotocols, and whether their messages are text.
const PROTOCOLS: [(&str, bool); 2] = [("binary.k8s.io", false), ("base64.binary.k8s.io", true)];
/// The maximum size of a message from the client. Such messages are ignored.
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// How long the client may take to answer the close frame.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(5);

/// Whether the request upgrades to WebSocket.
pub(super) fn is_websocket(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(UPGRADE).and_then(|u| u.to_str().ok());
    upgrade.is_some_and(|u| u.eq_ignore_ascii_case("websocket"))
}

/// The first supported subprotocol, and whether its messages are text; `None` if the client offers
/// none.
fn select_subprotocol(headers: &HeaderMap) -> Result<Option<(&'static str, bool)>, ApiError> {
    let lists = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter();
    let offered: Vec<&str> = lists
        .filter_map(|l| l.to_str().ok())
        .flat_map(|l| l.split(','))
        .map(str::trim)
        .filter(|p| !p.is_empty())
        .collect();
    let supported = offered
        .iter()
        .find_map(|o| PROTOCOLS.into_iter().find(|(name, _)| name == o));
    if supported.is_none() && !offered.is_empty() {
        let why = format!(
            "none of the subprotocols is supported for logs: {}",
            offered.join(", ")
        );
        return Err(ApiError::bad_request(why));
    }
    Ok(supported)
}

/// Serves a log request over WebSocket. Errors of the kubelet are forwarded.
pub(super) async fn serve(
    proxy: &StreamProxy,
    upstream: StreamUpstream,
    mut req: HttpRequest,
) -> Result<Response<Body>, ApiError> {
    let protocol = select_subprotocol(req.headers())?;
    let key = req.headers().get(SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| ApiError::bad_request("Sec-WebSocket-Key is missing"))?;
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()))
        .expect("base64 is a header's value");
    let client = hyper::upgrade::on(&mut req);
    // The kubelet gets an ordinary request for a log.
    for name in [
        UPGRADE,
        SEC_WEBSOCKET_EXTENSIONS,
        SEC_WEBSOCKET_KEY,
        SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION,
    ] {
        req.headers_mut().remove(name);
    }
    // Keeps the request's audit record alive until the stream ends.
    let extensions = req.extensions().clone();
    let log = forward(proxy, upstream, req).await?;
    if log.status() != StatusCode::OK {
        return Ok(log);
    }
    let is_text = protocol.is_some_and(|(_, text)| text);
    let server = proxy.tasks.token().clone();
    proxy
        .tasks
        .spawn_transient("log over WebSocket", async move {
            let _extensions = extensions;
            let sent = async {
                let client = TokioIo::new(client.await.map_err(std::io::Error::other)?);
                let limits = WebSocketConfig::default()
                    .max_message_size(Some(MESSAGE_BYTES_MAX))
                    .max_frame_size(Some(MESSAGE_BYTES_MAX));
                let socket = WebSocketStream::from_raw_socket(client, Role::Server, Some(limits));
                send(log.into_body(), socket.await, is_text).await
            };
            tokio::select! {
                () = server.cancelled() => {}
                sent = sent => if let Err(e) = sent {
                    tracing::debug!(error = %e, "a log over WebSocket ended");
                }
            }
        });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    if let Some((name, _)) = protocol {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    }
    Ok(response)
}

/// Sends the log until it ends or the client disconnects.
async fn send<S>(log: Body, socket: WebSocketStream<S>, is_text: bool) -> tungstenite::Result<()>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    let message = |data: Bytes| {
        if is_text {
            Message::text(STANDARD.encode(data))
        } else {
            Message::binary(data)
        }
    };
    let (mut sink, mut incoming) = socket.split();
    // An empty message tells clients that the stream has started.
    sink.send(message(Bytes::new())).await?;
    let mut log = log.into_data_stream();
    loop {
        tokio::select! {
            data = log.next() => match data {
                Some(Ok(data)) => sink.send(message(data)).await?,
                Some(Err(e)) => return Err(std::io::Error::other(e).into()),
                None => break,
            },
            received = incoming.next() => match received {
                Some(Ok(_)) => {}
                Some(Err(e)) => return Err(e),
                None => return Ok(()),
            },
        }
    }
    sink.send(Message::Close(None)).await?;
    let closed = async { while let Some(Ok(_)) = incoming.next().await {} };
    // Clients that do not answer are disconnected.
    drop(tokio::time::timeout(CLOSE_TIME_MAX, closed).await);
    Ok(())
}
