//! The lifecycle of a worker: join, certificate rotation, drain. The protocol is kubeadm's, in both
//! directions: an upstream kubelet can join a Kontiki cluster, and a Kontiki worker can join an
//! upstream cluster.
//!
//! Entry points, in the order of a worker's life: [`preflight::run`] (version and configuration of
//! the cluster), [`certificate::request`] (a CertificateSigningRequest), [`rotation::start`]
//! (certificates are renewed while the worker runs), [`drain::drain`] (pods are evicted before the
//! node leaves). [`bootstrap_object::apply`] writes what workers need in the cluster: the objects
//! of [`kubeadm`] and [`node_agent_rbac`]. Until they exist, a join waits in [`retry::wait_for`].
//!
//! Invariants: the only files that this crate writes are those of certificates. A private key never
//! leaves the machine. Callers have verified the cluster's CA (`kontiki_client::discovery`). This
//! crate does not depend on masters.

#![cfg_attr(not(test), deny(clippy::disallowed_macros))]

pub mod bootstrap_object;
pub mod certificate;
pub mod drain;
pub mod kubeadm;
pub mod node_agent_rbac;
pub mod node_claim;
pub mod preflight;
// Builders of roles and bindings.
mod rbac;
pub mod retry;
pub mod rotation;

use std::net::IpAddr;

use kontiki_api::well_known::{NODE_USER_PREFIX, NODES_GROUP};
use kontiki_pki::{CertificateProfile, MACHINE_API_DNS_NAME};

/// Name and address of a node, as its certificates have them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The name of its Node object.
    pub name: String,
    /// The node's address.
    pub address: IpAddr,
}

impl NodeIdentity {
    /// The client certificate for the API server.
    pub fn client_profile(&self) -> CertificateProfile {
        CertificateProfile::client(&self.user(), NODES_GROUP)
    }

    /// The serving certificate of the kubelet.
    pub fn serving_profile(&self) -> CertificateProfile {
        self.server_profile(&self.name, &[self.address])
    }

    /// The serving certificate of the machine API of the node image.
    pub fn machine_api_profile(&self) -> CertificateProfile {
        self.server_profile(MACHINE_API_DNS_NAME, &[])
    }

    fn server_profile(&self, dns_name: &str, addresses: &[IpAddr]) -> CertificateProfile {
        CertificateProfile {
            organization: Some(NODES_GROUP.to_owned()),
            ..CertificateProfile::server(&self.user(), &[dns_name.to_owned()], addresses)
        }
    }

    fn user(&self) -> String {
        format!("{NODE_USER_PREFIX}{}", self.name)
    }
}
