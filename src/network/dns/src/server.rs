//! [`DnsListener`]: the state that the UDP and TCP listeners of the cluster DNS share, and the
//! encoding and counting of answers. The socket I/O is in `udp` and `tcp`.

mod tcp;
mod udp;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use hickory_proto::op::Message;
use kontiki_base::Tasks;
use kontiki_base::connections::ConnectionsPerClient;

use crate::message::{self, DnsRequest};
use crate::metrics::{DnsMetrics, DnsTransport, RequestStats};
use crate::resolver::DnsResolver;

/// Receives requests and sends answers.
pub(crate) struct DnsListener {
    resolver: DnsResolver,
    metrics: DnsMetrics,
    tasks: Tasks,
    /// Limits the UDP requests that wait for other resolvers.
    waiting_udp_requests: ConnectionsPerClient,
    connections: ConnectionsPerClient,
}

/// Where, how and when a request was received.
#[derive(Clone, Copy, Debug)]
struct IncomingRequest {
    peer: SocketAddr,
    transport: DnsTransport,
    bytes: usize,
    received_at: Instant,
}

impl IncomingRequest {
    fn now(peer: SocketAddr, transport: DnsTransport, request: &[u8]) -> IncomingRequest {
        IncomingRequest {
            peer,
            transport,
            bytes: request.len(),
            received_at: Instant::now(),
        }
    }
}

impl DnsListener {
    pub(crate) fn new(
        resolver: DnsResolver,
        metrics: DnsMetrics,
        tasks: Tasks,
    ) -> Arc<DnsListener> {
        Arc::new(DnsListener {
            resolver,
            metrics,
            tasks,
            waiting_udp_requests: ConnectionsPerClient::default(),
            connections: ConnectionsPerClient::default(),
        })
    }

    /// Encodes an answer and counts it in the metrics. `request` is missing if the request was
    /// invalid.
    fn encode_and_record_metrics(
        &self,
        incoming: &IncomingRequest,
        request: Option<&DnsRequest>,
        answer: &Message,
        limit_bytes: u16,
    ) -> Option<Vec<u8>> {
        let bytes = match message::encode(answer, limit_bytes) {
            Ok(bytes) => bytes,
            Err(e) => {
                tracing::debug!(error = %e, peer = %incoming.peer, "an answer cannot be encoded");
                return None;
            }
        };
        self.metrics.record_request(&RequestStats {
            zone: request.map(|r| self.resolver.zone_metric_label(r.query().name())),
            record_type: request.map(|r| r.query().query_type()),
            dnssec_ok: request.is_some_and(DnsRequest::dnssec_ok),
            transport: incoming.transport,
            is_ipv4: incoming.peer.is_ipv4(),
            request_bytes: incoming.bytes,
            response_bytes: bytes.len(),
            code: answer.metadata.response_code,
            started: incoming.received_at,
        });
        Some(bytes)
    }
}
