//! Access to the host for the components of a node: links, addresses and routes, sysctls, nftables,
//! connection tracking, mounts and cgroups. Each is a trait with a fake beside the real
//! implementation.
//!
//! Entry point: [`HostNetwork`], which bundles the networking traits.
//! [`HostNetwork::open_in_current_namespace`] uses the kernel; [`HostNetwork::fake`] is in memory,
//! for tests.
//!
//! Invariants: this crate does not depend on Kubernetes and makes no decisions. It executes single
//! idempotent steps, and its errors name the step and the object. An error about a missing program
//! names its Debian package.

pub mod cgroups;
mod checksum;
pub mod clock;
pub mod command;
pub mod conntrack;
mod disk_usage;
// Injects faults into a mounted file system, for cluster tests.
pub mod exec;
pub mod filesystem;
pub mod gateway_source;
pub mod links;
pub mod malloc;
pub mod mounts;
pub mod namespaces;
pub mod neighbours;
pub mod nft;
pub mod partitions;
pub mod pid_file;

pub mod project_quotas;
// The transport protocols of Service ports.
mod protocol;
pub mod reflink;
pub mod selinux;
pub mod sysctl;
pub mod testing;
pub mod watchdog;

use std::sync::Arc;

use kontiki_base::Tasks;

pub use conntrack::{Conntrack, FakeConntrack, UdpFlow};
pub use disk_usage::{DiskUsage, disk_usage};
pub use links::{
    FakeLinks, KernelRoute, Link, LinkError, Links, Mac, RouteKind, RoutingRule, Vxlan, Vxlans,
    WireGuard, WireGuardPeer, WireGuardPrivateKey, WireGuardPublicKey, WireGuards,
};
pub use mounts::remove_tree::remove_tree;
pub use neighbours::{FakeNeighbours, Neighbours};
pub use nft::{FakeNft, Nft, NftError, TableObjectNames};
pub use protocol::Protocol;
pub use sysctl::{FakeSysctls, Sysctls};

/// The networking interfaces of a host. Clones share them.
#[derive(Clone)]
pub struct HostNetwork {
    /// Links, addresses, routes.
    pub links: Arc<dyn Links>,
    /// VXLAN links.
    pub vxlans: Arc<dyn Vxlans>,
    /// WireGuard links.
    pub wireguards: Arc<dyn WireGuards>,
    /// Address announcements and probes with ARP and NDP.
    pub neighbours: Arc<dyn Neighbours>,
    /// Kernel settings under `/proc/sys`.
    pub sysctls: Arc<dyn Sysctls>,
    /// The packet filter nftables.
    pub nft: Arc<dyn Nft>,
    /// The connection tracking table.
    pub conntrack: Arc<dyn Conntrack>,
}

impl std::fmt::Debug for HostNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HostNetwork")
    }
}

impl HostNetwork {
    /// The host's kernel, in the network namespace of the calling thread. Links are accessible
    /// while `tasks` run.
    ///
    /// # Errors
    /// A netlink socket cannot be opened.
    pub fn open_in_current_namespace(tasks: &Tasks) -> Result<HostNetwork, LinkError> {
        let links = Arc::new(links::NetlinkLinks::open(tasks)?);
        Ok(HostNetwork {
            links: links.clone(),
            vxlans: links.clone(),
            wireguards: links,
            neighbours: Arc::new(neighbours::PacketSocketNeighbours::open()),
            sysctls: Arc::new(sysctl::ProcSys::default()),
            nft: Arc::new(nft::NftProgram::open()),
            conntrack: Arc::new(conntrack::NetlinkConntrack),
        })
    }

    /// An in-memory host, and its fakes for assertions.
    pub fn fake() -> (HostNetwork, FakeHostNetwork) {
        let fakes = FakeHostNetwork::default();
        let network = HostNetwork {
            links: fakes.links.clone(),
            vxlans: fakes.links.clone(),
            wireguards: fakes.links.clone(),
            neighbours: fakes.neighbours.clone(),
            sysctls: fakes.sysctls.clone(),
            nft: fakes.nft.clone(),
            conntrack: fakes.conntrack.clone(),
        };
        (network, fakes)
    }
}

/// The fakes behind [`HostNetwork::fake`]. `links` also implements [`Vxlans`] and [`WireGuards`].
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the fields are those of HostNetwork")]
pub struct FakeHostNetwork {
    pub links: Arc<FakeLinks>,
    pub neighbours: Arc<FakeNeighbours>,
    pub sysctls: Arc<FakeSysctls>,
    pub nft: Arc<FakeNft>,
    pub conntrack: Arc<FakeConntrack>,
}
