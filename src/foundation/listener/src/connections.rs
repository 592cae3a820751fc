//! Tracks the open client connections, enforces limits on them, and closes idle or stalled ones.
//!
//! Entry point: [`ServedConnections::open`]. Limits apply per client address, so that one client
//! cannot starve the others. At a limit, unauthenticated connections are closed first.
//! [`ServedConnections::close_idle_or_stalled`] closes idle connections, and connections whose
//! client does not read its response.

use std::collections::HashMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body::{Body, Frame, SizeHint};
use hyper::upgrade::OnUpgrade;
use kontiki_base::CancellationToken;
use kontiki_base::connections::client_key;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::unsent::{HeldBytes, UnsentBytes, UnsentLimit, UnsentPart, UserBytes};

/// The interval between checks for unused connections.
pub(crate) const CLOSE_UNUSED_INTERVAL: Duration = Duration::from_secs(5);

/// How long the headers of a request may take (upstream's `ReadHeaderTimeout`).
pub(crate) const HEADER_TIME_MAX: Duration = Duration::from_secs(32);

/// How many connections of one address wait for a TLS handshake in the queue of all addresses. Its
/// further ones wait before that queue, so that they delay no other client.
const HANDSHAKE_PLACES_PER_ADDRESS: usize = 2;

/// A body up to this size costs about as much as its refusal.
const SMALL_BODY_BYTES_MAX: usize = 4 << 10;

/// The heads of a user's requests count from this size on. Ordinary ones are free, as the pods of
/// a DaemonSet are one user with very many watches.
const ORDINARY_HEAD_BYTES_MAX: usize = 8 << 10;

/// A connection with fewer unsent bytes is not the cause of a full limit.
const REFUSED_CONNECTION_BYTES_MIN: usize = 1 << 20;

/// The limits of connections.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of connections in total.
    pub total: usize,
    /// The maximum number of connections per address. Many clients can share an address behind a
    /// load balancer.
    pub per_address: usize,
    /// The maximum number of connections per address that have not authenticated yet.
    pub unauthenticated_per_address: usize,
    /// How long a connection may stay unauthenticated before a new connection from the same address
    /// can evict it.
    pub authentication_time: Duration,
    /// After this time a connection that has not authenticated is closed; `None` keeps it.
    pub unauthenticated_time_max: Option<Duration>,
    /// How long a connection without requests stays open, as upstream.
    pub idle_time: Duration,
    /// How long a client may take to read one part of a response; it equals upstream's request
    /// timeout.
    pub read_time: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits {
            total: 16_384,
            per_address: 4096,
            unauthenticated_per_address: 256,
            authentication_time: Duration::from_secs(3),
            unauthenticated_time_max: None,
            idle_time: Duration::from_secs(90),
            read_time: Duration::from_secs(60),
        }
    }
}

impl ConnectionLimits {
    /// The default limits for a server with at most `total` connections, and at most half of the
    /// process's file descriptors. One address gets at most half of these connections.
    pub fn with_total(total: usize) -> ConnectionLimits {
        let files = getrlimit(Resource::Nofile).current;
        let files = files.and_then(|files| usize::try_from(files).ok());
        let default = ConnectionLimits::default();
        let total = total.min(files.unwrap_or(usize::MAX) / 2);
        let per_address = default.per_address.min(total / 2);
        ConnectionLimits {
            total,
            per_address,
            unauthenticated_per_address: default.unauthenticated_per_address.min(per_address / 2),
            ..default
        }
    }
}

/// The open connections of a server.
#[derive(Debug)]
pub(crate) struct ServedConnections {
    limits: ConnectionLimits,
    started: Instant,
    by_address: Mutex<HashMap<IpAddr, Vec<Arc<ServedConnection>>>>,
    users: Arc<UserBytes>,
    over_limit: Counter,
}

/// A limit is reached, and no connection can be evicted.
#[derive(Debug)]
struct OverLimit;

/// An open connection.
#[derive(Debug)]
pub(crate) struct ServedConnection {
    address: IpAddr,
    /// Closes the connection.
    close_token: CancellationToken,
    /// The places of its address in the queue for TLS handshakes.
    pub(crate) handshake_places: Arc<Semaphore>,
    unsent: Arc<UnsentBytes>,
    /// The heads of requests that have ended. hyper keeps their responses until they are written.
    unflushed_heads: Mutex<Vec<HeldBytes>>,
    open_requests: AtomicU32,
    /// When the last request began or ended, in milliseconds since the start of the server.
    last_activity_ms: AtomicU64,
    /// When the first bytes of incomplete HTTP/1.1 headers arrived; 0 if there are none.
    headers_began_ms: AtomicU64,
    /// For each partly sent response, the time at which its last part was sent.
    last_send_times_ms: Mutex<Vec<Weak<AtomicU64>>>,
    started: Instant,
}

/// Removes the connection when it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    connection: Arc<ServedConnection>,
    connections: Arc<ServedConnections>,
}

impl ServedConnections {
    pub(crate) fn new(limits: ConnectionLimits, over_limit: Counter) -> Arc<ServedConnections> {
        Arc::new(ServedConnections {
            limits,
            started: Instant::now(),
            by_address: Mutex::default(),
            users: Arc::default(),
            over_limit,
        })
    }

    /// Registers a connection that closes when `server` is cancelled. At a limit another connection
    /// is evicted; returns `None` if none can be.
    pub(crate) fn open(
        self: &Arc<Self>,
        address: IpAddr,
        server: &CancellationToken,
    ) -> Option<ConnectionGuard> {
        let address = client_key(address);
        let mut by_address = self.by_address.lock();
        let Ok(connection_to_evict) = self.connection_to_evict(&by_address, address) else {
            self.over_limit.inc();
            return None;
        };
        if let Some(evicted) = connection_to_evict {
            self.over_limit.inc();
            evicted.close_token.cancel();
            remove(&mut by_address, &evicted);
        }
        let sibling = by_address.get(&address).and_then(|all| all.first());
        let new_places = || Arc::new(Semaphore::new(HANDSHAKE_PLACES_PER_ADDRESS));
        let connection = Arc::new(ServedConnection {
            address,
            handshake_places: sibling.map_or_else(new_places, |c| c.handshake_places.clone()),
            close_token: server.child_token(),
            unsent: UnsentBytes::new(
                sibling.map_or_default(|c| c.unsent.of_address.clone()),
                self.users.clone(),
            ),
            unflushed_heads: Mutex::default(),
            open_requests: AtomicU32::new(0),
            last_activity_ms: AtomicU64::new(now_ms(self.started)),
            headers_began_ms: AtomicU64::new(0),
            last_send_times_ms: Mutex::default(),
            started: self.started,
        });
        by_address
            .entry(address)
            .or_default()
            .push(connection.clone());
        Some(ConnectionGuard {
            connection,
            connections: self.clone(),
        })
    }

    /// Returns the connection to evict before this client gets a new one, or `None` if no limit is
    /// reached.
    fn connection_to_evict(
        &self,
        by_address: &HashMap<IpAddr, Vec<Arc<ServedConnection>>>,
        address: IpAddr,
    ) -> Result<Option<Arc<ServedConnection>>, OverLimit> {
        let client_connections = by_address.get(&address).map_or(&[][..], Vec::as_slice);
        let unauthenticated = client_connections
            .iter()
            .filter(|c| !c.is_authenticated())
            .count();
        let total: usize = by_address.values().map(Vec::len).sum();
        let candidate = if unauthenticated >= self.limits.unauthenticated_per_address {
            let slow_before =
                now_ms(self.started).saturating_sub(ms(self.limits.authentication_time));
            let slow = client_connections.iter();
            let slow =
                slow.filter(|c| !c.is_authenticated() && c.last_activity_ms() <= slow_before);
            slow.min_by_key(|c| c.last_activity_ms())
        } else if client_connections.len() >= self.limits.per_address {
            best_to_evict(client_connections).filter(|c| !c.is_in_use())
        } else if total >= self.limits.total {
            let largest = by_address.values().max_by_key(|c| c.len());
            let largest = largest.filter(|l| l.len() > client_connections.len() + 1);
            largest.and_then(|l| best_to_evict(l))
        } else {
            return Ok(None);
        };
        candidate.cloned().map(Some).ok_or(OverLimit)
    }

    /// Closes connections that have had no request for long, and those whose client does not finish
    /// its headers or read a response.
    pub(crate) fn close_idle_or_stalled(&self) {
        let now = now_ms(self.started);
        let idle_before = now.saturating_sub(ms(self.limits.idle_time));
        let unread_before = now.saturating_sub(ms(self.limits.read_time));
        let stalled = 1..now.saturating_sub(ms(HEADER_TIME_MAX));
        for connection in self.by_address.lock().values().flatten() {
            let is_stalled = stalled.contains(&connection.headers_began_ms.load(Ordering::Relaxed));
            let is_idle = connection.open_requests.load(Ordering::Relaxed) == 0
                && connection.last_activity_ms() < idle_before;
            let unread_ms = connection.unsent.check() as u64 * ms(CLOSE_UNUSED_INTERVAL);
            // It holds up the other connections of its user.
            let is_blocked = unread_ms >= ms(self.limits.read_time)
                || unread_ms > 0 && connection.unsent.is_user_blocked();
            if is_idle || is_stalled || is_blocked || connection.has_unread_response(unread_before)
            {
                connection.close_token.cancel();
            }
        }
    }
}

/// Returns the best candidate for eviction.
fn best_to_evict(connections: &[Arc<ServedConnection>]) -> Option<&Arc<ServedConnection>> {
    let importance = |c: &&Arc<ServedConnection>| {
        let has_requests = c.open_requests.load(Ordering::Relaxed) > 0;
        (c.is_authenticated(), has_requests, c.last_activity_ms())
    };
    connections.iter().min_by_key(importance)
}

fn remove(
    by_address: &mut HashMap<IpAddr, Vec<Arc<ServedConnection>>>,
    connection: &Arc<ServedConnection>,
) {
    if let Some(client_connections) = by_address.get_mut(&connection.address) {
        client_connections.retain(|c| !Arc::ptr_eq(c, connection));
        if client_connections.is_empty() {
            by_address.remove(&connection.address);
        }
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The milliseconds since `started`; never 0, which means unset.
fn now_ms(started: Instant) -> u64 {
    ms(started.elapsed()) + 1
}

impl ServedConnection {
    pub(crate) fn is_authenticated(&self) -> bool {
        self.unsent.has_user()
    }

    fn is_in_use(&self) -> bool {
        self.is_authenticated() && self.open_requests.load(Ordering::Relaxed) > 0
    }

    fn last_activity_ms(&self) -> u64 {
        self.last_activity_ms.load(Ordering::Relaxed)
    }

    fn record_activity(&self) {
        self.last_activity_ms
            .store(now_ms(self.started), Ordering::Relaxed);
    }

    /// The client has presented a valid credential.
    pub(crate) fn set_authenticated(&self, user: &str) {
        self.unsent.set_user(user);
    }

    /// Bytes have arrived over HTTP/1.1. Between requests they begin the headers of the next one.
    pub(crate) fn record_bytes_received(&self) {
        let began = &self.headers_began_ms;
        if self.open_requests.load(Ordering::Relaxed) == 0 && began.load(Ordering::Relaxed) == 0 {
            began.store(now_ms(self.started), Ordering::Relaxed);
        }
    }

    /// Counts a request until the guard, or the body that it moves to, is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> OpenRequest {
        self.open_requests.fetch_add(1, Ordering::Relaxed);
        self.headers_began_ms.store(0, Ordering::Relaxed);
        self.record_activity();
        OpenRequest {
            connection: self.clone(),
            head_bytes: 0,
            held_head: None,
        }
    }

    /// All that hyper had to write has been written.
    pub(crate) fn record_flush(&self) {
        self.unflushed_heads.lock().clear();
    }

    fn has_unread_response(&self, before: u64) -> bool {
        let mut sending = self.last_send_times_ms.lock();
        sending.retain(|s| s.strong_count() > 0);
        let times = sending.iter().filter_map(Weak::upgrade);
        let mut times = times.map(|t| t.load(Ordering::Relaxed));
        times.any(|t| t != 0 && t < before)
    }

    fn track_response(&self) -> Arc<AtomicU64> {
        let time = Arc::new(AtomicU64::new(0));
        let mut sending = self.last_send_times_ms.lock();
        if sending.len() == sending.capacity() {
            sending.retain(|s| s.strong_count() > 0);
        }
        sending.push(Arc::downgrade(&time));
        time
    }
}

impl ConnectionGuard {
    /// The connection.
    pub(crate) fn connection(&self) -> &Arc<ServedConnection> {
        &self.connection
    }

    /// A token that is cancelled when the connection must close.
    pub(crate) fn close_token(&self) -> &CancellationToken {
        &self.connection.close_token
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        remove(&mut self.connections.by_address.lock(), &self.connection);
    }
}

/// A request that is being served, or whose response is being sent.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    connection: Arc<ServedConnection>,
    /// The memory of its URL and headers. It also stands for what is parsed from them, and for the
    /// headers of the response, which can repeat them.
    head_bytes: usize,
    held_head: Option<HeldBytes>,
}

impl OpenRequest {
    /// Counts the head of the request until its response has been written.
    pub(crate) fn track_head<B>(&mut self, request: &mut hyper::Request<B>) {
        const HEADER_BYTES: usize = 200;
        const STREAM_BYTES: usize = 2 << 10;
        let headers = request.headers().iter();
        let sizes = headers.map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
        let url = request.uri().path_and_query();
        self.head_bytes =
            STREAM_BYTES + url.map_or(0, |url| url.as_str().len()) + sizes.sum::<usize>();
        self.hold_head();
        if request.extensions().get::<OnUpgrade>().is_some() {
            let limit = UnsentLimit(self.connection.unsent.clone());
            request.extensions_mut().insert(limit);
        }
    }

    fn hold_head(&mut self) {
        let counts =
            self.head_bytes > ORDINARY_HEAD_BYTES_MAX || !self.connection.is_authenticated();
        self.held_head = counts.then(|| self.connection.unsent.hold_body(self.head_bytes));
    }

    /// Whether its client has too many unread responses for the request to begin. Other connections
    /// of its user or address stay served, except for requests with large heads.
    pub(crate) fn is_refused(&self) -> bool {
        let connection = &self.connection;
        let is_cause = connection.unsent.of_connection() >= REFUSED_CONNECTION_BYTES_MIN
            || self.head_bytes > ORDINARY_HEAD_BYTES_MAX;
        let is_refused = is_cause && connection.unsent.is_full();
        if is_refused && !connection.is_authenticated() {
            connection.close_token.cancel();
        }
        is_refused
    }

    /// Whether there is no room for a response of this size. Without a user, the connection is
    /// closed.
    pub(crate) fn refuses_response(&mut self, bytes: usize, is_read: bool) -> bool {
        if self.held_head.is_some() {
            // A token is known only now, and the head then counts for its user.
            self.hold_head();
        }
        let unsent = &self.connection.unsent;
        let is_small = bytes <= SMALL_BODY_BYTES_MAX;
        if self.connection.is_authenticated() {
            // A client has to learn the result of its write.
            return is_read && !is_small && unsent.is_full();
        }
        // A health check is answered even if it shares its address with such a client.
        let is_health_check = is_small && unsent.of_connection() <= ORDINARY_HEAD_BYTES_MAX;
        let is_refused = unsent.is_full() && !is_health_check;
        if is_refused {
            self.connection.close_token.cancel();
        }
        is_refused
    }

    /// Wraps the response body, which keeps the request counted until it is dropped. A client has
    /// to read a finite body without pausing.
    pub(crate) fn track_body<B>(
        self,
        body: Option<B>,
        is_finite: bool,
        memory_bytes: usize,
    ) -> TrackedBody<B> {
        TrackedBody {
            _held: (memory_bytes > 0).then(|| self.connection.unsent.hold_body(memory_bytes)),
            body,
            is_finite,
            request: self,
            last_send_ms: None,
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let connection = &self.connection;
        if let Some(head) = self.held_head.take() {
            connection.unflushed_heads.lock().push(head);
        }
        connection.open_requests.fetch_sub(1, Ordering::Relaxed);
        connection.record_activity();
    }
}

/// A response body that records whether the client keeps reading it.
pub(crate) struct TrackedBody<B> {
    /// `None` is an empty body.
    body: Option<B>,
    is_finite: bool,
    request: OpenRequest,
    _held: Option<HeldBytes>,
    /// When the last part was sent, for responses with several parts.
    last_send_ms: Option<Arc<AtomicU64>>,
}

impl<B: Body + Unpin> Body for TrackedBody<B> {
    type Data = UnsentPart<B::Data>;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, B::Error>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        let unsent = &this.request.connection.unsent;
        ready!(unsent.poll_room(cx));
        let frame = Pin::new(&mut *body).poll_frame(cx);
        // The next part is only requested when the client has read this one. Watches and streams
        // may pause.
        if this.is_finite && !body.is_end_stream() {
            let connection = &this.request.connection;
            let sent = this
                .last_send_ms
                .get_or_insert_with(|| connection.track_response());
            sent.store(now_ms(connection.started), Ordering::Relaxed);
        }
        frame.map_ok(|frame| frame.map_data(|data| unsent.hold_part(data)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_default(B::size_hint)
    }
}

#[cfg(test)]
mod tests;
