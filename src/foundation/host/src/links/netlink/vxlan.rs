//! Implements VXLAN links over rtnetlink.

use std::collections::BTreeMap;
use std::net::IpAddr;

use async_trait::async_trait;
use ipvs_rs::generic::{self, nested, string};
use kontiki_base::{HasIpFamily, IpFamily};
use rtnetlink::packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{LinkUnspec, LinkVxlan};

use super::{
    ENODEV, ENOENT, NetlinkLinks, address_family, has_kind, ignore_errors, kernel_error, mtu_of,
};
use crate::links::{LinkError, Links, Mac, Vxlan, Vxlans};

fn local_attribute(vxlan: &Vxlan) -> InfoVxlan {
    match vxlan.local {
        IpAddr::V4(ip) => InfoVxlan::Local(ip),
        IpAddr::V6(ip) => InfoVxlan::Local6(ip),
    }
}

/// Whether an existing link has the wanted values of all attributes that cannot be changed.
fn immutable_attributes_match(message: &LinkMessage, vxlan: &Vxlan) -> bool {
    let data = message.attributes.iter().find_map(|a| match a {
        LinkAttribute::LinkInfo(info) => info.iter().find_map(|i| match i {
            LinkInfo::Data(InfoData::Vxlan(data)) => Some(data),
            _ => None,
        }),
        _ => None,
    });
    let desired = [
        InfoVxlan::Id(vxlan.vni),
        InfoVxlan::Port(vxlan.port),
        InfoVxlan::Learning(false),
    ];
    // The kernel does not report an unspecified source address.
    let local = (!vxlan.local.is_unspecified()).then(|| local_attribute(vxlan));
    let is_local = |a: &&InfoVxlan| matches!(a, InfoVxlan::Local(_) | InfoVxlan::Local6(_));
    data.is_some_and(|data| {
        desired.iter().all(|w| data.contains(w)) && data.iter().find(is_local) == local.as_ref()
    })
}

pub(super) fn mac_of(message: &LinkMessage) -> Option<Mac> {
    message.attributes.iter().find_map(|a| match a {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok().map(Mac),
        _ => None,
    })
}

/// Parses an entry of a neighbour table or forwarding database.
fn parse_entry(message: &NeighbourMessage) -> Option<(Mac, IpAddr)> {
    let (mut mac, mut address) = (None, None);
    for a in &message.attributes {
        match a {
            NeighbourAttribute::LinkLayerAddress(bytes) => {
                mac = bytes.as_slice().try_into().ok().map(Mac);
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => {
                address = Some((*ip).into());
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => {
                address = Some((*ip).into());
            }
            // In forwarding databases the address has no family.
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
                let v6 = <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from);
                address = v4.or(v6).ok();
            }
            _ => {}
        }
    }
    Some((mac?, address?))
}

/// Turns off generic receive offload, as `ethtool -K LINK gro off` does
/// (`linux/ethtool_netlink.h`). The underlying link has already merged the encapsulated packets,
/// and a second attempt takes some 5 % of the processor time of a TCP stream.
async fn disable_gro(link: &str) -> std::io::Result<()> {
    const MSG_FEATURES_SET: u8 = 12;
    const FEATURES_HEADER: u16 = 1;
    const FEATURES_WANTED: u16 = 3;
    const HEADER_DEV_NAME: u16 = 2;
    const BITSET_BITS: u16 = 3;
    const BITS_BIT: u16 = 1;
    const BIT_NAME: u16 = 2;
    // A bit without a value is cleared.
    let bits = nested(
        BITSET_BITS,
        &[nested(BITS_BIT, &[string(BIT_NAME, "rx-gro")])],
    );
    let attributes = [
        nested(FEATURES_HEADER, &[string(HEADER_DEV_NAME, link)]),
        nested(FEATURES_WANTED, &[bits]),
    ];
    // Sends the command to the generic netlink family `ethtool`.
    generic::run("ethtool", MSG_FEATURES_SET, &attributes.concat()).await
}

impl NetlinkLinks {
    /// The permanent entries of a link's neighbour table, or with the bridge family of its
    /// forwarding database.
    async fn permanent_entries(
        &self,
        link: &str,
        family: AddressFamily,
    ) -> Result<Vec<(Mac, IpAddr)>, LinkError> {
        let Some(link) = self.link(link).await? else {
            return Ok(Vec::new());
        };
        let mut filter = NeighbourMessage::default();
        filter.header.family = family;
        let request = RouteNetlinkMessage::GetNeighbour(filter);
        let all = self.dump("neighbours", request, |reply| match reply {
            RouteNetlinkMessage::NewNeighbour(entry) => Some(entry),
            _ => None,
        });
        let all = all.await?;
        let permanent = all.iter().filter(|m| {
            m.header.ifindex == link.index && m.header.state == NeighbourState::Permanent
        });
        Ok(permanent.filter_map(parse_entry).collect())
    }

    /// Removes an entry of either table. It is no error if the entry or the link does not exist.
    async fn remove_entry(
        &self,
        link: &str,
        what: String,
        fill: impl FnOnce(&mut NeighbourMessage) + Send,
    ) -> Result<(), LinkError> {
        let Some(link) = self.link(link).await? else {
            return Ok(());
        };
        let mut message = NeighbourMessage::default();
        message.header.ifindex = link.index;
        fill(&mut message);
        let result = self.handle.neighbours().del(message).execute().await;
        ignore_errors(result, &[ENOENT, ENODEV]).map_err(kernel_error("remove neighbour", what))
    }
}

#[async_trait]
impl Vxlans for NetlinkLinks {
    async fn ensure_vxlan(&self, vxlan: &Vxlan) -> Result<(), LinkError> {
        let mut found = self.link_message(&vxlan.name).await?;
        if let Some(link) = &found {
            if !has_kind(link, &InfoKind::Vxlan) {
                return Err(LinkError::NotAVxlan(vxlan.name.clone()));
            }
            if !immutable_attributes_match(link, vxlan) {
                self.remove_link(&vxlan.name).await?;
                found = None;
            }
        }
        let Some(link) = found else {
            let new = LinkVxlan::new(&vxlan.name, vxlan.vni);
            let new = match vxlan.local {
                IpAddr::V4(ip) => new.local(ip),
                IpAddr::V6(ip) => new.local6(ip),
            };
            let new = new
                .port(vxlan.port)
                .learning(false)
                // The inner packets have their own checksums. Over IPv6 the outer checksum is
                // mandatory and stays enabled.
                .udp_csum(false)
                .address(vxlan.mac.0.to_vec())
                .mtu(vxlan.mtu_bytes)
                .up()
                .build();
            let created = self.handle.link().add(new).execute().await;
            created.map_err(kernel_error("create VXLAN link", &*vxlan.name))?;
            if let Err(error) = disable_gro(&vxlan.name).await {
                tracing::debug!(%error, "generic receive offload of the VXLAN link stays enabled");
            }
            return Ok(());
        };
        if mac_of(&link) != Some(vxlan.mac) || mtu_of(&link) != vxlan.mtu_bytes {
            let change = LinkUnspec::new_with_index(link.header.index)
                .address(vxlan.mac.0.to_vec())
                .mtu(vxlan.mtu_bytes)
                .build();
            let changed = self.handle.link().set(change).execute().await;
            changed.map_err(kernel_error("change VXLAN link", &*vxlan.name))?;
        }
        self.bring_up(&link).await
    }

    async fn fdb_entries(&self, link: &str) -> Result<BTreeMap<Mac, IpAddr>, LinkError> {
        let entries = self.permanent_entries(link, AddressFamily::Bridge).await?;
        Ok(entries.into_iter().collect())
    }

    async fn ensure_fdb_entry(&self, link: &str, to: Mac, remote: IpAddr) -> Result<(), LinkError> {
        let index = self.link_index(link).await?;
        let mut request = self
            .handle
            .neighbours()
            .add_bridge(index, &to.0)
            .destination(remote)
            .replace();
        // The entry belongs to the link's own forwarding database, not to the database of a bridge
        // above it.
        request.message_mut().header.flags = NeighbourFlags::Own;
        let result = request.execute().await;
        result.map_err(kernel_error(
            "forward frames for",
            format!("{to} to {remote}"),
        ))
    }

    async fn remove_fdb_entry(&self, link: &str, to: Mac) -> Result<(), LinkError> {
        self.remove_entry(link, to.to_string(), |m| {
            m.header.family = AddressFamily::Bridge;
            m.header.flags = NeighbourFlags::Own;
            let mac = NeighbourAttribute::LinkLayerAddress(to.0.to_vec());
            m.attributes.push(mac);
        })
        .await
    }

    async fn neighbours(
        &self,
        link: &str,
        family: IpFamily,
    ) -> Result<BTreeMap<IpAddr, Mac>, LinkError> {
        let entries = self.permanent_entries(link, address_family(family)).await?;
        Ok(entries.into_iter().map(|(mac, ip)| (ip, mac)).collect())
    }

    async fn ensure_neighbour(
        &self,
        link: &str,
        address: IpAddr,
        mac: Mac,
    ) -> Result<(), LinkError> {
        let index = self.link_index(link).await?;
        let request = self.handle.neighbours().add(index, address);
        let result = request.link_layer_address(&mac.0).replace().execute().await;
        result.map_err(kernel_error("set neighbour", address.to_string()))
    }

    async fn remove_neighbour(&self, link: &str, address: IpAddr) -> Result<(), LinkError> {
        self.remove_entry(link, address.to_string(), |m| {
            m.header.family = address_family(address.family());
            let address = match address {
                IpAddr::V4(ip) => NeighbourAddress::Inet(ip),
                IpAddr::V6(ip) => NeighbourAddress::Inet6(ip),
            };
            m.attributes.push(NeighbourAttribute::Destination(address));
        })
        .await
    }
}
