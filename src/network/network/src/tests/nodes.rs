//! Tests the pod network of three nodes in network namespaces: two share a link, and the third is
//! behind a router without routes to pods.

// Tests that pods cannot send encapsulated packets to a node's tunnel.
mod in_vm;
mod injection;
mod sites;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::node_view::MTU_ANNOTATION;
use crate::{NetworkConfig, VXLAN_LINK, WIREGUARD_LINK, cleanup};
use kontiki_api::catalogue::known;
use kontiki_base::Tasks;
use kontiki_config::NetworkMode;
use kontiki_host::HostNetwork;
use kontiki_host::gateway_source::GATEWAY_PROXY_ID;
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::Value;
use kontiki_reconcile::fake::FakeApi;

use crate::tests::support::{
    TIMEOUT, node_config, node_object, run_cni_plugins, run_pod_network_until_ready_and,
    source_address_of_user, source_address_seen_by_server,
};

/// The size of IPv4 and UDP headers.
const UDP_HEADERS_BYTES: usize = 28;
/// The minimum size of a transfer that must not be interrupted.
const TRANSFER_BYTES: usize = 1 << 20;
/// The router counts and drops packets with pod addresses; there must not be any.
const ROUTER_RULES: [&str; 3] = [
    "add table ip seen",
    "add chain ip seen pods { type filter hook prerouting priority -300; }",
    "add rule ip seen pods ip saddr 10.244.0.0/16 counter drop",
];

/// A node with one pod.
struct TestNode {
    ns: NetworkNamespace,
    pod: NetworkNamespace,
    config: NetworkConfig,
    address: Ipv4Addr,
}

struct TestCluster {
    api: FakeApi,
    nodes: Vec<TestNode>,
    router: NetworkNamespace,
    _dir: tempfile::TempDir,
}

/// Addresses and ranges of the nodes; the first two are on the same link.
const NODES: [([u8; 4], &str); 3] = [
    ([192, 0, 2, 1], "10.244.1.0/24"),
    ([192, 0, 2, 2], "10.244.2.0/24"),
    ([198, 51, 100, 3], "10.244.3.0/24"),
];

/// A router with a bridge of each of these names and addresses.
fn new_router(links: &[(&str, impl std::fmt::Display)]) -> NetworkNamespace {
    let router = NetworkNamespace::new("router");
    for (link, address) in links {
        router.ip(&format!("link add {link} type bridge"));
        router.ip(&format!("addr add {address} dev {link}"));
        router.ip(&format!("link set {link} up"));
    }
    if !std::path::Path::new("/proc/sys/net/bridge").exists() {
        kontiki_host::testing::run("modprobe", &["br_netfilter"]);
    }
    router.run_inside(|| {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("a setting");
        // The router's rules must not apply to packets that it only bridges.
        std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0").expect("a setting");
    });
    router
}

impl TestCluster {
    fn new(mode: NetworkMode, count: usize) -> TestCluster {
        let dir = tempfile::tempdir().expect("a directory");
        let links = [("near", "192.0.2.254/24"), ("far", "198.51.100.254/24")];
        let (api, router) = (FakeApi::default(), new_router(&links));
        for rule in ROUTER_RULES {
            router.nft(rule);
        }
        let mut nodes = Vec::new();
        for (i, (address, range)) in NODES.iter().take(count).enumerate() {
            let (name, address) = (format!("n{}", i + 1), Ipv4Addr::from(*address));
            let ns = NetworkNamespace::new(&name);
            let (link, gateway, other) = if i < 2 {
                ("near", "192.0.2.254", "198.51.100.0/24")
            } else {
                ("far", "198.51.100.254", "192.0.2.0/24")
            };
            router.ip(&format!(
                "link add {name} type veth peer name eth0 netns {}",
                ns.name()
            ));
            router.ip(&format!("link set {name} master {link} up"));
            ns.ip(&format!("addr add {address}/24 dev eth0"));
            ns.ip("link set eth0 up");
            ns.ip(&format!("route add {other} via {gateway}"));
            api.put(known::nodes(), node_object(&name, address, range));
            let config = NetworkConfig {
                mode,
                ..node_config(&name, address, &dir.path().join(&name))
            };
            let pod = NetworkNamespace::new("pod");
            nodes.push(TestNode {
                ns,
                pod,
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
        if mode == NetworkMode::WireGuard {
            // Routes to a node exist only after it has published its key.
            for node in &cluster.nodes[1..] {
                run_pod_network_until_ready_and(&node.ns, &node.config, &cluster.api, || true);
            }
        }
        for test_node in &cluster.nodes {
            cluster.run_pod_network(test_node);
            // The pod has no port mappings (`Value::Null`).
            run_cni_plugins(
                &test_node.config,
                &test_node.ns,
                &test_node.pod,
                "ADD",
                &Value::Null,
            );
        }
        cluster
    }

    /// Runs the pod network of a node until it has routes to all others.
    fn run_pod_network(&self, test_node: &TestNode) {
        let others = self.nodes.len() - 1;
        run_pod_network_until_ready_and(&test_node.ns, &test_node.config, &self.api, || {
            // 107 is the protocol number that marks Kontiki's routes.
            let routes = test_node.ns.ip("route show proto 107");
            let to_nodes = routes.lines().filter(|l| {
                l.starts_with("10.244.") && (l.contains(" via ") || l.contains(WIREGUARD_LINK))
            });
            to_nodes.count() == others
        });
    }

    fn pod_ip_on_node(n: usize) -> Ipv4Addr {
        let range: ipnet::Ipv4Net = NODES[n].1.parse().expect("a range");
        // The first address of the range belongs to the bridge.
        Ipv4Addr::from_bits(range.network().to_bits() + 2)
    }
}

/// Sends a packet of this size from pod to pod.
fn send_packet_of_size(
    from: &NetworkNamespace,
    to: &NetworkNamespace,
    to_ip: Ipv4Addr,
    bytes: usize,
) {
    let receiver = to.run_inside(|| UdpSocket::bind("0.0.0.0:7001").expect("a free port"));
    receiver.set_read_timeout(Some(TIMEOUT)).expect("a setting");
    let content = vec![7; bytes - UDP_HEADERS_BYTES];
    from.run_inside(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("a free port");
        socket.send_to(&content, (to_ip, 7001)).expect("sent");
    });
    let mut received = vec![0; 1 << 16];
    let length = receiver.recv(&mut received).expect("it arrives");
    assert_eq!(received[..length], content);
}

/// The number of packets that this namespace has fragmented.
fn fragment_count(ns: &NetworkNamespace) -> u64 {
    let snmp = ns.run_inside(|| std::fs::read_to_string("/proc/thread-self/net/snmp"));
    let snmp = snmp.expect("the kernel counts");
    let mut ip = snmp.lines().filter(|l| l.starts_with("Ip: "));
    let (names, values) = (ip.next().expect("names"), ip.next().expect("values"));
    let at = names.split(' ').position(|n| n == "FragCreates");
    let value = values.split(' ').nth(at.expect("it is counted"));
    value.expect("a value").parse().expect("a number")
}

fn mtu_of(pod: &NetworkNamespace) -> usize {
    let mtu = pod.run_inside(|| {
        // /sys shows the links of the namespace that mounted it.
        let links = pod.ip("-o link show eth0");
        let words: Vec<&str> = links.split(' ').collect();
        let at = words.iter().position(|w| *w == "mtu").expect("a size");
        words[at + 1].parse::<usize>()
    });
    mtu.expect("a number")
}

/// Checks that pods and nodes reach each other without masquerading or fragmentation, that the
/// gateway has a source address of its own, and that the router never sees a pod address.
fn check_connectivity(cluster: &TestCluster, mtu_bytes: usize) {
    for (i, from) in cluster.nodes.iter().enumerate() {
        assert_eq!(mtu_of(&from.pod), mtu_bytes);
        for (j, to) in cluster.nodes.iter().enumerate().filter(|(j, _)| *j != i) {
            let (local, pod) = (
                TestCluster::pod_ip_on_node(i).to_string(),
                TestCluster::pod_ip_on_node(j),
            );
            assert_eq!(
                source_address_seen_by_server(&from.pod, &format!("{pod}:7000"), &to.pod),
                local
            );
            assert_eq!(
                source_address_seen_by_server(&from.pod, &format!("{}:7000", to.address), &to.ns),
                local
            );
            let node = source_address_seen_by_server(&from.ns, &format!("{pod}:7000"), &to.pod);
            assert!(
                [from.address, from.tunnel_address()]
                    .map(|a| a.to_string())
                    .contains(&node)
            );
            assert_eq!(
                source_address_of_user(GATEWAY_PROXY_ID, &from.ns, &format!("{pod}:7000"), &to.pod),
                format!("10.244.{}.1", i + 1)
            );
            send_packet_of_size(&from.pod, &to.pod, pod, mtu_bytes);
        }
    }
    let fragmented: u64 = cluster
        .nodes
        .iter()
        .map(|m| fragment_count(&m.ns) + fragment_count(&m.pod))
        .sum();
    assert_eq!(fragmented, 0, "packets were fragmented");
    assert_eq!(cluster.router.packet_count("ip seen pods"), 0);
}

impl TestNode {
    /// The source address of the node's own packets to remote pods.
    fn tunnel_address(&self) -> Ipv4Addr {
        let all = self.ns.ip("-o -4 addr show");
        let line = all
            .lines()
            .find(|l| l.contains(VXLAN_LINK) || l.contains(WIREGUARD_LINK));
        let address =
            line.and_then(|l| l.split_whitespace().nth(3)?.split('/').next()?.parse().ok());
        address.unwrap_or(self.address)
    }
}

#[test]
#[ignore = "needs root"]
fn vxlan_connects_pods_across_subnets() {
    let cluster = TestCluster::new(NetworkMode::Vxlan, 3);
    check_connectivity(&cluster, 1450);
    assert!(!cluster.nodes[0].ns.ip("route").contains("via 192.0.2.2 "));
    let node = cluster.api.object(known::nodes(), "", "n1").expect("there");
    assert_eq!(node["metadata"]["annotations"][MTU_ANNOTATION], "1450");
}

#[test]
#[ignore = "needs root"]
fn cross_subnet_mode_uses_vxlan_only_between_subnets() {
    let cluster = TestCluster::new(NetworkMode::VxlanCrossSubnet, 3);
    check_connectivity(&cluster, 1450);
    assert!(
        cluster.nodes[0]
            .ns
            .ip("route")
            .contains("10.244.2.0/24 via 192.0.2.2 dev eth0")
    );
}

#[test]
#[ignore = "needs root"]
fn host_gw_mode_does_not_reduce_the_mtu() {
    let cluster = TestCluster::new(NetworkMode::HostGw, 2);
    check_connectivity(&cluster, 1500);
    assert!(!cluster.nodes[0].ns.ip("link").contains(VXLAN_LINK));
}

/// Sends at least [`TRANSFER_BYTES`] over one connection, and continues while `is_running` is set.
/// The returned function waits for the transfer to finish.
fn start_transfer(
    from: &NetworkNamespace,
    to: &NetworkNamespace,
    to_ip: Ipv4Addr,
    is_running: Arc<AtomicBool>,
) -> impl FnOnce() {
    let listener = to.run_inside(|| TcpListener::bind("0.0.0.0:7002").expect("a free port"));
    let receiving = to.spawn_thread(move || {
        let (mut stream, _) = listener.accept().expect("accepts");
        let mut all = Vec::new();
        stream.read_to_end(&mut all).expect("the connection holds");
        assert!(all.len() >= TRANSFER_BYTES);
    });
    let sending = from.spawn_thread(move || {
        let mut stream = TcpStream::connect((to_ip, 7002)).expect("connects");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a setting");
        let (mut sent, piece) = (0, [1; 4096]);
        while is_running.load(Ordering::Relaxed) || sent < TRANSFER_BYTES {
            stream.write_all(&piece).expect("the connection holds");
            sent += piece.len();
            // Sends slowly, so that the transfer is still running while the network restarts.
            std::thread::park_timeout(Duration::from_millis(1));
        }
    });
    move || {
        sending.join().expect("all was sent");
        receiving.join().expect("all was received");
    }
}

#[test]
#[ignore = "needs root"]
fn a_restart_changes_nothing_and_cleanup_removes_everything() {
    let cluster = TestCluster::new(NetworkMode::Vxlan, 3);
    let (first, third) = (&cluster.nodes[0], &cluster.nodes[2]);
    let state = || {
        let neighbours = first.ns.ip("neigh show nud permanent");
        let mut entries: Vec<String> = neighbours.lines().map(str::to_owned).collect();
        entries.sort();
        let routes = first.ns.ip("route show table all");
        (first.ns.ip("-o link"), routes, entries, first.ns.ip("rule"))
    };
    let before = state();
    let is_running = Arc::new(AtomicBool::new(true));
    let finish_transfer = start_transfer(
        &first.pod,
        &third.pod,
        TestCluster::pod_ip_on_node(2),
        is_running.clone(),
    );
    // Reports all changes of the kernel state.
    let changes = Command::new("ip")
        .args([
            "-n",
            first.ns.name(),
            "monitor",
            "link",
            "route",
            "neigh",
            "rule",
        ])
        .stdout(Stdio::piped())
        .spawn();
    let mut changes = changes.expect("ip is there");
    for _ in 0..2 {
        cluster.run_pod_network(first);
    }
    changes.kill().expect("it runs");
    let out = changes.wait_with_output().expect("it ends");
    let output = String::from_utf8_lossy(&out.stdout);
    let pod_network_changes = output
        .lines()
        .filter(|l| l.contains("kontiki") || l.contains("10.244"));
    let pod_network_changes: Vec<&str> = pod_network_changes
        .filter(|l| !l.contains("REACHABLE") && !l.contains("STALE"))
        .collect();
    assert_eq!(pod_network_changes, [""; 0]);
    is_running.store(false, Ordering::Relaxed);
    finish_transfer();
    assert_eq!(state(), before);

    for test_node in &cluster.nodes {
        run_cni_plugins(
            &test_node.config,
            &test_node.ns,
            &test_node.pod,
            "DEL",
            &Value::Null,
        );
        test_node.ns.block_on(|| async {
            let tasks = Tasks::default();
            let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
            cleanup(&test_node.config, &host).await.expect("works");
            tasks.stop().await;
        });
        let links = test_node.ns.ip("-br link");
        assert!(
            links
                .lines()
                .all(|l| l.starts_with("lo ") || l.starts_with("eth0@")),
            "{links}"
        );
        for leftovers in [
            test_node.ns.ip("route show table all"),
            test_node.ns.ip("rule"),
            test_node.ns.nft("list ruleset"),
        ] {
            assert!(
                !leftovers.contains("10.244") && !leftovers.contains("kontiki"),
                "{leftovers}"
            );
        }
    }
}

#[test]
#[ignore = "needs root"]
fn routes_follow_address_changes_and_removed_nodes() {
    let cluster = TestCluster::new(NetworkMode::Vxlan, 3);
    let (first, third) = (&cluster.nodes[0], &cluster.nodes[2]);
    let to_third = format!("{}:7000", TestCluster::pod_ip_on_node(2));
    // The third node gets another address, as with a new DHCP lease.
    let moved: Ipv4Addr = [198, 51, 100, 33].into();
    third.ns.ip("addr del 198.51.100.3/24 dev eth0");
    third.ns.ip("addr add 198.51.100.33/24 dev eth0");
    third.ns.ip("route add 192.0.2.0/24 via 198.51.100.254");
    cluster
        .api
        .put(known::nodes(), node_object("n3", moved, NODES[2].1));
    let config = NetworkConfig {
        families: crate::NodeIpAndCidrs::ipv4_with_default_cidrs(moved).into(),
        ..third.config.clone()
    };
    run_pod_network_until_ready_and(&third.ns, &config, &cluster.api, || {
        third
            .ns
            .ip("-d link show kontiki-vxlan")
            .contains("local 198.51.100.33")
            && third.ns.ip("route").contains("10.244.1.0/24")
    });
    run_pod_network_until_ready_and(&first.ns, &first.config, &cluster.api, || {
        first
            .ns
            .ip("neigh show 10.244.3.0 dev kontiki-vxlan")
            // A node's MAC address on the VXLAN link is 0a:6b and the four bytes of its address.
            .contains("0a:6b:c6:33:64:21")
    });
    assert_eq!(
        source_address_seen_by_server(&first.pod, &to_third, &third.pod),
        TestCluster::pod_ip_on_node(0).to_string()
    );

    // The third node leaves the cluster: packets to its pods are rejected.
    cluster.api.remove(known::nodes(), "", "n3");
    run_pod_network_until_ready_and(&first.ns, &first.config, &cluster.api, || {
        !first
            .ns
            .ip("route show table all")
            .contains("10.244.3.0/24")
    });
    let refused = first
        .pod
        .run_inside(|| TcpStream::connect_timeout(&to_third.parse().expect("valid"), TIMEOUT));
    assert_eq!(
        refused.expect_err("it is gone").kind(),
        std::io::ErrorKind::HostUnreachable
    );
    let entries = first.ns.ip("neigh show dev kontiki-vxlan");
    assert!(!entries.contains("10.244.3.0"), "{entries}");
}
