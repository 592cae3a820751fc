//! Downloads and unpacks Debian's packages, and finds files in them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::process::{Run, command};

/// Runs an action that needs apt's lists. If it fails, it runs again with current lists.
fn with_lists<T>(action: impl Fn() -> Result<T>) -> Result<T> {
    action().or_else(|_| {
        match command("id", "-u").read()?.as_str() {
            "0" => command("apt-get", "update -qq").read()?,
            _ => command("sudo", "apt-get update -qq").read()?,
        };
        action()
    })
}

/// What the packages depend on directly, without virtual packages.
fn dependencies(packages: &[impl AsRef<OsStr>]) -> Result<Vec<String>> {
    let mut depends = command("apt-cache", "depends --important");
    let text = depends.args(packages).env("LC_ALL", "C").read()?;
    let names = text.lines().filter_map(|line| line.split_once("Depends: "));
    let names = names.map(|(_, name)| name.to_owned());
    Ok(names.filter(|name| !name.starts_with('<')).collect())
}

/// The first dependency of a package whose name starts with `prefix`.
pub(super) fn dependency(package: &str, prefix: &str) -> Result<String> {
    with_lists(|| {
        let mut names = dependencies(&[package])?.into_iter();
        let name = names.find(|name| name.starts_with(prefix));
        name.with_context(|| format!("the package {package} depends on no {prefix}*"))
    })
}

/// The packages and all libraries that they need, except the excluded ones.
pub(super) fn with_libraries(
    packages: &[&str],
    is_excluded: impl Fn(&str) -> bool,
) -> Result<Vec<String>> {
    with_lists(|| {
        // Without lists, apt knows only the packages that are installed.
        let mut download = command("apt-get", "download --print-uris");
        download.args(packages).read()?;
        let mut all = BTreeSet::new();
        let mut new: Vec<String> = packages.iter().map(|&name| name.to_owned()).collect();
        while !new.is_empty() {
            all.extend(new.iter().cloned());
            new = dependencies(&new)?;
            new.retain(|name| name.starts_with("lib") || name.starts_with("zlib"));
            new.retain(|name| !is_excluded(name) && !all.contains(name));
        }
        Ok(all.into_iter().collect())
    })
}

/// Unpacks the packages into a directory, which it creates if necessary.
pub(super) fn unpack(packages: &[impl AsRef<OsStr>], to: &Path) -> Result<()> {
    let debs = TempDir::new()?;
    with_lists(|| {
        let mut download = command("apt-get", "download");
        download.args(packages).current_dir(&debs).read()
    })?;
    extract(debs.path(), to)
}

/// As [`unpack`], for another architecture than the machine's, with package lists of its own.
pub(super) fn unpack_foreign(architecture: &str, packages: &[&str], to: &Path) -> Result<()> {
    let dir = TempDir::new()?;
    std::fs::create_dir(dir.path().join("partial"))?;
    let mut options = vec![
        format!("-oAPT::Architecture={architecture}"),
        format!("-oAPT::Architectures={architecture}"),
        "-oAPT::Sandbox::User=root".to_owned(),
        "-oDir::State::status=/dev/null".to_owned(),
    ];
    options.extend(
        ["State::lists", "Cache"].map(|name| format!("-oDir::{name}={}", dir.path().display())),
    );
    command("apt-get", "update -qq").args(&options).read()?;
    let mut download = command("apt-get", "download");
    download
        .args(options)
        .args(packages)
        .current_dir(&dir)
        .read()?;
    extract(dir.path(), to)
}

fn extract(debs: &Path, to: &Path) -> Result<()> {
    for deb in find(debs, "-name *.deb")? {
        command("dpkg-deb", "-x").arg(deb).arg(to).run()?;
    }
    Ok(())
}

/// The paths below a directory that match an expression of `find`, in sorted order.
pub(super) fn find(dir: &Path, expression: &str) -> Result<Vec<PathBuf>> {
    let mut find = command("find", "");
    let found = find.arg(dir).args(expression.split_whitespace()).read()?;
    let mut paths: Vec<_> = found.lines().map(PathBuf::from).collect();
    paths.sort();
    Ok(paths)
}

/// The last result of [`find`].
pub(super) fn find_one(dir: &Path, expression: &str) -> Result<PathBuf> {
    let found = find(dir, expression)?.pop();
    found.with_context(|| format!("no file of Debian's packages matches `{expression}`"))
}
