//! The table of the README: a master and a whole worker, of this build, of an earlier one and of
//! upstream, one after the other under the same load.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_tests::host::TestHost;

use super::cluster::{Candidate, FakeNodeCluster};
use super::figures::{Row, measure_idle, print_table};
use super::workers::Worker;
use super::{KUBELET_ONLY, Print, Programs, candidates, pause, start_pods};

const WORKER_PODS: u64 = 50;
const FAKE_NODES: u64 = 100;
const FAKE_PODS: u64 = 2000;

/// Prints the table as Markdown. Idle processes are measured for multiples of `span`.
///
/// # Errors
/// A cluster does not start, or its pods do not get ready.
pub fn run(programs: Programs<'_>, span: Duration, print: Print<'_>) -> Result<()> {
    let (mut names, mut columns) = (Vec::new(), Vec::new());
    for (name, candidate) in candidates(programs, print) {
        print(&format!("measuring {name}"));
        let mut rows = measure_master(programs.kontiki, candidate, span)?;
        let worker = Worker::start(candidate, None)?;
        rows.extend(worker.run_web_servers(WORKER_PODS, span, print)?);
        names.push(name);
        columns.push(rows);
    }
    print_table(&names, &columns, print);
    Ok(())
}

fn measure_master(kontiki: &Path, candidate: Candidate<'_>, span: Duration) -> Result<Vec<Row>> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut cluster = FakeNodeCluster::start_without_nodes(candidate)?;
    pause(span);
    let [idle] = measure_idle([&cluster.master_pids], 3 * span)?;
    cluster.add_fake_nodes(kontiki, FAKE_NODES, &[KUBELET_ONLY])?;
    let progress = start_pods(&cluster, FAKE_PODS, FAKE_PODS, 3 * span)?;
    ensure!(progress.is_complete(), "{progress}");
    let start = format!("{:.2} s", cluster.ready_after.as_secs_f64());
    let written = format!("{:.0} MiB", idle.written_mib_per_day);
    let rate = format!("{:.0}", FAKE_PODS as f64 / progress.seconds());
    Ok(vec![
        ("master: start to ready".into(), start),
        (
            "master without nodes: memory".into(),
            format!("{:.0} MiB", idle.memory_mib),
        ),
        (
            "master without nodes: CPU, of one core".into(),
            format!("{:.2} %", idle.cpu_percent),
        ),
        ("master without nodes: disk writes per day".into(), written),
        ("master: pods started per second on fake nodes".into(), rate),
    ])
}
