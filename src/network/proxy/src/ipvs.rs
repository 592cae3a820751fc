//! The IPVS backend of the service proxy: programs cluster IPs as virtual services of the kernel,
//! and leaves everything else to nftables.
//!
//! IPVS handles only packets to local addresses, so a single route makes the whole Service range
//! local. The table of the nftables backend rejects packets without a Service, masquerades, and
//! forwards node ports and external addresses to their endpoints. Services with a scheduler
//! annotation are an exception: their external addresses are forwarded to the cluster IP, where
//! IPVS balances them.
//!
//! IPVS does not record which program has created a virtual service. The proxy owns the virtual
//! services in the Service range, and never changes others.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ipnet::IpNet;
use ipvs_rs::{Ipvs, IpvsCommand, RefusalReason, ServiceKey, Timeouts};
use kontiki_host::Sysctls;

use crate::backend::{BackendError, ProxyBackend};
use crate::nftables::{NftablesBackend, is_balanced_by_ipvs};
use crate::plan::{ProxyPlan, RouteChanges, Scheduler, ServiceRoute};

// Plans the entries of IPVS's table: the desired virtual service of a frontend, and the commands
// that update the current one to it.
mod table;

use table::{CurrentService, DesiredService};

/// The sysctls of IPVS, which apply to both families.
const SYSCTLS: [(&str, &str); 4] = [
    // Needed for masquerading.
    ("net/ipv4/vs/conntrack", "1"),
    // A reused client port gets a new endpoint, instead of the endpoint of its last connection.
    ("net/ipv4/vs/conn_reuse_mode", "1"),
    // Connections to removed endpoints expire at once, instead of dropping their packets.
    ("net/ipv4/vs/expire_nodest_conn", "1"),
    // Session affinity ends when the endpoint is drained.
    ("net/ipv4/vs/expire_quiescent_template", "1"),
];
/// The timeouts of connection tracking, which IPVS uses as well.
const CONNTRACK_TIMEOUTS: [&str; 3] = [
    "net/netfilter/nf_conntrack_tcp_timeout_established",
    "net/netfilter/nf_conntrack_tcp_timeout_fin_wait",
    "net/netfilter/nf_conntrack_udp_timeout_stream",
];

/// The IPVS backend.
pub struct IpvsBackend {
    ipvs: Ipvs,
    sysctls: Arc<dyn Sysctls>,
    /// The nftables part, configured with
    /// [`crate::nftables::NftablesConfig::ipvs_balances_cluster_ips`].
    nftables: NftablesBackend,
    service_cidr: IpNet,
    /// The desired state of virtual services that still have connections to removed endpoints.
    draining_services: BTreeMap<ServiceKey, Option<DesiredService>>,
    /// The virtual services that the kernel has to have.
    programmed: BTreeSet<ServiceKey>,
    /// Schedulers that the kernel does not support.
    unsupported_schedulers: BTreeSet<Scheduler>,
}

impl std::fmt::Debug for IpvsBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IpvsBackend").finish_non_exhaustive()
    }
}

fn ipvs_error(action: &'static str) -> impl Fn(ipvs_rs::Error) -> BackendError {
    move |source| BackendError::Ipvs { action, source }
}

/// Whether the address of a virtual service is in the Service range.
fn is_cluster_service(key: &ServiceKey, service_cidr: IpNet) -> bool {
    match key {
        ServiceKey::Address { address, .. } => service_cidr.contains(&address.ip()),
        ServiceKey::Mark { .. } => false,
    }
}

impl IpvsBackend {
    /// Creates the backend. `nftables` must be configured with IPVS. The kernel is not changed yet.
    pub fn new(
        ipvs: Ipvs,
        sysctls: Arc<dyn Sysctls>,
        nftables: NftablesBackend,
        service_cidr: IpNet,
    ) -> IpvsBackend {
        IpvsBackend {
            ipvs,
            sysctls,
            nftables,
            service_cidr,
            draining_services: BTreeMap::new(),
            programmed: BTreeSet::new(),
            unsupported_schedulers: BTreeSet::new(),
        }
    }

    /// The desired virtual service of a route. An unsupported scheduler is replaced by the default.
    fn desired_service(
        &self,
        key: ServiceKey,
        route: &Arc<ServiceRoute>,
    ) -> Option<DesiredService> {
        if !self.unsupported_schedulers.contains(&route.scheduler) {
            return table::desired(key, route);
        }
        let route = ServiceRoute {
            scheduler: Scheduler::Default,
            ..(**route).clone()
        };
        table::desired(key, &route)
    }

    /// Updates virtual services to their desired state.
    async fn apply(
        &mut self,
        services: Vec<(ServiceKey, Option<DesiredService>)>,
        current: &HashMap<ServiceKey, CurrentService>,
    ) -> Result<(), BackendError> {
        let mut commands = Vec::new();
        for (key, desired) in services {
            let update = table::plan_update(key, desired.as_ref(), current.get(&key));
            commands.extend(update.commands);
            if desired.is_some() {
                self.programmed.insert(key);
            } else {
                self.programmed.remove(&key);
            }
            if update.is_draining {
                self.draining_services.insert(key, desired);
            } else {
                self.draining_services.remove(&key);
            }
        }
        self.run(&commands).await
    }

    async fn run(&mut self, commands: &[IpvsCommand]) -> Result<(), BackendError> {
        let Err(mut e) = self.ipvs.run_all(commands).await else {
            return Ok(());
        };
        for failure in &e.failures {
            if let Some(RefusalReason::MissingModule(module)) = failure.error.reason()
                && let Some(IpvsCommand::SetService(service)) = commands.get(failure.index)
                && let Some(scheduler) = Scheduler::parse(service.scheduler.name())
                && self.unsupported_schedulers.insert(scheduler)
            {
                tracing::warn!(%scheduler, module, "the kernel lacks an IPVS scheduler, rr is used instead");
            }
        }
        Err(ipvs_error("change the services of IPVS")(
            e.failures.remove(0).error,
        ))
    }

    /// Reads virtual services from the kernel.
    async fn read(
        &self,
        keys: impl Iterator<Item = ServiceKey>,
    ) -> Result<HashMap<ServiceKey, CurrentService>, BackendError> {
        const ACTION: &str = "read a service of IPVS";
        let mut current = HashMap::new();
        for key in keys {
            let service = self.ipvs.service(&key).await.map_err(ipvs_error(ACTION))?;
            if let Some(entry) = service {
                let destinations = self.ipvs.destinations(&key).await;
                let current_service = CurrentService {
                    service: entry.service,
                    destinations: destinations.map_err(ipvs_error(ACTION))?,
                };
                current.insert(key, current_service);
            }
        }
        Ok(current)
    }

    async fn follow_conntrack_timeouts(&self) -> Result<(), BackendError> {
        let failed = ipvs_error("set the timeouts of IPVS");
        let current = self.ipvs.timeouts().await.map_err(&failed)?;
        let [tcp, tcp_fin, udp] = CONNTRACK_TIMEOUTS.map(|name| {
            let seconds = self.sysctls.get(name).ok()?.parse().ok();
            seconds.map(Duration::from_secs)
        });
        let desired = Timeouts {
            tcp: tcp.unwrap_or(current.tcp),
            tcp_fin: tcp_fin.unwrap_or(current.tcp_fin),
            udp: udp.unwrap_or(current.udp),
        };
        if desired != current {
            let result = self.ipvs.run(&IpvsCommand::SetTimeouts(desired)).await;
            result.map_err(failed)?;
        }
        Ok(())
    }
}

#[async_trait]
impl ProxyBackend for IpvsBackend {
    fn name(&self) -> &'static str {
        "ipvs"
    }

    fn supports_scheduler(&self, scheduler: Scheduler) -> bool {
        !self.unsupported_schedulers.contains(&scheduler)
    }

    async fn prepare(&mut self) -> Result<(), BackendError> {
        for (name, value) in SYSCTLS {
            self.sysctls.set(name, value)?;
        }
        self.nftables.prepare().await
    }

    async fn replace(
        &mut self,
        plan: &ProxyPlan,
        load_balancer_ips: &BTreeSet<IpAddr>,
    ) -> Result<(), BackendError> {
        // Connection tracking gets its timeouts after `prepare`.
        self.follow_conntrack_timeouts().await?;
        // Hairpin masquerading is added before the table is replaced, which fails if another
        // program has removed the table.
        if !self.nftables.rules_exist().await? {
            self.nftables.prepare().await?;
        }
        let virtual_services = self.ipvs.services_with_destinations().await;
        let virtual_services = virtual_services.map_err(ipvs_error("read the services of IPVS"))?;
        let cluster_services = virtual_services
            .into_iter()
            .filter(|(entry, _)| is_cluster_service(&entry.service.key, self.service_cidr));
        let current: HashMap<ServiceKey, CurrentService> = cluster_services
            .map(|(entry, destinations)| {
                let service = entry.service;
                (
                    service.key,
                    CurrentService {
                        service,
                        destinations,
                    },
                )
            })
            .collect();
        let mut services: BTreeMap<ServiceKey, Option<DesiredService>> =
            current.keys().map(|key| (*key, None)).collect();
        for (frontend, route) in plan.routes().filter(|(_, r)| is_balanced_by_ipvs(r)) {
            if let Some(key) = table::service_key(frontend) {
                services.insert(key, self.desired_service(key, route));
            }
        }
        self.draining_services.clear();
        self.programmed.clear();
        let routes = plan.routes().map(|(_, route)| &**route);
        self.nftables.add_hairpin_masquerading(routes).await?;
        self.apply(services.into_iter().collect(), &current).await?;
        self.nftables.replace(plan, load_balancer_ips).await
    }

    async fn apply_changes(&mut self, changes: &RouteChanges) -> Result<(), BackendError> {
        let affected = changes.iter().filter(|(_, change)| {
            let routes = [&change.old, &change.new];
            routes.into_iter().flatten().any(|r| is_balanced_by_ipvs(r))
        });
        let services: Vec<(ServiceKey, Option<DesiredService>)> = affected
            .filter_map(|(frontend, change)| {
                let key = table::service_key(frontend)?;
                let route = change.new.as_ref().filter(|r| is_balanced_by_ipvs(r));
                Some((key, route.and_then(|r| self.desired_service(key, r))))
            })
            .collect();
        let current = self.read(services.iter().map(|(key, _)| *key)).await?;
        let routes = changes.values().filter_map(|change| change.new.as_deref());
        self.nftables.add_hairpin_masquerading(routes).await?;
        self.apply(services, &current).await?;
        self.nftables.apply_changes(changes).await
    }

    async fn set_load_balancer_ips(&mut self, ips: &BTreeSet<IpAddr>) -> Result<(), BackendError> {
        self.nftables.set_load_balancer_ips(ips).await
    }

    async fn rules_exist(&mut self) -> Result<bool, BackendError> {
        let services = self.ipvs.services().await;
        let services = services.map_err(ipvs_error("read the services of IPVS"))?;
        let keys: BTreeSet<ServiceKey> = services.iter().map(|s| s.service.key).collect();
        Ok(self.programmed.is_subset(&keys) && self.nftables.rules_exist().await?)
    }

    async fn is_cleared(&mut self) -> bool {
        match self.programmed.first() {
            Some(key) => matches!(self.ipvs.service(key).await, Ok(None)),
            None => false,
        }
    }

    fn is_draining(&self) -> bool {
        !self.draining_services.is_empty() || self.nftables.is_draining()
    }

    async fn drain(&mut self) -> Result<(), BackendError> {
        let services: Vec<_> = std::mem::take(&mut self.draining_services)
            .into_iter()
            .collect();
        let current = self.read(services.iter().map(|(key, _)| *key)).await?;
        self.apply(services, &current).await?;
        self.nftables.drain().await
    }
}

/// Removes the virtual services in the Service range, if the kernel supports IPVS.
///
/// # Errors
/// The kernel refused.
pub(crate) async fn cleanup(service_cidr: IpNet) -> Result<(), BackendError> {
    // Connecting would load the kernel module.
    if !std::path::Path::new("/proc/thread-self/net/ip_vs").exists() {
        return Ok(());
    }
    const ACTION: &str = "remove the services of IPVS";
    let ipvs = Ipvs::connect().await.map_err(ipvs_error(ACTION))?;
    let virtual_services = ipvs.services().await.map_err(ipvs_error(ACTION))?;
    let keys = virtual_services.iter().map(|entry| entry.service.key);
    let cluster_services = keys.filter(|key| is_cluster_service(key, service_cidr));
    let commands: Vec<IpvsCommand> = cluster_services.map(IpvsCommand::RemoveService).collect();
    let result = ipvs.run_all(&commands).await;
    result.map_err(|mut e| ipvs_error(ACTION)(e.failures.remove(0).error))
}

#[cfg(test)]
mod tests;
