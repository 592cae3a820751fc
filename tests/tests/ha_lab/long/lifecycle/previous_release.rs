//! An upgrade between two different builds: from the previous release to this one, back, forward
//! again and finalized, with one worker that stays behind.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use kontiki_api::KubernetesVersion;
use kontiki_json::json;
use kontiki_machine::release::program_version;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::{Administrator, Traffic};
use kontiki_tests::process::kontiki_path;
use kontiki_vm::print_line;

use crate::ha_lab::declared::{CONFIG, refused};

const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];
/// A change of a pod, a container or a workload's revision shows in it.
const WORKLOADS: &str = "get pods,deployments,statefulsets,daemonsets,replicasets,controllerrevisions -o jsonpath={.items[*].metadata.uid}/{.items[*].metadata.generation}/{.items[*].status.containerStatuses[*].containerID}";
const WRITES_MAX: usize = 10_000;

#[test]
fn an_upgrade_from_it_and_a_rollback_lose_no_write_and_restart_no_pod() -> Result<()> {
    let previous = xtask::artefacts::previous_release()?;
    let lab = TestLab::start_with_program(&previous, MASTERS.len(), &["--workers", "2"])?;
    let admin = Administrator::new(&lab)?;
    admin.push(program_version(), |to| {
        Ok(std::fs::copy(kontiki_path()?, to).map(drop)?)
    })?;
    let mut traffic = Traffic::start(&admin)?;
    admin.apply(include_str!("previous_release.yaml"))?;
    admin.until("the workloads run", || {
        admin.kubectl("rollout status statefulset/journal deployment/sized --timeout=3s")
    })?;
    let before = admin.kubectl(WORKLOADS)?;
    traffic.report()?;

    let is_done = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_notes(&lab, &is_done));
        let changed = upgrade_back_and_forth(&lab, &admin, &mut traffic);
        is_done.store(true, Ordering::Relaxed);
        changed.map(|()| writer.join().expect("no panic"))
    })?;
    use_the_new_version(&admin)?;
    admin.patch_spec(CONFIG, &json!({"rollout": {"paused": false}}))?;
    admin.until("the worker has caught up", || {
        admin.check_version(program_version())
    })?;
    admin.wait_for_state("UpToDate")?;

    print_line(&format!("{} writes were acknowledged", acknowledged.len()));
    ensure!(acknowledged.len() > 20, "too few writes: {acknowledged:?}");
    for master in MASTERS {
        let stored = lab.kubectl_in_context(master, &["get", "notes", "-o=name"])?;
        let is_lost = |name: &&String| !stored.lines().any(|line| line.ends_with(name.as_str()));
        let lost = Vec::from_iter(acknowledged.iter().filter(is_lost));
        ensure!(lost.is_empty(), "{master} has lost {lost:?}");
    }
    let after = admin.kubectl(WORKLOADS)?;
    ensure!(after == before, "{before}\nhas become\n{after}");
    let journal = lab.kubectl(&["exec", "journal-0", "--", "cat", "/data/journal"])?;
    ensure!(journal == "started\n", "{journal}");
    Ok(())
}

/// Creates custom resources until the flag is set, and returns `/NAME` of those that were
/// acknowledged.
fn write_notes(lab: &TestLab, is_done: &AtomicBool) -> Vec<String> {
    let path = lab.path().join("note.json");
    let numbers = (0..WRITES_MAX).take_while(|_| !is_done.load(Ordering::Relaxed));
    let create = |number: usize| {
        let name = format!("note-{number}");
        let note =
            json!({"apiVersion": "example.com/v1", "kind": "Note", "metadata": {"name": name}});
        std::fs::write(&path, note.to_string()).ok()?;
        let arguments = ["create", "--validate=false", "-f", path.to_str()?];
        let created = lab.kubectl_in_context(MASTERS[number % MASTERS.len()], &arguments);
        std::thread::park_timeout(std::time::Duration::from_millis(200));
        created.ok().map(|_| format!("/{name}"))
    };
    numbers.filter_map(create).collect()
}

/// Ends with a finalized cluster, whose `worker-2` runs the previous release.
fn upgrade_back_and_forth(
    lab: &TestLab,
    admin: &Administrator<'_>,
    traffic: &mut Traffic<'_>,
) -> Result<()> {
    let previous = admin.kubectl(&format!("get {CONFIG} -o jsonpath={{.status.version}}"))?;
    let served = KubernetesVersion::of_release(&previous.parse()?);
    let upgrade = format!("upgrade apply {}", program_version());
    let api_before = describe_api(admin)?;

    admin.kontiki(&upgrade)?;
    admin.check_version(program_version())?;
    check_served(lab, admin, served)?;
    let api = describe_api(admin)?;
    ensure!(api == api_before, "{api_before}\nhas become\n{api}");

    admin.kontiki("upgrade rollback")?;
    admin.check_version(&previous)?;
    let report = admin.until("the logs are read", || traffic.report())?;
    // The gateway and the DNS server restart with their node's process.
    let has_failed = report
        .failures
        .iter()
        .any(|line| line.contains(" Service "));
    ensure!(!has_failed && !report.has_restarts, "{report:?}");

    let stop = "touch /run/hold && pkill -f '^[^ ]*kontiki (agent|join)'";
    lab.run_subcommand("exec", &["worker-2", "--", "sh", "-c", stop])?;
    admin.wait_for("get machine worker-2", "Unreachable")?;
    admin.kontiki(&upgrade)?;
    check_served(lab, admin, served)?;
    admin.kontiki("upgrade finalize --yes")?;
    check_served(lab, admin, KubernetesVersion::newest())?;
    refused(admin.kontiki("upgrade rollback"), "finalized")?;

    admin.patch_spec(CONFIG, &json!({"rollout": {"paused": true}}))?;
    lab.run_subcommand("exec", &["worker-2", "--", "rm", "/run/hold"])?;
    admin.until("the worker is back", || {
        admin.kubectl("wait node/worker-2 --for=condition=Ready --timeout=3s")
    })?;
    let kubelet =
        admin.kubectl("get node worker-2 -o jsonpath={.status.nodeInfo.kubeletVersion}")?;
    ensure!(kubelet.ends_with(&previous), "{kubelet}");
    Ok(())
}

/// The resources, and the objects that masters create for them.
fn describe_api(admin: &Administrator<'_>) -> Result<String> {
    let lines = [
        "api-versions",
        "api-resources -o name",
        "get clusterroles,clusterrolebindings,apiservices -o name",
    ];
    admin.until("the API answers", || {
        lines.iter().map(|line| admin.kubectl(line)).collect()
    })
}

fn check_served(
    lab: &TestLab,
    admin: &Administrator<'_>,
    version: KubernetesVersion,
) -> Result<()> {
    MASTERS.iter().try_for_each(|master| {
        admin.until(&format!("{master} serves {version}"), || {
            let found = lab.kubectl_in_context(master, &["get", "--raw", "/version"])?;
            ensure!(found.contains(version.as_str()), "{found}");
            Ok(())
        })
    })
}

/// The worker that stayed behind starts ordinary pods, and gets none that it cannot run.
fn use_the_new_version(admin: &Administrator<'_>) -> Result<()> {
    let pod = |name: &str, node: &str, source| {
        let mounts = json!([{"name": "trust", "mountPath": "/trust"}]);
        let command = json!(["sh", "-c", "cat /trust/ca.crt"]);
        let container = json!({"name": "c", "image": "nginx:stable", "command": command, "volumeMounts": mounts});
        let spec = json!({
            "nodeSelector": {"kubernetes.io/hostname": node}, "restartPolicy": "Never",
            "containers": [container], "volumes": [{"name": "trust", "projected": {"sources": [source]}}],
        });
        let metadata = json!({"name": name, "labels": {"app": "new"}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        admin.apply(&pod.to_string())
    };
    let signer = "kubernetes.io/kube-apiserver-serving";
    let bundle = json!({"clusterTrustBundle": {"signerName": signer, "labelSelector": {}, "path": "ca.crt"}});
    pod(
        "ordinary",
        "worker-2",
        json!({"configMap": {"name": "kube-root-ca.crt"}}),
    )?;
    pod("bundle", "worker-1", bundle.clone())?;
    pod("too-new", "worker-2", bundle)?;
    admin.wait_for("logs ordinary", "BEGIN CERTIFICATE")?;
    admin.wait_for("logs bundle", "BEGIN CERTIFICATE")?;
    admin.wait_for(
        "get pod too-new -o jsonpath={.status.conditions[*].reason}",
        "Unschedulable",
    )?;
    admin
        .until("the pods are gone", || {
            admin.kubectl("delete pods -l app=new")
        })
        .map(drop)
}
