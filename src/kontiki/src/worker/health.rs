//! [`NodeChecks`]: checks on this node what users depend on, whenever the leader or a trial asks.
//! A run costs the same in a cluster of any size, and writes nothing.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, select_ok};
use kontiki_api::catalogue::known;
use kontiki_api::{ApiError, Reason};
use kontiki_base::HasIpFamily;
use kontiki_cluster::checks::{CHECK_TIME_MAX, CheckFailure, HealthReport};
use kontiki_cluster::health::{PEERS_MAX, PODS_PER_PEER_MAX};
use kontiki_config::{HealthCheck, ProxyMode};
use kontiki_gateway::config::SocketPort;
use kontiki_gateway::observations::Observations;
use kontiki_host::neighbours::ping::ping;
use kontiki_installation::{KontikiConfig, network_probes};
use kontiki_json::{Value, json};
use kontiki_kubelet::config::Diagnostics;
use kontiki_kubelet::runtime::cri::Runtime;
use kontiki_kubelet::runtime::cri::v1::VersionRequest;
use kontiki_network::PARTITIONED_CONDITION;
use kontiki_reconcile::pod::resources::Resources;
use kontiki_reconcile::views::{NodeView, PeerNodeView};
use kontiki_reconcile::{COMPONENT_FAILED, Client, Informer, OwnershipView};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::gateway::{GatewayPorts, GatewayProblems};

const API_SERVICE_PORT: u16 = 443;
/// The Service may still have the endpoint of a dead master, so further attempts follow.
const CONNECT_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(300);
const PRESSURES: [&str; 3] = ["MemoryPressure", "DiskPressure", "PIDPressure"];
/// A node that can allocate less takes hardly any pod.
const MILLI_CPU_MIN: i64 = 100;
const MEMORY_BYTES_MIN: i64 = 32 << 20;
const PODS_MIN: usize = 5;

/// The error says what is wrong.
type Checked = Result<(), String>;

/// The checks of a node that runs pods.
pub(super) struct NodeChecks {
    pub(super) config: Arc<KontikiConfig>,
    pub(super) client: Client,
    pub(super) runtime: Runtime,
    pub(super) own_node: Informer<NodeView>,
    /// `None` unless the pod network has a tunnel, whose ends answer whatever NetworkPolicies say.
    pub(super) peers: Option<Informer<PeerNodeView>>,
    pub(super) gateway_ports: GatewayPorts,
    pub(super) gateway_problems: GatewayProblems,
    /// Answers the other parts.
    pub(super) others: Option<Arc<dyn Diagnostics>>,
}

impl std::fmt::Debug for NodeChecks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeChecks").finish_non_exhaustive()
    }
}

#[async_trait]
impl Diagnostics for NodeChecks {
    /// The gateway's own port for metrics is on the loopback interface.
    async fn metrics(&self) -> String {
        let Some(applied) = self.gateway_ports.lock().clone() else {
            return String::new();
        };
        let metrics = timeout(CHECK_TIME_MAX, applied.proxy.metrics());
        metrics.await.unwrap_or_default()
    }

    /// Beside the health report and the gateway's observations, `service-IP:PORT` is the error of
    /// a connection through this node's service proxy, or null.
    async fn part(&self, name: &str) -> Result<Value, ApiError> {
        if let Some(source) = Observations::source_in(name) {
            let applied = self.gateway_ports.lock().clone();
            let problems = self.gateway_problems.lock().get(&source).cloned();
            let mut seen = match applied {
                Some(applied) => applied.proxy.observations(source).await,
                None => Observations::default(),
            };
            seen.problems = problems.unwrap_or_default();
            return Ok(json!(seen));
        }
        if let Some(address) = name.strip_prefix("service-").and_then(|a| a.parse().ok()) {
            // Another proxy may drop the connections of the host, and pass those of pods.
            let is_own = self.config.proxy.mode != ProxyMode::None;
            let connected = timeout(CHECK_TIME_MAX, connect(address)).await;
            let error =
                connected.map_or(Some("timeout".into()), |c| c.err().map(|e| e.to_string()));
            return Ok(json!(error.filter(|_| is_own)));
        }
        match (HealthReport::peers_in(name), &self.others) {
            (Some(peers), _) => {
                let report = self.run(&peers).await;
                Ok(json!(report))
            }
            (None, Some(others)) => others.part(name).await,
            (None, None) => Err(ApiError::new(
                Reason::NotFound,
                format!("this kubelet has no {name:?}"),
            )),
        }
    }
}

async fn in_time(check: HealthCheck, run: BoxFuture<'_, Checked>) -> Option<CheckFailure> {
    let late = |_| Err("it has timed out; `kontiki doctor` checks the machine".to_owned());
    let result = timeout(CHECK_TIME_MAX, run).await.unwrap_or_else(late);
    result.err().map(|message| CheckFailure { check, message })
}

/// Connects to a Service, with overlapping attempts.
async fn connect(address: SocketAddr) -> std::io::Result<()> {
    let attempts = (0..CONNECT_ATTEMPTS).map(|attempt| {
        async move {
            sleep(RETRY_DELAY * attempt).await;
            TcpStream::connect(address).await
        }
        .boxed()
    });
    select_ok(Vec::from_iter(attempts)).await.map(drop)
}

/// For each of the words that is the address of a peer's pod: the peer, and whether the pod
/// answers.
async fn ping_pods(peers: &[Arc<PeerNodeView>], words: &[&str]) -> Vec<(String, bool)> {
    let mut pings = Vec::new();
    for peer in peers {
        let addresses = words.iter().filter_map(|word| word.parse::<IpAddr>().ok());
        let on_peer = |ip: &IpAddr| peer.pod_range(ip.family()).is_some_and(|r| r.contains(ip));
        for address in addresses.filter(on_peer).take(PODS_PER_PEER_MAX) {
            let node = peer.metadata.name.clone();
            pings.push(async move { (node, ping(address, 0).await.unwrap_or(false)) });
        }
    }
    join_all(pings).await
}

impl NodeChecks {
    async fn run(&self, peers: &[&str]) -> HealthReport {
        let results = join_all([
            in_time(HealthCheck::Watch, self.watch().boxed()),
            in_time(HealthCheck::Components, self.runtime().boxed()),
            in_time(HealthCheck::PodNetwork, self.pod_network(peers).boxed()),
            in_time(HealthCheck::Services, self.services().boxed()),
            in_time(HealthCheck::Dns, self.dns().boxed()),
            in_time(HealthCheck::Gateway, self.gateway().boxed()),
        ])
        .await;
        let mut failures = Vec::from_iter(results.into_iter().flatten());
        if let Some(node) = self.node() {
            failures.extend(failures_in_status(
                &node,
                self.config.network.built_in_mode().is_some(),
            ));
        }
        HealthReport {
            failures,
            pause_image: kontiki_containerd::pause::IMAGE.to_owned(),
        }
    }

    fn node(&self) -> Option<Arc<NodeView>> {
        self.own_node.get("", &self.config.node.name)
    }

    fn watched_version(&self) -> Option<String> {
        self.node().map(|n| n.metadata.resource_version.clone())
    }

    async fn watch(&self) -> Checked {
        let name = &self.config.node.name;
        let before = self.watched_version();
        let stored = self
            .client
            .get::<OwnershipView>(known::nodes(), "", name)
            .await;
        let stored = stored.map_err(|e| format!("it cannot read its Node: {e}"))?;
        if before == Some(stored.metadata.resource_version) {
            return Ok(());
        }
        // The event may be on its way.
        sleep(RETRY_DELAY).await;
        match self.watched_version() == before {
            true => Err("its watches deliver no changes; restart Kontiki on it".into()),
            false => Ok(()),
        }
    }

    async fn runtime(&self) -> Checked {
        let asked = self.runtime.version(VersionRequest::default());
        match timeout(CHECK_TIME_MAX - RETRY_DELAY, asked).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("the container runtime does not answer; restart containerd on it".into()),
        }
    }

    /// Fails only if no peer answers, or no pod of those that do: otherwise the fault is the
    /// peer's or the pod's.
    async fn pod_network(&self, names: &[&str]) -> Checked {
        let Some(nodes) = &self.peers else {
            return Ok(());
        };
        let own = nodes.get("", &self.config.node.name);
        let mut peers = Vec::new();
        for name in names.iter().take(PEERS_MAX) {
            peers.extend(nodes.get("", name));
        }
        let (losses, mut pods) = tokio::join!(
            network_probes::ping_nodes(&self.config, own.as_deref(), &peers),
            ping_pods(&peers, names)
        );
        pods.retain(|(node, _)| !losses.0.contains_key(node));
        if let Some((node, _)) = pods.first()
            && !pods.iter().any(|(_, answers)| *answers)
        {
            return Err(format!(
                "{node} answers a ping, and its pods do not; look there for a firewall that blocks forwarded packets (`nft list ruleset`)"
            ));
        }
        let is_cut_off = losses.0.len() == peers.len();
        let problem = losses.problem(&self.config).filter(|_| is_cut_off);
        problem.map_or(Ok(()), Err)
    }

    async fn services(&self) -> Checked {
        let address = SocketAddr::new(self.config.api_service_ip(), API_SERVICE_PORT);
        let remedy = match self.config.proxy.mode {
            ProxyMode::None => "with proxy.mode none, another service proxy has to run",
            _ if self.config.node.site.is_none() => {
                "`kontiki doctor` checks the machine. If it is outside of the masters' private network, set its node.site"
            }
            _ => "`kontiki doctor` checks the machine",
        };
        connect(address)
            .await
            .map_err(|_| format!("the Service kubernetes does not answer at {address}; {remedy}"))
    }

    async fn dns(&self) -> Checked {
        // Another proxy may drop the requests of the host, and pass those of pods.
        if self.config.proxy.mode == ProxyMode::None {
            return Ok(());
        }
        let resolved = network_probes::cluster_dns(&self.config).await;
        resolved.map_err(|e| e.to_string())
    }

    /// Other ports than those of Ingresses are chosen by tenants, and say nothing about the node.
    async fn gateway(&self) -> Checked {
        // Without Ingresses and the definitions of the Gateway API, nothing is ever applied.
        let ports = self.gateway_ports.lock().clone();
        let Some(((http_port, https_port), ports)) = self.config.network.ingress_ports().zip(ports)
        else {
            return Ok(());
        };
        for port in [http_port, https_port] {
            if ports.unbound.contains(&SocketPort::tcp(port)) {
                return Err(format!(
                    "port {port} is in use by another process; stop that, or give Ingresses another port in spec.network"
                ));
            }
        }
        let port = http_port;
        if !ports.http.contains(&SocketPort::tcp(port)) {
            return Ok(());
        }
        // The kernel accepts a connection also for a process that hangs, but does not close it.
        let exchange = async {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
            stream.shutdown().await?;
            stream.read(&mut [0; 1]).await
        };
        let closed = exchange.await.map(drop);
        closed.map_err(|e| format!("port {port} does not answer: {e}"))
    }
}

/// Without `has_network`, a node is not ready until the administrator installs a CNI plugin.
fn failures_in_status(node: &NodeView, has_network: bool) -> Vec<CheckFailure> {
    let mut failures = Vec::new();
    for c in &node.status.conditions {
        let check = match (&*c.kind, c.status.as_str()) {
            ("Ready", "False") if has_network => HealthCheck::Capacity,
            ("FirewallBlocksPods" | PARTITIONED_CONDITION, "True") if has_network => {
                HealthCheck::PodNetwork
            }
            (kind, "True") if PRESSURES.contains(&kind) => HealthCheck::Capacity,
            (_, "True") if c.reason == COMPONENT_FAILED => HealthCheck::Components,
            _ => continue,
        };
        let message = format!("the Node has {}={}: {}", c.kind, c.status, c.message);
        failures.push(CheckFailure { check, message });
    }
    let allocatable = Resources::from_list(&node.status.allocatable);
    if allocatable.milli_cpu < MILLI_CPU_MIN || allocatable.memory_bytes < MEMORY_BYTES_MIN {
        failures.push(CheckFailure {
            check: HealthCheck::Capacity,
            message: "too little CPU or memory is left for pods; lower kubeReserved, systemReserved or evictionHard of the kubelet".into(),
        });
    }
    let pods = node.status.allocatable.get("pods");
    if pods.is_some_and(|pods| pods.parse::<usize>().is_ok_and(|pods| pods < PODS_MIN)) {
        failures.push(CheckFailure {
            check: HealthCheck::Capacity,
            message: format!("it takes fewer than {PODS_MIN} pods; raise kubelet.maxPods"),
        });
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_takes_no_pods_fails_unless_it_waits_for_its_plugin() {
        let failed = |kind: &str, status: &str, memory: &str, has_network: bool| {
            let status = json!({"conditions": [{"type": kind, "status": status}], "allocatable": {"cpu": "1", "memory": memory}});
            let node: NodeView =
                kontiki_json::from_value(json!({"status": status})).expect("a Node");
            failures_in_status(&node, has_network)
                .pop()
                .map(|f| f.check)
        };
        let capacity = Some(HealthCheck::Capacity);
        assert_eq!(failed("Ready", "True", "1Gi", true), None);
        assert_eq!(failed("Ready", "False", "1Gi", false), None);
        assert_eq!(failed("Ready", "False", "1Gi", true), capacity);
        assert_eq!(failed("Ready", "True", "0", true), capacity);
        assert_eq!(failed("DiskPressure", "True", "1Gi", false), capacity);
    }

    #[test]
    fn a_node_needs_room_for_a_few_small_pods() {
        for (cpu, memory, pods, count) in [
            ("100m", "32Mi", "5", 0),
            ("1m", "1Gi", "110", 1),
            ("2", "1Mi", "110", 1),
            ("2", "1Gi", "1", 1),
        ] {
            let node =
                json!({"status": {"allocatable": {"cpu": cpu, "memory": memory, "pods": pods}}});
            let node: NodeView = kontiki_json::from_value(node).expect("a Node");
            assert_eq!(failures_in_status(&node, true).len(), count);
        }
    }
}
