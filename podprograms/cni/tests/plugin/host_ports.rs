//! Host ports.

use std::net::UdpSocket;
use std::process::Command;

use serde_json::{Value, json};

use super::support::{Namespace, Node, PLUGIN, TIMEOUT, execute};

/// A mapping to port 80, as containerd writes it.
fn mapping(protocol: &str, host_ip: &str, port: u16) -> Value {
    json!({"HostPort": port, "ContainerPort": 80, "Protocol": protocol, "HostIP": host_ip})
}

fn ports(mappings: &[Value]) -> Value {
    json!({"runtimeConfig": {"portMappings": mappings}})
}

fn restore(node: &Node, pods: &Value) {
    let input = node.config_with(&json!({"pods": pods})).to_string();
    let run = || execute(Command::new(PLUGIN).arg("restore-host-ports"), &input);
    node.namespace.run(run).expect("restored");
}

#[test]
#[ignore = "needs root"]
fn every_client_reaches_a_host_port_at_the_addresses_of_the_node() {
    let node = Node::new();
    let (host, outside) = (&node.namespace, &node.neighbour);
    // As with IPVS.
    host.sh("ip route add local 10.96.0.0/12 dev lo");
    let fields = ports(&[
        mapping("tcp", "", 8080),
        mapping("tcp", "192.0.2.11", 8081),
        mapping("tcp", "0.0.0.0", 8082),
        mapping("tcp", "127.0.0.1", 8083),
        mapping("sctp", "", 8084),
    ]);
    let (pod, _) = node.add("a", &fields);
    let (other, _) = node.add("b", &json!({"runtimeConfig": {"portMappings": null}}));
    for (client, to, source) in [
        (outside, "192.0.2.1:8080", Some("192.0.2.2")),
        (outside, "[2001:db8::1]:8080", Some("2001:db8::2")),
        (host, "192.0.2.1:8080", Some("192.0.2.1")),
        (host, "127.0.0.1:8080", Some("10.244.1.1")),
        (host, "[::1]:8080", None),
        (&other, "192.0.2.1:8080", Some("10.244.1.1")),
        (&other, "10.96.0.1:8080", None),
        (&pod, "192.0.2.1:8080", Some("10.244.1.1")),
        (&pod, "[2001:db8::1]:8080", Some("fd00:1::1")),
        (outside, "192.0.2.11:8081", Some("192.0.2.2")),
        (outside, "192.0.2.1:8081", None),
        (outside, "192.0.2.1:8082", Some("192.0.2.2")),
        (outside, "[2001:db8::1]:8082", None),
        (host, "127.0.0.1:8083", Some("10.244.1.1")),
        (outside, "192.0.2.1:8083", None),
        (outside, "192.0.2.1:8084", None),
    ] {
        assert_eq!(
            client.source_seen_by(&pod, to).as_deref(),
            source,
            "{} to {to}",
            client.id
        );
    }
    assert_eq!(
        host.sh("nft list ruleset | grep -c 'sctp dport 8084 dnat'"),
        "2\n"
    );

    // DEL needs no mappings.
    node.call("DEL", &pod, &Value::Null).expect("DEL");
    assert!(!host.sh("nft list ruleset").contains("808"));
}

#[test]
#[ignore = "needs root"]
fn pods_do_not_reach_the_loopback_addresses_of_the_node() {
    let node = Node::new();
    let (pod, _) = node.add("a", &ports(&[mapping("tcp", "", 8080)]));
    pod.sh("ip link set lo down; ip address flush lo; echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet");
    let server = node
        .namespace
        .run(|| UdpSocket::bind("0.0.0.0:53").expect("a free port"));
    server.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let client = pod.run(|| UdpSocket::bind("0.0.0.0:0").expect("a free port"));
    client.send_to(b"1", "127.0.0.1:53").expect("sent");
    client.send_to(b"2", "10.244.1.1:53").expect("sent");
    let mut first = [0];
    server.recv(&mut first).expect("a packet");
    assert_eq!(&first, b"2");
}

#[test]
#[ignore = "needs root"]
fn a_udp_flow_follows_its_host_port() {
    let node = Node::new();
    // The rules of another pod make the kernel track flows.
    let _other = node.add("other", &ports(&[mapping("tcp", "", 1)]));
    let bind = |namespace: &Namespace, address| {
        let socket = namespace.run(|| UdpSocket::bind(address).expect("a free port"));
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        socket
    };
    let client = bind(&node.neighbour, "[::]:5000");
    let expect_at = |server: &UdpSocket| {
        for to in ["[::ffff:192.0.2.1]:5353", "[2001:db8::1]:5353"] {
            client.send_to(b"?", to).expect("sent");
            server.recv(&mut [0]).expect(to);
        }
    };
    let on_node = bind(&node.namespace, "[::]:5353");
    expect_at(&on_node);
    let fields = ports(&[mapping("udp", "", 5353)]);
    let (a, _) = node.add("a", &fields);
    expect_at(&bind(&a, "[::]:80"));
    let (b, _) = node.add("b", &fields);
    let in_b = bind(&b, "[::]:80");
    expect_at(&in_b);
    node.call("DEL", &a, &fields).expect("DEL");
    expect_at(&in_b);
    node.call("DEL", &b, &fields).expect("DEL");
    expect_at(&on_node);
}

#[test]
#[ignore = "needs root"]
fn rules_are_restored_for_running_pods() {
    let node = Node::new();
    let (pod, _) = node.add("a", &ports(&[mapping("tcp", "", 8080)]));
    let (rebooted, _) = node.add("b", &ports(&[mapping("tcp", "", 8080)]));
    rebooted.sh("ip link delete eth0");
    node.namespace.sh("nft flush ruleset");
    assert_eq!(node.neighbour.source_seen_by(&pod, "192.0.2.1:8080"), None);
    restore(&node, &json!([]));
    assert!(
        node.neighbour
            .source_seen_by(&pod, "192.0.2.1:8080")
            .is_some()
    );
}

#[test]
#[ignore = "needs root"]
fn pods_of_portmap_are_restored_and_lose_their_rules() {
    let node = Node::new();
    let start = |id, port| {
        let pod = Namespace::new(id);
        let mut fields = ports(&[mapping("tcp", "", port), mapping("udp", "", port)]);
        fields["prevResult"] = node.call_standard("bridge", "ADD", &pod, &Value::Null);
        node.call_standard("portmap", "ADD", &pod, &fields);
        (pod, fields)
    };
    let rules = || {
        node.namespace
            .sh("iptables-save; ip6tables-save; nft list ruleset")
    };
    let ((a, a_fields), (b, b_fields)) = (start("a", 8080), start("ab", 8081));
    node.call("DEL", &a, &a_fields).expect("DEL");
    assert!(
        !rules().contains("8080") && rules().contains("8081"),
        "{}",
        rules()
    );

    node.namespace.sh("iptables -t nat -F PREROUTING");
    let result = &b_fields["prevResult"];
    restore(
        &node,
        &json!([{
            "attachment": {"containerID": "ab", "ifname": "eth0"},
            "port": result["interfaces"][1]["name"],
            "addresses": [result["ips"][0]["address"], result["ips"][1]["address"]],
            "portMappings": b_fields["runtimeConfig"]["portMappings"],
        }]),
    );
    assert!(
        node.neighbour
            .source_seen_by(&b, "192.0.2.1:8081")
            .is_some()
    );
    node.call("DEL", &b, &b_fields).expect("DEL");
    assert!(
        !rules().contains("8081") && !rules().contains("CNI-DN-"),
        "{}",
        rules()
    );
    assert_eq!(node.leftovers(), [""; 0]);
}
