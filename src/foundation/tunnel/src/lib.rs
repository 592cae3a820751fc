//! Tunnels: a node opens a connection to a master, and the master opens connections to the node
//! through it.
//!
//! Entry points: [`Dialer::start`] at the master's end of the connection, [`serve`] at the node's.
//!
//! The node requests [`PATH`] with an upgrade to [`PROTOCOL`]. Then the connection uses HTTP/2 with
//! exchanged roles: the master is the client, and opens each connection with `CONNECT HOST:PORT`.
//! HTTP/2 provides flow control for each stream, a limit of their number, and keep-alive.
//!
//! Invariants: the node checks the address of each connection. This crate knows nothing of nodes,
//! pods or the API; callers open the outer connection and authenticate its peer.

use std::time::Duration;

use kontiki_base::Tasks;

mod dialer;
mod server;
#[cfg(test)]
mod tests;

pub use dialer::{DialError, Dialer, TunnelStream};
pub use server::{AddressFilter, serve};

/// The path of the request that opens a tunnel.
pub const PATH: &str = "/kontiki/v1/tunnel";
/// The protocol of the upgrade.
pub const PROTOCOL: &str = "kontiki-tunnel";
/// The response to `CONNECT` if the address is reached, and nothing listens on the port.
const PORT_CLOSED: http::StatusCode = http::StatusCode::SERVICE_UNAVAILABLE;

/// Concurrent connections of a tunnel; further ones wait.
const STREAMS_MAX: u32 = 512;
/// The node sends HTTP/2 pings at this interval.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The node closes the tunnel if a ping is not answered within this time.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The master sends pings more often, because they also tell it whether the node is alive.
const MASTER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1500);
/// The master closes the tunnel if a ping is not answered within this time.
const MASTER_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(13_500);
/// The flow-control window of one connection.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
/// The flow-control window of all connections together. It is far larger than the window of one
/// connection, because the library `h2` closes a tunnel that has more than one small unread frame
/// for every 512 bytes of it.
const TUNNEL_WINDOW_BYTES: u32 = 32 << 20;

/// Runs hyper's tasks in a supervised group, which cancels them when it ends.
#[derive(Clone)]
struct TaskExecutor(Tasks);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for TaskExecutor {
    fn execute(&self, future: F) {
        self.0.spawn_transient_until_cancelled("tunnel", future);
    }
}
