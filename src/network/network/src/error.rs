//! Errors of the pod network.

use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use kontiki_host::command::CommandError;
use kontiki_host::sysctl::SysctlError;
use kontiki_host::{LinkError, NftError};

use crate::cni::CniError;
use kontiki_config::NetworkMode;

/// The pod network could not be set up or removed.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// `spec.podCIDR` of the node is invalid.
    #[error("the node's pod range {0:?} is not a range of the cluster's primary family")]
    PodCidr(String),
    /// The pod range of the node conflicts with the cluster.
    #[error("the node cannot take part in the pod network: {0}")]
    Refused(String),
    /// Another route of this machine uses addresses of the pod range.
    #[error(
        "{route} is routed to {link} already, and is in the pod range {cluster}; remove that route, choose another --network-pod-cidr, or use the pod network that made it with --network-cni none"
    )]
    RangeInUse {
        /// The destination of the other route.
        route: IpNet,
        /// The link of the other route.
        link: String,
        /// The pod range of the cluster.
        cluster: IpNet,
    },
    /// No link has the node's address.
    #[error(
        "no link of this machine has the node's address {0}; pass an address of this machine with --node-ip"
    )]
    NoLinkWithNodeAddress(IpAddr),
    /// The configured MTU is out of range.
    #[error(
        "the pod MTU cannot be {requested} bytes: over {link} it must be at least {mtu_min} and at most {mtu_max} in mode {mode}"
    )]
    #[allow(missing_docs, reason = "the error message explains the fields")]
    Mtu {
        requested: u32,
        link: String,
        mtu_min: u32,
        mtu_max: u32,
        mode: NetworkMode,
    },
    /// The mode is `wireguard`, and the kernel lacks WireGuard.
    #[error(
        "--network-mode is wireguard, but this kernel has no WireGuard, and packets are never sent unencrypted instead; install Linux 5.6 or newer with the module wireguard, or give all nodes another mode"
    )]
    NoWireGuard,
    /// The file of the private key cannot be read, written or removed.
    #[error("the WireGuard key {} is not usable", .0.display())]
    WireGuardKey(PathBuf, #[source] std::io::Error),
    /// A sysctl cannot be set.
    #[error("cannot enable IP forwarding for pods")]
    Sysctl(#[from] SysctlError),
    /// nftables rules would not apply to packets of a bridge.
    #[error("the kernel module br_netfilter is needed and cannot be loaded")]
    BridgeFilter(#[source] CommandError),
    /// The nftables table cannot be written.
    #[error("the masquerade of pods cannot be programmed")]
    Nft(#[from] NftError),
    /// The CNI plugins are missing, or their configuration cannot be written.
    #[error("cannot install the CNI configuration")]
    Cni(#[from] CniError),
    /// A link, address or route cannot be read or changed.
    #[error("the links of the pod network cannot be set up or removed")]
    Link(#[from] LinkError),
}
