//! Tests `ClientIP` session affinity of the service proxy, in network namespaces.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{SERVICE, TestProxy, node_port, node_with_service, slice};
use crate::node::{TIMEOUT, answers, eventually, eventually_every, tcp};

fn sticky(seconds: u32) -> Value {
    json!({"type": "NodePort", "ports": node_port(30080), "sessionAffinity": "ClientIP",
           "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}}})
}

#[test]
fn session_affinity_keeps_a_client_on_its_endpoint() {
    let (test_node, api, proxy) = node_with_service(&sticky(60), &[0, 1]);
    let request = || tcp(&test_node.node, SERVICE, TIMEOUT);
    let (first, _) = answers(request);
    assert_eq!(first.len(), 1, "{first:?}");
    let (outside, _) = answers(|| tcp(&test_node.external, "192.0.2.1:30080", TIMEOUT));
    assert_eq!(outside.len(), 1, "{outside:?}");
    let other: usize = if first.contains("a") { 1 } else { 0 };
    // The endpoint is removed and added again: the client stays on the endpoint that it moved to.
    slice(&api, "s", &[other]);
    eventually("the other pod responds", || {
        request().is_ok_and(|l| !first.contains(&l[..1]))
    });
    slice(&api, "s", &[0, 1]);
    eventually("both endpoints are programmed again", || {
        test_node.mentions("10.244.0.5") && test_node.mentions("10.244.0.6")
    });
    let (second, _) = answers(request);
    assert_eq!((second.len(), second.is_disjoint(&first)), (1, true));
    // A restart of the proxy keeps the affinity.
    proxy.stop();
    let _proxy = TestProxy::start(&test_node, &api);
    assert_eq!(answers(request).0, second);
}

/// kubernetes#89358: closed connections extended the affinity beyond its timeout.
#[test]
fn session_affinity_ends_after_its_timeout() {
    let (test_node, _, _proxy) = node_with_service(&sticky(1), &[0, 1]);
    let request = || tcp(&test_node.node, SERVICE, TIMEOUT).expect("an answer");
    let first = request();
    let longer = Duration::from_millis(1500);
    eventually_every(longer, "another endpoint answers", || request() != first);
}
