//! Finds the test binaries and programs that cargo has built for this workspace, and checks that
//! they are up to date.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, bail};

/// The newest test binary with this root source file, for instance
/// `src/network/proxy/src/lib.rs`. `cargo nextest run --workspace` builds all test
/// binaries before it runs any.
///
/// # Errors
/// The binary does not exist, or is older than its sources.
pub fn find_test_binary(source: &str) -> Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    let root = root.context("this crate is two levels below the workspace")?;
    let hint = "build it with `cargo nextest run --workspace --no-run`";
    let mut newest: Option<(SystemTime, PathBuf, Vec<PathBuf>)> = None;
    let packages = entries(&profile_dir()?.join("build"));
    let units = packages.flat_map(|package| entries(&package));
    for dep_info in units.flat_map(|unit| entries(&unit.join("out"))) {
        if dep_info.extension().is_none_or(|e| e != "d") {
            continue;
        }
        let binary = dep_info.with_extension("");
        let Some(modified_at) = fs::metadata(&binary).ok().and_then(|m| m.modified().ok()) else {
            continue;
        };
        let text = fs::read_to_string(&dep_info)?;
        let sources = sources(&text);
        let is_match = sources
            .first()
            .is_some_and(|s| root.join(s) == root.join(source));
        if is_match && newest.as_ref().is_none_or(|(t, ..)| *t < modified_at) {
            newest = Some((
                modified_at,
                binary,
                sources.iter().map(|s| root.join(s)).collect(),
            ));
        }
    }
    let (modified_at, binary, sources) =
        newest.with_context(|| format!("there is no test binary of {source}; {hint}"))?;
    check_up_to_date(modified_at, &sources)
        .with_context(|| format!("{source} is out of date; {hint}"))?;
    Ok(binary)
}

/// A program of this workspace: beside `KONTIKI_BIN` if that is set, or in the target directory.
///
/// # Errors
/// The program does not exist, or is older than its sources.
pub fn find_workspace_program(name: &str) -> Result<PathBuf> {
    if let Some(kontiki) = std::env::var_os("KONTIKI_BIN") {
        return Ok(Path::new(&kontiki).with_file_name(name));
    }
    let hint = "build it with `make build-programs`";
    let program = profile_dir()?.join(name);
    let modified_at = fs::metadata(&program).and_then(|m| m.modified());
    let modified_at =
        modified_at.with_context(|| format!("there is no {}; {hint}", program.display()))?;
    let list = fs::read_to_string(program.with_extension("d"))?;
    // The program also depends on git's record of the commit and on whole folders, only for its
    // version.
    let sources = sources(&list).into_iter().map(PathBuf::from);
    let sources: Vec<PathBuf> = sources
        .filter(|s| s.is_file() && !s.ends_with("HEAD"))
        .collect();
    check_up_to_date(modified_at, &sources)
        .with_context(|| format!("{} is out of date; {hint}", program.display()))?;
    Ok(program)
}

/// The directory with the programs. Cargo puts a test binary into `build/PACKAGE/HASH/out` below.
fn profile_dir() -> Result<PathBuf> {
    let current = std::env::current_exe()?;
    let dir = current.ancestors().nth(5).map(Path::to_owned);
    dir.context("the test binary is not in cargo's target directory")
}

/// The entries of a directory; none if it is missing.
fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Checks that no source is newer than the binary.
fn check_up_to_date(modified_at: SystemTime, sources: &[PathBuf]) -> Result<()> {
    let is_newer = |s: &&PathBuf| {
        fs::metadata(s)
            .and_then(|m| m.modified())
            .is_ok_and(|t| t > modified_at)
    };
    match sources.iter().find(is_newer) {
        Some(s) => bail!("{} has changed since", s.display()),
        None => Ok(()),
    }
}

/// The sources in a dep-info file of cargo. The first line is `TARGET: SOURCE…`, and the first
/// source is the crate root.
fn sources(list: &str) -> Vec<&str> {
    let line = list.lines().next().unwrap_or_default();
    let sources = line.split_once(": ").map_or("", |(_, sources)| sources);
    sources.split_whitespace().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_parsed_from_the_first_line() {
        let list = "/t/out/netns-1: src/a/main.rs src/a/b.rs\n\n/t/out/netns-1.d: src/c.rs\n\nsrc/a/main.rs:\n";
        assert_eq!(sources(list), ["src/a/main.rs", "src/a/b.rs"]);
        assert!(sources("").is_empty());
    }
}
