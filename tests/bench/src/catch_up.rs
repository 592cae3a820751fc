//! Benchmark of three Raft stores with 1 GB of state: how long a wiped member takes to catch up
//! during writes, and how long stores take to restart. Runs child processes with data directories
//! on disk.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::child::LoadOperation;
use super::disk;
use super::load;
use super::store_cluster::Members;

const MEMBERS: usize = 3;
const VALUE_BYTES: usize = 4096;
const WRITERS: usize = 64;
/// Duration of the measurement of the leader before a member catches up, and of the warm-up before
/// that.
const BASELINE: Duration = Duration::from_secs(10);
const WARM_UP: Duration = Duration::from_secs(3);
/// After this time the other members consider a killed member lost, and let a new member with its
/// name and address replace it.
const MEMBER_LOST_AFTER: Duration = Duration::from_secs(4);
/// Number of measurements for each kind of restart.
const RESTARTS: usize = 3;

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// A store does not start, or fails under load.
pub fn run(parent_dir: &Path, megabytes: u64, print: &mut dyn FnMut(&str)) -> Result<()> {
    let keys = megabytes * 1_000_000 / VALUE_BYTES as u64;
    print(&format!(
        "Store with {megabytes} MB of state ({keys} keys of {VALUE_BYTES} bytes that do not compress), {MEMBERS} masters in {MEMBERS} processes, mutual TLS, fsync on"
    ));
    print(&format!("  {}", disk::describe_fsync_latency(parent_dir)?));
    let mut members = Members::start(parent_dir, MEMBERS)?;
    let begun = Instant::now();
    members.fill_with_keys_via(0, keys, VALUE_BYTES)?;
    members.wait_for_voters(MEMBERS)?;
    print(&format!(
        "  filled at {:.0} MB/s, replicated",
        megabytes as f64 / begun.elapsed().as_secs_f64()
    ));
    measure_catch_up(&mut members, megabytes, print)?;
    measure_restarts(&mut members, print)
}

fn measure_catch_up(
    members: &mut Members,
    megabytes: u64,
    print: &mut dyn FnMut(&str),
) -> Result<()> {
    let leader = members.leader_seen_by(0)?;
    let wiped = (leader + 1) % MEMBERS;
    load::start(members.child(leader), LoadOperation::Put, WRITERS)?;
    load::sleep(WARM_UP);
    // The empty list: the CPU time of no further processes is counted.
    let before = load::measure_running(&mut [members.child(leader)], &[], BASELINE)?;

    members.kill(wiped)?;
    members.wipe(wiped)?;
    load::sleep(MEMBER_LOST_AFTER);
    let (begun, written) = (Instant::now(), load::sample(members.child(leader))?);
    members.restart_and_wait(wiped)?;
    let took = begun.elapsed();
    let sample = load::sample(members.child(leader))?;
    let during = sample.rate_since(&written, took);
    members.wait_for_voters_via(leader, MEMBERS)?;
    let time_to_voter = begun.elapsed();
    load::stop(members.child(leader))?;
    print(&format!(
        "  a wiped follower has caught up after {:.1} s ({:.0} MB/s) and votes after {:.1} s; the leader, {WRITERS} writers of {} bytes: \
         {:.0}/s before, {:.0}/s meanwhile: {:.0} % (goal 70 %)",
        took.as_secs_f64(),
        megabytes as f64 / took.as_secs_f64(),
        time_to_voter.as_secs_f64(),
        load::VALUE_BYTES,
        before.rate,
        during,
        during / before.rate * 100.0
    ));
    Ok(())
}

fn measure_restarts(members: &mut Members, print: &mut dyn FnMut(&str)) -> Result<()> {
    let mut after_sigkill = Vec::new();
    let mut after_shutdown = Vec::new();
    let mut after_sigkill_of_all = Vec::new();
    for round in 0..RESTARTS {
        let follower = (members.leader_seen_by(0)? + 1 + round % 2) % MEMBERS;
        let other = (follower + 1) % MEMBERS;
        members.kill(follower)?;
        after_sigkill.push(members.restart_and_wait(follower)?);
        members.wait_for_voters_via(other, MEMBERS)?;
        members.shut_down(follower)?;
        after_shutdown.push(members.restart_and_wait(follower)?);
        members.wait_for_voters_via(other, MEMBERS)?;
        for n in 0..MEMBERS {
            members.kill(n)?;
        }
        after_sigkill_of_all.push(members.restart_all()?);
        members.wait_for_voters(MEMBERS)?;
    }
    for (what, took) in [
        ("a follower after SIGKILL", &mut after_sigkill),
        ("a follower after a graceful shutdown", &mut after_shutdown),
        (
            "all three after SIGKILL of all, the last one",
            &mut after_sigkill_of_all,
        ),
    ] {
        took.sort();
        print(&format!(
            "  start of the process to a linearizable read, {what}: {:.2} s median of {RESTARTS}, {:.2} s worst (goal 3 s)",
            took[RESTARTS / 2].as_secs_f64(),
            took[RESTARTS - 1].as_secs_f64()
        ));
    }
    Ok(())
}
