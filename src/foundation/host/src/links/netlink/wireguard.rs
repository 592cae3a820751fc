//! Implements WireGuard links: rtnetlink creates them, and the generic netlink family of
//! `linux/wireguard.h` configures them.
//!
//! `ipvs_rs::generic` is a client for any generic netlink family; IPVS is not involved.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use ipnet::IpNet;
use ipvs_rs::generic::{self, attribute, attributes, find, nested, string};
use rtnetlink::LinkWireguard;
use rtnetlink::packet_route::link::InfoKind;

use super::{ENODEV, NetlinkLinks, has_kind, kernel_error};
use crate::links::{LinkError, Links, WireGuard, WireGuardPeer, WireGuardPublicKey, WireGuards};

const FAMILY: &str = "wireguard";
const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;
const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_PUBLIC_KEY: u16 = 4;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
/// The attribute type of the elements of a list.
const ELEMENT: u16 = 0;

fn family_and_octets(ip: IpAddr) -> ([u8; 2], Vec<u8>) {
    match ip {
        IpAddr::V4(ip) => (AF_INET.to_ne_bytes(), ip.octets().into()),
        IpAddr::V6(ip) => (AF_INET6.to_ne_bytes(), ip.octets().into()),
    }
}

fn parse_ip(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

/// Encodes a `sockaddr_in` or `sockaddr_in6`.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let ((family, ip), port) = (
        family_and_octets(endpoint.ip()),
        endpoint.port().to_be_bytes(),
    );
    match endpoint {
        SocketAddr::V4(_) => [&family[..], &port, &ip, &[0; 8]].concat(),
        SocketAddr::V6(_) => [&family[..], &port, &[0; 4], &ip, &[0; 4]].concat(),
    }
}

fn parse_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let (family, rest) = bytes.split_first_chunk()?;
    let (port, rest) = rest.split_first_chunk()?;
    let octets = match u16::from_ne_bytes(*family) {
        AF_INET => rest.get(..4),
        _ => rest.get(4..20),
    };
    Some((parse_ip(octets?)?, u16::from_be_bytes(*port)).into())
}

fn encode_allowed_ip(range: &IpNet) -> Vec<u8> {
    let (family, ip) = family_and_octets(range.network());
    let fields = [
        attribute(WGALLOWEDIP_A_FAMILY, &family),
        attribute(WGALLOWEDIP_A_IPADDR, &ip),
        attribute(WGALLOWEDIP_A_CIDR_MASK, &[range.prefix_len()]),
    ];
    nested(ELEMENT, &fields)
}

fn parse_allowed_ip(bytes: &[u8]) -> Option<IpNet> {
    let ip = parse_ip(find(bytes, WGALLOWEDIP_A_IPADDR)?)?;
    IpNet::new(ip, *find(bytes, WGALLOWEDIP_A_CIDR_MASK)?.first()?).ok()
}

/// Encodes a list of one peer.
fn encode_peer(key: WireGuardPublicKey, flags: u32, peer: &WireGuardPeer) -> Vec<u8> {
    let allowed_ips: Vec<_> = peer.allowed_ips.iter().map(encode_allowed_ip).collect();
    let mut fields = vec![
        attribute(WGPEER_A_PUBLIC_KEY, &key.0),
        attribute(WGPEER_A_FLAGS, &flags.to_ne_bytes()),
        attribute(
            WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL,
            &peer.keepalive_seconds.to_ne_bytes(),
        ),
        nested(WGPEER_A_ALLOWEDIPS, &allowed_ips),
    ];
    let endpoint = peer.endpoint.map(encode_endpoint);
    fields.extend(endpoint.map(|e| attribute(WGPEER_A_ENDPOINT, &e)));
    nested(WGDEVICE_A_PEERS, &[nested(ELEMENT, &fields)])
}

fn parse_key(bytes: &[u8], kind: u16) -> Option<WireGuardPublicKey> {
    find(bytes, kind)?.try_into().ok().map(WireGuardPublicKey)
}

/// The peers in the replies of a dump. The allowed IPs of a peer can continue in the next reply.
fn parse_peers(replies: &[Vec<u8>]) -> BTreeMap<WireGuardPublicKey, WireGuardPeer> {
    let mut peers = BTreeMap::<_, WireGuardPeer>::new();
    let lists = replies.iter().filter_map(|r| find(r, WGDEVICE_A_PEERS));
    for (_, fields) in lists.flat_map(attributes) {
        let Some(key) = parse_key(fields, WGPEER_A_PUBLIC_KEY) else {
            continue;
        };
        let peer = peers.entry(key).or_default();
        let endpoint = find(fields, WGPEER_A_ENDPOINT).and_then(parse_endpoint);
        peer.endpoint = peer.endpoint.or(endpoint);
        let keepalive = find(fields, WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL);
        if let Some(bytes) = keepalive.and_then(<[u8]>::first_chunk) {
            peer.keepalive_seconds = u16::from_ne_bytes(*bytes);
        }
        let allowed_ips = attributes(find(fields, WGPEER_A_ALLOWEDIPS).unwrap_or_default());
        peer.allowed_ips
            .extend(allowed_ips.filter_map(|(_, range)| parse_allowed_ip(range)));
    }
    peers
}

async fn get_device(link: &str) -> io::Result<Vec<Vec<u8>>> {
    let name = string(WGDEVICE_A_IFNAME, link);
    generic::dump(FAMILY, WG_CMD_GET_DEVICE, &name).await
}

async fn set_device(link: &str, changes: &[Vec<u8>]) -> io::Result<()> {
    let attributes = [string(WGDEVICE_A_IFNAME, link), changes.concat()].concat();
    generic::run(FAMILY, WG_CMD_SET_DEVICE, &attributes).await
}

fn wireguard_error(action: &'static str, link: &str) -> impl FnOnce(io::Error) -> LinkError {
    let link = link.to_owned();
    move |source| LinkError::WireGuard {
        action,
        link,
        source,
    }
}

#[async_trait]
impl WireGuards for NetlinkLinks {
    async fn has_wireguard(&self) -> Result<bool, LinkError> {
        // No link has an empty name, so a kernel with WireGuard answers `ENODEV`.
        match get_device("").await {
            Err(e) if e.kind() == io::ErrorKind::Unsupported => Ok(false),
            Err(e) if e.raw_os_error() != Some(ENODEV) => Err(LinkError::Socket(e)),
            _ => Ok(true),
        }
    }

    async fn ensure_wireguard(&self, link: &WireGuard) -> Result<WireGuardPublicKey, LinkError> {
        let name = &*link.name;
        match self.link_message(name).await? {
            Some(found) if has_kind(&found, &InfoKind::Wireguard) => {}
            Some(_) => return Err(LinkError::NotAWireGuard(link.name.clone())),
            None => {
                let request = self.handle.link().add(LinkWireguard::new(name).build());
                let created = request.execute().await;
                created.map_err(kernel_error("create WireGuard link", name))?;
            }
        }
        let settings = [
            attribute(WGDEVICE_A_PRIVATE_KEY, link.private_key.bytes()),
            attribute(WGDEVICE_A_LISTEN_PORT, &link.port.to_ne_bytes()),
        ];
        let configured = set_device(name, &settings).await;
        configured.map_err(wireguard_error("set key and port", name))?;
        self.ensure_up(name, Some(link.mtu_bytes)).await?;
        let public_key = get_device(name).await.and_then(|replies| {
            let mut keys = replies.iter().map(|r| parse_key(r, WGDEVICE_A_PUBLIC_KEY));
            (keys.next().flatten()).ok_or_else(|| io::ErrorKind::InvalidData.into())
        });
        public_key.map_err(wireguard_error("read the public key", name))
    }

    async fn peers(
        &self,
        link: &str,
    ) -> Result<BTreeMap<WireGuardPublicKey, WireGuardPeer>, LinkError> {
        // A request would load the module on hosts that do not use WireGuard.
        if self.link_message(link).await?.is_none() {
            return Ok(BTreeMap::new());
        }
        let replies = get_device(link).await;
        Ok(parse_peers(
            &replies.map_err(wireguard_error("list the peers", link))?,
        ))
    }

    async fn ensure_peer(
        &self,
        link: &str,
        key: WireGuardPublicKey,
        peer: &WireGuardPeer,
    ) -> Result<(), LinkError> {
        let change = encode_peer(key, WGPEER_F_REPLACE_ALLOWEDIPS, peer);
        let result = set_device(link, &[change]).await;
        result.map_err(wireguard_error("set a peer", link))
    }

    async fn remove_peer(&self, link: &str, key: WireGuardPublicKey) -> Result<(), LinkError> {
        let change = encode_peer(key, WGPEER_F_REMOVE_ME, &WireGuardPeer::default());
        let result = set_device(link, &[change]).await;
        result.map_err(wireguard_error("remove a peer", link))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_continues_in_the_next_reply_is_merged() {
        let key = WireGuardPublicKey([7; 32]);
        let peer = |endpoint: Option<&str>, ranges: &[&str]| WireGuardPeer {
            endpoint: endpoint.map(|e| e.parse().expect("valid")),
            allowed_ips: ranges.iter().map(|r| r.parse().expect("valid")).collect(),
            keepalive_seconds: 15,
        };
        for endpoint in ["192.0.2.1:8473", "[2001:db8::1]:8473"] {
            let replies = [
                encode_peer(key, 0, &peer(Some(endpoint), &["10.244.1.0/24"])),
                encode_peer(key, 0, &peer(None, &["fd00::/64"])),
            ];
            let merged = peer(Some(endpoint), &["10.244.1.0/24", "fd00::/64"]);
            assert_eq!(parse_peers(&replies), [(key, merged)].into());
        }
    }
}
