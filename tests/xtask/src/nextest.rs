//! Lists and runs tests with nextest. The profiles are in `.config/nextest.toml`. A test is named
//! `BINARY NAME`, as nextest prints it.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use xtask::process::{Run, command};

use crate::tools::tool;

const UNIT_TESTS: &str = "not kind(test) or package(kontiki)";

/// The arguments that select the tests that need neither a cluster, a virtual machine nor the node
/// image: those of the named packages, or else of the workspace.
pub(crate) fn unit_tests<'a>(packages: &[&'a str]) -> Vec<&'a str> {
    let mut arguments = vec!["--tests", "-E", UNIT_TESTS];
    arguments.extend(packages.iter().flat_map(|name| ["--package", name]));
    if packages.is_empty() {
        arguments.push("--workspace");
    }
    arguments
}

/// `make unit`: runs the unit tests whose names contain `only`.
pub(crate) fn run_unit_tests(only: &str, packages: &[&str]) -> Result<()> {
    let mut profile = "default";
    if !is_root()? {
        println!("LEFT OUT: the tests that need root");
        profile = "unprivileged";
    }
    runner(profile)?
        .args(unit_tests(packages))
        .args(only.split_terminator(','))
        .run()
}

pub(crate) fn is_root() -> Result<bool> {
    Ok(command("id", "-u").read()? == "0")
}

/// Builds the tests of the workspace, and lists those of a profile.
pub(crate) fn list(profile: &str) -> Result<BTreeSet<String>> {
    let list = "nextest list --locked --workspace --tests --color never --message-format oneline";
    let list = tool("cargo-nextest", list)?
        .args(profile_arguments(profile))
        .stderr(Stdio::inherit())
        .read()?;
    Ok(list.lines().map(str::to_owned).collect())
}

/// Plain `cargo test` ignores the tests that need root or programs that `make` installs.
fn profile_arguments(profile: &str) -> [&str; 4] {
    let is_root = profile != "unprivileged";
    let ignored = if is_root { "all" } else { "default" };
    ["--profile", profile, "--run-ignored", ignored]
}

fn runner(profile: &str) -> Result<Command> {
    // One test more than there are CPUs, as many wait for a disk or a timeout. Most tests take two
    // threads.
    let threads = 2 * (std::thread::available_parallelism()?.get() + 1);
    let mut nextest = tool("cargo-nextest", "nextest run --locked --no-fail-fast")?;
    nextest.args(profile_arguments(profile));
    nextest.args(["--test-threads", &threads.to_string()]);
    Ok(nextest)
}

/// Runs tests, with another `kontiki` binary if one is given, and prints the slowest. `record` gets
/// each test as it ends, and whether it has passed.
pub(crate) fn run_each(
    tests: &[&String],
    binary: Option<PathBuf>,
    mut record: impl FnMut(&str, bool) -> Result<()>,
) -> Result<()> {
    let mut child = runner("all")?
        .args("--workspace --tests --color never --status-level pass -- --exact".split(' '))
        .args(tests.iter().filter_map(|test| test.split(' ').nth(1)))
        .envs(binary.map(|path| ("KONTIKI_BIN", path)))
        .stderr(Stdio::piped())
        .spawn()?;
    let mut durations = Vec::new();
    let mut pending = BTreeSet::from_iter(tests.iter().map(|test| test.as_str()));
    for line in BufReader::new(child.stderr.take().context("it is piped")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        eprintln!("{line}");
        if let Some((has_passed, seconds, test)) = parse_status(&line)
            && pending.remove(test)
        {
            record(test, has_passed)?;
            durations.push((seconds, test.to_owned()));
        }
    }
    durations.sort_by(|a, b| b.0.total_cmp(&a.0));
    println!("the slowest, in seconds:");
    for (seconds, test) in durations.iter().take(10) {
        println!("{seconds:6.0} {test}");
    }
    let status = child.wait()?;
    ensure!(status.success(), "nextest: {status}");
    Ok(())
}

/// Reads `PASS [ 1.5s] (1/9) BINARY NAME`: whether the test has passed, its seconds and its name.
/// A test that still runs or was interrupted has no result.
fn parse_status(line: &str) -> Option<(bool, f64, &str)> {
    let (status, rest) = line.trim().split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let test = rest.split_once(") ").map_or(rest, |(_, test)| test);
    let has_passed = match status {
        "PASS" | "LEAK" => true,
        "SIGINT" | "SIGTERM" | "SIGHUP" => return None,
        _ => false,
    };
    Some((has_passed, seconds.trim().parse().ok()?, test))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_that_have_ended_by_themselves_have_a_result() {
        for (line, expected) in [
            ("   PASS [   1.500s] ( 1/20) dns a::b", Some(true)),
            ("   FAIL [   1.500s] ( 1/20) dns a::b", Some(false)),
            ("TIMEOUT [   1.500s] dns a::b", Some(false)),
            ("   SLOW [>  1.500s] (─────) dns a::b", None),
            (" SIGINT [   1.500s] ( 1/20) dns a::b", None),
        ] {
            assert_eq!(
                parse_status(line),
                expected.map(|passed| (passed, 1.5, "dns a::b")),
                "{line}"
            );
        }
    }
}
