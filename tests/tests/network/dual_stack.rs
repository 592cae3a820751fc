//! Cluster test of dual-stack networking: pods, a Service, a host port and DNS across two workers
//! of a lab (a local cluster of `kontiki lab`).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::rr::{Name, RecordType};
use kontiki_base::IpFamily;
use kontiki_containerd::pause;
use kontiki_json::json;
use kontiki_tests::lab::TestLab;
use kontiki_tests::network_handle::{HostnameServer, NetworkNamespaceHandle, Protocol};
use kontiki_tests::wait;
use kontiki_tests::wait::Observer;

const DEADLINE: Duration = Duration::from_secs(60);
const PORT: u16 = 8080;
const HOST_PORT: u16 = 8081;
const NODE_PORT: u16 = 30080;

/// The two addresses at a JSONPath of an object: IPv6 (the primary family), then IPv4.
fn addresses(api: &Observer<'_>, object: &str, path: &str) -> Result<[IpAddr; 2]> {
    let text = api.read(&["get", object, "-o", &format!("jsonpath={{{path}}}")])?;
    let (first, second) = text
        .split_once(' ')
        .with_context(|| format!("{object} has {text:?}"))?;
    Ok([IpAddr::V6(first.parse()?), IpAddr::V4(second.parse()?)])
}

/// The network and addresses of a pod, as soon as it runs.
fn wait_for_pod_network(
    lab: &TestLab,
    name: &str,
    node: &str,
) -> Result<(NetworkNamespaceHandle, [IpAddr; 2])> {
    let pid = lab.lab().init_pid_on_host(node)?;
    lab.observer()
        .until("the pod has a network", DEADLINE, |api| {
            let ips = addresses(api, &format!("pod/{name}"), ".status.podIPs[*].ip")?;
            Ok((
                NetworkNamespaceHandle::for_pod(name, pid, ips[1].to_string().parse()?)?,
                ips,
            ))
        })
}

#[test]
fn pods_services_and_dns_work_with_both_ip_families() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "2", "--ip-families", "IPv6,IPv4"])?;
    let pod = |name: &str, node: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": pause::IMAGE, "imagePullPolicy": "Never",
                "ports": [{"containerPort": PORT, "hostPort": HOST_PORT}]}]}})
    };
    let port = |name: &str, protocol: &str| json!({"name": name, "protocol": protocol, "port": 80, "targetPort": PORT, "nodePort": NODE_PORT});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": "NodePort", "ipFamilyPolicy": "RequireDualStack", "selector": {"app": "web"},
            "ports": [port("t", "TCP"), port("u", "UDP")]}});
    let items = [service, pod("client", "worker-1"), pod("web", "worker-2")];
    let manifest = tempfile::NamedTempFile::new()?;
    serde_json::to_writer(
        &manifest,
        &json!({"apiVersion": "v1", "kind": "List", "items": items}),
    )?;
    let path = manifest.path().to_str().context("a path")?;
    wait::until("the objects are accepted", DEADLINE, || {
        lab.kubectl(&["apply", "-f", path])
    })?;

    let (client, _) = wait_for_pod_network(&lab, "client", "worker-1")?;
    let (web, pod_ips) = wait_for_pod_network(&lab, "web", "worker-2")?;
    let _server = HostnameServer::start_with_family(&web, IpFamily::V6, PORT)?;
    let cluster_ips = addresses(&lab.observer(), "service/web", ".spec.clusterIPs[*]")?;
    let host_ips = addresses(&lab.observer(), "pod/web", ".status.hostIPs[*].ip")?;
    let other_node = addresses(
        &lab.observer(),
        "node/worker-1",
        r#".status.addresses[?(@.type=="InternalIP")].address"#,
    )?;
    let worker =
        NetworkNamespaceHandle::for_process("worker-1", lab.lab().init_pid_on_host("worker-1")?)?;
    let outside =
        NetworkNamespaceHandle::for_process("master-1", lab.lab().init_pid_on_host("master-1")?)?;
    let (both, tcp) = (&[Protocol::Tcp, Protocol::Udp][..], &[Protocol::Tcp][..]);
    for (from, ips, port, protocols) in [
        (&client, pod_ips, PORT, both),
        (&client, cluster_ips, 80, both),
        (&worker, cluster_ips, 80, both),
        (&web, cluster_ips, 80, both),
        (&outside, other_node, NODE_PORT, both),
        (&outside, host_ips, HOST_PORT, tcp),
    ] {
        for (ip, protocol) in ips
            .iter()
            .flat_map(|ip| protocols.iter().map(move |p| (*ip, *p)))
        {
            let server = wait::until("the pod answers", DEADLINE, || {
                from.request_hostname(protocol, (ip, port).into())
            })?;
            ensure!(server == "web", "{server} answers at {ip}");
        }
    }

    let dns: SocketAddr = "[fd00:10:96::a]:53".parse()?;
    let name = "web.default.svc.cluster.local.";
    for (ip, kind) in cluster_ips
        .into_iter()
        .zip([RecordType::AAAA, RecordType::A])
    {
        let found = client.lookup(dns, Name::from_ascii(name)?, kind)?;
        ensure!(found == [ip.to_string()], "{kind}: {found:?}");
        let found = client.lookup(dns, ip.into(), RecordType::PTR)?;
        ensure!(found == [name], "{ip}: {found:?}");
    }
    // The master connects to the kubelet at its IPv6 address.
    lab.kubectl(&["logs", "web"])?;
    Ok(())
}
