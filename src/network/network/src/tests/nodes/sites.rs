//! Tests the pod network of nodes in three private networks. One router stands for all that is
//! between them.

use kontiki_api::object::{list, text};
use kontiki_json::json;
use kontiki_reconcile::sites::{LOCATIONS_ANNOTATION, UNENCRYPTED_CONDITION};

use super::*;
use crate::PARTITIONED_CONDITION;
use crate::node_view::MODE_ANNOTATION;
use crate::site_policy::SITE_POLICY_ANNOTATION;

/// Name, link, address, external address and site of each node.
const NODES: [(&str, &str, &str, &str, &str); 5] = [
    ("cloud1", "cloud", "172.31.0.10", "203.0.113.10", ""),
    ("cloud2", "cloud", "172.31.0.11", "", ""),
    ("office1", "office", "10.1.0.10", "203.0.113.20", "office"),
    ("home1", "home", "192.168.1.10", "", "home"),
    ("home2", "home", "192.168.1.11", "", "home"),
];
const LINKS: [(&str, &str); 3] = [
    ("cloud", "172.31.0.1"),
    ("office", "10.1.0.1"),
    ("home", "192.168.1.1"),
];
const ROUTER_RULES: &str = "add table ip isp
    add chain ip isp private { type filter hook prerouting priority -300; }
    add rule ip isp private ip daddr { 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 } counter drop
    add chain ip isp hairpin { type filter hook forward priority 0; }
    add rule ip isp hairpin iifname . oifname { cloud . cloud, home . home } counter drop
    add chain ip isp in { type nat hook prerouting priority -100; }
    add rule ip isp in dnat to ip daddr map { 203.0.113.10 : 172.31.0.10, 203.0.113.20 : 10.1.0.10 }
    add chain ip isp out { type nat hook postrouting priority 100; }
    add rule ip isp out snat to ip saddr map { 172.31.0.10 : 203.0.113.10, 10.1.0.10 : 203.0.113.20 }
    add rule ip isp out iifname cloud snat to 198.51.100.1 random
    add rule ip isp out iifname home snat to 198.51.100.2 random";

/// Starts the nodes with these indexes in [`NODES`].
pub(super) fn start(mode: NetworkMode, indexes: &[usize]) -> TestCluster {
    start_with(mode, indexes, false)
}

fn start_with(mode: NetworkMode, indexes: &[usize], allows_unencrypted_sites: bool) -> TestCluster {
    let dir = tempfile::tempdir().expect("a directory");
    let (api, router) = (
        FakeApi::default(),
        new_router(&LINKS.map(|(link, ip)| (link, format!("{ip}/24")))),
    );
    for rule in ROUTER_RULES.lines() {
        router.nft(rule.trim());
    }
    // The master runs no pods.
    let locations = json!([{"address": "172.31.0.5", "externalAddress": "203.0.113.5"}]);
    let metadata = json!({"namespace": "default", "name": "kubernetes", "annotations": {LOCATIONS_ANNOTATION: locations.to_string()}});
    let masters = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [{"addresses": ["172.31.0.5"]}]});
    api.put(known::endpointslices(), masters);
    let mut nodes = Vec::new();
    for (name, link, address, external, site) in indexes.iter().map(|i| NODES[*i]) {
        let (ns, address) = (NetworkNamespace::new(name), address.parse().expect("valid"));
        let (_, gateway) = LINKS.iter().find(|(l, _)| *l == link).expect("listed");
        router.ip(&format!(
            "link add {name} master {link} up type veth peer name eth0 netns {}",
            ns.name()
        ));
        ns.ip_batch(&format!(
            "addr add {address}/24 dev eth0\nlink set eth0 up\nroute add default via {gateway}\n"
        ));
        let range = format!("10.244.{}.0/24", nodes.len() + 1);
        api.put(known::nodes(), node_object(name, address, &range));
        let config = NetworkConfig {
            mode,
            allows_unencrypted_sites,
            external_address: external.parse().ok(),
            site: Some(site.to_owned()).filter(|site| !site.is_empty()),
            ..node_config(name, address, &dir.path().join(name))
        };
        nodes.push(TestNode {
            ns,
            pod: NetworkNamespace::new("pod"),
            config,
            address,
        });
    }
    let cluster = TestCluster {
        api,
        nodes,
        router,
        _dir: dir,
    };
    for node in &cluster.nodes {
        run_until(&cluster, node, |object| {
            !object["metadata"]["annotations"][MODE_ANNOTATION].is_null()
        });
    }
    for node in &cluster.nodes {
        run_until(&cluster, node, |_| true);
        run_cni_plugins(&node.config, &node.ns, &node.pod, "ADD", &Value::Null);
    }
    cluster
}

/// Runs the pod network of a node until its Node fulfils a condition.
pub(super) fn run_until(
    cluster: &TestCluster,
    node: &TestNode,
    condition: impl Fn(&Value) -> bool + Sync,
) {
    run_pod_network_until_ready_and(&node.ns, &node.config, &cluster.api, || {
        let object = cluster
            .api
            .object(known::nodes(), "", &node.config.node_name);
        condition(&object.expect("exists"))
    });
}

/// Checks that the pod of one node reaches the other's pod and address, with its own address.
pub(super) fn check_path(cluster: &TestCluster, from: usize, to: usize) {
    let pod_ip = |n: usize| format!("10.244.{}.2", n + 1);
    let (client, server) = (&cluster.nodes[from], &cluster.nodes[to]);
    for (address, ns) in [
        (pod_ip(to), &server.pod),
        (server.address.to_string(), &server.ns),
    ] {
        let seen = source_address_seen_by_server(&client.pod, &format!("{address}:7000"), ns);
        assert_eq!(seen, pod_ip(from));
    }
}

/// Checks that a program of one host reaches the private address of another.
pub(super) fn check_host_path(cluster: &TestCluster, from: usize, to: usize) {
    let (client, server) = (&cluster.nodes[from], &cluster.nodes[to]);
    source_address_seen_by_server(&client.ns, &format!("{}:7000", server.address), &server.ns);
}

/// Waits until a node reports that it is cut off, with this text.
pub(super) fn wait_for_partition(cluster: &TestCluster, node: usize, expected: &str) {
    run_until(cluster, &cluster.nodes[node], |object| {
        let mut conditions = list(object, &["status", "conditions"]).iter();
        conditions
            .any(|c| c["type"] == PARTITIONED_CONDITION && text(c, &["message"]).contains(expected))
    });
}

#[test]
#[ignore = "needs root"]
fn vxlan_crosses_fixed_translations_and_reports_a_masquerading_router() {
    let cluster = start_with(NetworkMode::Vxlan, &[0, 1, 2, 3], true);
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        check_path(&cluster, from, to);
        check_host_path(&cluster, from, to);
    }
    assert_eq!(cluster.router.packet_count("ip isp private"), 0);
    assert_eq!(cluster.router.packet_count("ip isp hairpin"), 0);
    wait_for_partition(&cluster, 3, "set network.mode to wireguard");
}

#[test]
#[ignore = "needs root"]
fn vxlan_neither_sends_to_another_site_nor_accepts_from_it() {
    let cluster = start(NetworkMode::Vxlan, &[0, 1, 2]);
    check_path(&cluster, 0, 1);
    wait_for_partition(&cluster, 2, "unencrypted; set network.mode to wireguard");
    for (node, other) in [(0, "203.0.113.20"), (2, "203.0.113.10")] {
        let ns = &cluster.nodes[node].ns;
        let peers = ns.nft("list set ip kontiki-network tunnel-peers");
        assert!(!peers.contains(other), "{peers}");
        assert!(
            !ns.ip("route")
                .contains(&format!("10.244.{}.0/24", 3 - node))
        );
    }
}

#[test]
#[ignore = "needs root"]
fn sites_that_an_earlier_release_has_connected_stay_so_and_report_it() {
    let mut cluster = start_with(NetworkMode::Vxlan, &[0, 2], true);
    for node in &mut cluster.nodes {
        node.config.allows_unencrypted_sites = false;
        let object = cluster
            .api
            .object(known::nodes(), "", &node.config.node_name);
        let mut object = object.expect("exists");
        let annotations = object["metadata"]["annotations"].as_object_mut();
        annotations.expect("there").remove(SITE_POLICY_ANNOTATION);
        cluster.api.put(known::nodes(), object);
    }
    for node in cluster.nodes.iter().chain(&cluster.nodes) {
        run_until(&cluster, node, |object| {
            let mut conditions = list(object, &["status", "conditions"]).iter();
            conditions.any(|c| c["type"] == UNENCRYPTED_CONDITION)
                && object["metadata"]["annotations"][SITE_POLICY_ANNOTATION] == "inherited"
        });
        check_path(&cluster, 0, 1);
    }
}
