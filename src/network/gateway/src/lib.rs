//! The gateway: forwards HTTP, TLS, TCP and UDP from outside the cluster to the pods of Services,
//! as Ingresses and the Gateway API specify.
//!
//! Entry points: [`Gateway::start`] on every node, [`GatewayControllers::start`] on the leader;
//! [`GatewayConfig`], the proxy's configuration as plain data; [`GatewayProxy`], which runs the
//! proxy in a separate process.
//!
//! Invariants:
//! - [`GatewayPlan`] is pure: it turns objects into the configuration. A change recomputes only the
//!   affected hostnames and backends.
//! - Without an Ingress or Gateway to serve, Services and endpoints are not watched, and the proxy
//!   listens on no ports.
//! - An object is expanded only if it fits the budget of its namespace.
//! - A hostname belongs to one namespace, unless that one shares it.
//! - Requests to which a restriction applies that is not enforced get 503, and reach no other rule.
//! - The proxy connects only to the endpoints of Services, also for forward authentication.
//! - Nodes read only the Secrets that routes refer to, each by name.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

pub mod backends;
pub mod budget;
pub mod certificates;
mod change;
pub mod config;
mod controllers;
mod gateway;
pub mod gateway_api;
pub mod ingress;
// The fields of Nodes that determine the addresses in the status of Ingresses and Gateways.
mod node;
// Read access to the cached API objects.
pub mod objects;
pub mod observations;
pub mod ownership;
pub mod plan;
mod plan_updater;
// Orders the routes of a hostname.
pub mod precedence;
// Configuration errors in objects, which are reported as Events.
pub mod problem;
pub mod proxy;
mod referenced_objects;
mod regular_expression;
pub mod supervisor;
#[cfg(test)]
mod tests;
pub mod views;

pub use config::GatewayConfig;
pub use controllers::GatewayControllers;
pub use gateway::{ConfigReceiver, Gateway, GatewayOptions};
pub use plan::GatewayPlan;
pub use supervisor::{GatewayProxy, GatewayProxyOptions};
