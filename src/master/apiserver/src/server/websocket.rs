//! Sends a response over WebSocket, which browsers and Java's fabric8 client use for watches and
//! logs. Messages from the client are ignored.

use std::future::poll_fn;
use std::pin::pin;
use std::task::ready;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::{SinkExt, Stream, StreamExt, TryStreamExt, stream};
use http::header::{
    CONNECTION, CONTENT_TYPE, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, UPGRADE,
};
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_auth::authenticator::bearer_token::{WEBSOCKET_PREFIX, subprotocols};
use kontiki_base::Tasks;
use kontiki_listener::{HttpRequest, UnsentLimit};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::body::{Body, BodyError};
use super::negotiate::header_text;

/// The maximum size of a message from the client.
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// How long the client may take to answer the close frame.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(5);

/// Whether the request upgrades to WebSocket.
pub(crate) fn is_websocket(req: &HttpRequest) -> bool {
    header_text(req.headers(), UPGRADE).is_some_and(|to| to.eq_ignore_ascii_case("websocket"))
}

/// A client's request for a WebSocket.
pub(crate) struct Handshake {
    /// The offered subprotocols, without a bearer token. The first is selected.
    pub(crate) protocols: Vec<String>,
    accept_key: String,
    connection: OnUpgrade,
    limit: UnsentLimit,
}

impl Handshake {
    /// `None` for any other request.
    pub(crate) fn of(req: &HttpRequest) -> Option<Handshake> {
        let headers = is_websocket(req).then(|| req.headers())?;
        let is_protocol = |name: &&str| !name.is_empty() && !name.starts_with(WEBSOCKET_PREFIX);
        let protocols = subprotocols(headers).filter(is_protocol);
        Some(Handshake {
            protocols: protocols.map(str::to_owned).collect(),
            accept_key: derive_accept_key(headers.get(SEC_WEBSOCKET_KEY)?.as_bytes()),
            connection: req.extensions().get::<OnUpgrade>()?.clone(),
            limit: req.extensions().get::<UnsentLimit>()?.clone(),
        })
    }

    /// Turns a response into the answer to the handshake, and sends its messages in a task.
    pub(crate) fn accept(
        self,
        tasks: &Tasks,
        response: Response<impl Stream<Item = Result<Message, BodyError>> + Send + 'static>,
    ) -> Response<Body> {
        let (mut head, messages) = response.into_parts();
        let server = tasks.token().clone();
        tasks.spawn_transient("WebSocket", async move {
            let sent = server.run_until_cancelled(send(self.connection, self.limit, messages));
            if let Some(Err(e)) = sent.await {
                tracing::debug!(error = %e, "a WebSocket ended");
            }
        });
        head.status = StatusCode::SWITCHING_PROTOCOLS;
        let protocol = self.protocols.first();
        let protocol = protocol.map(|name| (SEC_WEBSOCKET_PROTOCOL, name.as_str()));
        let key = (SEC_WEBSOCKET_ACCEPT, self.accept_key.as_str());
        let fixed = [(CONNECTION, "Upgrade"), (UPGRADE, "websocket"), key];
        for (name, text) in fixed.into_iter().chain(protocol) {
            let value =
                HeaderValue::from_bytes(text.as_bytes()).expect("the text is visible ASCII");
            head.headers.insert(name, value);
        }
        Response::from_parts(head, Body::empty())
    }

    /// Sends each event of a watch as one message (upstream's `WatchServer.HandleWS`). A refusal,
    /// and the response of an extension server, stay as they are.
    pub(super) fn accept_watch(self, tasks: &Tasks, response: Response<Body>) -> Response<Body> {
        if response.status() != StatusCode::OK || matches!(response.body(), Body::Stream(_)) {
            return response;
        }
        let is_json = header_text(response.headers(), CONTENT_TYPE) == Some("application/json");
        let events = move |mut chunk| {
            stream::iter(std::iter::from_fn(move || next_event(&mut chunk, is_json)))
        };
        let messages = |body: Body| body.into_data_stream().map_ok(events).try_flatten();
        self.accept(tasks, response.map(messages))
    }
}

/// Takes the first of the whole events in a chunk: a line, or protobuf after its length.
fn next_event(chunk: &mut Bytes, is_json: bool) -> Option<Result<Message, BodyError>> {
    if is_json {
        let line = chunk.split_to(memchr::memchr(b'\n', chunk)? + 1);
        return Some(line.try_into().map(Message::Text).map_err(Into::into));
    }
    let length = chunk.try_get_u32().ok()?;
    Some(Ok(Message::Binary(chunk.split_to(length as usize))))
}

/// Sends the messages until they end or the client disconnects.
async fn send(
    connection: OnUpgrade,
    limit: UnsentLimit,
    messages: impl Stream<Item = Result<Message, BodyError>>,
) -> Result<(), BodyError> {
    let limits = WebSocketConfig::default()
        .read_buffer_size(MESSAGE_BYTES_MAX)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let client = TokioIo::new(connection.await?);
    let mut socket = WebSocketStream::from_raw_socket(client, Role::Server, Some(limits)).await;
    let mut messages = pin!(messages);
    loop {
        let next = poll_fn(|cx| {
            ready!(limit.poll_room(cx));
            messages.poll_next_unpin(cx)
        });
        tokio::select! {
            message = next => match message.transpose()? {
                Some(message) => {
                    let _held = limit.hold(message.len());
                    socket.send(message).await?;
                }
                None => break,
            },
            received = socket.try_next() => match received? {
                // The next ping is read when the pong has been sent.
                Some(_) => socket.flush().await?,
                None => return Ok(()),
            },
        }
    }
    let (code, reason) = (CloseCode::Normal, "".into());
    socket.close(Some(CloseFrame { code, reason })).await?;
    let closed = async { while let Some(Ok(_)) = socket.next().await {} };
    // Clients that do not answer are disconnected.
    drop(tokio::time::timeout(CLOSE_TIME_MAX, closed).await);
    Ok(())
}
