//! Checks the dependencies against `deny.toml`.

use anyhow::Result;
use xtask::process::{Run, command};

use crate::tools::install;

/// Checks licences, bans and sources. With `ADVISORIES=1` it also checks advisories, whose database
/// is fetched from GitHub.
pub(crate) fn run() -> Result<()> {
    let deny = install("cargo-deny")?;
    command(&deny, "--locked check licenses bans sources").run()?;
    if std::env::var_os("ADVISORIES").is_some_and(|value| value == "1") {
        return command(&deny, "--locked check advisories").run();
    }
    println!("LEFT OUT: advisories, as they need access to GitHub: make lint ADVISORIES=1");
    Ok(())
}
