//! Tests node ports on the node's loopback address, in network namespaces. The node's pods 0 and 1
//! run servers that answer with their names, `a` and `b`, and with the client's address.

use std::net::Ipv4Addr;

use kontiki_api::catalogue::known;
use kontiki_json::json;

use crate::tests::netns::cluster::{
    TestProxy, endpoint, node_with_pods, node_with_service, ports_with_node_port, put_slice,
    put_slice_of_pods, service_object,
};
use crate::tests::netns::node::{
    NODE_IP, SHORT_TIMEOUT, TIMEOUT, is_refused, sample_servers_and_client_ips, start_server,
    string_set, tcp_request, udp_request,
};

#[test]
#[ignore = "needs root"]
fn the_node_reaches_its_node_ports_on_localhost() {
    let (test_node, api) = node_with_pods();
    let node = &test_node.node;
    let spec = |port| json!({"type": "NodePort", "ports": ports_with_node_port(port)});
    let names = ["plain", "local", "sticky", "hashed", "host", "empty"];
    for (n, name) in (0..).zip(names) {
        let mut object = service_object(name, &format!("10.96.0.2{n}"), &spec(30080 + n));
        match name {
            "local" => object["spec"]["externalTrafficPolicy"] = "Local".into(),
            "sticky" => object["spec"]["sessionAffinity"] = "ClientIP".into(),
            // With IPVS, such a node port leads to the cluster IP.
            "hashed" => {
                object["metadata"]["annotations"] = json!({"kontiki.dev/ipvs-scheduler": "sh"});
            }
            _ => {}
        }
        api.put(known::services(), object);
    }
    for name in &names[..4] {
        put_slice_of_pods(&api, name, &[0, 1]);
    }
    put_slice(&api, "host", &[endpoint(NODE_IP, "n1")]);
    start_server(node, "host", NODE_IP, 8080);
    start_server(node, "own", Ipv4Addr::LOCALHOST, 7000);
    start_server(node, "resolver", [127, 0, 0, 53], 30080);
    let _proxy = TestProxy::start(&test_node, &api);

    for request in [tcp_request, udp_request] {
        let sample = |to| sample_servers_and_client_ips(|| request(node, to, TIMEOUT));
        for to in ["127.0.0.1:30080", "127.0.0.1:30081"] {
            let masqueraded = (string_set(&["a", "b"]), string_set(&["10.244.0.1"]));
            assert_eq!(sample(to), masqueraded, "{to}");
        }
        for to in ["127.0.0.1:30082", "127.0.0.1:30083"] {
            assert_eq!(sample(to).0.len(), 1, "{to}");
        }
        assert_eq!(sample("127.0.0.1:30084").0, string_set(&["host"]));
        assert!(is_refused(request(node, "127.0.0.1:30085", TIMEOUT)));
        let unchanged = (string_set(&["own"]), string_set(&["127.0.0.1"]));
        assert_eq!(sample("127.0.0.1:7000"), unchanged);
        assert_eq!(sample("127.0.0.53:30080").0, string_set(&["resolver"]));
    }
}

#[test]
#[ignore = "needs root"]
fn pods_and_neighbours_reach_nothing_on_the_localhost_of_the_node() {
    let spec = json!({"type": "NodePort", "ports": ports_with_node_port(30080)});
    let (test_node, _api, proxy) = node_with_service(&spec, &[1]);
    let node = &test_node.node;
    start_server(node, "own", Ipv4Addr::LOCALHOST, 7000);
    let clients = [
        (&test_node.pods[0], "10.244.0.1"),
        (&test_node.external_host, "192.0.2.1"),
    ];
    let set_localnet = |value| std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", value);
    for (client, gateway) in clients {
        client.ip("address flush lo");
        client.run_inside(|| set_localnet("1").expect("a setting"));
        client.ip(&format!("route add 127.0.0.1 via {gateway}"));
    }
    let answers = |to, timeout| {
        let both = [tcp_request, udp_request];
        let all = clients.map(|(client, _)| both.map(|request| request(client, to, timeout)));
        all.iter().flatten().filter(|answer| answer.is_ok()).count()
    };
    assert!(tcp_request(node, "127.0.0.1:30080", TIMEOUT).is_ok());
    assert_eq!(answers("127.0.0.1:7000", SHORT_TIMEOUT), 0);
    assert_eq!(answers("127.0.0.1:30080", SHORT_TIMEOUT), 0);

    // No rule is needed for that.
    proxy.stop();
    node.nft("flush ruleset");
    assert_eq!(answers("127.0.0.1:7000", SHORT_TIMEOUT), 0);

    // The clients would get through on a node with kube-proxy's sysctl.
    node.run_inside(|| set_localnet("1").expect("a setting"));
    assert_eq!(answers("127.0.0.1:7000", TIMEOUT), 4);
}
