//! Cluster tests of third-party CNI plugins: in place of the built-in pod network (`--network-cni
//! none`), and on top of it. They run in a lab (a local cluster of `kontiki lab`).

use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_containerd::pause;
use kontiki_json::{Value, json};
use kontiki_tests::lab::TestLab;
use kontiki_tests::network_handle::{HostnameServer, NetworkNamespaceHandle, Protocol};
use kontiki_tests::wait;
use kontiki_tests::wait::Observer;

const DEADLINE: Duration = Duration::from_secs(60);
const NODE: &str = "worker-1";
const PORT: u16 = 8080;
/// A bridge other than the default, so that it shows which plugin has connected a pod.
const BRIDGE: &str = "foreign0";

/// Runs a line of shell in the node.
fn shell(lab: &TestLab, line: &str) -> Result<String> {
    lab.run_subcommand("exec", &[NODE, "--", "sh", "-c", line])
}

/// The Ready condition of the node.
fn ready_condition(api: &Observer<'_>) -> Result<String> {
    let condition = r#"{.status.conditions[?(@.type=="Ready")]['status','reason','message']}"#;
    let condition = format!("jsonpath={condition}");
    api.read(&["get", "node", NODE, "-o", &condition])
}

#[test]
fn a_node_without_the_built_in_pod_network_uses_the_installed_cni_plugin() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let patch = r#"{"spec": {"network": {"cni": "none"}}}"#;
    lab.kubectl(&[
        "patch",
        "clusterconfig/cluster",
        "--type=merge",
        "-p",
        patch,
    ])?;
    lab.observer().until(
        "the node reports the missing network plugin",
        DEADLINE,
        |api| {
            let output = ready_condition(api)?;
            let why = "NetworkReady=false reason:NetworkPluginNotReady";
            ensure!(output.starts_with("False KubeletNotReady"), "{output}");
            ensure!(output.contains(why), "{output}");
            Ok(())
        },
    )?;
    let links = shell(&lab, "ip -brief link")?;
    ensure!(
        !links.contains("kontiki0"),
        "the built-in bridge still exists: {links}"
    );

    let range = ["get", "node", NODE, "-o", "jsonpath={.spec.podCIDR}"];
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": lab.kubectl(&range)?}]]});
    let bridge = json!({"type": "bridge", "bridge": BRIDGE, "isGateway": true, "ipam": ipam});
    let list = json!({"cniVersion": "0.4.0", "name": "foreign", "plugins": [bridge]});
    // Renamed into place, as installers do it.
    let install =
        format!("cd /etc/cni/net.d && echo '{list}' > .new && mv .new 10-foreign.conflist");
    shell(&lab, &install)?;
    lab.observer().until("the node is ready", DEADLINE, |api| {
        let output = ready_condition(api)?;
        ensure!(output.starts_with("True"), "{output}");
        Ok(())
    })?;

    let image = format!("--image={}", pause::IMAGE);
    lab.kubectl(&["run", "web", &image, "--image-pull-policy=Never"])?;
    let node = lab.lab().init_pid_on_host(NODE)?;
    let pod = lab
        .observer()
        .until("the pod has a network", DEADLINE, |api| {
            let ip = ["get", "pod", "web", "-o", "jsonpath={.status.podIP}"];
            let ip = api.read(&ip)?.parse()?;
            Ok((NetworkNamespaceHandle::for_pod("web", node, ip)?, ip))
        })?;
    let _server = HostnameServer::start(&pod.0, PORT)?;
    let server = NetworkNamespaceHandle::for_process(NODE, node)?
        .request_hostname(Protocol::Tcp, (pod.1, PORT).into())?;
    ensure!(server == "web", "{server}");
    let ports = shell(&lab, &format!("ip -brief link show master {BRIDGE}"))?;
    ensure!(ports.contains("veth"), "{ports}");
    Ok(())
}

#[test]
fn add_ons_build_on_the_built_in_pod_network_and_other_networks_are_reported() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    shell(&lab, "rm /opt/cni/bin/bridge /opt/cni/bin/macvlan")?;
    lab.run_subcommand("restart", &[NODE])?;
    wait::until("the node has copied the plugins", DEADLINE, || {
        shell(
            &lab,
            "cd /opt/cni/bin && test -x bridge -a -x macvlan && cmp loopback kontiki-cni",
        )
    })?;

    // As Multus does: a network of another name comes first, and calls the built-in one.
    let built_in = shell(&lab, "cat /etc/cni/net.d/05-kontiki.conflist")?;
    let mut plugin = serde_json::from_str::<Value>(&built_in)?["plugins"][0].take();
    (plugin["name"], plugin["cniVersion"]) = ("kontiki".into(), "1.0.0".into());
    let front =
        json!({"cniVersion": "1.0.0", "name": "in-front", "type": "front", "calls": "kontiki"});
    let install = format!(
        "cd /opt/cni/bin && echo '{plugin}' > /run/delegate && \
         printf '#!/bin/sh\\ncat > /run/called\\nexec /opt/cni/bin/kontiki-cni < /run/delegate\\n' > front && \
         chmod +x front && cd /etc/cni/net.d && echo '{front}' > .new && mv .new 00-front.conf && \
         sed s/kontiki/other/ 00-front.conf > .new && mv .new 10-flannel.conf"
    );
    shell(&lab, &install)?;
    let conflict = r#"jsonpath={.status.conditions[?(@.type=="PodNetworkConflict")].message}"#;
    lab.observer()
        .until("the unused network is reported", DEADLINE, |api| {
            let message = api.read(&["get", "node", NODE, "-o", conflict])?;
            ensure!(message.contains("10-flannel.conf is ignored"), "{message}");
            Ok(())
        })?;

    let image = format!("--image={}", pause::IMAGE);
    lab.kubectl(&["run", "web", &image, "--image-pull-policy=Never"])?;
    lab.kubectl(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"])?;
    shell(&lab, "grep in-front /run/called")?;
    let ip = lab.kubectl(&["get", "pod", "web", "-o", "jsonpath={.status.podIP}"])?;
    let filter = shell(&lab, "nft list table bridge kontiki-sources")?;
    ensure!(filter.contains(&format!("ip saddr {ip} ")), "{filter}");
    Ok(())
}
