//! Writes archives of directories and container images, and keeps them in the cache.

use std::env::consts::ARCH;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cache_dir;
use crate::process::{Run, command};

/// The file in its directory that a build has to write.
pub(super) const ARCHIVE: &str = "archive.tar";

/// Returns the path of an archive in the cache. If it is missing, `build` gets a directory with an
/// empty `root`. `recipe` is the source code of `build`: another recipe is another archive.
pub(super) fn cached(
    name: &str,
    recipe: &str,
    build: impl FnOnce(&Path) -> Result<()>,
) -> Result<String> {
    let mut hasher = DefaultHasher::new();
    [
        recipe,
        include_str!("archive.rs"),
        include_str!("debian.rs"),
    ]
    .hash(&mut hasher);
    let cache = cache_dir("images")?;
    let archive = cache.join(format!("{name}-{:016x}.tar", hasher.finish()));
    if !archive.exists() {
        let work = TempDir::with_prefix_in("new.", &cache)?;
        fs::create_dir(work.path().join("root"))?;
        build(work.path()).with_context(|| format!("cannot build {name}"))?;
        fs::rename(work.path().join(ARCHIVE), &archive)?;
    }
    Ok(archive.display().to_string())
}

/// The architecture of this machine, as Debian and OCI name it.
pub(super) fn own_architecture() -> &'static str {
    match ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Writes `root` of the directory as an image that `kontiki image import` takes.
pub(super) fn write_image(work: &Path, tag: &str, config: &Value) -> Result<()> {
    write_image_for(own_architecture(), work, tag, config)
}

/// As [`write_image`], for an architecture.
pub(super) fn write_image_for(
    architecture: &str,
    work: &Path,
    tag: &str,
    config: &Value,
) -> Result<()> {
    let in_work = |program, arguments: &str| command(program, arguments).current_dir(work).read();
    let reproducible = "--sort=name --owner=0 --group=0 --numeric-owner --mtime=@0";
    in_work("tar", &format!("{reproducible} -C root -cf layer.tar ."))?;
    let digest = in_work("sha256sum", "layer.tar")?.replace("  layer.tar", "");
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
        "history": [],
        "config": config,
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]);
    fs::write(work.join("config.json"), config.to_string())?;
    fs::write(work.join("manifest.json"), manifest.to_string())?;
    let files = "manifest.json config.json layer.tar";
    in_work("tar", &format!("-cf {ARCHIVE} {files}"))?;
    Ok(())
}
