//! Proxies port-forward between a client's WebSocket and the runtime. kubectl tunnels SPDY through
//! the WebSocket; other clients use numbered channels.

use std::collections::HashSet;
use std::io;

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, Stream, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::{self, Message};

use super::channel_protocol::{ChannelMessage, ChannelProtocol};
use super::remote_command::{
    ClientSocket, PINGS_MAX, RuntimeStreams, close, next_message, queue_ping, send_input,
};
use super::spdy::SpdyFrame;

/// The read buffer of a tunnel.
const BLOCK_BYTES: usize = 32 << 10;

/// Forwards an SPDY connection whose bytes are in the client's WebSocket messages. The client and
/// the runtime answer each other's pings.
pub(super) async fn tunnel(client: ClientSocket, runtime: TokioIo<Upgraded>) {
    let (mut to_client, mut from_client) = client.split();
    let (mut from_runtime, mut to_runtime) = tokio::io::split(runtime);
    let input = async {
        while let Some(Ok(message)) = from_client.next().await {
            match message {
                // After an error, what the runtime has sent is still forwarded.
                Message::Binary(b) => drop(to_runtime.write_all(&b).await),
                Message::Close(_) => return,
                _ => {}
            }
        }
    };
    let output = async {
        let mut block = BytesMut::with_capacity(BLOCK_BYTES);
        while let Ok(1..) = from_runtime.read_buf(&mut block).await {
            if to_client
                .send(Message::Binary(block.split().freeze()))
                .await
                .is_err()
            {
                return;
            }
            block.reserve(BLOCK_BYTES);
        }
    };
    tokio::select! {
        () = input => {}
        () = output => {}
    }
    close(to_client, from_client).await;
}

/// The error and data streams of the port at this index.
fn stream_ids(index: usize) -> (u32, u32) {
    let first = u32::try_from(4 * index + 1).expect("there are few ports");
    (first, first + 2)
}

/// Forwards ports over channels: 2i for the data of port i, 2i+1 for its errors. The first message
/// of each has the port number.
pub(super) async fn forward_channels(
    client: ClientSocket,
    protocol: ChannelProtocol,
    runtime: RuntimeStreams,
    ports: &[u16],
) {
    let (mut to_runtime, mut from_runtime) = runtime.split();
    let (mut to_client, mut from_client) = client.split();
    for (index, port) in ports.iter().enumerate() {
        let (errors, data) = stream_ids(index);
        for (stream, name) in [(errors, "error"), (data, "data")] {
            let headers = vec![
                ("streamtype", name.to_owned()),
                ("port", port.to_string()),
                ("requestid", index.to_string()),
            ];
            if to_runtime
                .send(SpdyFrame::Open { stream, headers })
                .await
                .is_err()
            {
                return;
            }
        }
        for channel in [2 * index, 2 * index + 1] {
            let channel = u8::try_from(channel).expect("the number of ports is bounded");
            if to_client
                .send(protocol.encode(channel, &port.to_le_bytes()))
                .await
                .is_err()
            {
                return;
            }
        }
    }
    let count = ports.len();
    let (pings, pending_pings) = mpsc::channel(PINGS_MAX);
    tokio::select! {
        () = forward_input(&mut from_client, protocol, &mut to_runtime, count, pending_pings) => {}
        () = forward_output(&mut from_runtime, protocol, &mut to_client, count, &pings) => {}
    }
    close(to_client, from_client).await;
}

async fn forward_input(
    from: &mut (impl Stream<Item = Result<Message, tungstenite::Error>> + Unpin),
    protocol: ChannelProtocol,
    to: &mut (impl SinkExt<SpdyFrame> + Unpin),
    port_count: usize,
    mut pending_pings: mpsc::Receiver<u32>,
) {
    // While it waits for the client, `next_message` answers the runtime's pings, which
    // `forward_output` queues.
    while let Some(message) = next_message(from, to, &mut pending_pings).await {
        let (channel, data, last) = match protocol.decode(message) {
            Some(ChannelMessage::Data(channel, data)) => (channel, data, false),
            Some(ChannelMessage::CloseChannel(channel)) => (channel, Bytes::new(), true),
            Some(ChannelMessage::Empty) => continue,
            Some(ChannelMessage::Disconnect) | None => return,
        };
        let index = usize::from(channel / 2);
        if channel % 2 != 0 || index >= port_count {
            continue;
        }
        let stream = stream_ids(index).1;
        send_input(to, SpdyFrame::Data { stream, last, data }).await;
    }
}

/// Forwards data from the runtime to the client until the streams of all ports are closed.
async fn forward_output(
    from: &mut (impl Stream<Item = io::Result<SpdyFrame>> + Unpin),
    protocol: ChannelProtocol,
    to: &mut (impl SinkExt<Message> + Unpin),
    port_count: usize,
    pings: &mpsc::Sender<u32>,
) {
    let mut open: HashSet<u32> = (0..port_count)
        .flat_map(|index| <[u32; 2]>::from(stream_ids(index)))
        .collect();
    while !open.is_empty() {
        let (stream, last, data) = match from.next().await {
            Some(Ok(SpdyFrame::Data { stream, last, data })) => (stream, last, data),
            Some(Ok(SpdyFrame::Reset { stream })) => (stream, true, Bytes::new()),
            Some(Ok(SpdyFrame::Ping { id })) => {
                queue_ping(pings, id);
                continue;
            }
            None | Some(Err(_) | Ok(SpdyFrame::GoAway)) => return,
            Some(Ok(_)) => continue,
        };
        if !open.contains(&stream) {
            continue;
        }
        // Streams 1, 3, 5, 7 are the errors and data of the first port, then of the second.
        let (index, is_errors) = ((stream - 1) / 4, (stream - 1) % 4 == 0);
        let channel =
            u8::try_from(2 * index + u32::from(is_errors)).expect("the number of ports is bounded");
        if !data.is_empty() && to.send(protocol.encode(channel, &data)).await.is_err() {
            return;
        }
        if last {
            open.remove(&stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{sink, stream};

    use super::*;
    use crate::server::channel_protocol::negotiate_protocol;

    #[tokio::test]
    async fn data_is_forwarded_in_both_directions() {
        let v4 = negotiate_protocol(std::iter::once("v4.channel.k8s.io")).expect("known");
        let mut frames = Vec::new();
        let mut to = Box::pin(sink::unfold(
            &mut frames,
            |list: &mut Vec<SpdyFrame>, f| async move {
                list.push(f);
                Ok::<_, ()>(list)
            },
        ));
        let sent = [
            &b"\x02to the second"[..],
            b"\x03to its errors",
            b"\x04to none",
        ];
        let mut from = stream::iter(sent.map(|m| Ok(Message::binary(m))));
        forward_input(&mut from, v4, &mut to, 2, mpsc::channel(1).1).await;
        drop(to);
        assert_eq!(
            frames,
            [SpdyFrame::Data {
                stream: 7,
                last: false,
                data: Bytes::from_static(b"to the second")
            }]
        );

        let mut messages = Vec::new();
        let mut to = Box::pin(sink::unfold(
            &mut messages,
            |list: &mut Vec<Message>, m| async move {
                list.push(m);
                Ok::<_, ()>(list)
            },
        ));
        let data = |stream, last, data: &'static [u8]| {
            Ok(SpdyFrame::Data {
                stream,
                last,
                data: Bytes::from_static(data),
            })
        };
        let got = vec![
            data(7, false, b"a"),
            data(1, true, b"refused"),
            data(3, true, b""),
            data(7, true, b"b"),
            Ok(SpdyFrame::Reset { stream: 5 }),
            data(3, false, b"late"),
        ];
        forward_output(&mut stream::iter(got), v4, &mut to, 2, &mpsc::channel(1).0).await;
        drop(to);
        assert_eq!(
            messages,
            [
                Message::binary(&b"\x02a"[..]),
                Message::binary(&b"\x01refused"[..]),
                Message::binary(&b"\x02b"[..])
            ]
        );
    }

    #[tokio::test]
    async fn pings_of_the_runtime_are_answered() {
        let v4 = negotiate_protocol(std::iter::once("v4.channel.k8s.io")).expect("known");
        let (pings, pending_pings) = mpsc::channel(PINGS_MAX);
        let mut from_runtime = stream::iter([2, 3, 4].map(|id| Ok(SpdyFrame::Ping { id })));
        forward_output(&mut from_runtime, v4, &mut sink::drain(), 1, &pings).await;
        let mut answers: Vec<SpdyFrame> = Vec::new();
        forward_input(&mut stream::empty(), v4, &mut answers, 1, pending_pings).await;
        assert_eq!(answers, [2, 4].map(|id| SpdyFrame::Ping { id }));
    }
}
