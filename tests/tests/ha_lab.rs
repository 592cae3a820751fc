//! Tests of `kontiki lab`, which runs a multi-node cluster in namespaces: it starts with three and
//! five masters, each injected fault has its effect, and `lab down` removes everything.
//!
//! `lab heal` removes the faults of one node or of all nodes, and starts killed nodes. The `vote`
//! of a node is its Raft role.

// `kontiki doctor --acceptance`.
mod acceptance;
// Routine edits and mistakes that must not destroy anything.
mod accidents;
mod addon_files;
mod alerts;
mod clock;
mod command_line;
mod dashboard;
// ClusterConfig, Machine, Addon and Revocation.
mod declared;
// `kontiki why`, `doctor` and `support-bundle`.
mod diagnosis;
// The commands for a cluster whose API refuses most requests.
mod emergency;
// A lab whose kubelets have an in-memory container runtime.
mod fake_nodes;
// The checks of nodes, and the gate of rollouts.
mod health;
// A long-running test: workloads of every kind while the leader is killed.
mod long;
mod pushed_images;
// Damaged and full disks, and how the cluster reports them.
mod repair;
// Restores under workers that keep running.
mod restore;
// Drains and changed configuration.
mod routine_changes;
// An hour under load, for `make test-all`.
mod soak;
// The disks of earlier programs.
mod stored_data;
mod undo;
// A worker of a lab behaves like a machine.
mod worker;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_lab::PowerState;
use kontiki_tests::lab::{ANY_MASTER_CONTEXT, TestLab};
use kontiki_tests::{process, wait};

/// Deadline for the election of another leader.
const ELECTION_DEADLINE: Duration = Duration::from_secs(20);
/// kubectl's time limit for requests that cannot succeed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The links, mounts and processes of a lab outside of its directory, as text.
fn leftovers(lab_dir: &Path) -> Result<String> {
    let dir_text = lab_dir.display().to_string();
    let mut found = String::new();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let command = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).replace('\0', " ");
        if command.contains(&dir_text) {
            found += &format!("process {command}\n");
        }
    }
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    let loops = process::run("losetup", &["-l", "-n", "-O", "BACK-FILE"])?;
    for line in mounts.lines().chain(loops.lines()) {
        if line.contains(&dir_text) {
            found += &format!("{line}\n");
        }
    }
    Ok(found)
}

fn create_config_map(lab: &TestLab, context: &str, name: &str) -> Result<String> {
    lab.kubectl_in_context(context, &["create", "configmap", name])
}

/// Waits until a master other than `old_leader` leads.
fn wait_for_new_leader(lab: &TestLab, old_leader: &str) -> Result<String> {
    wait::until("another master leads", ELECTION_DEADLINE, || {
        let leader = lab.leader()?;
        ensure!(leader != old_leader, "{leader} still leads");
        Ok(leader)
    })
}

#[test]
fn three_masters_start_survive_every_kind_of_kill_and_are_removed() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &[])?;
    let at = lab.path();
    let while_running = leftovers(&at)?;
    ensure!(while_running.contains("disk.img"), "{while_running}");

    // Every master serves an object that was written through another master.
    create_config_map(&lab, "master-1", "a")?;
    for context in [ANY_MASTER_CONTEXT, "master-1", "master-2", "master-3"] {
        lab.kubectl_in_context(context, &["get", "configmap", "a"])?;
    }

    // After a kill another master leads. When the killed master is back it has all writes,
    // including those it missed.
    let leader = lab.leader()?;
    lab.run_subcommand("kill", &[&leader])?;
    ensure!(lab.node(&leader)?.power == PowerState::Off);
    let next = wait_for_new_leader(&lab, &leader)?;
    create_config_map(&lab, &next, "b")?;
    lab.run_subcommand("start", &[&leader])?;
    ensure!(lab.node(&leader)?.power == PowerState::On);
    lab.kubectl_in_context(&leader, &["get", "configmap", "a", "b"])?;
    let twice = lab
        .run_subcommand("start", &[&leader])
        .expect_err("the node is running");
    ensure!(twice.to_string().contains("runs already"), "{twice}");

    // After all masters are killed at once, acknowledged writes are still on the disks.
    lab.run_subcommand("kill", &["master-1", "master-2", "master-3"])?;
    lab.run_subcommand("heal", &[])?;
    lab.kubectl(&["get", "configmap", "a", "b"])?;

    // A graceful restart.
    let leader = lab.leader()?;
    lab.run_subcommand("restart", &[&leader])?;
    wait_for_new_leader(&lab, &leader)?;
    lab.wait_ready()?;

    let unknown = lab
        .run_subcommand("kill", &["master-9"])
        .expect_err("there is no master-9");
    ensure!(
        unknown
            .to_string()
            .contains("its nodes are master-1, master-2, master-3"),
        "{unknown}"
    );

    lab.run_subcommand("down", &[])?;
    ensure!(!at.exists(), "{} is left", at.display());
    let left = leftovers(&at)?;
    ensure!(left.is_empty(), "{left}");
    lab.run_subcommand("down", &[])?;
    Ok(())
}

#[test]
fn pauses_and_partitions_last_until_they_are_healed() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &[])?;
    // The others elect a new leader when the old one is paused.
    let leader = lab.leader()?;
    lab.run_subcommand("pause", &[&leader])?;
    ensure!(lab.node(&leader)?.power == PowerState::Paused);
    let next = wait_for_new_leader(&lab, &leader)?;
    create_config_map(&lab, &next, "a")?;
    create_config_map(&lab, ANY_MASTER_CONTEXT, "b")?;
    lab.run_subcommand("resume", &[&leader])?;
    lab.wait_ready()?;
    lab.kubectl_in_context(&leader, &["get", "configmap", "a", "b"])?;

    // A leader without a quorum that clients still reach serves neither reads nor writes.
    for (direction, word) in [
        ("both", "cut (both)"),
        ("in", "cut (in)"),
        ("out", "cut (out)"),
    ] {
        let leader = lab.leader()?;
        lab.run_subcommand("cut", &[&leader, "--direction", direction])?;
        ensure!(
            lab.node(&leader)?.faults == [word],
            "{:?}",
            lab.node(&leader)?
        );
        let next = wait_for_new_leader(&lab, &leader)?;
        let name = format!("while-{direction}");
        create_config_map(&lab, &next, &name)?;
        let start = Instant::now();
        let stale = lab.kubectl_in_context(&leader, &["get", "configmap", &name]);
        // The old leader may respond correctly if packets still pass in one direction, but must
        // never say that the object does not exist.
        if let Err(e) = stale {
            ensure!(!e.to_string().contains("NotFound"), "{direction}: {e}");
        }
        ensure!(
            start.elapsed() < REQUEST_TIMEOUT,
            "{direction}: {:?}",
            start.elapsed()
        );
        lab.run_subcommand("heal", &[&leader])?;
        ensure!(lab.node(&leader)?.faults.is_empty());
        lab.kubectl_in_context(&leader, &["get", "configmap", &name])?;
    }

    // Only one link is cut.
    lab.run_subcommand("cut", &["master-1", "--from", "master-2"])?;
    ensure!(lab.node("master-1")?.faults == ["cut from master-2 (both)"]);
    ensure!(lab.node("master-2")?.faults == ["cut from master-1 (both)"]);
    ensure!(lab.node("master-3")?.faults.is_empty());
    lab.run_subcommand("heal", &[])?;
    lab.wait_ready()
}

/// The masters that have this address on a link.
fn masters_with_address(lab: &TestLab, address: &str) -> Result<Vec<String>> {
    let mut holders = Vec::new();
    for node in lab.lab().status()?.nodes {
        if node.power == PowerState::Off {
            continue;
        }
        let links = lab.run_subcommand("exec", &[&node.name, "--", "ip", "-br", "address"])?;
        if links.contains(&format!(" {address}/")) {
            holders.push(node.name);
        }
    }
    Ok(holders)
}

#[test]
fn the_virtual_ip_moves_to_a_healthy_master() -> Result<()> {
    const ADDRESS: &str = "192.0.2.100";
    let lab = TestLab::start_with_masters(3, &["--api-virtual-ip", ADDRESS])?;
    let held_by_the_leader = || -> Result<String> {
        let (leader, holders) = (lab.leader()?, masters_with_address(&lab, ADDRESS)?);
        ensure!(holders == [leader.as_str()], "{leader}, not {holders:?}");
        Ok(leader)
    };
    let wait_until_leader_has_address = || {
        wait::until(
            "the leader has the virtual IP",
            ELECTION_DEADLINE,
            held_by_the_leader,
        )
    };
    create_config_map(&lab, ANY_MASTER_CONTEXT, "a")?;
    let mut leader = wait_until_leader_has_address()?;
    // A paused master cannot remove the address itself; a killed master loses it.
    for fault in ["pause", "kill"] {
        let failed = leader;
        lab.run_subcommand(fault, &[&failed])?;
        leader = wait_until_leader_has_address()?;
        ensure!(leader != failed, "{failed} still leads");
        let masters = ["master-1", "master-2", "master-3"];
        let client = masters.into_iter().find(|m| *m != leader && *m != failed);
        let client = client.context("there is no third master")?;
        let get = "kubectl --kubeconfig /etc/kontiki/admin.kubeconfig --request-timeout=5s -v=6 get configmap a 2>&1";
        let answer = lab.run_subcommand("exec", &[client, "--", "sh", "-c", get])?;
        ensure!(
            answer.contains(&format!("https://{ADDRESS}:6443/")),
            "{answer}"
        );
        lab.run_subcommand("heal", &[&failed])?;
    }
    Ok(())
}

#[test]
fn the_leader_is_removed_through_the_virtual_ip_that_it_holds() -> Result<()> {
    const ADDRESS: &str = "192.0.2.100";
    let lab = TestLab::start_with_masters(3, &["--api-virtual-ip", ADDRESS])?;
    let leader = wait::until("the leader has the virtual IP", ELECTION_DEADLINE, || {
        let leader = lab.leader()?;
        ensure!(masters_with_address(&lab, ADDRESS)? == [leader.as_str()]);
        Ok(leader)
    })?;
    let client = if leader == "master-1" {
        "master-2"
    } else {
        "master-1"
    };
    let remove = [
        client, "--", "kontiki", "members", "remove", "--yes", &leader,
    ];
    let output = lab.run_subcommand("exec", &remove)?;
    ensure!(output.contains("is no longer a member"), "{output}");
    ensure!(lab.node(&leader)?.vote == "removed");
    Ok(())
}

#[test]
fn slow_and_full_disks_affect_writes_until_they_are_healed() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--disk-size", "512"])?;
    let write = |name: &str| {
        let start = Instant::now();
        // Each access to the slow disk that misses its short thaw waits another second, which on a
        // busy machine adds up to more than the usual time-out.
        let create = ["create", "configmap", name, "--request-timeout=50s"];
        lab.kubectl_in_context("master-1", &create)
            .map(|_| start.elapsed())
    };
    write("first")?;
    lab.run_subcommand("slow-disk", &["master-1", "--latency", "1s"])?;
    ensure!(lab.node("master-1")?.faults == ["slow disk (1000 ms)"]);
    // A write can start at any point of the second for which the disk is blocked, so the slowest of
    // five is used.
    let mut slowest = Duration::ZERO;
    for n in 0..5 {
        slowest = slowest.max(write(&format!("slow-{n}"))?);
    }
    ensure!(slowest > Duration::from_millis(500), "{slowest:?}");
    lab.run_subcommand("heal", &["master-1"])?;

    lab.run_subcommand("fill-disk", &["master-1"])?;
    ensure!(lab.node("master-1")?.faults == ["full disk"]);
    // The store gives up its reserve, which is smaller than this.
    let probe = "head -c 100000000 /dev/zero > /var/lib/kontiki/probe";
    let store = ["master-1", "--", "sh", "-c", probe];
    let full = lab
        .run_subcommand("exec", &store)
        .expect_err("there is no space");
    ensure!(full.to_string().contains("No space left"), "{full}");
    lab.run_subcommand("heal", &[])?;
    write("last")?;
    lab.run_subcommand("exec", &store)?;
    Ok(())
}

#[test]
fn five_masters_survive_the_loss_of_two() -> Result<()> {
    let lab = TestLab::start_with_masters(5, &[])?;
    let nodes = lab.lab().status()?.nodes;
    ensure!(nodes.iter().all(|n| n.vote == "voter"), "{nodes:?}");
    let leader = lab.leader()?;
    let other = if leader == "master-1" {
        "master-2"
    } else {
        "master-1"
    };
    lab.run_subcommand("kill", &[&leader, other])?;
    let next = wait_for_new_leader(&lab, &leader)?;
    create_config_map(&lab, &next, "a")?;
    lab.run_subcommand("heal", &[])?;
    lab.kubectl_in_context(&leader, &["get", "configmap", "a"])?;
    Ok(())
}

#[test]
fn a_lab_whose_supervisor_was_killed_starts_again_from_its_files() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &[])?;
    create_config_map(&lab, ANY_MASTER_CONTEXT, "a")?;
    let program = process::kontiki_path()?;
    let args = ["lab", "up", "--masters", "1", "--dir"];
    let dir = lab.path().display().to_string();
    let up = || {
        process::run(
            &program.display().to_string(),
            &[&args[..], &[&dir]].concat(),
        )
    };
    let running = up().expect_err("the lab is running");
    ensure!(
        running.to_string().contains("already running in"),
        "{running}"
    );

    // `lab down` also removes a node that is blocked on a slow disk, which the lab simulates by
    // freezing the file system.
    lab.run_subcommand("slow-disk", &["master-1", "--latency", "60s"])?;
    lab.run_subcommand("down", &[])?;
    ensure!(
        leftovers(&lab.path())?.is_empty(),
        "{}",
        leftovers(&lab.path())?
    );

    up()?;
    create_config_map(&lab, ANY_MASTER_CONTEXT, "b")?;
    let supervisor: kontiki_json::Value =
        serde_json::from_slice(&std::fs::read(lab.path().join("supervisor.json"))?)?;
    let pid = supervisor["pid"].as_u64().context("a process")?;
    process::signal(u32::try_from(pid)?, rustix::process::Signal::KILL)?;
    wait::until(
        "everything ends with the supervisor",
        REQUEST_TIMEOUT,
        || {
            let left = leftovers(&lab.path())?;
            ensure!(left.is_empty(), "{left}");
            Ok(())
        },
    )?;
    let refused = lab
        .run_subcommand("status", &[])
        .expect_err("the lab is not running");
    ensure!(refused.to_string().contains("is not running"), "{refused}");
    up()?;
    lab.kubectl(&["get", "configmap", "b"])?;
    Ok(())
}

#[test]
fn heal_does_not_wait_for_a_removed_master_and_it_can_join_again() -> Result<()> {
    let lab = TestLab::start_with_masters(3, &[])?;
    let leader = lab.leader()?;
    let removed = if leader == "master-3" {
        "master-2"
    } else {
        "master-3"
    };
    lab.run_subcommand(
        "exec",
        &[
            &leader, "--", "kontiki", "members", "remove", "--yes", removed,
        ],
    )?;
    lab.run_subcommand("heal", &[])?;
    let node = lab.node(removed)?;
    ensure!(node.vote == "removed" && !node.ready, "{node:?}");
    let refused = lab
        .run_subcommand("heal", &[removed])
        .expect_err("the node is no longer a master");
    ensure!(
        refused.to_string().contains("kontiki lab wipe"),
        "{refused}"
    );

    lab.run_subcommand("wipe", &[removed])?;
    lab.run_subcommand("start", &[removed])?;
    lab.wait_ready()?;
    ensure!(lab.node(removed)?.vote == "voter");
    Ok(())
}
