//! Cluster test: Services of every type are called from pods, nodes and a machine outside of the
//! cluster, before, during and after the loss of a master and a worker. It runs in a lab (a local
//! cluster of `kontiki lab`).

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_containerd::pause;
use kontiki_host::testing::NetworkNamespace;
use kontiki_tests::lab::TestLab;
use kontiki_tests::network_handle::{HostnameServer, NetworkNamespaceHandle, Protocol};
use kontiki_tests::wait;

const SERVICES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/services.yaml");
/// The port on which pods answer.
const PORT: u16 = 8080;
const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
/// Addresses and ports of the Services in the manifest.
const CLUSTER_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 7, 1);
const SERVICE_WITH_EXTERNAL_ENDPOINTS: Ipv4Addr = Ipv4Addr::new(10, 96, 7, 2);
const EXTERNAL_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
const NODE_PORT: u16 = 30080;
const LOAD_BALANCER_PORT: u16 = 8081;
const EXTERNAL_PORT: u16 = 8082;

const DEADLINE: Duration = Duration::from_secs(30);
/// A node counts as lost when its Lease is not renewed for 50 seconds; a new leader restarts that
/// timer.
const NODE_LOSS_DEADLINE: Duration = Duration::from_secs(85);
/// The chance that one of two endpoints gets none of this many connections is one in a billion.
const CALLS_MAX: usize = 30;

/// A worker, and its pod.
struct LabWorker {
    address: Ipv4Addr,
    node: NetworkNamespaceHandle,
    pod: NetworkNamespaceHandle,
    _server: HostnameServer,
}

impl LabWorker {
    /// The worker with this number, as soon as its pod runs.
    fn find(lab: &TestLab, number: u8) -> Result<LabWorker> {
        let (name, pod) = (format!("worker-{number}"), format!("web-{number}"));
        let pid = lab.lab().init_pid_on_host(&name)?;
        let pod = lab
            .observer()
            .until("the pod has a network", DEADLINE, |api| {
                let ip = ["get", "pod", &pod, "-o", "jsonpath={.status.podIP}"];
                NetworkNamespaceHandle::for_pod(&pod, pid, api.read(&ip)?.parse()?)
            })?;
        Ok(LabWorker {
            address: lab.node(&name)?.address.parse()?,
            node: NetworkNamespaceHandle::for_process(&name, pid)?,
            _server: HostnameServer::start(&pod, PORT)?,
            pod,
        })
    }
}

/// A machine on the nodes' link that is not a node.
struct OutsideMachine {
    machine: NetworkNamespace,
    network: NetworkNamespaceHandle,
    _server: HostnameServer,
}

impl OutsideMachine {
    fn connect(lab: &TestLab) -> Result<OutsideMachine> {
        let machine = lab.connect_outside_machine()?;
        let network = NetworkNamespaceHandle::open("neighbour", Path::new(&machine.path()))?;
        Ok(OutsideMachine {
            machine,
            _server: HostnameServer::start(&network, PORT)?,
            network,
        })
    }
}

/// Connects until all of these servers have answered. No other server may answer, and no connection
/// may fail.
fn check_servers(
    from: &NetworkNamespaceHandle,
    ip: Ipv4Addr,
    port: u16,
    expected_servers: &BTreeSet<&str>,
) -> Result<()> {
    let to = SocketAddr::from((ip, port));
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let mut missing = expected_servers.clone();
        for _ in 0..CALLS_MAX {
            let server = from.request_hostname(protocol, to)?;
            ensure!(
                expected_servers.contains(&*server),
                "{server:?} answers at {to}"
            );
            missing.remove(&*server);
            if missing.is_empty() {
                break;
            }
        }
        let from = from.name();
        ensure!(
            missing.is_empty(),
            "{from} gets no answer of {missing:?} at {to}"
        );
    }
    Ok(())
}

/// Connects to every Service from all nodes, from all pods and from the outside machine. `workers`
/// lists the running workers.
fn check_services(lab: &TestLab, workers: &[&LabWorker], outside: &OutsideMachine) -> Result<()> {
    let pods: BTreeSet<&str> = workers.iter().map(|w| w.pod.name()).collect();
    let nodes: BTreeSet<Ipv4Addr> = workers.iter().map(|w| w.address).collect();
    let addresses = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    let balancers = lab.kubectl(&["get", "service", "load-balancer", "-o", addresses])?;
    let balancers = balancers.split_whitespace().map(str::parse);
    let balancers: BTreeSet<Ipv4Addr> = balancers.collect::<Result<_, _>>()?;
    ensure!(balancers == nodes, "the load balancer is {balancers:?}");

    let check_node_ports = |from: &NetworkNamespaceHandle| {
        for node in &nodes {
            check_servers(from, *node, NODE_PORT, &pods)?;
            check_servers(from, *node, LOAD_BALANCER_PORT, &pods)?;
        }
        check_servers(from, EXTERNAL_IP, EXTERNAL_PORT, &pods)
    };
    for node in &nodes {
        let route = format!("route replace {EXTERNAL_IP} via {node}");
        outside.machine.ip(&route);
        check_node_ports(&outside.network)?;
    }
    for worker in workers {
        check_servers(&worker.node, Ipv4Addr::LOCALHOST, NODE_PORT, &pods)?;
    }
    for from in workers.iter().flat_map(|w| [&w.pod, &w.node]) {
        check_node_ports(from)?;
        check_servers(from, CLUSTER_IP, 80, &pods)?;
        let only_outside = BTreeSet::from([outside.network.name()]);
        check_servers(from, SERVICE_WITH_EXTERNAL_ENDPOINTS, 80, &only_outside)?;
        let alias = from.resolve(DNS, "alias.default.svc.cluster.local")?;
        ensure!(alias == [CLUSTER_IP], "the alias is {alias:?}");
        let headless = from.resolve(DNS, "headless.default.svc.cluster.local")?;
        ensure!(headless.len() == pods.len(), "headless: {headless:?}");
        for ip in headless {
            let server = from.request_hostname(Protocol::Tcp, (ip, PORT).into())?;
            check_servers(from, ip, PORT, &BTreeSet::from([&*server]))?;
            ensure!(pods.contains(&*server), "{server:?} answers at {ip}");
        }
    }
    Ok(())
}

#[test]
fn services_answer_on_all_nodes_also_after_the_loss_of_a_master_and_a_worker() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "2"])?;
    let outside = OutsideMachine::connect(&lab)?;
    lab.kubectl(&["apply", "-f", SERVICES])?;
    for n in 1..=2 {
        let overrides = format!(r#"{{"spec": {{"nodeName": "worker-{n}"}}}}"#);
        let (name, image) = (format!("web-{n}"), format!("--image={}", pause::IMAGE));
        let pod = ["run", &name, &image, "--image-pull-policy=Never"];
        let more = ["--labels=app=web", "--overrides", &overrides];
        lab.kubectl(&[&pod[..], &more].concat())?;
    }
    let (first, second) = (LabWorker::find(&lab, 1)?, LabWorker::find(&lab, 2)?);
    wait::until("everything answers", DEADLINE, || {
        check_services(&lab, &[&first, &second], &outside)
    })?;

    let leader = lab.leader()?;
    lab.run_subcommand("kill", &[&leader, "worker-2"])?;
    drop(second);
    wait::until("the other worker answers alone", NODE_LOSS_DEADLINE, || {
        check_services(&lab, &[&first], &outside)
    })?;

    lab.run_subcommand("heal", &[])?;
    let second = LabWorker::find(&lab, 2).context("the worker has not come back")?;
    wait::until("everything answers again", DEADLINE, || {
        check_services(&lab, &[&first, &second], &outside)
    })
}
