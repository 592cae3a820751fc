//! `make fuzz`: builds the targets of `tests/fuzz` with `cargo fuzz`, and runs each for some
//! minutes.

use std::fs::{self, File};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::thread::{self, ScopedJoinHandle};

use anyhow::{Context, Result, ensure};
use xtask::process::{Run, command};
use xtask::{cache_dir, repository};

use crate::tools::tool;

/// Sanitizers need a nightly compiler, and find little in code without `unsafe`.
const BUILD_ARGUMENTS: &str = "fuzz build --fuzz-dir . --sanitizer none --no-cfg-fuzzing \
                               --codegen-units 256 --features libfuzzer";
/// An input that takes more seconds or memory is a finding. Inputs grow slowly, as short ones run
/// faster.
const LIMITS: &str = "-timeout=30 -rss_limit_mb=1024 -max_len=8192 -len_control=20";

/// Runs the targets in the comma-separated list `only`, or all, one on each processor.
pub(crate) fn run(minutes: &str, only: &str) -> Result<()> {
    let minutes = minutes.parse::<NonZero<u16>>();
    let minutes = minutes.context("MINUTES must be a whole number above 0")?;
    let targets = select_targets(only)?;
    let program = &build()?;
    let mut findings = Vec::new();
    for batch in targets.chunks(thread::available_parallelism()?.get()) {
        println!("fuzzing for {minutes} min: {}", batch.join(", "));
        let results = thread::scope(|scope| {
            let start = |target| scope.spawn(move || fuzz(program, target, minutes.get()));
            let threads: Vec<_> = batch.iter().map(String::as_str).map(start).collect();
            let results = threads.into_iter().map(ScopedJoinHandle::join);
            results.collect::<Vec<_>>()
        });
        for (target, result) in batch.iter().zip(results) {
            if !result.expect("the thread only waits for a program")? {
                findings.push(target.as_str());
            }
        }
    }
    ensure!(findings.is_empty(), "findings in: {}", findings.join(", "));
    Ok(())
}

fn crate_dir() -> PathBuf {
    repository().join("tests/fuzz")
}

fn select_targets(only: &str) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(crate_dir().join("corpus"))? {
        all.push(entry?.file_name().to_string_lossy().into_owned());
    }
    all.sort();
    if only.is_empty() {
        return Ok(all);
    }
    let selected: Vec<String> = only.split(',').map(str::to_owned).collect();
    for name in &selected {
        ensure!(
            all.contains(name),
            "{name:?} is no fuzz target; there are: {}",
            all.join(", ")
        );
    }
    Ok(selected)
}

/// Returns the path of the instrumented program.
fn build() -> Result<PathBuf> {
    let host = command("rustc", "--print host-tuple").read()?;
    let target_dir = cache_dir("fuzz/target")?;
    tool("cargo-fuzz", BUILD_ARGUMENTS)?
        .args(["--target", &host, "--target-dir"])
        .arg(&target_dir)
        .env("RUSTFLAGS", "-Cdebuginfo=0")
        .current_dir(crate_dir())
        .run()?;
    Ok(target_dir.join(host).join("release/fuzz"))
}

/// Runs a target and prints its result. Returns whether it found nothing.
fn fuzz(program: &Path, target: &str, minutes: u16) -> Result<bool> {
    let findings = cache_dir("fuzz/findings")?;
    let log_path = cache_dir("fuzz/logs")?.join(target);
    let mut fuzzer = command(program, LIMITS);
    fuzzer
        .env("KONTIKI_FUZZ_TARGET", target)
        .arg(format!("-max_total_time={}", u32::from(minutes) * 60))
        .arg(format!("-artifact_prefix={}/{target}-", findings.display()))
        // New inputs are written to the first directory.
        .arg(cache_dir(&format!("fuzz/corpus/{target}"))?)
        .arg(crate_dir().join("corpus").join(target))
        .stderr(File::create(&log_path)?);
    let dictionary = crate_dir().join("dictionaries").join(target);
    if dictionary.exists() {
        fuzzer.arg(format!("-dict={}", dictionary.display()));
    }
    let is_clean = fuzzer.status().context("cannot run the fuzzer")?.success();
    let log = String::from_utf8_lossy(&fs::read(&log_path)?).into_owned();
    // Lines of progress look like `#4096 DONE cov: 310 ft: 1204 …`.
    let is_progress = |line: &&str| line.starts_with('#') && line.contains(" cov: ");
    let progress = log.lines().rfind(is_progress).unwrap_or_default();
    let mut report = format!("{target}: {progress}");
    if !is_clean {
        let ending = log.rsplit_once(progress).filter(|_| !progress.is_empty());
        report += ending.map_or(&log[..], |(_, ending)| ending);
        if let Some((_, rest)) = log.rsplit_once("Test unit written to ") {
            let (program, input) = (program.display(), rest.lines().next().unwrap_or_default());
            report += &format!(
                "Replay it:  KONTIKI_FUZZ_TARGET={target} {program} {input}\n\
                 Once it is fixed, copy it to tests/fuzz/corpus/{target}/ and name it after the bug."
            );
        }
    }
    println!("{report}");
    Ok(is_clean)
}
