//! The Kubernetes API over the store: the REST engine with admission, the watch cache, and the HTTP
//! server.
//!
//! Entry point: [`ApiServer::start`]. Requests for resources arrive over HTTP ([`server`]) or from
//! components of the same process ([`in_process`]). Both go through [`dispatch`], which authorizes
//! and decodes them, to the [`engine`] with its [`admission`] plugins, and from there to the
//! [`storage`]. [`kinds`] knows what is served, and [`egress`] calls kubelets, webhooks and
//! extension servers.
//!
//! Invariants: an object is encoded once, when it is written; GET, LIST and WATCH serve these
//! bytes. There are no handlers for single kinds: everything about a kind is in its
//! [`Strategy`](kontiki_registry::Strategy). Objects never pass through typed structs, which would
//! drop unknown fields. This crate knows nothing of containers, networks or the machine.

// This code runs within the budget of a request.
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

mod admission;
mod audit;
// Creates the system namespaces, default roles and other initial objects.
mod bootstrap;
mod config;
mod dispatch;
mod egress;
mod engine;
mod in_process;
mod kinds;
mod metrics;
pub mod server;
mod start;
pub mod storage;
#[cfg(test)]
mod tests;
mod tls;
mod version;

pub use admission::{
    AdmissionConfiguration, AdmissionConfigurationError, PluginSelectionError, SizeLimit,
};
pub use audit::{AuditConfig, AuditLogConfig, AuditPolicy, AuditPolicyError};
pub use config::{ApiServerConfig, DashboardFiles, Explain, FormerKubeletCa, KubeletAccess};
pub use egress::kubelet_connection::KubeletConnection;
pub use engine::OBJECT_BYTES_MAX;
pub use engine::fence::Leader;
pub use engine::write::STORE_EVENT_SOURCE;
pub use kinds::kind::built_in_resources;
pub use kontiki_auth::authenticator::jwt::AuthenticationConfiguration;
pub use kontiki_auth::authenticator::{AnonymousAccess, RecentClients};
pub use kontiki_auth::serviceaccount::TokenIssuer;
pub use start::{ApiServer, ApiServerStartError, RunningApiServer};
pub use version::register_build_info;
