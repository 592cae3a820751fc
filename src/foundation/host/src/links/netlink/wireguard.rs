//! Implements WireGuard links: rtnetlink creates them, and the generic netlink family of
//! `linux/wireguard.h` configures them.
//!
//! `ipvs_rs::generic` is a client for any generic netlink family; IPVS is not involved.

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use ipnet::IpNet;
use ipvs_rs::generic;
use netlink_packet_core::{Emitable, NlasIterator, Parseable};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as RangeAttribute,
    WireguardAttribute as DeviceAttribute, WireguardCmd, WireguardPeer as PeerAttributes,
    WireguardPeerAttribute as PeerAttribute, WireguardPeerFlags as PeerFlags,
};
use rtnetlink::LinkWireguard;
use rtnetlink::packet_route::link::InfoKind;

use super::{ENODEV, NetlinkLinks, has_kind, kernel_error};
use crate::links::{LinkError, Links, WireGuard, WireGuardPeer, WireGuardPublicKey, WireGuards};

const FAMILY: &str = "wireguard";

fn encode_allowed_ip(range: &IpNet) -> WireguardAllowedIp {
    WireguardAllowedIp(vec![
        RangeAttribute::Family(match range {
            IpNet::V4(_) => WireguardAddressFamily::Ipv4,
            IpNet::V6(_) => WireguardAddressFamily::Ipv6,
        }),
        RangeAttribute::IpAddr(range.network()),
        RangeAttribute::Cidr(range.prefix_len()),
    ])
}

fn parse_allowed_ip(range: &WireguardAllowedIp) -> Option<IpNet> {
    let (mut ip, mut length) = (None, None);
    for attribute in &range.0 {
        match attribute {
            RangeAttribute::IpAddr(found) => ip = Some(*found),
            RangeAttribute::Cidr(found) => length = Some(*found),
            _ => {}
        }
    }
    IpNet::new(ip?, length?).ok()
}

/// A list of one peer.
fn encode_peer(key: WireGuardPublicKey, flags: PeerFlags, peer: &WireGuardPeer) -> DeviceAttribute {
    let mut fields = vec![
        PeerAttribute::PublicKey(key.0),
        PeerAttribute::Flags(flags),
        PeerAttribute::PersistentKeepalive(peer.keepalive_seconds),
        PeerAttribute::AllowedIps(peer.allowed_ips.iter().map(encode_allowed_ip).collect()),
    ];
    fields.extend(peer.endpoint.map(PeerAttribute::Endpoint));
    DeviceAttribute::Peers(vec![PeerAttributes(fields)])
}

/// The allowed IPs of a peer can continue in the next list.
fn parse_peers(device: &[DeviceAttribute]) -> BTreeMap<WireGuardPublicKey, WireGuardPeer> {
    let mut peers = BTreeMap::<_, WireGuardPeer>::new();
    let lists = device.iter().filter_map(|attribute| match attribute {
        DeviceAttribute::Peers(list) => Some(list),
        _ => None,
    });
    for PeerAttributes(fields) in lists.flatten() {
        let key = fields.iter().find_map(|field| match field {
            PeerAttribute::PublicKey(key) => Some(WireGuardPublicKey(*key)),
            _ => None,
        });
        let Some(key) = key else { continue };
        let peer = peers.entry(key).or_default();
        for field in fields {
            match field {
                PeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(*endpoint),
                PeerAttribute::PersistentKeepalive(seconds) => peer.keepalive_seconds = *seconds,
                PeerAttribute::AllowedIps(ranges) => {
                    let ranges = ranges.iter().filter_map(parse_allowed_ip);
                    peer.allowed_ips.extend(ranges);
                }
                _ => {}
            }
        }
    }
    peers
}

fn encode_request(link: &str, others: &[DeviceAttribute]) -> Vec<u8> {
    let attributes = [&[DeviceAttribute::IfName(link.to_owned())], others].concat();
    let mut bytes = vec![0; attributes.as_slice().buffer_len()];
    attributes.as_slice().emit(&mut bytes);
    bytes
}

fn parse_replies(replies: &[Vec<u8>]) -> io::Result<Vec<DeviceAttribute>> {
    let all = replies.iter().flat_map(|r| NlasIterator::new(&r[..]));
    let all = all.map(|attribute| DeviceAttribute::parse(&attribute?));
    all.collect::<Result<_, _>>().map_err(io::Error::other)
}

async fn get_device(link: &str) -> io::Result<Vec<DeviceAttribute>> {
    let request = encode_request(link, &[]);
    parse_replies(&generic::dump(FAMILY, WireguardCmd::GetDevice.into(), &request).await?)
}

async fn set_device(link: &str, changes: &[DeviceAttribute]) -> io::Result<()> {
    let request = encode_request(link, changes);
    generic::run(FAMILY, WireguardCmd::SetDevice.into(), &request).await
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
            DeviceAttribute::PrivateKey(*link.private_key.bytes()),
            DeviceAttribute::ListenPort(link.port),
        ];
        let configured = set_device(name, &settings).await;
        configured.map_err(wireguard_error("set key and port", name))?;
        self.ensure_up(name, Some(link.mtu_bytes)).await?;
        let public_key = get_device(name).await.and_then(|device| {
            let key = device.iter().find_map(|attribute| match attribute {
                DeviceAttribute::PublicKey(key) => Some(WireGuardPublicKey(*key)),
                _ => None,
            });
            key.ok_or_else(|| io::ErrorKind::InvalidData.into())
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
        let change = encode_peer(key, PeerFlags::ReplaceAllowedIps, peer);
        let result = set_device(link, &[change]).await;
        result.map_err(wireguard_error("set a peer", link))
    }

    async fn remove_peer(&self, link: &str, key: WireGuardPublicKey) -> Result<(), LinkError> {
        let change = encode_peer(key, PeerFlags::RemoveMe, &WireGuardPeer::default());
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
                encode_peer(
                    key,
                    PeerFlags::empty(),
                    &peer(Some(endpoint), &["10.244.1.0/24"]),
                ),
                encode_peer(key, PeerFlags::empty(), &peer(None, &["fd00::/64"])),
            ];
            let replies = replies.map(|reply| encode_request("wg0", &[reply]));
            let replies = parse_replies(&replies).expect("valid");
            let merged = peer(Some(endpoint), &["10.244.1.0/24", "fd00::/64"]);
            assert_eq!(parse_peers(&replies), [(key, merged)].into());
        }
    }
}
