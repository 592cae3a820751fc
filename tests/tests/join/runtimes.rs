//! Cluster tests of runtimes other than runc.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::json;
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};

use super::{as_strs, join_args, start_master};

const DEADLINE: Duration = Duration::from_secs(60);
/// Runs Debian's crun, which refuses a host with controllers in both versions of cgroups. The shim
/// helps only a file with the name `crun`.
const CRUN: &str = r#"exec unshare --mount --propagation slave sh -c 'umount /sys/fs/cgroup/unified 2>/dev/null; exec /usr/bin/crun "$@"' crun "$@""#;

/// Creates a pod of a class, once the class exists.
fn create_pod(master: &TestMaster, name: &str, class: &str) -> Result<()> {
    let image = format!("--image={}", kontiki_containerd::pause::IMAGE);
    let spec = json!({"spec": {"runtimeClassName": class, "terminationGracePeriodSeconds": 1}});
    let run = [
        "run",
        name,
        &image,
        "--image-pull-policy=Never",
        "--overrides",
        &spec.to_string(),
    ];
    wait::until("the pod is accepted", DEADLINE, || master.kubectl(&run)).map(drop)
}

/// A file in the bundle of a pod's container, once that runs.
pub(super) fn read_bundle(
    master: &TestMaster,
    worker: &TestWorker,
    pod: &str,
    file: &str,
) -> Result<String> {
    let id = master.observer().until("the pod runs", DEADLINE, |api| {
        let status = "jsonpath={.status.phase} {.status.containerStatuses[0].containerID}";
        let status = api.read(&["get", "pod", pod, "-o", status])?;
        let id = status.strip_prefix("Running containerd://");
        id.map(str::to_owned).with_context(|| status.clone())
    });
    let id = id.with_context(|| master.kubectl(&["get", "events"]).unwrap_or_default())?;
    let task = worker.path("run/containerd/io.containerd.runtime.v2.task/k8s.io");
    Ok(std::fs::read_to_string(task.join(id).join(file))?)
}

#[test]
fn installed_and_declared_runtimes_get_classes_whose_pods_stay_on_their_nodes() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let master = start_master(1, &[])?;
    let own = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "own"}, "handler": "runc"});
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, own.to_string())?;
    master.kubectl(&["create", "-f", &file.path().to_string_lossy()])?;
    let read_own = || master.kubectl(&["get", "runtimeclass", "own", "-o", "json"]);
    let own = read_own()?;

    let bin = tempfile::tempdir()?;
    let [program, crun, declared] =
        ["kontiki", "crun", "declared"].map(|name| bin.path().join(name));
    let (dir, kontiki) = (bin.path().display(), process::kontiki_path()?);
    let with_path = format!("PATH={dir}:$PATH exec {} \"$@\"", kontiki.display());
    for (file, script) in [(&program, &*with_path), (&crun, CRUN), (&declared, CRUN)] {
        std::fs::write(file, format!("#!/bin/sh\n{script}\n"))?;
        std::fs::set_permissions(file, PermissionsExt::from_mode(0o755))?;
    }
    let mut worker = TestWorker::new(&program, 1)?;
    let mut line = join_args(&master, "worker")?;
    line.push(format!(
        "--runtime-handlers=declared={0},own={0}",
        declared.display()
    ));
    worker.start(&as_strs(&line), &master)?;
    for class in ["crun", "declared"] {
        create_pod(&master, class, class)?;
        let runtime = read_bundle(&master, &worker, class, "runtime")?;
        ensure!(runtime.ends_with(&format!("/{class}")), "{runtime}");
    }
    ensure!(read_own()? == own);

    // One runtime is uninstalled while its pod runs.
    let [kept, orphan] =
        ["crun", "declared"].map(|pod| read_bundle(&master, &worker, pod, "init.pid"));
    let runs = |pid: &str| {
        std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
    };
    let (kept, orphan) = (kept?, orphan?);
    ensure!(runs(&orphan));
    worker.stop()?;
    std::fs::remove_file(&declared)?;
    worker.start(&["agent"], &master)?;
    wait::until(
        "the container without a runtime has ended",
        DEADLINE,
        || {
            ensure!(!runs(&orphan));
            Ok(())
        },
    )?;
    master.kubectl(&["delete", "pod", "declared", "--timeout=60s"])?;
    ensure!(runs(&kept));
    master
        .observer()
        .until("the label is removed", DEADLINE, |api| {
            let labels = api.read(&["get", "node", "w1", "--show-labels"])?;
            ensure!(
                labels.contains("/crun=true") && !labels.contains("declared"),
                "{labels}"
            );
            Ok(())
        })?;
    create_pod(&master, "late", "declared")?;
    master
        .observer()
        .until("the scheduler finds no node", DEADLINE, |api| {
            let pod = api.read(&["get", "pod", "late", "-o", "json"])?;
            ensure!(
                pod.contains("didn't match Pod's node affinity/selector"),
                "{pod}"
            );
            Ok(())
        })?;
    worker.run(&["leave", "--yes", "--force"])?;
    worker.wait_for_exit()?;
    Ok(())
}
