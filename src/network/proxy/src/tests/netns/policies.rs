//! Tests how the service proxy selects endpoints, in network namespaces: traffic policies,
//! terminating pods and topology hints.
//!
//! The node `n1` has the pods `a` and `b`, with the indexes 0 and 1. Servers respond with their
//! name and the client's address. `test_node.node` and `test_node.pods` are the network namespaces
//! that requests are sent from.

use std::io::ErrorKind;
use std::net::TcpStream;

use kontiki_json::json;

use crate::tests::netns::cluster::{
    SERVICE_ADDRESS, TestProxy, endpoint, node_with_pods, node_with_service, put_service_with_ip,
    put_slice, terminating_endpoint,
};
use crate::tests::netns::node::{
    SHORT_TIMEOUT, TIMEOUT, WAIT, connect, pod_ip, sample_servers_and_client_ips,
    send_byte_and_read_line, string_set, tcp_request,
};

#[test]
#[ignore = "needs root"]
fn the_internal_traffic_policy_local_uses_only_local_endpoints() {
    let (test_node, api) = node_with_pods();
    let local = json!({"internalTrafficPolicy": "Local"});
    put_service_with_ip(&api, "s", "10.96.0.20", &local);
    let remote_endpoint = endpoint(pod_ip(1), "n2");
    put_slice(
        &api,
        "s",
        &[endpoint(pod_ip(0), "n1"), remote_endpoint.clone()],
    );
    let _proxy = TestProxy::start(&test_node, &api);
    for from in [&test_node.node, &test_node.pods[1]] {
        let (servers, _) =
            sample_servers_and_client_ips(|| tcp_request(from, "10.96.0.20:80", TIMEOUT));
        assert_eq!(servers, string_set(&["a"]));
    }
    put_slice(&api, "s", &[remote_endpoint]);
    WAIT.until_blocking("packets are dropped without a local endpoint", || {
        tcp_request(&test_node.pods[0], "10.96.0.20:80", SHORT_TIMEOUT)
            .is_err_and(|e| e.kind() == ErrorKind::TimedOut)
    });
}

#[test]
#[ignore = "needs root"]
fn a_terminating_endpoint_gets_new_connections_only_if_it_is_the_last() {
    // The Service `s` has no further spec fields, and pod 0 as its only endpoint.
    let (test_node, api, _proxy) = node_with_service(&json!({}), &[0]);
    let mut old = connect(&test_node.pods[1], SERVICE_ADDRESS);
    let exchange_old = |s: &mut TcpStream| send_byte_and_read_line(s, TIMEOUT).expect("an answer");
    assert!(exchange_old(&mut old).starts_with('a'));
    put_slice(
        &api,
        "s",
        &[
            terminating_endpoint(pod_ip(0), "n1"),
            endpoint(pod_ip(1), "n1"),
        ],
    );
    WAIT.until_blocking("new connections go elsewhere", || {
        tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    let (servers, _) =
        sample_servers_and_client_ips(|| tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT));
    assert_eq!(servers, string_set(&["b"]));
    assert!(exchange_old(&mut old).starts_with('a'));
    put_slice(&api, "s", &[terminating_endpoint(pod_ip(0), "n1")]);
    WAIT.until_blocking(
        "the terminating endpoint serves, as it is the only one",
        || tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('a')),
    );
    assert!(exchange_old(&mut old).starts_with('a'));
}

#[test]
#[ignore = "needs root"]
fn zone_hints_select_the_endpoints() {
    let (test_node, api) = node_with_pods();
    let node = |zone: &str| {
        let labels = json!({"topology.kubernetes.io/zone": zone});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": labels}});
        api.put(kontiki_api::catalogue::known::nodes(), node);
    };
    node("z1");
    put_service_with_ip(&api, "s", "10.96.0.20", &json!({}));
    let mut endpoints = [0, 1].map(|i| endpoint(pod_ip(i), "n1"));
    for (e, zone) in endpoints.iter_mut().zip(["z1", "z2"]) {
        e["hints"] = json!({"forZones": [{"name": zone}]});
    }
    put_slice(&api, "s", &endpoints);
    let _proxy = TestProxy::start(&test_node, &api);
    let servers = || {
        sample_servers_and_client_ips(|| tcp_request(&test_node.node, "10.96.0.20:80", TIMEOUT)).0
    };
    WAIT.until_blocking("only the endpoint for zone z1 responds", || {
        servers() == string_set(&["a"])
    });
    node("z2");
    WAIT.until_blocking("only the endpoint for zone z2 responds", || {
        servers() == string_set(&["b"])
    });
    node("z3");
    WAIT.until_blocking("all endpoints respond, as no hint names zone z3", || {
        servers() == string_set(&["a", "b"])
    });
}
