//! Tests the cluster IPs of Services in network namespaces: forwarding, rejection, and changes of
//! endpoints.
//!
//! The node `n1` has the pods `a` and `b`, with the indexes 0 and 1. Servers respond with their
//! name and the client's address. `node_with_service` adds the Service `s` at `SERVICE_ADDRESS`; it
//! takes extra fields of the spec, and the indexes of the endpoint pods.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Instant;

use kontiki_api::catalogue::known;
use kontiki_json::json;

use crate::tests::netns::cluster::{
    DNS_IP, SERVICE_ADDRESS, TestProxy, endpoint, node_with_pods, node_with_service,
    ports_with_node_port, put_service_with_ip, put_slice, put_slice_of_pods,
};
use crate::tests::netns::node::{
    NODE_IP, SHORT_TIMEOUT, TIMEOUT, TestNode, WAIT, assert_no_connection_fails, is_refused,
    pod_ip, sample_servers_and_client_ips, start_server, string_set, tcp_request, udp_client,
    udp_request, udp_request_from,
};

#[test]
#[ignore = "needs root"]
fn cluster_ips_forward_to_all_endpoints() {
    let (test_node, _, _proxy) = node_with_service(&json!({}), &[0, 1]);
    let (servers, clients) =
        sample_servers_and_client_ips(|| tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT));
    assert_eq!(servers, string_set(&["a", "b"]));
    assert_eq!(
        clients,
        string_set(&["10.244.0.1"]),
        "the address of the bridge"
    );
    let (servers, clients) =
        sample_servers_and_client_ips(|| udp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT));
    assert_eq!(
        (servers, clients),
        (string_set(&["a", "b"]), string_set(&["10.244.0.1"]))
    );
    // Connections from a pod are masqueraded only if the endpoint is the pod itself.
    for request in [
        |test_node: &TestNode| tcp_request(&test_node.pods[0], SERVICE_ADDRESS, TIMEOUT),
        |test_node: &TestNode| udp_request(&test_node.pods[0], SERVICE_ADDRESS, TIMEOUT),
    ] {
        let mut responses = std::collections::BTreeSet::new();
        for _ in 0..24 {
            responses.insert(request(&test_node).expect("an answer"));
        }
        assert_eq!(responses, string_set(&["a 10.244.0.1", "b 10.244.0.5"]));
    }
}

#[test]
#[ignore = "needs root"]
fn changes_are_programmed_and_removed_services_are_rejected() {
    let (test_node, api) = node_with_pods();
    let _proxy = TestProxy::start(&test_node, &api);
    put_service_with_ip(&api, "s", "10.96.0.20", &json!({}));
    put_slice_of_pods(&api, "s", &[0]);
    let start = Instant::now();
    WAIT.until_blocking("the new service answers", || {
        tcp_request(&test_node.node, "10.96.0.20:80", TIMEOUT).is_ok_and(|l| l.starts_with('a'))
    });
    eprintln!("from the change to an answer: {:?}", start.elapsed());
    put_slice_of_pods(&api, "s", &[1]);
    WAIT.until_blocking("the new endpoint answers", || {
        tcp_request(&test_node.node, "10.96.0.20:80", TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    api.remove(known::services(), "default", "s");
    WAIT.until_blocking("the service is gone", || {
        is_refused(tcp_request(&test_node.node, "10.96.0.20:80", TIMEOUT))
    });
    WAIT.until_blocking("no rule has the Service's address", || {
        !test_node.rules_contain_ip("10.96.0.20")
    });
}

#[test]
#[ignore = "needs root"]
fn no_connection_fails_while_endpoints_change() {
    let (test_node, api, _proxy) = node_with_service(&json!({}), &[0, 1]);
    let change = || {
        for (stays, leaves) in [(0, 1), (1, 0)] {
            put_slice_of_pods(&api, "s", &[stays]);
            let removed_ip = pod_ip(leaves).to_string();
            WAIT.until_blocking("the endpoint is removed", || {
                !test_node.rules_contain_ip(&removed_ip)
            });
            put_slice_of_pods(&api, "s", &[0, 1]);
            WAIT.until_blocking("the endpoint is programmed again", || {
                test_node.rules_contain_ip(&removed_ip)
            });
        }
    };
    assert_no_connection_fails(&test_node.pods[0], SERVICE_ADDRESS, change);
}

#[test]
#[ignore = "needs root"]
fn each_number_of_endpoints_is_balanced_and_no_connection_fails_between_them() {
    const NAMES: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    let (test_node, api) = (TestNode::new(), kontiki_reconcile::fake::FakeApi::default());
    let mut endpoints = Vec::new();
    for (name, last) in NAMES.into_iter().zip(101..) {
        let ip = Ipv4Addr::new(10, 244, 0, last);
        test_node.pods[0].ip(&format!("addr add {ip}/32 dev lo"));
        start_server(&test_node.pods[0], name, ip, 8080);
        endpoints.push(endpoint(ip, "n1"));
    }
    put_service_with_ip(&api, "s", "10.96.0.20", &json!({}));
    put_slice(&api, "s", &endpoints[..1]);
    let _proxy = TestProxy::start(&test_node, &api);
    let client = &test_node.pods[1];
    assert_no_connection_fails(client, SERVICE_ADDRESS, || {
        for count in (2..=NAMES.len()).chain([8, 1]) {
            put_slice(&api, "s", &endpoints[..count]);
            WAIT.until_blocking("exactly these endpoints answer", || {
                let request = |_| tcp_request(client, SERVICE_ADDRESS, TIMEOUT).expect("an answer");
                let servers = (0..count * 6).map(request).map(|line| line[..1].to_owned());
                string_set(&NAMES[..count]) == servers.collect()
            });
        }
    });
}

#[test]
#[ignore = "needs root"]
fn packets_without_an_endpoint_are_rejected_and_never_leave_the_node() {
    let (test_node, api) = node_with_pods();
    // Without a proxy such packets leave the node.
    udp_request(&test_node.pods[0], "10.96.77.1:9", SHORT_TIMEOUT).expect_err("no response");
    udp_request(&test_node.node, "10.96.77.2:9", SHORT_TIMEOUT).expect_err("no response");
    assert_eq!(test_node.leaked_packet_count(), 2);

    let node_port_spec = json!({"type": "NodePort", "externalIPs": ["198.51.100.9"], "ports": ports_with_node_port(30080)});
    put_service_with_ip(&api, "s", "10.96.0.20", &node_port_spec);
    let proxy = TestProxy::start(&test_node, &api);
    let all_refused = || {
        for to in [
            "10.96.0.20:80",
            "10.96.0.20:81",
            "10.96.77.1:9",
            "10.111.255.255:443",
        ] {
            for from in [&test_node.node, &test_node.pods[0]] {
                assert!(is_refused(tcp_request(from, to, TIMEOUT)), "TCP to {to}");
                assert!(is_refused(udp_request(from, to, TIMEOUT)), "UDP to {to}");
            }
        }
    };
    all_refused();
    for to in ["192.0.2.1:30080", "198.51.100.9:80"] {
        assert!(
            is_refused(tcp_request(&test_node.pods[0], to, TIMEOUT)),
            "TCP to {to}"
        );
        assert!(
            is_refused(udp_request(&test_node.pods[0], to, TIMEOUT)),
            "UDP to {to}"
        );
    }
    assert!(is_refused(tcp_request(
        &test_node.external_host,
        "192.0.2.1:30080",
        TIMEOUT
    )));
    assert_eq!(test_node.leaked_packet_count(), 2);

    // Packets are also rejected without a running proxy, and after all Services were removed.
    proxy.stop();
    all_refused();
    api.remove(known::services(), "default", "s");
    let _proxy = TestProxy::start(&test_node, &api);
    all_refused();
    assert_eq!(test_node.leaked_packet_count(), 2);
}

#[test]
#[ignore = "needs root"]
fn the_node_itself_can_be_an_endpoint() {
    let (test_node, api) = node_with_pods();
    start_server(&test_node.node, "host", NODE_IP, 8080);
    put_service_with_ip(&api, "kubernetes", "10.96.0.1", &json!({}));
    put_slice(&api, "kubernetes", &[endpoint(NODE_IP, "n1")]);
    let _proxy = TestProxy::start(&test_node, &api);
    for request in [tcp_request, udp_request] {
        assert_eq!(
            request(&test_node.pods[0], "10.96.0.1:80", TIMEOUT).expect("an answer"),
            "host 10.244.0.5"
        );
        assert!(request(&test_node.node, "10.96.0.1:80", TIMEOUT).is_ok());
    }
}

#[test]
#[ignore = "needs root"]
fn only_the_configured_ports_of_local_service_addresses_are_reachable() {
    let (test_node, api) = node_with_pods();
    put_service_with_ip(
        &api,
        "dns",
        "10.96.0.10",
        &json!({"ports": [{"name": "t", "protocol": "TCP", "port": 53},
        {"name": "u", "protocol": "UDP", "port": 53}, {"name": "m", "protocol": "TCP", "port": 9153}]}),
    );
    let _proxy = TestProxy::start(&test_node, &api);
    for from in [&test_node.node, &test_node.pods[0]] {
        let timeout_error =
            udp_request(from, "10.96.0.10:53", SHORT_TIMEOUT).expect_err("no endpoint yet");
        assert_eq!(
            timeout_error.kind(),
            ErrorKind::WouldBlock,
            "no ICMP error, so that the client can retry"
        );
        assert!(is_refused(udp_request(from, "10.96.0.10:9153", TIMEOUT)));
    }
    start_server(&test_node.node, "dns", DNS_IP, 10053);
    start_server(&test_node.node, "resolver", Ipv4Addr::UNSPECIFIED, 53);
    start_server(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 22);
    for from in [&test_node.node, &test_node.pods[0]] {
        for request in [tcp_request, udp_request] {
            let answer = request(from, "10.96.0.10:53", TIMEOUT).expect("an answer");
            assert!(answer.starts_with("dns"), "{answer}");
        }
        for port in [22, 9153] {
            let to = format!("10.96.0.10:{port}");
            assert!(is_refused(tcp_request(from, &to, TIMEOUT)), "port {port}");
        }
    }
    assert_eq!(
        udp_request(&test_node.pods[0], "10.96.0.10:53", TIMEOUT).expect("an answer"),
        "dns 10.244.0.5"
    );
    assert!(
        tcp_request(&test_node.pods[0], "10.244.0.1:22", TIMEOUT).is_ok(),
        "the node's port is reachable on the node's own address"
    );
}

#[test]
#[ignore = "needs root"]
fn udp_flows_to_removed_endpoints_are_deleted() {
    let (test_node, api, _proxy) = node_with_service(&json!({}), &[0]);
    let socket = udp_client(&test_node.node);
    let request = |timeout| udp_request_from(&socket, SERVICE_ADDRESS, timeout);
    assert!(request(TIMEOUT).expect("an answer").starts_with('a'));
    put_slice_of_pods(&api, "s", &[1]);
    WAIT.until_blocking("the same socket reaches the new endpoint", || {
        request(SHORT_TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    // A named target port can have another number on the same address.
    start_server(&test_node.pods[1], "moved", Ipv4Addr::UNSPECIFIED, 8081);
    api.put(known::endpointslices(), json!({
        "metadata": {"name": "s-1", "namespace": "default", "labels": {"kubernetes.io/service-name": "s"}},
        "addressType": "IPv4", "endpoints": [endpoint(pod_ip(1), "n1")],
        "ports": [{"name": "u", "protocol": "UDP", "port": 8081}]}));
    WAIT.until_blocking("the same socket reaches the new port", || {
        request(SHORT_TIMEOUT).is_ok_and(|l| l.starts_with("moved"))
    });
}

#[test]
#[ignore = "needs root"]
fn invalid_slices_do_not_affect_other_services() {
    let (test_node, api) = node_with_pods();
    start_server(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 8080);
    put_service_with_ip(&api, "s", "10.96.0.20", &json!({}));
    put_service_with_ip(&api, "t", "10.96.0.21", &json!({}));
    let garbage = [
        "10.96.0.20",
        "10.96.0.21",
        "127.0.0.1",
        "0.0.0.0",
        "255.255.255.255",
        "224.0.0.1",
        "x",
        "",
    ];
    let mut all: Vec<_> = garbage.iter().map(|a| endpoint(a, "n1")).collect();
    all.extend([0, 0, 1].map(|i| endpoint(pod_ip(i), "n1")));
    put_slice(&api, "s", &all);
    put_slice_of_pods(&api, "t", &[1]);
    let _proxy = TestProxy::start(&test_node, &api);
    for request in [tcp_request, udp_request] {
        let (servers, _) =
            sample_servers_and_client_ips(|| request(&test_node.pods[1], "10.96.0.20:80", TIMEOUT));
        assert_eq!(servers, string_set(&["a", "b"]));
        assert!(request(&test_node.pods[0], "10.96.0.21:80", TIMEOUT).is_ok());
    }
    assert!(tcp_request(&test_node.external_host, "192.0.2.1:8080", TIMEOUT).is_ok());
}
