//! The program behind `make fuzz ONLY=cost`: searches for the requests that cost a master most.

#![allow(clippy::print_stdout, reason = "the program's output")]

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use kontiki_apidiff::cost::{CostPlan, run};

const USAGE: &str =
    "costfuzz --kontiki PATH [--minutes N] [--seed N] [--findings DIR] [--replay FILE|DIR]";

fn main() -> Result<ExitCode> {
    let mut plan = CostPlan {
        seed: UNIX_EPOCH.elapsed()?.as_secs(),
        duration: Duration::from_secs(60),
        findings: std::env::temp_dir().join("kontiki-cost"),
        ..CostPlan::default()
    };
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        let value = args.next().context(USAGE)?;
        let number = value
            .parse::<u64>()
            .with_context(|| format!("{flag} takes a number"));
        match flag.as_str() {
            "--kontiki" => plan.kontiki = value.into(),
            "--minutes" => plan.duration = Duration::from_secs(60 * number?),
            "--seed" => plan.seed = number?,
            "--findings" => plan.findings = value.into(),
            "--replay" => plan.replay = Some(value.into()),
            _ => bail!("{flag} is not an option\n{USAGE}"),
        }
    }
    ensure!(plan.kontiki.is_file(), "{USAGE}");
    let is_within_aims = run(&plan, &mut |line| println!("{line}"))?;
    Ok(ExitCode::from(u8::from(!is_within_aims)))
}
