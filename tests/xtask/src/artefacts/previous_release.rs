//! Builds the program of the previous release from this repository's history.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::process::{Run, command};
use crate::{cache_dir, repository};

/// A development build of the last commit that had another version than the workspace has now.
///
/// # Errors
/// The history lacks that commit, as in a shallow clone, or it does not build.
pub fn previous_release() -> Result<PathBuf> {
    let git = |arguments: &str| {
        let mut git = command("git", arguments);
        git.current_dir(repository());
        git
    };
    let change = git("log -1 --format=%H -G^version.= -- Cargo.toml").read()?;
    let commit = (git(&format!("rev-parse --verify {change}^")).read())
        .context("the previous release is not in this clone: run `git fetch --unshallow`")?;
    let dir = cache_dir("previous-release")?;
    let program = dir.join(&commit);
    if !program.exists() {
        let build = tempfile::tempdir_in(&dir)?;
        let (sources, target) = (build.path().join("sources"), build.path().join("target"));
        git("clone --quiet --shared --no-checkout .")
            .arg(&sources)
            .run()?;
        git(&format!("checkout --quiet {commit}"))
            .current_dir(&sources)
            .run()?;
        // The variables of an outer make would name the libraries of this commit.
        command("make", "build")
            .current_dir(&sources)
            .env("CARGO_TARGET_DIR", &target)
            .env_remove("MAKEFLAGS")
            .run()?;
        std::fs::rename(target.join("debug/kontiki"), &program)?;
    }
    Ok(program)
}
