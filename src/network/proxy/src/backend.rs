//! The [`ProxyBackend`] trait, which programs the service proxy's plan (the routes of all Services)
//! into the kernel, with nftables or IPVS.

use std::collections::BTreeSet;
use std::net::IpAddr;

use async_trait::async_trait;
use kontiki_host::NftError;
use kontiki_host::sysctl::SysctlError;

use crate::plan::{ProxyPlan, RouteChanges, Scheduler};

/// The kernel could not be changed or read.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// nftables failed.
    #[error("cannot {action}")]
    Nft {
        /// The operation, as in `read the services of IPVS`.
        action: &'static str,
        /// The cause.
        #[source]
        source: NftError,
    },
    /// IPVS failed.
    #[error("cannot {action}")]
    Ipvs {
        /// The operation, as in `read the services of IPVS`.
        action: &'static str,
        /// The cause.
        #[source]
        source: ipvs_rs::Error,
    },
    /// A sysctl cannot be set.
    #[error("cannot set the sysctls for the service proxy")]
    Sysctl(#[from] SysctlError),
}

/// Programs plans into the kernel.
#[async_trait]
pub trait ProxyBackend: Send + Sync + 'static {
    /// The name for metrics and logs.
    fn name(&self) -> &'static str;

    /// Whether the backend supports this scheduler, the algorithm that picks an endpoint for a
    /// connection. If not, it uses its default.
    fn supports_scheduler(&self, scheduler: Scheduler) -> bool;

    /// Programs the rules that reject packets to unknown Services. Services that are programmed
    /// already are kept.
    ///
    /// # Errors
    /// The kernel refused.
    async fn prepare(&mut self) -> Result<(), BackendError>;

    /// Replaces the whole kernel state with this plan, and sets these addresses as
    /// [`ProxyBackend::set_load_balancer_ips`] does. Services in both the old and the new state are
    /// not interrupted.
    ///
    /// # Errors
    /// The kernel refused.
    async fn replace(
        &mut self,
        plan: &ProxyPlan,
        load_balancer_ips: &BTreeSet<IpAddr>,
    ) -> Result<(), BackendError>;

    /// Programs the changes since the last plan.
    ///
    /// # Errors
    /// The kernel refused. The next call has to be [`ProxyBackend::replace`].
    async fn apply_changes(&mut self, changes: &RouteChanges) -> Result<(), BackendError>;

    /// Sets the load balancer addresses that are assigned to the node. The ports of the node's own
    /// components are not reachable on them.
    ///
    /// # Errors
    /// The kernel refused; the call can be repeated.
    async fn set_load_balancer_ips(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<(), BackendError>;

    /// Whether the rules still exist. Other programs can flush nftables.
    ///
    /// # Errors
    /// The kernel cannot be read.
    async fn rules_exist(&mut self) -> Result<bool, BackendError>;

    /// Whether all state outside of nftables is known to be gone, as after `ipvsadm --clear`. It is
    /// cheap enough to be called twice a second.
    async fn is_cleared(&mut self) -> bool {
        false
    }

    /// Whether the kernel still has state for removed endpoints, so that [`ProxyBackend::drain`]
    /// has to be called.
    fn is_draining(&self) -> bool;

    /// Removes the state of removed endpoints that no connection needs any more. Calls have to be
    /// at least a second apart.
    ///
    /// # Errors
    /// The kernel refused. The next call has to be [`ProxyBackend::replace`].
    async fn drain(&mut self) -> Result<(), BackendError>;
}
