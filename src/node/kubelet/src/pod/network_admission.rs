//! [`NetworkAdmission`]: the hook that delays the containers of a pod until the pod's network is
//! ready for them, for example until its NetworkPolicies are enforced.

use std::fmt::Debug;
use std::net::IpAddr;

use async_trait::async_trait;
use kontiki_api::ObjectMeta;

/// Why the network of a pod is not ready for its containers.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct NetworkNotReady(pub Box<dyn std::error::Error + Send + Sync>);

/// A check that the kubelet calls before each container start in a pod that does not use the host
/// network.
#[async_trait]
pub trait NetworkAdmission: Debug + Send + Sync {
    /// Waits until the containers of this pod may use the network with these addresses.
    ///
    /// # Errors
    /// The network is not ready yet, and the start is retried later.
    async fn admit(&self, pod: &ObjectMeta, addresses: &[IpAddr]) -> Result<(), NetworkNotReady>;

    /// Whether other nodes need the address of a pod before its containers run, to accept its
    /// connections.
    fn needs_addresses_early(&self) -> bool;
}
