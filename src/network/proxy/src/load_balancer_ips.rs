//! Tracks the load balancer addresses that this node announces in layer 2 mode, and sends
//! gratuitous ARP or neighbour advertisements.
//!
//! The announcing node assigns such an address to its Service interface, so that the kernel answers
//! ARP requests for it on every link, even while no proxy is running. Gratuitous ARP updates the
//! neighbours when the address moves to this node. IPv6 answers only for the addresses of the link
//! that receives the solicitation, so an IPv6 address is also assigned to the node's own link.
//!
//! The Service interface is a bridge without ports that holds the Service addresses.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_host::{HostNetwork, Link, LinkError};
use tokio::time::Instant;

use crate::service_interface::link_with_address;
use crate::service_name::ServiceName;

/// If this sysctl is not 0, the host answers ARP requests only for addresses of the link on which
/// they arrive.
const ARP_IGNORE: &str = "net/ipv4/conf/all/arp_ignore";

/// A broadcast can be lost, and the former owner may answer once more after it.
const ANNOUNCEMENTS: u32 = 5;
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);

/// The desired addresses by Service, and the addresses that are currently assigned to the node.
#[derive(Debug, Default)]
pub(crate) struct LoadBalancerIps {
    services: HashMap<Arc<ServiceName>, Vec<IpAddr>>,
    pub(crate) assigned: BTreeSet<IpAddr>,
    /// The addresses that are new here, with the time and the number of their next announcement.
    new: BTreeMap<IpAddr, (Instant, u32)>,
}

impl LoadBalancerIps {
    pub(crate) fn set_service(&mut self, service: &Arc<ServiceName>, ips: Vec<IpAddr>) {
        if ips.is_empty() {
            self.services.remove(service);
        } else {
            self.services.insert(service.clone(), ips);
        }
    }

    /// Records the addresses that the node has now.
    pub(crate) fn set_assigned(&mut self, ips: BTreeSet<IpAddr>) {
        for ip in ips.difference(&self.assigned) {
            tracing::info!(%ip, "this node announces the address of a load balancer");
            self.new.insert(*ip, (Instant::now(), 1));
        }
        self.assigned = ips;
    }

    /// The addresses that are to be announced now.
    pub(crate) fn take_due(&mut self) -> Vec<IpAddr> {
        let (now, mut due) = (Instant::now(), Vec::new());
        self.new.retain(|ip, (at, number)| {
            if *at <= now && self.assigned.contains(ip) {
                due.push(*ip);
                (*at, *number) = (now + ANNOUNCEMENT_INTERVAL, *number + 1);
            }
            *number <= ANNOUNCEMENTS && self.assigned.contains(ip)
        });
        due
    }

    /// The addresses of all Services.
    pub(crate) fn desired(&self) -> BTreeSet<IpAddr> {
        self.services.values().flatten().copied().collect()
    }
}

/// The link with the node's own address, on which addresses are announced.
pub(crate) async fn find_link(
    host: &HostNetwork,
    node_ip: IpAddr,
) -> Result<Option<Link>, LinkError> {
    let Some(name) = &link_with_address(&host.links.addresses().await?, node_ip) else {
        return Ok(None);
    };
    if node_ip.is_ipv4()
        && host
            .sysctls
            .get(ARP_IGNORE)
            .is_ok_and(|v| v != "0" && !v.is_empty())
    {
        tracing::warn!(
            "net.ipv4.conf.all.arp_ignore has to be 0, or neighbours will not find the addresses of load balancers"
        );
    }
    host.links.link(name).await
}

/// Sends gratuitous ARP or a neighbour advertisement for these addresses.
pub(crate) fn announce(host: &HostNetwork, link: &Link, ips: &[IpAddr]) {
    for ip in ips {
        if let Err(e) = host.neighbours.announce(link, *ip) {
            tracing::warn!(%ip, link = link.name, error = %e, "the address of a load balancer cannot be announced");
        }
    }
}
