//! Test helpers that run the pod network and the CNI plugins for nodes and pods in network
//! namespaces.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cni::{self, FILE_NAME, Plugins};
use crate::{NetworkConfig, NetworkStatus, NodeIpAndCidrs, PodNetwork};
use kontiki_base::Tasks;
use kontiki_host::HostNetwork;
use kontiki_host::testing::NetworkNamespace;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A Node object; the pod range can be empty.
pub(crate) fn node_object(name: &str, address: Ipv4Addr, range: &str) -> Value {
    let spec = if range.is_empty() {
        json!({})
    } else {
        json!({"podCIDR": range})
    };
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "spec": spec,
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    })
}

/// The plugin that the build script of `kontiki` has built.
fn built_plugin() -> Option<PathBuf> {
    let target = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let file = format!("podprograms/{target}/release/{}", cni::OWN_PLUGIN);
    let test = std::env::current_exe().ok()?;
    test.ancestors()
        .map(|dir| dir.join(&file))
        .find(|path| path.exists())
}

/// The configuration of a node with its files in this directory. Where the own plugin has not been
/// built, as in a virtual machine, it has the standard ones.
pub(crate) fn node_config(name: &str, address: Ipv4Addr, dir: &Path) -> NetworkConfig {
    let standard = standard_node_config(name, address, dir);
    let Some(plugin) = built_plugin() else {
        return standard;
    };
    // A copy could not be run while a concurrent test's child still has it open for writing.
    let cni_bin_dir = dir.join("bin");
    std::fs::create_dir_all(&cni_bin_dir).expect("writable");
    for link in [cni::OWN_PLUGIN, "loopback"].map(|name| cni_bin_dir.join(name)) {
        if !link.exists() {
            std::os::unix::fs::symlink(&plugin, link).expect("writable");
        }
    }
    NetworkConfig {
        cni_bin_dir,
        cni_plugins: Plugins::Own,
        ..standard
    }
}

/// As [`node_config`], with the standard plugins.
pub(crate) fn standard_node_config(name: &str, address: Ipv4Addr, dir: &Path) -> NetworkConfig {
    NetworkConfig {
        cni_conf_dir: dir.join("net.d"),
        ipam_dir: dir.join("ipam"),
        wireguard_key_file: dir.join("wireguard.key"),
        ..NetworkConfig::new(
            name,
            NodeIpAndCidrs::ipv4_with_default_cidrs(address).into(),
        )
    }
}

pub(crate) async fn wait_until_ready(network: &PodNetwork) {
    let mut status = network.watch();
    let ready = status.wait_for(|s| matches!(s, NetworkStatus::Ready(_)));
    let in_time = tokio::time::timeout(TIMEOUT, ready).await.is_ok();
    assert!(in_time, "{:?}", network.status());
}

/// Runs the pod network of a node until it is ready and the condition holds. Its kernel state
/// stays.
pub(crate) fn run_pod_network_until_ready_and(
    ns: &NetworkNamespace,
    config: &NetworkConfig,
    api: &FakeApi,
    until: impl Fn() -> bool + Sync,
) {
    ns.block_on(|| async {
        let tasks = Tasks::default();
        let host = HostNetwork::open_in_current_namespace(&tasks).expect("a netlink socket");
        let network =
            PodNetwork::start(config.clone(), &api.informers(&tasks), &host, &tasks).await;
        wait_until_ready(&network.expect("the configuration fits the machine")).await;
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !until() {
            assert!(tokio::time::Instant::now() < deadline, "{}", ns.ip("route"));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tasks.stop().await;
    });
}

/// Runs the configured CNI plugins for a pod, as the container runtime does. `ports` are its port
/// mappings.
pub(crate) fn run_cni_plugins(
    config: &NetworkConfig,
    node: &NetworkNamespace,
    pod: &NetworkNamespace,
    command: &str,
    ports: &Value,
) {
    let text =
        std::fs::read_to_string(config.cni_conf_dir.join(FILE_NAME)).expect("the configuration");
    let list: Value = serde_json::from_str(&text).expect("JSON");
    let mut previous: Option<Value> = None;
    let mut all = list["plugins"].as_array().expect("a list").clone();
    if command == "DEL" {
        all.reverse();
    }
    for mut plugin in all {
        plugin["cniVersion"] = list["cniVersion"].clone();
        plugin["name"] = list["name"].clone();
        if plugin["capabilities"]["portMappings"] == true && !ports.is_null() {
            plugin["runtimeConfig"] = json!({"portMappings": ports});
        }
        if let Some(p) = &previous {
            plugin["prevResult"] = p.clone();
        }
        let program = config
            .cni_bin_dir
            .join(plugin["type"].as_str().expect("a name"));
        let mut child = Command::new("nsenter")
            .arg(format!("--net={}", node.path()))
            .arg(program)
            .env("CNI_COMMAND", command)
            .env("CNI_CONTAINERID", pod.name())
            .env("CNI_NETNS", pod.path())
            .env("CNI_IFNAME", "eth0")
            .env("CNI_PATH", &config.cni_bin_dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the plugin starts");
        child
            .stdin
            .take()
            .expect("piped")
            .write_all(plugin.to_string().as_bytes())
            .expect("it reads");
        let out = child.wait_with_output().expect("it ends");
        let answer = String::from_utf8_lossy(&out.stdout);
        assert!(
            out.status.success(),
            "{command} {}: {answer}",
            plugin["type"]
        );
        if command == "ADD" {
            previous = serde_json::from_str(&answer).ok();
        }
    }
}

/// The address that a server on port 7000 sees when this namespace connects to `to`.
pub(crate) fn source_address_seen_by_server(
    from: &NetworkNamespace,
    to: &str,
    server: &NetworkNamespace,
) -> String {
    source_address_of_user(0, from, to, server)
}

/// [`source_address_seen_by_server`] for a client with this UID.
pub(crate) fn source_address_of_user(
    uid: u32,
    from: &NetworkNamespace,
    to: &str,
    server: &NetworkNamespace,
) -> String {
    let any = if to.starts_with('[') {
        "[::]:7000"
    } else {
        "0.0.0.0:7000"
    };
    let listener = server.run_inside(|| TcpListener::bind(any).expect("a free port"));
    let answering = server.spawn_thread(move || {
        let (mut stream, peer) = listener.accept().expect("accepts");
        // The child of a concurrent test can have a copy of the socket, which would keep the port.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).expect("it listens");
        stream
            .write_all(peer.ip().to_string().as_bytes())
            .expect("writes");
    });
    let text = from.run_inside(|| {
        // The thread ends with this closure.
        rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(uid)).expect("root may");
        let mut stream = TcpStream::connect_timeout(&to.parse().expect("an address"), TIMEOUT)
            .unwrap_or_else(|e| panic!("{to}: {e}"));
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("reads");
        text
    });
    answering.join().expect("answered");
    text
}
