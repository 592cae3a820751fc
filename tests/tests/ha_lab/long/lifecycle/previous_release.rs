//! An upgrade between two different builds: from the previous release to this one, back, forward
//! again and finalized, with one worker that stays behind.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use kontiki_api::{KubernetesVersion, Quantity};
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
    admin.kubectl("create rolebinding team --clusterrole edit --user jane")?;
    admin.apply(&fill_the_node(&admin)?)?;
    admin.until("the workloads run", || {
        admin.kubectl("rollout status statefulset/journal deployment/sized deployment/agent deployment/filler --timeout=3s")
    })?;
    let manual = lab.run_subcommand("exec", &["master-1", "--", "kontiki", "snapshot", "save"])?;
    let before = admin.kubectl(WORKLOADS)?;
    traffic.report()?;

    let is_done = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_notes(&lab, &is_done));
        let changed = upgrade_back_and_forth(&lab, &admin, &mut traffic);
        is_done.store(true, Ordering::Relaxed);
        changed.map(|()| writer.join().expect("no panic"))
    })?;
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
    let (file, _) = manual.split_once(':').context("no file name")?;
    let listed = admin.kontiki("snapshot list")?;
    let name = file.rsplit('/').next().unwrap_or_default();
    ensure!(listed.contains(name), "{listed}");
    replace_the_pods(&lab, &admin)
}

/// A Deployment that requests the memory that `worker-1` has left.
fn fill_the_node(admin: &Administrator<'_>) -> Result<String> {
    let memory = admin.kubectl("get node worker-1 -o jsonpath={.status.allocatable.memory}")?;
    let bytes = memory.parse::<Quantity>()?.to_int_rounded_up() - (64 << 20);
    let container =
        json!({"name": "c", "image": "nginx:stable", "resources": {"requests": {"memory": bytes}}});
    let labels = json!({"app": "filler"});
    let pod = json!({"metadata": {"labels": labels}, "spec": {"nodeSelector": {"kubernetes.io/hostname": "worker-1"}, "containers": [container]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": pod});
    Ok(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "filler"}, "spec": spec}).to_string())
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

/// The new defaults are in force, and the successors of the pods start with their data.
fn replace_the_pods(lab: &TestLab, admin: &Administrator<'_>) -> Result<()> {
    admin.wait_for(
        "get pv -o jsonpath={..annotations}",
        r#"local-volume-state":"Used""#,
    )?;
    // The administrator still has the earlier command, which lacks this one.
    let volumes = admin.run(&kontiki_path()?, &["volume", "list"])?;
    ensure!(volumes.contains("data-journal-0  Bound"), "{volumes}");
    refused(
        admin.kubectl("--as jane set image deployment/agent web=other"),
        "limited to namespaces",
    )?;
    lab.kubectl(&[
        "delete",
        "pods",
        "-l",
        "app in (journal,agent,filler)",
        "--grace-period=1",
    ])?;
    admin.until("the workloads run again", || {
        admin.kubectl(
            "rollout status statefulset/journal deployment/agent deployment/filler --timeout=3s",
        )?;
        let journal = lab.kubectl(&["exec", "journal-0", "--", "cat", "/data/journal"])?;
        ensure!(journal == "started\nstarted\n", "{journal}");
        Ok(())
    })
}
