//! Configures the addresses, routes and MTU of the machine's network links from the machine config
//! and DHCP.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_base::HasIpFamily;
use kontiki_base::{Tasks, error_chain};
use kontiki_config::Cloud;
use kontiki_config::machine::{BondMode, LinkConfig, NetworkConfig};
use kontiki_host::{KernelRoute, LinkError, Links, Mac};
use kontiki_machine::metadata;
use tokio::sync::watch;

use crate::cloud;
use crate::dhcp::{DhcpClient, DhcpLease};

mod resolv_conf;

/// The metric of the first link's default route. It is the lowest, so that the first link is
/// preferred.
const FIRST_LINK_METRIC: u32 = 100;
const ADDRESS_TIMEOUT: Duration = Duration::from_mins(1);
const CARD_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The links of the machine config cannot be configured.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The machine has no such link.
    #[error("link {wanted} not found; available links: {present}")]
    NoLink {
        /// The name or MAC address of the missing link.
        wanted: String,
        /// The links of the machine.
        present: String,
    },
    /// No link has got an address.
    #[error("waiting for an address; links: {0}")]
    NoAddress(String),
    /// The kernel refused a change.
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The configuration of a link, from the machine config or DHCP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkStatus {
    /// The link's addresses.
    pub addresses: Vec<IpNet>,
    /// DNS servers.
    pub dns: Vec<IpAddr>,
    /// NTP servers.
    pub ntp: Vec<IpAddr>,
    /// The host name from DHCP.
    pub hostname: Option<String>,
    /// The search domains from DHCP.
    pub domains: Vec<String>,
}

/// The status of all configured links, by name.
pub type LinkStatuses = BTreeMap<String, LinkStatus>;

/// Keeps the machine's links configured.
#[derive(Debug)]
pub struct NetworkManager {
    status: Arc<watch::Sender<LinkStatuses>>,
    first_mac: Mac,
}

impl NetworkManager {
    /// Brings the links up, sets the static configuration, and runs a DHCP client for each other
    /// link while `tasks` run.
    ///
    /// # Errors
    /// The config names a link that the machine does not have, or the kernel refuses a change.
    pub async fn start(
        config: &NetworkConfig,
        hostname: Option<&str>,
        links: &Arc<dyn Links>,
        tasks: &Tasks,
    ) -> Result<NetworkManager, NetworkError> {
        links.ensure_up("lo", None).await?;
        let status = Arc::new(watch::Sender::new(LinkStatuses::new()));
        let present = ethernet_links(links).await?;
        let mut link_configs = config.links.clone();
        if link_configs.is_empty() {
            link_configs.extend(present.iter().map(|(name, _)| LinkConfig {
                name: Some(name.clone()),
                ..LinkConfig::default()
            }));
        }
        for (i, link_config) in link_configs.into_iter().enumerate() {
            let link = find_or_create(&link_config, &present, links.as_ref()).await?;
            links.ensure_up(&link.0, link_config.mtu).await?;
            let manager = LinkManager {
                link: link.0.clone(),
                metric: FIRST_LINK_METRIC + u32::try_from(i).unwrap_or_default(),
                mtu_bytes: link_config.mtu,
                pins_metadata_route: cloud::is(Cloud::Hetzner),
                links: links.clone(),
                status: status.clone(),
            };
            manager.apply_static(&link_config).await?;
            if link_config.uses_dhcp() {
                let found = links.link(&link.0).await?;
                let index = found.ok_or(LinkError::NoLink(link.0.clone()))?.index;
                let client = Arc::new(DhcpClient::new(index, link.1, hostname.map(str::to_owned)));
                let (manager, token) = (Arc::new(manager), tasks.token().clone());
                tasks.spawn_restarting(format!("dhcp {}", link.0), move || {
                    let (manager, client, token) = (manager.clone(), client.clone(), token.clone());
                    async move {
                        token.run_until_cancelled(manager.run_dhcp(&client)).await;
                    }
                });
            }
        }
        resolv_conf::keep_updated(config.clone(), status.subscribe(), tasks);
        let first_mac = present.first().map_or_default(|(_, mac)| *mac);
        Ok(NetworkManager { status, first_mac })
    }

    /// Runs DHCP on all cards while `tasks` run, and returns once one has an address. Until then it
    /// also finds cards that appear.
    ///
    /// # Errors
    /// The kernel refuses a change.
    pub async fn connect_any(
        links: &Arc<dyn Links>,
        tasks: &Tasks,
    ) -> Result<NetworkManager, NetworkError> {
        loop {
            let (config, attempt) = (NetworkConfig::default(), tasks.child());
            let network = NetworkManager::start(&config, None, links, &attempt).await?;
            if network.wait_for_address().await.is_ok() {
                // The tasks of a group end when it is dropped.
                tasks.spawn("links", async move {
                    attempt.token().cancelled().await;
                    attempt.stop().await;
                });
                return Ok(network);
            }
            attempt.stop().await;
            tokio::time::sleep(CARD_POLL_INTERVAL).await;
        }
    }

    /// The MAC address of the first link; zeros if there is none.
    pub fn first_mac(&self) -> Mac {
        self.first_mac
    }

    /// Waits until a link has an address, and returns the status of all links.
    ///
    /// # Errors
    /// There is no link, or none gets an address in time. A new manager also finds cards that have
    /// appeared since.
    pub async fn wait_for_address(&self) -> Result<LinkStatuses, NetworkError> {
        let mut status = self.status.subscribe();
        let names = Vec::from_iter(status.borrow().keys().cloned());
        if names.is_empty() {
            return Err(NetworkError::NoAddress("none".into()));
        }
        let is_connected =
            |links: &LinkStatuses| links.values().any(|link| !link.addresses.is_empty());
        match tokio::time::timeout(ADDRESS_TIMEOUT, status.wait_for(is_connected)).await {
            Ok(Ok(links)) => Ok(links.clone()),
            _ => Err(NetworkError::NoAddress(names.join(", "))),
        }
    }

    /// Subscribes to the status of the links.
    pub fn watch(&self) -> watch::Receiver<LinkStatuses> {
        self.status.subscribe()
    }
}

/// The name and MAC address of a link of this machine.
type PresentLink = (String, Mac);

/// The physical Ethernet links, sorted by name.
async fn ethernet_links(links: &Arc<dyn Links>) -> Result<Vec<PresentLink>, LinkError> {
    const ETHERNET: &str = "1";
    let mut found = Vec::new();
    let entries = fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten();
    let mut names: Vec<String> = entries
        .filter(|e| {
            let kind = fs::read_to_string(e.path().join("type")).unwrap_or_default();
            kind.trim() == ETHERNET && e.path().join("device").exists()
        })
        .map(|e| e.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    for name in names {
        if let Some(link) = links.link(&name).await? {
            // A member of a bond has the address of the bond.
            let own =
                fs::read_to_string(format!("/sys/class/net/{name}/bonding_slave/perm_hwaddr"));
            let own = own.ok().and_then(|text| {
                let bytes = text
                    .trim()
                    .split(':')
                    .map(|b| u8::from_str_radix(b, 16).ok());
                bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
            });
            found.push((name, own.map_or(link.mac, Mac)));
        }
    }
    Ok(found)
}

/// Finds the card of a link, or creates its bond or VLAN.
async fn find_or_create(
    config: &LinkConfig,
    cards: &[PresentLink],
    links: &dyn Links,
) -> Result<PresentLink, NetworkError> {
    let missing = |wanted: &str| {
        let cards = cards.iter().map(|(name, mac)| format!("{name} ({mac})"));
        NetworkError::NoLink {
            wanted: wanted.to_owned(),
            present: cards.collect::<Vec<_>>().join(", "),
        }
    };
    let find = |selector: &str| {
        let is_selected = |(name, mac): &&PresentLink| {
            name == selector || mac.to_string().eq_ignore_ascii_case(selector)
        };
        cards.iter().find(is_selected).cloned()
    };
    let name = config.name.as_ref().or(config.mac.as_ref());
    let name = name.map_or("", String::as_str);
    if let Some(bond) = &config.bond {
        let mut members = Vec::new();
        for selector in &bond.members {
            match find(selector) {
                Some((member, _)) => members.push(member),
                None => tracing::error!(bond = name, "{}", missing(selector)),
            }
        }
        if members.is_empty() {
            return Err(missing(&bond.members.join(" or ")));
        }
        let uses_lacp = bond.mode == BondMode::Lacp;
        links.ensure_bond(name, uses_lacp, &members).await?;
    } else if let Some(vlan) = &config.vlan {
        let parent = find(&vlan.link).map_or_else(|| vlan.link.clone(), |(card, _)| card);
        if links.link(&parent).await?.is_none() {
            return Err(missing(&parent));
        }
        links.ensure_up(&parent, None).await?;
        links.ensure_vlan(name, &parent, vlan.id).await?;
    } else {
        return find(name).ok_or_else(|| missing(name));
    }
    let created = links.link(name).await?.ok_or_else(|| missing(name))?;
    Ok((created.name, created.mac))
}

/// Configures one link.
struct LinkManager {
    link: String,
    metric: u32,
    /// The MTU of the machine config, which takes precedence over the MTU of a lease.
    mtu_bytes: Option<u32>,
    /// Whether the metadata service is reached through the default gateway, whatever the lease of
    /// another link says. Hetzner's private networks have offered a route that leads nowhere.
    pins_metadata_route: bool,
    links: Arc<dyn Links>,
    status: Arc<watch::Sender<LinkStatuses>>,
}

impl LinkManager {
    /// Sets the addresses and routes of the machine config.
    async fn apply_static(&self, link_config: &LinkConfig) -> Result<(), LinkError> {
        for address in &link_config.addresses {
            self.links.ensure_address(&self.link, *address).await?;
        }
        for route in &link_config.routes {
            let (gateway, family) = (route.via, route.via.family());
            let to = route.to.unwrap_or_else(|| family.all_addresses());
            if to.family() != family {
                tracing::warn!(link = self.link, %to, %gateway, "a route with a gateway of another family is ignored");
                continue;
            }
            let metric = route.metric.unwrap_or(self.metric);
            let route = self.route(to, gateway, metric, &link_config.addresses);
            self.links.ensure_route(&route).await?;
        }
        let addresses = link_config.addresses.clone();
        self.status.send_modify(|statuses| {
            statuses.entry(self.link.clone()).or_default().addresses = addresses;
        });
        Ok(())
    }

    fn route(&self, to: IpNet, gateway: IpAddr, metric: u32, addresses: &[IpNet]) -> KernelRoute {
        let gateway = Some(gateway).filter(|g| !g.is_unspecified());
        let is_on_link = |g: IpAddr| {
            let is_link_local = g.is_ipv6() && g.family().link_local().contains(&g);
            is_link_local || addresses.iter().any(|a| a.contains(&g))
        };
        KernelRoute {
            destination: to,
            link: self.link.clone(),
            gateway,
            // Some clouds assign addresses with a /32 prefix.
            onlink: gateway.is_some_and(|g| !is_on_link(g)),
            metric,
            ..KernelRoute::default()
        }
    }

    fn routes_of(&self, lease: &DhcpLease) -> Vec<KernelRoute> {
        let addresses = [lease.address.into()];
        let mut routes = Vec::new();
        for (to, gateway) in &lease.routes {
            let route = |to, metric| self.route(to, (*gateway).into(), metric, &addresses);
            // The kernel refuses a destination with bits beyond its prefix.
            routes.push(route(to.trunc().into(), self.metric));
            if self.pins_metadata_route && to.prefix_len() == 0 {
                // It is below the metrics of all leases, and keeps the order of the links.
                let metric = self.metric - FIRST_LINK_METRIC + 1;
                routes.push(route(IpAddr::from(metadata::ADDRESS).into(), metric));
            }
        }
        routes
    }

    /// Requests and renews a lease until the link fails. If the server stops responding the address
    /// stays, to keep the node connected.
    async fn run_dhcp(&self, client: &DhcpClient) {
        let mut previous: Option<DhcpLease> = None;
        loop {
            let lease = match client.request_lease(previous.as_ref()).await {
                Ok(lease) => lease,
                Err(e) => {
                    tracing::error!(link = self.link, error = %e, "cannot request a DHCP lease");
                    return;
                }
            };
            if let Err(e) = self.apply_lease(&lease, previous.as_ref()).await {
                tracing::error!(
                    link = self.link,
                    error = error_chain(&e),
                    "cannot apply the DHCP lease"
                );
                return;
            }
            let renewal = lease.renewal_interval();
            previous = Some(lease);
            tokio::time::sleep(renewal).await;
        }
    }

    async fn apply_lease(
        &self,
        lease: &DhcpLease,
        previous: Option<&DhcpLease>,
    ) -> Result<(), LinkError> {
        // A renewal can also change the MTU, or the servers for DNS and time.
        if previous == Some(lease) {
            return Ok(());
        }
        let address = IpNet::V4(lease.address);
        tracing::info!(link = self.link, %address, "received a DHCP lease");
        if let Some(old) = previous.filter(|p| p.address != lease.address) {
            let old = old.address.into();
            self.links.remove_address(&self.link, old).await?;
        }
        // An option that the kernel refuses does not cost the machine its address.
        let warn = |error: LinkError| {
            let error = error_chain(&error);
            tracing::warn!(link = self.link, error, "a DHCP option is ignored");
        };
        let mtu_bytes = self.mtu_bytes.or(lease.mtu_bytes);
        let mtu_set = self.links.ensure_up(&self.link, mtu_bytes).await;
        mtu_set.unwrap_or_else(warn);
        self.links.ensure_address(&self.link, address).await?;
        let routes = self.routes_of(lease);
        for old in previous.map_or_default(|lease| self.routes_of(lease)) {
            if !routes.contains(&old) {
                self.links.remove_route(&old).await.unwrap_or_else(warn);
            }
        }
        for route in &routes {
            self.links.ensure_route(route).await.unwrap_or_else(warn);
        }
        let v4 = |all: &[Ipv4Addr]| all.iter().copied().map(IpAddr::V4).collect();
        self.status.send_modify(|all| {
            let status = all.entry(self.link.clone()).or_default();
            status
                .addresses
                .retain(|a| previous.is_none_or(|p| *a != IpNet::V4(p.address)));
            status.addresses.push(address);
            status.dns = v4(&lease.dns);
            status.ntp = v4(&lease.ntp);
            status.hostname.clone_from(&lease.hostname);
            status.domains.clone_from(&lease.domains);
        });
        Ok(())
    }
}

#[cfg(test)]
mod dhcp_tests;
#[cfg(test)]
mod tests;
