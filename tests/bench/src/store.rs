//! Benchmark of writes and linearizable reads on three Raft stores, compared with three etcd
//! members, all on this machine.
//!
//! Kontiki's writers and readers run in the stores' processes, as its API servers do. etcd's run in
//! a separate client process, as upstream's API server does. CPU time is summed over all processes.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::child::LoadOperation;
use super::disk;
use super::etcd::Etcd;
use super::load::{self, Measurement};
use super::store_cluster::Members;

const MEMBERS: usize = 3;
/// Workers, and the connections that etcd's client has for them.
const SIZES: [(usize, usize); 2] = [(64, 64), (1000, 100)];
/// The target for Kontiki's operations per second, as a multiple of etcd's.
const GOAL: f64 = 3.0;

/// One measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Case {
    work: LoadOperation,
    workers: usize,
    connections: usize,
    leader_only: bool,
}

impl Case {
    fn all() -> Vec<Case> {
        let mut cases = Vec::new();
        for work in [LoadOperation::Put, LoadOperation::Get] {
            for (workers, connections) in SIZES {
                for leader_only in [false, true] {
                    cases.push(Case {
                        work,
                        workers,
                        connections,
                        leader_only,
                    });
                }
            }
        }
        cases
    }

    fn name(self) -> String {
        let work = match self.work {
            LoadOperation::Put => "writes",
            LoadOperation::Get => "reads",
        };
        let spread = if self.leader_only {
            "at the leader"
        } else {
            "over all three"
        };
        format!("{work}, {} {spread}", self.workers)
    }

    /// Number of workers for each member.
    fn workers_per_member(self, leader: usize) -> Vec<usize> {
        let share = |n: usize| match (self.leader_only, n == leader) {
            (true, true) => self.workers,
            (true, false) => 0,
            (false, _) => (self.workers + n) / MEMBERS,
        };
        (0..MEMBERS).map(share).collect()
    }
}

/// Runs the measurements and prints them line by line.
///
/// # Errors
/// A store or etcd does not start, or fails under load.
pub fn run(parent_dir: &Path, span: Duration, print: &mut dyn FnMut(&str)) -> Result<()> {
    print(&format!(
        "Store: {MEMBERS} masters in {MEMBERS} processes, mutual TLS between them, fsync on, values of {} bytes, keys of 8, {} s each",
        load::VALUE_BYTES,
        span.as_secs()
    ));
    print(
        "  ours: writers and readers are inside of the masters, as the API servers are; us CPU is of all processes, for one operation",
    );
    print(&format!("  {}", disk::describe_fsync_latency(parent_dir)?));
    let mut kontiki_results = Vec::new();
    {
        let mut members = Members::start(parent_dir, MEMBERS)?;
        members.fill_with_keys_via(0, 0, 0)?;
        for case in Case::all() {
            kontiki_results.push(measure_kontiki(&mut members, case, span)?);
        }
    }
    let mut etcd = Etcd::start(parent_dir, MEMBERS)?;
    print(&format!(
        "  etcd: {} from Debian, {MEMBERS} members on loopback, no TLS (which favours it), its defaults; the client is a process of its own",
        etcd.version()
    ));
    for (case, kontiki_results) in Case::all().into_iter().zip(kontiki_results) {
        let etcd_result = measure_etcd(&mut etcd, case, span)?;
        print(&line(case, &kontiki_results, &etcd_result));
        for (system, figures) in [("ours", &kontiki_results), ("etcd", &etcd_result)] {
            if let Some(failures) = &figures.failures {
                print(&format!("    {system}: {failures}"));
            }
        }
    }
    Ok(())
}

fn measure_kontiki(members: &mut Members, case: Case, span: Duration) -> Result<Measurement> {
    let spread = case.workers_per_member(members.leader_seen_by(0)?);
    let pids = members.pids();
    let idle = pids
        .iter()
        .zip(&spread)
        .filter(|(_, workers)| **workers == 0);
    let others: Vec<u32> = idle.map(|(pid, _)| *pid).collect();
    let mut loading: Vec<_> = members.children().zip(spread).collect();
    load::measure(&mut loading, &others, case.work, span)
}

fn measure_etcd(etcd: &mut Etcd, case: Case, span: Duration) -> Result<Measurement> {
    let pids = etcd.pids();
    let client = etcd.connect(case.connections, case.leader_only)?;
    load::measure(&mut [(client, case.workers)], &pids, case.work, span)
}

fn line(case: Case, kontiki: &Measurement, etcd: &Measurement) -> String {
    let ms = |d: Duration| d.as_secs_f64() * 1e3;
    let us = |d: Duration| d.as_secs_f64() * 1e6;
    format!(
        "  {:<27} {:>8.0}/s, p50 {:>5.1} ms, p99 {:>6.1} ms, {:>6.1} us CPU | etcd {:>7.0}/s, p50 {:>5.1} ms, p99 {:>6.1} ms, {:>6.1} us CPU \
         ({:.1} without the client) | {:.1} times (goal {GOAL})",
        case.name(),
        kontiki.rate,
        ms(kontiki.p50),
        ms(kontiki.p99),
        us(kontiki.cpu_per_operation),
        etcd.rate,
        ms(etcd.p50),
        ms(etcd.p99),
        us(etcd.cpu_per_operation),
        us(etcd.cpu_without_load_generators),
        kontiki.rate / etcd.rate
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_workers_are_assigned_to_members() {
        for case in Case::all() {
            let spread = case.workers_per_member(1);
            assert_eq!(spread.iter().sum::<usize>(), case.workers, "{case:?}");
            assert_eq!(spread[0] == 0, case.leader_only);
        }
    }
}
