//! Unit tests of the service proxy's plan: endpoint selection, the routes of a Service, and
//! conflicts between Services. A route is the forwarding rule for a frontend, which is an address
//! and port of a Service.
#![allow(
    clippy::needless_pass_by_value,
    reason = "literals are passed by value"
)]

use std::collections::BTreeMap;

use kontiki_json::{Value, json};
use proptest::prelude::*;

use super::*;
use crate::views::{EndpointSliceView, PROXY_NAME_LABEL, ServiceView};

fn node() -> NodeTopology {
    NodeTopology {
        node_name: "n1".into(),
        zone: Some("z1".into()),
        uses_bgp: false,
        is_excluded_from_load_balancers: false,
        master_ips: Vec::new(),
        translated_address: None,
        service_cidr: "10.96.0.0/12".parse().expect("valid"),
    }
}

fn service_with_spec(spec: Value) -> ServiceView {
    let mut all = json!({"type": "ClusterIP", "clusterIP": "10.96.0.20", "ports": [{"name": "web", "port": 80}]});
    for (k, v) in spec.as_object().expect("fields") {
        all[k] = v.clone();
    }
    kontiki_json::from_value(
        json!({"metadata": {"name": "s", "namespace": "default"}, "spec": all}),
    )
    .expect("a service")
}

fn slice(endpoints: Value) -> Vec<Arc<EndpointSliceView>> {
    let o = json!({"metadata": {"name": "s-1", "namespace": "default"}, "addressType": "IPv4",
        "ports": [{"name": "web", "protocol": "TCP", "port": 8080}], "endpoints": endpoints});
    vec![Arc::new(kontiki_json::from_value(o).expect("a slice"))]
}

/// The routes of a Service by the names of their frontends.
fn routes(
    service_view: &ServiceView,
    slices: &[Arc<EndpointSliceView>],
) -> BTreeMap<String, ServiceRoute> {
    let plan = plan_service(service_view, slices, &node());
    let named = plan.routes.iter();
    named.map(|(f, r)| (f.to_string(), (**r).clone())).collect()
}

fn planned_routes(spec: Value, endpoints: Value) -> BTreeMap<String, ServiceRoute> {
    routes(&service_with_spec(spec), &slice(endpoints))
}

fn cluster_ip_route(spec: Value, endpoints: Value) -> ServiceRoute {
    planned_routes(spec, endpoints)["10.96.0.20/tcp/80"].clone()
}

#[test]
fn no_service_takes_a_port_of_a_master() {
    let spec = json!({"type": "LoadBalancer", "externalIPs": ["192.0.2.1", "192.0.2.9"], "ports": [{"name": "web", "port": 6443}]});
    let mut service = service_with_spec(spec);
    let ingress = json!([{"ip": "192.0.2.1"}, {"ip": "198.51.100.1"}]);
    service.status.load_balancer.ingress = kontiki_json::from_value(ingress).expect("addresses");
    let node = NodeTopology {
        master_ips: vec![[192, 0, 2, 1].into()],
        ..node()
    };
    let plan = plan_service(&service, &[], &node);
    let frontends: Vec<String> = plan.routes.iter().map(|(f, _)| f.to_string()).collect();
    assert_eq!(frontends, ["10.96.0.20/tcp/6443", "198.51.100.1/tcp/6443"]);
}

#[test]
fn a_load_balancer_at_the_external_address_of_the_node_is_served_behind_the_nat() {
    let frontends = |ingress: &str| {
        let mut service = service_with_spec(json!({"type": "LoadBalancer"}));
        service.status.load_balancer.ingress =
            kontiki_json::from_value(json!([{"ip": ingress}])).expect("addresses");
        let node = NodeTopology {
            translated_address: Some(([203, 0, 113, 1].into(), [172, 31, 0, 1].into())),
            ..node()
        };
        let routes = plan_service(&service, &[], &node).routes;
        Vec::from_iter(routes.iter().skip(1).map(|(f, _)| f.to_string()))
    };
    assert_eq!(
        frontends("203.0.113.1"),
        ["203.0.113.1/tcp/80", "172.31.0.1/tcp/80"]
    );
    assert_eq!(frontends("203.0.113.2"), ["203.0.113.2/tcp/80"]);
}

#[test]
fn a_service_with_too_many_rules_keeps_a_part_of_its_endpoints() {
    let ports: Vec<Value> = (1..=100).map(|port| json!({"port": port})).collect();
    let service = service_with_spec(json!({"ports": ports}));
    let endpoints = vec![json!({"addresses": ["10.244.0.5"]}); 1000];
    let sized = SizedService::new(&service, vec![slice(endpoints.into()).remove(0); 50]);
    assert!(sized.is_truncated && sized.slices.len() == 1);
    assert_eq!(BUDGET.check_object(sized.size), Ok(()));
}

fn endpoint_addresses(target: &PacketTarget) -> Vec<String> {
    target
        .endpoints()
        .iter()
        .map(|e| format!("{}:{}", e.ip, e.port))
        .collect()
}

#[test]
fn terminating_endpoints_are_used_only_if_none_is_ready() {
    let terminating = json!({"addresses": ["10.0.0.2"], "conditions": {"ready": false, "serving": true, "terminating": true}});
    let terminated = json!({"addresses": ["10.0.0.3"], "conditions": {"ready": false, "serving": false, "terminating": true}});
    let unready =
        json!({"addresses": ["10.0.0.4"], "conditions": {"ready": false, "serving": true}});
    let ready = json!({"addresses": ["10.0.0.1"]});
    let target = |endpoints| cluster_ip_route(json!({}), endpoints).target;
    assert_eq!(
        endpoint_addresses(&target(json!([terminating, terminated, unready, ready]))),
        ["10.0.0.1:8080"]
    );
    assert_eq!(
        endpoint_addresses(&target(json!([terminating, terminated, unready]))),
        ["10.0.0.2:8080"]
    );
    assert_eq!(target(json!([terminated, unready])), PacketTarget::Reject);
    // A missing condition `serving` is true.
    let unstated =
        json!({"addresses": ["10.0.0.5"], "conditions": {"ready": false, "terminating": true}});
    assert_eq!(
        endpoint_addresses(&target(json!([unstated]))),
        ["10.0.0.5:8080"]
    );
    // With `publishNotReadyAddresses` the slices mark terminating endpoints as ready.
    let published = json!({"addresses": ["10.0.0.2"], "conditions": {"ready": true, "serving": false, "terminating": true}});
    assert_eq!(
        endpoint_addresses(&target(json!([published]))),
        ["10.0.0.2:8080"]
    );
}

#[test]
fn cluster_ips_outside_the_service_range_are_routed_like_external_ips() {
    let endpoints = json!([{"addresses": ["10.0.0.1"]}]);
    assert!(cluster_ip_route(json!({}), endpoints.clone()).is_cluster_ip_in_service_cidr);
    let route =
        &planned_routes(json!({"clusterIP": "203.0.113.10"}), endpoints)["203.0.113.10/tcp/80"];
    assert!(
        !route.is_cluster_ip_in_service_cidr
            && endpoint_addresses(&route.target) == ["10.0.0.1:8080"]
    );
}

#[test]
fn an_endpoint_in_two_slices_is_used_once() {
    let mut slices = slice(json!([{"addresses": ["10.0.0.1"], "conditions": {"ready": false}}]));
    slices.extend(slice(
        json!([{"addresses": ["10.0.0.1"], "conditions": {"ready": true}}]),
    ));
    let routes = routes(&service_with_spec(json!({})), &slices);
    assert_eq!(
        endpoint_addresses(&routes["10.96.0.20/tcp/80"].target),
        ["10.0.0.1:8080"]
    );
}

#[test]
fn invalid_endpoint_addresses_are_ignored() {
    let all: Vec<Value> = [
        "127.0.0.1",
        "0.0.0.0",
        "169.254.1.1",
        "224.0.0.1",
        "255.255.255.255",
        "10.96.0.20",
        "fd00::1",
        "nonsense",
        "",
        "10.0.0.1",
    ]
    .iter()
    .map(|a| json!({"addresses": [a]}))
    .chain([json!({"addresses": []}), json!({"addresses": null})])
    .collect();
    assert_eq!(
        endpoint_addresses(&cluster_ip_route(json!({}), json!(all)).target),
        ["10.0.0.1:8080"]
    );
}

#[test]
fn local_traffic_policies_use_endpoints_of_the_node_or_drop() {
    let on_node = json!({"addresses": ["10.0.0.1"], "nodeName": "n1"});
    let on_other_node = json!({"addresses": ["10.0.0.2"], "nodeName": "n2"});
    let spec = json!({"type": "NodePort", "externalTrafficPolicy": "Local",
        "ports": [{"name": "web", "port": 80, "nodePort": 30080}]});
    let external_target = |r: &ServiceRoute| {
        r.external_clients_target
            .clone()
            .expect("a separate target for external clients")
    };
    let all = planned_routes(spec.clone(), json!([on_node, on_other_node]));
    let (cluster_ip, node_port) = (&all["10.96.0.20/tcp/80"], &all["node/tcp/30080"]);
    assert_eq!(
        (
            endpoint_addresses(&cluster_ip.target).len(),
            &cluster_ip.external_clients_target
        ),
        (2, &None)
    );
    assert_eq!(
        (
            endpoint_addresses(&node_port.target).len(),
            endpoint_addresses(&external_target(node_port))
        ),
        (2, vec!["10.0.0.1:8080".into()])
    );
    let all = planned_routes(spec.clone(), json!([on_other_node]));
    assert_eq!(external_target(&all["node/tcp/30080"]), PacketTarget::Drop);
    let all = planned_routes(spec, json!([]));
    assert_eq!(
        external_target(&all["node/tcp/30080"]),
        PacketTarget::Reject
    );
    let local =
        |endpoints| cluster_ip_route(json!({"internalTrafficPolicy": "Local"}), endpoints).target;
    assert_eq!(
        endpoint_addresses(&local(json!([on_node, on_other_node]))),
        ["10.0.0.1:8080"]
    );
    assert_eq!(local(json!([on_other_node])), PacketTarget::Drop);
    // A terminating local endpoint is used if no local one is ready.
    let terminating = json!({"addresses": ["10.0.0.3"], "nodeName": "n1",
        "conditions": {"ready": false, "serving": true, "terminating": true}});
    assert_eq!(
        endpoint_addresses(&local(json!([terminating, on_other_node]))),
        ["10.0.0.3:8080"]
    );
}

#[test]
fn topology_hints_are_used_if_all_endpoints_have_them() {
    let hinted = |ip: &str, zone: &str, node: &str| {
        let hints = json!({"forZones": [{"name": zone}], "forNodes": if node.is_empty() { json!(null) } else { json!([{"name": node}]) }});
        json!({"addresses": [ip], "hints": hints})
    };
    let target = |endpoints| endpoint_addresses(&cluster_ip_route(json!({}), endpoints).target);
    let (local, other) = (hinted("10.0.0.1", "z1", ""), hinted("10.0.0.2", "z2", ""));
    assert_eq!(target(json!([local, other])), ["10.0.0.1:8080"]);
    assert_eq!(
        target(json!([other])).len(),
        1,
        "no hint names this zone, so hints are ignored"
    );
    let plain = json!({"addresses": ["10.0.0.3"]});
    assert_eq!(target(json!([local, other, plain])).len(), 3);
    let (a, b) = (
        hinted("10.0.0.1", "z1", "n2"),
        hinted("10.0.0.2", "z1", "n1"),
    );
    assert_eq!(target(json!([a, b])), ["10.0.0.2:8080"]);
}

#[test]
fn headless_external_and_foreign_services_have_no_routes() {
    assert!(planned_routes(json!({"clusterIP": "None"}), json!([])).is_empty());
    let external = json!({"type": "ExternalName", "clusterIP": ""});
    assert!(planned_routes(external, json!([])).is_empty());
    let mut labelled = service_with_spec(json!({}));
    let labels = &mut labelled.metadata.labels;
    labels.insert(PROXY_NAME_LABEL.into(), "other".into());
    assert!(routes(&labelled, &[]).is_empty());
    assert!(
        planned_routes(json!({"clusterIP": "fd00::1"}), json!([])).is_empty(),
        "the cluster IP is of the other IP family"
    );
}

#[test]
fn routes_have_affinity_source_ranges_and_scheduler() {
    let mut service_view = service_with_spec(
        json!({"type": "LoadBalancer", "externalIPs": ["198.51.100.2", "bad", "127.0.0.1", "198.51.100.1"],
        "sessionAffinity": "ClientIP", "loadBalancerSourceRanges": ["192.0.2.0/25", "192.0.2.128/25", " 10.0.0.1/8"],
        "ports": [{"name": "web", "port": 80, "nodePort": 30080}]}),
    );
    service_view.status = kontiki_json::from_value(json!({"loadBalancer": {"ingress": [
        {"ip": "203.0.113.1"}, {"ip": "203.0.113.2", "ipMode": "Proxy"}, {"hostname": "x"}]}}))
    .expect("a status");
    service_view
        .metadata
        .annotations
        .insert(SCHEDULER_ANNOTATION.into(), "wlc".into());
    let all = routes(&service_view, &[]);
    let frontends: Vec<&str> = all.keys().map(String::as_str).collect();
    assert_eq!(
        frontends,
        [
            "10.96.0.20/tcp/80",
            "198.51.100.1/tcp/80",
            "198.51.100.2/tcp/80",
            "203.0.113.1/tcp/80",
            "node/tcp/30080"
        ]
    );
    let balancer = &all["203.0.113.1/tcp/80"];
    let ranges: Vec<String> = balancer
        .source_ranges
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(ranges, ["10.0.0.0/8", "192.0.2.0/24"]);
    assert!(all["198.51.100.1/tcp/80"].source_ranges.is_empty());
    assert_eq!(
        (balancer.affinity_seconds, balancer.scheduler),
        (Some(10_800), Scheduler::Wlc)
    );
    let config = json!({"clientIP": {"timeoutSeconds": 60}});
    let affinity_rules = json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": config});
    assert_eq!(
        cluster_ip_route(affinity_rules, json!([])).affinity_seconds,
        Some(60)
    );
}

#[test]
fn invalid_source_ranges_refuse_all_clients() {
    let ranges = |texts: Value| {
        let mut service_view =
            service_with_spec(json!({"type": "LoadBalancer", "loadBalancerSourceRanges": texts}));
        service_view.status =
            kontiki_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}]}}))
                .expect("a status");
        let all = routes(&service_view, &[])["203.0.113.1/tcp/80"]
            .source_ranges
            .clone();
        all.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(ranges(json!(["fd00::/8"])), ["0.0.0.0/32"]);
    assert!(ranges(json!(["0.0.0.0/0", "10.0.0.0/8"])).is_empty());
}

#[test]
fn ports_are_matched_by_name_and_protocol() {
    let service_view = service_with_spec(
        json!({"ports": [{"name": "web", "port": 80}, {"name": "web-udp", "protocol": "UDP", "port": 80},
        {"name": "odd", "protocol": "QUIC", "port": 1}]}),
    );
    let all = routes(&service_view, &slice(json!([{"addresses": ["10.0.0.1"]}])));
    let found: Vec<_> = all
        .iter()
        .map(|(f, r)| (f.as_str(), endpoint_addresses(&r.target).len()))
        .collect();
    assert_eq!(found, [("10.96.0.20/tcp/80", 1), ("10.96.0.20/udp/80", 0)]);
}

#[test]
fn health_checks_count_ready_local_endpoints() {
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000});
    let ready = json!({"addresses": ["10.0.0.1"], "nodeName": "n1"});
    let terminating = json!({"addresses": ["10.0.0.2"], "nodeName": "n1",
        "conditions": {"ready": false, "serving": true, "terminating": true}});
    let health_check = |endpoints| {
        let plan = plan_service(&service_with_spec(spec.clone()), &slice(endpoints), &node());
        plan.health_check
            .map(|h| (h.port, h.local_ready_endpoints))
            .expect("a health check")
    };
    assert_eq!(health_check(json!([ready, terminating])), (31000, 1));
    assert_eq!(health_check(json!([terminating])), (31000, 0));
    assert_eq!(
        plan_service(&service_with_spec(json!({})), &[], &node()).health_check,
        None
    );
}

fn name(n: &str) -> Arc<ServiceName> {
    Arc::new(ServiceName {
        namespace: "default".into(),
        name: n.into(),
    })
}

fn route_of(service: &Arc<ServiceName>, is_cluster_ip_in_range: bool) -> Arc<ServiceRoute> {
    Arc::new(ServiceRoute {
        service: service.clone(),
        is_cluster_ip_in_service_cidr: is_cluster_ip_in_range,
        ..ServiceRoute::with_target(PacketTarget::Reject)
    })
}

fn frontend(last_octet: u8) -> Frontend {
    Frontend {
        address: Some([198, 51, 100, last_octet].into()),
        protocol: Protocol::Tcp,
        port: 80,
    }
}

#[test]
fn the_oldest_service_gets_a_frontend_unless_it_is_a_cluster_ip() {
    let (old, new, inner) = (name("z-old"), name("a-new"), name("inner"));
    let mut plan = ProxyPlan::default();
    let mut changes = RouteChanges::new();
    let owner = |p: &ProxyPlan| p.route(&frontend(1)).map(|r| r.service.name.clone());
    let one = |s: &Arc<ServiceName>, internal| vec![(frontend(1), route_of(s, internal))];
    // The number is the creation time of the Service, in seconds.
    plan.set_routes(&new, 20, one(&new, false), &mut changes);
    plan.set_routes(&old, 10, one(&old, false), &mut changes);
    assert_eq!(owner(&plan).as_deref(), Some("z-old"));
    plan.set_routes(&inner, 30, one(&inner, true), &mut changes);
    assert_eq!(owner(&plan).as_deref(), Some("inner"));
    assert_eq!((changes.len(), &changes[&frontend(1)].old), (1, &None));
    let mut changes = RouteChanges::new();
    plan.set_routes(&inner, 0, Vec::new(), &mut changes);
    plan.set_routes(&old, 0, Vec::new(), &mut changes);
    assert_eq!(owner(&plan).as_deref(), Some("a-new"));
    plan.set_routes(&inner, 30, one(&inner, true), &mut changes);
    assert!(
        changes.is_empty(),
        "the changes cancel each other out: {changes:?}"
    );
}

proptest! {
    /// For any sequence of updates, applying the changes to the old plan gives the new one, which
    /// depends only on the last state of each Service.
    #[test]
    fn changes_are_the_differences_between_plans(
        steps in proptest::collection::vec((0usize..4, 0i64..3, proptest::collection::vec((0u8..4, any::<bool>()), 0..4)), 1..30),
        cut in 1usize..5,
    ) {
        let names = ["a", "b", "c", "d"].map(name);
        let mut plan = ProxyPlan::default();
        let mut applied: BTreeMap<Frontend, Arc<ServiceRoute>> = BTreeMap::new();
        let mut last = BTreeMap::new();
        for some in steps.chunks(cut) {
            let mut changes = RouteChanges::new();
            for (service, created, frontends) in some {
                let routes: Vec<_> = frontends.iter().map(|(f, internal)| (frontend(*f), route_of(&names[*service], *internal))).collect();
                last.insert(*service, (*created, routes.clone()));
                plan.set_routes(&names[*service], *created, routes, &mut changes);
            }
            for (frontend, change) in changes {
                prop_assert_ne!(&change.old, &change.new);
                let previous = match change.new {
                    Some(route) => applied.insert(frontend, route),
                    None => applied.remove(&frontend),
                };
                prop_assert_eq!(previous, change.old);
            }
            let now: BTreeMap<Frontend, Arc<ServiceRoute>> = plan.routes().map(|(f, r)| (*f, r.clone())).collect();
            prop_assert_eq!(&applied, &now);
        }
        let mut rebuilt = ProxyPlan::default();
        for (service, (created, routes)) in last {
            rebuilt.set_routes(&names[service], created, routes, &mut RouteChanges::new());
        }
        let rebuilt: BTreeMap<Frontend, Arc<ServiceRoute>> = rebuilt.routes().map(|(f, r)| (*f, r.clone())).collect();
        prop_assert_eq!(applied, rebuilt);
    }
}

#[test]
fn excluded_nodes_and_services_of_other_load_balancers_are_not_announced() {
    let is_announced = |class: Option<&str>, is_excluded: bool| {
        let balancer = json!({
            "metadata": {"name": "s", "namespace": "default", "annotations": {kontiki_api::well_known::ANNOUNCED_BY_ANNOTATION: "n2"}},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.20", "loadBalancerClass": class, "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}},
        });
        let balancer = kontiki_json::from_value(balancer).expect("a service");
        let node = NodeTopology {
            uses_bgp: true,
            is_excluded_from_load_balancers: is_excluded,
            ..node()
        };
        !plan_service(&balancer, &[], &node).announced_ips.is_empty()
    };
    assert!(is_announced(None, false));
    assert!(!is_announced(None, true));
    assert!(!is_announced(Some("example.com/other"), false));
}
