//! The reconcile loop of the pod network. It watches Nodes, updates links, routes, nftables and the
//! CNI configuration, and annotates the local Node. An underlay is the host's link that carries the
//! traffic between nodes in one IP family.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use kontiki_api::catalogue::known;
use kontiki_base::{Backoff, DualStack, HasIpFamily, IpFamily, SystemClock, Tasks, error_chain};
use kontiki_host::{HostNetwork, WireGuard, WireGuardPrivateKey, WireGuardPublicKey, nft};
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::events::ObjectRef;
use kontiki_reconcile::sites::{self, Location};
use kontiki_reconcile::views::{EndpointSliceView, PeerNodeView};
use kontiki_reconcile::{
    Api, Client, EventRecorder, Informer, InformerEvent, NodeField, NodePatcher, PatchKind,
    Selection,
};
use tokio::sync::{Notify, watch};

use crate::cni::{self, CniConfig};
use crate::config::{NetworkConfig, NodeIpAndCidrs};
use crate::error::NetworkError;
use crate::flannel::{self, FLANNEL_LINKS, FlannelLease};
use crate::links::TunnelLink;
use crate::node_view::{self, NetworkNode};
use crate::plan::{self, ExclusionReason, LocalNode, NetworkPlan};
use crate::preflight::{check_no_foreign_routes, find_underlays, load_private_key};
use crate::routing_state::{
    self, KONTIKI_ROUTE_PROTOCOL, RoutingState, TUNNEL_PORT, VXLAN_LINK, WIREGUARD_LINK,
};
use crate::site_policy::SitePolicy;
use crate::underlay::Underlay;
use crate::{bridge_ports, links, masquerade, wireguard_key};

const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// Not every change by another program is noticed, so the state is also reconciled periodically.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const NOT_READY: NodeField = NodeField::Condition {
    kind: "PodNetworkNotReady",
    reason: kontiki_reconcile::COMPONENT_FAILED,
};
/// The condition of a Node whose site keeps it from other nodes or from masters.
pub const PARTITIONED_CONDITION: &str = "PodNetworkPartitioned";
const PARTITIONED: NodeField = NodeField::Condition {
    kind: PARTITIONED_CONDITION,
    reason: "NoPath",
};
const UNENCRYPTED: NodeField = NodeField::Condition {
    kind: sites::UNENCRYPTED_CONDITION,
    reason: "VxlanBetweenSites",
};

/// Whether the pod network is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkStatus {
    /// The network is not ready, for this reason.
    NotReady(String),
    /// The network is ready, with these pod ranges of the node.
    Ready(DualStack<IpNet>),
}

/// The running pod network.
#[derive(Clone, Debug)]
pub struct PodNetwork {
    status: watch::Receiver<NetworkStatus>,
}

impl PodNetwork {
    /// Validates the configuration, and starts to reconcile the network in the background.
    ///
    /// # Errors
    /// The configuration does not fit the machine; nothing was changed.
    pub async fn start(
        config: NetworkConfig,
        informers: &SharedInformerFactory,
        host: &HostNetwork,
        tasks: &Tasks,
    ) -> Result<PodNetwork, NetworkError> {
        cni::check_plugins(&config.cni_bin_dir, config.cni_plugins)?;
        find_underlays(&config, &*host.links).await?;
        for family in config.families {
            let routes = host.links.routes(family.family()).await?;
            // With existing routes of Kontiki the node may have running pods, so a later conflict
            // is no reason to refuse the start.
            if !routes.iter().any(|r| r.protocol == KONTIKI_ROUTE_PROTOCOL) {
                check_no_foreign_routes(family.cluster_cidr, &config.bridge, &routes)?;
            }
        }
        let private_key = load_private_key(&config, host).await?;

        let (nodes, changed) = (informers.peer_nodes(tasks), Arc::new(Notify::new()));
        let notify = changed.clone();
        nodes.add_event_handler(move |e| {
            if !matches!(e, InformerEvent::Updated { old, new } if node_view::has_same_network_fields(old, new))
            {
                notify.notify_one();
            }
        });

        // The masters' addresses are needed because packets to them never use the pod network: a
        // master that runs no pods is not part of it.

        let selection = Selection {
            namespace: "default".into(),
            field_selector: "metadata.name=kubernetes".into(),
            ..Selection::default()
        };
        let (masters, notify) = (informers.endpoint_slices(selection, tasks), changed.clone());
        masters.add_event_handler(move |_| notify.notify_one());
        let api = informers.api();
        let client = Client::new(api.clone(), "kontiki-network");
        let clock = Arc::new(SystemClock);
        let name = config.node_name.clone();
        let recorder = EventRecorder::start(tasks, client.clone(), "kontiki-network", name, clock);
        let partitioned = NodePatcher::start(PARTITIONED, api, &config.node_name, tasks);
        let unencrypted = NodePatcher::start(UNENCRYPTED, api, &config.node_name, tasks);
        let initial = NetworkStatus::NotReady("the node has no pod range yet".into());
        let (status, receiver) = watch::channel(initial);
        let (status, token, host) = (Arc::new(status), tasks.token().clone(), host.clone());
        tasks.spawn_restarting("pod-network", move || {
            let reconciler = PodNetworkReconciler {
                config: config.clone(),
                private_key: private_key.clone(),
                host: host.clone(),
                client: client.clone(),
                recorder: recorder.clone(),
                nodes: nodes.clone(),
                masters: masters.clone(),
                changed: changed.clone(),
                status: status.clone(),
                partitioned: partitioned.clone(),
                unencrypted: unencrypted.clone(),
                nft_commands: BTreeMap::new(),
                watched_links: None,
                bridge_index: None,
                excluded_nodes: BTreeMap::new(),
            };
            let token = token.clone();
            async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = reconciler.run() => {}
                }
            }
        });
        Ok(PodNetwork { status: receiver })
    }

    /// Gives the Node the condition `PodNetworkNotReady` while the network cannot be set up. The
    /// runtime does not report that as long as it has the configuration of an earlier run.
    pub fn report_failures(&self, node: &str, api: &Arc<dyn Api>, tasks: &Tasks) {
        let condition = NodePatcher::start(NOT_READY, api, node, tasks);
        let mut status = self.watch();
        tasks.spawn_until_cancelled("pod-network-condition", async move {
            while status.changed().await.is_ok() {
                condition.set(match &*status.borrow_and_update() {
                    NetworkStatus::NotReady(reason) => Some(reason.clone()),
                    NetworkStatus::Ready(_) => None,
                });
            }
            // The end of a task would count as a failure.
            std::future::pending::<()>().await;
        });
    }

    /// The current status.
    pub fn status(&self) -> NetworkStatus {
        self.status.borrow().clone()
    }

    /// Watches the status.
    pub fn watch(&self) -> watch::Receiver<NetworkStatus> {
        self.status.clone()
    }
}

/// Nodes whose pods cannot be reached, by name and family.
type ExcludedNodes = BTreeMap<(String, IpFamily), ExclusionReason>;

struct PodNetworkReconciler {
    config: NetworkConfig,
    /// The WireGuard key of the node; `None` in other modes.
    private_key: Option<WireGuardPrivateKey>,
    host: HostNetwork,
    client: Client,
    recorder: EventRecorder,
    nodes: Informer<PeerNodeView>,
    masters: Informer<EndpointSliceView>,
    changed: Arc<Notify>,
    status: Arc<watch::Sender<NetworkStatus>>,
    partitioned: NodePatcher,
    unencrypted: NodePatcher,
    /// The commands of the last update of each nftables table.
    nft_commands: BTreeMap<IpFamily, (String, nft::WrittenTable)>,
    /// The indexes of the bridge, the tunnel and the underlays; `None` while the network is not
    /// ready.
    watched_links: Option<Vec<u32>>,
    /// The index of the bridge to which the pods are known to be attached.
    bridge_index: Option<u32>,
    /// The nodes whose pods the last plan could not reach, to log only changes.
    excluded_nodes: ExcludedNodes,
}

impl PodNetworkReconciler {
    async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        while let Err(e) = self.add_unreachable_routes().await {
            self.set_status(NetworkStatus::NotReady(error_chain(&e)));
            tokio::time::sleep(backoff.next_delay()).await;
        }
        // With an incomplete list, routes to the missing nodes would be removed.
        self.nodes.wait_for_sync().await;
        self.masters.wait_for_sync().await;
        loop {
            let wait = match self.reconcile().await {
                Ok(is_complete) if is_complete => {
                    backoff.reset();
                    RESYNC_INTERVAL
                }
                Ok(_) => backoff.next_delay(),
                Err(e) => {
                    self.set_status(NetworkStatus::NotReady(error_chain(&e)));
                    backoff.next_delay()
                }
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.changed.notified() => {}
                () = self.wait_until_changed() => {}
            }
        }
    }

    /// Returns when another program has changed what the last successful reconciliation set up.
    async fn wait_until_changed(&self) {
        let Some(own_links) = &self.watched_links else {
            return std::future::pending().await;
        };
        let host = &self.host;
        loop {
            tokio::time::sleep(nft::CHECK_INTERVAL).await;
            if host.links.take_changes(own_links, KONTIKI_ROUTE_PROTOCOL)
                || self.nft_commands.iter().any(|(family, (_, table))| {
                    table.is_lost(&*host.nft) || links::has_lost_sysctl(&*host.sysctls, *family)
                })
                || !self.config.cni_conf_dir.join(cni::FILE_NAME).exists()
            {
                return;
            }
        }
    }

    fn set_status(&self, new: NetworkStatus) {
        let changed = self.status.send_if_modified(|old| {
            let changed = *old != new;
            old.clone_from(&new);
            changed
        });
        if !changed {
            return;
        }
        match new {
            NetworkStatus::Ready(range) => {
                tracing::info!(%range, bridge = self.config.bridge, mode = %self.config.mode, "the pod network is ready");
            }
            NetworkStatus::NotReady(reason) => {
                tracing::warn!(reason, "the pod network is not ready");
                let node = ObjectRef::node(&self.config.node_name);
                self.recorder.warning(node, "NetworkNotReady", reason);
            }
        }
    }

    /// Rejects packets to unknown pod addresses, before there is a list of nodes.
    async fn add_unreachable_routes(&self) -> Result<(), NetworkError> {
        let links = &self.host.links;
        for family in self.config.families {
            let routes = links.routes(family.family()).await?;
            check_no_foreign_routes(family.cluster_cidr, &self.config.bridge, &routes)?;
            links
                .ensure_route(&plan::unreachable_route(family.cluster_cidr))
                .await?;
        }
        Ok(())
    }

    /// Reconciles the network with the current nodes. Returns false if a part has to be retried.
    async fn reconcile(&mut self) -> Result<bool, NetworkError> {
        self.watched_links = None;
        let node = self.nodes.get("", &self.config.node_name);
        let Some(node) = node.filter(|n| !n.spec.pod_cidr.is_empty()) else {
            // A recreated Node has no range until controllers allocate one. Until then running pods
            // keep their network.
            return Ok(true);
        };
        let config = self.config.clone();
        let families = config.families.families();
        let primary = node.pod_range(families.primary());
        let primary = primary.ok_or_else(|| NetworkError::PodCidr(node.spec.pod_cidr.clone()))?;
        // The Node gets a range in an added address family only once the masters have that family.
        // Until then its pods have one address.
        let pod_cidr = DualStack::new(
            primary,
            families.secondary().and_then(|f| node.pod_range(f)),
        );
        let (mut underlays, mtu_bytes) = find_underlays(&config, &*self.host.links).await?;
        underlays.retain(|u| pod_cidr.has_family(u.address.family()));
        let published = node_view::site_policy(&node);
        let policy = SitePolicy::own(config.allows_unencrypted_sites, published);
        let serves_flannel = !self.has_running_flannel(&node).await?;
        let mut plans = Vec::new();
        for ((family, range), underlay) in config.families.into_iter().zip(pod_cidr).zip(&underlays)
        {
            plans.push((
                family,
                range,
                self.plan(family, range, underlay, mtu_bytes, policy, serves_flannel)
                    .await?,
            ));
        }
        let policy = self.report_unencrypted_peers(policy, plans.first().map(|(.., plan)| plan));

        let vxlan = plans.first().and_then(|(.., plan)| plan.vxlan.clone());
        let wireguard = self.private_key.clone().map(|private_key| WireGuard {
            name: WIREGUARD_LINK.to_owned(),
            private_key,
            port: TUNNEL_PORT,
            mtu_bytes,
        });
        let tunnel = vxlan
            .map(TunnelLink::Vxlan)
            .or(wireguard.map(TunnelLink::WireGuard));
        let public_key = links::set_up(
            &self.host,
            &config.bridge,
            tunnel.as_ref(),
            pod_cidr,
            &underlays,
        )
        .await?;
        let host_links = &*self.host.links;
        let restored =
            bridge_ports::restore(&config, host_links, pod_cidr, &mut self.bridge_index).await;
        if let Err(e) = &restored {
            tracing::warn!(error = error_chain(e), "running pods may have no network");
        }
        let mut flannel_links = Vec::new();
        let mut flannel_result = Ok(());
        for (family, range, plan) in &plans {
            if let Some(link) = &plan.flannel_link {
                // The pods of this node and those of Kontiki's other nodes do not depend on it.
                flannel_result =
                    flannel_result.and(links::set_up_flannel(&self.host, link, *range).await);
                flannel_links.push(flannel::link_name(family.family()));
            }
        }
        let leases = Vec::from_iter(plans.iter().filter_map(|(.., plan)| plan.flannel_lease));
        let mut watched = Vec::new();
        let names = [&*config.bridge, VXLAN_LINK, WIREGUARD_LINK].into_iter();
        let names = names.chain(flannel_links.iter().copied());
        for name in names
            .chain(underlays.iter().map(|underlay| &*underlay.link))
            .collect::<Vec<_>>()
        {
            watched.extend(host_links.link(name).await?.map(|link| link.index));
        }
        let (mut routing, mut excluded) = (RoutingState::default(), ExcludedNodes::new());
        for family in config.families {
            routing.add_route(plan::unreachable_route(family.cluster_cidr));
        }
        for (family, range, plan) in plans {
            // WireGuard authenticates its peers, which may be behind NAT.
            let peers = matches!(tunnel, Some(TunnelLink::Vxlan(_))).then(|| {
                let nodes = self.nodes.list();
                // With a cloud controller, the status may lack the external address.
                let external = |node: &PeerNodeView| {
                    let text = node
                        .metadata
                        .annotations
                        .get(sites::EXTERNAL_ADDRESS_ANNOTATION)?;
                    family.family().parse_in_family(text)
                };
                // Anyone on the way could send packets in the name of a node in another site.
                let is_in_other_site = |name| {
                    matches!(
                        plan.excluded_nodes.get(name),
                        Some(
                            ExclusionReason::Unencrypted { .. } | ExclusionReason::BehindNat { .. }
                        )
                    )
                };
                // flannel gives the packets of its pods the address of their node.
                let runs_flannel = |node: &PeerNodeView| {
                    let lease = node_view::flannel_lease(node, family.family());
                    serves_flannel && lease.is_some_and(|lease| lease.runs_flannel)
                };
                nodes
                    .iter()
                    .filter(|node| !is_in_other_site(&node.metadata.name) && !runs_flannel(node))
                    .flat_map(|node| node.addresses(family.family()).chain(external(node)))
                    .collect()
            });
            let commands = masquerade::commands(
                &family,
                &config.bridge,
                range,
                &plan.unencapsulated_node_ips,
                peers.as_ref(),
                &plan.flannel_senders,
            );
            // Without peers the table no longer guards the port of that link.
            if plan.flannel_link.is_none() {
                let link = flannel::link_name(family.family());
                self.host.links.remove_link(link).await?;
            }
            self.ensure_masquerade_table(family.family(), commands)
                .await?;
            routing.extend(plan.routing);
            let nodes = plan.excluded_nodes.into_iter();
            excluded.extend(nodes.map(|(node, reason)| ((node, family.family()), reason)));
        }
        let routed = routing_state::reconcile(&self.host, families, &routing).await;
        let connected = flannel_result.and(routed.map_err(NetworkError::from));
        let network = CniConfig {
            plugins: config.cni_plugins,
            service_cidrs: config.service_cidrs(),
            bridge: config.bridge,
            pod_cidr,
            mtu_bytes,
            ipam_dir: config.ipam_dir,
        };
        cni::write(&config.cni_conf_dir, &network)?;
        self.watched_links = Some(watched);
        self.set_status(NetworkStatus::Ready(pod_cidr));
        self.partitioned.set(self.partition(&excluded));
        self.log_excluded(excluded);
        if let Err(e) = &connected {
            tracing::warn!(error = error_chain(e), "not all nodes can be reached");
        }
        let leases = serves_flannel.then_some(&*leases);
        let annotated = self
            .annotate_node(&node, mtu_bytes, public_key, policy, leases)
            .await;
        Ok(connected.is_ok() && restored.is_ok() && annotated)
    }

    /// Whether flannel runs on this machine too, as when its DaemonSet is installed before
    /// `network.cni` changes. It then keeps its port and its annotations.
    async fn has_running_flannel(&self, node: &PeerNodeView) -> Result<bool, NetworkError> {
        let lease = node_view::flannel_lease(node, self.config.families.primary().family());
        Ok(match lease.and_then(|lease| lease.link_of_flannel()) {
            Some(link) => self.host.links.link(&link).await?.is_some(),
            None => false,
        })
    }

    /// Computes the plan of a family, without changes.
    async fn plan(
        &self,
        family: NodeIpAndCidrs,
        pod_cidr: IpNet,
        underlay: &Underlay,
        mtu_bytes: u32,
        site_policy: SitePolicy,
        serves_flannel: bool,
    ) -> Result<NetworkPlan, NetworkError> {
        let config = &self.config;
        let routes = self.host.links.routes(family.family()).await?;
        check_no_foreign_routes(family.cluster_cidr, &config.bridge, &routes)?;
        let (nodes, tunnel_family) = (self.nodes.list(), config.families.primary().family());
        let holds_external_address = match config.external_address {
            Some(ip) => self
                .host
                .links
                .addresses()
                .await?
                .iter()
                .any(|(_, net)| net.addr() == ip),
            None => false,
        };
        let nodes = nodes
            .iter()
            .filter_map(|n| node_view::network_node(n, family.family(), tunnel_family));
        let mut nodes: Vec<NetworkNode> = nodes.collect();
        if !serves_flannel {
            nodes.iter_mut().for_each(|node| node.flannel_lease = None);
        }
        let local = LocalNode {
            name: &config.node_name,
            pod_cidr,
            cluster_cidr: family.cluster_cidr,
            underlay,
            location: &config.location(),
            holds_external_address,
            masters: &self.master_locations(),
            mode: config.mode,
            site_policy,
            mtu_bytes,
        };
        plan::plan(&local, &nodes).map_err(|e| NetworkError::Refused(e.to_string()))
    }

    /// Gives the Node a condition while it uses VXLAN between sites without the setting for that.
    /// Returns the policy to publish.
    fn report_unencrypted_peers(
        &self,
        policy: SitePolicy,
        plan: Option<&NetworkPlan>,
    ) -> SitePolicy {
        let peer = plan.and_then(|plan| plan.unencrypted_peers.first());
        let peer = peer.filter(|_| policy == SitePolicy::Inherited);
        self.unencrypted.set(peer.map(|peer| format!(
            "packets to {peer} in another site are neither encrypted nor authenticated; set network.mode to wireguard in the ClusterConfig"
        )));
        match (policy, peer) {
            (SitePolicy::Inherited, None) => SitePolicy::Refused,
            _ => policy,
        }
    }

    fn master_locations(&self) -> Vec<Location> {
        let slices = self.masters.list();
        let masters = slices.iter().flat_map(|slice| sites::masters(slice));
        masters.map(|(_, location)| location).collect()
    }

    /// What this node cannot reach from its site, with the remedy.
    fn partition(&self, excluded: &ExcludedNodes) -> Option<String> {
        let mut nodes = excluded
            .iter()
            .filter(|(_, reason)| reason.is_caused_by_location());
        if let Some(((node, _), reason)) = nodes.next() {
            return Some(format!("the pods of {node} cannot be reached: {reason}"));
        }
        let mut masters = self.master_locations().into_iter();
        let master = masters.find(|m| m.address_from(&self.config.location()).is_none())?;
        Some(format!(
            "the master at {} is in another site and has no public address, so it cannot serve logs, exec or webhooks of this node's pods; set its node.externalIP",
            master.address
        ))
    }

    async fn ensure_masquerade_table(
        &mut self,
        family: IpFamily,
        commands: String,
    ) -> Result<(), NetworkError> {
        let (filter, written) = (&*self.host.nft, self.nft_commands.get(&family));
        if written.is_none_or(|(old, table)| *old != commands || table.is_lost(filter)) {
            filter.run(&commands).await?;
            let name = nft::family_name(family);
            let table =
                nft::WrittenTable::record(filter, name, masquerade::TABLE, masquerade::CHAIN);
            self.nft_commands.insert(family, (commands, table));
        }
        Ok(())
    }

    fn log_excluded(&mut self, excluded: ExcludedNodes) {
        for (key @ (node, family), reason) in &excluded {
            // New nodes have neither address nor key for a moment.
            let is_new_node = matches!(
                reason,
                ExclusionReason::NoAddress | ExclusionReason::NoWireGuardKey
            );
            if self.excluded_nodes.get(key) != Some(reason) && !is_new_node {
                tracing::warn!(node, %family, %reason, "the pods of a node cannot be reached");
            }
        }
        self.excluded_nodes = excluded;
    }

    /// Publishes location, mode, MTU, public key and leases of this node. Returns false on failure.
    async fn annotate_node(
        &self,
        node: &PeerNodeView,
        mtu_bytes: u32,
        key: Option<WireGuardPublicKey>,
        site_policy: SitePolicy,
        flannel_leases: Option<&[FlannelLease]>,
    ) -> bool {
        let Some(patch) = node_view::annotation_patch(
            node,
            &self.config.location(),
            self.config.mode,
            mtu_bytes,
            key,
            site_policy,
            flannel_leases,
        ) else {
            return true;
        };
        let name = ("", &*self.config.node_name);
        let response = self
            .client
            .patch(known::nodes(), name, "", PatchKind::Merge, &patch)
            .await;
        match &response {
            Ok(response) => self.nodes.cache_write_response(response),
            Err(e) => tracing::warn!(error = error_chain(e), "the Node cannot be annotated"),
        }
        response.is_ok()
    }
}

/// Removes the pod network from this machine. All pods must have been removed.
///
/// # Errors
/// Files, links, routes or the nftables table cannot be removed; all removals are tried.
pub async fn cleanup(config: &NetworkConfig, host: &HostNetwork) -> Result<(), NetworkError> {
    let files = cni::remove(&config.cni_conf_dir, &config.ipam_dir);
    let mut entries = Ok(());
    let mut tables = Ok(());
    for family in config.families.families() {
        let nothing = RoutingState::default();
        entries = entries.and(routing_state::reconcile(host, family.into(), &nothing).await);
        let table = nft::qualified_table_name(family, masquerade::TABLE);
        tables = tables.and(host.nft.delete_tables(&[&table]).await);
    }
    let [v4, v6] = IpFamily::ALL.map(|f| nft::qualified_table_name(f, cni::HOST_PORTS_TABLE));
    tables = tables.and(host.nft.delete_tables(&[&v4, &v6]).await);
    // A kernel without bridge tables refuses this.
    drop(host.nft.delete_tables(&[crate::source_filter::TABLE]).await);
    let mut vxlan = host.links.remove_link(VXLAN_LINK).await;
    for link in FLANNEL_LINKS {
        vxlan = vxlan.and(host.links.remove_link(link).await);
    }
    let wireguard = host.links.remove_link(WIREGUARD_LINK).await;
    let key = wireguard_key::remove(&config.wireguard_key_file);
    let bridge = host.links.remove_link(&config.bridge).await;
    tables?;
    entries.and(vxlan).and(wireguard).and(bridge)?;
    key.map_err(|e| NetworkError::WireGuardKey(config.wireguard_key_file.clone(), e))?;
    Ok(files?)
}
