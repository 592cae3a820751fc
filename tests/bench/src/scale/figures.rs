//! Measures idle processes, and prints figures as a table.

use std::time::{Duration, Instant};

use anyhow::Result;
use kontiki_tests::process;

use super::{Print, pause};

const MIB: f64 = 1024.0 * 1024.0;

/// The title of a row, and its figure.
pub(super) type Row = (String, String);

/// Prints Markdown, with a column for each name.
pub(super) fn print_table(names: &[&str], columns: &[Vec<Row>], print: Print<'_>) {
    print(&format!("\n| | {} |", names.join(" | ")));
    print(&format!("|---|{}", "---|".repeat(names.len())));
    for (index, (title, _)) in columns[0].iter().enumerate() {
        let figures = Vec::from_iter(columns.iter().map(|rows| rows[index].1.as_str()));
        print(&format!("| {title} | {} |", figures.join(" | ")));
    }
}

/// What some processes use at rest.
#[derive(Clone, Copy, Default)]
pub(super) struct IdleUse {
    /// The proportional set size.
    pub(super) memory_mib: f64,
    /// Of one core, with that of the programs that they run.
    pub(super) cpu_percent: f64,
    pub(super) written_mib_per_day: f64,
}

/// Measures groups of processes at the same time.
pub(super) fn measure_idle<const N: usize>(
    groups: [&[u32]; N],
    time: Duration,
) -> Result<[IdleUse; N]> {
    let counters = |pid: u32| {
        let cpu = process::cpu_time(pid)? + process::children_cpu_time(pid)?;
        anyhow::Ok((cpu.as_secs_f64(), process::written_bytes(pid)? as f64))
    };
    let before = groups.concat().into_iter().map(counters);
    let mut before = before.collect::<Result<Vec<_>>>()?.into_iter();
    let started = Instant::now();
    pause(time);
    let (seconds, mut uses) = (started.elapsed().as_secs_f64(), [IdleUse::default(); N]);
    for (pids, used) in groups.into_iter().zip(&mut uses) {
        for (&pid, (cpu_before, written_before)) in pids.iter().zip(&mut before) {
            let (cpu, written) = counters(pid)?;
            used.memory_mib += process::pss_kib(pid)? as f64 / 1024.0;
            used.cpu_percent += 100.0 * (cpu - cpu_before) / seconds;
            used.written_mib_per_day += (written - written_before) / MIB * 86_400.0 / seconds;
        }
    }
    Ok(uses)
}
