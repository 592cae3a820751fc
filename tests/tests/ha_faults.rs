//! Cluster test: a short fault run on a lab (a local cluster of `kontiki lab`) loses no write and
//! no watch event. In a fault run, clients record their history while faults are injected.
//! Corrupted copies of the history prove that the checks find violations.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::faults::{Fault, FaultPlan, run};
use kontiki_tests::history::{Call, History, Version};

/// The faults that find the most bugs in little time. `make faults` injects all faults, for any
/// length of time.
const SHORT_RUN_FAULTS: [Fault; 7] = [
    Fault::KillLeader,
    Fault::RestartLeader,
    Fault::PauseLeader,
    // Network partitions between the leader and the other masters: in both directions, and only
    // towards the leader.
    Fault::CutLeader,
    Fault::CutLeaderInbound,
    Fault::SlowLeader,
    Fault::PowerCut,
];

#[allow(clippy::print_stdout, reason = "a test's own output")]
fn progress(line: &str) {
    println!("{line}");
}

#[test]
fn acknowledged_writes_survive_faults_and_watchers_receive_every_event_once() -> Result<()> {
    let plan = FaultPlan {
        masters: 3,
        duration: Duration::from_secs(25),
        seed: u64::from(std::process::id()),
        faults: SHORT_RUN_FAULTS.to_vec(),
        steps: Vec::new(),
    };
    let report = run(&plan, &mut progress)?;
    progress(&report.summary());
    ensure!(
        report.violations.is_empty(),
        "seed {}:\n{}",
        plan.seed,
        report.summary()
    );
    let history = report.history;
    ensure!(
        history.operations.len() > 500,
        "{} operations",
        history.operations.len()
    );

    for (what, broken) in [
        ("a stale read", with_a_stale_read(history.clone())?),
        ("a lost event", with_a_lost_event(history.clone())?),
        ("a duplicated event", with_a_duplicated_event(history)?),
    ] {
        ensure!(!broken.violations().is_empty(), "{what} is not found");
    }
    Ok(())
}

/// Replaces the answer of a read by an earlier version, as a master that lags behind would answer.
fn with_a_stale_read(mut history: History) -> Result<History> {
    let stale_version = |key: &str, before_ns: u64| -> Option<Version> {
        let mut earlier: Vec<_> = history
            .operations
            .iter()
            .filter(|o| o.key == key && o.end_ns < before_ns)
            .filter_map(|o| match o.call {
                Call::Read(Some(v)) => Some(v),
                _ => None,
            })
            .collect();
        earlier.sort_by_key(|v| v.revision);
        earlier.dedup();
        // The newest versions are left out: concurrent reads may still return them.
        earlier.len().checked_sub(4).map(|n| earlier[n])
    };
    let (at, old) = history
        .operations
        .iter()
        .enumerate()
        .rev()
        .find_map(|(n, o)| match o.call {
            Call::Read(Some(_)) => Some((n, stale_version(&o.key, o.start_ns)?)),
            _ => None,
        })
        .context("no key was changed several times")?;
    history.operations[at].call = Call::Read(Some(old));
    Ok(history)
}

/// Removes an event from the longest segment. `watched` has the events of each watcher, in
/// segments: a new segment begins only where no master could continue the watch.
fn with_a_lost_event(mut history: History) -> Result<History> {
    let segments = history.watched.iter_mut().flat_map(|w| &mut w.segments);
    let longest = segments
        .max_by_key(|s| s.events.len())
        .context("there are no watchers")?;
    longest.events.remove(longest.events.len() / 2);
    Ok(history)
}

fn with_a_duplicated_event(mut history: History) -> Result<History> {
    let segments = history.watched.iter_mut().flat_map(|w| &mut w.segments);
    let longest = segments
        .max_by_key(|s| s.events.len())
        .context("there are no watchers")?;
    let middle = longest.events.len() / 2;
    longest
        .events
        .insert(middle, longest.events[middle].clone());
    Ok(history)
}
