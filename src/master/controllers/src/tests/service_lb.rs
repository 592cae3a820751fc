//! Tests of the controller that assigns addresses to Services of type `LoadBalancer`, against the
//! in-memory `FakeApi`.

use super::fixture;

use crate::ControllersConfig;
use crate::core::service_lb::LoadBalancerConfig;
use kontiki_api::catalogue::known;
use kontiki_api::well_known::ANNOUNCED_BY_ANNOTATION;
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use fixture::start_controllers;

fn start(fake: &FakeApi, pool: Option<&str>) -> Tasks {
    let config = ControllersConfig {
        load_balancers: LoadBalancerConfig {
            pool: pool.map(|p| p.parse().expect("a range")),
            // The TCP ports that processes of the nodes listen on. No Service can use them on node
            // addresses.
            host_ports: vec![6443],
            node_ports: (30000, 32767),
        },
        ..ControllersConfig::default()
    };
    start_controllers(fake, &["service-lb"], config)
}

fn put_node(fake: &FakeApi, name: &str, ip: &str, ready: &str) {
    fake.put(
        known::nodes(),
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": {
            "conditions": [{"type": "Ready", "status": ready}],
            "addresses": [{"type": "InternalIP", "address": ip}, {"type": "Hostname", "address": name}]}}),
    );
}

fn put_service(fake: &FakeApi, spec: &Value) {
    fake.put(
        known::services(),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"}, "spec": spec}),
    );
}

/// The addresses of the only service.
fn ingress(services: &[Value]) -> Vec<&str> {
    let all = services[0]["status"]["loadBalancer"]["ingress"].as_array();
    let ips = all.into_iter().flatten().map(|i| i["ip"].as_str());
    ips.map(Option::unwrap_or_default).collect()
}

#[tokio::test]
async fn a_service_has_the_addresses_of_the_nodes_that_are_ready() {
    let fake = FakeApi::default();
    put_node(&fake, "n1", "192.0.2.1", "True");
    put_node(&fake, "n2", "192.0.2.2", "True");
    let ports = json!([{"protocol": "TCP", "port": 8080}]);
    put_service(&fake, &json!({"type": "LoadBalancer", "ports": ports}));
    let tasks = start(&fake, None);
    let services = known::services();
    fake.wait_for(services, "both nodes", |s| {
        ingress(s) == ["192.0.2.1", "192.0.2.2"]
    })
    .await;
    put_node(&fake, "n2", "192.0.2.2", "False");
    fake.wait_for(services, "the ready node", |s| ingress(s) == ["192.0.2.1"])
        .await;
    put_service(&fake, &json!({"type": "ClusterIP", "ports": ports}));
    fake.wait_for(services, "without addresses", |s| ingress(s).is_empty())
        .await;
    tasks.stop().await;
    assert_eq!(tasks.failure(), None);
}

#[tokio::test]
async fn an_address_of_the_pool_moves_to_another_node() {
    let fake = FakeApi::default();
    put_node(&fake, "n1", "192.0.2.1", "True");
    let ports = json!([{"protocol": "TCP", "port": 80}]);
    put_service(&fake, &json!({"type": "LoadBalancer", "ports": ports}));
    let tasks = start(&fake, Some("192.0.2.128/29"));
    let is_announced_by = |s: &[Value], node: &str| {
        s[0]["metadata"]["annotations"]["kontiki.dev/announced-by"] == node
    };
    let services = known::services();
    fake.wait_for(services, "an address and a node", |s| {
        ingress(s) == ["192.0.2.129"] && is_announced_by(s, "n1")
    })
    .await;
    put_node(&fake, "n2", "192.0.2.2", "True");
    put_node(&fake, "n1", "192.0.2.1", "Unknown");
    fake.wait_for(services, "the same address at another node", |s| {
        ingress(s) == ["192.0.2.129"] && is_announced_by(s, "n2")
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_service_with_slices_of_its_own_is_announced_until_the_controller_is_disabled() {
    let fake = FakeApi::default();
    put_node(&fake, "n1", "192.0.2.1", "True");
    put_node(&fake, "n2", "192.0.2.2", "True");
    let ports = json!([{"protocol": "TCP", "port": 80}]);
    put_service(
        &fake,
        &json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports}),
    );
    let metadata = json!({"name": "own", "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}});
    let endpoints = json!([{"addresses": ["192.0.2.2"], "nodeName": "n2"}]);
    fake.put(
        known::endpointslices(),
        json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}),
    );
    let announcer =
        |all: &[Value]| all[0]["metadata"]["annotations"][ANNOUNCED_BY_ANNOTATION].clone();
    let tasks = start(&fake, Some("192.0.2.224/28"));
    fake.wait_for(known::services(), "announced", |all| announcer(all) == "n2")
        .await;
    tasks.stop().await;
    let tasks = start_controllers(&fake, &["ttl"], ControllersConfig::default());
    fake.wait_for(known::services(), "withdrawn", |all| {
        announcer(all).is_null()
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn the_address_of_another_load_balancer_is_reported() {
    let fake = FakeApi::default();
    put_node(&fake, "n1", "192.0.2.1", "True");
    let ports = json!([{"protocol": "TCP", "port": 8080}]);
    put_service(&fake, &json!({"type": "LoadBalancer", "ports": ports}));
    let tasks = start(&fake, None);
    let services = known::services();
    let has = |ip: &'static str| move |all: &[Value]| ingress(all) == [ip];
    fake.wait_for(services, "assigned", has("192.0.2.1")).await;
    put_node(&fake, "n1", "192.0.2.2", "True");
    fake.wait_for(services, "moved", has("192.0.2.2")).await;
    let mut service = fake.objects(services).remove(0);
    service["status"]["loadBalancer"]["ingress"] = json!([{"ip": "192.0.2.200"}]);
    fake.put(services, service);
    fake.wait_for(known::events(), "one conflict", |events| {
        let names_it = |e: &Value| {
            e["message"]
                .as_str()
                .is_some_and(|m| m.contains("192.0.2.200"))
        };
        matches!(events, [e] if e["reason"] == "LoadBalancerConflict" && names_it(e))
    })
    .await;
    tasks.stop().await;
}
