//! Exec and attach: connects the channels of a client's WebSocket to the SPDY streams of the
//! runtime.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, Stream, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_api::model;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::codec::Framed;

use super::channel_protocol::{self as channels, ChannelMessage, ChannelProtocol};
use super::spdy::{Codec, SpdyFrame};

/// The timeout of the client's closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of the status that ends a stream.
const STATUS_BYTES_MAX: usize = 64 << 10;
/// The maximum number of runtime pings that wait for a reply. Further pings are not answered.
pub(super) const PINGS_MAX: usize = 4;

/// The client's connection.
pub(super) type ClientSocket = WebSocketStream<TokioIo<Upgraded>>;
/// The runtime's connection.
pub(super) type RuntimeStreams = Framed<TokioIo<Upgraded>, Codec>;

/// The streams of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestedStreams {
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    pub(super) tty: bool,
}

impl RequestedStreams {
    /// The channel and name of each stream, in the order in which they are opened.
    fn list(self) -> Vec<(u8, &'static str)> {
        let all = [
            (true, channels::ERROR, "error"),
            (self.stdin, channels::STDIN, "stdin"),
            (self.stdout, channels::STDOUT, "stdout"),
            (self.stderr, channels::STDERR, "stderr"),
            (self.tty, channels::RESIZE, "resize"),
        ];
        all.into_iter()
            .filter_map(|(is_requested, channel, name)| is_requested.then_some((channel, name)))
            .collect()
    }

    /// The channel of a stream.
    fn channel_of_stream(self, stream: u32) -> Option<u8> {
        let index = usize::try_from(stream.checked_sub(1)? / 2).ok()?;
        self.list().get(index).map(|(channel, _)| *channel)
    }

    /// The stream of a channel that clients can write to.
    fn input_stream_id(self, channel: u8) -> Option<u32> {
        if !matches!(channel, channels::STDIN | channels::RESIZE) {
            return None;
        }
        let index = self.list().iter().position(|(c, _)| *c == channel)?;
        Some(stream_id(index))
    }
}

fn stream_id(index: usize) -> u32 {
    u32::try_from(2 * index + 1).expect("there are few streams")
}

/// Closes a WebSocket with its closing handshake, whichever side begins it. Clients treat a close
/// without a reply as a failure.
pub(super) async fn close(mut to: impl SinkExt<Message> + Unpin, mut from: impl Stream + Unpin) {
    let frame = CloseFrame {
        code: CloseCode::Normal,
        reason: "".into(),
    };
    let is_sent = to.send(Message::Close(Some(frame))).await.is_ok();
    let handshake = async {
        if is_sent {
            while from.next().await.is_some() {}
        } else {
            // If the client has closed first, the reply is already queued.
            drop(to.flush().await);
        }
    };
    drop(tokio::time::timeout(CLOSE_TIMEOUT, handshake).await);
}

/// Forwards all streams until the runtime or the client closes them.
pub(super) async fn run(
    client: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    protocol: ChannelProtocol,
    runtime: Framed<impl AsyncRead + AsyncWrite + Unpin, Codec>,
    streams: RequestedStreams,
) {
    let (mut to_runtime, mut from_runtime) = runtime.split();
    let (mut to_client, mut from_client) = client.split();
    for (index, (_, name)) in streams.list().into_iter().enumerate() {
        let open = SpdyFrame::Open {
            stream: stream_id(index),
            headers: vec![("streamtype", name.to_owned())],
        };
        if to_runtime.send(open).await.is_err() {
            return;
        }
    }
    // An empty message signals to the client that the streams are open.
    let first_channel = match streams {
        RequestedStreams { stdout: true, .. } => channels::STDOUT,
        RequestedStreams { stderr: true, .. } => channels::STDERR,
        _ => channels::ERROR,
    };
    if to_client
        .send(protocol.encode(first_channel, b""))
        .await
        .is_err()
    {
        return;
    }
    let (pings, pending_pings) = mpsc::channel(PINGS_MAX);
    tokio::select! {
        () = forward_input(&mut from_client, protocol, &mut to_runtime, streams, pending_pings) => {}
        () = forward_output(&mut from_runtime, protocol, &mut to_client, streams, &pings) => {}
    }
    drop((to_runtime, from_runtime));
    close(to_client, from_client).await;
}

/// Queues a ping from the runtime, which [`next_message`] answers.
pub(super) fn queue_ping(pings: &mpsc::Sender<u32>, id: u32) {
    // The runtime's pings have even IDs. Odd IDs would be replies to the kubelet's pings.
    if id.is_multiple_of(2) && pings.try_send(id).is_err() {
        tracing::debug!("too many pending pings from the runtime, dropping one");
    }
}

/// Waits for the client's next message, and answers the runtime's pings meanwhile. Returns `None`
/// if the client has disconnected.
pub(super) async fn next_message(
    from: &mut (impl Stream<Item = Result<Message, tungstenite::Error>> + Unpin),
    to: &mut (impl SinkExt<SpdyFrame> + Unpin),
    pending_pings: &mut mpsc::Receiver<u32>,
) -> Option<Message> {
    loop {
        tokio::select! {
            biased;
            Some(id) = pending_pings.recv() => send_input(to, SpdyFrame::Ping { id }).await,
            message = from.next() => return message?.ok(),
        }
    }
}

/// Sends a frame to the runtime, or drops it if the runtime has closed the connection: its output
/// and the status may still have to be read.
pub(super) async fn send_input(to: &mut (impl SinkExt<SpdyFrame> + Unpin), frame: SpdyFrame) {
    drop(to.send(frame).await);
}

/// Forwards data from the client to the runtime until the client disconnects.
async fn forward_input(
    from: &mut (impl Stream<Item = Result<Message, tungstenite::Error>> + Unpin),
    protocol: ChannelProtocol,
    to: &mut (impl SinkExt<SpdyFrame> + Unpin),
    streams: RequestedStreams,
    mut pending_pings: mpsc::Receiver<u32>,
) {
    let mut stdin_closed = false;
    while let Some(message) = next_message(from, to, &mut pending_pings).await {
        let (channel, data, last) = match protocol.decode(message) {
            Some(ChannelMessage::Data(channel, data)) => (channel, data, false),
            Some(ChannelMessage::CloseChannel(channel)) => (channel, Bytes::new(), true),
            Some(ChannelMessage::Empty) => continue,
            Some(ChannelMessage::Disconnect) | None => return,
        };
        let Some(stream) = streams.input_stream_id(channel) else {
            continue;
        };
        if channel == channels::STDIN {
            if stdin_closed {
                continue;
            }
            stdin_closed = last;
        } else if last {
            continue;
        }
        send_input(to, SpdyFrame::Data { stream, last, data }).await;
    }
}

/// Forwards data from the runtime to the client, and the status at the end.
async fn forward_output(
    from: &mut (impl Stream<Item = std::io::Result<SpdyFrame>> + Unpin),
    protocol: ChannelProtocol,
    to: &mut (impl SinkExt<Message> + Unpin),
    streams: RequestedStreams,
    pings: &mpsc::Sender<u32>,
) {
    let mut status = BytesMut::new();
    loop {
        match from.next().await {
            Some(Ok(SpdyFrame::Data { stream, data, .. })) if !data.is_empty() => {
                let channel = streams.channel_of_stream(stream);
                if channel == Some(channels::ERROR) {
                    let free_bytes = STATUS_BYTES_MAX - status.len();
                    status.extend_from_slice(&data[..data.len().min(free_bytes)]);
                } else if let Some(c @ (channels::STDOUT | channels::STDERR)) = channel
                    && to.send(protocol.encode(c, &data)).await.is_err()
                {
                    return;
                }
            }
            Some(Ok(SpdyFrame::Ping { id })) => queue_ping(pings, id),
            // The runtime has sent everything before it closes the connection.
            None | Some(Err(_) | Ok(SpdyFrame::GoAway)) => break,
            Some(Ok(_)) => {}
        }
    }
    let status = if status.is_empty() {
        missing_status()
    } else {
        status.freeze()
    };
    // Older protocols send nothing on success.
    if let Some(result) = protocol.encode_status(status) {
        drop(to.send(protocol.encode(channels::ERROR, &result)).await);
    }
}

/// Returns a failure status for a stream that the runtime closed without a status, which clients
/// would treat as success.
fn missing_status() -> Bytes {
    let status = model!(meta_v1::Status, {
        "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
        "message": "the container runtime ended the stream without a result",
    });
    status.to_string().into()
}

#[cfg(test)]
mod tests {
    use futures::{sink, stream};
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    const TTY: RequestedStreams = RequestedStreams {
        stdin: true,
        stdout: true,
        stderr: false,
        tty: true,
    };

    fn protocol(name: &str) -> ChannelProtocol {
        channels::negotiate_protocol(std::iter::once(name)).expect("known")
    }

    fn message(bytes: &'static [u8]) -> Result<Message, tungstenite::Error> {
        Ok(Message::Binary(Bytes::from_static(bytes)))
    }

    fn collector<T>(list: &mut Vec<T>) -> impl SinkExt<T> + Unpin {
        Box::pin(sink::unfold(list, |list, item| async move {
            list.push(item);
            Ok::<_, ()>(list)
        }))
    }

    fn data(stream: u32, last: bool, data: &'static [u8]) -> SpdyFrame {
        SpdyFrame::Data {
            stream,
            last,
            data: Bytes::from_static(data),
        }
    }

    #[test]
    fn each_stream_has_a_channel() {
        assert_eq!(
            TTY.list().into_iter().map(|s| s.1).collect::<Vec<_>>(),
            ["error", "stdin", "stdout", "resize"]
        );
        assert_eq!(
            (
                TTY.channel_of_stream(1),
                TTY.channel_of_stream(5),
                TTY.channel_of_stream(9),
                TTY.channel_of_stream(0)
            ),
            (Some(3), Some(1), None, None)
        );
        assert_eq!(
            (
                TTY.input_stream_id(channels::STDIN),
                TTY.input_stream_id(channels::RESIZE)
            ),
            (Some(3), Some(7))
        );
        assert_eq!(
            TTY.input_stream_id(channels::STDOUT),
            None,
            "clients cannot write to output streams"
        );
    }

    #[tokio::test]
    async fn input_is_forwarded_until_its_channel_is_closed() {
        let sent = [
            message(b"\x00in"),
            message(b"\x01no"),
            message(b"\x04{}"),
            message(b"\xff\x00"),
            message(b"\x00late"),
        ];
        let (mut frames, (_pings, pinged)) = (Vec::new(), mpsc::channel(1));
        forward_input(
            &mut stream::iter(sent),
            protocol("v5.channel.k8s.io"),
            &mut collector(&mut frames),
            TTY,
            pinged,
        )
        .await;
        assert_eq!(
            frames,
            [
                data(3, false, b"in"),
                data(7, false, b"{}"),
                data(3, true, b"")
            ]
        );
    }

    #[tokio::test]
    async fn the_close_of_a_client_is_answered() {
        let (near, far) = tokio::io::duplex(4096);
        let (runtime, _peer) = tokio::io::duplex(4096);
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let server = WebSocketStream::from_raw_socket(far, Role::Server, None).await;
        client.close(None).await.expect("sent");
        let runtime = Framed::new(runtime, Codec::default());
        run(server, protocol("v4.channel.k8s.io"), runtime, TTY).await;
        let received: Vec<_> = client.collect().await;
        assert!(
            matches!(received[..], [.., Ok(Message::Close(_))]),
            "{received:?}"
        );
    }

    async fn forwarded(name: &str, frames: Vec<SpdyFrame>) -> Vec<Message> {
        let (mut messages, (pings, _pinged)) = (Vec::new(), mpsc::channel(1));
        let mut from = stream::iter(frames.into_iter().map(Ok));
        forward_output(
            &mut from,
            protocol(name),
            &mut collector(&mut messages),
            TTY,
            &pings,
        )
        .await;
        messages
    }

    #[tokio::test]
    async fn the_status_follows_all_output() {
        let frames = vec![
            data(1, false, b"{\"status\":"),
            data(5, false, b"out"),
            data(1, true, b"\"Success\"}"),
            SpdyFrame::GoAway,
        ];
        let want = [
            Message::binary(&b"\x01out"[..]),
            Message::binary(&b"\x03{\"status\":\"Success\"}"[..]),
        ];
        assert_eq!(forwarded("v4.channel.k8s.io", frames.clone()).await, want);
        assert_eq!(forwarded("channel.k8s.io", frames).await, want[..1]);
    }

    #[tokio::test]
    async fn a_stream_without_a_status_has_failed() {
        let messages = forwarded("v5.channel.k8s.io", vec![data(5, false, b"out")]).await;
        let Some(Message::Binary(last)) = messages.last() else {
            panic!("{messages:?}")
        };
        let status: kontiki_json::Value = serde_json::from_slice(&last[1..]).expect("JSON");
        assert_eq!(
            (last[0], &status["status"]),
            (channels::ERROR, &kontiki_json::json!("Failure"))
        );
    }

    #[tokio::test]
    async fn an_empty_message_does_not_end_the_input() {
        let sent = [message(b""), Ok(Message::text("")), message(b"\x00in")];
        let (mut frames, (_pings, pinged)) = (Vec::new(), mpsc::channel(1));
        let v4 = protocol("v4.channel.k8s.io");
        let mut from = stream::iter(sent);
        forward_input(&mut from, v4, &mut collector(&mut frames), TTY, pinged).await;
        assert_eq!(frames, [data(3, false, b"in")]);
    }

    #[tokio::test]
    async fn a_command_that_ends_before_its_input_has_its_output_and_status() {
        const LINES: usize = 200;
        let (near, far) = tokio::io::duplex(64);
        let (runtime, peer) = tokio::io::duplex(1 << 16);
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let server = WebSocketStream::from_raw_socket(far, Role::Server, None).await;
        let mut peer = Framed::new(peer, Codec::default());
        for frame in std::iter::repeat_n(data(5, false, b"out"), LINES) {
            peer.send(frame).await.expect("sent");
        }
        peer.send(data(1, true, b"{}")).await.expect("sent");
        let user = async {
            client.next().await.expect("open").expect("a message");
            drop(peer);
            let input = Message::binary(&b"\x00in"[..]);
            client.send(input).await.expect("sent");
            let messages = client.filter_map(async |m| m.ok().filter(Message::is_binary));
            messages.collect::<Vec<_>>().await
        };
        let runtime = Framed::new(runtime, Codec::default());
        let served = run(server, protocol("v5.channel.k8s.io"), runtime, TTY);
        let ((), received) = tokio::join!(served, user);
        assert_eq!(received.len(), LINES + 1);
        assert_eq!(received[LINES], Message::binary(&b"\x03{}"[..]));
    }
}
