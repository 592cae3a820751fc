//! The service proxy of a node: programs Services into IPVS or nftables.
//!
//! Entry point: [`Proxy::start`]. It watches Services and EndpointSlices, [`plan`]s a route for
//! each address and port that clients connect to, and passes the changes to a [`ProxyBackend`]:
//! [`ipvs::IpvsBackend`] if the kernel supports IPVS, else [`nftables::NftablesBackend`]. Each
//! address family has its own plan and backend.
//!
//! Invariants:
//! - A packet to the Service range that matches no Service is rejected on this node and never
//!   forwarded, from before the first Service is programmed until after the last is removed. The
//!   rule for that exists when [`Proxy::start`] returns.
//! - Programmed Services stay in the kernel when the process stops, and the next one adopts them
//!   without a gap. Only [`cleanup`] removes them.
//! - The cost of a change depends on the Services that it affects, and not on the number of all
//!   Services.
//! - The plan is a pure function of API objects, and independent of the backend. Backends do not
//!   use the API.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

pub mod backend;
mod bgp;
mod change_tracker;
mod cluster_state;
mod config;
mod conntrack_cleaner;
mod conntrack_settings;
mod error;
// The routes and the backend of one IP family.
mod family_state;
// A minimal HTTP server for health checks and metrics.
pub mod http;
pub mod ipvs;
mod load_balancer_ips;
mod metrics;
pub mod nftables;
mod node_annotation;
pub mod plan;
// The sync loop, which passes changed routes to the backend.
mod proxier;
// Starts the sync loop and the servers, and removes rules and links on cleanup.
pub mod proxy;
mod proxy_health;
mod selected_backend;
mod service_health;
// The bridge without ports that holds the Service addresses. A `LocalVip` is such an address, with
// a port that the node itself listens on.
mod service_interface;
mod service_name;
// Finds the UDP conntrack entries that changes of Services have made stale; `conntrack_cleaner`
// deletes them.
mod stale_flows;
#[cfg(test)]
mod tests;
pub mod views;

pub use backend::{BackendError, ProxyBackend};
pub use bgp::BgpConfig;
pub use config::{ProxyConfig, ProxyFamily};
pub use error::ProxyError;
pub use node_annotation::PROXY_MODE_ANNOTATION;
pub use plan::{Frontend, PlannedEndpoint, Protocol, ProxyPlan, RouteChanges, ServiceRoute};
pub use proxy::{Proxy, cleanup};
pub use service_interface::{LocalVip, SERVICE_INTERFACE};
pub use service_name::ServiceName;
