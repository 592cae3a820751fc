//! Chooses the external addresses of a Service of type `LoadBalancer`, and the node that announces
//! them by ARP or NDP. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_api::ObjectMeta;
use kontiki_api::core_v1::{ServiceExternalTrafficPolicy, ServiceType};
use kontiki_api::reserved_ports::{self, GRANTED_PORTS_ANNOTATION};
use kontiki_api::well_known::{ANNOUNCED_BY_ANNOTATION, LOAD_BALANCER_CLASS};
use kontiki_base::{DualStack, HasIpFamily, ip};

use crate::views::{Service, ServicePort};

/// A node that can accept external traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IngressNode {
    /// The name of the node.
    pub name: String,
    /// The node's addresses for external clients.
    pub addresses: DualStack<IpAddr>,
}

/// The cluster state that the plan for a Service depends on.
#[derive(Clone, Debug, Default)]
pub struct LoadBalancerCluster {
    /// The Services that may compete for an address or port.
    pub services: Vec<Arc<Service>>,
    /// The nodes that can accept external traffic.
    pub nodes: Vec<IngressNode>,
    /// The pools of virtual addresses (`--network-load-balancer-pool`), one per IP family. Without
    /// them, Services have the addresses of the nodes.
    pub pool: Option<DualStack<IpNet>>,
    /// TCP ports that processes of the nodes listen on.
    pub host_ports: Vec<u16>,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
    /// The ports of the gateways and other programs of the nodes.
    pub used_ports: BTreeSet<u16>,
}

/// The addresses of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadBalancerPlan {
    /// The addresses for `status.loadBalancer.ingress`.
    pub ingress: Vec<IpAddr>,
    /// The node that answers ARP requests for an address of the pool.
    pub announced_by: Option<String>,
    /// Why the Service has no address.
    pub error: Option<String>,
}

impl LoadBalancerPlan {
    /// Whether the Service has these addresses and this node already.
    pub(super) fn is_applied_to(&self, service: &Service) -> bool {
        self.ingress == ingress_addresses(service)
            && self.announced_by.as_ref() == announced_by(service)
    }

    fn error(text: String) -> LoadBalancerPlan {
        LoadBalancerPlan {
            error: Some(text),
            ..LoadBalancerPlan::default()
        }
    }
}

/// Whether this controller manages the Service.
pub fn is_managed_load_balancer(service: &Service) -> bool {
    let class = service.spec.load_balancer_class.as_deref();
    service.spec.kind == ServiceType::LoadBalancer
        && !service.metadata.is_deleting()
        && class.is_none_or(|c| c == LOAD_BALANCER_CLASS)
}

/// The addresses that a Service has now.
pub fn ingress_addresses(service: &Service) -> Vec<IpAddr> {
    let ingress = service.status.load_balancer.ingress.iter();
    ingress.filter_map(|i| i.ip.parse().ok()).collect()
}

pub(super) fn protocols_and_ports(service: &Service) -> impl Iterator<Item = (&str, u16)> {
    let ports = service.spec.ports.iter();
    ports.map(ServicePort::protocol_and_number)
}

pub(super) fn is_pending(service: &Service) -> bool {
    service.status.load_balancer.ingress.is_empty()
}

/// The order of Services that compete for an address or port which both have, or neither.
fn age_order(meta: &ObjectMeta) -> (&Option<String>, &str, &str) {
    (&meta.creation_timestamp, &meta.namespace, &meta.name)
}

/// Plans the addresses of a Service. `endpoint_nodes` are the nodes that have one of its ready
/// endpoints.
pub fn plan(
    service: &Service,
    endpoint_nodes: &BTreeSet<String>,
    cluster: &LoadBalancerCluster,
) -> LoadBalancerPlan {
    let is_local = service.spec.external_traffic_policy == ServiceExternalTrafficPolicy::Local;
    let nodes = cluster.nodes.iter();
    let nodes: Vec<&IngressNode> = nodes
        .filter(|n| !is_local || endpoint_nodes.contains(&n.name))
        .collect();
    match cluster.pool {
        Some(pool) => assign_pool_addresses(service, &nodes, pool, cluster),
        None => assign_node_addresses(service, &nodes, cluster),
    }
}

fn other_services<'a>(
    service: &'a Service,
    cluster: &'a LoadBalancerCluster,
) -> impl Iterator<Item = &'a Service> {
    let metadata = &service.metadata;
    let all = cluster.services.iter().map(|s| &**s);
    all.filter(move |s| {
        is_managed_load_balancer(s) && age_order(&s.metadata) != age_order(metadata)
    })
}

/// Why the Service cannot have one of its ports on the addresses of the nodes.
fn reserved_port(service: &Service, cluster: &LoadBalancerCluster) -> Option<String> {
    let metadata = &service.metadata;
    let granted = reserved_ports::in_annotation(metadata, GRANTED_PORTS_ANNOTATION);
    let mut missing = BTreeSet::new();
    for (protocol, port) in protocols_and_ports(service) {
        let is_host_port = protocol == "TCP" && cluster.host_ports.contains(&port);
        if let Some(owner) = reserved_ports::component(protocol, port)
            .or(is_host_port.then_some("the nodes themselves"))
        {
            return Some(format!("port {port}/{protocol} is reserved for {owner}"));
        }
        // Tenants create Gateways, and nodes report their ports, so neither takes a port away.
        let needs_grant = if is_pending(service) {
            reserved_ports::needs_grant(protocol, port, &cluster.used_ports, cluster.node_ports)
        } else {
            reserved_ports::is_well_known(protocol, port)
        };
        if needs_grant && !granted.contains(&port) {
            missing.insert(port);
        }
    }
    let first = missing.first()?;
    Some(format!(
        "port {first} of the nodes is reserved for Ingresses, Gateways, node ports or a program of a host. An administrator hands it over with `kubectl annotate --overwrite -n {} service {} {GRANTED_PORTS_ANNOTATION}={}`",
        metadata.namespace,
        metadata.name,
        reserved_ports::format(missing.union(&granted).copied())
    ))
}

/// Assigns the addresses of the nodes to a Service. Each port of these addresses belongs to at most
/// one Service or host process.
fn assign_node_addresses(
    service: &Service,
    nodes: &[&IngressNode],
    cluster: &LoadBalancerCluster,
) -> LoadBalancerPlan {
    if let Some(reason) = reserved_port(service, cluster) {
        return LoadBalancerPlan::error(format!(
            "{reason}; use another port, or configure an address pool (network.loadBalancerPool in the ClusterConfig)"
        ));
    }
    let ports: BTreeSet<_> = protocols_and_ports(service).collect();
    let rank = (is_pending(service), age_order(&service.metadata));
    for other in
        other_services(service, cluster).filter(|s| (is_pending(s), age_order(&s.metadata)) < rank)
    {
        let mut of_other = protocols_and_ports(other);
        // A Service that is refused keeps no port from others.
        if let Some((protocol, port)) = of_other.find(|port| ports.contains(port))
            && reserved_port(other, cluster).is_none()
        {
            return LoadBalancerPlan::error(format!(
                "port {port}/{protocol} on the nodes is already used by the Service {}; use another port, or configure an address pool (network.loadBalancerPool in the ClusterConfig)",
                other.metadata.key()
            ));
        }
    }
    let requested = &service.spec.load_balancer_ip;
    let families = service.families();
    let mut ingress: Vec<IpAddr> = nodes.iter().flat_map(|n| n.addresses).collect();
    ingress.retain(|ip| families.has_family(ip.family()));
    if !requested.is_empty() {
        ingress.retain(|ip| requested.parse() == Ok(*ip));
        if ingress.is_empty() {
            return LoadBalancerPlan::error(format!(
                "loadBalancerIP {requested} is not the address of a node that can receive the Service's traffic"
            ));
        }
    }
    ingress.sort_unstable();
    ingress.dedup();
    LoadBalancerPlan {
        ingress,
        ..LoadBalancerPlan::default()
    }
}

/// Assigns a pool address in each of the Service's families that has a pool, and a node that
/// announces these addresses.
fn assign_pool_addresses(
    service: &Service,
    nodes: &[&IngressNode],
    pools: DualStack<IpNet>,
    cluster: &LoadBalancerCluster,
) -> LoadBalancerPlan {
    let families = service.families();
    let usable: Vec<IpNet> = families.into_iter().filter_map(|f| pools.get(f)).collect();
    if usable.is_empty() {
        return LoadBalancerPlan::error(format!(
            "the pool {pools} has no {families} addresses; add a range to network.loadBalancerPool in the ClusterConfig"
        ));
    }
    let is_older = |s: &Service| age_order(&s.metadata) < age_order(&service.metadata);
    let mut owners_by_ip: BTreeMap<IpAddr, &Service> = BTreeMap::new();
    for other in other_services(service, cluster) {
        owners_by_ip.extend(ingress_addresses(other).into_iter().map(|ip| (ip, other)));
    }
    let is_free = |pool: IpNet, ip: &IpAddr| {
        let has_it = ingress_addresses(service).contains(ip);
        pool.contains(ip) && owners_by_ip.get(ip).is_none_or(|s| has_it && !is_older(s))
    };
    let requested_text = &service.spec.load_balancer_ip;
    let requested: Option<IpAddr> = requested_text.parse().ok();
    let requested = requested.filter(|ip| usable.iter().any(|pool| is_free(*pool, ip)));
    if requested.is_none() && !requested_text.is_empty() {
        return LoadBalancerPlan::error(format!(
            "loadBalancerIP {requested_text} is not a free address of the pool {pools}"
        ));
    }
    let mut ingress = Vec::new();
    for pool in usable {
        let mut preferred = requested.into_iter().chain(ingress_addresses(service));
        // The first IPv6 address of a network is the anycast address of its routers.
        let is_anycast = |a: &IpAddr| a.is_ipv6() && ip::to_integer(*a).trailing_zeros() >= 64;
        let first_unused = || {
            pool.hosts()
                .find(|a| !owners_by_ip.contains_key(a) && !is_anycast(a))
        };
        let Some(ip) = preferred.find(|ip| is_free(pool, ip)).or_else(first_unused) else {
            return LoadBalancerPlan::error(format!("all addresses of the pool {pool} are in use"));
        };
        ingress.push(ip);
    }
    LoadBalancerPlan {
        ingress,
        announced_by: choose_announcer(service, nodes, cluster),
        error: None,
    }
}

fn announced_by(service: &Service) -> Option<&String> {
    service.metadata.annotations.get(ANNOUNCED_BY_ANNOTATION)
}

/// Keeps the announcing node while it can accept traffic, and otherwise chooses the node that
/// announces the fewest Services. If no node can accept traffic, the current node stays: it may be
/// disconnected from the masters only, and still serve clients.
fn choose_announcer(
    service: &Service,
    nodes: &[&IngressNode],
    cluster: &LoadBalancerCluster,
) -> Option<String> {
    let current = announced_by(service);
    if current.is_some_and(|name| nodes.iter().any(|n| n.name == *name)) {
        return current.cloned();
    }
    let mut load: BTreeMap<&String, usize> = BTreeMap::new();
    for node in other_services(service, cluster).filter_map(announced_by) {
        *load.entry(node).or_default() += 1;
    }
    let next = nodes.iter().min_by_key(|n| (load.get(&n.name), &n.name));
    next.map(|n| n.name.clone()).or_else(|| current.cloned())
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn service(name: &str, created: u32, overrides: &Value) -> Arc<Service> {
        let mut s = json!({"metadata": {"name": name, "namespace": "default", "creationTimestamp": format!("2026-01-01T00:00:{created:02}Z")},
            "spec": {"type": "LoadBalancer", "ports": [{"protocol": "TCP", "port": 8080}]}});
        for (k, v) in overrides.as_object().expect("fields") {
            match k.as_str() {
                "ip" => s["status"] = json!({"loadBalancer": {"ingress": [{"ip": v}]}}),
                "granted" => s["metadata"]["annotations"] = json!({GRANTED_PORTS_ANNOTATION: v}),
                "by" => s["metadata"]["annotations"] = json!({ANNOUNCED_BY_ANNOTATION: v}),
                _ => s["spec"][k] = v.clone(),
            }
        }
        Arc::new(kontiki_json::from_value(s).expect("a service"))
    }

    fn cluster(services: &[&Arc<Service>], pool: Option<&str>) -> LoadBalancerCluster {
        let node = |i: u8| IngressNode {
            name: format!("n{i}"),
            addresses: format!("192.0.2.{i},2001:db8::{i}").parse().expect("valid"),
        };
        LoadBalancerCluster {
            services: services.iter().map(|s| (*s).clone()).collect(),
            nodes: vec![node(2), node(1)],
            pool: pool.map(|p| p.parse().expect("valid")),
            host_ports: vec![6443],
            node_ports: (30000, 32767),
            used_ports: [5432].into(),
        }
    }

    fn addresses_of(plan: &LoadBalancerPlan) -> Vec<String> {
        plan.ingress.iter().map(ToString::to_string).collect()
    }

    fn node_set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|&n| n.to_owned()).collect()
    }

    #[test]
    fn without_a_pool_a_service_has_the_addresses_of_the_nodes() {
        let s = service("a", 1, &json!({}));
        let c = cluster(&[&s], None);
        assert_eq!(
            addresses_of(&plan(&s, &node_set(&[]), &c)),
            ["192.0.2.1", "192.0.2.2"]
        );
        let s = service("a", 1, &json!({"externalTrafficPolicy": "Local"}));
        assert_eq!(
            addresses_of(&plan(&s, &node_set(&["n2"]), &c)),
            ["192.0.2.2"]
        );
        assert!(plan(&s, &node_set(&[]), &c).ingress.is_empty());
        let s = service("a", 1, &json!({"loadBalancerIP": "192.0.2.2"}));
        assert_eq!(addresses_of(&plan(&s, &node_set(&[]), &c)), ["192.0.2.2"]);
        let s = service("a", 1, &json!({"loadBalancerIP": "192.0.2.9"}));
        assert!(plan(&s, &node_set(&[]), &c).error.is_some());
    }

    #[test]
    fn a_port_of_the_nodes_belongs_to_the_oldest_service() {
        let first = service("b", 1, &json!({}));
        let second = service("a", 2, &json!({}));
        let c = cluster(&[&first, &second], None);
        assert_eq!(plan(&first, &node_set(&[]), &c).ingress.len(), 2);
        let error = plan(&second, &node_set(&[]), &c)
            .error
            .expect("the port is in use");
        assert!(error.contains("default/b"), "{error}");
        let api = json!({"ports": [{"protocol": "TCP", "port": 6443}]});
        let api = service("c", 3, &api);
        assert!(plan(&api, &node_set(&[]), &c).error.is_some());
    }

    #[test]
    fn a_port_or_address_in_use_is_not_taken_away() {
        for pool in [None, Some("192.0.2.0/29")] {
            let older = service("a", 1, &json!({"loadBalancerIP": "192.0.2.1"}));
            let holder = service("b", 2, &json!({"ip": "192.0.2.1"}));
            let mut c = cluster(&[&older, &holder], pool);
            assert!(plan(&older, &node_set(&[]), &c).ingress.is_empty());
            c.used_ports.insert(8080);
            assert_eq!(plan(&holder, &node_set(&[]), &c).error, None);
        }
    }

    #[test]
    fn reserved_ports_of_the_nodes_need_a_grant_or_cannot_be_had() {
        for (port, is_grantable) in [
            (22, true),
            (80, true),
            (5432, true),
            (30000, true),
            (10240, false),
        ] {
            let tenant = service("a", 1, &json!({"ports": [{"port": port}]}));
            let granted = service(
                "b",
                2,
                &json!({"ports": [{"port": port}], "granted": port.to_string()}),
            );
            let c = cluster(&[&tenant, &granted], None);
            assert!(
                plan(&tenant, &node_set(&[]), &c).ingress.is_empty(),
                "{port}"
            );
            assert_eq!(
                plan(&granted, &node_set(&[]), &c).error.is_none(),
                is_grantable,
                "{port}"
            );
        }
    }

    #[test]
    fn each_service_has_an_address_of_the_pool_and_a_node_that_announces_it() {
        let first = service("a", 1, &json!({"ip": "198.51.100.1", "by": "n1"}));
        let second = service("b", 2, &json!({}));
        let c = cluster(&[&first, &second], Some("198.51.100.0/29"));
        let kept = plan(&first, &node_set(&[]), &c);
        assert_eq!(
            (addresses_of(&kept), kept.announced_by.as_deref()),
            (vec!["198.51.100.1".into()], Some("n1"))
        );
        let next = plan(&second, &node_set(&[]), &c);
        assert_eq!(
            (addresses_of(&next), next.announced_by.as_deref()),
            (vec!["198.51.100.2".into()], Some("n2"))
        );
        let requested = service("b", 2, &json!({"loadBalancerIP": "198.51.100.5"}));
        assert_eq!(
            addresses_of(&plan(&requested, &node_set(&[]), &c)),
            ["198.51.100.5"]
        );
        let taken = service("b", 2, &json!({"loadBalancerIP": "198.51.100.1"}));
        assert!(plan(&taken, &node_set(&[]), &c).error.is_some());
        let full = cluster(&[&first, &second], Some("198.51.100.1/32"));
        assert!(plan(&second, &node_set(&[]), &full).error.is_some());
    }

    #[test]
    fn an_address_moves_when_its_node_cannot_serve_it() {
        let s = json!({"ip": "198.51.100.1", "by": "n1", "externalTrafficPolicy": "Local"});
        let s = service("a", 1, &s);
        let c = cluster(&[&s], Some("198.51.100.0/29"));
        let announcer = |names: &[&str]| plan(&s, &node_set(names), &c).announced_by;
        assert_eq!(announcer(&["n1", "n2"]).as_deref(), Some("n1"));
        assert_eq!(announcer(&["n2"]).as_deref(), Some("n2"));
        assert_eq!(
            announcer(&[]).as_deref(),
            Some("n1"),
            "no other node has an endpoint"
        );
    }

    #[test]
    fn services_of_other_classes_are_not_managed() {
        let class = |c: &str| service("a", 1, &json!({"loadBalancerClass": c}));
        assert!(
            is_managed_load_balancer(&class(LOAD_BALANCER_CLASS))
                && !is_managed_load_balancer(&class("example.com/lb"))
        );
        assert!(!is_managed_load_balancer(&service(
            "a",
            1,
            &json!({"type": "NodePort"})
        )));
    }

    #[test]
    fn a_service_has_addresses_of_its_families() {
        let both = Some("198.51.100.0/29,2001:db8:1::/120");
        for (families, pool, want) in [
            (&["IPv6"][..], None, "2001:db8::1 2001:db8::2"),
            (&["IPv6", "IPv4"], both, "2001:db8:1::1 198.51.100.1"),
            (&["IPv4"], both, "198.51.100.1"),
            (&["IPv6", "IPv4"], Some("198.51.100.0/29"), "198.51.100.1"),
            (&["IPv6"], Some("198.51.100.0/29"), ""),
        ] {
            let s = service("a", 1, &json!({"ipFamilies": families}));
            let planned = plan(&s, &node_set(&[]), &cluster(&[&s], pool));
            assert_eq!(addresses_of(&planned).join(" "), want);
            assert_eq!(planned.error.is_some(), want.is_empty());
        }
    }
}
