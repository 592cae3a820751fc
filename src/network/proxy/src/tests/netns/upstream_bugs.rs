//! Regression tests for bugs of kube-proxy, mainly in IPVS mode. Each test names its issue in
//! kubernetes/kubernetes. The test for #66062 (policy Local and remote endpoints) is in `external`,
//! for #89358 in `affinity`, and the tests for scalability bugs are in `scale`.
//!
//! They run in network namespaces. The node `n1` has the pods `a` and `b`, with the indexes 0 and
//! 1, which respond with their name. `node_with_service` creates the Service `s`, with the pods of
//! the given indexes as its endpoints.

use std::net::Ipv4Addr;
use std::time::Duration;

use kontiki_api::catalogue::known;
use kontiki_json::json;

use crate::tests::netns::cluster::{
    SERVICE_ADDRESS, TestProxy, endpoint, node_with_pods, node_with_service, ports_with_node_port,
    put_load_balancer, put_service_with_ip, put_slice, put_slice_of_pods, terminating_endpoint,
};
use crate::tests::netns::node::{
    SHORT_TIMEOUT, TIMEOUT, WAIT, connect, connect_from_port, is_refused, pod_ip,
    sample_servers_and_client_ips, send_byte_and_read_line, start_server, string_set, tcp_request,
    udp_client, udp_request, udp_request_from,
};

/// #72236: Service addresses were assigned to the node, so that host ports were reachable on them.
#[test]
#[ignore = "needs root"]
fn host_ports_are_not_reachable_on_service_addresses() {
    let external = json!({"externalIPs": ["198.51.100.1"]});
    let (test_node, _, _proxy) = node_with_service(&external, &[0]);
    test_node
        .external_host
        .ip("route add 198.51.100.0/24 via 192.0.2.1");
    start_server(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 22);
    for from in [&test_node.node, &test_node.pods[0]] {
        assert!(is_refused(tcp_request(from, "10.96.0.20:22", TIMEOUT)));
        assert!(is_refused(udp_request(from, "10.96.0.20:22", TIMEOUT)));
    }
    assert!(tcp_request(&test_node.external_host, "198.51.100.1:80", TIMEOUT).is_ok());
    assert!(tcp_request(&test_node.external_host, "198.51.100.1:22", SHORT_TIMEOUT).is_err());
}

/// #127410: removing the Service removed the address of the node.
#[test]
#[ignore = "needs root"]
fn a_service_with_the_address_of_the_node_does_not_disconnect_it() {
    let (test_node, api) = node_with_pods();
    start_server(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 22);
    let _proxy = TestProxy::start(&test_node, &api);
    let addresses = test_node.node.ip("-br addr show dev out0");
    let host_answers = || {
        tcp_request(&test_node.external_host, "192.0.2.1:22", TIMEOUT)
            .is_ok_and(|l| l.starts_with("host"))
    };
    let external = json!({"externalIPs": ["192.0.2.1"]});
    put_service_with_ip(&api, "s", "10.96.0.20", &external);
    put_slice_of_pods(&api, "s", &[0]);
    WAIT.until_blocking("the service answers", || {
        tcp_request(&test_node.external_host, "192.0.2.1:80", TIMEOUT).is_ok()
    });
    assert!(host_answers());
    api.remove(known::services(), "default", "s");
    WAIT.until_blocking("the service is gone", || {
        tcp_request(&test_node.external_host, "192.0.2.1:80", SHORT_TIMEOUT).is_err()
    });
    assert!(host_answers());
    assert_eq!(test_node.node.ip("-br addr show dev out0"), addresses);
}

/// #59976: every node answered ARP requests for every service address.
#[test]
#[ignore = "needs root"]
fn the_node_sends_no_arp_for_service_addresses() {
    let external = json!({"externalIPs": ["198.51.100.1"]});
    let (test_node, _, _proxy) = node_with_service(&external, &[0]);
    test_node
        .external_host
        .ip("route add 10.96.0.0/12 dev eth0");
    test_node
        .external_host
        .ip("route add 198.51.100.0/24 dev eth0");
    for ip in ["10.96.0.20", "10.96.0.10", "198.51.100.1"] {
        let to = format!("{ip}:80");
        udp_request(&test_node.external_host, &to, SHORT_TIMEOUT).expect_err("no endpoint");
        let neighbour = test_node.external_host.ip(&format!("neigh show {ip}"));
        assert!(!neighbour.contains("lladdr"), "{neighbour}");
    }
    // ARP requests of the node do not have such an address as source either.
    assert!(tcp_request(&test_node.external_host, "192.0.2.1:22", TIMEOUT).is_err());
    assert!(
        test_node
            .external_host
            .ip("neigh show 192.0.2.1")
            .contains("lladdr")
    );
}

/// #93456: the address of a load balancer was not reachable from the node itself, and from pods in
/// its network.
#[test]
#[ignore = "needs root"]
fn load_balancer_addresses_are_reachable_from_the_node() {
    let (test_node, api) = node_with_pods();
    for (policy, ip) in [("Cluster", "198.51.100.2"), ("Local", "198.51.100.3")] {
        let more = json!({"externalTrafficPolicy": policy});
        let name = policy.to_lowercase();
        let cluster_ip = if policy == "Local" {
            "10.96.0.22"
        } else {
            "10.96.0.21"
        };
        put_load_balancer(&api, &name, cluster_ip, ip, &more);
        put_slice(&api, &name, &[endpoint(pod_ip(1), "n2")]);
    }
    let _proxy = TestProxy::start(&test_node, &api);
    for to in ["198.51.100.2:80", "198.51.100.3:80"] {
        for from in [&test_node.node, &test_node.pods[0]] {
            assert!(tcp_request(from, to, TIMEOUT).is_ok_and(|l| l.starts_with('b')));
        }
    }
}

/// #98465: node ports did not work with a host firewall.
#[test]
#[ignore = "needs root"]
fn node_ports_work_with_a_restrictive_host_firewall() {
    let node_port_spec = json!({"type": "NodePort", "ports": ports_with_node_port(30080)});
    let (test_node, _, _proxy) = node_with_service(&node_port_spec, &[0]);
    test_node.node.nft("add table ip firewall");
    test_node
        .node
        .nft("add chain ip firewall input { type filter hook input priority 0; policy drop; }");
    test_node
        .node
        .nft("add rule ip firewall input ct state established,related accept");
    assert!(tcp_request(&test_node.external_host, "192.0.2.1:30080", TIMEOUT).is_ok());
    assert!(udp_request(&test_node.external_host, "192.0.2.1:30080", TIMEOUT).is_ok());
}

/// #81775: a reused client port was forwarded to a removed pod, or its first packet was dropped.
#[test]
#[ignore = "needs root"]
fn reused_client_ports_connect_at_once() {
    let (test_node, api, _proxy) = node_with_service(&json!({}), &[0]);
    test_node.node.nft("add table ip t");
    for (chain, hook) in [("came", "prerouting"), ("went", "postrouting")] {
        test_node.node.nft(&format!(
            "add chain ip t {chain} {{ type filter hook {hook} priority 0; }}"
        ));
        test_node.node.nft(&format!(
            "add rule ip t {chain} tcp sport 4000 tcp flags & (syn | ack) == syn counter"
        ));
    }
    let request = || {
        test_node.pods[1].run_inside(|| {
            let mut stream = connect_from_port(4000, SERVICE_ADDRESS).expect("connects");
            send_byte_and_read_line(&mut stream, TIMEOUT).expect("an answer")
        })
    };
    for _ in 0..5 {
        assert!(request().starts_with('a'));
    }
    put_slice_of_pods(&api, "s", &[1]);
    WAIT.until_blocking("other clients are served by the new endpoint", || {
        tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    assert!(request().starts_with('b'));
    let [syns_in, syns_out] =
        ["came", "went"].map(|chain| test_node.node.packet_count(&format!("ip t {chain}")));
    assert!(syns_in >= 6, "{syns_in}");
    assert_eq!(syns_out, syns_in, "no SYN packet was dropped");
}

/// #57841, #99162, #71894: removing an endpoint or Service broke existing connections, or later
/// ones timed out.
#[test]
#[ignore = "needs root"]
fn removed_endpoints_and_services_do_not_break_connections() {
    let (test_node, api, _proxy) = node_with_service(&json!({}), &[0]);
    let mut old = connect(&test_node.pods[1], SERVICE_ADDRESS);
    assert!(send_byte_and_read_line(&mut old, TIMEOUT).is_ok());
    put_slice_of_pods(&api, "s", &[1]);
    WAIT.until_blocking("new connections go elsewhere", || {
        tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    assert!(send_byte_and_read_line(&mut old, TIMEOUT).is_ok_and(|l| l.starts_with('a')));
    api.remove(known::services(), "default", "s");
    WAIT.until_blocking("the service refuses", || {
        is_refused(tcp_request(&test_node.pods[1], SERVICE_ADDRESS, TIMEOUT))
    });
    put_service_with_ip(&api, "s", "10.96.0.20", &json!({}));
    WAIT.until_blocking("the service is back", || {
        tcp_request(&test_node.pods[0], SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
}

/// #84322: a client with a connection to a terminating pod got all new connections there as well.
#[test]
#[ignore = "needs root"]
fn new_connections_avoid_terminating_endpoints() {
    let sticky = json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 3600}}});
    let (test_node, api, _proxy) = node_with_service(&sticky, &[0]);
    let mut old = connect(&test_node.node, SERVICE_ADDRESS);
    assert!(send_byte_and_read_line(&mut old, TIMEOUT).is_ok());
    let both = [
        terminating_endpoint(pod_ip(0), "n1"),
        endpoint(pod_ip(1), "n1"),
    ];
    put_slice(&api, "s", &both);
    WAIT.until_blocking("new connections go elsewhere", || {
        tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok_and(|l| l.starts_with('b'))
    });
    assert!(send_byte_and_read_line(&mut old, TIMEOUT).is_ok_and(|l| l.starts_with('a')));
    let (servers, _) =
        sample_servers_and_client_ips(|| tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT));
    assert_eq!(servers, string_set(&["b"]));
}

/// #76664: endpoints of UDP services stayed in the kernel forever.
#[test]
#[ignore = "needs root"]
fn removed_udp_endpoints_are_deleted_from_the_kernel() {
    let only_udp = json!({"ports": [{"name": "u", "protocol": "UDP", "port": 80}]});
    let (test_node, api, _proxy) = node_with_service(&only_udp, &[0]);
    assert!(udp_request(&test_node.pods[1], SERVICE_ADDRESS, TIMEOUT).is_ok());
    assert!(test_node.rules_contain_ip("10.244.0.5"));
    put_slice_of_pods(&api, "s", &[1]);
    WAIT.until_blocking("the endpoint is removed from the kernel", || {
        !test_node.rules_contain_ip("10.244.0.5")
    });
}

/// #120076: the timeout for UDP flows was ignored.
#[test]
#[ignore = "needs root"]
fn udp_timeouts_follow_the_sysctl() {
    let (test_node, api) = node_with_pods();
    test_node.node.run_inside(|| {
        for name in ["udp_timeout", "udp_timeout_stream"] {
            let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
            std::fs::write(path, "1").expect("a setting");
        }
    });
    put_service_with_ip(&api, "s", "10.96.0.20", &json!({}));
    put_slice_of_pods(&api, "s", &[0, 1]);
    let _proxy = TestProxy::start(&test_node, &api);
    let socket = udp_client(&test_node.node);
    let request = || udp_request_from(&socket, SERVICE_ADDRESS, TIMEOUT).expect("an answer");
    let first = request();
    let longer = Duration::from_millis(2500);
    WAIT.every(longer)
        .until_blocking("another endpoint answers", || request() != first);
}

/// #71071, #72270: the proxy hung, or used the old address, after a pod had restarted with another
/// one.
#[test]
#[ignore = "needs root"]
fn a_restarted_pod_with_another_address_is_used() {
    let (test_node, api, _proxy) = node_with_service(&json!({}), &[0]);
    test_node.pods[0].ip("addr add 10.244.0.77/24 dev eth0");
    for ip in ["10.244.0.77", "10.244.0.5", "10.244.0.77"] {
        put_slice(&api, "s", &[endpoint(ip, "n1")]);
        WAIT.until_blocking("the new address is programmed", || {
            test_node.rules_contain_ip(ip)
        });
        assert!(tcp_request(&test_node.node, SERVICE_ADDRESS, TIMEOUT).is_ok());
    }
    WAIT.until_blocking("the old address is removed", || {
        !test_node.rules_contain_ip("10.244.0.5")
    });
}
