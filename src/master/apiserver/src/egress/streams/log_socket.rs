//! Streams the log of a container from its kubelet to a WebSocket client. Browsers need this,
//! because they cannot read endless responses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::header::{
    SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use kontiki_api::ApiError;
use kontiki_listener::HttpRequest;
use tokio_tungstenite::tungstenite::Message;

use super::{StreamProxy, StreamUpstream, forward};
use crate::server::body::Body;
use crate::server::websocket::Handshake;

/// The subprotocols.
const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";

/// Serves a log request over WebSocket. Errors of the kubelet are forwarded.
pub(super) async fn serve(
    proxy: &StreamProxy,
    upstream: StreamUpstream,
    mut req: HttpRequest,
) -> Result<Response<Body>, ApiError> {
    let Some(mut handshake) = Handshake::of(&req) else {
        return Err(ApiError::bad_request("Sec-WebSocket-Key is missing"));
    };
    let offered = handshake.protocols.join(", ");
    handshake.protocols.retain(|p| p == BINARY || p == BASE64);
    if handshake.protocols.is_empty() && !offered.is_empty() {
        let why = format!("none of the subprotocols is supported for logs: {offered}");
        return Err(ApiError::bad_request(why));
    }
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
    let extensions = std::sync::Arc::new(req.extensions().clone());
    let log = forward(proxy, upstream, req).await?;
    if log.status() != StatusCode::OK {
        return Ok(log);
    }
    let log = log.into_body().keep_alive_until_sent(extensions);
    let is_text = handshake.protocols.first().is_some_and(|p| p == BASE64);
    let message = move |data: Bytes| match is_text {
        true => Message::text(STANDARD.encode(data)),
        false => Message::binary(data),
    };
    // An empty message tells clients that the stream has started.
    let data = stream::iter([Ok(Bytes::new())]).chain(log.into_data_stream());
    Ok(handshake.accept(&proxy.tasks, Response::new(data.map_ok(message))))
}
