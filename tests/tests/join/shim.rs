//! Cluster tests of the shim, with crun and with runc.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::worker::TestWorker;
use kontiki_tests::{process, wait};
use rustix::process::Signal;

use super::runtimes::read_bundle;
use super::{as_strs, join_args, start_master};

const DEADLINE: Duration = Duration::from_secs(90);

/// Creates a pod with one container of busybox. `container` and `spec` have further fields.
fn create(master: &TestMaster, name: &str, mut container: Value, mut spec: Value) -> Result<()> {
    (container["name"], container["image"]) = ("main".into(), "nginx:stable".into());
    spec["containers"] = json!([container]);
    spec["terminationGracePeriodSeconds"] = 1.into();
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, pod.to_string())?;
    let create = ["create", "-f", &file.path().to_string_lossy()];
    wait::until("the pod is accepted", DEADLINE, || master.kubectl(&create)).map(drop)
}

/// Waits until a part of the status of a pod's container contains a text.
fn wait_for_status(master: &TestMaster, pod: &str, path: &str, text: &str) -> Result<()> {
    master.observer().until(text, DEADLINE, |api| {
        let path = format!("jsonpath={{.status.containerStatuses[0].{path}}}");
        let found = api.read(&["get", "pod", pod, "-o", &path])?;
        ensure!(found.contains(text), "{pod}: {found}");
        Ok(())
    })
}

fn status_line(pid: &str, key: &str) -> Result<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(key));
    Ok(value.context("the key exists")?.trim().to_owned())
}

fn runs(pid: &str) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}

/// The first process of the sandbox of a pod.
fn sandbox_pid(master: &TestMaster, worker: &TestWorker, pod: &str) -> Result<String> {
    let spec: Value = serde_json::from_str(&read_bundle(master, worker, pod, "config.json")?)?;
    let id = spec["annotations"]["io.kubernetes.cri.sandbox-id"].as_str();
    let file = format!("../{}/init.pid", id.context("it has a sandbox")?);
    read_bundle(master, worker, pod, &file)
}

fn check_shim(options: &[&str], runtime: &str) -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let master = start_master(1, &[])?;
    let mut worker = TestWorker::new(&process::kontiki_path()?, 1)?;
    let line = join_args(&master, "worker")?;
    worker.start(&[&as_strs(&line), options].concat(), &master)?;
    worker.run(&["image", "import", &xtask::artefacts::web_image()?])?;

    let sleeper = json!({"command": ["sleep", "3600"]});
    let sysctls = json!([{"name": "kernel.shm_rmid_forced", "value": "1"}]);
    let shared = json!({"shareProcessNamespace": true, "securityContext": {"sysctls": sysctls}});
    create(&master, "shared", sleeper.clone(), shared)?;
    create(&master, "victim", sleeper.clone(), json!({}))?;
    let stranger = json!({"securityContext": {"runAsUser": 4321}});
    create(&master, "stranger", sleeper, stranger)?;
    let once = json!({"restartPolicy": "Never"});
    let limit = json!({"limits": {"memory": "32Mi"}});
    let hog = json!({"command": ["tail", "/dev/zero"], "resources": limit});
    create(&master, "hog", hog, once.clone())?;
    create(&master, "typo", json!({"command": ["slep"]}), once.clone())?;
    let short = json!({"command": ["sh", "-c", "seq 30000; exit 3"]});
    create(&master, "short", short, once)?;

    let used = read_bundle(&master, &worker, "shared", "runtime")?;
    ensure!(Path::new(&used).ends_with(runtime), "{used}");
    let script = "hostname; cat /proc/sys/kernel/shm_rmid_forced /proc/1/comm; env | grep GOGC; :";
    let seen = master.kubectl(&["exec", "shared", "--", "sh", "-c", script])?;
    ensure!(seen.trim() == "shared\n1\npause", "{seen}");
    // What a container with the sandbox's PID namespace could reach.
    let sandbox = sandbox_pid(&master, &worker, "shared")?;
    let count = |dir| fs::read_dir(format!("/proc/{sandbox}/{dir}")).map(Iterator::count);
    ensure!((count("root")?, count("root/..")?, count("fd")?) == (1, 1, 0));
    ensure!(fs::write(format!("/proc/{sandbox}/root/new"), "").is_err());
    ensure!(status_line(&sandbox, "CapPrm:")? == "0000000000000000");
    ensure!(status_line(&sandbox, "Seccomp:")? == "2");

    // Where crun would differ from runc.
    wait_for_status(&master, "stranger", "ready", "true")?;
    let script = "echo $HOME; cat /proc/self/oom_score_adj; grep -c '/dev/shm.*noexec' /proc/mounts
        grep -c HOME=/ /proc/1/environ; test -c /dev/stdin";
    let seen = master.kubectl(&["exec", "stranger", "--", "sh", "-c", script])?;
    ensure!(seen.trim() == "/\n1000\n1\n1", "{seen}");
    ensure!(fs::metadata("/dev/null")?.uid() != 4321);

    wait_for_status(&master, "hog", "state.terminated.reason", "OOMKilled")?;
    wait_for_status(&master, "typo", "state.terminated.message", "slep")?;
    wait_for_status(&master, "short", "state.terminated.exitCode", "3")?;
    ensure!(master.kubectl(&["logs", "short"])?.lines().count() == 30000);

    // A killed shim costs its own pod, and leaves nothing behind.
    let first = read_bundle(&master, &worker, "victim", "init.pid")?;
    let holder = sandbox_pid(&master, &worker, "victim")?;
    let address = read_bundle(&master, &worker, "victim", "address")?;
    let socket = Path::new(address.trim_start_matches("unix://"));
    let shim = status_line(&first, "PPid:")?;
    let program = fs::read_link(format!("/proc/{shim}/exe"))?;
    ensure!(program.ends_with("containerd-shim-kontiki-v2") && socket.exists());
    let environment = fs::read_to_string(format!("/proc/{shim}/environ"))?;
    ensure!(!environment.contains("KONTIKI_TOKEN"));
    process::signal(shim.parse()?, Signal::KILL)?;
    wait_for_status(&master, "victim", "restartCount", "1")?;
    wait::until("the old pod has gone", DEADLINE, || {
        ensure!(!runs(&first) && !runs(&holder) && !socket.exists());
        Ok(())
    })?;
    ensure!(runs(&sandbox));

    let shim = status_line(&sandbox, "PPid:")?;
    master.kubectl(&["delete", "pod", "shared", "--timeout=60s"])?;
    wait::until("the shim has exited", DEADLINE, || {
        ensure!(!runs(&shim) && !runs(&sandbox));
        Ok(())
    })
}

#[test]
fn pods_run_and_fail_under_the_shim_with_crun_by_default() -> Result<()> {
    check_shim(&[], "crun")
}

#[test]
fn pods_run_and_fail_under_the_shim_with_runc() -> Result<()> {
    check_shim(&["--runtime-default-handler=runc"], "runc")
}
