//! Tests of the pod network in mode `wireguard`, in network namespaces. `tests/vm` runs them on a
//! kernel with WireGuard, and on one without.

use std::net::TcpStream;

use crate::node_view::WIREGUARD_KEY_ANNOTATION;
use crate::{NetworkConfig, PodNetwork, VXLAN_LINK, WIREGUARD_LINK};
use kontiki_api::catalogue::known;
use kontiki_base::{Tasks, error_chain};
use kontiki_config::NetworkMode;
use kontiki_host::HostNetwork;
use kontiki_host::testing::NetworkNamespace;
use kontiki_reconcile::fake::FakeApi;

use super::{TestCluster, check_connectivity, sites};
use crate::tests::ipv6;
use crate::tests::support::{
    TIMEOUT, node_config, run_pod_network_until_ready_and, source_address_seen_by_server,
};

/// Counts the packets that leave a node outside of the tunnel, whose UDP port is 8473.
const CLEARTEXT_RULES: [&str; 3] = [
    "add table ip seen",
    "add chain ip seen cleartext { type filter hook postrouting priority 200; }",
    "add rule ip seen cleartext oifname eth0 meta l4proto . th dport != { udp . 8473 } counter",
];

#[test]
#[ignore = "needs a virtual machine"]
fn without_wireguard_the_network_refuses_to_start_and_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = NetworkNamespace::new("node");
    let config = NetworkConfig {
        mode: NetworkMode::WireGuard,
        ..node_config("n1", [127, 0, 0, 1].into(), dir.path())
    };
    let refusal = node.block_on(|| async {
        let tasks = Tasks::default();
        let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
        let started =
            PodNetwork::start(config, &FakeApi::default().informers(&tasks), &host, &tasks).await;
        tasks.stop().await;
        started.err().map(|e| error_chain(&e))
    });
    let refusal = refusal.expect("the kernel lacks WireGuard");
    assert!(refusal.contains("kernel has no WireGuard"), "{refusal}");
    assert!(!(node.ip("link") + &node.ip("route")).contains("10.244"));
}

#[test]
#[ignore = "needs a virtual machine"]
fn with_wireguard_pods_communicate_encrypted_and_nodes_change_their_mode() {
    let cluster = TestCluster::new(NetworkMode::WireGuard, 2);
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    for rule in CLEARTEXT_RULES {
        first.ns.nft(rule);
    }
    let public_key = || {
        let node = cluster.api.object(known::nodes(), "", "n2");
        node.expect("exists")["metadata"]["annotations"][WIREGUARD_KEY_ANNOTATION].clone()
    };
    let key = public_key();
    assert_eq!(key.as_str().map(str::len), Some(44));
    // The MTU of pods: 1500 bytes, less 60 for WireGuard over IPv4.
    check_connectivity(&cluster, 1440);

    // The second node changes to VXLAN: neither its pods nor its address can be reached from pods
    // of the first.
    let vxlan = NetworkConfig {
        mode: NetworkMode::Vxlan,
        ..second.config.clone()
    };
    run_pod_network_until_ready_and(&second.ns, &vxlan, &cluster.api, || public_key().is_null());
    let links = second.ns.ip("link");
    assert!(links.contains(VXLAN_LINK) && !links.contains(WIREGUARD_LINK));
    run_pod_network_until_ready_and(&first.ns, &first.config, &cluster.api, || true);
    for address in [TestCluster::pod_ip_on_node(1), second.address] {
        let connected = first
            .pod
            .run_inside(|| TcpStream::connect_timeout(&(address, 7000).into(), TIMEOUT));
        let error = connected.expect_err("there is no tunnel");
        assert_eq!(error.kind(), std::io::ErrorKind::HostUnreachable);
    }

    // The node changes back, with the key from its disk.
    run_pod_network_until_ready_and(&second.ns, &second.config, &cluster.api, || {
        public_key() == key
    });
    cluster.run_pod_network(first);
    let to_second = format!("{}:7000", TestCluster::pod_ip_on_node(1));
    assert_eq!(
        source_address_seen_by_server(&first.pod, &to_second, &second.pod),
        TestCluster::pod_ip_on_node(0).to_string()
    );
    assert_eq!(first.ns.packet_count("ip seen cleartext"), 0);
}

#[test]
#[ignore = "needs a virtual machine"]
fn with_wireguard_a_vxlan_network_changes_to_one_ipv6_tunnel_for_both_families() {
    ipv6::apply_in_turn_and_check_connectivity(&[
        ("IPv6,IPv4", NetworkMode::Vxlan),
        ("IPv6,IPv4", NetworkMode::WireGuard),
    ]);
}

#[test]
#[ignore = "needs a virtual machine"]
fn with_wireguard_nodes_behind_routers_reach_all_others_and_follow_a_new_address() {
    let cluster = sites::start(NetworkMode::WireGuard, &[0, 1, 2, 3, 4]);
    let check_all = || {
        // Within sites, to a public node, from it, and through it.
        for (from, to) in [(0, 1), (3, 4), (3, 0), (0, 4), (2, 3), (1, 3), (4, 1)] {
            sites::check_path(&cluster, from, to);
        }
    };
    // Its first handshake has come before the public node knew it, and is repeated after 5 s.
    sites::check_path(&cluster, 4, 0);
    check_all();
    sites::check_host_path(&cluster, 1, 3);
    // A new zone makes the router forget its connections.
    cluster.router.nft("add rule ip isp private ct zone set 2");
    cluster
        .router
        .nft("insert rule ip isp out iifname home snat to 198.51.100.3 random");
    // The home nodes send nothing but keepalives, and a restart keeps what the kernel has learned.
    sites::check_path(&cluster, 0, 3);
    sites::run_until(&cluster, &cluster.nodes[0], |_| true);
    check_all();
    assert_eq!(cluster.router.packet_count("ip isp private"), 0);
    assert_eq!(cluster.router.packet_count("ip isp hairpin"), 0);

    // The other public node takes over from a relay that has failed.
    cluster.nodes[0].ns.ip("link set eth0 down");
    let mut failed = cluster
        .api
        .object(known::nodes(), "", "cloud1")
        .expect("exists");
    failed["spec"]["taints"] =
        kontiki_json::json!([{"key": kontiki_api::taints::UNREACHABLE, "effect": "NoSchedule"}]);
    cluster.api.put(known::nodes(), failed);
    for node in &cluster.nodes[1..] {
        sites::run_until(&cluster, node, |_| true);
    }
    sites::check_path(&cluster, 1, 3);
}

#[test]
#[ignore = "needs a virtual machine"]
fn with_wireguard_sites_without_any_public_address_are_reported() {
    let cluster = sites::start(NetworkMode::WireGuard, &[1, 3]);
    sites::wait_for_partition(&cluster, 1, "no node has a public address");
}
