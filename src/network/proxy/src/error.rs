//! Errors of the service proxy.

use kontiki_host::LinkError;
use kontiki_host::sysctl::SysctlError;

use crate::backend::BackendError;

/// The proxy cannot be started or removed.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// The backend failed.
    #[error("the service proxy's rules cannot be programmed")]
    Backend(#[from] BackendError),
    /// The network interface that holds the Service addresses cannot be changed.
    #[error("the link of the service addresses cannot be set up")]
    Link(#[from] LinkError),
    /// The cluster has an IPv6 range, and the kernel has no IPv6.
    #[error("the cluster has IPv6 ranges, and IPv6 cannot be enabled on this machine")]
    NoIpv6(#[source] SysctlError),
    /// The mode is `ipvs`, and the kernel does not support it.
    #[error("the proxy mode ipvs is not supported by this kernel; choose auto or nftables")]
    NoIpvs(#[source] ipvs_rs::Error),
}
