//! Tests the service proxy on a dual-stack node, in network namespaces.
//!
//! The node `n1` has the pods `a` and `b`, with the indexes 0 and 1. Servers respond with their
//! name and the client's address. The nftables chain `ip6 t seen` of `external_host` counts the
//! packets to IPv6 Service addresses that reach it.

use std::io::ErrorKind;
use std::net::Ipv6Addr;

use crate::{ProxyConfig, ProxyFamily};
use kontiki_api::catalogue::known;
use kontiki_base::DualStack;
use kontiki_host::testing::bridge_member_ipv6;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use crate::tests::netns::cluster::{
    SERVICE_ADDRESS, TestProxy, config, endpoint, ports_with_node_port, put_service_with_ip,
    put_slice_of_pods, service_object,
};
use crate::tests::netns::node::{
    SHORT_TIMEOUT, TIMEOUT, TestNode, WAIT, is_refused, sample_servers_and_client_ips,
    start_server, string_set, tcp_request, udp_client_at, udp_request, udp_request_from,
};

const SERVICE_IPV6: &str = "[fd00:10:96::20]:80";

fn node_with_pods() -> (TestNode, FakeApi) {
    let test_node = TestNode::dual_stack();
    start_server(&test_node.pods[0], "a", Ipv6Addr::UNSPECIFIED, 8080);
    start_server(&test_node.pods[1], "b", Ipv6Addr::UNSPECIFIED, 8080);
    (test_node, FakeApi::default())
}

fn start_dual_stack_proxy(test_node: &TestNode, api: &FakeApi) -> TestProxy {
    let ipv6 = ProxyFamily {
        node_ip: "2001:db8::1".parse().expect("valid"),
        service_cidr: "fd00:10:96::/112".parse().expect("valid"),
        cluster_cidr: Some("fd00:10:244::/56".parse().expect("valid")),
    };
    let families = DualStack::new(config().families.primary(), Some(ipv6));
    TestProxy::start_with(
        ProxyConfig {
            families,
            ..config()
        },
        test_node,
        api,
    )
}

/// Sets the IPv6 endpoints of the Service `s` to these pods.
pub(crate) fn put_ipv6_slice(api: &FakeApi, pods: &[usize]) {
    let endpoints: Vec<Value> = pods
        .iter()
        .map(|i| endpoint(bridge_member_ipv6(*i), "n1"))
        .collect();
    api.put(known::endpointslices(), json!({
        "metadata": {"name": "s-6", "namespace": "default", "labels": {"kubernetes.io/service-name": "s"}},
        "addressType": "IPv6", "endpoints": endpoints,
        "ports": [{"name": "t", "protocol": "TCP", "port": 8080}, {"name": "u", "protocol": "UDP", "port": 8080}]}));
}

#[test]
#[ignore = "needs root"]
fn cluster_ips_of_an_added_family_are_forwarded_or_rejected() {
    let (test_node, api) = node_with_pods();
    // Without a proxy such packets leave the node.
    udp_request(&test_node.pods[0], "[fd00:10:96::77]:9", SHORT_TIMEOUT).expect_err("no response");
    let leaked = || test_node.external_host.packet_count("ip6 t seen");
    WAIT.until_blocking("the packet has left", || leaked() == 1);
    let both = json!({"clusterIPs": ["10.96.0.20", "fd00:10:96::20"]});
    put_service_with_ip(&api, "s", "10.96.0.20", &both);
    put_slice_of_pods(&api, "s", &[0]);
    put_ipv6_slice(&api, &[0, 1]);
    TestProxy::start(&test_node, &api).stop();
    let proxy = start_dual_stack_proxy(&test_node, &api);
    assert_eq!(
        sample_servers_and_client_ips(|| tcp_request(&test_node.pods[1], SERVICE_ADDRESS, TIMEOUT))
            .0,
        string_set(&["a"])
    );
    let (servers, clients) =
        sample_servers_and_client_ips(|| tcp_request(&test_node.node, SERVICE_IPV6, TIMEOUT));
    assert_eq!(
        (servers, clients),
        (string_set(&["a", "b"]), string_set(&["fd00:10:244::1"]))
    );
    // Connections from a pod are masqueraded only if the endpoint is the pod itself.
    for request in [tcp_request, udp_request] {
        let (_, clients) =
            sample_servers_and_client_ips(|| request(&test_node.pods[0], SERVICE_IPV6, TIMEOUT));
        assert_eq!(clients, string_set(&["fd00:10:244::1", "fd00:10:244::5"]));
    }

    let socket = udp_client_at(&test_node.node, Ipv6Addr::UNSPECIFIED.into());
    let first = udp_request_from(&socket, SERVICE_IPV6, TIMEOUT).expect("an answer");
    put_ipv6_slice(&api, &[usize::from(first.starts_with('a'))]);
    WAIT.until_blocking("the same socket reaches the other endpoint", || {
        udp_request_from(&socket, SERVICE_IPV6, SHORT_TIMEOUT).is_ok_and(|line| line != first)
    });

    proxy.stop();
    assert!(tcp_request(&test_node.pods[0], SERVICE_IPV6, TIMEOUT).is_ok());
    for to in ["[fd00:10:96::20]:81", "[fd00:10:96::ffff]:443"] {
        for from in [&test_node.node, &test_node.pods[0]] {
            assert!(is_refused(tcp_request(from, to, TIMEOUT)), "TCP to {to}");
            assert!(is_refused(udp_request(from, to, TIMEOUT)), "UDP to {to}");
        }
    }
    assert_eq!(leaked(), 1);
}

#[test]
#[ignore = "needs root"]
fn external_clients_reach_node_ports_and_announced_addresses() {
    const BALANCER: &str = "[2001:db8::200]:80";
    let (test_node, api) = node_with_pods();
    start_server(&test_node.node, "host", Ipv6Addr::UNSPECIFIED, 22);
    let put_announced_service = |announcing_node: &str, sources: &[&str]| {
        let more = json!({"type": "LoadBalancer", "ports": ports_with_node_port(30080), "sessionAffinity": "ClientIP",
            "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": sources});
        let mut object = service_object("s", "fd00:10:96::20", &more);
        object["metadata"]["annotations"] = json!({"kontiki.dev/announced-by": announcing_node});
        object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "2001:db8::200"}]}});
        api.put(known::services(), object);
    };
    put_announced_service("n1", &[]);
    put_ipv6_slice(&api, &[0, 1]);
    let _proxy = start_dual_stack_proxy(&test_node, &api);
    for to in ["[2001:db8::1]:30080", BALANCER] {
        let (servers, clients) =
            sample_servers_and_client_ips(|| tcp_request(&test_node.external_host, to, TIMEOUT));
        assert_eq!(
            (servers.len(), clients),
            (1, string_set(&["2001:db8::2"])),
            "{to}"
        );
    }
    for request in [tcp_request, udp_request] {
        request(&test_node.node, "[::1]:30080", TIMEOUT).expect("an answer on localhost");
    }
    assert!(
        is_refused(tcp_request(
            &test_node.external_host,
            "192.0.2.1:30080",
            TIMEOUT
        )),
        "the Service has no IPv4"
    );
    assert!(
        is_refused(tcp_request(
            &test_node.external_host,
            "[2001:db8::200]:22",
            TIMEOUT
        )),
        "ports of the node are not reachable on the load balancer address"
    );

    put_announced_service("n1", &["192.0.2.0/24", "2001:db8::/64"]);
    WAIT.until_blocking("packets from pods are dropped", || {
        tcp_request(&test_node.pods[0], BALANCER, SHORT_TIMEOUT)
            .is_err_and(|e| e.kind() == ErrorKind::TimedOut)
    });
    assert!(tcp_request(&test_node.external_host, BALANCER, TIMEOUT).is_ok());
    put_announced_service("n2", &[]);
    WAIT.until_blocking("the address is removed from the node", || {
        !test_node.node.ip("-br addr").contains("2001:db8::200")
    });
}
