//! The channel protocols of exec, attach and port-forward over WebSocket: each message begins with
//! the number of its channel.
//!
//! v5 can close single channels. From v4 on the result is a `Status`, before that it is text.
//! Behaviour follows the packages `remotecommand` and `wsstream` of Kubernetes. No I/O.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{BufMut, Bytes, BytesMut};
use kontiki_json::Value;
use kontiki_model::meta_v1::Status;
use tokio_tungstenite::tungstenite::Message;

/// The channels of exec and attach.
pub(super) const STDIN: u8 = 0;
pub(super) const STDOUT: u8 = 1;
pub(super) const STDERR: u8 = 2;
pub(super) const ERROR: u8 = 3;
pub(super) const RESIZE: u8 = 4;
/// In v5, messages on this channel have the number of a closed channel.
const CLOSE: u8 = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChannelProtocolVersion {
    V1,
    V4,
    V5,
}

/// A negotiated protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChannelProtocol {
    /// The protocol's name; empty if the client offered none.
    pub(super) name: &'static str,
    version: ChannelProtocolVersion,
    base64: bool,
}

const fn protocol(
    name: &'static str,
    version: ChannelProtocolVersion,
    base64: bool,
) -> ChannelProtocol {
    ChannelProtocol {
        name,
        version,
        base64,
    }
}

/// The supported protocols: name, version, and whether the data is in base64.
const PROTOCOLS: [ChannelProtocol; 5] = [
    protocol("v5.channel.k8s.io", ChannelProtocolVersion::V5, false),
    protocol("v4.channel.k8s.io", ChannelProtocolVersion::V4, false),
    protocol("v4.base64.channel.k8s.io", ChannelProtocolVersion::V4, true),
    protocol("channel.k8s.io", ChannelProtocolVersion::V1, false),
    protocol("base64.channel.k8s.io", ChannelProtocolVersion::V1, true),
];

/// A message of a client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChannelMessage {
    /// Data on a channel.
    Data(u8, Bytes),
    /// The end of a channel's data.
    CloseChannel(u8),
    /// The client closes the connection.
    Disconnect,
    /// No data.
    Empty,
}

/// Returns the first offered protocol that is supported, or the oldest protocol if none is offered.
pub(super) fn negotiate_protocol<'a>(
    mut offered: impl Iterator<Item = &'a str>,
) -> Option<ChannelProtocol> {
    let Some(first) = offered.next() else {
        return Some(protocol("", ChannelProtocolVersion::V1, false));
    };
    std::iter::once(first)
        .chain(offered)
        .find_map(|o| PROTOCOLS.into_iter().find(|p| p.name == o))
}

impl ChannelProtocol {
    /// A message on a channel.
    pub(super) fn encode(self, channel: u8, data: &[u8]) -> Message {
        if self.base64 {
            let mut text = String::with_capacity(1 + data.len().div_ceil(3) * 4);
            text.push(char::from(b'0' + channel));
            BASE64.encode_string(data, &mut text);
            return Message::text(text);
        }
        let mut frame = BytesMut::with_capacity(1 + data.len());
        frame.put_u8(channel);
        frame.put_slice(data);
        Message::Binary(frame.freeze())
    }

    /// Decodes a client's message; `None` if it violates the protocol.
    pub(super) fn decode(self, message: Message) -> Option<ChannelMessage> {
        let (channel, data) = match message {
            Message::Close(_) => return Some(ChannelMessage::Disconnect),
            // Clients in browsers, which cannot ping, send these to keep the connection open.
            message if message.is_empty() => return Some(ChannelMessage::Empty),
            Message::Binary(b) if !self.base64 => decode_raw(b)?,
            Message::Text(t) if !self.base64 => decode_raw(t.into())?,
            Message::Text(t) => decode_base64(t.as_bytes())?,
            Message::Binary(b) => decode_base64(&b)?,
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {
                return Some(ChannelMessage::Empty);
            }
        };
        Some(match (channel, &data[..]) {
            (CLOSE, [closed]) if self.version == ChannelProtocolVersion::V5 => {
                ChannelMessage::CloseChannel(*closed)
            }
            (_, []) => ChannelMessage::Empty,
            _ => ChannelMessage::Data(channel, data),
        })
    }

    /// Converts the runtime's `Status` to the last message on the error channel; `None` if the
    /// protocol sends nothing on success.
    pub(super) fn encode_status(self, status: Bytes) -> Option<Bytes> {
        if self.version >= ChannelProtocolVersion::V4 {
            return Some(status);
        }
        let Ok(parsed) = serde_json::from_slice::<Value>(&status) else {
            return Some(status);
        };
        let succeeded = Status::of(&parsed).status().get() == "Success";
        (!succeeded).then(|| Status::of(&parsed).message().get().to_owned().into())
    }
}

fn decode_raw(mut message: Bytes) -> Option<(u8, Bytes)> {
    let channel = *message.first()?;
    Some((channel, message.split_off(1)))
}

fn decode_base64(message: &[u8]) -> Option<(u8, Bytes)> {
    let (channel, data) = message.split_first()?;
    let channel = channel.checked_sub(b'0')?;
    Some((channel, BASE64.decode(data).ok()?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> ChannelProtocol {
        negotiate_protocol([name].into_iter()).expect("a known protocol")
    }

    fn binary(bytes: &'static [u8]) -> Message {
        Message::Binary(Bytes::from_static(bytes))
    }

    #[test]
    fn the_first_supported_protocol_is_chosen() {
        assert_eq!(
            negotiate_protocol(["v9.x", "v5.channel.k8s.io", "v4.channel.k8s.io"].into_iter())
                .map(|p| p.name),
            Some("v5.channel.k8s.io")
        );
        assert_eq!(
            negotiate_protocol(std::iter::empty()).map(|p| p.name),
            Some("")
        );
        assert_eq!(negotiate_protocol(["v9.x"].into_iter()), None);
    }

    #[test]
    fn messages_begin_with_their_channel_number() {
        let v5 = named("v5.channel.k8s.io");
        assert_eq!(v5.encode(STDOUT, b"hi"), binary(b"\x01hi"));
        assert_eq!(
            v5.decode(binary(b"\x00in")),
            Some(ChannelMessage::Data(STDIN, Bytes::from_static(b"in")))
        );
        assert_eq!(
            v5.decode(binary(b"\x04{}")),
            Some(ChannelMessage::Data(RESIZE, Bytes::from_static(b"{}")))
        );
        assert_eq!(v5.decode(binary(b"\x00")), Some(ChannelMessage::Empty));
        assert_eq!(v5.decode(binary(b"")), Some(ChannelMessage::Empty));
        assert_eq!(
            v5.decode(Message::Close(None)),
            Some(ChannelMessage::Disconnect)
        );
    }

    #[test]
    fn only_v5_closes_channels() {
        assert_eq!(
            named("v5.channel.k8s.io").decode(binary(b"\xff\x00")),
            Some(ChannelMessage::CloseChannel(STDIN))
        );
        let unknown = Some(ChannelMessage::Data(CLOSE, Bytes::from_static(b"\0")));
        assert_eq!(
            named("v4.channel.k8s.io").decode(binary(b"\xff\x00")),
            unknown
        );
    }

    #[test]
    fn base64_messages_are_text() {
        let b = named("v4.base64.channel.k8s.io");
        assert_eq!(b.encode(STDERR, b"hi"), Message::text("2aGk="));
        assert_eq!(
            b.decode(Message::text("0aGk=")),
            Some(ChannelMessage::Data(STDIN, Bytes::from_static(b"hi")))
        );
        assert_eq!(
            (b.decode(Message::text("0!")), b.decode(Message::text("\n"))),
            (None, None)
        );
    }

    #[test]
    fn old_protocols_get_the_result_as_text() {
        let failed = Bytes::from_static(br#"{"status":"Failure","message":"exit 3"}"#);
        let done = Bytes::from_static(br#"{"status":"Success"}"#);
        assert_eq!(
            named("v4.channel.k8s.io").encode_status(failed.clone()),
            Some(failed.clone())
        );
        assert_eq!(
            named("channel.k8s.io").encode_status(failed).as_deref(),
            Some(&b"exit 3"[..])
        );
        assert_eq!(named("channel.k8s.io").encode_status(done), None);
    }
}
