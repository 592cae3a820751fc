//! The cluster DNS server that runs on every node, answering from the node's own watch caches.
//!
//! Entry point: [`Dns::start`]. The records follow the Kubernetes DNS specification (schema version
//! 1.1.0): services, their ports and endpoints, pods by address, reverse lookups. Other names are
//! forwarded to the resolvers in the ConfigMap `kube-system/kube-dns`, or to the host's resolvers.
//!
//! A request goes from `server` (UDP, TCP) to `resolver`, which has three sources: `records` (the
//! cluster's zone), `static_hosts` (names with fixed addresses) and `forward` (other resolvers,
//! with a cache).
//!
//! Invariants:
//! - A name in the cluster's zone is never forwarded. Until the caches are synced, or loaded from
//!   disk, such a name is answered late or with SERVFAIL, never with a wrong NXDOMAIN.
//! - No request can make the server panic, hang or grow without bound: requests in flight,
//!   connections and the cache have limits.
//! - The server never queries itself, nor a resolver that forwards to it. The caller assigns its
//!   addresses to the node.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

// The cache of answers from upstream resolvers.
mod cache;
// The watch caches of Services, EndpointSlices, Namespaces and the ConfigMap `kube-dns`.
mod cluster_cache;
mod config;
// Sets the upstream resolvers from the ConfigMap `kube-dns` and the host's `resolv.conf`.
mod configurator;
mod dns;
mod forward;
// Maps stub domains and all other external names to their upstream resolvers.
mod forward_routes;
mod listen;
mod message;
mod metrics;
mod records;
mod resolv_conf;
mod resolver;
// Saves the watch caches to a file, for a start while no master is reachable.
mod saved_state;
mod server;
// Parses the ConfigMap `kube-dns`.
mod settings;
mod static_hosts;
#[cfg(test)]
mod tests;
mod upstream;
mod views;

pub use config::{DnsConfig, DnsError};
pub use dns::Dns;
pub use listen::ListenSockets;
pub use resolv_conf::default_resolv_conf_path;
