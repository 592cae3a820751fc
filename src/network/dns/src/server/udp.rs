//! Serves DNS over UDP. The receive loop reads all waiting requests with one system call, and sends
//! the answers that are available at once with another. The others are sent from separate tasks.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use kontiki_base::error_chain;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg};
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, SocketAddrAny, sendmmsg};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::{DnsListener, IncomingRequest};
use crate::forward::{IN_FLIGHT_MAX, run_until_drained};
use crate::message::{self, DnsRequest, ParsedPacket, UDP_BYTES_MAX};
use crate::metrics::DnsTransport;

/// The maximum number of waiting requests. Further requests get SERVFAIL.
const WAITING_MAX: usize = 2000;
/// The largest request that is read whole.
const REQUEST_BYTES_MAX: usize = 4096;
/// The most requests that are read at once. The first answer waits for the last.
const BATCH_MAX: usize = 16;

/// An encoded answer, and its client.
type Datagram = (Vec<u8>, SocketAddr);

/// A client with many waiting requests gets half of the forwarder's room that others leave.
fn has_room(of_client: usize, total: usize) -> bool {
    total < WAITING_MAX && (of_client < 4 || of_client + total < IN_FLIGHT_MAX)
}

impl DnsListener {
    /// Serves a socket until the task group stops.
    pub(crate) async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let (socket, token) = (Arc::new(socket), self.tasks.token().clone());
        let mut buffers = vec![[0; REQUEST_BYTES_MAX]; BATCH_MAX];
        loop {
            let receiving = socket.async_io(Interest::READABLE, || receive(&socket, &mut buffers));
            let received = match token.run_until_cancelled(receiving).await {
                None => return,
                Some(Ok(received)) => received,
                // The kernel reports earlier answers that could not be delivered; no request is
                // lost.
                Some(Err(e)) => {
                    tracing::debug!(error = error_chain(&e), "receiving over UDP failed");
                    continue;
                }
            };
            let requests = buffers.iter().zip(&received);
            let answers: Vec<Datagram> = requests
                .filter_map(|(buffer, &(n, peer))| self.handle(&buffer[..n], peer?, &socket))
                .collect();
            send(&socket, &answers).await;
            // Other tasks get their turn after as many requests as without batches.
            for _ in 1..received.len() {
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Returns the answer if it is available at once.
    fn handle(
        self: &Arc<Self>,
        packet: &[u8],
        peer: SocketAddr,
        socket: &Arc<UdpSocket>,
    ) -> Option<Datagram> {
        let incoming = IncomingRequest::now(peer, DnsTransport::Udp, packet);
        let request = match message::parse(packet) {
            ParsedPacket::Ignored => return None,
            ParsedPacket::ErrorResponse(m) => return self.datagram(&incoming, None, &m),
            ParsedPacket::Request(request) => request,
        };
        let limit = message::udp_limit_bytes(&request.message);
        if let Some(m) = self.resolver.answer_without_waiting(&request, limit) {
            return self.datagram(&incoming, Some(&request), &m);
        }
        let Some(permit) = self.waiting_udp_requests.admit(peer.ip(), has_room) else {
            let m = message::empty_response(&request.message, ResponseCode::ServFail);
            return self.datagram(&incoming, Some(&request), &m);
        };
        let (server, socket) = (self.clone(), socket.clone());
        let token = self.tasks.token().clone();
        self.tasks.spawn_transient("dns-request", async move {
            let answering = server.resolver.answer(&request, limit);
            // A failure that the stop has caused is not sent, so that the client asks again.
            let is_valid = |m: &Message| {
                !token.is_cancelled() || m.metadata.response_code != ResponseCode::ServFail
            };
            if let Some(m) = run_until_drained(&token, answering).await.filter(is_valid) {
                let answer = server.datagram(&incoming, Some(&request), &m);
                send(&socket, answer.as_slice()).await;
            }
            drop(permit);
        });
        None
    }

    fn datagram(
        &self,
        incoming: &IncomingRequest,
        request: Option<&DnsRequest>,
        answer: &Message,
    ) -> Option<Datagram> {
        // `request` is `None` if the packet was invalid; then only the server's own size limit for
        // answers applies.
        let limit = request.map_or(UDP_BYTES_MAX, |r| message::udp_limit_bytes(&r.message));
        let bytes = self.encode_and_record_metrics(incoming, request, answer, limit)?;
        Some((bytes, incoming.peer))
    }
}

/// Reads the waiting requests into the first buffers, and returns their lengths and senders.
fn receive(
    socket: &UdpSocket,
    buffers: &mut [[u8; REQUEST_BYTES_MAX]],
) -> io::Result<Vec<(usize, Option<SocketAddr>)>> {
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(buffers.len(), None);
    let mut slices = Vec::from_iter(buffers.iter_mut().map(|b| [IoSliceMut::new(b)]));
    let received = recvmmsg(
        socket.as_raw_fd(),
        &mut headers,
        &mut slices,
        MsgFlags::MSG_DONTWAIT,
        None,
    )?;
    let peer = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|a| SocketAddr::from(*a));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| SocketAddr::from(*a)))
    };
    Ok(received
        .map(|m| (m.bytes, m.address.and_then(peer)))
        .collect())
}

/// Sends answers. One that the kernel refuses does not affect the others.
async fn send(socket: &UdpSocket, mut answers: &[Datagram]) {
    while let [(_, peer), ..] = answers {
        let send_some = || {
            let mut parts = Vec::from_iter(answers.iter().map(|(bytes, peer)| {
                (
                    SocketAddrAny::from(*peer),
                    [IoSlice::new(bytes)],
                    SendAncillaryBuffer::default(),
                )
            }));
            let mut headers = Vec::from_iter(
                parts
                    .iter_mut()
                    .map(|(peer, bytes, control)| MMsgHdr::new_with_addr(peer, bytes, control)),
            );
            Ok(sendmmsg(socket, &mut headers, SendFlags::DONTWAIT)?)
        };
        // An error is about the first answer: the kernel returns a count if it has sent any.
        let sent = socket.async_io(Interest::WRITABLE, send_some).await;
        let done = sent.unwrap_or_else(|e| {
            tracing::debug!(error = error_chain(&e), %peer, "an answer could not be sent");
            1
        });
        answers = &answers[done..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_answer_that_cannot_be_sent_does_not_affect_its_batch() {
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let (server, client) = (bind().await, bind().await);
        let peer = client.local_addr().expect("bound");
        // Anyone can send a request from port 0, to which the kernel sends nothing.
        let refused = SocketAddr::new(peer.ip(), 0);
        let answers = [(0, refused), (1, peer), (2, refused), (3, peer)];
        send(&server, &answers.map(|(n, to)| (vec![n; n.into()], to))).await;
        let mut buffers = [[0; REQUEST_BYTES_MAX]; 4];
        let mut received = Vec::new();
        while received.len() < 2 {
            let rest = &mut buffers[received.len()..];
            let more = client.async_io(Interest::READABLE, || receive(&client, rest));
            received.extend(more.await.expect("answers"));
        }
        let sender = server.local_addr().ok();
        assert_eq!(received, [(1, sender), (3, sender)]);
        assert_eq!([buffers[0][0], buffers[1][0]], [1, 3]);
    }

    #[test]
    fn flooding_clients_leave_room_in_the_forwarder() {
        let flood = |others| (others..).find(|total| !has_room(total - others, *total));
        let total = (0..5)
            .try_fold(0, |others, _| flood(others))
            .expect("it ends");
        assert!(total < IN_FLIGHT_MAX && has_room(0, total), "{total}");
    }
}
