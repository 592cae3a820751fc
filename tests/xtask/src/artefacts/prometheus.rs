//! Prometheus, for the tests of the alert rules.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::debian::{dependency, unpack};
use crate::cache_dir;

/// The directory with `prometheus` and `promtool`. If Debian's package were installed, its service
/// would start at each boot.
pub fn prometheus() -> Result<PathBuf> {
    let dir = cache_dir("tools")?.join("prometheus");
    if !dir.exists() {
        let work = tempfile::tempdir_in(dir.parent().unwrap_or(Path::new("/")))?;
        // From Debian 13 on, promtool has a package of its own.
        let packages = Vec::from_iter(
            dependency("prometheus", "promtool")
                .into_iter()
                .chain(["prometheus".to_owned()]),
        );
        unpack(&packages, work.path())?;
        std::fs::rename(work.path().join("usr/bin"), &dir)
            .or_else(|e| dir.exists().then_some(()).ok_or(e))?;
    }
    Ok(dir)
}
