//! Tests `ClientIP` session affinity of the service proxy, in network namespaces.
//!
//! The Service is named `s`. Its endpoints are given as pod indexes: 0 is the pod `a` (10.244.0.5),
//! 1 is `b` (10.244.0.6). A pod responds with its name and the client's address; the helper that
//! repeats a request returns the sets of both.

use std::time::Duration;

use kontiki_json::{Value, json};

use crate::tests::netns::cluster::{
    SERVICE_ADDRESS, TestProxy, node_with_service, ports_with_node_port, put_slice_of_pods,
};
use crate::tests::netns::node::{TIMEOUT, WAIT, sample_servers_and_client_ips, tcp_request};

fn spec_with_affinity(seconds: u32) -> Value {
    json!({"type": "NodePort", "ports": ports_with_node_port(30080), "sessionAffinity": "ClientIP",
           "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}}})
}

#[test]
#[ignore = "needs root"]
fn session_affinity_keeps_a_client_on_its_endpoint() {
    let (test_node, api, proxy) = node_with_service(&spec_with_affinity(60), &[0, 1]);
    let request = || tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT);
    let (first, _) = sample_servers_and_client_ips(request);
    assert_eq!(first.len(), 1, "{first:?}");
    let (outside, _) = sample_servers_and_client_ips(|| {
        tcp_request(&test_node.external_host, "192.0.2.1:30080", TIMEOUT)
    });
    assert_eq!(outside.len(), 1, "{outside:?}");
    let other: usize = if first.contains("a") { 1 } else { 0 };
    // The endpoint is removed and added again: the client stays on the endpoint that it moved to.
    put_slice_of_pods(&api, "s", &[other]);
    WAIT.until_blocking("the other pod responds", || {
        request().is_ok_and(|l| !first.contains(&l[..1]))
    });
    put_slice_of_pods(&api, "s", &[0, 1]);
    WAIT.until_blocking("both endpoints are programmed again", || {
        test_node.rules_contain_ip("10.244.0.5") && test_node.rules_contain_ip("10.244.0.6")
    });
    let (second, _) = sample_servers_and_client_ips(request);
    assert_eq!((second.len(), second.is_disjoint(&first)), (1, true));
    // A restart of the proxy keeps the affinity.
    proxy.stop();
    let _proxy = TestProxy::start(&test_node, &api);
    assert_eq!(sample_servers_and_client_ips(request).0, second);
}

/// kubernetes#89358: closed connections extended the affinity beyond its timeout.
#[test]
#[ignore = "needs root"]
fn session_affinity_ends_after_its_timeout() {
    let (test_node, _, _proxy) = node_with_service(&spec_with_affinity(1), &[0, 1]);
    let request = || tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).expect("an answer");
    let first = request();
    let longer = Duration::from_millis(1500);
    WAIT.every(longer)
        .until_blocking("another endpoint answers", || request() != first);
}
