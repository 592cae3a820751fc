//! Benchmark of the throughput between pods on different nodes, with VXLAN and with plain routes.
//! Nodes and pods are network namespaces.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_api::catalogue::known;
use kontiki_base::Tasks;
use kontiki_config::NetworkMode;
use kontiki_host::HostNetwork;
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::json;
use kontiki_network::{NetworkConfig, PodNetwork};
use kontiki_reconcile::fake::FakeApi;

/// Rounds for each mode, in turn, so that other load on the machine affects both.
const ROUNDS: u32 = 4;
/// Bytes of one write.
const CHUNK_BYTES: usize = 128 << 10;
const ROUTE_DEADLINE: Duration = Duration::from_secs(10);
/// `USER_HZ`, the unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// Transferred bytes, with the time and the CPU time that they took.
#[derive(Clone, Copy, Debug, Default)]
struct Transfer {
    bytes: u64,
    seconds: f64,
    cpu_seconds: f64,
}

impl Transfer {
    fn gigabits_per_second(self) -> f64 {
        self.gigabytes() * 8.0 / self.seconds
    }

    fn gigabytes(self) -> f64 {
        #[allow(clippy::cast_precision_loss, reason = "the rate is only printed")]
        let bytes = self.bytes as f64;
        bytes / 1e9
    }

    fn add(&mut self, other: Transfer) {
        self.bytes += other.bytes;
        self.seconds += other.seconds;
        self.cpu_seconds += other.cpu_seconds;
    }

    fn describe(self, name: &str) -> String {
        format!(
            "{name}: {:.1} Gbit/s, {:.2} CPU-s for a gigabyte",
            self.gigabits_per_second(),
            self.cpu_seconds / self.gigabytes()
        )
    }
}

/// Runs the measurement and prints it. All rounds of a mode together take `span`.
///
/// # Errors
/// The namespaces cannot be made (this takes root), or the nodes do not find each other.
pub fn run(span: Duration, print: &mut dyn FnMut(&str)) -> Result<()> {
    let (plain, vxlan) = (
        NodePair::new(NetworkMode::HostGw)?,
        NodePair::new(NetworkMode::Vxlan)?,
    );
    let (mut direct, mut encapsulated) = (Transfer::default(), Transfer::default());
    for _ in 0..ROUNDS {
        direct.add(plain.send(span / ROUNDS)?);
        encapsulated.add(vxlan.send(span / ROUNDS)?);
    }
    print(&direct.describe("pod to pod of another node by plain routes"));
    print(&encapsulated.describe("the same through VXLAN"));
    print(&format!(
        "VXLAN reaches {:.0} % of plain routes (goal 90)",
        encapsulated.gigabits_per_second() / direct.gigabits_per_second() * 100.0
    ));
    Ok(())
}

/// Two nodes on one link, with a pod each.
struct NodePair {
    nodes: [NetworkNamespace; 2],
    pods: [NetworkNamespace; 2],
}

fn pod_ip(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 244, node, 2)
}

impl NodePair {
    fn new(mode: NetworkMode) -> Result<NodePair> {
        let names = ["node1", "node2"];
        let pair = NodePair {
            nodes: names.map(NetworkNamespace::new),
            pods: names.map(|_| NetworkNamespace::new("pod")),
        };
        let add_veth = format!(
            "link add eth0 type veth peer name eth0 netns {}",
            pair.nodes[1].name()
        );
        pair.nodes[0].ip(&add_veth);
        let api = FakeApi::default();
        for (i, node) in (1..).zip(&pair.nodes) {
            node.ip(&format!("addr add 192.0.2.{i}/24 dev eth0"));
            node.ip("link set eth0 up");
            let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{i}")},
                "spec": {"podCIDR": format!("10.244.{i}.0/24")},
                "status": {"addresses": [{"type": "InternalIP", "address": format!("192.0.2.{i}")}]}});
            api.put(known::nodes(), object);
        }
        for (i, (node, pod)) in (1..).zip(pair.nodes.iter().zip(&pair.pods)) {
            connect_node(node, i, mode, &api)?;
            connect_pod(node, pod, i);
        }
        Ok(pair)
    }

    /// Sends from the first pod to the second for this time.
    fn send(&self, span: Duration) -> Result<Transfer> {
        let listener = self.pods[1].run_inside(|| TcpListener::bind("0.0.0.0:7000"))?;
        let (sender, received) = std::sync::mpsc::channel();
        let receiving = self.pods[1].spawn_thread(move || {
            let mut all = 0;
            let mut chunk = vec![0; CHUNK_BYTES];
            if let Ok((mut stream, _)) = listener.accept() {
                while let Ok(n @ 1..) = stream.read(&mut chunk) {
                    all += n as u64;
                }
            }
            let _measured = sender.send(all);
        });
        let (start, cpu) = (Instant::now(), cpu_seconds()?);
        self.pods[0].run_inside(|| -> Result<()> {
            let mut stream = TcpStream::connect((pod_ip(2), 7000))?;
            let chunk = vec![0; CHUNK_BYTES];
            while start.elapsed() < span {
                stream.write_all(&chunk)?;
            }
            Ok(())
        })?;
        let bytes = received.recv().context("the receiver ended early")?;
        let flow = Transfer {
            bytes,
            seconds: start.elapsed().as_secs_f64(),
            cpu_seconds: cpu_seconds()? - cpu,
        };
        ensure!(receiving.join().is_ok(), "the receiver panicked");
        Ok(flow)
    }
}

/// Runs the pod network's agent until there is a route to the other node. The routes stay.
fn connect_node(
    node: &NetworkNamespace,
    number: u8,
    mode: NetworkMode,
    api: &FakeApi,
) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = NetworkConfig {
        cni_conf_dir: dir.path().join("net.d"),
        ipam_dir: dir.path().join("ipam"),
        mode,
        ..NetworkConfig::new(
            format!("n{number}"),
            kontiki_network::NodeIpAndCidrs::ipv4_with_default_cidrs([192, 0, 2, number].into())
                .into(),
        )
    };
    let other = format!("10.244.{}.0/24 via ", 3 - number);
    node.block_on(|| async {
        let tasks = Tasks::default();
        let host = HostNetwork::open_in_current_namespace(&tasks)?;
        PodNetwork::start(config, &api.informers(&tasks), &host, &tasks).await?;
        let deadline = Instant::now() + ROUTE_DEADLINE;
        while !node.ip("route").contains(&other) {
            ensure!(
                Instant::now() < deadline,
                "node {number} has no route to the other node"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tasks.stop().await;
        Ok(())
    })
}

/// Connects a pod as the CNI plugins do.
fn connect_pod(node: &NetworkNamespace, pod: &NetworkNamespace, number: u8) {
    let mtu = if node.ip("link").contains(kontiki_network::VXLAN_LINK) {
        1450
    } else {
        1500
    };
    node.ip(&format!(
        "link add pod0 mtu {mtu} type veth peer name eth0 mtu {mtu} netns {}",
        pod.name()
    ));
    node.ip("link set pod0 master kontiki0 up");
    node.ip(&format!("addr add 10.244.{number}.1/24 dev kontiki0"));
    pod.ip(&format!("addr add {}/24 dev eth0", pod_ip(number)));
    pod.ip("link set eth0 up");
    pod.ip(&format!("route add default via 10.244.{number}.1"));
}

/// CPU time of the whole machine.
fn cpu_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<f64> = line
        .split_whitespace()
        .filter_map(|t| t.parse().ok())
        .collect();
    // user, nice, system, idle, iowait, irq, softirq, steal
    ensure!(ticks.len() > 7, "/proc/stat has no CPU times");
    Ok((ticks[0] + ticks[1] + ticks[2] + ticks[5] + ticks[6]) / TICKS_PER_SECOND)
}
