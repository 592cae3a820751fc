//! The trait and types for WireGuard links, which encrypt IP packets and send them to peers in UDP
//! packets (<https://www.wireguard.com/protocol/>). `netlink/wireguard.rs` implements the trait.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use async_trait::async_trait;
use ipnet::IpNet;

use super::LinkError;

/// A Curve25519 public key, which identifies a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WireGuardPublicKey(pub [u8; 32]);

/// A Curve25519 private key. Its `Debug` output omits the value.
#[derive(Clone, PartialEq, Eq)]
pub struct WireGuardPrivateKey([u8; 32]);

impl WireGuardPrivateKey {
    /// Creates a key from random or stored bytes.
    pub fn new(mut bytes: [u8; 32]) -> WireGuardPrivateKey {
        // The kernel stores keys clamped (RFC 7748, section 5). It would treat an unclamped key as
        // new each time, and end all sessions.
        bytes[0] &= 0b1111_1000;
        bytes[31] = (bytes[31] & 0b0111_1111) | 0b0100_0000;
        WireGuardPrivateKey(bytes)
    }

    /// The value of the key.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for WireGuardPrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WireGuardPrivateKey")
    }
}

/// A WireGuard link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireGuard {
    /// The name of the link.
    pub name: String,
    /// The key of this host.
    pub private_key: WireGuardPrivateKey,
    /// The UDP port of this host.
    pub port: u16,
    /// The MTU of the link, without the overhead of WireGuard.
    pub mtu_bytes: u32,
}

/// A peer of a WireGuard link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WireGuardPeer {
    /// The destination of the UDP packets. The kernel replaces it with the source of the peer's
    /// latest authenticated packet.
    pub endpoint: Option<SocketAddr>,
    /// Packets to these addresses are sent to the peer, and only packets from them are accepted
    /// from it. A range belongs to one peer.
    pub allowed_ips: BTreeSet<IpNet>,
    /// The longest silence towards the peer, which keeps a NAT or firewall open; 0 for no limit.
    pub keepalive_seconds: u16,
}

/// The WireGuard links of the host. All `ensure` and `remove` methods are idempotent.
#[async_trait]
pub trait WireGuards: Send + Sync + 'static {
    /// Whether the kernel has WireGuard. Loads its module if necessary.
    async fn has_wireguard(&self) -> Result<bool, LinkError>;

    /// Creates or changes a WireGuard link, brings it up, and returns its public key. Sessions
    /// continue unless the key changes.
    async fn ensure_wireguard(&self, link: &WireGuard) -> Result<WireGuardPublicKey, LinkError>;

    /// The peers of a link; empty if the link does not exist.
    async fn peers(
        &self,
        link: &str,
    ) -> Result<BTreeMap<WireGuardPublicKey, WireGuardPeer>, LinkError>;

    /// Adds a peer, or replaces its settings. Without an endpoint, it keeps the one that it has.
    async fn ensure_peer(
        &self,
        link: &str,
        key: WireGuardPublicKey,
        peer: &WireGuardPeer,
    ) -> Result<(), LinkError>;

    /// Removes a peer.
    async fn remove_peer(&self, link: &str, key: WireGuardPublicKey) -> Result<(), LinkError>;
}
