//! Measures which lines the tests run, with cargo-llvm-cov.

use std::env::{join_paths, split_paths, var_os};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xtask::process::{Run, command};

use crate::tools::{install, install_packages, tool};

const REPORT_DIR: &str = "target/coverage";

/// Runs the selected tests, prints a table of the files, and writes a report as HTML.
pub(crate) fn run(selection: &[&str]) -> Result<()> {
    let llvm = llvm_tools_dir()?;
    let nextest = install("cargo-nextest")?.with_file_name("");
    let path = var_os("PATH").unwrap_or_default();
    let path = join_paths(split_paths(&path).chain([nextest]))?;
    let llvm_cov = |arguments: &str, selection: &[&str]| {
        tool("cargo-llvm-cov", &format!("llvm-cov {arguments}"))?
            .args(selection)
            .env("PATH", &path)
            .env("LLVM_COV", llvm.join("llvm-cov"))
            .env("LLVM_PROFDATA", llvm.join("llvm-profdata"))
            .run()
    };
    llvm_cov(
        "nextest --locked --no-fail-fast --run-ignored all",
        selection,
    )?;
    llvm_cov(&format!("report --html --output-dir {REPORT_DIR}"), &[])
}

/// The directory with LLVM's tools in the compiler's version: rustup's if they are there, else
/// Debian's if it has that version, else rustup installs them.
fn llvm_tools_dir() -> Result<PathBuf> {
    let libraries = command("rustc", "--print target-libdir").read()?;
    let of_rustup = Path::new(&libraries).with_file_name("bin");
    if !of_rustup.join("llvm-cov").exists() {
        let compiler = command("rustc", "-vV").read()?;
        let version = compiler.split_once("LLVM version: ");
        let version = version.and_then(|(_, version)| version.split('.').next());
        let version = version.context("`rustc -vV` names no version of LLVM")?;
        if install_packages(&format!("llvm-cov-{version}:llvm-{version}")).is_ok() {
            return Ok(format!("/usr/lib/llvm-{version}/bin").into());
        }
        command("rustup", "component add llvm-tools").run()?;
    }
    Ok(of_rustup)
}
