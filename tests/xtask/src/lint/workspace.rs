//! Reads what the checks work on: the files of the repository and the members of the workspace.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;
use xtask::process::{Run, command};

/// All files by their path from the root of the repository. Only Rust and Markdown have their text.
pub(super) type Files = BTreeMap<String, String>;

/// A crate of the workspace. Paths start at the root of the repository.
pub(super) struct Member {
    pub(super) dir: String,
    /// The directories of the members that it uses, also in its tests and its build script.
    pub(super) dependencies: Vec<String>,
    /// The first files of its library and its programs.
    pub(super) roots: Vec<String>,
}

/// Reads the files that git tracks or would add.
pub(super) fn read_files() -> Result<Files> {
    let list = command("git", "ls-files -z --cached --others --exclude-standard").read()?;
    let mut files = Files::new();
    for path in list.split('\0').filter(|path| Path::new(path).is_file()) {
        let mut text = String::new();
        if path.ends_with(".rs") || path.ends_with(".md") {
            text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
        }
        files.insert(path.to_owned(), text);
    }
    Ok(files)
}

pub(super) fn read_members() -> Result<Vec<Member>> {
    let metadata = command("cargo", "metadata --no-deps --format-version 1").read()?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let root = metadata["workspace_root"].as_str().unwrap_or_default();
    let relative = |path: &Value| {
        let path = Path::new(path.as_str()?).strip_prefix(root).ok()?;
        Some(path.to_str()?.to_owned())
    };
    let member = |package: &Value| {
        let dependencies = package["dependencies"].as_array()?.iter();
        let targets = package["targets"].as_array()?.iter();
        let targets = targets.filter(|t| t["kind"][0] == "lib" || t["kind"][0] == "bin");
        Some(Member {
            dir: parent(&relative(&package["manifest_path"])?).to_owned(),
            dependencies: dependencies.filter_map(|d| relative(&d["path"])).collect(),
            roots: targets
                .filter_map(|t| join("", &relative(&t["src_path"])?))
                .collect(),
        })
    };
    let packages = metadata["packages"].as_array();
    let members = packages.and_then(|packages| packages.iter().map(member).collect());
    members.context("the output of `cargo metadata` has an unknown form")
}

/// The directory of a path; empty for the root of the repository.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Follows a relative path from a directory. There is no result outside of the repository.
pub(super) fn join(dir: &str, relative: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in dir.split('/').chain(relative.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
pub(super) fn files(files: &[(&str, &str)]) -> Files {
    let files = files.iter();
    files.map(|&(p, text)| (p.into(), text.into())).collect()
}
