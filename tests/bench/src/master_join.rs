//! Benchmark of joining: starts master processes, and measures the time from `kontiki join
//! --server` to Raft membership. Masters are numbered from 0 in the order of their start.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::masters::{Masters, MemberStatus};
use kontiki_tests::host::TestHost;

const CLUSTERS: usize = 5;

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// Masters do not start, or do not form a cluster.
pub fn run(kontiki: &Path, parent_dir: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let host = TestHost::enter_new_network_namespace()?;
    let (mut learner, mut voter, mut ready) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..CLUSTERS {
        let mut masters = Masters::start(kontiki, parent_dir)?;
        let token = masters.create_join_token()?;
        let begun = Instant::now();
        masters.join(&token)?;
        masters.wait_for_members_seen_by(0, "the second master has caught up", |members| {
            members.len() == 2 && members.iter().all(MemberStatus::is_caught_up)
        })?;
        learner.push(begun.elapsed());
        masters.wait_ready(1)?;
        let token = masters.create_join_token()?;
        let begun = Instant::now();
        masters.join(&token)?;
        masters.wait_for_members_seen_by(0, "three masters vote", |members| {
            members.len() == 3 && members.iter().all(MemberStatus::is_caught_up_voter)
        })?;
        voter.push(begun.elapsed());
        masters.wait_ready(2)?;
        ready.push(begun.elapsed());
    }
    drop(host);
    print(&format!(
        "Start of `kontiki join --server` on an empty cluster, {CLUSTERS} times:"
    ));
    print(&format_times(
        "the second master is a learner that has caught up",
        &mut learner,
        "",
    ));
    print(&format_times(
        "the third one, and with it the second, are voters",
        &mut voter,
        " (goal 3 s)",
    ));
    print(&format_times(
        "the third one answers /readyz",
        &mut ready,
        "",
    ));
    Ok(())
}

fn format_times(what: &str, took: &mut [Duration], goal: &str) -> String {
    took.sort();
    format!(
        "  {what}: {:.2} s median, {:.2} s worst{goal}",
        took[took.len() / 2].as_secs_f64(),
        took[took.len() - 1].as_secs_f64()
    )
}
