//! Computes the routes of one Service from its spec and EndpointSlices: one route per frontend,
//! which is an address and port that clients connect to. No I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_api::core_v1::{
    LoadBalancerIPMode, ServiceAffinity, ServiceExternalTrafficPolicy,
    ServiceInternalTrafficPolicy, ServiceType,
};
use kontiki_api::reserved_ports;
use kontiki_api::well_known::{
    ANNOUNCED_BY_ANNOTATION, GATEWAY_SERVICE_LABEL, LOAD_BALANCER_CLASS,
};
use kontiki_base::{HasIpFamily, IpFamily};

use super::endpoints::{CategorizedEndpoints, TrafficPolicy};
use super::{
    Frontend, Masquerade, NodeTopology, PacketTarget, Protocol, SCHEDULER_ANNOTATION, Scheduler,
    ServiceName, ServiceRoute,
};
use crate::views::{EndpointSliceView, PROXY_NAME, PROXY_NAME_LABEL, ServicePort, ServiceView};

/// The default of `clientIP.timeoutSeconds` in the API.
const AFFINITY_SECONDS_DEFAULT: u32 = 10_800;

/// The health check for load balancers of a Service with `externalTrafficPolicy: Local`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    /// The `healthCheckNodePort`.
    pub port: u16,
    /// The number of ready endpoints on this node.
    pub local_ready_endpoints: usize,
}

/// The plan for a single Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicePlan {
    /// The creation time in Unix seconds. The oldest Service gets a frontend that several claim.
    pub created_unix_seconds: i64,
    /// The route of each frontend.
    pub routes: Vec<(Frontend, Arc<ServiceRoute>)>,
    /// The load balancer addresses of the Service that this node announces.
    pub announced_ips: Vec<IpAddr>,
    /// The health check for load balancers, if any.
    pub health_check: Option<HealthCheck>,
}

/// Plans a Service. The plan is empty if the Service belongs to another proxy, or has no cluster IP
/// in the family.
pub fn plan_service(
    service: &ServiceView,
    slices: &[Arc<EndpointSliceView>],
    node: &NodeTopology,
) -> ServicePlan {
    let spec = &service.spec;
    let has_other_proxy = service
        .metadata
        .labels
        .get(PROXY_NAME_LABEL)
        .is_some_and(|name| name != PROXY_NAME);
    let family = node.service_cidr.family();
    let cluster_ips = usable_addresses(family, service.cluster_ips());
    if has_other_proxy || service.is_external_name() || cluster_ips.is_empty() {
        return ServicePlan::default();
    }
    let name = Arc::new(ServiceName::of(&service.metadata));
    let created = service.metadata.creation_timestamp.as_deref();
    let created: Option<jiff::Timestamp> = created.and_then(|t| t.parse().ok());
    let mut out = ServicePlan {
        created_unix_seconds: created.map_or(0, jiff::Timestamp::as_second),
        ..ServicePlan::default()
    };
    let mut local_ready_count = 0;
    for port in &spec.ports {
        let Some(protocol) = Protocol::parse(port.protocol.as_str()).filter(|_| port.port > 0)
        else {
            continue;
        };
        let endpoints = CategorizedEndpoints::new(slices, port, protocol, node);
        local_ready_count = local_ready_count.max(endpoints.local_ready_count);
        let routes = PortRoutes {
            family,
            service,
            name: &name,
            port,
            protocol,
            endpoints: &endpoints,
            node,
        };
        // Only the first Service range is local on all nodes, as IPVS requires. Cluster IPs of
        // other ServiceCIDRs are treated like external IPs.
        let (in_range, others): (Vec<_>, Vec<_>) = cluster_ips
            .iter()
            .copied()
            .partition(|ip| node.service_cidr.contains(ip));
        // The second argument is `is_in_range`.
        routes.add_cluster_ip_routes(&in_range, true, &mut out.routes);
        routes.add_cluster_ip_routes(&others, false, &mut out.routes);
        routes.add_external_routes(&in_range, &mut out.routes);
    }
    // The built-in load balancer controller sets `ANNOUNCED_BY_ANNOTATION` to the node that
    // announces an address of its pool. Users can set the annotation too, on Services of other load
    // balancers.
    let class = spec.load_balancer_class.as_deref();
    let is_built_in = class.is_none_or(|class| class == LOAD_BALANCER_CLASS);
    let is_announced = match service.metadata.annotations.get(ANNOUNCED_BY_ANNOTATION) {
        Some(_) if node.uses_bgp => {
            // With BGP, every node that can serve an address announces it.
            !node.is_excluded_from_load_balancers
                && (spec.external_traffic_policy != ServiceExternalTrafficPolicy::Local
                    || local_ready_count > 0)
        }
        announcer => announcer == Some(&node.node_name),
    };
    if is_built_in && is_announced {
        out.announced_ips = load_balancer_ips(family, service);
    }
    let has_health_check = spec.kind == ServiceType::LoadBalancer
        && spec.external_traffic_policy == ServiceExternalTrafficPolicy::Local;
    out.health_check =
        (has_health_check && spec.health_check_node_port > 0).then_some(HealthCheck {
            port: spec.health_check_node_port,
            local_ready_endpoints: local_ready_count,
        });
    out
}

/// Creates the routes of a Service port.
struct PortRoutes<'a> {
    family: IpFamily,
    service: &'a ServiceView,
    name: &'a Arc<ServiceName>,
    port: &'a ServicePort,
    protocol: Protocol,
    endpoints: &'a CategorizedEndpoints,
    node: &'a NodeTopology,
}

impl PortRoutes<'_> {
    fn frontend(&self, address: Option<IpAddr>, port: u16) -> Frontend {
        Frontend {
            address,
            protocol: self.protocol,
            port,
        }
    }

    /// The routes of the cluster IPs.
    fn add_cluster_ip_routes(
        &self,
        ips: &[IpAddr],
        is_in_range: bool,
        out: &mut Vec<(Frontend, Arc<ServiceRoute>)>,
    ) {
        let policy = match self.service.spec.internal_traffic_policy.variant() {
            Some(ServiceInternalTrafficPolicy::Local) => TrafficPolicy::Local,
            _ => TrafficPolicy::Cluster,
        };
        let route = Arc::new(ServiceRoute {
            is_cluster_ip_in_service_cidr: is_in_range,
            ..self.route(policy, Masquerade::NonPodClients)
        });
        let frontends = ips
            .iter()
            .map(|ip| self.frontend(Some(*ip), self.port.port));
        out.extend(frontends.map(|f| (f, route.clone())));
    }

    /// The routes of the node port, external IPs and load balancer.
    fn add_external_routes(
        &self,
        cluster_ips: &[IpAddr],
        out: &mut Vec<(Frontend, Arc<ServiceRoute>)>,
    ) {
        let spec = &self.service.spec;
        let mut route = if spec.external_traffic_policy == ServiceExternalTrafficPolicy::Local {
            let mut route = self.route(TrafficPolicy::Cluster, Masquerade::NonPodClients);
            route.external_clients_target = Some(self.endpoints.target(TrafficPolicy::Local));
            route
        } else {
            let mut route = self.route(TrafficPolicy::Cluster, Masquerade::All);
            // The scheduler is the algorithm that chooses an endpoint. A backend that has it only
            // for cluster IPs forwards to `cluster_address_for_scheduler`.
            let has_scheduler =
                route.scheduler != Scheduler::Default && route.target != PacketTarget::Reject;
            let first = cluster_ips.first().filter(|_| has_scheduler);
            route.cluster_address_for_scheduler =
                first.map(|ip| SocketAddr::new(*ip, self.port.port));
            route
        };
        let has_node_port = matches!(
            spec.kind.variant(),
            Some(ServiceType::NodePort | ServiceType::LoadBalancer)
        );
        let unrestricted = Arc::new(route.clone());
        // Rules outlive the agent, so one for a master's port would keep it from ever coming back.
        let is_reserved =
            reserved_ports::component(self.port.protocol.as_str(), self.port.port).is_some();
        let external = spec.external_ips.iter().filter(|_| !is_reserved);
        let external = usable_addresses(self.family, external.filter_map(|ip| ip.parse().ok()));
        let mut frontends: Vec<Frontend> = external
            .iter()
            .map(|ip| self.frontend(Some(*ip), self.port.port))
            .collect();
        // The node port of a Gateway's Service is its endpoint. Translating it again could send a
        // connection back to the node that has chosen this one.
        let is_endpoint = self
            .service
            .metadata
            .labels
            .contains_key(GATEWAY_SERVICE_LABEL);
        if has_node_port && self.port.node_port > 0 && !is_endpoint {
            frontends.push(self.frontend(None, self.port.node_port));
        }
        out.extend(frontends.into_iter().map(|f| (f, unrestricted.clone())));
        if spec.kind == ServiceType::LoadBalancer {
            route.source_ranges =
                parse_source_ranges(self.family, &spec.load_balancer_source_ranges);
            let route = Arc::new(route);
            let mut ips = load_balancer_ips(self.family, self.service);
            // Packets to the node's external address arrive with its own.
            if let Some((external, own)) = self.node.translated_address
                && ips.contains(&external)
                && !ips.contains(&own)
            {
                ips.push(own);
            }
            let is_taken = |ip| {
                external.binary_search(ip).is_ok()
                    || is_reserved && self.node.master_ips.contains(ip)
            };
            let frontends = ips.iter().filter(|ip| !is_taken(ip));
            let frontends = frontends.map(|ip| self.frontend(Some(*ip), self.port.port));
            out.extend(frontends.map(|f| (f, route.clone())));
        }
    }

    /// A route to the endpoints that the policy selects.
    fn route(&self, policy: TrafficPolicy, masquerade: Masquerade) -> ServiceRoute {
        let spec = &self.service.spec;
        let affinity = || {
            let config = spec.session_affinity_config.as_ref();
            let client_ip = config.and_then(|c| c.client_ip.as_ref());
            let seconds = client_ip.and_then(|c| c.timeout_seconds);
            seconds
                .filter(|s| *s > 0)
                .unwrap_or(AFFINITY_SECONDS_DEFAULT)
        };
        let annotations = &self.service.metadata.annotations;
        let scheduler = annotations.get(SCHEDULER_ANNOTATION);
        ServiceRoute {
            service: self.name.clone(),
            is_cluster_ip_in_service_cidr: false,
            target: self.endpoints.target(policy),
            masquerade,
            external_clients_target: None,
            source_ranges: Vec::new(),
            affinity_seconds: (spec.session_affinity == ServiceAffinity::ClientIP).then(affinity),
            scheduler: scheduler
                .and_then(|name| Scheduler::parse(name))
                .unwrap_or_default(),
            cluster_address_for_scheduler: None,
        }
    }
}

fn parse_range(family: IpFamily, text: &str) -> Option<IpNet> {
    let range: IpNet = family.parse_in_family(text.trim())?;
    Some(range.trunc())
}

/// The addresses of the load balancer, without those with `ipMode: Proxy`, whose packets arrive
/// with another destination.
fn load_balancer_ips(family: IpFamily, service: &ServiceView) -> Vec<IpAddr> {
    if service.spec.kind != ServiceType::LoadBalancer {
        return Vec::new();
    }
    let ingress = service.status.load_balancer.ingress.iter();
    let by_address = ingress.filter(|i| i.ip_mode != LoadBalancerIPMode::Proxy);
    usable_addresses(family, by_address.filter_map(|i| i.ip.parse().ok()))
}

/// Parses and aggregates source ranges. If none is valid and of this family, all clients are
/// refused.
fn parse_source_ranges(family: IpFamily, texts: &[String]) -> Vec<IpNet> {
    let all: Vec<IpNet> = texts
        .iter()
        .filter_map(|t| parse_range(family, t))
        .collect();
    if all.is_empty() && !texts.is_empty() {
        return vec![family.unspecified().into()];
    }
    let aggregated = IpNet::aggregate(&all);
    // All addresses are allowed.
    if aggregated.iter().any(|n| n.prefix_len() == 0) {
        return Vec::new();
    }
    aggregated
}

/// Sorts and deduplicates the addresses of a family. Loopback and other special addresses are
/// ignored, because they would capture packets of the node itself.
fn usable_addresses(family: IpFamily, ips: impl Iterator<Item = IpAddr>) -> Vec<IpAddr> {
    let all: BTreeSet<IpAddr> = ips
        .filter(|ip| ip.family() == family && !super::is_special_address(*ip))
        .collect();
    all.into_iter().collect()
}
