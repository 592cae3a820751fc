//! Debian's kernel for virtual machines.

use std::env::consts::ARCH;
use std::fs;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::debian::{dependency, find, unpack};
use crate::cache_dir;
use crate::process::{Run, command, find_program};

/// A directory with `vmlinuz` and `lib/modules`. A kernel that is in the cache is not updated.
pub fn vm_kernel() -> Result<String> {
    ensure!(
        ARCH == "x86_64",
        "virtual machines are tested on x86-64 only"
    );
    let cache = cache_dir("vm")?;
    if let Some(kernel) = find(&cache, "-maxdepth 1 -name linux-*")?.pop() {
        return Ok(kernel.display().to_string());
    }
    let depmod = find_program("depmod");
    let depmod = depmod.context("depmod is missing; `tests/scripts/setup test` installs it")?;
    let work = TempDir::with_prefix_in("new.", &cache)?;
    let (all, root) = (work.path().join("all"), work.path().join("root"));
    let package = dependency("linux-image-cloud-amd64", "linux-image-")?;
    let version = package.trim_start_matches("linux-image-");
    unpack(&[&package], &all)?;
    fs::create_dir(&root)?;
    let image = all.join(format!("boot/vmlinuz-{version}"));
    fs::rename(image, root.join("vmlinuz"))?;
    fs::rename(all.join("lib"), root.join("lib"))?;
    command(depmod, "-b").arg(&root).arg(version).run()?;
    let kernel = cache.join(format!("linux-{version}"));
    // Another test may have unpacked it in the meantime.
    if let Err(error) = fs::rename(&root, &kernel)
        && !kernel.exists()
    {
        return Err(error.into());
    }
    Ok(kernel.display().to_string())
}
