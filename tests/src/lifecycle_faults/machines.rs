//! The operations on machines. Each ends with all machines switched on.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_lab::TrafficDirection;
use kontiki_machine::release::{KEYS_FILE, program_version};

use super::cluster::{Cluster, SPARE_WORKER, WORKERS, pause, retry, text, within};
use super::deck::Operation;

const JOIN_DEADLINE: Duration = Duration::from_secs(120);
/// Longer than a Node takes to count as lost.
const ABSENCE_SECONDS: u64 = 60;
const CRASHES: usize = 2;
const LIE_SECONDS: u64 = 10;

/// Gives a machine an empty disk, and joins it.
pub(super) fn join(cluster: &Cluster<'_>, node: &str, round: &[Operation]) -> Result<()> {
    let mut result = join_once(cluster, node);
    // That rotation deletes the token.
    if let Err(error) = &result
        && round.contains(&Operation::StolenCa)
    {
        cluster.trace(&format!("{error:#}"));
        cluster.record("remedy: a new token after --stolen");
        result = join_once(cluster, node);
    }
    result?;
    cluster.record("machines joined");
    wait_for_members(cluster)
}

fn join_once(cluster: &Cluster<'_>, node: &str) -> Result<()> {
    cluster.trace(&format!("{node} is wiped, and joins"));
    let lab = cluster.lab.lab();
    lab.wipe(node)?;
    if WORKERS.contains(&node) {
        cluster.kubectl(&format!(
            "delete node {node} --ignore-not-found --wait=false"
        ))?;
    }
    // A lab node joins as soon as it runs, so it has no network during its installation.
    lab.partition(node, &[], TrafficDirection::Both)?;
    retry("the machine starts", || Ok(lab.start(node)?))?;
    install(cluster, node)?;
    lab.kill(&[node.to_owned()])?;
    retry("the machine gets a token", || Ok(lab.heal(Some(node))?))?;
    within(&format!("{node} has joined"), JOIN_DEADLINE, || {
        let status = cluster.lab.node(node)?;
        ensure!(
            status.ready,
            "{}",
            crate::process::log_tail(status.log.as_ref())
        );
        Ok(())
    })
}

/// Installs the key of releases, and on a master the cluster's release. A worker has to catch up.
fn install(cluster: &Cluster<'_>, node: &str) -> Result<()> {
    let key = kontiki_vm::node_vm::release_key()?;
    let mut script = format!(
        "echo {} > /etc/kontiki/{KEYS_FILE}\n",
        key.public_key().trim()
    );
    let config = cluster.config()?;
    let version = text(&config["status"]["version"]);
    if !WORKERS.contains(&node) && version != program_version() {
        // All nodes share the installed binary, so it is told to start the release, as a restore
        // does.
        let start = json!({"assignment": {"version": version}});
        script += &format!(
            "mkdir -p /var/lib/kontiki/releases /etc/kontiki/cluster
            cp -r {} /var/lib/kontiki/releases/
            echo '{start}' > /etc/kontiki/cluster/restored-release.json\n",
            cluster.path(version).display()
        );
    }
    script += "sync -f /var/lib/kontiki";
    cluster.on_node(node, &script).map(drop)
}

/// Waits until the cluster can lose another disk.
fn wait_for_members(cluster: &Cluster<'_>) -> Result<()> {
    retry("all members are healthy", || {
        let table = cluster.kontiki("members")?;
        let members = table.lines().filter(|line| line.contains(":2380")).count();
        // The number of voters is kept odd.
        let learners = table
            .lines()
            .filter(|line| line.contains(":2380") && line.contains("learner"))
            .count();
        ensure!(members <= cluster.masters.len() && learners <= 1, "{table}");
        Ok(())
    })
}

pub(super) fn remove_and_join(
    cluster: &Cluster<'_>,
    node: &str,
    round: &[Operation],
) -> Result<()> {
    cluster.trace(&format!("the Machine {node} is deleted"));
    // The lab would go on forwarding requests to a removed master.
    let other = cluster.masters.iter().find(|master| master.name != node);
    let server = &other.context("there is no other master")?.server;
    let machine = format!("machine.kontiki.dev {node} --server={server}");
    cluster.kubectl(&format!(
        "annotate {machine} --overwrite kontiki.dev/remove=true"
    ))?;
    cluster.kubectl(&format!("delete {machine} --ignore-not-found --wait=false"))?;
    retry("the Machine is gone", || {
        let found = cluster
            .admin
            .kubectl(&format!("get {machine} --ignore-not-found"))?;
        ensure!(found.trim().is_empty(), "{found}");
        Ok(())
    })?;
    // The revocation covers the whole second of its creation.
    pause(1);
    join(cluster, node, round)
}

fn cut_power(cluster: &Cluster<'_>, nodes: &[String], seconds: u64) -> Result<()> {
    cluster.trace(&format!("{nodes:?} lose power for {seconds} s"));
    cluster.lab.lab().kill(nodes)?;
    pause(seconds);
    cluster.lab.lab().heal(None)?;
    wait_for_members(cluster)
}

pub(super) fn switch_off(cluster: &Cluster<'_>, choice: usize) -> Result<()> {
    let node = [SPARE_WORKER, cluster.master(choice / 2)][choice % 2];
    cut_power(cluster, &[node.to_owned()], ABSENCE_SECONDS)
}

pub(super) fn crash(cluster: &Cluster<'_>, mut choice: usize) -> Result<()> {
    for _ in 0..CRASHES {
        let nodes = match choice % 4 {
            0 => vec![retry("a master leads", || cluster.lab.leader())?],
            1 => vec![cluster.master(choice / 4).to_owned()],
            2 => vec![WORKERS[choice / 4 % WORKERS.len()].to_owned()],
            _ => cluster.masters.iter().map(|m| m.name.clone()).collect(),
        };
        cut_power(cluster, &nodes, 2)?;
        pause(5);
        choice /= 16;
    }
    Ok(())
}

/// The worker's process is stopped meanwhile, as it would correct the report at once.
pub(super) fn lie(cluster: &Cluster<'_>, choice: usize) -> Result<()> {
    let path = format!("/apis/kontiki.dev/v1/machines/{SPARE_WORKER}");
    let address = cluster.lab.node(cluster.master(choice))?.address;
    retry("the false report is written", || {
        let machine: Value = serde_json::from_str(&cluster.kontiki(&format!("get --raw {path}"))?)?;
        let assigned = &machine["status"]["assigned"];
        let reports = [
            json!({"version": "9.9.9", "otherVersions": ["9.9.8"]}),
            json!({"version": "0.0.1", "profile": "unknown", "isOnTrial": true}),
            json!({"version": assigned["version"], "profile": assigned["profile"], "isOnTrial": false, "certificates": []}),
            json!({"profile": "unknown", "failure": {"assignment": assigned, "message": "a false report"}}),
        ];
        let report = &reports[choice % reports.len()];
        let patch = json!({"status": {"observed": report}});
        let script = format!(
            "pid=$(cat /run/kontiki/kontiki.pid); kill -STOP $pid; trap 'kill -CONT $pid' EXIT
            curl -ksS --fail-with-body -m 5 --noproxy '*' --cert /etc/kontiki/pki/kubelet-client.pem \
              -X PATCH -H content-type:application/merge-patch+json -d '{patch}' https://{address}:6443{path}/status >&2
            sleep {LIE_SECONDS}"
        );
        cluster.on_node(SPARE_WORKER, &script)?;
        cluster.trace(&format!("{SPARE_WORKER} has reported {report}"));
        Ok(())
    })
}
