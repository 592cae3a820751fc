//! The gateway: forwards HTTP, TLS, TCP and UDP from outside the cluster to the pods of Services, as Ingresses and the Gateway API specify.
//!
//! Entry points: [`Gateway::start`] on every node, [`GatewayControllers::start`] on the leader; [`GatewayConfig`], the proxy's
//! configuration as plain data; [`GatewayProxy`], which runs the proxy in a separate process.
//!
//! Invariants:
//! - [`GatewayPlan`] is pure: it turns objects into the configuration. A change recomputes only the affected hostnames and backends.
//! - Without an Ingress or Gateway to serve, Services and endpoints are not watched, and the proxy listens on no ports.
//! - Nodes read only the Secrets that routes refer to, each by name.

pub mod backends;
pub mod certificates;
pub mod config;
mod controllers;
mod gateway;
pub mod gateway_api;
pub mod ingress;
mod node;
pub mod objects;
pub mod plan;
mod plan_updater;
mod ports_annotation;
pub mod precedence;
pub mod problem;
pub mod proxy;
mod referenced_objects;
pub mod supervisor;
pub mod views;

pub use config::GatewayConfig;
pub use controllers::GatewayControllers;
pub use gateway::{ConfigReceiver, Gateway, GatewayOptions};
pub use plan::GatewayPlan;
pub use supervisor::{GatewayProxy, GatewayProxyOptions};
