//! The proxy's limits and timeouts for clients, backends and configurations.

use std::time::Duration;

/// The maximum number of open client connections. Further connections wait in the kernel's accept
/// queue.
pub(crate) const CONNECTIONS_MAX: usize = 16_384;
/// The connections that one address may have once half of all are in use. Until then there is no
/// limit, because many clients can share an address.
const CROWDED_CONNECTIONS_PER_CLIENT_MAX: usize = 128;

/// Whether a client with `of_client` of `total` connections gets another one.
pub(crate) fn has_room_for_client(of_client: usize, total: usize) -> bool {
    total < CONNECTIONS_MAX / 2 || of_client < CROWDED_CONNECTIONS_PER_CLIENT_MAX
}
/// The maximum size of the headers of a request or response. Larger requests get status 431.
pub(crate) const HEAD_BYTES_MAX: usize = 32 << 10;
/// Bytes that an HTTP/1.1 connection buffers in each direction.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Requests that an HTTP/2 connection of a client serves at the same time.
pub(crate) const STREAMS_MAX: u32 = 128;
/// Bytes that the stream of an HTTP/2 connection buffers in each direction.
pub(crate) const STREAM_BUFFER_BYTES_MAX: u32 = 256 << 10;
/// The flow-control window of an HTTP/2 connection to a backend. The library `h2` closes a
/// connection that has more than one small unread frame for every 512 bytes of this window, as when
/// one client reads a stream of short gRPC messages slowly.
pub(crate) const BACKEND_WINDOW_BYTES: u32 = 32 << 20;
/// The timeout for the first bytes of a connection, and for its TLS handshake.
pub(crate) const REQUEST_HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may take until the headers of its next request are complete, unless the agent
/// sets a time. An HTTP/2 connection stays idle for up to twice as long.
pub(crate) const CLIENT_IDLE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(75);
/// The timeout between two chunks of a request body, except in HTTP/2 streams of unknown length.
pub(crate) const BODY_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a chunk of a response may wait for the flow-control window of an HTTP/2 client. The
/// stream is then reset.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a connection may be silent before its peer is asked, and the timeout for the reply of
/// an HTTP/2 client.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(60);
/// The time between the kernel's nine probes of a silent backend.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(7);

/// The timeout for connecting to an endpoint, including the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for an endpoint's response headers, unless the route sets one. It does not apply to
/// HTTP/2 backends, because gRPC servers send the headers of a stream only with its first message.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of endpoints to try when connections fail, or when the request can be
/// repeated.
pub(crate) const ENDPOINTS_TRIED_MAX: u32 = 3;
/// The maximum number of retries that a route can configure.
pub(crate) const RETRIES_MAX: u32 = 10;
/// How long an upgraded connection stays open after one side has closed it.
pub(crate) const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a body that is retried or mirrored.
pub(crate) const REPLAY_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of idle connections per endpoint, and how long they are kept.
pub(crate) const IDLE_CONNECTIONS_MAX: usize = 64;
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of requests on one HTTP/2 connection to an endpoint before another connection is
/// opened, and the maximum number of connections.
pub(crate) const BACKEND_STREAMS_PER_CONNECTION: usize = 100;
pub(crate) const BACKEND_HTTP2_CONNECTIONS_MAX: usize = 16;
/// How long an endpoint that refused a connection is avoided.
pub(crate) const FAILED_ENDPOINT_COOLDOWN: Duration = Duration::from_secs(10);
/// The maximum number of mirrored requests in flight. Further requests are not mirrored.
pub(crate) const MIRRORED_REQUESTS_MAX: usize = 256;

/// The maximum number of concurrent clients of a UDP port, and how long a client's session is kept
/// after its last datagram.
pub(crate) const UDP_CLIENTS_MAX: usize = 4096;
pub(crate) const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of each basic authentication filter's cache of verified passwords, which exists because
/// bcrypt takes milliseconds.
pub(crate) const VERIFIED_PASSWORDS_MAX: usize = 1024;
/// The longest password of basic authentication, as in `htpasswd`. The time to verify an MD5 hash
/// grows with the length.
pub(crate) const PASSWORD_BYTES_MAX: usize = 255;
/// The highest cost of a bcrypt hash, which takes about a second. Each further step doubles the
/// time for which a request blocks a thread.
pub(crate) const BCRYPT_COST_MAX: u32 = 14;
/// The longest body that is read from an authentication server, and the time for it. Otherwise the
/// response counts as one without a body.
pub(crate) const AUTH_BODY_BYTES_MAX: usize = 64 << 10;
pub(crate) const AUTH_BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pairs of client and route object whose request rates are remembered at least. With twice as
/// many, which take about 20 MiB, those that have been silent longest are forgotten.
pub(crate) const RATE_LIMITED_CLIENTS_MIN: usize = 100_000;
/// The maximum number of queued access log lines. Further lines are dropped.
pub(crate) const ACCESS_LOG_QUEUED_LINES_MAX: usize = 4096;
/// How long a proxy process may take to finish its requests after SIGTERM, which it gets when a new
/// process replaces it.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(240);

#[cfg(test)]
mod tests {
    use kontiki_base::connections::ConnectionsPerClient;

    use super::*;

    #[test]
    fn one_address_does_not_take_all_connections() {
        let counts = ConnectionsPerClient::default();
        let open = |host: u8| {
            let admit = || counts.admit([192, 0, 2, host].into(), has_room_for_client);
            std::iter::from_fn(admit)
                .take(CONNECTIONS_MAX)
                .collect::<Vec<_>>()
        };
        let (first, second) = (open(1), open(2));
        assert_eq!(
            (first.len(), second.len()),
            (CONNECTIONS_MAX / 2, CROWDED_CONNECTIONS_PER_CLIENT_MAX)
        );
        drop((first, second));
        assert_eq!(open(2).len(), CONNECTIONS_MAX / 2);
    }
}
