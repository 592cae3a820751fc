//! Runs the conformance suite of the Gateway API against a lab, in one process. The suite takes the
//! features to test from the status of the GatewayClass.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::document::{replace_section, run_conditions};
use super::{GRACE_PERIOD, KUBECONFIG, Options, run_with_timeout, start_lab};

/// Each Gateway of the suite needs an address, and most of its tests run at the same time.
const POOL: &str = "192.0.2.128/26";
/// An address of the pool that no other Gateway gets, and one outside of it.
const USABLE_ADDRESS: &str = "192.0.2.190";
const UNUSABLE_ADDRESS: &str = "198.51.100.1";
const PROFILES: &str = "GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP";
const PROJECT_URL: &str = "https://kontiki.dev";
/// The name of the suite's report, in the directory of the logs and beside the page.
pub const REPORT: &str = "gateway-api-report.yaml";

/// The results of a run.
#[derive(Debug)]
pub struct GatewayResults {
    /// `PASS`, `SKIP` or `FAIL`, by the name of the test. Those of service meshes are left out.
    tests: BTreeMap<String, String>,
    conditions: String,
    /// The suite's own report.
    pub report: PathBuf,
}

/// Parses the lines `--- PASS: TestConformance/NAME (1.2s)` of Go's verbose output.
fn parse(output: &str) -> BTreeMap<String, String> {
    let result = |line: &str| {
        let (verdict, rest) = line
            .trim()
            .strip_prefix("--- ")?
            .split_once(": TestConformance/")?;
        let name = rest.split(' ').next()?;
        let is_test = !name.contains('/') && !name.starts_with("Mesh");
        is_test.then(|| (name.to_owned(), verdict.to_owned()))
    };
    output.lines().filter_map(result).collect()
}

/// Runs the suite on a new lab.
///
/// # Errors
/// The test binary, the lab or the images cannot be used. A failed test is not an error.
pub fn run(options: &Options) -> Result<GatewayResults> {
    ensure!(
        options.skip.is_none() && !options.resume,
        "the set gateway runs in one process, and takes neither --skip nor --resume"
    );
    let begun = Instant::now();
    let (lab, _registries) = start_lab(options, Some(POOL))?;
    let (path, report) = (
        options.log_dir.join("gateway.log"),
        options.log_dir.join(REPORT),
    );
    let log = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    File::create(&report)?;
    let only = options.only.as_ref().map_or("", |only| only.as_str());
    let mut command = lab.exec_command("master-1");
    command
        .args(["env", &format!("KUBECONFIG={KUBECONFIG}")])
        .arg(&options.e2e_binary)
        .arg("--test.v")
        .args(
            [
                ("test.run", format!("^TestConformance$/{only}").as_str()),
                ("test.parallel", &options.jobs.to_string()),
                (
                    "test.timeout",
                    &format!("{}s", options.spec_timeout.as_secs()),
                ),
                ("gateway-class", "kontiki"),
                ("conformance-profiles", PROFILES),
                ("usable-address", USABLE_ADDRESS),
                ("unusable-address", UNUSABLE_ADDRESS),
                ("report-output", &report.to_string_lossy()),
                ("organization", "Kontiki"),
                ("project", "kontiki"),
                ("version", concat!("v", env!("CARGO_PKG_VERSION"))),
                ("url", PROJECT_URL),
                ("contact", PROJECT_URL),
            ]
            .map(|(flag, value)| format!("--{flag}={value}")),
        )
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    run_with_timeout(command, options.spec_timeout + GRACE_PERIOD)?;
    let tests = parse(&String::from_utf8_lossy(&std::fs::read(&path)?));
    ensure!(
        !tests.is_empty(),
        "the suite has no results; see {}",
        path.display()
    );
    let cores = std::thread::available_parallelism()?.get();
    let minutes = begun.elapsed().as_secs().div_ceil(60);
    let conditions = format!(
        "one run of {minutes} min {}",
        run_conditions(options.masters, cores)
    );
    Ok(GatewayResults {
        tests,
        conditions,
        report,
    })
}

impl GatewayResults {
    /// The names of the tests with this verdict: `PASS`, `SKIP` or `FAIL`.
    pub fn named(&self, verdict: &str) -> Vec<&str> {
        let found = self.tests.iter().filter(|(_, own)| *own == verdict);
        found.map(|(name, _)| name.as_str()).collect()
    }

    /// The totals, and the tests that have not passed, as Markdown.
    pub fn summary(&self) -> String {
        let (passed, all) = (self.named("PASS").len(), self.tests.len());
        let mut lines = vec![format!(
            "{passed} of {all} tests pass, in {}.",
            self.conditions
        )];
        for (verdict, what) in [("FAIL", "Failed"), ("SKIP", "Skipped by the suite")] {
            let names = self.named(verdict);
            lines.extend((!names.is_empty()).then(|| format!("{what}: {}.", names.join(", "))));
        }
        lines.join("\n\n")
    }

    /// Replaces the section of this set in a Markdown page.
    ///
    /// # Errors
    /// The page lacks the comments that mark the section.
    pub fn update_page(&self, page: &str) -> Result<String> {
        replace_section(page, "<!-- gateway -->", &format!("\n{}\n", self.summary()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tests_of_gateways_are_counted() {
        let output = "=== RUN   TestConformance/A
--- FAIL: TestConformance (9.00s)
    --- PASS: TestConformance/A (1.00s)
        --- PASS: TestConformance/A/0_request (0.10s)
    --- SKIP: TestConformance/MeshBasic (0.00s)
    --- FAIL: TestConformance/B (2.00s)";
        let expected = [("A", "PASS"), ("B", "FAIL")].map(|(n, v)| (n.to_owned(), v.to_owned()));
        assert_eq!(parse(output), expected.into());
    }
}
