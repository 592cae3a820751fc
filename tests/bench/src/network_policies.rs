//! Measures how long a change of a NetworkPolicy takes among 1,000 policies and 1,000 pods, from
//! the write of the object to the first packet that it allows. The API is in memory; nftables is
//! that of the kernel, in a network namespace.
//!
//! The *members* of the node's bridge are the network namespaces of two pods: 0 is the client, 1 is
//! the server.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kontiki_api::catalogue::{self, known};
use kontiki_base::Tasks;
use kontiki_host::Nft;
use kontiki_host::nft::NftProgram;
use kontiki_host::testing::{BridgedHost, NetworkNamespace, bridge_member_ip};
use kontiki_json::{Value, json};
use kontiki_networkpolicy::{NetworkPolicies, NetworkPolicyConfig};
use kontiki_reconcile::fake::FakeApi;

const POLICIES: usize = 1000;
const PODS: usize = 1000;
/// The default limit of pods on a node.
const LOCAL_PODS: usize = 110;
const CHANGES: u16 = 41;
/// The port that is allowed all the time. Each change allows one of the following ports.
const ALLOWED_PORT: u16 = 7000;
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
const DEADLINE: Duration = Duration::from_secs(10);

fn put_pod(api: &FakeApi, name: &str, group: &str, node: &str, ip: &str) {
    let metadata =
        json!({"name": name, "namespace": "ns", "labels": {"app": name, "group": group}});
    let pod = json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"podIPs": [{"ip": ip}]}});
    api.put(known::pods(), pod);
}

/// Writes the policy of a pod, which allows a group of pods to reach these UDP ports.
fn put_policy(api: &FakeApi, pod: &str, group: &str, ports: &[u16]) {
    let ports: Vec<Value> = ports
        .iter()
        .map(|port| json!({"protocol": "UDP", "port": port}))
        .collect();
    let rule =
        json!({"from": [{"podSelector": {"matchLabels": {"group": group}}}], "ports": ports});
    let spec = json!({"podSelector": {"matchLabels": {"app": pod}}, "ingress": [rule]});
    let policies = catalogue::by_name("networking.k8s.io", "v1", "networkpolicies");
    api.put(
        policies.expect("the resource is in the catalogue"),
        json!({"metadata": {"name": pod, "namespace": "ns"}, "spec": spec}),
    );
}

fn fake_api_with_policies() -> FakeApi {
    let api = FakeApi::default();
    api.put(
        known::nodes(),
        json!({"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.244.0.0/24"]}}),
    );
    api.put(known::namespaces(), json!({"metadata": {"name": "ns"}}));
    for i in 0..PODS {
        let (node, range) = if i < LOCAL_PODS {
            ("n1", 0)
        } else {
            ("n2", 1 + i / 150)
        };
        let ip = format!("10.244.{range}.{}", 100 + i % 150);
        put_pod(&api, &format!("p{i}"), &(i % 10).to_string(), node, &ip);
    }
    for (i, port) in (0..POLICIES).zip(1000..) {
        put_policy(&api, &format!("p{i}"), &(i % 10).to_string(), &[port]);
    }
    for (i, name) in ["client", "server"].into_iter().enumerate() {
        put_pod(&api, name, name, "n1", &bridge_member_ip(i).to_string());
    }
    put_policy(&api, "server", "client", &[ALLOWED_PORT]);
    api
}

/// Whether a packet of a new flow from the client arrives at this port of the server within its
/// read timeout.
fn packet_arrives(client: &NetworkNamespace, server: &UdpSocket) -> Result<bool> {
    let socket = client.run_inside(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    socket.send_to(b"x", (bridge_member_ip(1), server.local_addr()?.port()))?;
    Ok(server.recv(&mut [0]).is_ok())
}

/// Changes the server's policy repeatedly. Returns the time of each change, and the numbers of sent
/// and of lost packets to [`ALLOWED_PORT`].
fn change_policy(
    api: &FakeApi,
    pods: &[NetworkNamespace],
) -> Result<(Vec<Duration>, usize, usize)> {
    let listen = |port: u16, timeout| -> Result<UdpSocket> {
        let socket = pods[1].run_inside(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)))?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(socket)
    };
    let allowed = listen(ALLOWED_PORT, Duration::from_secs(1))?;
    let (mut times, mut sent, mut lost) = (Vec::new(), 0, 0);
    for port in ALLOWED_PORT + 1..=ALLOWED_PORT + CHANGES {
        let server = listen(port, PROBE_INTERVAL)?;
        ensure!(
            !packet_arrives(&pods[0], &server)?,
            "a denied packet has arrived"
        );
        let start = Instant::now();
        put_policy(api, "server", "client", &[ALLOWED_PORT, port]);
        loop {
            sent += 1;
            lost += usize::from(!packet_arrives(&pods[0], &allowed)?);
            if packet_arrives(&pods[0], &server)? {
                break;
            }
            ensure!(start.elapsed() < DEADLINE, "a change has no effect");
        }
        times.push(start.elapsed());
    }
    Ok((times, sent, lost))
}

/// Runs the measurement and prints it.
///
/// # Errors
/// A policy has no effect. Namespaces need root.
pub fn run(print: &mut dyn FnMut(&str)) -> Result<()> {
    let (api, node) = (
        fake_api_with_policies(),
        BridgedHost::new(&["client", "server"]),
    );
    let pods = node.members;
    let (mut times, sent, lost) = node.host.block_on(|| async move {
        let tasks = Tasks::default();
        let nft: Arc<dyn Nft> = Arc::new(NftProgram::open());
        let policies = NetworkPolicies::start(
            NetworkPolicyConfig::new("n1"),
            &api.informers(&tasks),
            &nft,
            &tasks,
        );
        policies.wait_until_enforced().await;
        let measured = tokio::task::spawn_blocking(move || change_policy(&api, &pods)).await;
        tasks.stop().await;
        measured?
    })?;
    times.sort_unstable();
    print(&format!(
        "{POLICIES} policies, {PODS} pods: a change is in force after {:.1?}, at most {:.1?} (goal 50 ms); {lost} of {sent} allowed packets were lost meanwhile (goal 0)",
        times[times.len() / 2],
        times[times.len() - 1]
    ));
    Ok(())
}
