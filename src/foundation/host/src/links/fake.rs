//! Links, addresses and routes in memory, for tests.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use parking_lot::Mutex;

use super::{
    KernelRoute, Link, LinkError, Links, Mac, RoutingRule, Vxlan, Vxlans, WireGuard, WireGuardPeer,
    WireGuardPublicKey, WireGuards,
};

/// The default MTU of Ethernet.
const MTU_BYTES: u32 = 1500;

#[derive(Debug, Default)]
struct FakeLinksState {
    links: BTreeMap<String, Link>,
    addresses: Vec<(String, IpNet)>,
    routes: Vec<KernelRoute>,
    rules: Vec<RoutingRule>,
    vxlans: BTreeMap<String, Vxlan>,
    forwarding: BTreeMap<(String, Mac), IpAddr>,
    neighbours: BTreeMap<(String, IpAddr), Mac>,
    peers: BTreeMap<(String, WireGuardPublicKey), WireGuardPeer>,
}

impl FakeLinksState {
    fn add_link(&mut self, name: &str, mtu_bytes: u32) {
        let index = u32::try_from(self.links.len()).expect("a test has few links") + 1;
        let link = self.links.entry(name.to_owned()).or_insert_with(|| Link {
            name: name.to_owned(),
            index,
            up: true,
            mtu_bytes,
            mac: Mac([2, 0, 0, 0, 0, 1]),
        });
        link.mtu_bytes = mtu_bytes;
    }
}

/// Links in memory; initially none.
#[derive(Debug, Default)]
pub struct FakeLinks(Mutex<FakeLinksState>);

impl FakeLinks {
    fn check_exists(&self, link: &str) -> Result<(), LinkError> {
        if self.0.lock().links.contains_key(link) {
            Ok(())
        } else {
            Err(LinkError::NoLink(link.to_owned()))
        }
    }
}

#[async_trait]
impl Links for FakeLinks {
    async fn link(&self, name: &str) -> Result<Option<Link>, LinkError> {
        Ok(self.0.lock().links.get(name).cloned())
    }

    async fn ensure_bridge(&self, name: &str) -> Result<(), LinkError> {
        self.0.lock().add_link(name, MTU_BYTES);
        Ok(())
    }

    async fn ensure_bond(&self, name: &str, _: bool, members: &[String]) -> Result<(), LinkError> {
        members.iter().try_for_each(|m| self.check_exists(m))?;
        self.ensure_bridge(name).await
    }

    async fn ensure_vlan(&self, name: &str, parent: &str, _: u16) -> Result<(), LinkError> {
        self.check_exists(parent)?;
        self.ensure_bridge(name).await
    }

    async fn attach_port(&self, bridge: &str, _port: &str) -> Result<bool, LinkError> {
        self.check_exists(bridge).map(|()| false)
    }

    async fn set_mac(&self, name: &str, mac: Mac) -> Result<(), LinkError> {
        self.check_exists(name)?;
        if let Some(link) = self.0.lock().links.get_mut(name) {
            link.mac = mac;
        }
        Ok(())
    }

    fn take_changes(&self, _links: &[u32], _route_protocol: u8) -> bool {
        false
    }

    async fn ensure_up(&self, name: &str, mtu_bytes: Option<u32>) -> Result<(), LinkError> {
        self.check_exists(name)?;
        if let Some(link) = self.0.lock().links.get_mut(name) {
            link.up = true;
            link.mtu_bytes = mtu_bytes.unwrap_or(link.mtu_bytes);
        }
        Ok(())
    }

    async fn remove_link(&self, name: &str) -> Result<(), LinkError> {
        let mut state = self.0.lock();
        state.links.remove(name);
        state.addresses.retain(|(l, _)| l != name);
        state.routes.retain(|r| r.link != name);
        state.vxlans.remove(name);
        state.forwarding.retain(|(link, _), _| link != name);
        state.neighbours.retain(|(link, _), _| link != name);
        state.peers.retain(|(link, _), _| link != name);
        Ok(())
    }

    async fn addresses(&self) -> Result<Vec<(String, IpNet)>, LinkError> {
        Ok(self.0.lock().addresses.clone())
    }

    async fn ensure_address(&self, link: &str, address: IpNet) -> Result<(), LinkError> {
        self.check_exists(link)?;
        let entry = (link.to_owned(), address);
        let mut state = self.0.lock();
        if !state.addresses.contains(&entry) {
            state.addresses.push(entry);
        }
        Ok(())
    }

    async fn ensure_temporary_address(
        &self,
        link: &str,
        address: IpAddr,
        _lifetime: Duration,
    ) -> Result<(), LinkError> {
        self.ensure_address(link, address.into()).await
    }

    async fn remove_address(&self, link: &str, address: IpNet) -> Result<(), LinkError> {
        self.0
            .lock()
            .addresses
            .retain(|(l, a)| l != link || *a != address);
        Ok(())
    }

    async fn routes(&self, family: IpFamily) -> Result<Vec<KernelRoute>, LinkError> {
        let mut routes = self.0.lock().routes.clone();
        routes.retain(|r| r.destination.family() == family);
        Ok(routes)
    }

    async fn ensure_route(&self, route: &KernelRoute) -> Result<(), LinkError> {
        if !route.link.is_empty() {
            self.check_exists(&route.link)?;
        }
        let mut state = self.0.lock();
        state.routes.retain(|r| {
            (r.table, r.destination, r.metric) != (route.table, route.destination, route.metric)
        });
        state.routes.push(route.clone());
        Ok(())
    }

    async fn remove_route(&self, route: &KernelRoute) -> Result<(), LinkError> {
        self.0.lock().routes.retain(|r| r != route);
        Ok(())
    }

    async fn rules(&self, family: IpFamily) -> Result<Vec<RoutingRule>, LinkError> {
        let mut rules = self.0.lock().rules.clone();
        rules.retain(|r| r.source.family() == family);
        Ok(rules)
    }

    async fn ensure_rule(&self, rule: &RoutingRule) -> Result<(), LinkError> {
        let mut state = self.0.lock();
        if !state.rules.contains(rule) {
            state.rules.push(*rule);
        }
        Ok(())
    }

    async fn remove_rule(&self, rule: &RoutingRule) -> Result<(), LinkError> {
        self.0.lock().rules.retain(|r| r != rule);
        Ok(())
    }
}

#[async_trait]
impl Vxlans for FakeLinks {
    async fn ensure_vxlan(&self, vxlan: &Vxlan) -> Result<(), LinkError> {
        let mut state = self.0.lock();
        state.add_link(&vxlan.name, vxlan.mtu_bytes);
        state.vxlans.insert(vxlan.name.clone(), vxlan.clone());
        Ok(())
    }

    async fn fdb_entries(&self, link: &str) -> Result<BTreeMap<Mac, IpAddr>, LinkError> {
        let state = self.0.lock();
        let link_entries = state.forwarding.iter().filter(|((l, _), _)| l == link);
        Ok(link_entries.map(|((_, mac), to)| (*mac, *to)).collect())
    }

    async fn ensure_fdb_entry(&self, link: &str, to: Mac, remote: IpAddr) -> Result<(), LinkError> {
        self.check_exists(link)?;
        let key = (link.to_owned(), to);
        self.0.lock().forwarding.insert(key, remote);
        Ok(())
    }

    async fn remove_fdb_entry(&self, link: &str, to: Mac) -> Result<(), LinkError> {
        self.0.lock().forwarding.remove(&(link.to_owned(), to));
        Ok(())
    }

    async fn neighbours(
        &self,
        link: &str,
        family: IpFamily,
    ) -> Result<BTreeMap<IpAddr, Mac>, LinkError> {
        let state = self.0.lock();
        let link_entries = state
            .neighbours
            .iter()
            .filter(|((l, ip), _)| l == link && ip.family() == family);
        Ok(link_entries.map(|((_, ip), mac)| (*ip, *mac)).collect())
    }

    async fn ensure_neighbour(
        &self,
        link: &str,
        address: IpAddr,
        mac: Mac,
    ) -> Result<(), LinkError> {
        self.check_exists(link)?;
        let key = (link.to_owned(), address);
        self.0.lock().neighbours.insert(key, mac);
        Ok(())
    }

    async fn remove_neighbour(&self, link: &str, address: IpAddr) -> Result<(), LinkError> {
        let key = (link.to_owned(), address);
        self.0.lock().neighbours.remove(&key);
        Ok(())
    }
}

#[async_trait]
impl WireGuards for FakeLinks {
    async fn has_wireguard(&self) -> Result<bool, LinkError> {
        Ok(true)
    }

    /// The fake derives the public key by inverting the bits of the private key.
    async fn ensure_wireguard(&self, link: &WireGuard) -> Result<WireGuardPublicKey, LinkError> {
        self.0.lock().add_link(&link.name, link.mtu_bytes);
        Ok(WireGuardPublicKey(link.private_key.bytes().map(|b| !b)))
    }

    async fn peers(
        &self,
        link: &str,
    ) -> Result<BTreeMap<WireGuardPublicKey, WireGuardPeer>, LinkError> {
        let state = self.0.lock();
        let peers = state.peers.iter().filter(|((name, _), _)| name == link);
        Ok(peers.map(|((_, key), peer)| (*key, peer.clone())).collect())
    }

    async fn ensure_peer(
        &self,
        link: &str,
        key: WireGuardPublicKey,
        peer: &WireGuardPeer,
    ) -> Result<(), LinkError> {
        self.check_exists(link)?;
        self.0
            .lock()
            .peers
            .insert((link.to_owned(), key), peer.clone());
        Ok(())
    }

    async fn remove_peer(&self, link: &str, key: WireGuardPublicKey) -> Result<(), LinkError> {
        self.0.lock().peers.remove(&(link.to_owned(), key));
        Ok(())
    }
}
