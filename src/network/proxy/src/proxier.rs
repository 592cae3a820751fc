//! The sync loop of the service proxy: recomputes the routes of changed Services, and passes the
//! differences to the backend (IPVS or nftables). A route is the forwarding rule for one frontend,
//! which is an address and port of a Service. The loop also deletes stale UDP flows, updates health
//! check ports, and records Events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_api::core_v1::NodeAddressType;
use kontiki_api::well_known::ZONE_LABEL;
use kontiki_base::budget::NamespaceBudgets;
use kontiki_base::{Backoff, error_chain};
use kontiki_host::{HostNetwork, nft};
use kontiki_reconcile::sites;
use kontiki_reconcile::{EventRecorder, ObjectRef};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backend::BackendError;
use crate::change_tracker::ChangedServices;
use crate::cluster_state::ClusterState;
use crate::config::ProxyConfig;
use crate::conntrack_cleaner::ConntrackCleaner;
use crate::family_state::FamilyState;
use crate::metrics::ProxyMetrics;
use crate::plan::{
    self, HealthCheck, NodeTopology, RouteChanges, SCHEDULER_ANNOTATION, Scheduler, ServicePlan,
    SizedService,
};
use crate::proxy_health::ProxyHealth;
use crate::service_health::ServiceHealthServer;
use kontiki_config::ProxyMode;

use crate::service_name::ServiceName;
use crate::stale_flows;
use crate::views::ServiceView;

/// The Service whose endpoints are the masters.
const API_SERVICE: &str = "default/kubernetes";
/// How often to check that no other program has removed links, or single virtual services.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How often to check whether connections to removed endpoints have closed.
const DRAIN_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The conflicts that are reported for one Service.
const CONFLICT_EVENTS_MAX: usize = 8;

/// The state of the sync loop.
pub(crate) struct Proxier {
    /// The primary family comes first.
    pub(crate) families: Vec<FamilyState>,
    pub(crate) config: ProxyConfig,
    pub(crate) host: HostNetwork,

    pub(crate) state: ClusterState,
    pub(crate) budgets: NamespaceBudgets<Arc<ServiceName>>,
    pub(crate) health: ProxyHealth,
    pub(crate) service_health: ServiceHealthServer,
    pub(crate) metrics: ProxyMetrics,
    pub(crate) conntrack_cleaner: ConntrackCleaner,
    pub(crate) recorder: EventRecorder,
    pub(crate) synced: Arc<watch::Sender<bool>>,
    /// The load balancer addresses that the node serves, for the BGP sessions.
    pub(crate) announced_ips: watch::Sender<BTreeSet<IpAddr>>,
    /// The tables after the last full sync.
    pub(crate) written_tables: Vec<nft::WrittenTable>,
}

impl Proxier {
    pub(crate) async fn run(mut self) {
        self.state.services.wait_for_sync().await;
        self.state.slices.wait_for_sync().await;
        for f in &self.families {
            self.metrics.reset_no_local_endpoints_gauge(f.family());
        }
        for s in self.state.services.list() {
            // `None`: the change has no trigger time for the metric of the programming latency.
            self.state.changes.add(ServiceName::of(&s.metadata), None);
        }
        let changed = self.state.changes.take();
        self.update_plan(&changed).await;
        self.full_sync_with_retries().await;
        let (mut last_drain, mut last_check) = (Instant::now(), Instant::now());
        let mut last_sync = Instant::now();
        loop {
            let mut next = Instant::now() + nft::CHECK_INTERVAL;
            if self.is_draining() {
                next = next.min(last_drain + DRAIN_INTERVAL);
            }
            let changed = self.state.changes.changed();
            if tokio::time::timeout_at(next, changed).await.is_ok() {
                tokio::time::sleep_until(last_sync + self.config.sync_interval_min).await;
                self.partial_sync().await;
                last_sync = Instant::now();
            }
            if self.is_draining() && last_drain.elapsed() >= DRAIN_INTERVAL {
                self.drain().await;
                last_drain = Instant::now();
            }
            for f in &mut self.families {
                f.announce().await;
            }
            if last_check.elapsed() >= CHECK_INTERVAL || self.is_flushed().await {
                self.repair().await;
                last_check = Instant::now();
            }
        }
    }

    async fn is_flushed(&mut self) -> bool {
        for f in &mut self.families {
            if f.backend.is_cleared().await {
                return true;
            }
        }
        self.written_tables
            .iter()
            .any(|table| table.is_lost(&*self.host.nft))
    }

    fn is_draining(&self) -> bool {
        self.families.iter().any(|f| f.backend.is_draining())
    }

    async fn drain(&mut self) {
        let mut result = Ok(());
        for f in &mut self.families {
            result = result.and(f.backend.drain().await);
        }
        if let Err(e) = result {
            self.sync_failed(&e);
            self.full_sync_with_retries().await;
        }
    }

    /// Updates the plans for changed Services, and returns the changes of each family.
    async fn update_plan(&mut self, changed: &ChangedServices) -> Vec<RouteChanges> {
        let node = self.state.nodes.get("", &self.config.node_name);
        let is_excluded = node
            .as_ref()
            .is_some_and(|n| n.is_excluded_from_load_balancers());
        let zone = node
            .as_ref()
            .and_then(|n| n.metadata.labels.get(ZONE_LABEL).cloned());
        let masters = self.state.slices.of_service(API_SERVICE);
        let masters = masters.iter().flat_map(|slice| sites::masters(slice));
        let master_ips =
            masters.flat_map(|(_, master)| [Some(master.address), master.external_address]);
        let master_ips: Vec<IpAddr> = master_ips.flatten().collect();
        let translated_address = |family| {
            let node = node.as_ref()?;
            let external = node.address(NodeAddressType::ExternalIP, family);
            external.zip(node.address(NodeAddressType::InternalIP, family))
        };
        let topology = |family_state: &FamilyState| NodeTopology {
            node_name: self.config.node_name.clone(),
            zone: zone.clone(),
            is_excluded_from_load_balancers: is_excluded,
            master_ips: master_ips.clone(),
            translated_address: translated_address(family_state.family()),
            uses_bgp: self.config.uses_bgp(family_state.family()),
            service_cidr: family_state.service_range.cidr,
        };
        let topologies: Vec<NodeTopology> = self.families.iter().map(topology).collect();
        let mut changes = vec![RouteChanges::new(); self.families.len()];
        for (name, sized) in &self.services_within_budgets(changed) {
            let service = sized.as_ref().map(|(service, _)| service);
            let mut health_checks: Vec<HealthCheck> = Vec::new();
            for ((family_state, topology), changes) in
                self.families.iter_mut().zip(&topologies).zip(&mut changes)
            {
                let planned: ServicePlan = sized
                    .as_ref()
                    .map_or_default(|(s, sized)| plan::plan_service(s, &sized.slices, topology));
                health_checks.extend(planned.health_check);
                family_state
                    .load_balancer_ips
                    .set_service(name, planned.announced_ips);
                family_state.plan.set_routes(
                    name,
                    planned.created_unix_seconds,
                    planned.routes,
                    changes,
                );
            }
            // The families share the port, and a pod is an endpoint in both.
            let health_check = health_checks.iter().max_by_key(|c| c.local_ready_endpoints);
            if let Err(e) = self.service_health.sync_service(name, health_check).await
                && let Some(service) = &service
            {
                let (node, text) = (&self.config.node_name, error_chain(&e));
                let text = format!("node {node} does not answer health checks: {text}");
                self.record_warning(service, "FailedToStartServiceHealthcheck", text);
            }
            if let Some(service) = &service {
                self.warn_about_conflicts(service, name);
            }
        }
        for (family_state, changes) in self.families.iter().zip(&changes) {
            self.metrics
                .update_no_local_endpoints_gauge(family_state.family(), changes);
        }
        changes
    }

    /// The Services that have to be planned again: the changed ones, and those for which these take
    /// or leave room. `None` for one that is deleted or over its budget.
    fn services_within_budgets(
        &mut self,
        changed: &ChangedServices,
    ) -> BTreeMap<Arc<ServiceName>, Option<(Arc<ServiceView>, SizedService)>> {
        let read = |name: &Arc<ServiceName>| {
            let service = self.state.services.get(&name.namespace, &name.name);
            let key = name.to_string();
            let mut slices = self.state.slices.of_service(&key);
            if key == API_SERVICE {
                for slice in &mut slices {
                    *slice = Arc::new(sites::masters_seen_from(slice, &self.config.location));
                }
            }
            let sized = service.map(|s| (s.clone(), SizedService::new(&s, slices)));
            (name.clone(), sized)
        };
        let mut all: BTreeMap<_, _> = changed.keys().map(read).collect();
        for (name, sized) in &all {
            let charged = sized.as_ref().map(|(service, sized)| {
                let created = service.metadata.creation_timestamp.as_deref();
                (created.unwrap_or_default(), sized.size)
            });
            self.budgets.set(&name.namespace, name, charged);
        }
        all.extend(self.budgets.allocate().iter().map(read));
        for (name, entry) in &mut all {
            let Some((service, sized)) = entry else {
                continue;
            };
            if let Err(reason) = self.budgets.check(&name.namespace, name, sized.size) {
                self.record_warning(
                    service,
                    "TooLarge",
                    format!("it is not served: {reason}. Use fewer ports and addresses"),
                );
                *entry = None;
            } else if sized.is_truncated {
                let text = "only a part of its endpoints is used. Use fewer ports and addresses";
                self.record_warning(service, "TooLarge", text.into());
            }
        }
        all
    }

    /// Records Events for an IPVS scheduler (load balancing algorithm) that is not supported, and
    /// for addresses that another Service uses.
    fn warn_about_conflicts(&self, service: &ServiceView, name: &Arc<ServiceName>) {
        if let Some(scheduler) = service.metadata.annotations.get(SCHEDULER_ANNOTATION) {
            let mut backends = self.families.iter().map(|f| &f.backend);
            let reason = match Scheduler::parse(scheduler) {
                None => Some(format!(
                    "it is unknown; valid schedulers are {}",
                    Scheduler::names()
                )),
                Some(s) if backends.all(|b| b.supports_scheduler(s)) => None,
                Some(_) => {
                    let backend = self.families[0].backend.name();
                    Some(format!("the backend {backend} does not support it"))
                }
            };
            if let Some(reason) = reason {
                let text = format!(
                    "scheduler {scheduler:?} is not used: {reason}. The annotation {SCHEDULER_ANNOTATION} is ignored"
                );
                self.record_warning(service, "UnsupportedScheduler", text);
            }
        }
        for (frontend, owner) in self
            .families
            .iter()
            .flat_map(|f| f.plan.conflicts(name))
            .take(CONFLICT_EVENTS_MAX)
        {
            let text = format!("{frontend} belongs to the service {owner}, which claimed it first");
            self.record_warning(service, "AddressInUse", text);
        }
    }

    fn record_warning(&self, service: &ServiceView, reason: &str, text: String) {
        let object = ObjectRef::new(known::services(), &service.metadata);
        self.recorder.warning(object, reason, text);
    }

    /// Programs changed Services.
    async fn partial_sync(&mut self) {
        let started = Instant::now();
        let changed = self.state.changes.take();
        let changes = self.update_plan(&changed).await;
        let frontends: usize = changes.iter().map(RouteChanges::len).sum();
        if frontends > 0 {
            if let Err(e) = self.apply_changes(&changes).await {
                self.sync_failed(&e);
                return self.full_sync_with_retries().await;
            }
            let seconds = started.elapsed().as_secs_f64();
            self.metrics.partial_sync_seconds.observe(seconds);
            self.metrics.sync_seconds.observe(seconds);
            tracing::debug!(frontends, took = ?started.elapsed(), "services programmed");
        }
        self.sync_succeeded(changed);
        self.update_load_balancer_ips().await;
        for (f, changes) in self.families.iter().zip(&changes) {
            let flows = stale_flows::from_changes(f.family(), changes);
            self.metrics.stale_flows.inc_by(flows.len() as u64);
            self.conntrack_cleaner.delete(flows);
            for (service, master) in stale_flows::removed_masters(changes) {
                self.conntrack_cleaner
                    .reset_connections_to_master(service, master);
            }
        }
    }

    async fn apply_changes(&mut self, changes: &[RouteChanges]) -> Result<(), BackendError> {
        for (f, changes) in self.families.iter_mut().zip(changes) {
            if !changes.is_empty() {
                f.backend.apply_changes(changes).await?;
            }
        }
        Ok(())
    }

    /// Replaces the kernel state of each family. A failure in one family does not block the other.
    async fn replace_kernel_state(&mut self) -> Result<(), BackendError> {
        let mut result = Ok(());
        for f in &mut self.families {
            let ips = f.load_balancer_ips.desired();
            result = result.and(f.backend.replace(&f.plan, &ips).await);
        }
        self.written_tables = crate::nftables::written_tables(&*self.host.nft, &self.config);
        result
    }

    async fn is_intact(&mut self) -> Result<bool, BackendError> {
        if self.is_flushed().await {
            return Ok(false);
        }
        for f in &mut self.families {
            if !f.backend.rules_exist().await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Programs all Services, with retries.
    async fn full_sync_with_retries(&mut self) {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        loop {
            let started = Instant::now();
            let changed = self.state.changes.take();
            self.update_plan(&changed).await;
            match self.replace_kernel_state().await {
                Ok(()) => {
                    let seconds = started.elapsed().as_secs_f64();
                    self.metrics.full_sync_seconds.observe(seconds);
                    self.metrics.sync_seconds.observe(seconds);
                    let frontends: usize = self.families.iter().map(|f| f.plan.len()).sum();
                    tracing::info!(frontends, took = ?started.elapsed(), "all services programmed");
                    self.sync_succeeded(changed);
                    self.update_load_balancer_ips().await;
                    self.synced.send_replace(true);
                    return self.delete_leftover_flows().await;
                }
                Err(e) => {
                    self.sync_failed(&e);
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    fn sync_succeeded(&self, changed: ChangedServices) {
        let now = jiff::Timestamp::now();
        self.health.record_updated();
        self.metrics.set_last_sync_time(now);
        for triggered_at in changed.into_values().flatten() {
            let seconds = now.duration_since(triggered_at).as_secs_f64();
            self.metrics
                .network_programming_seconds
                .observe(seconds.max(0.0));
        }
    }

    fn sync_failed(&self, e: &BackendError) {
        self.synced.send_replace(false);
        self.health.record_pending_change();
        self.metrics.failures.inc();
        tracing::error!(
            error = error_chain(e),
            "services could not be programmed, programming all of them again"
        );
    }

    /// Restores rules and links that another program has removed, and retries health check ports
    /// that were in use.
    async fn repair(&mut self) {
        for service in self.service_health.failed_services() {
            self.state.changes.add(service.clone(), None);
        }
        match self.is_intact().await {
            Ok(true) => {}
            Ok(false) => {
                tracing::warn!(
                    "another program removed the service proxy's rules, programming them again"
                );
                self.full_sync_with_retries().await;
            }
            Err(e) => tracing::warn!(
                error = error_chain(&e),
                "the service proxy's rules cannot be checked"
            ),
        }
        for f in &self.families {
            f.ensure_service_interface().await;
        }
        self.update_load_balancer_ips().await;
    }

    async fn update_load_balancer_ips(&mut self) {
        let is_synced = *self.synced.borrow();
        for f in &mut self.families {
            f.update_load_balancer_ips(is_synced).await;
        }
        // The load balancer addresses that are currently assigned to this node; `desired()` has the
        // addresses that should be.
        let assigned = self
            .families
            .iter()
            .flat_map(|f| &f.load_balancer_ips.assigned);
        let assigned: BTreeSet<IpAddr> = assigned.copied().collect();
        if *self.announced_ips.borrow() != assigned {
            self.announced_ips.send_replace(assigned);
        }
    }

    /// Deletes UDP flows to endpoints that were removed while no proxy was running.
    async fn delete_leftover_flows(&self) {
        if self.config.mode == ProxyMode::None {
            return;
        }
        for f in &self.families {
            match self.host.conntrack.udp_flows(f.family()).await {
                Ok(mut flows) => {
                    // Requests may wait in a socket, and their answers need the translation.
                    let vips = &self.config.local_vips;
                    flows.retain(|flow| vips.iter().all(|vip| flow.address != Some(vip.ip)));
                    let flows = stale_flows::not_in_plan(flows, &f.plan, f.service_range.cidr);
                    self.conntrack_cleaner.delete(flows);
                }
                Err(e) => tracing::warn!(
                    error = error_chain(&e),
                    "UDP flows to removed endpoints are left to time out"
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ipvs_rs::IpvsCommand;
    use ipvs_rs::fake::Kernel;
    use kontiki_base::testing::Wait;
    use kontiki_base::{Clock, IpFamily, Metrics, SystemClock, Tasks};
    use kontiki_json::json;
    use kontiki_reconcile::Client;
    use kontiki_reconcile::fake::FakeApi;

    use super::*;
    use crate::config::ProxyFamily;
    use crate::selected_backend::SelectedBackend;

    /// A sync loop on a fake host. [`crate::Proxy::start`] would use the IPVS of the real kernel.
    async fn proxier_with(selected: &SelectedBackend, api: &FakeApi, tasks: &Tasks) -> Proxier {
        let (host, _) = HostNetwork::fake();
        let family = ProxyFamily::ipv4([192, 0, 2, 1].into());
        let config = ProxyConfig::new("n1", family.into());
        let mut family_state = FamilyState::new(&config, family, selected, &host);
        let prepared = family_state.program_rejects_and_local_vips().await;
        prepared.expect("works");
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let health = ProxyHealth::new(config.families.families(), clock.clone());
        let metrics = ProxyMetrics::new(&Metrics::default(), IpFamily::V4);
        let client = Client::new(api.api(), "test");
        Proxier {
            families: vec![family_state],
            state: ClusterState::watch(&config, &api.informers(tasks), tasks, &health, &metrics),
            budgets: NamespaceBudgets::new(plan::BUDGET),
            service_health: ServiceHealthServer::new(family.node_ip, tasks.clone(), health.clone()),
            conntrack_cleaner: ConntrackCleaner::start(tasks, host.conntrack.clone()),
            recorder: EventRecorder::start(tasks, client, "test", "n1", clock),
            synced: Arc::new(watch::Sender::new(false)),
            announced_ips: watch::Sender::default(),
            written_tables: Vec::new(),
            config,
            host,
            health,
            metrics,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cleared_virtual_services_are_restored_before_the_periodic_check() {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let service = json!({"metadata": {"name": "s", "namespace": "default"},
            "spec": {"type": "ClusterIP", "clusterIP": "10.96.0.20", "ports": [{"port": 80}]}});
        api.put(known::services(), service);
        let slice = json!({"metadata": {"name": "s", "namespace": "default", "labels": {"kubernetes.io/service-name": "s"}},
            "addressType": "IPv4", "ports": [{"name": "", "protocol": "TCP", "port": 80}],
            "endpoints": [{"addresses": ["10.244.1.1"], "conditions": {"ready": true}}]});
        api.put(known::endpointslices(), slice);
        let kernel = Kernel::default();
        let ipvs = kernel.connect().await.expect("it has IPVS");
        let selected = SelectedBackend::Ipvs(ipvs.clone());
        let proxier = proxier_with(&selected, &api, &tasks).await;
        tasks.spawn_until_cancelled("proxy", proxier.run());
        let wait = Wait::at_most(CHECK_INTERVAL / 3);
        let has_service = async || !ipvs.services().await.expect("works").is_empty();
        wait.until("the Service is programmed", has_service).await;
        ipvs.run(&IpvsCommand::Flush).await.expect("works");
        let has_service = async || !ipvs.services().await.expect("works").is_empty();
        wait.until("the Service is restored", has_service).await;
        tasks.stop().await;
    }
}
