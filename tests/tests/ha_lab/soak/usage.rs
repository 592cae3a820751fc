//! Reads what Kontiki uses on each machine, and judges whether that has levelled off.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::fs;

use anyhow::{Context, Result, ensure};
use kontiki_tests::lab::TestLab;
use kontiki_tests::process;

/// The names, and the growth that counts as noise beside a tenth.
const FIGURES: [(&str, u64); 4] = [
    ("MiB of memory", 8),
    ("descriptors", 8),
    ("threads", 4),
    ("MiB of disk", 64),
];

struct Usage {
    pid: u32,
    figures: [u64; FIGURES.len()],
}

/// By the name of the machine.
pub(super) struct Sample(BTreeMap<String, Usage>);

impl Usage {
    fn read(lab: &TestLab, node: &str) -> Result<Usage> {
        let init = lab.lab().init_pid_on_host(node)?;
        let is_node = |parent, command: &str| {
            let subcommand = command.split(' ').nth(1).unwrap_or_default();
            parent == init && matches!(subcommand, "server" | "join" | "agent")
        };
        let pid = process::find(is_node).with_context(|| format!("{node} has no process"))?;
        let count = |dir| anyhow::Ok(fs::read_dir(format!("/proc/{pid}/{dir}"))?.count() as u64);
        let disk = rustix::fs::statvfs(format!("/proc/{pid}/root/var/lib/kontiki"))?;
        let figures = [
            process::anonymous_kib(pid)? >> 10,
            count("fd")?,
            count("task")?,
            ((disk.f_blocks - disk.f_bfree) * disk.f_frsize) >> 20,
        ];
        Ok(Usage { pid, figures })
    }
}

impl Sample {
    pub(super) fn read(lab: &TestLab) -> Result<Sample> {
        let nodes = lab.lab().status()?.nodes.into_iter();
        let all = nodes.map(|node| Ok((node.name.clone(), Usage::read(lab, &node.name)?)));
        all.collect::<Result<_>>().map(Sample)
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(node, usage)| {
            let named = usage.figures.iter().zip(FIGURES);
            let named = Vec::from_iter(named.map(|(n, (name, _))| format!("{n} {name}")));
            writeln!(f, "  {node}: {}", named.join(", "))
        })
    }
}

/// A table of the medians of each third of the run, and what has grown from the second third to
/// the last, or has restarted although it is not among `restarted`. Peaks follow the host's load.
pub(super) fn judge(samples: &[Sample], restarted: &[&str]) -> Result<(String, Vec<String>)> {
    let third = samples.len() / 3;
    ensure!(third > 0, "the run has fewer than three rounds");
    let (earlier, last) = samples.split_at(samples.len() - third);
    let (first, second) = earlier.split_at(earlier.len() - third);
    let (mut table, mut faults) = (String::from("the medians of each third:\n"), Vec::new());
    for (node, usage) in &samples[0].0 {
        if !restarted.contains(&&**node) && samples.iter().any(|s| s.0[node].pid != usage.pid) {
            faults.push(format!("{node} has restarted"));
        }
        for (index, (name, noise)) in FIGURES.into_iter().enumerate() {
            let figure = |sample: &Sample| sample.0[node].figures[index];
            let [first, second, last] = [first, second, last].map(|part| {
                let mut all = Vec::from_iter(part.iter().map(figure));
                all.sort_unstable();
                all[all.len() / 2]
            });
            writeln!(table, "  {node}: {first}, {second}, {last} {name}")?;
            if last > second + second / 10 + noise {
                faults.push(format!("{node} has grown from {second} to {last} {name}"));
            }
        }
    }
    Ok((table, faults))
}
