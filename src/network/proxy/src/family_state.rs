//! The sync loop's state for one IP family: the routes of all Services, and the backend that
//! programs them. Also assigns local Service and load balancer addresses to the node's links.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_base::{HasIpFamily, IpFamily, error_chain};
use kontiki_host::{HostNetwork, Link};

use crate::backend::ProxyBackend;
use crate::config::{ProxyConfig, ProxyFamily};
use crate::error::ProxyError;
use crate::load_balancer_ips::{self, LoadBalancerIps};
use crate::plan::ProxyPlan;
use crate::selected_backend::SelectedBackend;
use crate::service_interface::{self, SERVICE_INTERFACE, ServiceRange};

/// The state of one family.
pub(crate) struct FamilyState {
    host: HostNetwork,
    pub(crate) service_range: ServiceRange,
    /// The Service addresses that the node itself listens on, such as the cluster DNS address.
    local_vips: BTreeSet<IpAddr>,
    pub(crate) backend: Box<dyn ProxyBackend>,
    pub(crate) plan: ProxyPlan,
    pub(crate) load_balancer_ips: LoadBalancerIps,
    /// The link of the announcements, which is looked up again for each new address.
    node_link: Option<Link>,
}

impl FamilyState {
    /// The state without Services. The kernel is not changed yet.
    pub(crate) fn new(
        config: &ProxyConfig,
        family: ProxyFamily,
        selected: &SelectedBackend,
        host: &HostNetwork,
    ) -> FamilyState {
        FamilyState {
            host: host.clone(),
            service_range: ServiceRange {
                cidr: family.service_cidr,
                node_ip: family.node_ip,
                has_local_route: selected.is_ipvs(),
            },
            local_vips: config
                .local_vips_of(family.family())
                .map(|v| v.ip)
                .collect(),
            backend: selected.create_backend(config, family, host),
            plan: ProxyPlan::default(),
            load_balancer_ips: LoadBalancerIps::default(),
            node_link: None,
        }
    }

    pub(crate) fn family(&self) -> IpFamily {
        self.service_range.cidr.family()
    }

    /// Programs the rules that reject packets to unknown Services, and assigns the local Service
    /// addresses to the node.
    pub(crate) async fn program_rejects_and_local_vips(&mut self) -> Result<(), ProxyError> {
        self.backend.prepare().await?;
        // Other addresses on the link are kept for now: an earlier process may have assigned them
        // for load balancers.
        service_interface::ensure(&self.host, self.service_range, &self.local_vips).await
    }

    /// Sets up the link of the Service addresses with exactly the addresses of this node and of its
    /// load balancers. Returns false on failure.
    pub(crate) async fn ensure_service_interface(&self) -> bool {
        let announced = self.load_balancer_ips.desired();
        self.assign(&announced, None).await
    }

    /// As [`FamilyState::ensure_service_interface`], with the `present` addresses of load balancers
    /// if they are known.
    async fn assign(
        &self,
        announced: &BTreeSet<IpAddr>,
        present: Option<&BTreeSet<IpAddr>>,
    ) -> bool {
        let missing = &present.map_or_else(|| announced.clone(), |present| announced - present);
        let (links, range) = (&*self.host.links, self.service_range);
        let update = async {
            service_interface::ensure(&self.host, range, &(&self.local_vips | missing)).await?;
            service_interface::assign_ipv6_to_node_link(links, range.node_ip, missing).await?;
            if let Some(present) = present.filter(|_| self.family() == IpFamily::V4) {
                let gone = present.difference(announced);
                for ip in gone.filter(|ip| !self.local_vips.contains(ip)) {
                    links
                        .remove_address(SERVICE_INTERFACE, (*ip).into())
                        .await?;
                }
                return Ok(());
            }
            let keep = |ip: IpAddr| {
                ip.family() != self.family()
                    || self.local_vips.contains(&ip)
                    || announced.contains(&ip)
            };
            Ok::<(), ProxyError>(service_interface::retain(links, keep).await?)
        };
        let result = update.await;
        if let Err(e) = &result {
            tracing::warn!(
                error = error_chain(e),
                "cannot set up the link of the service addresses"
            );
        }
        result.is_ok()
    }

    /// Assigns the load balancer addresses that this node announces, and removes all others. Unless
    /// `is_synced`, the kernel's addresses may differ from the last assigned set.
    pub(crate) async fn update_load_balancer_ips(&mut self, is_synced: bool) {
        let ips = self.load_balancer_ips.desired();
        if self.load_balancer_ips.assigned == ips && is_synced {
            return;
        }
        // The rules come first, so that host ports are never reachable at the address.
        if let Err(e) = self.backend.set_load_balancer_ips(&ips).await {
            tracing::warn!(
                error = error_chain(&e),
                "the addresses of load balancers are not assigned"
            );
            return;
        }
        let present = &self.load_balancer_ips.assigned;
        self.node_link.take_if(|_| !ips.is_subset(present));
        if !self.assign(&ips, is_synced.then_some(present)).await {
            // Some may have been removed before the failure.
            self.load_balancer_ips
                .assigned
                .retain(|ip| ips.contains(ip));
            return;
        }
        self.load_balancer_ips.set_assigned(ips);
        self.announce().await;
    }

    /// Sends the announcements of load balancer addresses that are due.
    pub(crate) async fn announce(&mut self) {
        let due = self.load_balancer_ips.take_due();
        if !due.is_empty() && self.node_link.is_none() {
            match load_balancer_ips::find_link(&self.host, self.service_range.node_ip).await {
                Ok(link) => self.node_link = link,
                Err(e) => tracing::warn!(
                    error = error_chain(&e),
                    "the addresses of load balancers cannot be announced"
                ),
            }
        }
        if let Some(link) = &self.node_link {
            load_balancer_ips::announce(&self.host, link, &due);
        }
    }
}
