//! kine, with which k3s keeps its state in SQLite.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::cache_dir;
use crate::process::{Run, command};

const VERSION: &str = "v0.18.0";

/// The program, built from its Go module.
pub fn kine() -> Result<PathBuf> {
    let dir = cache_dir("tools")?.join(format!("kine-{VERSION}"));
    let program = dir.join("kine");
    if !program.exists() {
        let mut go = command("go", "install");
        go.arg(format!("github.com/k3s-io/kine@{VERSION}"));
        let built = go.env("GOBIN", &dir).env("CGO_ENABLED", "1").run();
        built.context("kine needs Go 1.27 and a C compiler")?;
    }
    Ok(program)
}
