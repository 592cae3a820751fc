//! The HTTP and gRPC listener of all servers: the API server, the kubelet, the Raft peers, the
//! machine API, and the ports for health and metrics.
//!
//! Entry point: [`HttpListener::serve`]; [`call_grpc`] passes a request to a service that tonic has
//! generated.
//!
//! Invariants: one client address cannot take all connections of a server. Handshakes, headers,
//! idle connections and unread responses have deadlines, and those responses a limit of memory.
//! This crate authenticates no client: handlers do, and report it with
//! [`HttpPeer::set_authenticated`].

mod connections;
mod date;
mod header_deadline;
mod request_body;
mod serve;
mod socket;
#[cfg(test)]
mod tests;
mod unsent;

use std::convert::Infallible;
use std::io;

use futures::TryFutureExt;
use hyper::Request;
use tower_service::Service;

pub use connections::ConnectionLimits;
pub use date::{http_date, set_date};
pub use request_body::{RequestBody, UnreadBody};
pub use serve::{FiniteBody, HttpListener, HttpPeer, HttpTransport, RequestHandler};
pub use socket::ListeningSocket;
pub use unsent::UnsentLimit;

/// A request as handlers get it.
pub type HttpRequest = Request<RequestBody>;

/// Calls a gRPC service of tonic. Such a service is always ready, and reports errors in its
/// response.
pub fn call_grpc<S: Service<HttpRequest, Error = Infallible> + Clone>(
    service: &S,
    request: HttpRequest,
) -> impl Future<Output = io::Result<S::Response>> + use<S> {
    service
        .clone()
        .call(request)
        .map_err(|never| match never {})
}
