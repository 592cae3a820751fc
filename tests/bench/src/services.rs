//! Benchmark of the service proxy with 10,000 Services, in network namespaces: the time to program
//! them, the time until a change takes effect for clients, and failed connections while endpoints
//! are replaced.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_host::testing::NetworkNamespace;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;

use super::child::{Child, ChildRequest};
use super::load::sleep;
use super::service_proxy::{
    self, ENDPOINT_PORT, PORT, SERVICES, ServiceProxyRequest, initial_endpoints, service_ip,
};
use kontiki_tests::process;

/// The number of Services that lose their endpoints and get them back, which counts as two changes.
const CHANGED_SERVICES: usize = 100;
/// Longer than the tenth of a second within which the proxy batches changes.
const PAUSE: Duration = Duration::from_millis(110);
/// Time after which a change or a connection counts as failed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTIONS_PER_SECOND: u32 = 1000;
/// The number of endpoints that are replaced. The same number of endpoints is kept.
const REPLACED_ENDPOINTS: u8 = 100;
/// Time for which a terminating pod still accepts connections. The default grace period of
/// Kubernetes is 30 s.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

const NODE_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// The replaced endpoints are in a network of their own, so that all of them can disappear at once.
const REPLACED_NETWORK: &str = "10.244.101.0/24";

/// Measures programming with each backend that this kernel has, and prints it.
///
/// # Errors
/// The namespaces cannot be made (this takes root), or the proxy fails.
pub fn run(print: &mut dyn FnMut(&str)) -> Result<()> {
    print(&format!(
        "service proxy with {SERVICES} Services of two endpoints:"
    ));
    for mode in modes() {
        let mut node = ProxiedNode::new()?;
        let first = node.start(mode)?;
        let mut took = node.measure_changes()?;
        took.sort_unstable();
        let percentile_ms =
            |percent: usize| took[(took.len() - 1) * percent / 100].as_secs_f64() * 1e3;
        let memory_mib = process::rss_kib(node.proxy.pid())? / 1024;
        print(&format!(
            "  {mode}: all programmed in {:.2} s (goal 2; upstream's IPVS mode 20 at 4,000 endpoints, its nftables mode minutes)",
            first.as_secs_f64()
        ));
        print(&format!(
            "  {mode}: from a change in the API to its effect on a client p50 {:.1} ms, p99 {:.1} ms (goal 10; upstream's nftables mode 141)",
            percentile_ms(50),
            percentile_ms(99)
        ));
        print(&format!(
            "  {mode}: the process with the proxy takes {memory_mib} MiB (goal 150 for the whole agent)"
        ));
    }
    Ok(())
}

/// Replaces endpoints while clients connect, and prints the number of failed connections.
///
/// # Errors
/// The namespaces cannot be made (this takes root), or the proxy fails.
pub fn run_endpoints(span: Duration, print: &mut dyn FnMut(&str)) -> Result<()> {
    let mut node = ProxiedNode::new()?;
    node.start("nftables")?;
    let (times, connections) = node.replace_endpoints(span)?;
    let slowest = connections
        .latencies
        .iter()
        .max()
        .copied()
        .unwrap_or_default();
    print(&format!(
        "{REPLACED_ENDPOINTS} of {} endpoints leave and come {times} times, while {:.0} connections a second go through the Service: {} of {} failed (goal 0), the slowest took {:.0} ms",
        2 * REPLACED_ENDPOINTS,
        connections.rate,
        connections.failed,
        connections.failed + connections.latencies.len(),
        slowest.as_secs_f64() * 1e3
    ));
    Ok(())
}

/// The proxy modes that this kernel supports.
fn modes() -> Vec<&'static str> {
    // Loads IPVS where it is a module; fails harmlessly where it is built in or missing.
    let _ = process::output("modprobe", &["ip_vs"]);
    let has_ipvs = Path::new("/proc/net/ip_vs").exists();
    let ipvs = has_ipvs.then_some("ipvs");
    ["nftables"].into_iter().chain(ipvs).collect()
}

/// A node with its proxy, all pods of the cluster behind it, and a pod that is a client.
struct ProxiedNode {
    node: NetworkNamespace,
    pods: NetworkNamespace,
    client: NetworkNamespace,
    proxy: Child,
}

/// Counts of connections.
struct ConnectionStats {
    rate: f64,
    failed: usize,
    latencies: Vec<Duration>,
}

impl ProxiedNode {
    fn new() -> Result<ProxiedNode> {
        let [node, pods, client] = ["node", "pods", "client"].map(NetworkNamespace::new);
        for (name, other, node_ip, peer_ip, prefix) in [
            ("pods0", &pods, "192.0.2.1", "192.0.2.2", 30),
            ("client0", &client, "10.244.200.1", "10.244.200.2", 24),
        ] {
            node.ip(&format!(
                "link add {name} type veth peer name eth0 netns {}",
                other.name()
            ));
            node.ip(&format!("addr add {node_ip}/{prefix} dev {name}"));
            node.ip(&format!("link set {name} up"));
            other.ip(&format!("addr add {peer_ip}/{prefix} dev eth0"));
            other.ip("link set eth0 up");
            other.ip(&format!("route add default via {node_ip}"));
        }
        node.run_inside(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))?;
        // One network namespace holds the addresses of all pods except the client.
        node.ip("route add 10.244.0.0/17 via 192.0.2.2");
        pods.ip("route add local 10.244.0.0/17 dev lo");
        let listener =
            pods.run_inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, ENDPOINT_PORT)))?;
        // Runs until the process ends. Errors of single connections are ignored.
        pods.spawn_thread(move || {
            for stream in listener.incoming() {
                let _ = stream.and_then(|mut s| std::io::Write::write_all(&mut s, b"x"));
            }
        });
        // `KIND` selects what the child process runs. `ChildRequest::Specific` carries the requests
        // that only this kind supports.
        let proxy = node.run_inside(|| Child::start(service_proxy::KIND, "the service proxy"))?;
        Ok(ProxiedNode {
            node,
            pods,
            client,
            proxy,
        })
    }

    /// Starts the proxy and returns the time that it took to program all Services.
    fn start(&mut self, mode: &str) -> Result<Duration> {
        let start = ServiceProxyRequest::Start {
            node_ip: NODE_IP,
            mode: mode.to_owned(),
        };
        self.proxy.request(&ChildRequest::Specific(start))
    }

    /// Changes Services one after the other and returns the times until each change took effect for
    /// a client.
    fn measure_changes(&mut self) -> Result<Vec<Duration>> {
        let ProxiedNode { node, proxy, .. } = self;
        node.run_inside(|| {
            let mut took = Vec::new();
            for service in (0..SERVICES).step_by(SERVICES / CHANGED_SERVICES) {
                let to = SocketAddr::from((service_ip(service), PORT));
                for (endpoints, is_served) in [
                    (Vec::new(), false),
                    (initial_endpoints(service).into(), true),
                ] {
                    sleep(PAUSE);
                    let begun = Instant::now();
                    set_endpoints(proxy, service, endpoints, Vec::new())?;
                    while TcpStream::connect_timeout(&to, CONNECT_TIMEOUT).is_ok() != is_served {
                        ensure!(
                            begun.elapsed() < CONNECT_TIMEOUT,
                            "a change is not programmed"
                        );
                    }
                    took.push(begun.elapsed());
                }
            }
            Ok(took)
        })
    }

    /// Replaces half of the endpoints of a Service again and again while clients connect to it.
    /// Returns the number of replacements and the counts of connections.
    fn replace_endpoints(&mut self, span: Duration) -> Result<(usize, ConnectionStats)> {
        let ProxiedNode {
            pods,
            client,
            proxy,
            ..
        } = self;
        let in_network =
            |third| (1..=REPLACED_ENDPOINTS).map(move |last| Ipv4Addr::new(10, 244, third, last));
        let (kept, replaced): (Vec<_>, Vec<_>) =
            (in_network(100).collect(), in_network(101).collect());
        let all = [&*kept, &*replaced].concat();
        let service = 0;
        let mut set = |ready: &[Ipv4Addr], terminating: &[Ipv4Addr]| {
            set_endpoints(proxy, service, ready.to_vec(), terminating.to_vec())?;
            sleep(GRACE_PERIOD);
            anyhow::Ok(())
        };
        set(&all, &[])?;
        let to = SocketAddr::from((service_ip(service), PORT));
        std::thread::scope(|s| {
            let connecting = s.spawn(|| client.block_on(|| connect(to, span)));
            let mut times = 0;
            while !connecting.is_finished() {
                set(&kept, &replaced)?;
                // Connections that are still sent to the removed addresses get no response.
                pods.ip(&format!(
                    "route add blackhole {REPLACED_NETWORK} table local"
                ));
                set(&kept, &[])?;
                pods.ip(&format!(
                    "route del blackhole {REPLACED_NETWORK} table local"
                ));
                set(&all, &[])?;
                times += 1;
            }
            let connections = connecting.join().ok().context("the client panicked")?;
            Ok((times, connections))
        })
    }
}

/// Changes the endpoints of a Service.
fn set_endpoints(
    proxy: &mut Child,
    service: usize,
    ready: Vec<Ipv4Addr>,
    terminating: Vec<Ipv4Addr>,
) -> Result<()> {
    let change = ServiceProxyRequest::Set {
        service,
        ready,
        terminating,
    };
    proxy.request(&ChildRequest::Specific(change))
}

/// Opens connections at a steady rate, however long each takes.
async fn connect(to: SocketAddr, span: Duration) -> ConnectionStats {
    let begun = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / CONNECTIONS_PER_SECOND);
    let mut all = JoinSet::new();
    let mut count = 0;
    while begun.elapsed() < span {
        ticks.tick().await;
        count += 1;
        all.spawn(async move {
            let begun = Instant::now();
            let answered = async {
                let mut stream = tokio::net::TcpStream::connect(to).await?;
                stream.read_u8().await
            };
            let answer = tokio::time::timeout(CONNECT_TIMEOUT, answered).await;
            matches!(answer, Ok(Ok(_))).then(|| begun.elapsed())
        });
    }
    let rate = f64::from(count) / begun.elapsed().as_secs_f64();
    let ended = all.join_all().await;
    ConnectionStats {
        rate,
        failed: ended.iter().filter(|took| took.is_none()).count(),
        latencies: ended.into_iter().flatten().collect(),
    }
}
