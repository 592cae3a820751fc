//! Tests the pod network of a single node, on a fake host and in network namespaces: readiness,
//! masquerading and cleanup.

use std::net::TcpStream;

use crate::cni::FILE_NAME;
use crate::{
    NetworkConfig, NetworkError, NetworkStatus, NodeIpAndCidrs, PodNetwork, VXLAN_LINK, cleanup,
};
use kontiki_api::catalogue::known;
use kontiki_base::{DualStack, Tasks};
use kontiki_host::testing::NetworkNamespace;
use kontiki_host::{FakeHostNetwork, HostNetwork, Links, Sysctls};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use crate::tests::support::{
    TIMEOUT, node_config, node_object, run_cni_plugins, run_pod_network_until_ready_and,
    source_address_seen_by_server, standard_node_config, wait_until_ready,
};

const ADDRESS: [u8; 4] = [192, 0, 2, 1];
const UNKNOWN_POD: ([u8; 4], u16) = ([10, 244, 99, 2], 80);

/// A fake host with the node's address on a link.
async fn fake_host() -> (HostNetwork, FakeHostNetwork) {
    let (host, fakes) = HostNetwork::fake();
    let address = "192.0.2.1/24".parse().expect("valid");
    host.links.ensure_bridge("eth0").await.expect("works");
    let added = host.links.ensure_address("eth0", address).await;
    added.expect("works");
    (host, fakes)
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_network_waits_for_a_pod_range_and_is_removed_completely() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = node_config("n1", ADDRESS.into(), dir.path());
    let (host, fakes) = fake_host().await;
    let api = FakeApi::default();
    api.put(known::nodes(), node_object("n1", ADDRESS.into(), ""));
    let tasks = Tasks::default();
    let network = PodNetwork::start(config.clone(), &api.informers(&tasks), &host, &tasks).await;
    let network = network.expect("the configuration fits the machine");
    assert!(
        matches!(network.status(), NetworkStatus::NotReady(r) if r.contains("no pod range yet"))
    );

    api.put(
        known::nodes(),
        node_object("n1", ADDRESS.into(), "10.244.7.0/24"),
    );
    wait_until_ready(&network).await;
    let file =
        std::fs::read_to_string(config.cni_conf_dir.join(FILE_NAME)).expect("it was written");
    assert!(file.contains("10.244.7.0/24"), "{file}");
    for (name, value) in [
        ("net/ipv4/ip_forward", "1"),
        ("net/bridge/bridge-nf-call-iptables", "1"),
        ("net/ipv4/conf/kontiki0/send_redirects", "0"),
    ] {
        assert_eq!(fakes.sysctls.get(name).expect("there"), value, "{name}");
    }
    let table = fakes
        .nft
        .table("ip", "kontiki-network")
        .expect("it was made");
    // `direct-nodes` is the set of the nodes that are reached without a tunnel.
    let want = "ip saddr 10.244.7.0/24 ip daddr != { 10.244.0.0/16, 10.96.0.0/12, 224.0.0.0/4 } \
                ip daddr != @direct-nodes oifname != { \"kontiki0\", \"kontiki-vxlan\", \"kontiki-wg\" } masquerade fully-random";
    assert_eq!(table.chains["postrouting"][0], want);
    tasks.stop().await;

    for _ in 0..2 {
        cleanup(&config, &host).await.expect("works, also twice");
    }
    assert_eq!(fakes.nft.table("ip", "kontiki-network"), None);
    for link in ["kontiki0", VXLAN_LINK] {
        assert_eq!(fakes.links.link(link).await.expect("works"), None);
    }
    assert_eq!(
        fakes
            .links
            .routes(kontiki_base::IpFamily::V4)
            .await
            .expect("works"),
        []
    );
    assert_eq!(
        fakes
            .links
            .rules(kontiki_base::IpFamily::V4)
            .await
            .expect("works"),
        []
    );
    assert_eq!(
        std::fs::read_dir(&config.cni_conf_dir)
            .expect("there")
            .count(),
        0
    );
}

#[tokio::test]
#[ignore = "needs root"]
async fn cleanup_continues_after_a_family_fails() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = node_config("n1", ADDRESS.into(), dir.path());
    let ipv6 = NodeIpAndCidrs {
        node_ip: "2001:db8::1".parse().expect("valid"),
        cluster_cidr: "fd00:10:244::/56".parse().expect("valid"),
        service_cidr: "fd00:10:96::/112".parse().expect("valid"),
    };
    config.families = DualStack::new(config.families.primary(), Some(ipv6));
    let (host, fakes) = fake_host().await;
    let added = host.nft.run("add table ip6 kontiki-network").await;
    added.expect("works");
    fakes.nft.fail_next(1);
    let result = cleanup(&config, &host).await;
    assert!(matches!(result, Err(NetworkError::Nft(_))), "{result:?}");
    assert_eq!(fakes.nft.table("ip6", "kontiki-network"), None);
}

#[tokio::test]
#[ignore = "needs root"]
async fn invalid_configurations_are_refused_without_changes() {
    let dir = tempfile::tempdir().expect("a directory");
    let valid = node_config("n1", ADDRESS.into(), dir.path());
    let (host, fakes) = fake_host().await;
    let foreign = kontiki_host::KernelRoute {
        destination: "10.244.3.0/24".parse().expect("valid"),
        link: "eth0".into(),
        ..kontiki_host::KernelRoute::default()
    };
    let refused = async |config: &NetworkConfig| -> NetworkError {
        let (api, tasks) = (FakeApi::default(), Tasks::default());
        let started =
            PodNetwork::start(config.clone(), &api.informers(&tasks), &host, &tasks).await;
        started.expect_err("the configuration does not fit the machine")
    };
    let no_plugins = NetworkConfig {
        cni_bin_dir: dir.path().into(),
        ..valid.clone()
    };
    let e = refused(&no_plugins).await.to_string();
    assert!(e.contains("CNI"), "{e}");
    let too_large = NetworkConfig {
        mtu_bytes: Some(1500),
        ..valid.clone()
    };
    let e = refused(&too_large).await.to_string();
    assert!(e.contains("at most 1450"), "{e}");
    let elsewhere = NetworkConfig {
        families: NodeIpAndCidrs::ipv4_with_default_cidrs([203, 0, 113, 1].into()).into(),
        ..valid.clone()
    };
    let e = refused(&elsewhere).await.to_string();
    assert!(e.contains("--node-ip"), "{e}");
    host.links.ensure_route(&foreign).await.expect("works");
    let e = refused(&valid).await.to_string();
    assert!(e.contains("10.244.3.0/24 is routed to eth0 already"), "{e}");
    assert_eq!(
        fakes
            .links
            .routes(kontiki_base::IpFamily::V4)
            .await
            .expect("works"),
        [foreign]
    );
    assert!(fakes.nft.transactions().is_empty());
}

/// A node, and an external host without routes to pods.
fn node_and_external_host() -> (NetworkNamespace, NetworkNamespace) {
    let (node, external) = (
        NetworkNamespace::new("node"),
        NetworkNamespace::new("external"),
    );
    node.ip(&format!(
        "link add out0 type veth peer name eth0 netns {}",
        external.name()
    ));
    node.ip("addr add 192.0.2.1/24 dev out0");
    node.ip("link set out0 up");
    external.ip("addr add 192.0.2.2/24 dev eth0");
    external.ip("link set eth0 up");
    (node, external)
}

#[test]
#[ignore = "needs root"]
fn only_packets_that_leave_the_cluster_are_masqueraded() {
    for node_config in [node_config, standard_node_config] {
        let dir = tempfile::tempdir().expect("a directory");
        check_masquerading(&node_config("n1", ADDRESS.into(), dir.path()));
    }
}

fn check_masquerading(config: &NetworkConfig) {
    let (node_ns, external) = node_and_external_host();
    // Packets to unknown pods must not use this route.
    node_ns.ip("route add default via 192.0.2.2");
    let api = FakeApi::default();
    api.put(
        known::nodes(),
        node_object("n1", ADDRESS.into(), "10.244.7.0/24"),
    );
    run_pod_network_until_ready_and(&node_ns, config, &api, || true);
    let (a, b) = (NetworkNamespace::new("a"), NetworkNamespace::new("b"));
    let port_mappings = json!([{"hostPort": 8080, "containerPort": 7000, "protocol": "tcp"}]);
    run_cni_plugins(config, &node_ns, &a, "ADD", &port_mappings);
    run_cni_plugins(config, &node_ns, &b, "ADD", &Value::Null);
    assert_eq!(
        source_address_seen_by_server(&a, "10.244.7.3:7000", &b),
        "10.244.7.2"
    );
    assert_eq!(
        source_address_seen_by_server(&a, "192.0.2.2:7000", &external),
        "192.0.2.1"
    );
    assert_eq!(
        source_address_seen_by_server(&node_ns, "10.244.7.2:7000", &a),
        "10.244.7.1"
    );
    // Host ports: from outside, from another pod, and from the pod itself, which must not see its
    // own address as source.
    assert_eq!(
        source_address_seen_by_server(&external, "192.0.2.1:8080", &a),
        "192.0.2.2"
    );
    assert_eq!(
        source_address_seen_by_server(&b, "192.0.2.1:8080", &a),
        "10.244.7.1"
    );
    assert_eq!(
        source_address_seen_by_server(&a, "192.0.2.1:8080", &a),
        "10.244.7.1"
    );

    let refused = b.run_inside(|| TcpStream::connect_timeout(&UNKNOWN_POD.into(), TIMEOUT));
    let refused = refused.expect_err("no node has this pod").kind();
    assert_eq!(refused, std::io::ErrorKind::HostUnreachable);

    run_cni_plugins(config, &node_ns, &a, "DEL", &port_mappings);
    run_cni_plugins(config, &node_ns, &b, "DEL", &Value::Null);

    node_ns.block_on(|| async {
        let tasks = Tasks::default();
        let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
        cleanup(config, &host).await.expect("works");
        tasks.stop().await;
    });
    let links = node_ns.ip("-br link");
    assert!(
        links
            .lines()
            .all(|l| l.starts_with("lo ") || l.starts_with("out0@")),
        "{links}"
    );
    assert!(!node_ns.nft("list ruleset").contains("kontiki"));
    let files = std::fs::read_dir(&config.ipam_dir).expect("it exists");
    assert_eq!(files.count(), 0);
}
