//! Deterministic simulation of the Raft store: runs the real store on simulated machines, injects
//! faults derived from a seed, and checks its invariants.
//!
//! `sim --seeds 1..1000` runs seeds and prints the seeds that violate an invariant.
//! `sim --seed 17 --trace` replays one and prints all of its events. A seed always gives exactly
//! the same run, which is checked too. [`scenario`] plans the faults, [`faults`] injects them, and
//! the checks are in [`invariants`].

mod clients;
mod cluster;
mod faults;
mod invariants;
mod liveness;
mod run;
mod scenario;
mod trace;
// Simulated clients that watch all changes, as the API server's watch cache does.
mod watchers;

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, bail};
use parking_lot::Mutex;

use run::Report;

const USAGE: &str = "usage: sim [--seeds FIRST..LAST | --seed N] [--trace] [--twice] [--jobs N]";

/// The arguments.
struct Args {
    first: u64,
    last: u64,
    trace: bool,
    /// Whether each seed is run twice and compared.
    twice: bool,
    jobs: usize,
}

impl Args {
    fn parse(mut args: impl Iterator<Item = String>) -> anyhow::Result<Args> {
        let mut parsed = Args {
            first: 1,
            last: 100,
            trace: false,
            twice: false,
            jobs: std::thread::available_parallelism().map_or(1, usize::from),
        };
        while let Some(arg) = args.next() {
            let mut value = || args.next().with_context(|| format!("{arg} needs a value"));
            match arg.as_str() {
                "--seed" => {
                    parsed.first = value()?.parse().context("--seed")?;
                    parsed.last = parsed.first;
                }
                "--seeds" => (parsed.first, parsed.last) = parse_seed_range(&value()?)?,
                "--jobs" => parsed.jobs = value()?.parse().context("--jobs")?,
                "--trace" => parsed.trace = true,
                "--twice" => parsed.twice = true,
                _ => bail!("{arg:?} is not understood\n{USAGE}"),
            }
        }
        Ok(parsed)
    }
}

/// Parses `FIRST..LAST`, or the number of seeds from 1 on.
fn parse_seed_range(text: &str) -> anyhow::Result<(u64, u64)> {
    let (first, last) = text.split_once("..").unwrap_or(("1", text));
    let number = |text: &str| text.trim_start_matches('=').parse().context("--seeds");
    Ok((number(first)?, number(last)?))
}

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse(std::env::args().skip(1))?;
    run::record_panics_as_violations();
    let mut out = std::io::stdout();
    if args.trace {
        trace::log_with_simulated_time();
    }
    let started = Instant::now();
    let next = AtomicU64::new(args.first);
    let violations: Arc<Mutex<BTreeMap<u64, String>>> = Arc::default();
    let totals: Mutex<BTreeMap<&'static str, u64>> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..args.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > args.last {
                        return;
                    }
                    let report = run_seed(seed, &args);
                    let mut totals = totals.lock();
                    for (what, count) in &report.statistics {
                        *totals.entry(what).or_default() += count;
                    }
                    if let Err(violation) = report.verdict {
                        eprintln!("seed {seed}: {violation}");
                        violations.lock().insert(seed, violation);
                    }
                }
            });
        }
    });
    let seconds = started.elapsed().as_secs_f64();
    let count = args.last + 1 - args.first;
    let violations = violations.lock();
    writeln!(
        out,
        "{count} seeds in {seconds:.1} s: {:.1} seeds/s",
        count as f64 / seconds
    )?;
    for (what, count) in &*totals.lock() {
        writeln!(out, "  {count:>10} {what}")?;
    }
    if violations.is_empty() {
        writeln!(out, "no violation")?;
        return Ok(ExitCode::SUCCESS);
    }
    writeln!(out, "{} seeds with a violation:", violations.len())?;
    for (seed, violation) in &*violations {
        writeln!(out, "  {seed}: {violation}")?;
    }
    writeln!(out, "replay one with: sim --seed N --trace")?;
    Ok(ExitCode::FAILURE)
}

/// Runs a seed, and with `--twice` compares a second run.
fn run_seed(seed: u64, args: &Args) -> Report {
    let report = run::run(seed, args.trace);
    if !args.twice {
        return report;
    }
    let again = run::run(seed, false);
    if again.history_hash != report.history_hash {
        return Report {
            verdict: Err("the second run differs".to_owned()),
            ..report
        };
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These seeds cover each kind of fault several times.
    const FIXED_SEEDS: std::ops::RangeInclusive<u64> = 1..=8;
    /// Seeds that have found bugs, for example a deposed leader that sets its whole store aside.
    const REGRESSION_SEEDS: [u64; 6] = [59, 981, 1950, 1987, 3330, 5662];
    /// Seeds that are run twice and compared.
    const REPEATED_SEEDS: std::ops::RangeInclusive<u64> = 1..=2;

    #[test]
    fn fixed_seeds_have_no_violation_and_are_deterministic() {
        run::record_panics_as_violations();
        let seeds = Mutex::new(FIXED_SEEDS.chain(REGRESSION_SEEDS));
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    loop {
                        let Some(seed) = seeds.lock().next() else {
                            return;
                        };
                        let report = run::run(seed, false);
                        assert_eq!(report.verdict, Ok(()), "seed {seed}");
                        if REPEATED_SEEDS.contains(&seed) {
                            let again = run::run(seed, false);
                            assert_eq!(
                                again.history_hash, report.history_hash,
                                "seed {seed} replays"
                            );
                        }
                    }
                });
            }
        });
    }

    #[test]
    fn seeds_are_a_range_or_a_count() {
        assert_eq!(parse_seed_range("5..9").unwrap(), (5, 9));
        assert_eq!(parse_seed_range("5..=9").unwrap(), (5, 9));
        assert_eq!(parse_seed_range("100").unwrap(), (1, 100));
        assert!(parse_seed_range("many").is_err());
    }
}
