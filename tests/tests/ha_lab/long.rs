//! Long cluster test: workloads of every kind run on a lab (a local cluster of `kontiki lab`) with
//! three masters, whose leader is killed while they start and again during a drain.

// Another long test: PostgreSQL and ZooKeeper keep their data through node faults.
mod databases;
// Upgrades and CA rotations, also those that fail.
mod lifecycle;
// Workers under wrong clocks and power failures.
mod workers;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::lab::TestLab;

use super::wait_for_new_leader;

const WORKLOADS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/workloads.yaml");
/// A CronJob waits for the next minute, an autoscaler for two measurements.
const DEADLINE: Duration = Duration::from_secs(180);
/// The interval between two runs of kubectl, which uses more CPU time than the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs kubectl with the space-separated arguments in `line`.
fn kubectl(lab: &TestLab, line: &str) -> Result<String> {
    lab.kubectl(&line.split_whitespace().collect::<Vec<_>>())
}

/// Waits until the words of kubectl's output satisfy `condition`, and returns the output.
fn wait_for(lab: &TestLab, line: &str, condition: impl Fn(&[&str]) -> bool) -> Result<String> {
    let args = Vec::from_iter(line.split_whitespace());
    let holds = |output: &str| condition(&Vec::from_iter(output.split_whitespace()));
    let waited = lab.observer().wait_for(&args, DEADLINE, holds);
    let waited = waited.map(|output| Vec::from_iter(output.split_whitespace()).join(" "));
    waited.with_context(|| kubectl(lab, "get pods,events -o wide").unwrap_or_default())
}

/// Waits until a JSON path of some objects has these values, in any order.
fn wait_for_values(lab: &TestLab, objects: &str, path: &str, expected: &[&str]) -> Result<()> {
    let is_expected = |words: &[&str]| {
        let mut words = words.to_vec();
        words.sort_unstable();
        words == expected
    };
    let line = format!("get {objects} -o jsonpath={{{path}}}");
    wait_for(lab, &line, is_expected).map(drop)
}

/// Imports the workloads' image with `kontiki lab exec`, and sets the node label `pool`, by which
/// the workloads select their nodes.
fn prepare_worker(lab: &TestLab, worker: &str, pool: &str) -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let import = [worker, "--", "kontiki", "image", "import", &image];
    lab.run_subcommand("exec", &import)?;
    kubectl(lab, &format!("label node {worker} pool={pool}")).map(drop)
}

/// Kills the leader, and returns its name when another master leads.
fn kill_leader(lab: &TestLab) -> Result<String> {
    let leader = lab.leader()?;
    lab.run_subcommand("kill", &[&leader])?;
    wait_for_new_leader(lab, &leader)?;
    Ok(leader)
}

/// Each pod has its own volume, and gets it again when it is recreated.
fn check_statefulset(lab: &TestLab) -> Result<()> {
    wait_for_values(lab, "statefulset db", ".status.readyReplicas", &["3"])?;
    let claims = ["data-db-0", "data-db-1", "data-db-2"];
    wait_for_values(lab, "pvc", ".items[*].metadata.name", &claims)?;
    wait_for_values(lab, "pv", ".items[*].spec.claimRef.name", &claims)?;
    let starts = "exec db-1 -- cat /data/starts";
    wait_for(lab, starts, |lines| lines == ["db-1"])?;
    kubectl(lab, "delete pod db-1 --wait=false")?;
    wait_for(lab, starts, |lines| lines == ["db-1", "db-1"]).map(drop)
}

fn check_job(lab: &TestLab) -> Result<()> {
    let conditions = ["Complete", "SuccessCriteriaMet"];
    wait_for_values(
        lab,
        "job migrate",
        ".status.conditions[*].type",
        &conditions,
    )?;
    wait_for_values(lab, "job migrate", ".status.succeeded", &["4"])?;
    let pods = "pods -l job-name=migrate";
    wait_for_values(lab, pods, ".items[*].status.phase", &["Succeeded"; 4])
}

/// The PodDisruptionBudget blocks the last eviction until a new node has room for a replacement.
/// The new node also gets the DaemonSet's pod.
fn check_drain_and_new_node(lab: &TestLab) -> Result<()> {
    let drain = "drain worker-1 --ignore-daemonsets --timeout";
    let (guarded, nodes) = ("pods -l app=guarded", ".items[*].spec.nodeName");
    wait_for_values(lab, "pdb guarded", ".status.disruptionsAllowed", &["1"])?;
    let refused = kubectl(lab, &format!("{drain}=8s")).err();
    let refused = refused.context("the drain ignores the budget")?.to_string();
    ensure!(refused.contains("disruption budget"), "{refused}");
    wait_for_values(lab, guarded, nodes, &["worker-1"])?;

    let killed = kill_leader(lab)?;
    wait_for_values(lab, "pods -l app=agent", nodes, &["worker-1", "worker-2"])?;
    lab.run_subcommand("start", &["worker-3"])?;
    prepare_worker(lab, "worker-3", "drained")?;
    wait_for_values(lab, "daemonset agent", ".status.numberReady", &["3"])?;
    let workers = ["worker-1", "worker-2", "worker-3"];
    wait_for_values(lab, "pods -l app=agent", nodes, &workers)?;
    kubectl(lab, &format!("{drain}=120s"))?;
    wait_for_values(lab, guarded, nodes, &["worker-3"; 2])?;
    wait_for_values(lab, "deployment guarded", ".status.readyReplicas", &["2"])?;
    lab.run_subcommand("start", &[&killed]).map(drop)
}

fn check_metrics_and_autoscaler(lab: &TestLab) -> Result<()> {
    let has_all = |words: &[&str]| words.iter().filter(|w| w.ends_with("Mi")).count() == 3;
    wait_for(lab, "top nodes --no-headers", has_all)?;
    let uses_cpu = |words: &[&str]| words.get(1).is_some_and(|cpu| *cpu != "0m");
    wait_for(lab, "top pods -l app=busy --no-headers", uses_cpu)?;
    wait_for_values(lab, "deployment busy", ".status.readyReplicas", &["2"])
}

#[test]
fn workloads_of_every_kind_survive_two_leader_kills() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &["--workers", "3"])?;
    // This worker joins again later, as a new node.
    lab.run_subcommand("wipe", &["worker-3"])?;
    kubectl(&lab, "delete node worker-3")?;
    prepare_worker(&lab, "worker-1", "drained")?;
    prepare_worker(&lab, "worker-2", "kept")?;

    lab.kubectl(&["apply", "-f", WORKLOADS])?;
    wait_for(&lab, "get pods -l app=db -o name", |pods| !pods.is_empty())?;
    let killed = kill_leader(&lab)?;
    check_statefulset(&lab)?;
    check_job(&lab)?;
    lab.run_subcommand("start", &[&killed])?;

    check_drain_and_new_node(&lab)?;
    check_metrics_and_autoscaler(&lab)?;
    let last_success = "get cronjob report -o jsonpath={.status.lastSuccessfulTime}";
    wait_for(&lab, last_success, |time| !time.is_empty()).map(drop)
}
