//! The transport between masters: gRPC over mutual TLS.
//!
//! Both sides authenticate with a certificate of the peer CA, whose key
//! [identifies](super::peer_identity) the member. Each member has two connections to every other
//! member: one for small, urgent requests (heartbeats, votes, reads), and one for entries and
//! forwarded writes. Each snapshot uses a separate connection.
//!
//! Idle connections send HTTP/2 pings, and are closed if a ping times out. Followers exchange no
//! requests while they have a leader, and TCP retransmits only after seconds, so without pings they
//! would detect a broken connection only during an election.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use kontiki_listener::{ConnectionLimits, HttpListener, HttpTransport, call_grpc};
use kontiki_pki::ca::public_key_pin_of_der;
use kontiki_pki::tls::pinned_key_verifier;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status, Streaming};

use super::connector::{PeerConnections, PeerConnector};
use super::peer_handler::{PeerHandler, PeerHandlerOnceLock};
use super::peer_identity::{Denial, Sender};
use super::store_core::StoreCore;
use super::timing::Timing;
use super::transport::{PeerCallError, PeerRequest, PeerResponse, PeerTarget, PeerTransport};
use crate::consensus::type_config::Vote;
use crate::datadir::MemberIdentity;
use crate::limits::{
    CONNECT_TIMEOUT, PEER_MESSAGE_BYTES_MAX, PEER_PING_AFTER, PEER_PING_TIMEOUT,
    SNAPSHOT_PING_TIMEOUT, SNAPSHOT_RESPONSE_TIMEOUT, SNAPSHOT_STALL_MAX,
};
use crate::platform::RuntimeThread;
use crate::snapshot::{OutgoingSnapshot, SnapshotTransfers};
use crate::{OpenError, PEER_SERVER_NAME, PeerConfig, codec};

#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    reason = "generated from proto/peer.proto"
)]
mod proto {
    tonic::include_proto!("kontiki.raft.v1");
}

use proto::peer_client::PeerClient;
use proto::peer_server::{Peer, PeerServer};
use proto::{Answer, Envelope, SnapshotPart};

/// The maximum number of connections to the peer port. One address can have half of them.
const PEER_CONNECTIONS_MAX: usize = 1024;
/// The maximum number of concurrent calls on a connection. It is high, because a follower forwards
/// each write of its clients as a call.
const PEER_CALLS_MAX: u32 = 1 << 16;
/// How much of one call, such as a snapshot, can be in transit.
const PEER_WINDOW_BYTES: u32 = 1 << 20;

/// Sends requests to the other members.
struct GrpcTransport {
    identity: MemberIdentity,
    tls: ClientTlsConfig,
    ca: Certificate,
    /// Has the keys of the other members, if this one runs.
    handler: Weak<PeerHandlerOnceLock>,
    timing: Arc<Timing>,
    connections: Mutex<HashMap<(PeerEndpoint, ConnectionKind), Connection>>,
    /// Addresses that have refused this member. Each refusal is logged once.
    refused_by: Mutex<HashSet<String>>,
}

#[derive(PartialEq, Eq, Hash)]
struct PeerEndpoint {
    address: String,
    /// The key that the peer must have. `None` accepts any certificate of the peer CA.
    key_pin: Option<String>,
}

struct Connection {
    client: PeerClient<Channel>,
    /// What was added to the connection's time-outs when it was made.
    extension: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ConnectionKind {
    /// For small requests that must not wait.
    Control,
    /// For requests that may be large: appends with entries, and forwarded writes.
    Bulk,
}

impl GrpcTransport {
    fn new(identity: MemberIdentity, config: &PeerConfig, timing: Arc<Timing>) -> GrpcTransport {
        let tls = ClientTlsConfig::new()
            .identity(Identity::from_pem(&config.cert_pem, &config.key_pem))
            .domain_name(PEER_SERVER_NAME);
        GrpcTransport {
            identity,
            tls,
            ca: Certificate::from_pem(&config.ca_pem),
            handler: Weak::new(),
            timing,
            connections: Mutex::default(),
            refused_by: Mutex::default(),
        }
    }

    fn endpoint(&self, target: &PeerTarget) -> PeerEndpoint {
        let handler = self.handler.upgrade();
        PeerEndpoint {
            address: target.address.clone(),
            key_pin: handler.and_then(|handler| handler.get()?.key_pin_of(target.id)),
        }
    }

    fn connect(
        &self,
        PeerEndpoint { address, key_pin }: &PeerEndpoint,
        ping_timeout: Duration,
        extension: Duration,
    ) -> Result<PeerClient<Channel>, PeerCallError> {
        let invalid = |error: tonic::transport::Error| {
            PeerCallError::NotSent(format!("{address:?} cannot be a peer's address: {error}"))
        };
        let channel = Endpoint::from_shared(format!("https://{address}"))
            .and_then(|endpoint| match key_pin {
                Some(pin) => {
                    endpoint.tls_config_with_verifier(self.tls.clone(), pinned_key_verifier(pin))
                }
                None => endpoint.tls_config(self.tls.clone().ca_certificate(self.ca.clone())),
            })
            .map_err(invalid)?
            .connect_timeout(CONNECT_TIMEOUT.max(self.timing.base_timeout()) + extension)
            .http2_keep_alive_interval(PEER_PING_AFTER)
            .keep_alive_timeout(ping_timeout + extension)
            .keep_alive_while_idle(true)
            .tcp_nodelay(true)
            .connect_lazy();
        Ok(PeerClient::new(channel)
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX))
    }

    fn client(
        &self,
        target: &PeerTarget,
        kind: ConnectionKind,
    ) -> Result<PeerClient<Channel>, PeerCallError> {
        let key = (self.endpoint(target), kind);
        let mut connections = self.connections.lock();
        // A connection's time-outs are fixed, so it is replaced when they have become unsuitable.
        // Running calls keep the old one.
        let needed = self.timing.extension();
        let suits = |c: &&Connection| needed <= c.extension && c.extension <= needed * 4;
        if let Some(connection) = connections.get(&key).filter(suits) {
            return Ok(connection.client.clone());
        }
        let extension = needed * 2;
        let client = self.connect(&key.0, PEER_PING_TIMEOUT, extension)?;
        let connection = Connection {
            client: client.clone(),
            extension,
        };
        connections.insert(key, connection);
        Ok(client)
    }

    fn envelope(&self, target: &PeerTarget, body: Vec<u8>) -> Envelope {
        Envelope {
            cluster: self.identity.cluster.clone(),
            from: self.identity.node_id,
            to: target.id,
            body: body.into(),
        }
    }
}

#[async_trait]
impl PeerTransport for GrpcTransport {
    async fn call(
        &self,
        target: &PeerTarget,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerCallError> {
        let kind = if request.is_bulk() {
            ConnectionKind::Bulk
        } else {
            ConnectionKind::Control
        };
        let mut client = self.client(target, kind)?;
        let envelope = self.envelope(target, codec::encode(&request));
        // Runs in a separate task, because connecting only makes progress while a call is polled. A
        // half-established connection left by a timeout would fail the next call, which may be a
        // vote.
        let call = tokio::time::timeout(timeout + CONNECT_TIMEOUT, async move {
            client.call(envelope).await
        });
        let result = match tokio::time::timeout(timeout, tokio::spawn(call)).await {
            Ok(Ok(Ok(result))) => result,
            Ok(Err(join_error)) => {
                return Err(PeerCallError::OutcomeUnknown(join_error.to_string()));
            }
            Ok(Ok(Err(_))) | Err(_) => {
                let address = &target.address;
                let reason = format!("{address} did not answer within {timeout:?}");
                return Err(PeerCallError::OutcomeUnknown(reason));
            }
        };
        match result {
            Ok(response) => decode(&response.into_inner().body),
            Err(status) => {
                let is_refusal = status.code() == Code::PermissionDenied;
                if is_refusal && self.refused_by.lock().insert(target.address.clone()) {
                    let (address, reason) = (&target.address, status.message());
                    tracing::warn!(address, reason, "a peer rejects requests from this master");
                }
                Err(call_error(target, &status))
            }
        }
    }

    async fn send_snapshot(
        &self,
        target: &PeerTarget,
        vote: Vote,
        snapshots: &SnapshotTransfers,
    ) -> Result<PeerResponse, PeerCallError> {
        let extension = self.timing.extension();
        let mut client = self.connect(&self.endpoint(target), SNAPSHOT_PING_TIMEOUT, extension)?;
        let first = SnapshotPart {
            envelope: Some(self.envelope(target, codec::encode(&vote))),
            chunk: Bytes::new(),
        };
        let parts = futures::stream::once(async { first }).chain(
            OutgoingSnapshot::stream(snapshots).map(|chunk| SnapshotPart {
                envelope: None,
                chunk,
            }),
        );
        let (parts, stalled) = watch_for_stall(parts);
        let sent = tokio::select! {
            sent = client.install_snapshot(parts) => sent,
            waited = stalled => {
                let address = &target.address;
                let reason = format!("a snapshot for {address} has made no progress for {waited:?}");
                return Err(PeerCallError::OutcomeUnknown(reason));
            }
        };
        let response = sent.map_err(|status| call_error(target, &status))?;
        decode(&response.into_inner().body)
    }
}

/// Passes the parts of a snapshot on. The future completes, with the time that it has waited, when
/// no further part is taken, or when the response to all of them is overdue.
fn watch_for_stall<T>(
    parts: impl Stream<Item = T>,
) -> (impl Stream<Item = T>, impl Future<Output = Duration>) {
    let (progress, mut taken) = watch::channel(());
    // The sender is dropped when the stream ends.
    let state = (Box::pin(parts), progress);
    let parts = futures::stream::unfold(state, |(mut parts, progress)| async move {
        let part = parts.next().await?;
        progress.send_replace(());
        Some((part, (parts, progress)))
    });
    let stalled = async move {
        while let Ok(changed) = tokio::time::timeout(SNAPSHOT_STALL_MAX, taken.changed()).await {
            if changed.is_err() {
                tokio::time::sleep(SNAPSHOT_RESPONSE_TIMEOUT).await;
                return SNAPSHOT_RESPONSE_TIMEOUT;
            }
        }
        SNAPSHOT_STALL_MAX
    };
    (parts, stalled)
}

fn decode(body: &[u8]) -> Result<PeerResponse, PeerCallError> {
    codec::decode(body)
        .map_err(|error| PeerCallError::OutcomeUnknown(format!("a response is malformed: {error}")))
}

fn call_error(target: &PeerTarget, status: &Status) -> PeerCallError {
    let reason = format!("{}: {}", target.address, message_with_sources(status));
    match status.code() {
        Code::PermissionDenied => PeerCallError::Rejected(reason),
        // gRPC uses this code both for a failed connect and for a broken connection. Only after a
        // failed connect is the request certainly unsent; the error's sources distinguish the two.
        Code::Unavailable if never_connected(status) => PeerCallError::NotSent(reason),
        Code::FailedPrecondition => PeerCallError::NotSent(reason),
        _ => PeerCallError::OutcomeUnknown(reason),
    }
}

fn never_connected(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
            || error.is::<tonic::ConnectError>()
        {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The message of a status with its error sources, which are the only place for TLS errors.
fn message_with_sources(status: &Status) -> String {
    let mut reason = status.message().to_owned();
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        let text = error.to_string();
        if !reason.contains(&text) {
            reason = format!("{reason}: {text}");
        }
        cause = error.source();
    }
    reason
}

/// Connects over gRPC.
#[async_trait]
impl PeerConnector for PeerConfig {
    async fn connect(
        &self,
        core: &Arc<StoreCore>,
        handler: Arc<PeerHandlerOnceLock>,
        stop: CancellationToken,
    ) -> Result<PeerConnections, OpenError> {
        let address = self.listen;
        let listener = TcpListener::bind(address)
            .await
            .map_err(|source| OpenError::PeerPort { address, source })?;
        let identity = kontiki_pki::Identity {
            cert_pem: self.cert_pem.clone(),
            key_pem: self.key_pem.clone(),
        };
        let tls = kontiki_pki::tls::mutual_grpc_server(&identity, &self.ca_pem);
        let tls = tls.map_err(|error| OpenError::PeerPort {
            address,
            source: io::Error::other(error),
        })?;
        let server = HttpListener {
            limits: ConnectionLimits {
                // A follower keeps its unused connections to other followers for the next election.
                idle_time: Duration::MAX,
                ..ConnectionLimits::with_total(PEER_CONNECTIONS_MAX)
            },
            handshake_runtime: Some(start_handshake_thread(stop.clone(), address).await?),
            streams_max: PEER_CALLS_MAX,
            stream_window_bytes: PEER_WINDOW_BYTES,
            ..HttpListener::new(HttpTransport::Tls(Arc::new(tls)))
        };
        let transport = Arc::new(GrpcTransport {
            handler: Arc::downgrade(&handler),
            ..GrpcTransport::new(core.identity.clone(), self, Arc::clone(&core.timing))
        });
        let served = server.serve(listener, stop, move |peer| {
            // The handshake has verified the certificate.
            peer.set_authenticated();
            let key_pin = peer
                .certificates
                .first()
                .and_then(|c| public_key_pin_of_der(c));
            let service = PeerService {
                handler: Arc::clone(&handler),
                key_pin: key_pin.unwrap_or_default(),
            };
            let service = PeerServer::new(service)
                .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
            move |request| call_grpc(&service, request)
        });
        let mut listeners = JoinSet::new();
        listeners.spawn(served.map(|()| "the peer port was closed".to_owned()));
        Ok(PeerConnections {
            transport,
            listeners,
        })
    }

    fn transport(&self, identity: MemberIdentity, timing: Arc<Timing>) -> Arc<dyn PeerTransport> {
        Arc::new(GrpcTransport::new(identity, self, timing))
    }
}

/// Starts a thread for TLS handshakes, which runs until `stop`. Anyone can begin a handshake, so
/// they must not take the time of the Raft thread.
async fn start_handshake_thread(
    stop: CancellationToken,
    address: SocketAddr,
) -> Result<Handle, OpenError> {
    let (started, runtime) = oneshot::channel();
    let run = async move {
        drop(started.send(Handle::current()));
        stop.cancelled().await;
    };
    let failed = |source| OpenError::PeerPort { address, source };
    RuntimeThread::start("raft-tls", 0, run).map_err(failed)?;
    runtime.await.map_err(|e| failed(io::Error::other(e)))
}

struct PeerService {
    /// Empty until this master has started; requests are refused until then.
    handler: Arc<PeerHandlerOnceLock>,
    /// The key of this connection's client.
    key_pin: String,
}

impl PeerService {
    fn sender(&self, envelope: &Envelope) -> Sender<'_> {
        Sender {
            id: envelope.from,
            key_pin: &self.key_pin,
        }
    }

    #[allow(clippy::result_large_err, reason = "tonic's own error type")]
    fn handler_for_envelope(&self, envelope: &Envelope) -> Result<&Arc<PeerHandler>, Status> {
        let handler = self
            .handler
            .get()
            .ok_or_else(|| Status::failed_precondition("this master is still starting"))?;
        handler
            .check_recipient(&envelope.cluster, envelope.to)
            .map_err(Status::permission_denied)?;
        Ok(handler)
    }
}

fn response(response: &PeerResponse) -> tonic::Response<Answer> {
    tonic::Response::new(Answer {
        body: codec::encode(response).into(),
    })
}

#[allow(clippy::result_large_err, reason = "tonic's own error type")]
fn deny(denial: Denial) -> Result<tonic::Response<Answer>, Status> {
    match denial {
        Denial::Response(answer) => Ok(response(&answer)),
        Denial::Impersonation => Err(Status::permission_denied(
            "the sender's certificate is not that of the member which its request names",
        )),
    }
}

fn malformed(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("a request is malformed: {error}"))
}

#[async_trait]
impl Peer for PeerService {
    async fn call(
        &self,
        request: tonic::Request<Envelope>,
    ) -> Result<tonic::Response<Answer>, Status> {
        let envelope = request.into_inner();
        let handler = self.handler_for_envelope(&envelope)?;
        let request: PeerRequest = codec::decode(&envelope.body).map_err(malformed)?;
        if let Err(denial) = handler.authorize(self.sender(&envelope), &request).await {
            return deny(denial);
        }
        Ok(response(&handler.handle(envelope.from, request).await))
    }

    async fn install_snapshot(
        &self,
        request: tonic::Request<Streaming<SnapshotPart>>,
    ) -> Result<tonic::Response<Answer>, Status> {
        let mut parts = request.into_inner();
        let first = parts
            .message()
            .await?
            .and_then(|part| part.envelope)
            .ok_or_else(|| malformed("a snapshot without an envelope"))?;
        let handler = self.handler_for_envelope(&first)?;
        let vote: Vote = codec::decode(&first.body).map_err(malformed)?;
        if let Err(denial) = handler.authorize_vote(self.sender(&first), &vote).await {
            return deny(denial);
        }
        let parts = parts.map(|part| part.map(|part| part.chunk).map_err(io::Error::other));
        let installed = handler.install_snapshot(vote, parts).await;
        let installed = installed.map_err(|error| {
            tracing::warn!(%error, "a snapshot could not be received");
            Status::aborted(format!("receiving a snapshot: {error}"))
        })?;
        Ok(response(&installed))
    }
}

#[cfg(test)]
mod tests;
