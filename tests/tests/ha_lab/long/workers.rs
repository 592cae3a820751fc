//! Long cluster tests: workers come back after 400 days, and a dead one leaves its Services.

use anyhow::{Result, ensure};
use kontiki_tests::lab::TestLab;

use super::{kubectl, wait_for, wait_for_values};
use crate::ha_lab::declared::refused;

fn run_pod(lab: &TestLab, name: &str, node: &str) -> Result<()> {
    let image = kontiki_containerd::pause::IMAGE;
    let overrides = format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#);
    let run = format!(
        "run {name} --image={image} --image-pull-policy=Never -l app=a --overrides={overrides}"
    );
    wait_for(lab, &run, |_| true)?;
    wait_for_values(lab, &format!("pod {name}"), ".status.phase", &["Running"])
}

#[test]
fn a_worker_whose_certificate_has_expired_or_is_from_the_future_gets_a_new_one() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    run_pod(&lab, "before", "worker-1")?;
    // The worker is off while the time passes.
    lab.run_subcommand("pause", &["worker-1"])?;
    lab.run_subcommand("set-clock", &["worker-1", "--offset", "400d"])?;
    lab.run_subcommand("set-clock", &["master-1", "--offset", "400d"])?;
    let in_master =
        |script: &str| lab.run_subcommand("exec", &["master-1", "--", "sh", "-c", script]);
    let kubectl_in_master = "kubectl --kubeconfig /etc/kontiki/admin.kubeconfig";
    let renewal = format!(
        "{kubectl_in_master} -n kube-node-lease get lease worker-1 -o jsonpath={{.spec.renewTime}}"
    );
    kontiki_tests::wait::until("the lab's certificate has expired", super::DEADLINE, || {
        let error = kubectl(&lab, "get nodes")
            .err()
            .map_or_default(|e| e.to_string());
        ensure!(error.contains("logged in"), "{error}");
        Ok(())
    })?;
    lab.run_subcommand("resume", &["worker-1"])?;
    let next_year = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(365 * 24);
    kontiki_tests::wait::until("the worker renews its Lease", super::DEADLINE, || {
        let renewed: jiff::Timestamp = in_master(&renewal)?.parse()?;
        ensure!(renewed > next_year, "{renewed}");
        Ok(())
    })?;
    lab.run_subcommand("heal", &[])?;
    run_pod(&lab, "after", "worker-1")?;
    wait_for(&lab, "logs after", |_| true).map(drop)
}

#[test]
fn a_cluster_that_starts_after_its_ca_has_expired_comes_back_with_all_workers() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    run_pod(&lab, "before", "worker-2")?;
    // The lab replaces its own kubeconfig when the master has a new one.
    let expired = lab.path().join("expired");
    std::fs::copy(lab.lab().kubeconfig(), &expired)?;
    // Setting a clock restarts the node's process. One worker misses the whole rotation.
    lab.run_subcommand("pause", &["worker-2"])?;
    for node in ["worker-1", "worker-2", "master-1"] {
        lab.run_subcommand("set-clock", &[node, "--offset", "4100d"])?;
    }
    let wait_in_master = |line: &str, expected: &str| {
        let command =
            format!("master-1 -- kubectl --kubeconfig /etc/kontiki/admin.kubeconfig {line}");
        kontiki_tests::wait::until(line, super::DEADLINE, || {
            std::thread::park_timeout(super::POLL_INTERVAL);
            let output = lab.run_subcommand("exec", &Vec::from_iter(command.split(' ')))?;
            ensure!(output.contains(expected), "{output}");
            Ok(())
        })
    };
    wait_in_master(
        "get clusterconfig cluster -o jsonpath={.status.ca.generation}",
        "2",
    )?;
    lab.run_subcommand("resume", &["worker-2"])?;
    let image = kontiki_containerd::pause::IMAGE;
    for node in ["worker-1", "worker-2"] {
        wait_in_master(&format!("wait machine/{node} --for=condition=UpToDate"), "")?;
        let overrides = format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#);
        let run =
            format!("run {node} --image={image} --image-pull-policy=Never --overrides={overrides}");
        wait_in_master(&run, "created")?;
        wait_in_master(&format!("get pod {node}"), "Running")?;
        wait_in_master(&format!("logs {node}"), "")?;
    }
    let line = format!("--kubeconfig={} get nodes", expired.display());
    refused(kubectl(&lab, &line), "logged in")
}

#[test]
fn the_pods_of_a_dead_worker_leave_their_service_before_the_node_is_not_ready() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    run_pod(&lab, "one", "worker-1")?;
    run_pod(&lab, "two", "worker-2")?;
    kubectl(&lab, "create service clusterip a --tcp=80")?;
    let (slices, ready) = (
        "endpointslices -l kubernetes.io/service-name=a",
        ".items[*].endpoints[*].conditions.ready",
    );
    wait_for_values(&lab, slices, ready, &["true", "true"])?;
    lab.run_subcommand("kill", &["worker-2"])?;
    wait_for_values(&lab, slices, ready, &["false", "true"])?;
    let node = kubectl(&lab, "get node worker-2 --no-headers")?;
    ensure!(node.contains(" Ready "), "{node}");
    lab.run_subcommand("heal", &[])?;
    wait_for_values(&lab, slices, ready, &["true", "true"])
}

#[test]
fn pods_get_new_addresses_when_their_node_has_another_range() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    run_pod(&lab, "one", "worker-1")?;
    kubectl(&lab, "delete node worker-1")?;
    let (node, manifest) = (
        r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"worker-1"},"spec":{"podCIDR":"10.244.77.0/24"}}"#,
        lab.path().join("node.json"),
    );
    // Times of objects have whole seconds, and the Node has to be younger than the pod.
    std::thread::park_timeout(std::time::Duration::from_secs(1));
    std::fs::write(&manifest, node)?;
    kubectl(&lab, &format!("create -f {}", manifest.display()))?;
    // The certificate has ended with the earlier Node.
    let run = |node, script: &str| lab.run_subcommand("exec", &[node, "--", "sh", "-c", script]);
    let read = |file| run("master-1", &format!("cat /etc/kontiki/pki/{file}"));
    let ca = kontiki_pki::Ca::from_pem(&read("ca.crt")?, &read("ca.key")?)?;
    let profile = kontiki_pki::CertificateProfile::client("system:node:worker-1", "system:nodes");
    let pem = ca.issue(&profile)?.to_pem();
    let write = format!("echo '{pem}' > /etc/kontiki/pki/kubelet-client.pem");
    run("worker-1", &write)?;
    lab.run_subcommand("restart", &["worker-1"])?;
    wait_for(&lab, "get pod one -o jsonpath={.status.podIP}", |ip| {
        ip.concat().starts_with("10.244.77.")
    })
    .map(drop)
}

#[test]
fn idle_connections_to_a_paused_master_are_reset() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    run_pod(&lab, "one", "worker-1")?;
    lab.run_subcommand("pause", &["master-3"])?;
    // The kernel of the paused master accepts a third of them; the other masters close theirs.
    let idle = "for i in $(seq 30); do (exec 3<>/dev/tcp/10.96.0.1/443 || { echo unconnected; exit; }; timeout 40 cat <&3; echo $?) 2>/dev/null & done; wait";
    let in_pod = format!("nsenter --net --target $(pgrep -nx pause) bash -c '{idle}'");
    let exit_codes = lab.run_subcommand("exec", &["worker-1", "--", "sh", "-c", &in_pod])?;
    // 1 is the reset of an established connection, and 124 the time-out.
    let has = |code| exit_codes.lines().any(|line| line == code);
    ensure!(has("1") && !has("124"), "{exit_codes}");
    Ok(())
}
