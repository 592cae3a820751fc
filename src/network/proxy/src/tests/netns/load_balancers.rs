//! Tests that a node assigns and announces load balancer addresses in layer 2 mode, in network
//! namespaces. The proxy runs on the node `n1`. The Service's only endpoint is the pod with index
//! 0, whose responses start with its name, `a`.

use std::net::Ipv4Addr;

use kontiki_api::catalogue::known;
use kontiki_json::json;
use kontiki_reconcile::fake::FakeApi;

use crate::tests::netns::cluster::{
    TestProxy, node_with_pods, ports_with_node_port, put_slice_of_pods, service_object,
};
use crate::tests::netns::node::{
    SHORT_TIMEOUT, TIMEOUT, WAIT, is_refused, start_server, tcp_request,
};

const IP: &str = "192.0.2.200";

/// A Service with a load balancer address that the node `node` announces.
fn put_service_announced_by(api: &FakeApi, node: &str) {
    let spec = json!({"type": "LoadBalancer", "ports": ports_with_node_port(30080)});
    let mut object = service_object("lb", "10.96.0.21", &spec);
    object["metadata"]["annotations"] = json!({"kontiki.dev/announced-by": node});
    object["status"] = json!({"loadBalancer": {"ingress": [{"ip": IP}]}});
    api.put(known::services(), object);
}

#[test]
#[ignore = "needs root"]
fn an_address_is_announced_several_times() {
    let (test_node, api) = node_with_pods();
    let neighbour = &test_node.external_host;
    neighbour.nft("add table arp t");
    neighbour.nft("add chain arp t in { type filter hook input priority 0 ; }");
    neighbour.nft(&format!(
        "add rule arp t in arp operation reply arp saddr ip {IP} counter"
    ));
    put_service_announced_by(&api, "n1");
    let _proxy = TestProxy::start(&test_node, &api);
    WAIT.until_blocking("the third announcement", || {
        neighbour.packet_count("arp t in") >= 3
    });
}

#[test]
#[ignore = "needs root"]
fn the_announcing_node_has_the_address_and_updates_neighbours() {
    let (test_node, api) = node_with_pods();
    start_server(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 22);
    // Another node had the address before.
    test_node.external_host.ip(&format!(
        "neigh add {IP} lladdr 02:00:00:00:00:99 dev eth0 nud reachable"
    ));
    put_service_announced_by(&api, "n2");
    put_slice_of_pods(&api, "lb", &[0]);
    let proxy = TestProxy::start(&test_node, &api);
    let to = |port: u16| format!("{IP}:{port}");
    assert!(tcp_request(&test_node.external_host, &to(80), SHORT_TIMEOUT).is_err());
    put_service_announced_by(&api, "n1");
    WAIT.until_blocking("packets reach this node", || {
        tcp_request(&test_node.external_host, &to(80), SHORT_TIMEOUT)
            .is_ok_and(|l| l.starts_with('a'))
    });
    assert!(
        is_refused(tcp_request(&test_node.external_host, &to(22), TIMEOUT)),
        "ports of the node are not reachable on the load balancer address"
    );
    assert!(is_refused(tcp_request(
        &test_node.external_host,
        &to(30080),
        TIMEOUT
    )));
    // The address stays without a proxy, and after a restart.
    proxy.stop();
    assert!(tcp_request(&test_node.external_host, &to(80), TIMEOUT).is_ok());
    let _proxy = TestProxy::start(&test_node, &api);
    assert!(tcp_request(&test_node.external_host, &to(80), TIMEOUT).is_ok());
    put_service_announced_by(&api, "n2");
    WAIT.until_blocking("the address is removed from the node", || {
        !test_node.node.ip("-br addr").contains(IP)
    });
}
