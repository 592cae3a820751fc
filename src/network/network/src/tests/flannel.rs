//! Tests the pod network of the node `n1` beside the node `n2`, which runs flannel, is converted
//! and is put back. Both have both families, and are network namespaces on one link. `n2` gets the
//! links and entries that flannel 0.28 creates.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use kontiki_api::catalogue::known;
use kontiki_base::{DualStack, IpFamily, Tasks, ip};
use kontiki_host::HostNetwork;
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use crate::flannel::FLANNEL_PORT;
use crate::flannel::tests::written_by_flannel;
use crate::node_view::MODE_ANNOTATION;
use crate::tests::ipv6::{addresses, pod_range};
use crate::tests::support::{
    node_config, run_cni_plugins, run_pod_network_until_ready_and, source_address_seen_by_server,
};
use crate::{NetworkConfig, TUNNEL_PORT, cleanup};

const PREFIX: &str = "flannel.alpha.coreos.com/";

struct MixedCluster {
    api: FakeApi,
    nodes: [NetworkNamespace; 2],
    pods: [NetworkNamespace; 2],
    configs: [NetworkConfig; 2],
    backend: &'static str,
    _dir: tempfile::TempDir,
}

fn pod_ip(family: IpFamily, node: u8) -> IpAddr {
    ip::nth_address(pod_range(family, node), 2)
}

fn vtep_mac(family: IpFamily, node: u8) -> String {
    format!("12:c6:65:89:0{}:0{node}", u8::from(family == IpFamily::V6))
}

impl MixedCluster {
    /// Both Nodes have flannel's annotations. Only `n2` has its links.
    fn new(backend: &'static str) -> MixedCluster {
        let dir = tempfile::tempdir().expect("a directory");
        let [nodes, pods] = ["node", "pod"].map(|tag| [tag; 2].map(NetworkNamespace::new));
        let peer = nodes[1].name();
        nodes[0].ip(&format!(
            "link add eth0 type veth peer name eth0 netns {peer}"
        ));
        let api = FakeApi::default();
        let configs = [1, 2].map(|n| {
            let (name, i) = (format!("n{n}"), usize::from(n - 1));
            nodes[i].enable_ipv6();
            pods[i].enable_ipv6();
            nodes[i].ip_batch(&format!(
                "addr add 192.0.2.{n}/24 dev eth0\naddr add 2001:db8::{n}/64 dev eth0 nodad\nlink set eth0 up"
            ));
            let [v4, v6] = IpFamily::ALL.map(|family| addresses(family, n));
            let ranges = IpFamily::ALL.map(|family| pod_range(family, n)).to_vec();
            let internal = [v4, v6].map(|f| json!({"type": "InternalIP", "address": f.node_ip}));
            api.put(known::nodes(), json!({"metadata": {"name": name},
                "spec": {"podCIDR": ranges[0], "podCIDRs": ranges}, "status": {"addresses": internal.to_vec()}}));
            NetworkConfig {
                families: DualStack::new(v4, Some(v6)),
                ..node_config(&name, [192, 0, 2, n].into(), &dir.path().join(&name))
            }
        });
        let cluster = MixedCluster {
            api,
            nodes,
            pods,
            configs,
            backend,
            _dir: dir,
        };
        cluster.acquire_lease(1);
        cluster.acquire_lease(2);
        cluster
    }

    fn annotations(&self, name: &str) -> Value {
        let node = self.api.object(known::nodes(), "", name).expect("a Node");
        node["metadata"]["annotations"].clone()
    }

    fn acquire_lease(&self, n: u8) {
        let node = self.api.object(known::nodes(), "", &format!("n{n}"));
        let mut node = node.expect("a Node");
        for family in IpFamily::ALL {
            let data = match self.backend {
                "vxlan" => format!(r#"{{"VNI":1,"VtepMAC":"{}"}}"#, vtep_mac(family, n)),
                _ => "null".to_owned(),
            };
            let address = addresses(family, n).node_ip;
            for (name, value) in written_by_flannel(self.backend, address, &data) {
                node["metadata"]["annotations"][&name] = value.into();
            }
        }
        self.api.put(known::nodes(), node);
    }

    /// Gives `n2` its pod, and the entries for the lease that `n1` has now.
    fn start_flannel(&self) {
        let (node, pod) = (&self.nodes[1], &self.pods[1]);
        let lease = self.annotations("n1");
        let field = |name: &str| lease[&format!("{PREFIX}{name}")].as_str().expect(name);
        assert_eq!(field("kube-subnet-manager"), "true");
        assert_eq!(field("backend-type"), self.backend);
        node.run_inside(|| {
            for name in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
                std::fs::write(format!("/proc/sys/net/{name}"), "1").expect("a setting");
            }
        });
        node.ip(&format!(
            "link add cni0 up type veth peer name eth0 netns {}",
            pod.name()
        ));
        pod.ip("link set eth0 up");
        for (family, link, address, data, flags) in [
            (IpFamily::V4, "flannel.1", "public-ip", "backend-data", ""),
            (
                IpFamily::V6,
                "flannel-v6.1",
                "public-ipv6",
                "backend-v6-data",
                " nodad",
            ),
        ] {
            let (own, other, address) =
                (pod_range(family, 2), pod_range(family, 1), field(address));
            let (gateway, length) = (ip::nth_address(own, 1), own.prefix_len());
            node.ip(&format!("addr add {gateway}/{length} dev cni0{flags}"));
            pod.ip(&format!(
                "addr add {}/{length} dev eth0{flags}",
                pod_ip(family, 2)
            ));
            pod.ip(&format!("route add default via {gateway}"));
            if self.backend == "host-gw" {
                node.ip(&format!("route add {other} via {address} dev eth0"));
                continue;
            }
            let data: Value = serde_json::from_str(field(data)).expect("JSON");
            let (mac, hop) = (data["VtepMAC"].as_str().expect("a MAC"), other.network());
            node.ip_batch(&format!(
                "link add {link} address {} mtu 1450 type vxlan id {} local {} dev eth0 dstport 8472 nolearning
                addr add {} dev {link}{flags}
                link set {link} up
                neigh replace {hop} lladdr {mac} dev {link} nud permanent
                route replace {other} via {hop} dev {link} onlink",
                vtep_mac(family, 2), data["VNI"], addresses(family, 2).node_ip, own.network(),
            ));
            let fdb = format!(
                "-n {} fdb replace {mac} dev {link} dst {address} self",
                node.name()
            );
            kontiki_host::testing::run("bridge", &Vec::from_iter(fdb.split(' ')));
        }
    }

    fn run_kontiki(&self, i: usize, until: impl Fn() -> bool + Sync) {
        run_pod_network_until_ready_and(&self.nodes[i], &self.configs[i], &self.api, until);
    }

    fn run_plugins(&self, i: usize, command: &str) {
        let (config, node, pod) = (&self.configs[i], &self.nodes[i], &self.pods[i]);
        run_cni_plugins(config, node, pod, command, &Value::Null);
    }

    /// Whether the Node has a lease of Kontiki.
    fn has_own_lease(&self, name: &str) -> bool {
        self.annotations(name).to_string().contains("Kontiki")
    }

    fn check_connectivity(&self) {
        for family in IpFamily::ALL {
            for (from, to) in [(0, 1), (1, 0)] {
                let server = SocketAddr::new(pod_ip(family, to + 1), 7000).to_string();
                let seen = |client| {
                    source_address_seen_by_server(client, &server, &self.pods[usize::from(to)])
                };
                let client = pod_ip(family, from + 1).to_string();
                assert_eq!(seen(&self.pods[usize::from(from)]), client);
                assert_ne!(seen(&self.nodes[usize::from(from)]), "");
            }
        }
    }

    fn convert_and_put_back(&self) {
        self.run_kontiki(0, || self.has_own_lease("n1"));
        self.run_plugins(0, "ADD");
        self.start_flannel();
        self.check_connectivity();

        let second = &self.nodes[1];
        second.ip("link delete cni0");
        match self.backend {
            "vxlan" => second.ip_batch("link delete flannel.1\nlink delete flannel-v6.1"),
            _ => second.ip_batch("route delete 10.244.1.0/24\nroute delete fd00:10:244:1::/64"),
        }
        self.run_kontiki(1, || !self.annotations("n2")[MODE_ANNOTATION].is_null());
        self.run_plugins(1, "ADD");
        self.run_kontiki(0, || !self.has_own_lease("n1"));
        self.check_connectivity();
        for (node, name) in self.nodes.iter().zip(["n1", "n2"]) {
            assert!(!self.annotations(name).to_string().contains(PREFIX));
            let state = node.ip("link") + &node.nft("list ruleset");
            assert!(!state.contains("-fl") && !state.contains("8472"), "{state}");
        }

        self.run_plugins(1, "DEL");
        second.block_on(|| async {
            let tasks = Tasks::default();
            let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
            cleanup(&self.configs[1], &host).await.expect("works");
            tasks.stop().await;
        });
        self.acquire_lease(2);
        self.run_kontiki(0, || self.has_own_lease("n1"));
        self.start_flannel();
        self.check_connectivity();
    }
}

#[test]
#[ignore = "needs root"]
fn pods_reach_those_of_flannel_with_the_backend_vxlan() {
    let cluster = MixedCluster::new("vxlan");
    cluster.convert_and_put_back();

    // Only flannel's nodes reach its port, and they do not reach Kontiki's.
    let [first, second] = &cluster.nodes;
    second.ip("addr add 192.0.2.99/24 dev eth0");
    first.nft(
        "add table ip seen; add chain ip seen input { type filter hook input priority 0; }; \
         add rule ip seen input udp dport { 8472, 8473 } udp length 9 counter",
    );
    let send = |from: &NetworkNamespace, source: &str, port| {
        let socket = from.run_inside(|| UdpSocket::bind((source, 0)).expect("a free port"));
        socket.send_to(b"x", ("192.0.2.1", port)).expect("sent");
        cluster.check_connectivity();
        first.packet_count("ip seen input")
    };
    assert_eq!(send(&cluster.pods[0], "0.0.0.0", FLANNEL_PORT), 0);
    assert_eq!(send(second, "192.0.2.99", FLANNEL_PORT), 0);
    assert_eq!(send(second, "192.0.2.2", TUNNEL_PORT), 0);
    assert_eq!(send(second, "192.0.2.2", FLANNEL_PORT), 1);
}

#[test]
#[ignore = "needs root"]
fn pods_reach_those_of_flannel_with_the_backend_host_gw() {
    MixedCluster::new("host-gw").convert_and_put_back();
}

#[test]
#[ignore = "needs root"]
fn a_flannel_on_the_same_machine_keeps_its_port_and_its_lease() {
    let cluster = MixedCluster::new("vxlan");
    cluster.nodes[0].ip("link add flannel.1 type vxlan id 1 dstport 8472");
    cluster.run_kontiki(0, || !cluster.annotations("n1")[MODE_ANNOTATION].is_null());
    let data = &cluster.annotations("n1")[&format!("{PREFIX}backend-data")];
    assert_eq!(*data, r#"{"VNI":1,"VtepMAC":"12:c6:65:89:00:01"}"#);
    assert!(!cluster.nodes[0].ip("link").contains("kontiki-fl"));
}
