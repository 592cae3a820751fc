//! Benchmark of joining: starts master processes, and measures the time from `kontiki join
//! --server` to Raft membership.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::masters::{Masters, MemberStatus};
use crate::host::TestHost;

const CLUSTERS: usize = 5;

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// Masters do not start, or do not form a cluster.
pub fn run(kontiki: &Path, below: &Path, print: &mut dyn FnMut(&str)) -> Result<()> {
    let host = TestHost::enter()?;
    let (mut learner, mut voter, mut ready) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..CLUSTERS {
        let mut masters = Masters::start(kontiki, below)?;
        let token = masters.token()?;
        let begun = Instant::now();
        masters.join(&token)?;
        masters.wait_members(0, "the second master has caught up", |seen| {
            seen.len() == 2 && seen.iter().all(MemberStatus::caught_up)
        })?;
        learner.push(begun.elapsed());
        masters.wait_ready(1)?;
        let begun = Instant::now();
        masters.join(&token)?;
        masters.wait_members(0, "three masters vote", |seen| {
            seen.len() == 3 && seen.iter().all(MemberStatus::votes)
        })?;
        voter.push(begun.elapsed());
        masters.wait_ready(2)?;
        ready.push(begun.elapsed());
    }
    drop(host);
    print(&format!(
        "Start of `kontiki join --server` on an empty cluster, {CLUSTERS} times:"
    ));
    print(&line(
        "the second master is a learner that has caught up",
        &mut learner,
        "",
    ));
    print(&line(
        "the third one, and with it the second, are voters",
        &mut voter,
        " (goal 3 s)",
    ));
    print(&line("the third one answers /readyz", &mut ready, ""));
    Ok(())
}

fn line(what: &str, took: &mut [Duration], goal: &str) -> String {
    took.sort();
    format!(
        "  {what}: {:.2} s median, {:.2} s worst{goal}",
        took[took.len() / 2].as_secs_f64(),
        took[took.len() - 1].as_secs_f64()
    )
}
