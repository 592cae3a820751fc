//! [`Links`]: the trait and types for the host's network links (interfaces), addresses, routes and
//! routing rules. `links/netlink.rs` implements it with rtnetlink, and `links/fake.rs` in memory.

use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use ipnet::IpNet;
use kontiki_base::IpFamily;

mod fake;
mod netlink;
mod vxlan;
mod wireguard;

pub use fake::FakeLinks;
pub use netlink::NetlinkLinks;
pub use vxlan::{Mac, Vxlan, Vxlans, vxlan_link_address};
pub use wireguard::{
    WireGuard, WireGuardPeer, WireGuardPrivateKey, WireGuardPublicKey, WireGuards,
};

/// A network link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The link's name.
    pub name: String,
    /// The kernel's interface index.
    pub index: u32,
    /// Whether the link is administratively up. It may still lack a carrier.
    pub up: bool,
    /// The link's MTU.
    pub mtu_bytes: u32,
    /// The link's MAC address; all zeros if it is not an Ethernet link.
    pub mac: Mac,
}

/// The type of a route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RouteKind {
    /// Packets are sent through the link.
    #[default]
    Unicast,
    /// Packets are delivered locally.
    Local,
    /// Packets are rejected with an ICMP error.
    Unreachable,
}

/// The number of the main routing table (`RT_TABLE_MAIN`).
pub const TABLE_MAIN: u32 = 254;
/// The protocol number of routes that an administrator has added (`RTPROT_STATIC`).
pub const PROTOCOL_STATIC: u8 = 4;

/// A route. All its addresses are of one family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelRoute {
    /// The destination; `0.0.0.0/0` and `::/0` are the default routes.
    pub destination: IpNet,
    /// The type of the route.
    pub kind: RouteKind,
    /// The name of the link; empty for unreachable routes.
    pub link: String,
    /// The gateway, if there is one.
    pub gateway: Option<IpAddr>,
    /// Whether the gateway is assumed to be on the link although no address of the link covers it.
    pub onlink: bool,
    /// The preferred source address of local packets.
    pub source: Option<IpAddr>,
    /// The MTU, if it is smaller than the link's.
    pub mtu_bytes: Option<u32>,
    /// The metric; 0 for the default of the family. Of several routes to the same destination the
    /// one with the lowest metric is used.
    pub metric: u32,
    /// The number of the routing table. Ignored for local routes, which are always in the local
    /// table.
    pub table: u32,
    /// The protocol number, as `ip route` shows it after `proto`. Components recognise their own
    /// routes by it.
    pub protocol: u8,
}

impl Default for KernelRoute {
    /// A default route of the main table without a link, for struct update syntax.
    fn default() -> KernelRoute {
        KernelRoute {
            destination: IpNet::default(),
            kind: RouteKind::default(),
            link: String::new(),
            gateway: None,
            onlink: false,
            source: None,
            mtu_bytes: None,
            metric: 0,
            table: TABLE_MAIN,
            protocol: PROTOCOL_STATIC,
        }
    }
}

/// A policy routing rule: packets from these addresses use another table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoutingRule {
    /// The priority. Lower values are evaluated first; the rule of the main table has 32766.
    pub priority: u32,
    /// The source addresses.
    pub source: IpNet,
    /// The number of the table.
    pub table: u32,
}

/// A change of links, addresses or routes failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// A netlink socket cannot be opened.
    #[error("cannot open a netlink socket")]
    Socket(#[source] std::io::Error),
    /// The link does not exist.
    #[error("link {0} not found")]
    NoLink(String),
    /// A link of this name exists and is not a bridge.
    #[error("the link {0} exists and is not a bridge; remove it, or configure another name")]
    NotABridge(String),
    /// A link of this name exists and is not a VXLAN link.
    #[error("the link {0} exists and is not a VXLAN link; remove it")]
    NotAVxlan(String),
    /// A link of this name exists and is not a WireGuard link.
    #[error("the link {0} exists and is not a WireGuard link; remove it")]
    NotAWireGuard(String),
    /// The kernel refused a request about the settings of a WireGuard link.
    #[error("cannot {action} of WireGuard link {link}")]
    WireGuard {
        /// The failed action, as in `set a peer`.
        action: &'static str,
        /// The name of the link.
        link: String,
        /// The kernel's error.
        #[source]
        source: std::io::Error,
    },
    /// A table of the kernel changed during each attempt to read it.
    #[error("cannot list {0}: they change too often")]
    Interrupted(&'static str),
    /// The kernel refused a request.
    #[error("cannot {action} {what}")]
    Kernel {
        /// The failed action, as in `add address`.
        action: &'static str,
        /// The object of the action.
        what: String,
        /// The kernel's error.
        #[source]
        source: rtnetlink::Error,
    },
}

/// The links, addresses and routes of the host. All `ensure` and `remove` methods are idempotent.
#[async_trait]
pub trait Links: Send + Sync + 'static {
    /// The link of this name.
    async fn link(&self, name: &str) -> Result<Option<Link>, LinkError>;

    /// Creates a bridge and brings it up.
    async fn ensure_bridge(&self, name: &str) -> Result<(), LinkError>;

    /// Creates a bond with LACP, or else one that uses one member at a time, and adds the members.
    async fn ensure_bond(
        &self,
        name: &str,
        uses_lacp: bool,
        members: &[String],
    ) -> Result<(), LinkError>;

    /// Creates a VLAN on another link.
    async fn ensure_vlan(&self, name: &str, parent: &str, id: u16) -> Result<(), LinkError>;

    /// Makes a link a port of a bridge, in hairpin mode, unless it is missing or has a bridge.
    /// Returns whether it has become one.
    async fn attach_port(&self, bridge: &str, port: &str) -> Result<bool, LinkError>;

    /// Sets the MAC address of a link.
    async fn set_mac(&self, name: &str, mac: Mac) -> Result<(), LinkError>;

    /// Whether, since the last call, one of the links with these indexes has changed or lost an
    /// address, or a rule or a route of this protocol was removed. It takes microseconds.
    fn take_changes(&self, links: &[u32], route_protocol: u8) -> bool;

    /// Brings a link up and sets its MTU. `None` keeps the MTU.
    async fn ensure_up(&self, name: &str, mtu_bytes: Option<u32>) -> Result<(), LinkError>;

    /// Removes a link with its addresses and routes.
    async fn remove_link(&self, name: &str) -> Result<(), LinkError>;

    /// All addresses with the names of their links.
    async fn addresses(&self) -> Result<Vec<(String, IpNet)>, LinkError>;

    /// Adds an address to a link. It is usable at once: there is no duplicate address detection.
    async fn ensure_address(&self, link: &str, address: IpNet) -> Result<(), LinkError>;

    /// Adds an address with a lifetime to a link, or renews it. The kernel removes it when the
    /// lifetime (in whole seconds) expires, even if this process hangs or was killed. It is never
    /// chosen as the source address of a connection that is not bound to it.
    async fn ensure_temporary_address(
        &self,
        link: &str,
        address: IpAddr,
        lifetime: Duration,
    ) -> Result<(), LinkError>;

    /// Removes an address from a link.
    async fn remove_address(&self, link: &str, address: IpNet) -> Result<(), LinkError>;

    /// The routes of a family in all tables except the local one. Routes of types that
    /// [`RouteKind`] lacks are omitted.
    async fn routes(&self, family: IpFamily) -> Result<Vec<KernelRoute>, LinkError>;

    /// Adds a route. It replaces a route with the same destination, metric and table.
    async fn ensure_route(&self, route: &KernelRoute) -> Result<(), LinkError>;

    /// Removes a route.
    async fn remove_route(&self, route: &KernelRoute) -> Result<(), LinkError>;

    /// The rules of a family that select a table by the source address alone.
    async fn rules(&self, family: IpFamily) -> Result<Vec<RoutingRule>, LinkError>;

    /// Adds a rule.
    async fn ensure_rule(&self, rule: &RoutingRule) -> Result<(), LinkError>;

    /// Removes a rule.
    async fn remove_rule(&self, rule: &RoutingRule) -> Result<(), LinkError>;
}
