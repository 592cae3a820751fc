//! The pod network: connects the pods of a node to a bridge with a CNI plugin, and routes packets
//! to the pods of other nodes.
//!
//! Entry point: [`PodNetwork::start`]. It watches the cluster's nodes. When the local Node has a
//! `spec.podCIDR`, it sets up forwarding and masquerading, routes to all other nodes, directly or
//! through VXLAN or WireGuard (`network.mode`), and finally the CNI configuration, which the
//! container runtime waits for. `paths.rs` and `plan.rs` decide, `routing_state.rs` changes the
//! kernel. Each address family has its own plan; they share the bridge and the tunnel link. Nodes
//! that still run flannel are reached as flannel reaches them (`flannel.rs`).
//!
//! Invariants: controllers allocate the pod range; until then the network is not ready, with a
//! reason. Everything stays in the kernel when the process stops, and the next one adopts it; only
//! [`cleanup`] removes it. Packets to pod addresses without a node are rejected on the node. This
//! crate does not handle Services or policies, and changes only its own routes, rules, links and
//! nftables tables, apart from the jumps that [`host_firewall`] adds.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

mod bridge_ports;
pub mod cni;
mod config;
mod error;
mod flannel;
pub mod host_firewall;
// Creates the pod bridge and the tunnel link.
mod links;
mod masquerade;
mod mode;
pub mod node_view;
mod paths;
mod plan;
pub mod pod_network;
// Checks that the configuration fits the machine.
mod preflight;
mod routing_state;
mod site_policy;
mod source_filter;
// Finds the link that carries traffic between nodes, and the MTU that it allows for pods.
#[cfg(test)]
mod tests;
mod underlay;
mod wireguard_key;

pub use cni::CniError;
pub use config::{NetworkConfig, NodeIpAndCidrs};
pub use error::NetworkError;
pub use flannel::FLANNEL_LINKS;
pub use pod_network::{NetworkStatus, PARTITIONED_CONDITION, PodNetwork, cleanup};
pub use preflight::pod_mtu_bytes;
pub use routing_state::{TUNNEL_PORT, VXLAN_LINK, WIREGUARD_LINK};
pub use source_filter::{SourceFilter, UnknownPort};
