//! What `cargo xtask` shares with tests and benchmarks: [`artefacts`] builds container images and a
//! kernel from Debian's packages, and [`process`] runs programs.
//!
//! The crate uses no other crate of the workspace and few libraries, so it compiles in seconds.

pub mod artefacts;
pub mod process;

use std::env::var_os;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The root of the repository.
pub fn repository() -> &'static Path {
    let mut ancestors = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    ancestors.nth(2).expect("the crate is in tests/xtask")
}

/// Creates a directory in the cache that all clones share, which is `KONTIKI_CACHE` or
/// `~/.cache/kontiki`, and returns its path.
///
/// # Errors
/// There is no home directory, or the directory cannot be created.
pub fn cache_dir(name: &str) -> Result<PathBuf> {
    let path_in = |variable| var_os(variable).map(PathBuf::from);
    let cache = path_in("KONTIKI_CACHE")
        .or_else(|| Some(path_in("XDG_CACHE_HOME")?.join("kontiki")))
        .or_else(|| Some(path_in("HOME")?.join(".cache/kontiki")))
        .context("there is no home directory; set KONTIKI_CACHE to a directory for the cache")?;
    let dir = std::path::absolute(cache.join(name))?;
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}
