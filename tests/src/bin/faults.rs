//! The program behind `make faults`: injects faults into a lab (a local cluster of `kontiki lab`)
//! while clients use it, and checks their history.

#![allow(clippy::print_stdout, reason = "the program's output")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_tests::faults::{Fault, FaultPlan, run};
use kontiki_tests::lifecycle::Step;

const USAGE: &str =
    "faults [--lifecycle] [--minutes N] [--masters N] [--seed N] [--only FAULT,…] [--keep FILE]";

struct Args {
    plan: FaultPlan,
    /// Where the history is written, if there is a violation.
    history_path: PathBuf,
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
        history_path: PathBuf::from("faults-history.json"),
    };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        if flag == "--lifecycle" {
            (a.plan.steps, a.plan.faults) = (Step::ALL.into(), Fault::KILLS.into());
            continue;
        }
        let value = args
            .next()
            .with_context(|| format!("{flag} takes a value\n{USAGE}"))?;
        match flag.as_str() {
            "--minutes" => a.plan.duration = Duration::from_secs_f64(value.parse::<f64>()? * 60.0),
            "--masters" => a.plan.masters = value.parse()?,
            "--seed" => a.plan.seed = value.parse()?,
            "--only" => {
                a.plan.faults = value
                    .split(',')
                    .map(Fault::from_name)
                    .collect::<Result<_>>()?;
            }
            "--keep" => a.history_path = value.into(),
            _ => bail!("{flag} is not an option\n{USAGE}"),
        }
    }
    Ok(a)
}

fn main() -> Result<ExitCode> {
    let a = args()?;
    let report = run(&a.plan, &mut |line| println!("{line}"))?;
    println!("\nseed           {}\n{}", a.plan.seed, report.summary());
    if report.violations.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    std::fs::write(&a.history_path, serde_json::to_vec(&report.history)?)?;
    println!("the history is in {}", a.history_path.display());
    Ok(ExitCode::FAILURE)
}
