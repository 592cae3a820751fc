//! Addresses, links, results and errors.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::support::{Namespace, Node, PLUGIN, execute};

const NONE: &Value = &Value::Null;

fn address(result: &Value) -> &str {
    result["ips"][0]["address"].as_str().expect("an address")
}

#[test]
fn invalid_requests_have_the_codes_of_the_specification() {
    let dir = tempfile::tempdir().expect("a directory");
    let valid = json!({"cniVersion": "0.4.0", "name": "n", "bridge": "b", "mtu": 1500,
        "ranges": ["10.0.0.0/24"], "dataDir": dir.path()});
    let with = |name: &str, value: Value| {
        let mut config = valid.clone();
        config[name] = value;
        config.to_string()
    };
    let call = |command, id, input: &str| {
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", id),
            ("CNI_IFNAME", "eth0"),
        ];
        execute(Command::new(PLUGIN).env_clear().envs(variables), input)
    };
    let ports = |mapping| with("runtimeConfig", json!({"portMappings": [mapping]}));
    for (command, id, input, code) in [
        ("ADD", "a", with("cniVersion", json!("0.2.0")), 1),
        ("GC", "a", valid.to_string(), 1),
        ("", "a", valid.to_string(), 4),
        ("MOVE", "a", valid.to_string(), 4),
        ("ADD", "../a", valid.to_string(), 4),
        ("ADD", "a", valid.to_string(), 4),
        ("ADD", "a", "{".to_owned(), 6),
        ("ADD", "a", with("name", json!("../n")), 7),
        ("ADD", "a", with("bridge", json!("b\" drop")), 7),
        ("ADD", "a", with("ranges", json!([])), 7),
        ("ADD", "a", with("ranges", json!(["10.0.0.0/31"])), 7),
        (
            "ADD",
            "a",
            ports(json!({"hostPort": 0, "containerPort": 1})),
            7,
        ),
        (
            "ADD",
            "a",
            ports(json!({"hostPort": 1, "containerPort": 1, "hostIP": "x"})),
            7,
        ),
        ("CHECK", "a", valid.to_string(), 7),
    ] {
        let error = call(command, id, &input).expect_err(&input);
        assert_eq!(error["code"], code, "{command} {input}: {error}");
    }
    let versions = call("VERSION", "", r#"{"cniVersion": "1.0.0"}"#).expect("VERSION");
    assert_eq!(versions["cniVersion"], "1.0.0");
    assert_eq!(versions["supportedVersions"][4], "1.1.0");
    assert_eq!(fs::read_dir(dir.path()).expect("it exists").count(), 0);
}

#[test]
#[ignore = "needs root"]
fn pods_reach_one_another_and_the_node_at_once() {
    let node = Node::new();
    let (a, first) = node.add("a", NONE);
    let (b, second) = node.add("b", NONE);
    let host = &node.namespace;
    for (client, server, to, source) in [
        (&a, &b, "[fd00:1::3]:80", "fd00:1::2"),
        (&a, &b, "10.244.1.3:80", "10.244.1.2"),
        (&a, &a, "127.0.0.1:80", "127.0.0.1"),
        (host, &a, "[fd00:1::2]:80", "fd00:1::1"),
        (&b, host, "192.0.2.1:80", "10.244.1.3"),
        (&b, host, "[2001:db8::1]:80", "fd00:1::3"),
    ] {
        assert_eq!(
            client.source_seen_by(server, to).as_deref(),
            Some(source),
            "{to}"
        );
    }
    assert!(!(a.sh("ip address") + &host.sh("ip address show kontiki0")).contains("tentative"));
    assert!(a.sh("ip link show eth0").contains("mtu 1450"));
    assert_eq!(host.sh("ip -d link").matches("hairpin on").count(), 2);
    assert_eq!(
        host.sh("cat /proc/sys/net/ipv6/conf/kontiki0/accept_ra"),
        "0\n"
    );
    assert_eq!(first["interfaces"][0], second["interfaces"][0]);

    // The bridge keeps its MAC address without ports. DEL needs no namespace, and can be repeated.
    for (id, namespace) in [
        ("a", &*a.path()),
        ("a", "/nonexistent"),
        ("b", ""),
        ("b", "/dev/null"),
    ] {
        node.call_program(PLUGIN.as_ref(), "DEL", (id, namespace), &node.config)
            .expect("DEL");
    }
    assert_eq!(node.leftovers(), [""; 0]);
    let mac = first["interfaces"][0]["mac"]
        .as_str()
        .expect("a MAC address");
    assert!(host.sh("ip link show kontiki0").contains(mac));
}

#[test]
#[ignore = "needs root"]
fn results_and_files_are_those_of_the_standard_plugins() {
    let (own, standard) = (Node::new(), Node::new());
    let (own_pod, own_result) = own.add("a", NONE);
    let pod = Namespace::new("a");
    let result = standard.call_standard("bridge", "ADD", &pod, NONE);
    let comparable = |node: &Node, pod: &Namespace, mut result: Value| {
        for (index, link) in result["interfaces"]
            .as_array_mut()
            .expect("a list")
            .iter_mut()
            .enumerate()
        {
            let namespace = if index == 2 { pod } else { &node.namespace };
            let shown = namespace.sh(&format!("ip link show {}", link["name"]));
            assert!(shown.contains(link["mac"].take().as_str().expect("a MAC address")));
        }
        result["interfaces"][1]["name"].take();
        assert_eq!(result["interfaces"][2]["sandbox"].take(), pod.path());
        result["dns"].take();
        let files = format!("cd {}; ls; cat *", node.addresses_dir().display());
        (
            result,
            pod.sh(&files),
            pod.sh(
                "ip route; ip -6 route show default; ip -4 -o address show eth0 | cut -d' ' -f2-",
            ),
        )
    };
    assert_eq!(
        comparable(&own, &own_pod, own_result),
        comparable(&standard, &pod, result)
    );

    // An upgrade and a rollback: each removes the pods of the other.
    standard.call("DEL", &pod, NONE).expect("DEL");
    own.call_standard("bridge", "DEL", &own_pod, NONE);
    assert_eq!([own.leftovers(), standard.leftovers()].concat(), [""; 0]);

    let result = own.call_standard("bridge", "ADD", &pod, NONE);
    assert_eq!(
        own.call("ADD", &pod, &json!({"prevResult": result})),
        Ok(result)
    );
}

#[test]
#[ignore = "needs root"]
fn a_chained_plugin_reads_the_result() {
    let node = Node::new();
    let (pod, result) = node.add("a", NONE);
    let fields = json!({"prevResult": result, "sysctl": {"net.ipv4.conf.eth0.arp_filter": "1"}});
    let chained = node.call_standard("tuning", "ADD", &pod, &fields);
    assert_eq!(chained["ips"], result["ips"]);
    node.call("CHECK", &pod, &json!({"prevResult": chained}))
        .expect("CHECK");
}

#[test]
#[ignore = "needs root"]
fn concurrent_pods_get_different_addresses_until_the_range_is_full() {
    let mut node = Node::new();
    node.config["ranges"] = json!(["fd00:1::/64", "10.244.1.0/28"]);
    // A crash between the creation of a file and its content has left this.
    fs::create_dir(node.addresses_dir()).expect("writable");
    fs::write(node.addresses_dir().join("10.244.1.7"), "").expect("writable");
    let pods = Vec::from_iter((0..16).map(|n| Namespace::new(&format!("pod{n}"))));
    let all = |command| {
        std::thread::scope(|scope| {
            let node = &node;
            let calls = pods
                .iter()
                .map(|pod| scope.spawn(move || node.call(command, pod, NONE)));
            let calls = Vec::from_iter(calls);
            Vec::from_iter(calls.into_iter().map(|call| call.join().expect("no panic")))
        })
    };
    let results = all("ADD");
    let addresses = results
        .iter()
        .flatten()
        .map(|r| r["ips"][1]["address"].to_string());
    assert_eq!(BTreeSet::from_iter(addresses).len(), 13);
    assert_eq!(
        results
            .iter()
            .filter(|r| r.as_ref().is_err_and(|e| e["code"] == 100))
            .count(),
        3
    );
    assert_eq!(node.leftovers().len(), 3 * 13);
    assert!(all("DEL").iter().all(Result::is_ok));
    assert_eq!(node.leftovers(), [""; 0]);
}

#[test]
#[ignore = "needs root"]
fn a_failed_add_leaves_nothing_and_spares_what_exists() {
    let node = Node::new();
    let pod = Namespace::new("a");
    let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
    for fields in [
        json!({"nft": "/bin/false", "runtimeConfig": ports}),
        // IPv6 needs 1280 bytes.
        json!({"mtu": 1000}),
        json!({"bridge": "out0"}),
        json!({"args": {"cni": {"ips": ["10.244.1.1"]}}}),
    ] {
        node.call("ADD", &pod, &fields)
            .expect_err(&fields.to_string());
        assert_eq!(node.leftovers(), [""; 0], "{fields}");
        node.call("DEL", &pod, &fields).expect("DEL");
    }
    node.call("ADD", &node.namespace, NONE)
        .expect_err("the node's namespace");

    node.call("ADD", &pod, NONE).expect("ADD");
    let before = BTreeSet::from_iter(node.leftovers());
    node.call("ADD", &pod, NONE).expect_err("eth0 exists");
    assert_eq!(BTreeSet::from_iter(node.leftovers()), before);
}

#[test]
#[ignore = "needs root"]
fn neighbours_learn_that_an_address_has_another_pod() {
    let node = Node::new();
    let requested =
        |mac| json!({"args": {"cni": {"ips": ["10.244.1.9/24", "fd00:1::9"], "mac": mac}}});
    let (client, _) = node.add("client", NONE);
    for (id, mac) in [("a", "02:00:00:00:00:0a"), ("b", "02:00:00:00:00:0b")] {
        let (pod, result) = node.add(id, &requested(mac));
        assert_eq!(address(&result), "10.244.1.9/24");
        for to in ["10.244.1.9:80", "[fd00:1::9]:80"] {
            assert!(client.source_seen_by(&pod, to).is_some(), "{to}");
        }
        assert_eq!(
            client.sh("ip neigh | grep '[.:]9 '").matches(mac).count(),
            2
        );
        node.call("ADD", &Namespace::new("c"), &requested(mac))
            .expect_err("it is taken");
        node.call("DEL", &pod, NONE).expect("DEL");
    }
}

#[test]
#[ignore = "needs root"]
fn another_range_replaces_the_gateway() {
    let node = Node::new();
    let (old, _) = node.add("a", NONE);
    let fields = json!({"cniVersion": "1.0.0", "ranges": ["10.244.2.0/24", "fd00:2::/64"]});
    let (_new, result) = node.add("b", &fields);
    assert_eq!(
        result["ips"][0],
        json!({"address": "10.244.2.2/24", "gateway": "10.244.2.1", "interface": 2})
    );
    let addresses = node
        .namespace
        .sh("ip -brief address show kontiki0 scope global");
    assert_eq!(
        Vec::from_iter(addresses.split_whitespace().skip(2)),
        ["10.244.2.1/24", "fd00:2::1/64"]
    );
    node.call("DEL", &old, &fields).expect("DEL");
    assert_eq!(node.leftovers().len(), 3);
}

#[test]
#[ignore = "needs root"]
fn check_finds_damage_and_gc_removes_unlisted_pods() {
    let mut node = Node::new();
    node.config["cniVersion"] = json!("1.1.0");
    node.config["runtimeConfig"] =
        json!({"portMappings": [{"hostPort": 8080, "containerPort": 80}]});
    let mut pods = Vec::new();
    for (in_pod, damage) in [
        (true, "ip -6 address flush eth0"),
        (true, "ip link set eth0 down"),
        (false, "ip address flush kontiki0"),
        (false, "nft flush ruleset"),
    ] {
        let (pod, result) = node.add(&format!("pod{}", pods.len()), NONE);
        let fields = json!({"prevResult": result});
        node.call("CHECK", &pod, &fields).expect("CHECK");
        if in_pod { &pod } else { &node.namespace }.sh(damage);
        assert_eq!(
            node.call("CHECK", &pod, &fields).expect_err(damage)["code"],
            102
        );
        pods.push(pod);
    }
    node.call("STATUS", &pods[0], NONE).expect("STATUS");
    let valid = json!({"cni.dev/valid-attachments": [{"containerID": "pod2", "ifname": "eth0"}]});
    node.call("GC", &pods[0], &valid).expect("GC");
    assert_eq!(node.leftovers().len(), 3);
    let rules = node
        .namespace
        .sh("nft list table ip kontiki-host-ports | grep 'dnat to'");
    assert_eq!(rules.trim(), "tcp dport 8080 dnat to 10.244.1.4:80");
}

#[test]
#[ignore = "needs root"]
fn loopback_answers_as_the_standard_plugin_does() {
    let node = Node::new();
    let pod = Namespace::new("a");
    let fields = json!({"type": "loopback", "cniVersion": "1.0.0"});
    node.call("CHECK", &pod, &fields).expect_err("lo is down");
    let result = node.call("ADD", &pod, &fields).expect("ADD");
    node.call("CHECK", &pod, &fields).expect("lo is up");
    let mut standard = node.call_standard("loopback", "ADD", &pod, &fields);
    standard["dns"] = result["dns"].clone();
    assert_eq!(result, standard);
    node.call("DEL", &pod, &fields).expect("DEL");
    node.call("CHECK", &pod, &fields).expect_err("lo is down");
}
