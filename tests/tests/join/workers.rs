//! Cluster tests: workers join, restart, renew certificates and leave, as real processes in a
//! network namespace.
//!
//! Machines are created by number: master 1 is `m1` at 192.0.2.101, and worker 1 is `w1`.
//! `worker.start` waits until the given master reports the node as Ready. `line` holds the
//! arguments of a printed join command, and `line[3]` is its token.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_pki::rotation::Validity;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::{as_strs, join_args, start_master};

const DEADLINE: Duration = Duration::from_secs(30);

/// The network links and firewall rules that a node creates in its network namespace.
fn links_and_nft_tables() -> Result<String> {
    let links = process::run("ip", &["-brief", "link"])?;
    let tables = process::run("nft", &["list", "tables"])?;
    Ok(links + &tables)
}

/// Runs an idle pod on the worker.
fn run_pod(master: &TestMaster, worker: &str, name: &str) -> Result<()> {
    let image = kontiki_containerd::pause::IMAGE;
    let overrides =
        format!(r#"{{"spec": {{"nodeName": "{worker}", "terminationGracePeriodSeconds": 1}}}}"#);
    let image = format!("--image={image}");
    master.kubectl(&[
        "run",
        name,
        &image,
        "--image-pull-policy=Never",
        "--overrides",
        &overrides,
    ])?;
    let ready = ["wait", "--for=condition=Ready", "--timeout=60s"];
    master.kubectl(&[&ready[..], &[&format!("pod/{name}")]].concat())?;
    Ok(())
}

/// Runs an idle static pod on the worker, and waits until the API shows it.
fn run_static_pod(master: &TestMaster, worker: &TestWorker) -> Result<()> {
    let image = kontiki_containerd::pause::IMAGE;
    let container = format!("{{name: c, image: {image:?}, imagePullPolicy: Never}}");
    let spec = format!("{{terminationGracePeriodSeconds: 1, containers: [{container}]}}");
    let manifest = format!("{{apiVersion: v1, kind: Pod, metadata: {{name: idle}}, spec: {spec}}}");
    std::fs::write(worker.path("config/static-pods/idle.yaml"), manifest)?;
    let mirror = format!("idle-{}", worker.name());
    let phase = ["get", "pod", &mirror, "-o", "jsonpath={.status.phase}"];
    master.observer().until("the mirror pod", DEADLINE, |api| {
        let phase = api.read(&phase)?;
        ensure!(phase == "Running", "{phase}");
        Ok(())
    })
}

#[test]
fn a_worker_joins_restarts_without_its_token_and_leaves() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &["--network-domain", "example.test"])?;
    let before = links_and_nft_tables()?;
    let line = join_args(&server, "worker")?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    worker.start(&as_strs(&line), &server)?;
    let document = std::fs::read_to_string(worker.path("data/cluster.json"))?;
    ensure!(document.contains("example.test"), "{document}");

    // The masters reach the worker's kubelet and trust its certificate.
    run_pod(&server, "w1", "pause")?;
    wait::until("logs through the API", DEADLINE, || {
        server.kubectl(&["logs", "pause"])
    })?;
    run_static_pod(&server, &worker)?;

    // A joined worker restarts with the same command even after the token is deleted, or with
    // `agent`.
    let id = line[3].split_once('.').context("a token")?.0;
    server.run_kontiki(&["token", "delete", id])?;
    worker.kill()?;
    worker.start(&as_strs(&line), &server)?;
    worker.stop()?;
    let renamed = worker.run_failing(&["agent", "--node-name", "other"])?;
    ensure!(renamed.contains("has joined as w1"), "{renamed}");
    worker.start(&["agent"], &server)?;
    let requests = server.kubectl(&["get", "csr", "-o", "name"])?;
    ensure!(
        requests.lines().count() == 2,
        "the restarts have created further CSRs: {requests}"
    );

    // A pod without a controller blocks `leave` until the pod is deleted.
    let text = worker.run_failing(&["leave", "--yes"])?;
    ensure!(text.contains("default/pause would be lost"), "{text}");
    let nodes = server.kubectl(&["get", "nodes"])?;
    ensure!(nodes.contains("SchedulingDisabled"), "{nodes}");
    worker.run(&["leave", "--yes", "--force"])?;
    worker.wait_for_exit()?;
    ensure!(server.kubectl(&["get", "nodes", "-o", "name"])?.is_empty());
    // The administrator's file stays.
    std::fs::remove_file(worker.path("config/static-pods/idle.yaml"))?;
    ensure!(worker.files().is_empty(), "{:?}", worker.files());
    ensure!(
        links_and_nft_tables()? == before,
        "{}",
        links_and_nft_tables()?
    );

    // Nothing is left on the machine.
    let text = worker.run_failing(&["agent"])?;
    ensure!(text.contains("is not a worker yet"), "{text}");
    let text = worker.run_failing(&["leave", "--yes"])?;
    ensure!(text.contains("holds no worker"), "{text}");
    worker.start(&as_strs(&join_args(&server, "worker")?), &server)?;
    Ok(())
}

#[test]
fn a_foreign_data_directory_is_not_changed_by_a_join() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &[])?;
    let line = join_args(&server, "worker")?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    worker.start(&as_strs(&line), &server)?;
    let mut other = start_master(2, &[])?;
    let other_cluster_args = join_args(&other, "worker")?;
    let text = worker.run_failing(&as_strs(&other_cluster_args))?;
    ensure!(text.contains("a node is already running in"), "{text}");
    worker.stop()?;
    let text = worker.run_failing(&as_strs(&other_cluster_args))?;
    ensure!(text.contains("holds a worker of another cluster"), "{text}");
    let text = worker.run_failing(&["server"])?;
    ensure!(text.contains("start it with `kontiki agent`"), "{text}");
    worker.start(&["agent"], &server)?;
    other.stop()?;
    let text = other.run_failing(&as_strs(&line))?;
    ensure!(text.contains("belong to a master"), "{text}");
    Ok(())
}

#[test]
fn an_interrupted_join_starts_over_and_a_discovery_file_replaces_the_ca_hash() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &[])?;
    let line = join_args(&server, "worker")?;
    let info = ["get", "configmap", "-n", "kube-public", "cluster-info"];
    let text = server.kubectl(&[&info[..], &["-o", "jsonpath={.data.kubeconfig}"]].concat())?;
    std::fs::write(server.path("cluster-info"), text)?;
    let file = server.path("cluster-info").display().to_string();
    let join = ["join", "--discovery-file", &file, "--token", &line[3]];

    // The state of a join that was interrupted between getting its certificate and recording it.
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    worker.start(&join, &server)?;
    worker.kill()?;
    std::fs::remove_file(worker.path("data/cluster.json"))?;
    let text = worker.run_failing(&["agent"])?;
    ensure!(text.contains("is not a worker yet"), "{text}");
    // An interrupted join has no Node. A token does not take over that of a silent node.
    let text = worker.run_failing(&join)?;
    ensure!(text.contains("kubectl delete node w1"), "{text}");
    server.kubectl(&["delete", "node", "w1"])?;
    worker.start(&join, &server)?;
    worker.kill()?;
    worker.run(&["reset"])?;
    ensure!(worker.files().is_empty(), "{:?}", worker.files());
    worker.run(&["reset"])?;
    Ok(())
}

#[test]
fn certificates_are_renewed_while_everything_runs() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &["--authentication-signing-duration", "20s"])?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    worker.start(&as_strs(&join_args(&server, "worker")?), &server)?;
    run_pod(&server, "w1", "pause")?;
    let not_after = |name: &str| -> Result<i64> {
        let text = std::fs::read_to_string(worker.path("config/pki").join(name))?;
        Ok(Validity::from_pem(&text)?.not_after.as_second())
    };
    let names = ["kubelet-client.pem", "kubelet-server.pem"];
    let mut first = Vec::new();
    for name in names {
        first.push(wait::until("a certificate", DEADLINE, || not_after(name))?);
    }
    for (name, first) in names.into_iter().zip(first) {
        // Waits beyond the validity of the first certificate.
        wait::until("renewed certificates", 2 * DEADLINE, || {
            let now = not_after(name)?;
            ensure!(
                now > first + 20,
                "{name} ends at {now}, and the first at {first}"
            );
            Ok(())
        })?;
    }
    server.kubectl(&["logs", "pause"])?;
    let ready = ["wait", "--for=condition=Ready", "node/w1", "--timeout=60s"];
    server.kubectl(&ready)?;
    run_pod(&server, "w1", "later")
}

#[test]
fn a_worker_uses_the_other_masters_after_its_first_master_is_lost() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut m1 = start_master(1, &[])?;
    let line = join_args(&m1, "worker")?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    worker.start(&as_strs(&line), &m1)?;
    let mut others = Vec::new();
    for n in [2, 3] {
        let line = join_args(&m1, "server")?;
        let mut server = TestMaster::new(&process::kontiki_path()?, n)?;
        server.start(&[&as_strs(&line)[..], &["--controllers", "*"]].concat())?;
        others.push(server);
    }
    others[0].wait_members(&["m1 voter", "m2 voter", "m3 voter"])?;
    wait::until("the worker's list of masters", DEADLINE, || {
        let document = std::fs::read_to_string(worker.path("data/cluster.json"))?;
        ensure!(document.contains("192.0.2.103:6443"), "{document}");
        Ok(())
    })?;
    m1.kill()?;
    m1.wipe()?;
    worker.kill()?;
    worker.start(&["agent"], &others[0])?;
    Ok(())
}

#[test]
fn a_worker_leaves_its_addresses_to_a_cloud_controller_and_asks_credential_providers() -> Result<()>
{
    let _host = TestHost::enter_new_network_namespace()?;
    let server = start_master(1, &[])?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    let providers = tempfile::NamedTempFile::new()?;
    std::fs::write(
        &providers,
        "{apiVersion: kubelet.config.k8s.io/v1, kind: CredentialProviderConfig, providers: [{name: 'false',
          matchImages: [registry.invalid], defaultCacheDuration: 1h, apiVersion: credentialprovider.kubelet.k8s.io/v1}]}",
    )?;
    let mut line = join_args(&server, "worker")?;
    let options = format!(
        "--cloud-provider=external --cloud-provider-id=test://1 --kubelet-image-credential-provider-bin-dir=/bin --kubelet-image-credential-provider-config={}",
        providers.path().display()
    );
    line.extend(options.split(' ').map(str::to_owned));
    worker.start(&as_strs(&line), &server)?;
    let node = || server.kubectl(&["get", "node", "w1", "-o", "json"]);
    for want in [
        "test://1",
        "cloudprovider.kubernetes.io/uninitialized",
        "provided-node-ip",
    ] {
        ensure!(node()?.contains(want), "{want}");
    }

    // What a cloud controller manager does. A restarted kubelet writes its whole status.
    worker.stop()?;
    let mut status: kontiki_json::Value = serde_json::from_str(&node()?)?;
    status["status"]["addresses"][1] =
        kontiki_json::json!({"type": "ExternalIP", "address": "203.0.113.9"});
    status["status"]["nodeInfo"]["osImage"] = "outdated".into();
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, status.to_string())?;
    server.kubectl(&[
        "replace",
        "--raw",
        "/api/v1/nodes/w1/status",
        "-f",
        &file.path().to_string_lossy(),
    ])?;
    worker.start(&as_strs(&line), &server)?;
    let overrides = r#"--overrides={"spec": {"nodeName": "w1"}}"#;
    server.kubectl(&["run", "private", "--image=registry.invalid/app", overrides])?;
    server
        .observer()
        .until("the status and the provider's failure", DEADLINE, |api| {
            let events = api.read(&["get", "events"])?;
            ensure!(
                events.contains("credential provider false: exit status: 1"),
                "{events}"
            );
            ensure!(!api.read_line("get node w1 -o json")?.contains("outdated"));
            Ok(())
        })?;
    ensure!(node()?.contains("203.0.113.9"));
    worker.run(&["leave", "--yes", "--force"])?;
    worker.wait_for_exit()?;
    Ok(())
}
