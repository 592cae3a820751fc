//! The two gates. `make test` runs the parts `doc`, `podprograms` and `host`, and `make test-all`
//! all parts. Each ends with what has passed, failed and not run on the current sources, also in
//! earlier runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xtask::process::{Run, command, find_program};

use crate::nextest;

const PARTS: [&str; 15] = [
    "doc",
    "podprograms",
    "host",
    "pages",
    "dashboard",
    "kernel",
    "lifecycle",
    "volumes",
    "takeover",
    "soak",
    "image",
    "arm64",
    "container",
    "package",
    "terraform",
];
/// All doctests count as one test.
const DOCTESTS: &str = "workspace doctests";
/// So do those of the second workspace.
const POD_PROGRAMS: &str = "workspace podprograms";
const NEEDS_MICROMAMBA: &str = "kontiki-vm::vm terraform::";

/// The tests of each part, as `BINARY NAME`.
type Tests = BTreeMap<&'static str, BTreeSet<String>>;

/// `make test`
pub(crate) fn test() -> Result<()> {
    let tests = list()?;
    let mut selected = tests.clone();
    selected.retain(|part, _| matches!(*part, "doc" | "podprograms" | "host"));
    let host = selected.entry("host").or_default();
    let mut left_out =
        vec!["upgrades and further virtual machines; make test-all runs them".to_owned()];
    if !nextest::is_root()? {
        let unprivileged = nextest::list("unprivileged")?;
        let others = count_by_binary(host.difference(&unprivileged));
        left_out.push(format!("the tests that need root: {others}"));
        *host = unprivileged;
    } else if find_program("micromamba").is_none() {
        left_out.push("the terraform modules, as micromamba is not installed".to_owned());
        host.retain(|test| !test.starts_with(NEEDS_MICROMAMBA));
    }
    let result = run(&tests, &selected, false);
    for tests in left_out {
        println!("LEFT OUT: {tests}");
    }
    result
}

/// `make test-all`. `only` has names of parts, separated by commas, or is empty for all. With
/// `resume`, tests that have a result on these sources keep it, also a failure.
pub(crate) fn test_all(only: &str, resume: bool) -> Result<()> {
    let only = Vec::from_iter(only.split_terminator(','));
    for part in &only {
        ensure!(
            PARTS.contains(part),
            "there is no part {part}; ONLY takes {}",
            PARTS.join(",")
        );
    }
    let tests = list()?;
    let mut selected = tests.clone();
    selected.retain(|part, _| only.is_empty() || only.contains(part));
    run(&tests, &selected, resume)
}

fn list() -> Result<Tests> {
    let host = nextest::list("default")?;
    let mut tests = Tests::from([
        ("doc", [DOCTESTS.to_owned()].into()),
        ("podprograms", [POD_PROGRAMS.to_owned()].into()),
    ]);
    for test in nextest::list("all")?.difference(&host) {
        tests.entry(part_of(test)).or_default().insert(test.clone());
    }
    tests.insert("host", host);
    for part in PARTS {
        ensure!(
            tests.get(part).is_some_and(|t| !t.is_empty()),
            "the part {part} has no tests"
        );
    }
    Ok(tests)
}

/// The part of a test that `make test` leaves out: the first of its modules that names one.
fn part_of(test: &str) -> &'static str {
    let part = |module| PARTS.into_iter().find(|part| *part == module);
    test.split([' ', ':']).find_map(part).unwrap_or("kernel")
}

fn run(tests: &Tests, selected: &Tests, resume: bool) -> Result<()> {
    let mut results = Results::open(&xtask::cache_dir("test-results")?.join(source_tree_id()?))?;
    let mut failed_parts = Vec::new();
    for (part, names) in PARTS.iter().filter_map(|part| selected.get_key_value(part)) {
        let is_due = |test: &&String| !resume || !results.has_passed.contains_key(*test);
        let due = Vec::from_iter(names.iter().filter(is_due));
        let outcome = run_part(part, &due, &mut results);
        let outcome = outcome.inspect_err(|error| eprintln!("error: {error:#}"));
        if outcome.is_err() || results.count(names, Some(true)) < names.len() {
            failed_parts.push(*part);
        }
    }
    print!("{}", results.summary(tests));
    ensure!(
        failed_parts.is_empty(),
        "these parts have not passed: {}",
        failed_parts.join(",")
    );
    Ok(())
}

fn run_part(part: &str, tests: &[&String], results: &mut Results) -> Result<()> {
    if tests.is_empty() {
        return Ok(());
    }
    let outcome = match part {
        "doc" => Some(run_doctests()),
        "podprograms" => Some(test_pod_programs()),
        _ => None,
    };
    if let Some(outcome) = outcome {
        results.record(tests[0], outcome.is_ok())?;
        return outcome;
    }
    let binary = match part {
        "host" | "pages" | "kernel" => None,
        "dashboard" => {
            command("tests/scripts/setup", "firefox-esr:firefox-esr").run()?;
            xtask::artefacts::seaweedfs()?;
            None
        }
        "arm64" => {
            let emulator = "qemu-system-aarch64:qemu-system-arm aavmf:qemu-efi-aarch64";
            command("tests/scripts/setup", "").arg(emulator).run()?;
            command("make", "--no-print-directory portable ARCH=arm64").run()?;
            None
        }
        "lifecycle" => {
            // Here, so that the build does not count against the timeout of its test.
            xtask::artefacts::previous_release()?;
            Some(build_release()?)
        }
        "volumes" => {
            xtask::artefacts::postgresql_image()?;
            xtask::artefacts::seaweedfs()?;
            xtask::artefacts::restic()?;
            Some(build_release()?)
        }
        "takeover" => {
            command("tests/scripts/setup", "iptables:iptables openssl:openssl").run()?;
            xtask::artefacts::postgresql_image()?;
            xtask::artefacts::kubernetes()?;
            xtask::artefacts::kine()?;
            Some(build_release()?)
        }
        "soak" => {
            xtask::artefacts::postgresql_image()?;
            Some(build_release()?)
        }
        // Older distributions need the binary of a release, which asks for an older glibc.
        "package" => {
            let arm64 = cfg!(target_arch = "aarch64");
            let architecture = if arm64 { "arm64" } else { "amd64" };
            command("tests/scripts/setup", "image").run()?;
            let mut make = command("make", "--no-print-directory portable");
            make.arg(format!("ARCH={architecture}")).run()?;
            let dir = xtask::cache_dir("portable")?;
            Some(dir.join(architecture).join("kontiki"))
        }
        "terraform" => {
            command("tests/scripts/setup", part).run()?;
            Some(build_release()?)
        }
        _ => Some(build_release()?),
    };
    nextest::run_each(tests, binary, |test, has_passed| {
        results.record(test, has_passed)
    })
}

/// Upgrades, images and packages are tested with the binary that they ship.
fn build_release() -> Result<PathBuf> {
    command("make", "--no-print-directory build-image-tool").run()?;
    Ok(Path::new(&std::env::var("CARGO_TARGET_DIR")?).join("release/kontiki"))
}

fn test_pod_programs() -> Result<()> {
    let dir = Path::new(&std::env::var("CARGO_TARGET_DIR")?).join("podprograms");
    command("cargo", "test --locked --no-fail-fast --target-dir")
        .arg(dir)
        .args(["--manifest-path", "podprograms/Cargo.toml", "--"])
        .args(nextest::is_root()?.then_some("--include-ignored"))
        .run()
}

/// nextest does not run doctests. rustdoc takes seconds even for a crate without code blocks.
fn run_doctests() -> Result<()> {
    let mut grep = command("git", "grep --untracked -lE");
    let files = grep.args(["^ *//[/!] +```", "--", "*.rs"]).read()?;
    let dirs = files.lines().filter_map(|file| file.rsplit_once("/src/"));
    let mut cargo = command("cargo", "test --locked --doc --no-fail-fast");
    for dir in BTreeSet::from_iter(dirs.map(|(dir, _)| Path::new(dir))) {
        if dir.join("src/lib.rs").exists() {
            cargo
                .arg("--package")
                .arg(command("cargo", "pkgid").current_dir(dir).read()?);
        }
    }
    cargo.run()
}

/// Git's hash of the working tree, with the changes that are not committed.
fn source_tree_id() -> Result<String> {
    let dir = tempfile::tempdir()?;
    let index = dir.path().join("index");
    let git = |arguments| {
        command("git", arguments)
            .env("GIT_INDEX_FILE", &index)
            .read()
    };
    git("add --all")?;
    git("write-tree")
}

fn count_by_binary<'a>(tests: impl Iterator<Item = &'a String>) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for (binary, _) in tests.filter_map(|test| test.split_once(' ')) {
        *counts.entry(binary).or_default() += 1;
    }
    Vec::from_iter(counts.iter().map(|(binary, n)| format!("{n} of {binary}"))).join(", ")
}

/// The last result of each test, in a file that grows by a line as soon as a test ends.
struct Results {
    file: File,
    has_passed: BTreeMap<String, bool>,
}

impl Results {
    fn open(path: &Path) -> Result<Results> {
        let file = File::options().create(true).append(true).open(path)?;
        let text = fs::read_to_string(path)?;
        let mut has_passed = BTreeMap::new();
        for (result, test) in text.lines().filter_map(|line| line.split_once(' ')) {
            has_passed.insert(test.to_owned(), result == "passed");
        }
        Ok(Results { file, has_passed })
    }

    fn record(&mut self, test: &str, has_passed: bool) -> Result<()> {
        self.has_passed.insert(test.to_owned(), has_passed);
        let result = if has_passed { "passed" } else { "failed" };
        Ok(self
            .file
            .write_all(format!("{result} {test}\n").as_bytes())?)
    }

    fn count(&self, tests: &BTreeSet<String>, result: Option<bool>) -> usize {
        let results = tests.iter().map(|test| self.has_passed.get(test).copied());
        results.filter(|found| *found == result).count()
    }

    fn summary(&self, tests: &Tests) -> String {
        let mut text = "\npart       passed  failed  not run\n".to_owned();
        for (part, names) in PARTS.iter().filter_map(|part| tests.get_key_value(part)) {
            let [passed, failed, open] =
                [Some(true), Some(false), None].map(|r| self.count(names, r));
            text += &format!("{part:<9}{passed:>8}{failed:>8}{open:>9}\n");
        }
        for (test, _) in self.has_passed.iter().filter(|(_, passed)| !**passed) {
            text += &format!("FAILED: {test}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_run_knows_the_last_result_of_each_test() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut first = Results::open(file.path()).unwrap();
        for (test, has_passed) in [("vm a", true), ("vm b", true), ("vm b", false)] {
            first.record(test, has_passed).unwrap();
        }
        let names = ["vm a", "vm b", "vm c", "vm d"].map(str::to_owned);
        let summary = Results::open(file.path())
            .unwrap()
            .summary(&[("image", names.into())].into());
        assert!(
            summary.ends_with("image           1       1        2\nFAILED: vm b\n"),
            "{summary}"
        );
    }

    #[test]
    fn each_test_has_a_part() {
        assert_eq!(part_of("kontiki-vm::vm package::image::a"), "package");
        assert_eq!(part_of("kontiki-vm::vm new_module::a"), "kernel");
    }
}
