//! The program behind `make faults`: injects faults into a lab (a local cluster of `kontiki lab`)
//! while clients use it, and checks their history. With `--lifecycle` it draws the operations of an
//! administrator too.

#![allow(clippy::print_stdout, reason = "the program's output")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_tests::faults::{Fault, FaultPlan, run};
use kontiki_tests::lifecycle_faults::{self, LifecyclePlan, Operation};

const USAGE: &str =
    "faults [--lifecycle] [--minutes N] [--masters N] [--seed N] [--only NAME,…] [--keep PATH]";

struct Args {
    plan: FaultPlan,
    is_lifecycle: bool,
    /// The names of faults or operations, with commas.
    only: Option<String>,
    /// Where the history or the logs are written, if there is a violation.
    keep: Option<PathBuf>,
}

fn args() -> Result<Args> {
    let seed = std::time::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_secs();
    let mut a = Args {
        plan: FaultPlan {
            masters: 3,
            duration: Duration::from_secs(60),
            seed,
            faults: Fault::ALL.to_vec(),
            steps: Vec::new(),
        },
        is_lifecycle: false,
        only: None,
        keep: None,
    };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        if flag == "--lifecycle" {
            a.is_lifecycle = true;
            continue;
        }
        let value = args
            .next()
            .with_context(|| format!("{flag} takes a value\n{USAGE}"))?;
        match flag.as_str() {
            "--minutes" => a.plan.duration = Duration::from_secs_f64(value.parse::<f64>()? * 60.0),
            "--masters" => a.plan.masters = value.parse()?,
            "--seed" => a.plan.seed = value.parse()?,
            "--only" => a.only = Some(value),
            "--keep" => a.keep = Some(value.into()),
            _ => bail!("{flag} is not an option\n{USAGE}"),
        }
    }
    Ok(a)
}

fn main() -> Result<ExitCode> {
    let mut a = args()?;
    if a.is_lifecycle {
        let operations: Vec<Operation> = match &a.only {
            Some(names) => names
                .split(',')
                .map(Operation::from_name)
                .collect::<Result<_>>()?,
            None => Operation::ALL.to_vec(),
        };
        let default_dir = PathBuf::from(format!("target/faults-{}", a.plan.seed));
        lifecycle_faults::run(&LifecyclePlan {
            masters: a.plan.masters,
            duration: a.plan.duration,
            seed: a.plan.seed,
            operations,
            logs_dir: a.keep.unwrap_or(default_dir),
        })?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(names) = &a.only {
        a.plan.faults = names
            .split(',')
            .map(Fault::from_name)
            .collect::<Result<_>>()?;
    }
    let report = run(&a.plan, &mut |line| println!("{line}"))?;
    println!("\nseed           {}\n{}", a.plan.seed, report.summary());
    if report.violations.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let path = a.keep.unwrap_or_else(|| "faults-history.json".into());
    std::fs::write(&path, serde_json::to_vec(&report.history)?)?;
    println!("the history is in {}", path.display());
    Ok(ExitCode::FAILURE)
}
