//! Runs the tests with nextest, and reports the slowest ones and those that were left out.

use std::fs;

use anyhow::Result;
use xtask::process::{Run, find_program};

use crate::tools::tool;

const UNIT_TESTS: &str =
    "not (package(kontiki-tests) or package(kontiki-vm) or binary_id(kontiki-image::*))";
const LONG_TESTS: &str = "test(/(^|::)long::/)";

/// The arguments that select the tests that need neither a cluster, a virtual machine nor the node
/// image: those of the named packages, or else of the workspace.
pub(crate) fn unit_tests<'a>(packages: &[&'a str]) -> Vec<&'a str> {
    let mut arguments = vec!["-E", UNIT_TESTS];
    arguments.extend(packages.iter().flat_map(|name| ["--package", name]));
    if packages.is_empty() {
        arguments.push("--workspace");
    }
    arguments
}

/// Runs all tests but the long ones, and lists those.
pub(crate) fn run_default() -> Result<()> {
    run("default", &["--workspace"])?;
    println!("LEFT OUT, as they take long; make test-all runs them too:");
    let list = "nextest list --locked --workspace --profile all --cargo-quiet";
    tool("cargo-nextest", list)?
        .args(["--message-format", "oneline", "-E", LONG_TESTS])
        .run()
}

/// Runs the selected tests of a profile in `.config/nextest.toml`.
pub(crate) fn run(profile: &str, selection: &[&str]) -> Result<()> {
    // The report is in the clone, wherever cargo builds. An old one must not pass for this run's.
    let report = format!("target/nextest/{profile}/tests.xml");
    fs::remove_file(&report).ok();
    // One more than there are processors, as many tests wait for a disk or a time-out.
    let threads = std::thread::available_parallelism()?.get() + 1;
    let mut nextest = tool("cargo-nextest", "nextest run --locked --no-fail-fast")?;
    // Debian has no terraform. A second filter would add tests to those of the first.
    if find_program("micromamba").is_none() && !selection.contains(&"-E") {
        println!("LEFT OUT, as micromamba is not installed: the tests that run terraform");
        nextest.args(["-E", "not binary_id(kontiki-vm::terraform)"]);
    }
    let result = nextest
        .args(["--profile", profile, "--test-threads", &threads.to_string()])
        .args(selection)
        .run();
    if let Ok(report) = fs::read_to_string(report) {
        println!("the ten slowest, in seconds:");
        for (seconds, binary, name) in slowest_first(&report).iter().take(10) {
            println!("{seconds:.3} {binary} {name}");
        }
    }
    result
}

/// The seconds, the binary and the name of each test in a JUnit report.
fn slowest_first(report: &str) -> Vec<(f64, &str, &str)> {
    let cases = report.split("<testcase").skip(1).filter_map(|case| {
        let attribute = |name| case.split_once(name)?.1.split('"').next();
        let seconds = attribute(" time=\"")?.parse().ok()?;
        Some((seconds, attribute(" classname=\"")?, attribute(" name=\"")?))
    });
    let mut cases: Vec<(f64, _, _)> = cases.collect();
    cases.sort_by(|a, b| b.0.total_cmp(&a.0));
    cases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_sorted_by_their_time() {
        let report = r#"<testsuite name="dns" time="99">
            <testcase name="a" classname="dns" timestamp="2026" time="9.5"/>
            <testcase name="b" classname="dns::zone" timestamp="2026" time="10.25"></testcase>"#;
        let expected = [(10.25, "dns::zone", "b"), (9.5, "dns", "a")];
        assert_eq!(slowest_first(report), expected);
    }
}
