//! Checks the dependencies against `deny.toml`.

use anyhow::Result;
use xtask::process::{Run, command};

use crate::tools::install;

/// Checks licences, bans and sources. With `ADVISORIES=1` it also checks advisories, whose database
/// is fetched from GitHub.
pub(crate) fn run() -> Result<()> {
    let deny = install("cargo-deny")?;
    let has_advisories = std::env::var_os("ADVISORIES").is_some_and(|value| value == "1");
    for manifest in ["Cargo.toml", "podprograms/Cargo.toml"] {
        command(&deny, "--locked --manifest-path")
            .args([manifest, "check", "licenses", "bans", "sources"])
            .args(has_advisories.then_some("advisories"))
            .run()?;
    }
    if has_advisories {
        return Ok(());
    }
    println!("LEFT OUT: advisories, as they need access to GitHub: make lint ADVISORIES=1");
    Ok(())
}
