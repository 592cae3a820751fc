//! Tests that a node assigns and announces load balancer addresses in layer 2 mode, in network namespaces.

use std::net::Ipv4Addr;

use kontiki_api::catalogue::known;
use kontiki_reconcile::fake::FakeApi;
use serde_json::json;

use crate::cluster::{TestProxy, node_port, node_with_pods, service_object, slice};
use crate::node::{SHORT_TIMEOUT, TIMEOUT, eventually, refused, serve, tcp};

const IP: &str = "192.0.2.200";

/// A Service with a load balancer address that the node `by` announces.
fn announced(api: &FakeApi, by: &str) {
    let more = json!({"type": "LoadBalancer", "ports": node_port(30080)});
    let mut object = service_object("lb", "10.96.0.21", &more);
    object["metadata"]["annotations"] = json!({"kontiki.dev/announced-by": by});
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": IP}]}});
    api.put(known::services(), object);
}

#[test]
fn the_announcing_node_has_the_address_and_updates_neighbours() {
    let (test_node, api) = node_with_pods();
    serve(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 22);
    // Another node had the address before.
    test_node.external.ip(&format!(
        "neigh add {IP} lladdr 02:00:00:00:00:99 dev eth0 nud reachable"
    ));
    announced(&api, "n2");
    slice(&api, "lb", &[0]);
    let proxy = TestProxy::start(&test_node, &api);
    let to = |port: u16| format!("{IP}:{port}");
    assert!(tcp(&test_node.external, &to(80), SHORT_TIMEOUT).is_err());
    announced(&api, "n1");
    eventually("packets reach this node", || {
        tcp(&test_node.external, &to(80), SHORT_TIMEOUT).is_ok_and(|l| l.starts_with('a'))
    });
    assert!(
        refused(tcp(&test_node.external, &to(22), TIMEOUT)),
        "ports of the node are not reachable on the load balancer address"
    );
    assert!(refused(tcp(&test_node.external, &to(30080), TIMEOUT)));
    // The address stays without a proxy, and after a restart.
    proxy.stop();
    assert!(tcp(&test_node.external, &to(80), TIMEOUT).is_ok());
    let _proxy = TestProxy::start(&test_node, &api);
    assert!(tcp(&test_node.external, &to(80), TIMEOUT).is_ok());
    announced(&api, "n2");
    eventually("the address is removed from the node", || {
        !test_node.node.ip("-br addr").contains(IP)
    });
}
