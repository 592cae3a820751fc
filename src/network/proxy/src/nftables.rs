//! The nftables backend of the service proxy, which writes the table `ip kontiki-proxy` or
//! `ip6 kontiki-proxy`.
//!
//! NAT hooks look up the frontend of a packet (its destination address, protocol and port) in a
//! map, which yields the chain that chooses an endpoint number; another map yields the endpoint.
//! Cluster IPs with few endpoints are only in a set, and share one chain. Services are thus
//! elements of sets and maps instead of rules. Only frontends with session affinity have their own
//! chains. A packet that still has a Service address in the filter hooks was not translated, and is
//! rejected.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::nft::elements::{Element, ElementField, ElementValue};
use kontiki_host::{Nft, NftError, TableObjectNames, nft};

use crate::backend::{BackendError, ProxyBackend};
use crate::config::ProxyConfig;
use crate::plan::{
    PacketTarget, PlannedEndpoint, ProxyPlan, RouteChanges, Scheduler, ServiceRoute,
};
use crate::service_interface::LocalVip;

mod affinity;
mod cloud_metadata;
mod elements;
mod endpoint_chain;
mod script;
mod static_rules;

use affinity::AffinityRules;
use elements::FrontendElements;
use endpoint_chain::EndpointChain;
use script::{NftScript, TableUpdate};

/// The name of the table.
const TABLE_NAME: &str = "kontiki-proxy";
const READ_TABLE: &str = "read the table of the service proxy";

/// Records the tables right after they were written.
pub(crate) fn written_tables(nft: &dyn Nft, config: &ProxyConfig) -> Vec<nft::WrittenTable> {
    let mut chains = Vec::new();
    for family in config.families.families() {
        chains.push((nft::family_name(family), TABLE_NAME, "filter-forward"));
        if family == IpFamily::V4 {
            chains.push(("arp", TABLE_NAME, "input"));
        }
    }
    if !config.allows_metadata_access {
        chains.push(("inet", "kontiki-metadata", "forward"));
    }
    let record = |(family, table, chain)| nft::WrittenTable::record(nft, family, table, chain);
    chains.into_iter().map(record).collect()
}

/// Whether the table is that of an agent in the mode `ipvs`.
pub(crate) async fn has_ipvs_layout(nft: &dyn Nft, family: IpFamily) -> bool {
    let found = nft.has_chain(
        nft::family_name(family),
        TABLE_NAME,
        static_rules::IPVS_CHAIN,
    );
    found.await.unwrap_or(false)
}

/// The configuration of the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NftablesConfig {
    /// The Service range of the cluster. It determines the address family of the table.
    pub service_cidr: IpNet,
    /// The pod range of the cluster, if it is known.
    pub cluster_cidr: Option<IpNet>,
    /// The node's address. It stands in for the loopback address while packets are routed.
    pub node_ip: IpAddr,
    /// Service addresses that the node itself listens on.
    pub local_vips: Vec<LocalVip>,
    /// TCP ports of the node's components. Services cannot use them on addresses of the node.
    pub host_ports: Vec<u16>,
    /// Whether pods may connect to the cloud's metadata service.
    pub allows_cloud_metadata: bool,
    /// Whether IPVS balances connections to cluster IPs. The table then only rejects, masquerades,
    /// and balances the other frontends.
    pub ipvs_balances_cluster_ips: bool,
    /// Whether another proxy serves the Services.
    pub has_other_proxy: bool,
}

impl NftablesConfig {
    fn family(&self) -> IpFamily {
        self.service_cidr.family()
    }

    /// The family in the syntax of nft: `ip` or `ip6`.
    fn nft_family(&self) -> &'static str {
        nft::family_name(self.family())
    }

    /// The route that the table implements. With a scheduler that only IPVS supports, it forwards
    /// packets to the cluster IP.
    fn effective_route<'a>(&self, route: &'a ServiceRoute) -> Cow<'a, ServiceRoute> {
        let Some(address) = route
            .cluster_address_for_scheduler
            .filter(|_| self.ipvs_balances_cluster_ips)
        else {
            return Cow::Borrowed(route);
        };
        let endpoint = PlannedEndpoint {
            ip: address.ip(),
            port: address.port(),
            local: false,
        };
        Cow::Owned(ServiceRoute {
            target: PacketTarget::Endpoints([endpoint].into()),
            affinity_seconds: None,
            scheduler: Scheduler::Default,
            ..route.clone()
        })
    }

    /// Whether IPVS balances the connections of this route.
    fn uses_ipvs(&self, route: &ServiceRoute) -> bool {
        self.ipvs_balances_cluster_ips && is_balanced_by_ipvs(route)
    }
}

/// Whether the IPVS backend balances the connections of this route itself. Session affinity without
/// a scheduler is left to nftables, because IPVS keeps the affinity for minutes after its timeout.
pub(crate) fn is_balanced_by_ipvs(route: &ServiceRoute) -> bool {
    let has_affinity = route.affinity_seconds.is_some() && route.scheduler == Scheduler::Default;
    route.is_cluster_ip_in_service_cidr
        && !has_affinity
        && matches!(route.target, PacketTarget::Endpoints(_))
}

/// The nftables backend.
pub struct NftablesBackend {
    config: NftablesConfig,
    nft: Arc<dyn Nft>,
    /// The number of frontends that use each chain. Unused chains are removed when others are
    /// added.
    endpoint_chains: BTreeMap<EndpointChain, usize>,
    /// The load balancer addresses that are assigned to the node.
    load_balancer_ips: BTreeSet<IpAddr>,
    /// The addresses with hairpin masquerading, and the number of frontends that use each as a
    /// local endpoint. Unused addresses stay for a whole interval between two drains: a packet that
    /// was translated to one may not have reached postrouting yet, and without masquerading its
    /// connection would hang.
    local_endpoints: HashMap<IpAddr, usize>,
    /// The local endpoints that have been unused since the last drain.
    expiring_local_endpoints: BTreeSet<IpAddr>,
}

impl std::fmt::Debug for NftablesBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NftablesBackend").finish_non_exhaustive()
    }
}

impl NftablesBackend {
    /// Creates the backend. It does not change the kernel yet.
    pub fn new(config: NftablesConfig, nft: Arc<dyn Nft>) -> NftablesBackend {
        NftablesBackend {
            config,
            nft,
            endpoint_chains: BTreeMap::new(),
            load_balancer_ips: BTreeSet::new(),
            local_endpoints: HashMap::new(),
            expiring_local_endpoints: BTreeSet::new(),
        }
    }

    async fn run(&self, action: &'static str, script: &NftScript) -> Result<(), BackendError> {
        if script.text.is_empty() {
            return Ok(());
        }
        self.nft.run(&script.text).await.map_err(nft_error(action))
    }

    async fn change_elements(
        &self,
        action: &'static str,
        deleted: &[Element],
        added: &[Element],
    ) -> Result<(), BackendError> {
        if deleted.is_empty() && added.is_empty() {
            return Ok(());
        }
        let family = self.config.family();
        let changed = self.nft.change_elements(family, TABLE_NAME, deleted, added);
        changed.await.map_err(nft_error(action))
    }

    /// The hairpin elements of the local endpoints of a route that no programmed route has yet.
    fn missing_hairpin_elements(&self, route: &ServiceRoute) -> impl Iterator<Item = Element> {
        let ips = local_endpoint_ips(route).into_iter();
        ips.filter(|ip| !self.local_endpoints.contains_key(ip))
            .map(hairpin_element)
    }

    /// Adds hairpin masquerading for the local endpoints of these routes. The IPVS backend calls
    /// this before it programs them, because the kernel decides about masquerading at the first
    /// packet of a connection.
    pub(crate) async fn add_hairpin_masquerading(
        &self,
        routes: impl Iterator<Item = &ServiceRoute>,
    ) -> Result<(), BackendError> {
        let new: BTreeSet<Element> = routes
            .flat_map(|r| self.missing_hairpin_elements(r))
            .collect();
        let new = Vec::from_iter(new);
        self.change_elements("add hairpin masquerading", &[], &new)
            .await
    }

    /// Updates the counts for an added or removed route.
    fn update_reference_counts(
        &mut self,
        elements: &FrontendElements,
        route: &ServiceRoute,
        is_added: bool,
    ) {
        let step = |count: &mut usize| *count = if is_added { *count + 1 } else { *count - 1 };
        for endpoint_chain in &elements.endpoint_chains {
            step(self.endpoint_chains.entry(*endpoint_chain).or_default());
        }
        for ip in local_endpoint_ips(route) {
            step(self.local_endpoints.entry(ip).or_default());
            self.expiring_local_endpoints.remove(&ip);
        }
    }

    /// Computes the update for changes, and updates the counts.
    fn plan_update(&mut self, changes: &RouteChanges) -> TableUpdate {
        let mut update = TableUpdate::new(self.config.family());
        let existing: BTreeSet<EndpointChain> = self.endpoint_chains.keys().copied().collect();
        let (mut delete, mut add) = (BTreeSet::new(), BTreeSet::new());
        for (frontend, change) in changes {
            let mut old_and_new = [FrontendElements::default(), FrontendElements::default()];
            let mut affinity = [AffinityRules::default(), AffinityRules::default()];
            // The old route is removed, and the new one is added.
            let routes = [(&change.old, false), (&change.new, true)];
            for (i, (route, is_added)) in routes.into_iter().enumerate() {
                let Some(route) = route else { continue };
                add.extend(self.missing_hairpin_elements(route));
                old_and_new[i] = elements::frontend_elements(&self.config, frontend, route);
                affinity[i] = affinity::rules(&self.config, frontend, route);
                self.update_reference_counts(&old_and_new[i], route, is_added);
            }
            let [old, new] = old_and_new.map(|e| e.all);
            delete.extend(old.difference(&new).cloned());
            add.extend(new.difference(&old).cloned());
            let [old, new] = affinity;
            change_affinity(&old, &new, &mut update);
        }
        (update.deleted_elements, update.added_elements) =
            (delete.into_iter().collect(), add.into_iter().collect());
        self.change_endpoint_chains(&existing, &mut update);
        update
    }

    /// Adds missing endpoint chains, and removes unused chains in the same update.
    fn change_endpoint_chains(
        &mut self,
        existing: &BTreeSet<EndpointChain>,
        update: &mut TableUpdate,
    ) {
        let all = self.endpoint_chains.keys();
        let missing: Vec<&EndpointChain> = all.filter(|c| !existing.contains(*c)).collect();
        if missing.is_empty() {
            return;
        }
        for endpoint_chain in missing {
            add_endpoint_chain(&self.config, *endpoint_chain, &mut update.before_elements);
        }
        for (unused, _) in self.endpoint_chains.iter().filter(|(_, n)| **n == 0) {
            let name = unused.to_string();
            for verb in ["flush", "delete"] {
                update.after_elements.push_command(verb, "chain", &name);
            }
        }
        self.endpoint_chains.retain(|_, n| *n > 0);
    }

    /// The names of chains and sets in the table; `None` if the table does not exist or has another
    /// layout. It is then created in the same transaction that fills it.
    async fn existing_object_names(&self) -> Result<Option<TableObjectNames>, BackendError> {
        let names = self
            .nft
            .object_names(self.config.nft_family(), TABLE_NAME)
            .await
            .map_err(nft_error(READ_TABLE))?;
        let layout = static_rules::layout_version_chain(&self.config);
        Ok(names.filter(|n| n.chains.contains(layout)))
    }

    /// The transaction that replaces the content of the table with this plan.
    fn replacement_script(
        &mut self,
        plan: &ProxyPlan,
        existing: Option<&TableObjectNames>,
    ) -> NftScript {
        let mut out = NftScript::new(self.config.family());
        static_rules::write(&self.config, existing.is_none(), &mut out);
        for set in static_rules::element_sets(&self.config) {
            out.push_command("flush", set.kind, set.name);
        }
        let static_names = static_rules::static_object_names(&self.config);
        let is_dynamic = |n: &&String| !static_names.contains(n.as_str());
        let old_chains: Vec<&String> = existing
            .iter()
            .flat_map(|n| &n.chains)
            .filter(is_dynamic)
            .collect();
        for name in &old_chains {
            out.push_command("flush", "chain", name);
        }

        self.endpoint_chains.clear();
        self.local_endpoints.values_mut().for_each(|n| *n = 0);
        self.expiring_local_endpoints.clear();
        let mut all_elements = Vec::new();
        let mut affinity = AffinityRules::default();
        for (frontend, route) in plan.routes() {
            let elements = elements::frontend_elements(&self.config, frontend, route);
            self.update_reference_counts(&elements, route, true);
            all_elements.extend(elements.all);
            let rules = affinity::rules(&self.config, frontend, route);
            affinity.chains.extend(rules.chains);
            affinity.sets.extend(rules.sets);
        }
        all_elements.extend(self.local_endpoints.keys().copied().map(hairpin_element));
        all_elements.extend(self.load_balancer_ips.iter().map(load_balancer_ip_element));
        all_elements.sort_unstable();
        let mut names: BTreeSet<String> = affinity.chains.keys().cloned().collect();
        for endpoint_chain in self.endpoint_chains.keys() {
            names.insert(endpoint_chain.to_string());
            add_endpoint_chain(&self.config, *endpoint_chain, &mut out);
        }
        add_affinity(&affinity, &mut out);
        out.add_elements(&all_elements);

        for name in old_chains.iter().filter(|n| !names.contains(**n)) {
            out.push_command("delete", "chain", name);
        }
        // Sets that are still used keep their elements, which record the session affinity of
        // clients.
        let old_sets = existing.iter().flat_map(|n| &n.sets).filter(is_dynamic);
        for name in old_sets.filter(|n| !affinity.sets.contains_key(*n)) {
            out.push_command("delete", "set", name);
        }
        out
    }
}

fn nft_error(action: &'static str) -> impl Fn(NftError) -> BackendError {
    move |source| BackendError::Nft { action, source }
}

/// The addresses of the local endpoints of a route.
fn local_endpoint_ips(route: &ServiceRoute) -> BTreeSet<IpAddr> {
    let local = route.endpoints().filter(|e| e.local);
    local.map(|e| e.ip).collect()
}

fn hairpin_element(ip: IpAddr) -> Element {
    Element {
        set: static_rules::HAIRPIN.into(),
        key: vec![ElementField::Ip(ip), ElementField::Ip(ip)],
        value: ElementValue::None,
    }
}

fn load_balancer_ip_element(ip: &IpAddr) -> Element {
    Element {
        set: static_rules::ASSIGNED_LB_IPS.into(),
        key: vec![ElementField::Ip(*ip)],
        value: ElementValue::None,
    }
}

fn add_endpoint_chain(config: &NftablesConfig, endpoint_chain: EndpointChain, out: &mut NftScript) {
    let name = endpoint_chain.to_string();
    out.push_command("add", "chain", &name);
    out.add_rules(&name, &endpoint_chain.rules(config));
}

fn add_affinity(new: &AffinityRules, out: &mut NftScript) {
    for (name, declaration) in &new.sets {
        out.push_command("add", "set", &format!("{name} {declaration}"));
    }
    for name in new.chains.keys() {
        out.push_command("add", "chain", name);
    }
    for (name, rules) in &new.chains {
        out.add_rules(name, rules);
    }
}

/// Adds the differences of the affinity rules of a frontend.
fn change_affinity(old: &AffinityRules, new: &AffinityRules, update: &mut TableUpdate) {
    let AffinityRules {
        mut chains,
        mut sets,
    } = new.clone();
    chains.retain(|name, rules| old.chains.get(name) != Some(&*rules));
    sets.retain(|name, _| !old.sets.contains_key(name));
    for name in chains.keys().filter(|n| old.chains.contains_key(*n)) {
        update.before_elements.push_command("flush", "chain", name);
    }
    add_affinity(&AffinityRules { chains, sets }, &mut update.before_elements);
    let removed = old.chains.keys().filter(|n| !new.chains.contains_key(*n));
    let removed: Vec<&String> = removed.collect();
    for verb in ["flush", "delete"] {
        for name in &removed {
            update.after_elements.push_command(verb, "chain", name);
        }
    }
    for name in old.sets.keys().filter(|n| !new.sets.contains_key(*n)) {
        update.after_elements.push_command("delete", "set", name);
    }
}

#[async_trait]
impl ProxyBackend for NftablesBackend {
    fn name(&self) -> &'static str {
        "nftables"
    }

    fn supports_scheduler(&self, scheduler: Scheduler) -> bool {
        endpoint_chain::supports(scheduler)
    }

    async fn prepare(&mut self) -> Result<(), BackendError> {
        let exists = self.rules_exist().await?;
        let mut script = NftScript::new(self.config.family());
        static_rules::write(&self.config, !exists, &mut script);
        self.run("put the service proxy's base rules in place", &script)
            .await
    }

    async fn replace(
        &mut self,
        plan: &ProxyPlan,
        load_balancer_ips: &BTreeSet<IpAddr>,
    ) -> Result<(), BackendError> {
        self.load_balancer_ips.clone_from(load_balancer_ips);
        let existing = self.existing_object_names().await?;
        let script = self.replacement_script(plan, existing.as_ref());
        self.run("program all services", &script).await
    }

    async fn apply_changes(&mut self, changes: &RouteChanges) -> Result<(), BackendError> {
        const ACTION: &str = "program the changed services";
        let update = self.plan_update(changes);
        self.run(ACTION, &update.before_elements).await?;
        self.change_elements(ACTION, &update.deleted_elements, &update.added_elements)
            .await?;
        self.run(ACTION, &update.after_elements).await
    }

    async fn set_load_balancer_ips(&mut self, ips: &BTreeSet<IpAddr>) -> Result<(), BackendError> {
        const ACTION: &str = "update the addresses of load balancers";
        let old = &self.load_balancer_ips;
        let removed: Vec<Element> = old.difference(ips).map(load_balancer_ip_element).collect();
        let added: Vec<Element> = ips.difference(old).map(load_balancer_ip_element).collect();
        self.change_elements(ACTION, &removed, &added).await?;
        self.load_balancer_ips.clone_from(ips);
        Ok(())
    }

    async fn rules_exist(&mut self) -> Result<bool, BackendError> {
        let layout = static_rules::layout_version_chain(&self.config);
        let found = self
            .nft
            .has_chain(self.config.nft_family(), TABLE_NAME, layout)
            .await;
        found.map_err(nft_error(READ_TABLE))
    }

    fn is_draining(&self) -> bool {
        self.local_endpoints.values().any(|n| *n == 0)
    }

    async fn drain(&mut self) -> Result<(), BackendError> {
        let expired = std::mem::take(&mut self.expiring_local_endpoints);
        self.local_endpoints.retain(|ip, _| !expired.contains(ip));
        let unused = self.local_endpoints.iter().filter(|(_, n)| **n == 0);
        self.expiring_local_endpoints = unused.map(|(ip, _)| *ip).collect();
        let removed: Vec<Element> = expired.into_iter().map(hairpin_element).collect();
        self.change_elements("remove hairpin masquerading", &removed, &[])
            .await
    }
}

/// Removes the tables of the service proxy.
///
/// # Errors
/// nftables failed.
pub async fn cleanup(nft: &dyn Nft) -> Result<(), BackendError> {
    let [v4, v6] = IpFamily::ALL.map(|family| nft::qualified_table_name(family, TABLE_NAME));
    let (arp, metadata) = (static_rules::ARP_SUPPRESSION_TABLE, cloud_metadata::TABLE);
    let result = nft.delete_tables(&[&v4, &v6, arp, metadata]).await;
    result.map_err(nft_error("remove the table of the service proxy"))
}

#[cfg(test)]
mod tests;
