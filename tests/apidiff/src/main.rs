//! The program behind `make apidiff`: compares the answers of Kontiki and of upstream's
//! `kube-apiserver` to generated requests.

#![allow(clippy::print_stdout, reason = "the program's output")]

use std::process::ExitCode;

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use kontiki_apidiff::{DiffPlan, run};
use kontiki_json::Value;
use kontiki_tests::process;

const USAGE: &str = "apidiff --kontiki PATH --reference PATH/TO/kube-apiserver [--seed N] [--objects N] [--requests N] [--schemas N] [--expressions N] [--cases FILE] [--only KIND-GROUP-OR-NAMESPACE,…]";

/// Reads a stream of JSON objects. Those without a `kind` are patches for the preceding one.
fn read_cases(path: &str) -> Result<Vec<(Value, Vec<Value>)>> {
    let mut cases: Vec<(Value, Vec<Value>)> = Vec::new();
    for value in serde_json::Deserializer::from_slice(&std::fs::read(path)?).into_iter() {
        let value: Value = value?;
        match cases.last_mut() {
            Some((_, patches)) if value["kind"].is_null() => patches.push(value),
            _ => cases.push((value, Vec::new())),
        }
    }
    Ok(cases)
}

fn plan() -> Result<DiffPlan> {
    let mut kontiki = None;
    let mut reference = None;
    let mut seed = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    let mut objects = 10_000;
    let mut requests = None;
    let (mut schemas, mut expressions) = (0, 0);
    let (mut cases, mut only) = (Vec::new(), Vec::new());
    let mut args = std::env::args().skip(1);
    while let Some(flag) = args.next() {
        ensure!(flag != "--help", "{USAGE}");
        let value = args
            .next()
            .with_context(|| format!("{flag} takes a value\n{USAGE}"))?;
        let no_number = || format!("{flag} takes a number");
        match flag.as_str() {
            "--kontiki" => kontiki = Some(value.into()),
            "--reference" => reference = Some(value.into()),
            "--seed" => seed = value.parse().with_context(no_number)?,
            "--objects" => objects = value.parse().with_context(no_number)?,
            "--requests" => requests = Some(value.parse().with_context(no_number)?),
            "--schemas" => schemas = value.parse().with_context(no_number)?,
            "--expressions" => expressions = value.parse().with_context(no_number)?,
            "--cases" => {
                cases = read_cases(&value).with_context(|| format!("cannot read {value}"))?;
            }
            "--only" => only = value.split(',').map(str::to_owned).collect(),
            _ => bail!("{flag} is not an option\n{USAGE}"),
        }
    }
    let kontiki: PathBuf = kontiki.context(USAGE)?;
    let reference: PathBuf = reference
        .context("the reference is missing: make apidiff REFERENCE=PATH/TO/kube-apiserver")?;
    let version = process::run(&reference.to_string_lossy(), &["--version"])?;
    Ok(DiffPlan {
        kontiki: process::program_serving(&kontiki, process::served_version(&version)?)?,
        reference,
        seed,
        objects,
        requests: requests.unwrap_or(objects / 5),
        schemas,
        expressions,
        cases,
        only,
    })
}

fn main() -> Result<ExitCode> {
    let unexplained = run(&plan()?, &mut |line| println!("{line}"))?;
    Ok(ExitCode::from(u8::from(unexplained > 0)))
}
