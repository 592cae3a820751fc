//! Cluster tests: the certificate of a worker ends with its Node.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::{as_strs, join_args, start_master};

const DEADLINE: Duration = Duration::from_secs(30);

/// kubectl at a master, with the certificate and the key in a file.
fn kubectl_as(certificate: &Path, master: &TestMaster, line: &str) -> Command {
    let mut kubectl = Command::new("kubectl");
    kubectl.args(["--kubeconfig=/dev/null", "--server"]);
    kubectl.arg(format!("https://{}", master.endpoint()));
    for (flag, path) in [
        ("--client-certificate", certificate),
        ("--client-key", certificate),
        ("--certificate-authority", &master.path("config/pki/ca.crt")),
        ("--cache-dir", &master.path("kubectl")),
    ] {
        kubectl.arg(flag).arg(path);
    }
    kubectl.args(line.split(' '));
    kubectl
}

/// The certificate can neither read, nor register a Node, nor ask for another certificate.
fn check_has_ended(certificate: &Path, master: &TestMaster) -> Result<()> {
    let node = master.path("node.json");
    std::fs::write(&node, r#"{"metadata": {"name": "w1"}}"#)?;
    let create = |path| format!("create --raw {path} -f {}", node.display());
    for line in [
        create("/api/v1/nodes"),
        create("/apis/certificates.k8s.io/v1/certificatesigningrequests"),
        "get --raw /api/v1/services".to_owned(),
    ] {
        let output = kubectl_as(certificate, master, &line).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(text.contains("the Node w1 was deleted"), "{line}: {text}");
    }
    Ok(())
}

#[test]
fn the_certificate_of_a_deleted_node_ends_at_every_master_and_its_machine_can_join_again()
-> Result<()> {
    let program = process::kontiki_path()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &[])?;
    let mut m2 = TestMaster::new(&program, 2)?;
    m2.start(&as_strs(&join_args(&m1, "server")?))?;
    let line = join_args(&m1, "worker")?;
    let mut worker = TestWorker::new(&program, 1)?;
    worker.start(&as_strs(&line), &m1)?;
    let (old, data) = (m1.path("old.pem"), worker.path("data/of-the-administrator"));
    std::fs::copy(worker.path("config/pki/kubelet-client.pem"), &old)?;
    std::fs::write(&data, "kept")?;
    let watch = "get --raw /api/v1/services?watch=1";
    let mut watch = kubectl_as(&old, &m2, watch)
        .stdout(Stdio::piped())
        .spawn()?;
    if let Some(events) = &mut watch.stdout {
        std::io::Read::read_exact(events, &mut [0])?;
    }

    m1.kubectl(&["delete", "node", "w1"])?;
    for master in [&m2, &m1] {
        check_has_ended(&old, master)?;
    }
    wait::until("the end of the watch", DEADLINE, || {
        ensure!(watch.try_wait()?.is_some(), "it runs");
        Ok(())
    })?;
    let log = worker.path("log");
    worker.wait_until(DEADLINE, || {
        let log = std::fs::read_to_string(&log)?;
        ensure!(log.contains("prints on a master. Its pods keep running"));
        Ok(())
    })?;
    ensure!(m1.kubectl(&["get", "nodes", "-o", "name"])?.is_empty());

    // The machine returns with a token, and its former certificate does not.
    worker.stop()?;
    worker.start(&as_strs(&line), &m1)?;
    ensure!(std::fs::read_to_string(&data)? == "kept");
    m2.stop()?;
    m2.start(&["server"])?;
    check_has_ended(&old, &m2)?;

    // A script replaces the worker as fast as it can.
    worker.kill()?;
    std::fs::remove_file(worker.path("config/pki/kubelet-client.pem"))?;
    m2.kubectl(&["delete", "node", "w1", "--wait=false"])?;
    worker.start(&as_strs(&line), &m1).map(drop)
}

#[test]
fn a_master_outlives_its_node() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let m1 = start_master(1, &[])?;
    let [node, certificate] = ["node.json", "node.pem"].map(|name| m1.path(name));
    let read = |name: &str| std::fs::read_to_string(m1.path("config/pki").join(name));
    std::fs::write(&certificate, read("node.crt")? + &read("node.key")?)?;
    let manifest = r#"{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "m1"}}"#;
    std::fs::write(&node, manifest)?;
    m1.kubectl(&["create", "-f", &node.display().to_string()])?;
    m1.kubectl(&["delete", "node", "m1"])?;
    let output = kubectl_as(&certificate, &m1, "get --raw /api/v1/services").output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}
