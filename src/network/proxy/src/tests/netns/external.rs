//! Tests access to Services from outside the cluster, in network namespaces: node ports, external
//! IPs and load balancers.
//!
//! The node `n1` (192.0.2.1) has the pods `a` and `b`, with the indexes 0 and 1. Servers respond
//! with their name and the client's address.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use kontiki_json::json;

use crate::tests::netns::cluster::{
    TestProxy, endpoint, node_with_pods, node_with_service, ports_with_node_port,
    put_load_balancer, put_service_with_ip, put_slice, put_slice_of_pods, terminating_endpoint,
};
use crate::tests::netns::node::{
    EXTERNAL_IP, SHORT_TIMEOUT, TIMEOUT, TestNode, WAIT, is_refused, pod_ip,
    sample_servers_and_client_ips, start_server, string_set, tcp_request, udp_request,
};

#[test]
#[ignore = "needs root"]
fn node_ports_masquerade_unless_the_external_traffic_policy_is_local() {
    let node_port_spec = json!({"type": "NodePort", "ports": ports_with_node_port(30080)});
    // The Service is named `s`, and has the cluster IP 10.96.0.20.
    let (test_node, api, _proxy) = node_with_service(&node_port_spec, &[0, 1]);
    let (servers, clients) = sample_servers_and_client_ips(|| {
        tcp_request(&test_node.external_host, "192.0.2.1:30080", TIMEOUT)
    });
    assert_eq!(
        (servers, clients),
        (string_set(&["a", "b"]), string_set(&["10.244.0.1"]))
    );
    let clients: [&dyn Fn() -> std::io::Result<String>; 3] = [
        &|| udp_request(&test_node.external_host, "192.0.2.1:30080", TIMEOUT),
        &|| tcp_request(&test_node.node, "192.0.2.1:30080", TIMEOUT),
        &|| tcp_request(&test_node.pods[0], "10.244.0.1:30080", TIMEOUT),
    ];
    for request in clients {
        assert_eq!(
            sample_servers_and_client_ips(request).0,
            string_set(&["a", "b"])
        );
    }
    // Node ports are reachable only on the node's own addresses.
    assert!(is_refused(tcp_request(
        &test_node.node,
        "10.96.0.20:30080",
        TIMEOUT
    )));
    assert!(is_refused(tcp_request(
        &test_node.pods[0],
        "10.96.0.10:30080",
        TIMEOUT
    )));

    let local = json!({"type": "NodePort", "ports": ports_with_node_port(30080), "externalTrafficPolicy": "Local"});
    put_service_with_ip(&api, "s", "10.96.0.20", &local);
    let (local_endpoint, remote_endpoint) = (endpoint(pod_ip(0), "n1"), endpoint(pod_ip(1), "n2"));
    put_slice(&api, "s", &[local_endpoint, remote_endpoint.clone()]);
    let external = EXTERNAL_IP.to_string();
    let local_pod_without_masquerade = (string_set(&["a"]), string_set(&[&external]));
    WAIT.until_blocking("the policy is followed", || {
        sample_servers_and_client_ips(|| {
            tcp_request(&test_node.external_host, "192.0.2.1:30080", TIMEOUT)
        }) == local_pod_without_masquerade
    });
    for request in [tcp_request, udp_request] {
        assert_eq!(
            sample_servers_and_client_ips(|| request(
                &test_node.external_host,
                "192.0.2.1:30080",
                TIMEOUT
            )),
            local_pod_without_masquerade
        );
        // The policy does not apply to clients in the cluster.
        for from in [&test_node.node, &test_node.pods[0]] {
            let (servers, _) =
                sample_servers_and_client_ips(|| request(from, "192.0.2.1:30080", TIMEOUT));
            assert_eq!(servers, string_set(&["a", "b"]));
        }
    }

    put_slice(&api, "s", &[remote_endpoint]);
    WAIT.until_blocking("the local endpoint is gone", || {
        tcp_request(&test_node.external_host, "192.0.2.1:30080", SHORT_TIMEOUT).is_err()
    });
    let e = tcp_request(&test_node.external_host, "192.0.2.1:30080", SHORT_TIMEOUT)
        .expect_err("this node has no local endpoint");
    assert_eq!(
        e.kind(),
        ErrorKind::TimedOut,
        "dropped, not refused, so that load balancers try another node"
    );
    assert_eq!(
        sample_servers_and_client_ips(|| tcp_request(
            &test_node.pods[0],
            "192.0.2.1:30080",
            TIMEOUT
        ))
        .0,
        string_set(&["b"])
    );
}

/// Routes external addresses to the node, as a router or load balancer does.
fn route_to_node(test_node: &TestNode) {
    test_node
        .external_host
        .ip("route add 198.51.100.0/24 via 192.0.2.1");
}

#[test]
#[ignore = "needs root"]
fn external_addresses_are_forwarded_and_source_ranges_are_enforced() {
    let (test_node, api) = node_with_pods();
    route_to_node(&test_node);
    let external = json!({"externalIPs": ["198.51.100.1"]});
    put_service_with_ip(&api, "ext", "10.96.0.20", &external);
    put_slice_of_pods(&api, "ext", &[0]);
    let set_source_ranges = |ranges: kontiki_json::Value| {
        let more = json!({"loadBalancerSourceRanges": ranges});
        put_load_balancer(&api, "lb", "10.96.0.21", "198.51.100.2", &more);
    };
    set_source_ranges(json!(["192.0.2.0/25", "192.0.0.0/16"]));
    put_slice_of_pods(&api, "lb", &[1]);
    let _proxy = TestProxy::start(&test_node, &api);
    for (request, to, want) in [
        (
            tcp_request as fn(&_, &_, _) -> _,
            "198.51.100.1:80",
            "a 10.244.0.1",
        ),
        (udp_request, "198.51.100.2:80", "b 10.244.0.1"),
    ] {
        assert_eq!(
            request(&test_node.external_host, to, TIMEOUT).expect("an answer"),
            want
        );
    }
    let e = tcp_request(&test_node.pods[0], "198.51.100.2:80", SHORT_TIMEOUT)
        .expect_err("pods are outside the source ranges");
    assert_eq!(e.kind(), ErrorKind::TimedOut);
    set_source_ranges(json!(["203.0.113.0/24"]));
    WAIT.until_blocking("external clients are rejected", || {
        tcp_request(&test_node.external_host, "198.51.100.2:80", SHORT_TIMEOUT).is_err()
    });
    assert!(tcp_request(&test_node.external_host, "198.51.100.1:80", TIMEOUT).is_ok());
    set_source_ranges(json!([]));
    WAIT.until_blocking("all sources are allowed", || {
        tcp_request(&test_node.pods[0], "198.51.100.2:80", SHORT_TIMEOUT).is_ok()
    });
}

#[test]
#[ignore = "needs root"]
fn a_load_balancer_with_the_address_of_the_node_does_not_hide_host_ports() {
    let (test_node, api) = node_with_pods();
    start_server(&test_node.node, "host", Ipv4Addr::UNSPECIFIED, 22);
    start_server(&test_node.node, "kubelet", Ipv4Addr::UNSPECIFIED, 10250);
    let ports = json!({"ports": [{"name": "t", "protocol": "TCP", "port": 80},
                                 {"name": "t", "protocol": "TCP", "port": 10250}]});
    put_load_balancer(&api, "lb", "10.96.0.21", "192.0.2.1", &ports);
    put_slice_of_pods(&api, "lb", &[0]);
    // Host ports do not affect cluster IPs.
    let sticky = json!({"ports": ports["ports"], "sessionAffinity": "ClientIP"});
    put_service_with_ip(&api, "sticky", "10.96.0.22", &sticky);
    put_slice_of_pods(&api, "sticky", &[0]);
    let _proxy = TestProxy::start(&test_node, &api);
    let request = |to| tcp_request(&test_node.external_host, to, TIMEOUT).expect("an answer");
    assert!(request("192.0.2.1:80").starts_with("a "));
    assert!(request("192.0.2.1:22").starts_with("host "));
    assert!(request("192.0.2.1:10250").starts_with("kubelet "));
    for to in ["10.96.0.21:10250", "10.96.0.22:10250"] {
        assert!(tcp_request(&test_node.pods[0], to, TIMEOUT).is_ok_and(|l| l.starts_with("a ")));
    }
}

/// Status and body of the response to a health check.
fn check_health(test_node: &TestNode, port: u16) -> Option<(String, String)> {
    let to = SocketAddr::from((Ipv4Addr::new(192, 0, 2, 1), port));
    test_node.external_host.run_inside(|| {
        let mut stream = TcpStream::connect_timeout(&to, TIMEOUT).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        let request = b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        stream.write_all(request).ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        let (head, body) = text.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?;
        Some((status.to_owned(), body.to_owned()))
    })
}

#[test]
#[ignore = "needs root"]
fn health_checks_report_local_endpoints() {
    let (test_node, api) = node_with_pods();
    let local = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 31000});
    put_load_balancer(&api, "lb", "10.96.0.21", "198.51.100.2", &local);
    put_slice_of_pods(&api, "lb", &[0]);
    let _proxy = TestProxy::start(&test_node, &api);
    let (status, body) = check_health(&test_node, 31000).expect("an answer");
    let body: kontiki_json::Value = serde_json::from_str(&body).expect("JSON");
    let want = json!({"service": {"namespace": "default", "name": "lb"}, "localEndpoints": 1, "serviceProxyHealthy": true});
    assert_eq!((status.as_str(), body), ("200", want));
    put_slice(&api, "lb", &[terminating_endpoint(pod_ip(0), "n1")]);
    WAIT.until_blocking("the health check fails", || {
        check_health(&test_node, 31000).is_some_and(|(status, _)| status == "503")
    });
    put_load_balancer(&api, "lb", "10.96.0.21", "198.51.100.2", &json!({}));
    WAIT.until_blocking("the health check server has stopped", || {
        check_health(&test_node, 31000).is_none()
    });
}
