//! Installs the development tools that are missing.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use xtask::cache_dir;
use xtask::process::{Run, command, find_program};

/// The tools, with the versions that are installed.
const VERSIONS: [(&str, &str); 5] = [
    ("cargo-deny", "0.19.0"),
    ("cargo-fuzz", "0.13.2"),
    ("cargo-llvm-cov", "0.8.5"),
    ("cargo-nextest", "0.9.132"),
    ("mdbook", "0.5.2"),
];

/// Like [`command`], for a tool of [`VERSIONS`]: `tool("cargo-deny", "deny check")`.
pub(crate) fn tool(name: &str, arguments: &str) -> Result<Command> {
    Ok(command(install(name)?, arguments))
}

/// Returns the path of a tool. One that is not on the `PATH` is installed into the cache: from
/// conda-forge if `micromamba` finds it there, which takes seconds, and otherwise from its source.
pub(crate) fn install(name: &str) -> Result<PathBuf> {
    let known = VERSIONS.iter().find(|(known, _)| *known == name);
    let (_, version) = known.with_context(|| format!("{name} has no version in tools.rs"))?;
    if let Some(program) = find_program(name) {
        return Ok(program);
    }
    let prefix = cache_dir("tools")?.join(format!("{name}-{version}"));
    let program = prefix.join("bin").join(name);
    if !program.exists() {
        eprintln!("installing: {name} {version}");
        let mut conda = command("micromamba", "create -y --override-channels -c conda-forge");
        conda.arg(format!("{name}={version}")).arg("--prefix");
        if conda.arg(&prefix).read().is_err() || !program.exists() {
            command("cargo", "install --locked --version")
                .args([version, name, "--root"])
                .arg(&prefix)
                .env_remove("CARGO_TARGET_DIR")
                .run()?;
        }
    }
    Ok(program)
}

/// Installs the missing packages of Debian for a group that `tests/scripts/setup` knows.
pub(crate) fn install_packages(group: &str) -> Result<()> {
    command(xtask::repository().join("tests/scripts/setup"), group).run()
}
