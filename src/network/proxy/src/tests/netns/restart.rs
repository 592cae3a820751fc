//! Tests that connections survive a restart of the service proxy, and that cleanup removes only its
//! own state. Runs in network namespaces.
//!
//! The node has the pods `a` and `b`, with the indexes 0 and 1. Servers respond with their name and
//! the client's address. `node_with_service` creates the Service `s` from extra fields for its spec
//! and the indexes of the pods that are its endpoints.

use crate::cleanup;
use kontiki_base::Tasks;
use kontiki_host::HostNetwork;
use kontiki_json::json;

use crate::tests::netns::cluster::{
    SERVICE_ADDRESS, TestProxy, config, node_with_pods, node_with_service, put_service_with_ip,
    put_slice_of_pods,
};
use crate::tests::netns::node::{
    SHORT_TIMEOUT, TIMEOUT, WAIT, assert_no_connection_fails, connect, send_byte_and_read_line,
    tcp_request, udp_client, udp_request_from,
};

#[test]
#[ignore = "needs root"]
fn connections_survive_a_restart_and_changes_of_endpoints() {
    let (test_node, api, proxy) = node_with_service(&json!({}), &[0]);
    let mut stream = connect(&test_node.pods[1], SERVICE_ADDRESS);
    assert_eq!(
        send_byte_and_read_line(&mut stream, TIMEOUT).expect("an answer"),
        "a 10.244.0.6"
    );
    proxy.stop();
    assert!(
        send_byte_and_read_line(&mut stream, TIMEOUT).is_ok(),
        "the connection works while no proxy runs"
    );
    assert!(
        tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok(),
        "new connections work as well"
    );
    let _proxy = TestProxy::start(&test_node, &api);
    assert!(
        send_byte_and_read_line(&mut stream, TIMEOUT).is_ok(),
        "a new proxy took over"
    );
    put_slice_of_pods(&api, "s", &[1]);
    WAIT.until_blocking("new connections go elsewhere", || {
        tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    assert!(
        send_byte_and_read_line(&mut stream, TIMEOUT).is_ok(),
        "the old connection stays with its endpoint, which still answers"
    );
}

#[test]
#[ignore = "needs root"]
fn no_connection_fails_while_the_proxy_restarts() {
    let (test_node, api, proxy) = node_with_service(&json!({}), &[0, 1]);
    proxy.stop();
    let restart = || (0..3).for_each(|_| TestProxy::start(&test_node, &api).stop());
    assert_no_connection_fails(&test_node.pods[0], SERVICE_ADDRESS, restart);
}

#[test]
#[ignore = "needs root"]
fn udp_flows_to_endpoints_removed_during_a_restart_are_deleted() {
    let (test_node, api, proxy) = node_with_service(&json!({}), &[0]);
    let socket = udp_client(&test_node.node);
    let request = |timeout| udp_request_from(&socket, SERVICE_ADDRESS, timeout);
    assert!(request(TIMEOUT).expect("an answer").starts_with('a'));
    proxy.stop();
    put_slice_of_pods(&api, "s", &[1]);
    assert!(
        request(TIMEOUT).expect("an answer").starts_with('a'),
        "the rules stay while no proxy runs"
    );
    let _proxy = TestProxy::start(&test_node, &api);
    WAIT.until_blocking("the same socket reaches the new endpoint", || {
        request(SHORT_TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
}

#[test]
#[ignore = "needs root"]
fn cleanup_is_idempotent_and_keeps_rules_of_other_programs() {
    let (test_node, api) = node_with_pods();
    test_node.node.nft("add table ip other");
    test_node
        .node
        .nft("add chain ip other seen { type filter hook forward priority 0; }");
    // Lists the links without their state, which the kernel updates with a delay.
    let links = || {
        let all = test_node.node.ip("-br link");
        let links = all
            .lines()
            .map(|l| l.split_whitespace().next().map(str::to_owned));
        links.collect::<Vec<_>>()
    };
    let (before, rules) = (links(), test_node.node.nft("list ruleset"));
    let sticky = json!({"sessionAffinity": "ClientIP"});
    put_service_with_ip(&api, "s", "10.96.0.20", &sticky);
    put_slice_of_pods(&api, "s", &[0, 1]);
    TestProxy::start(&test_node, &api).stop();
    assert!(test_node.rules_contain_ip("10.96.0.20"));
    test_node.node.block_on(|| async {
        let tasks = Tasks::default();
        let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
        for _ in 0..2 {
            cleanup(&host, config().families.map(|f| f.service_cidr))
                .await
                .expect("works");
        }
        tasks.stop().await;
    });
    assert_eq!(test_node.node.nft("list ruleset"), rules);
    assert_eq!(links(), before);
    assert!(!test_node.node.ip("route").contains("10.96."));
    assert!(!test_node.rules_contain_ip("10.96.0.20"));
}
