//! The client for the API over HTTPS, with failover among the masters.
//!
//! Entry points: [`RestClient`], which implements [`kontiki_reconcile::Api`] over HTTP/2, and
//! [`Kubeconfig`], which has servers and credentials.
//!
//! Invariants: requests go only to servers with a certificate of the configured CA, except for
//! [`discovery`], which finds this CA and sends no secrets. A write is sent again only if it
//! certainly had no effect. Every wait has a named limit. This crate knows no kinds of objects.

mod body;
mod connect;
pub mod discovery;
pub mod kubeconfig;
// The list of known masters, and the watch that keeps it current.
mod masters;
mod metrics;
mod request;
mod response;
mod rest_client;
// Connections from a node to each master, through which a master without a route can reach the
// node.
#[cfg(test)]
mod tests;
mod tunnels;

pub use connect::ConnectionTimeouts;
pub use kubeconfig::{Kubeconfig, KubeconfigError};
pub use metrics::{observe_in_process_request, register_metrics};
pub use request::percent_encode;
pub use rest_client::{RawResponse, RestClient, RestClientConfig};

/// Why a client cannot be configured.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// No master is configured.
    #[error("no master is given; name at least one as https://HOST:PORT")]
    NoMasters,
    /// The address of a master is not valid.
    #[error("{master:?} is not the address of a master: {why}")]
    InvalidMasterAddress {
        /// The address.
        master: String,
        /// The reason.
        why: String,
    },
    /// The CA or the client certificate is not usable.
    #[error("the credentials cannot be used")]
    Credentials(#[source] kontiki_pki::Error),
    /// A kubeconfig cannot be read.
    #[error("the kubeconfig {path} cannot be read")]
    Read {
        /// The file.
        path: String,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// A kubeconfig is malformed or incomplete.
    #[error("the kubeconfig {path} is not usable: {why}")]
    Kubeconfig {
        /// The file.
        path: String,
        /// The reason.
        why: KubeconfigError,
    },
}
