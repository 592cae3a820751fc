//! Fencing: the pod of a StatefulSet moves after a power cut and after a partition, never runs
//! twice, and outlives the masters and its node's process.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_containerd::pause;
use kontiki_json::json;
use kontiki_lab::PowerState;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_vm::print_line;

use crate::ha_lab::declared::CONFIG;

const WORKERS: [&str; 3] = ["worker-1", "worker-2", "worker-3"];
/// Longer than the 37 seconds after which a silent node is fenced.
const LONG_ENOUGH: Duration = Duration::from_secs(50);
const POD: &str = "get pod db-0 -o jsonpath={.spec.nodeName},{.status.phase},{.metadata.uid},{.status.containerStatuses[0].restartCount}";

fn start(lab: &TestLab) -> Result<Administrator<'_>> {
    let admin = Administrator::new(lab)?;
    admin.patch_spec(CONFIG, &json!({"fencing": {"enabled": true}}))?;
    admin.wait_for_state("UpToDate")?;
    let labels = json!({"app": "db"});
    let containers = json!([{"name": "db", "image": pause::IMAGE}]);
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    });
    admin.apply(&set.to_string())?;
    admin.wait_for(POD, "Running")?;
    wait_for_witnesses(&admin)?;
    Ok(admin)
}

/// Waits until each worker asks all three.
fn wait_for_witnesses(admin: &Administrator<'_>) -> Result<()> {
    let all = format!(r#""witnesses":{}"#, json!(WORKERS));
    WORKERS.iter().try_for_each(|worker| {
        let get = format!("get lease -n kube-node-lease {worker} -o jsonpath={{.metadata.annotations.kontiki\\.dev/fencing}}");
        admin.wait_for(&get, &all).map(drop)
    })
}

fn node_of_pod(admin: &Administrator<'_>) -> Result<String> {
    let pod = admin.kubectl(POD)?;
    Ok(pod.split(',').next().context("it has a node")?.to_owned())
}

fn all_workers_stay_on(lab: &TestLab) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < LONG_ENOUGH {
        for worker in WORKERS {
            ensure!(lab.node(worker)?.power == PowerState::On, "{worker} is off");
        }
        std::thread::park_timeout(Duration::from_secs(2));
    }
    Ok(())
}

#[test]
fn a_pod_moves_once_its_node_is_off_and_the_node_returns_without_it() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "3"])?;
    let admin = start(&lab)?;
    for fault in ["kill", "cut"] {
        let (node, before) = (node_of_pod(&admin)?, admin.kubectl(POD)?);
        let started = Instant::now();
        lab.run_subcommand(fault, &[&node])?;
        let power = admin.until("the pod is given up", || {
            let power = lab.node(&node)?.power;
            ensure!(admin.kubectl(POD)? != before, "it is unchanged");
            Ok(power)
        })?;
        ensure!(power == PowerState::Off, "the pod may run twice");
        admin.watch_until("the pod runs elsewhere", |api| {
            let pod = api.read_line(POD)?;
            ensure!(pod.contains("Running") && !pod.contains(&node), "{pod}");
            Ok(())
        })?;
        let time = started.elapsed();
        print_line(&format!("{fault}: the pod runs elsewhere after {time:.1?}"));
        // The pod garbage collector would delete it too, but much later.
        ensure!(
            !lab.logs().contains("cannot be garbage collected"),
            "{}",
            lab.logs()
        );
        let taints = format!("get node {node} -o jsonpath={{.spec.taints}}");
        admin.wait_for(&taints, "out-of-service")?;

        lab.run_subcommand("heal", &[&node])?;
        admin.watch_until("the node is back in service", |api| {
            let taints = api.read_line(&taints)?;
            ensure!(!taints.contains("NoExecute"), "{taints}");
            Ok(())
        })?;
        wait_for_witnesses(&admin)?;
        let processes = lab.run_subcommand("exec", &[&node, "--", "ps", "-eo", "args"])?;
        ensure!(!processes.contains("containerd-shim"), "{processes}");
    }
    Ok(())
}

#[test]
fn pods_outlive_the_masters_and_the_process_of_their_node() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "3"])?;
    let admin = start(&lab)?;
    let (node, before) = (node_of_pod(&admin)?, admin.kubectl(POD)?);
    lab.run_subcommand("kill", &[&lab.leader()?])?;
    all_workers_stay_on(&lab).context("without the leader")?;
    lab.run_subcommand("heal", &[])?;
    lab.run_subcommand("kill", &["master-1", "master-2", "master-3"])?;
    all_workers_stay_on(&lab).context("without masters")?;
    lab.run_subcommand("heal", &[])?;
    wait_for_witnesses(&admin)?;

    let other = WORKERS.iter().find(|worker| **worker != node);
    let crash = [
        other.context("there are three")?,
        "--",
        "pkill",
        "-KILL",
        "-f",
        "^kontiki (agent|join)",
    ];
    lab.run_subcommand("exec", &crash)?;
    let stop = "touch /run/hold && pkill -f '^kontiki (agent|join)'";
    lab.run_subcommand("exec", &[&node, "--", "sh", "-c", stop])?;
    all_workers_stay_on(&lab).context("after a crash and a stop")?;
    // A second stop, as soon as the next process has started the watchdog.
    let early_stop =
        format!("rm /run/hold; until [ -e /run/kontiki/watchdog ]; do sleep 0.01; done; {stop}");
    lab.run_subcommand(
        "exec",
        &[&node, "--", "timeout", "60", "sh", "-c", &early_stop],
    )?;
    all_workers_stay_on(&lab).context("after a stop during the start")?;
    lab.run_subcommand("exec", &[&node, "--", "rm", "/run/hold"])?;
    wait_for_witnesses(&admin)?;
    let after = admin.kubectl(POD)?;
    ensure!(after == before, "{before} has become {after}");
    Ok(())
}

#[test]
fn down_ends_the_pods_of_a_cut_off_node_although_its_runtime_hangs() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "3"])?;
    let admin = start(&lab)?;
    let (node, before) = (node_of_pod(&admin)?, admin.kubectl(POD)?);
    lab.run_subcommand("cut", &[&node])?;
    let script = "touch /run/hold; pkill -KILL -f '^kontiki (agent|join)'; pkill -STOP -x containerd; timeout 15 /proc/1/exe down";
    let _hangs = lab.run_subcommand("exec", &[&node, "--", "sh", "-c", script]);
    admin.watch_until("the pod is given up", |api| {
        ensure!(api.read_line(POD)? != before, "it is unchanged");
        Ok(())
    })?;
    let processes = lab.run_subcommand("exec", &[&node, "--", "ps", "-eo", "stat,args"])?;
    let runs = |line: &str| line.contains("/pause") && !line.starts_with('Z');
    ensure!(!processes.lines().any(runs), "{processes}");
    Ok(())
}
