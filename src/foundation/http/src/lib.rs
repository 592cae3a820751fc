//! The connections of all HTTP clients.
//!
//! Entry points:
//! - [`ExternalClient`] sends requests to servers outside of the cluster, through the proxy of
//!   `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
//! - [`download()`] fetches a file with it.
//! - [`Connector`] connects to a URL, for a client with a pool of its own.
//! - [`Connection`] starts TLS and HTTP/1.1 on a route that the caller has chosen.
//! - [`redirect_target`] resolves a redirect, for a client with its own rules for following one.
//!
//! Invariants: only [`ExternalClient`] and [`Connector::external`] use a proxy, and never for this
//! machine or the cloud's metadata service. No error has the login of a proxy. Callers limit the
//! time of a request and the size of its response.

mod client;
mod connection;
mod connector;
mod download;
mod proxies;
mod redirect;
mod stall;
#[cfg(test)]
mod tests;

pub use client::ExternalClient;
pub use connection::Connection;
pub use connector::{ConnectError, Connector};
pub use download::{DownloadError, download, shown_url};
pub use proxies::{InvalidProxy, is_loopback};
pub use redirect::redirect_target;
pub use stall::StallLimited;
