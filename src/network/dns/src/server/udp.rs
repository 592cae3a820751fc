//! Serves DNS over UDP. Answers that are available at once are sent from the receive loop, and the
//! others from separate tasks.

use std::net::SocketAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, ResponseCode};
use kontiki_base::error_chain;
use tokio::net::UdpSocket;

use super::{DnsListener, IncomingRequest};
use crate::forward::{IN_FLIGHT_MAX, run_until_drained};
use crate::message::{self, DnsRequest, ParsedPacket, UDP_BYTES_MAX};
use crate::metrics::DnsTransport;

/// The maximum number of waiting requests. Further requests get SERVFAIL.
const WAITING_MAX: usize = 2000;
/// The largest request that is read whole.
const REQUEST_BYTES_MAX: usize = 4096;

/// A client with many waiting requests gets half of the forwarder's room that others leave.
fn has_room(of_client: usize, total: usize) -> bool {
    total < WAITING_MAX && (of_client < 4 || of_client + total < IN_FLIGHT_MAX)
}

impl DnsListener {
    /// Serves a socket until the task group stops.
    pub(crate) async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let (socket, token) = (Arc::new(socket), self.tasks.token().clone());
        let mut buffer = vec![0; REQUEST_BYTES_MAX];
        while let Some(received) = token
            .run_until_cancelled(socket.recv_from(&mut buffer))
            .await
        {
            match received {
                Ok((n, peer)) => self.handle(&buffer[..n], peer, &socket).await,
                // The kernel reports earlier answers that could not be delivered; no request is
                // lost.
                Err(e) => tracing::debug!(error = error_chain(&e), "receiving over UDP failed"),
            }
        }
    }

    async fn handle(self: &Arc<Self>, packet: &[u8], peer: SocketAddr, socket: &Arc<UdpSocket>) {
        let incoming = IncomingRequest::now(peer, DnsTransport::Udp, packet);
        let request = match message::parse(packet) {
            ParsedPacket::Ignored => return,
            ParsedPacket::ErrorResponse(m) => return self.send(&incoming, None, &m, socket).await,
            ParsedPacket::Request(request) => request,
        };
        let limit = message::udp_limit_bytes(&request.message);
        if let Some(m) = self.resolver.answer_without_waiting(&request, limit) {
            return self.send(&incoming, Some(&request), &m, socket).await;
        }
        let Some(permit) = self.waiting_udp_requests.admit(peer.ip(), has_room) else {
            let m = message::empty_response(&request.message, ResponseCode::ServFail);
            return self.send(&incoming, Some(&request), &m, socket).await;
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
                server.send(&incoming, Some(&request), &m, &socket).await;
            }
            drop(permit);
        });
    }

    async fn send(
        &self,
        incoming: &IncomingRequest,
        request: Option<&DnsRequest>,
        answer: &Message,
        socket: &UdpSocket,
    ) {
        // `request` is `None` if the packet was invalid; then only the server's own size limit for
        // answers applies.
        let limit = request.map_or(UDP_BYTES_MAX, |r| message::udp_limit_bytes(&r.message));
        let Some(bytes) = self.encode_and_record_metrics(incoming, request, answer, limit) else {
            return;
        };
        if let Err(e) = socket.send_to(&bytes, incoming.peer).await {
            tracing::debug!(error = error_chain(&e), peer = %incoming.peer, "an answer could not be sent");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flooding_clients_leave_room_in_the_forwarder() {
        let flood = |others| (others..).find(|total| !has_room(total - others, *total));
        let total = (0..5)
            .try_fold(0, |others, _| flood(others))
            .expect("it ends");
        assert!(total < IN_FLIGHT_MAX && has_room(0, total), "{total}");
    }
}
