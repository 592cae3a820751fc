//! Runs external programs on the build machine and captures their output.

use std::process::Command;

use anyhow::{Context, Result, bail};

/// Runs a program and returns its standard output.
///
/// # Errors
/// The program is not installed or fails; the error contains its standard error.
pub fn run(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let out = command.output().with_context(|| {
        format!("cannot run {program}; `tests/scripts/setup image` installs what is needed")
    })?;
    if !out.status.success() {
        let stderr = String::from_utf8_lossy(&out.stderr);
        bail!("{program} failed: {}", stderr.trim());
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}
