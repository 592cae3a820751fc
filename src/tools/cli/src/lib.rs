//! Operator commands over the API, for machines without kubectl: `status`, `get --raw`, `apply`,
//! `token`, `members`, `secrets`, `service-accounts`.
//!
//! Entry points: [`status::wait_until_ready`], [`raw::run`], [`apply::run`], [`token`],
//! [`members`], [`secrets`], [`service_accounts`]; each prints to the given writer.
//!
//! Invariants: this crate uses the public API only, and nothing of the machine that it runs on.

pub mod apply;
pub mod duration;
// Requests to Kontiki's own HTTP endpoints below `/kontiki/v1`.
mod endpoint;
pub mod members;
pub mod raw;
pub mod report;
pub mod secrets;
pub mod service_accounts;
pub mod status;
pub mod token;

use std::sync::Arc;

use kontiki_client::RestClient;
use kontiki_reconcile::Client;

pub use report::render_table;

/// A client for objects, whose writes have the field manager `kontiki`.
pub fn api_client(rest_client: &RestClient) -> Client {
    Client::new(Arc::new(rest_client.clone()), "kontiki")
}
