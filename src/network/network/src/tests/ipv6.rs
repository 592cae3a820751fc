//! Tests the pod network of two nodes on one link with IPv6 only and with dual stack, in network
//! namespaces.

use std::net::IpAddr;

use crate::{NetworkConfig, NodeIpAndCidrs, cleanup};
use kontiki_api::catalogue::known;
use kontiki_base::{DualStack, IpFamily, Tasks, ip};
use kontiki_config::NetworkMode;
use kontiki_host::HostNetwork;
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use crate::tests::support::{
    node_config, run_cni_plugins, run_pod_network_until_ready_and, source_address_seen_by_server,
};

pub(super) fn addresses(family: IpFamily, node: u8) -> NodeIpAndCidrs {
    match family {
        IpFamily::V4 => NodeIpAndCidrs::ipv4_with_default_cidrs([192, 0, 2, node].into()),
        IpFamily::V6 => NodeIpAndCidrs {
            node_ip: format!("2001:db8::{node}").parse().expect("valid"),
            cluster_cidr: "fd00:10:244::/56".parse().expect("valid"),
            service_cidr: "fd00:10:96::/112".parse().expect("valid"),
        },
    }
}

pub(super) fn pod_range(family: IpFamily, node: u8) -> ipnet::IpNet {
    let text = match family {
        IpFamily::V4 => format!("10.244.{node}.0/24"),
        IpFamily::V6 => format!("fd00:10:244:{node}::/64"),
    };
    text.parse().expect("valid")
}

/// Runs the pod network of both nodes with each configuration in turn. After the last, creates pods
/// and checks that they reach each other and the nodes.
pub(crate) fn apply_in_turn_and_check_connectivity(configurations: &[(&str, NetworkMode)]) {
    let (dir, api) = (
        tempfile::tempdir().expect("a directory"),
        FakeApi::default(),
    );
    let [nodes, pods] = ["node", "pod"].map(|tag| [tag; 2].map(NetworkNamespace::new));
    nodes[0].ip(&format!(
        "link add eth0 type veth peer name eth0 netns {}",
        nodes[1].name()
    ));
    for (ns, n) in nodes.iter().zip(1..) {
        ns.enable_ipv6();
        ns.ip_batch(&format!("addr add 192.0.2.{n}/24 dev eth0\naddr add 2001:db8::{n}/64 dev eth0 nodad\nlink set eth0 up"));
    }
    let mut configs = Vec::new();
    for (families, mode) in configurations {
        let families: DualStack<IpFamily> = families.parse().expect("valid");
        configs.clear();
        for n in [1, 2] {
            let (name, node_families) = (format!("n{n}"), families.map(|f| addresses(f, n)));
            let ranges: Vec<_> = families.into_iter().map(|f| pod_range(f, n)).collect();
            let internal = node_families
                .into_iter()
                .map(|f| json!({"type": "InternalIP", "address": f.node_ip}));
            api.put(known::nodes(), json!({"metadata": {"name": name}, "spec": {"podCIDR": ranges[0], "podCIDRs": ranges},
                "status": {"addresses": internal.collect::<Vec<_>>()}}));
            let defaults = node_config(&name, [192, 0, 2, n].into(), &dir.path().join(&name));
            configs.push(NetworkConfig {
                families: node_families,
                mode: *mode,
                ..defaults
            });
        }
        // The first node again, after the second one has published its mode.
        for i in [0, 1, 0] {
            run_pod_network_until_ready_and(&nodes[i], &configs[i], &api, || true);
        }
    }
    for i in [0, 1] {
        pods[i].enable_ipv6();
        // The pod has no port mappings (`Value::Null`).
        run_cni_plugins(&configs[i], &nodes[i], &pods[i], "ADD", &Value::Null);
    }
    for family in configs[0].families.families() {
        let pod = |node| ip::nth_address(pod_range(family, node), 2);
        let port = |ip: IpAddr| std::net::SocketAddr::new(ip, 7000).to_string();
        assert_eq!(
            source_address_seen_by_server(&pods[0], &port(pod(2)), &pods[1]),
            pod(1).to_string()
        );
        assert_eq!(
            source_address_seen_by_server(&pods[0], &port(addresses(family, 2).node_ip), &nodes[1]),
            pod(1).to_string()
        );
        assert_ne!(
            source_address_seen_by_server(&nodes[1], &port(pod(1)), &pods[0]),
            ""
        );
    }
    assert!(
        nodes[0]
            // 107 is the protocol number that marks Kontiki's routes.
            .ip("-6 route show proto 107")
            .contains("unreachable fd00:10:244::/56")
    );
    nodes[0].block_on(|| async {
        let tasks = Tasks::default();
        let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
        cleanup(&configs[0], &host).await.expect("works");
        tasks.stop().await;
    });
    let leftovers = nodes[0].ip("-6 route show table all")
        + &nodes[0].ip("-6 rule")
        + &nodes[0].nft("list tables");
    assert!(
        !leftovers.contains("fd00") && !leftovers.contains("kontiki"),
        "{leftovers}"
    );
}

#[test]
#[ignore = "needs root"]
fn an_ipv4_network_gets_ipv6_through_the_same_tunnels() {
    apply_in_turn_and_check_connectivity(&[
        ("IPv4", NetworkMode::Vxlan),
        ("IPv4,IPv6", NetworkMode::Vxlan),
    ]);
}

#[test]
#[ignore = "needs root"]
fn an_ipv6_only_network_changes_from_direct_routes_to_tunnels() {
    apply_in_turn_and_check_connectivity(&[
        ("IPv6", NetworkMode::VxlanCrossSubnet),
        ("IPv6", NetworkMode::Vxlan),
    ]);
}

#[test]
#[ignore = "needs root"]
fn each_family_has_its_own_direct_routes() {
    apply_in_turn_and_check_connectivity(&[("IPv6,IPv4", NetworkMode::HostGw)]);
}
