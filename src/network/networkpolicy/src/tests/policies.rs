//! Tests which connections NetworkPolicies allow, with real packets in network namespaces. The node
//! has the pods `a`, `b` and `c` at 10.244.0.5 to 10.244.0.7, each with its name as the label
//! `app`, and an external host at 192.0.2.2.
//!
//! `put_pod(index, ips)` writes a Pod with these addresses in its status.
//! `Enforcement::admit` is the kubelet's call before it starts the containers of a new pod.

use std::net::UdpSocket;

use kontiki_json::json;

use crate::tests::node::{
    Enforcement, SHORT_TIMEOUT, TestNode, WAIT, connect, gets_echo, pod_ip, policy_resource,
    tcp_reaches, udp_reaches,
};

#[test]
#[ignore = "needs root"]
fn ingress_is_limited_to_peers_and_ports() {
    let test_node = TestNode::new();
    let _enforcement = Enforcement::start(&test_node);
    let [a, b, c] = [&test_node.pods[0], &test_node.pods[1], &test_node.pods[2]];
    assert!(tcp_reaches(b, "10.244.0.7:80"));
    assert!(
        !test_node.node.nft("list tables").contains("network-policy"),
        "there is no policy"
    );
    let from_a = json!({"from": [{"podSelector": {"matchLabels": {"app": "a"}}}], "ports": [{"port": "web"}, {"protocol": "UDP", "port": 79, "endPort": 80}]});
    test_node.put_policy_for_app("c", "c", &json!({"ingress": [from_a]}));
    test_node.wait_until_unreachable(b, "10.244.0.7:8080");
    assert!(tcp_reaches(a, "10.244.0.7:8080"));
    assert!(!tcp_reaches(a, "10.244.0.7:80"));
    assert!(udp_reaches(a, "10.244.0.7:80") && !udp_reaches(a, "10.244.0.7:8080"));
    assert!(!udp_reaches(b, "10.244.0.7:80"));
    assert!(!tcp_reaches(&test_node.external, "10.244.0.7:8080"));
    // Still allowed: the kubelet's probes, replies to the pod's own connections, and traffic to
    // other pods.
    assert!(tcp_reaches(&test_node.node, "10.244.0.7:80"));
    assert!(tcp_reaches(c, "10.244.0.6:80") && udp_reaches(c, "192.0.2.2:80"));
    assert!(tcp_reaches(a, "10.244.0.6:80"));
    let dropped = test_node
        .node
        .nft("list set ip kontiki-network-policy dropped-ingress");
    assert!(
        dropped.contains("10.244.0.6 . 10.244.0.7 . tcp . 8080"),
        "{dropped}"
    );

    test_node.api.remove(policy_resource(), "ns", "c");
    test_node.wait_until_reachable(b, "10.244.0.7:80");
    WAIT.until_blocking("the table is gone", || {
        !test_node.node.nft("list tables").contains("network-policy")
    });
}

#[test]
#[ignore = "needs root"]
fn egress_is_limited_to_ip_blocks() {
    let test_node = TestNode::new();
    let _enforcement = Enforcement::start(&test_node);
    let a = &test_node.pods[0];
    let block = json!({"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}});
    let spec =
        json!({"policyTypes": ["Egress"], "egress": [{"to": [block], "ports": [{"port": 80}]}]});
    test_node.put_policy_for_app("a", "a", &spec);
    test_node.wait_until_unreachable(a, "10.244.0.6:80");
    assert!(tcp_reaches(a, "192.0.2.2:80") && !tcp_reaches(a, "192.0.2.2:8080"));
    assert!(
        tcp_reaches(&test_node.pods[1], "10.244.0.5:80"),
        "ingress is not restricted"
    );
}

/// The node may reach all its pods, so no pod may spoof the node's address.
#[test]
#[ignore = "needs root"]
fn a_pod_cannot_spoof_the_address_of_the_node() {
    let test_node = TestNode::new();
    let _enforcement = Enforcement::start(&test_node);
    let (b, c) = (&test_node.pods[1], &test_node.pods[2]);
    b.ip("addr add 10.244.0.1/32 dev lo");
    let server = c.run_inside(|| UdpSocket::bind(("0.0.0.0", 9000)).expect("a free port"));
    server
        .set_read_timeout(Some(SHORT_TIMEOUT))
        .expect("a setting");
    let arrives = || {
        let spoofing = b.run_inside(|| UdpSocket::bind(("10.244.0.1", 0)).expect("a port"));
        spoofing
            .send_to(b"x", "10.244.0.7:9000")
            .expect("it is sent");
        server.recv(&mut [0]).is_ok()
    };
    assert!(arrives());
    test_node.put_policy_for_app("c", "c", &json!({}));
    WAIT.until_blocking("it is dropped", || !arrives());
    assert!(tcp_reaches(&test_node.node, "10.244.0.7:80"));
}

#[test]
#[ignore = "needs root"]
fn broadcasts_and_multicasts_do_not_reach_an_isolated_pod() {
    let test_node = TestNode::new();
    let _enforcement = Enforcement::start(&test_node);
    let (b, c) = (&test_node.pods[1], &test_node.pods[2]);
    let server = c.run_inside(|| UdpSocket::bind(("0.0.0.0", 9000)).expect("a free port"));
    server
        .set_read_timeout(Some(SHORT_TIMEOUT))
        .expect("a setting");
    let client = b.run_inside(|| UdpSocket::bind(("10.244.0.6", 0)).expect("a port"));
    client.set_broadcast(true).expect("a setting");
    let arrives = |to: &str| {
        client.send_to(b"x", (to, 9000)).expect("it is sent");
        server.recv(&mut [0]).is_ok()
    };
    let destinations = ["255.255.255.255", "224.0.0.1"];
    for to in destinations {
        WAIT.until_blocking(to, || arrives(to));
    }
    test_node.put_policy_for_app("c", "c", &json!({}));
    for to in destinations {
        WAIT.until_blocking(to, || !arrives(to));
    }
}

/// Policies apply to pod addresses: the destination is translated before the check, and the source
/// after it.
#[test]
#[ignore = "needs root"]
fn services_are_checked_by_their_endpoints() {
    let test_node = TestNode::new();
    test_node.node.nft(
        "add table ip t; \
         add chain ip t pre { type nat hook prerouting priority -100; }; \
         add rule ip t pre ip daddr 10.96.0.1 tcp dport 80 dnat to 10.244.0.7:8080; \
         add chain ip t post { type nat hook postrouting priority 100; }; \
         add rule ip t post ip saddr 10.244.0.0/24 masquerade",
    );
    let _enforcement = Enforcement::start(&test_node);
    let from_a = json!({"from": [{"podSelector": {"matchLabels": {"app": "a"}}}], "ports": [{"port": 8080}]});
    test_node.put_policy_for_app("c", "c", &json!({"ingress": [from_a]}));
    let (service, [a, b, c]) = (
        "10.96.0.1:80",
        [&test_node.pods[0], &test_node.pods[1], &test_node.pods[2]],
    );
    test_node.wait_until_unreachable(b, service);
    assert!(tcp_reaches(a, service));
    // A pod can always reach itself.
    assert!(tcp_reaches(c, service));
}

#[test]
#[ignore = "needs root"]
fn a_new_policy_blocks_existing_connections() {
    let test_node = TestNode::new();
    test_node.put_policy_for_app("other", "b", &json!({}));
    let _enforcement = Enforcement::start(&test_node);
    let mut old = connect(&test_node.pods[0], "10.244.0.7:80").expect("it connects");
    assert!(gets_echo(&mut old));
    test_node.put_policy_for_app("c", "c", &json!({}));
    WAIT.until_blocking("the connection is blocked", || !gets_echo(&mut old));
}

#[test]
#[ignore = "needs root"]
fn a_new_pod_has_no_network_without_its_policies() {
    let test_node = TestNode::new();
    test_node.put_pod(0, &[]);
    test_node.put_policy_for_app("a", "a", &json!({"policyTypes": ["Egress"], "egress": [{"to": [{"podSelector": {"matchLabels": {"app": "b"}}}]}]}));
    let enforcement = Enforcement::start(&test_node);
    let a = &test_node.pods[0];
    assert!(
        !tcp_reaches(a, "10.244.0.6:80"),
        "its policies are not known yet"
    );
    assert_eq!(enforcement.admit("a", pod_ip(0)), Ok(()));
    assert!(tcp_reaches(a, "10.244.0.6:80") && !tcp_reaches(a, "10.244.0.7:80"));
    // The result is the same once the pod's status has the address.
    test_node.put_pod(0, &[pod_ip(0)]);
    assert!(tcp_reaches(a, "10.244.0.6:80") && !tcp_reaches(a, "10.244.0.7:80"));
}

#[test]
#[ignore = "needs root"]
fn policies_apply_in_both_families_and_to_link_local_addresses() {
    let test_node = TestNode::with_families("IPv4,IPv6".parse().expect("valid"));
    let [a, b, c] = [&test_node.pods[0], &test_node.pods[1], &test_node.pods[2]];
    c.ip("addr add fe80::c/64 dev eth0 nodad");
    let index = b.ip("-o link show eth0");
    let index = index.split(':').next().expect("a number");
    let link_local = format!("[fe80::c%{index}]:80");
    test_node.wait_until_reachable(b, &link_local);

    let _enforcement = Enforcement::start(&test_node);
    let block = json!({"ipBlock": {"cidr": "2001:db8::/64", "except": ["2001:db8::100/120"]}});
    let from = json!([{"podSelector": {"matchLabels": {"app": "a"}}}, block]);
    test_node.put_policy_for_app(
        "c",
        "c",
        &json!({"ingress": [{"from": from, "ports": [{"port": "web"}]}]}),
    );
    test_node.wait_until_unreachable(b, "[fd00:10:244::7]:8080");
    // Neighbour discovery passes, although no policy allows it.
    test_node.wait_until_reachable(a, "[fd00:10:244::7]:8080");
    test_node.wait_until_reachable(&test_node.external, "[fd00:10:244::7]:8080");
    test_node.wait_until_reachable(&test_node.node, "[fd00:10:244::7]:80");
    assert!(!tcp_reaches(a, "[fd00:10:244::7]:80") && !tcp_reaches(b, &link_local));
    assert!(
        tcp_reaches(a, "10.244.0.7:8080") && !tcp_reaches(&test_node.external, "10.244.0.7:8080")
    );
    // This change affects only set and map elements.
    test_node.put_pod(0, &[pod_ip(0)]);
    test_node.wait_until_unreachable(a, "[fd00:10:244::7]:8080");
}
