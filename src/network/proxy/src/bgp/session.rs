//! One BGP session over TCP, from the OPEN messages to the first error (RFC 4271, section 8).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use kontiki_base::HasIpFamily;
use rustbgpd_wire::notification::description;
use rustbgpd_wire::{
    MAX_MESSAGE_LEN, Message, NotificationCode, NotificationMessage, decode_message,
    encode_message, peek_message_length,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::BgpPeer;
use super::messages::{self, LocalSpeaker, notification};

/// The time for connecting, for each message of the handshake, and for each write.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a session has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionError {
    #[error("the connection to the router has failed")]
    Io(#[from] io::Error),
    #[error("the router reports: {}", description(.0.code, .0.subcode))]
    NotificationReceived(NotificationMessage),
    #[error("this node refuses the router: {}", description(.0.code, .0.subcode))]
    Refused(NotificationMessage),
}

struct BgpConnection {
    stream: TcpStream,
    /// The received bytes of incomplete messages.
    buffer: BytesMut,
}

impl BgpConnection {
    async fn send(&mut self, message: &Message) -> io::Result<()> {
        let bytes = encode_message(message).map_err(io::Error::other)?;
        timeout(STEP_TIMEOUT, self.stream.write_all(&bytes)).await?
    }

    /// The next message other than a NOTIFICATION. No bytes are lost if the future is dropped.
    async fn receive(&mut self) -> Result<Message, SessionError> {
        let malformed = |error: rustbgpd_wire::DecodeError| {
            let (code, subcode, data) = error.to_notification();
            SessionError::Refused(NotificationMessage::new(code, subcode, data))
        };
        loop {
            let length = peek_message_length(&self.buffer, MAX_MESSAGE_LEN).map_err(malformed)?;
            if let Some(length) = length
                .map(usize::from)
                .filter(|length| *length <= self.buffer.len())
            {
                let mut bytes = self.buffer.split_to(length).freeze();
                return match decode_message(&mut bytes, MAX_MESSAGE_LEN).map_err(malformed)? {
                    Message::Notification(reason) => {
                        Err(SessionError::NotificationReceived(reason))
                    }
                    message => Ok(message),
                };
            }
            self.buffer.reserve(MAX_MESSAGE_LEN.into());
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }

    /// The next message of the handshake.
    async fn receive_in_time(&mut self) -> Result<Message, SessionError> {
        let received = timeout(STEP_TIMEOUT, self.receive()).await;
        received.map_err(|_| refused(NotificationCode::HoldTimerExpired))?
    }
}

fn refused(code: NotificationCode) -> SessionError {
    // Subcode 0 is "unspecific".
    SessionError::Refused(notification(code, 0))
}

/// Runs a session that announces `addresses`, the current addresses of load balancers, until it
/// fails.
pub(super) async fn run(
    local: LocalSpeaker,
    peer: BgpPeer,
    addresses: &mut watch::Receiver<BTreeSet<IpAddr>>,
) -> SessionError {
    let connected = timeout(STEP_TIMEOUT, TcpStream::connect(peer.address)).await;
    let mut connection = match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(stream) => BgpConnection {
            stream,
            buffer: BytesMut::new(),
        },
        Err(error) => return error.into(),
    };
    let Err(error) = announce(&mut connection, local, peer, addresses).await;
    if let SessionError::Refused(reason) = &error {
        // The session ends whether or not the router gets the reason.
        let _ = connection
            .send(&Message::Notification(reason.clone()))
            .await;
    }
    error
}

async fn announce(
    connection: &mut BgpConnection,
    local: LocalSpeaker,
    peer: BgpPeer,
    addresses: &mut watch::Receiver<BTreeSet<IpAddr>>,
) -> Result<Infallible, SessionError> {
    let next_hop = connection.stream.local_addr()?.ip();
    connection
        .send(&messages::open(local, next_hop.family()))
        .await?;
    let Message::Open(open) = connection.receive_in_time().await? else {
        return Err(refused(NotificationCode::FsmError));
    };
    let parameters =
        messages::negotiate(local, peer, next_hop, &open).map_err(SessionError::Refused)?;
    connection.send(&Message::Keepalive).await?;
    if connection.receive_in_time().await? != Message::Keepalive {
        return Err(refused(NotificationCode::FsmError));
    }
    tracing::info!(peer = %peer.address, "a BGP session is established");

    let (mut announced, mut received_at) = (BTreeSet::new(), Instant::now());
    let mut keepalives = tokio::time::interval(parameters.keepalive_interval());
    addresses.mark_changed();
    loop {
        tokio::select! {
            // After a long write, the waiting messages of the router count before the hold time is
            // checked.
            biased;
            _ = keepalives.tick(), if parameters.hold_time.is_some() => connection.send(&Message::Keepalive).await?,
            Ok(()) = addresses.changed() => {
                let desired = addresses.borrow_and_update().clone();
                for update in parameters.updates(&announced, &desired) {
                    connection.send(&update).await?;
                }
                announced = desired;
            }
            message = connection.receive() => {
                if let Message::Open(_) = message? {
                    return Err(refused(NotificationCode::FsmError));
                }
                received_at = Instant::now();
            }
            () = tokio::time::sleep_until(received_at + parameters.hold_time.unwrap_or_default()), if parameters.hold_time.is_some() => {
                return Err(refused(NotificationCode::HoldTimerExpired));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const LOCAL: LocalSpeaker = LocalSpeaker {
        asn: 64512,
        router_id: std::net::Ipv4Addr::new(192, 0, 2, 1),
    };

    /// Runs a session with a router that sends these bytes and nothing else. Returns the
    /// NOTIFICATION that the router receives.
    async fn notification_for(bytes: &[u8]) -> (NotificationCode, u8) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let peer = BgpPeer {
            address: listener.local_addr().expect("bound"),
            asn: 64513,
        };
        let router = async {
            let (mut stream, _) = listener.accept().await.expect("accepted");
            stream.write_all(bytes).await.expect("sent");
            let mut connection = BgpConnection {
                stream,
                buffer: BytesMut::new(),
            };
            loop {
                match connection.receive().await {
                    Ok(_) => {}
                    Err(SessionError::NotificationReceived(reason)) => {
                        return (reason.code, reason.subcode);
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        };
        let (_sender, mut addresses) = watch::channel(BTreeSet::new());
        tokio::join!(run(LOCAL, peer, &mut addresses), router).1
    }

    fn open(asn: u32, hold_time_seconds: u16) -> BytesMut {
        let router = LocalSpeaker {
            asn,
            router_id: [192, 0, 2, 2].into(),
        };
        let mut message = messages::open(router, kontiki_base::IpFamily::V4);
        if let Message::Open(open) = &mut message {
            open.hold_time = hold_time_seconds;
        }
        encode_message(&message).expect("valid")
    }

    #[tokio::test]
    async fn a_faulty_router_is_sent_the_reason_for_the_end_of_the_session() {
        let keepalive = encode_message(&Message::Keepalive).expect("valid");
        assert_eq!(
            notification_for(&[7; 64]).await,
            (NotificationCode::MessageHeader, 1)
        );
        assert_eq!(
            notification_for(&keepalive).await,
            (NotificationCode::FsmError, 0)
        );
        assert_eq!(
            notification_for(&open(64999, 90)).await,
            (NotificationCode::OpenMessage, 2)
        );
        assert_eq!(
            notification_for(&open(64513, 1)).await,
            (NotificationCode::OpenMessage, 6)
        );
        let then_silence = [open(64513, 3), keepalive].concat();
        assert_eq!(
            notification_for(&then_silence).await,
            (NotificationCode::HoldTimerExpired, 0)
        );
    }
}
