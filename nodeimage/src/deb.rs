//! Unpacks Debian packages into an in-memory file tree with `dpkg-deb`, without installing them.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::tree::{FileEntry, FileTree};

/// The top-level directories that are links into `/usr` since Debian 12.
const MERGED_DIRS: [&str; 4] = ["bin", "sbin", "lib", "lib64"];

/// Unpacks the selected files of a package. Paths are those after the merge of `/usr`.
///
/// # Errors
/// The package cannot be read.
pub fn unpack(package: &Path, wanted: impl Fn(&Path) -> bool) -> Result<FileTree> {
    let mut child = Command::new("dpkg-deb")
        .arg("--fsys-tarfile")
        .arg(package)
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot run dpkg-deb")?;
    let out = child
        .stdout
        .take()
        .context("the standard output of dpkg-deb is piped")?;
    let mut archive = tar::Archive::new(out);
    let mut tree = FileTree::default();
    for entry in archive.entries()? {
        let mut entry = entry.with_context(|| format!("cannot read {}", package.display()))?;
        let path = merged_path(&entry.path()?);
        let kind = entry.header().entry_type();
        if kind.is_dir() || !wanted(&path) {
            continue;
        }
        if kind.is_symlink() {
            let target = entry.link_name()?.context("a link without a target")?;
            let target = if target.is_absolute() {
                merged_path(&target)
            } else {
                target.into_owned()
            };
            tree.insert(path, FileEntry::Link(target));
        } else if kind.is_file() {
            let permissions = entry.header().mode()? & 0o777;
            let mut contents = Vec::new();
            entry.read_to_end(&mut contents)?;
            tree.add_file(path, contents, permissions);
        } else {
            bail!(
                "{} of {} is neither a file nor a link",
                path.display(),
                package.display()
            );
        }
    }
    // dpkg-deb fails if its output is not read to the end.
    std::io::copy(&mut archive.into_inner(), &mut std::io::sink())?;
    if !child.wait()?.success() {
        bail!("{} is damaged", package.display());
    }
    Ok(tree)
}

/// Maps a path to its place in merged `/usr`: `./bin/kmod` becomes `/usr/bin/kmod`.
fn merged_path(path: &Path) -> PathBuf {
    let path = path.strip_prefix(".").unwrap_or(path);
    let path = path.strip_prefix("/").unwrap_or(path);
    let first = path.iter().next().unwrap_or_default();
    let root = if MERGED_DIRS.iter().any(|d| first == *d) {
        "/usr"
    } else {
        "/"
    };
    Path::new(root).join(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_directories_are_mapped_to_usr() {
        for (from, to) in [
            ("./bin/kmod", "/usr/bin/kmod"),
            ("/lib64/ld.so", "/usr/lib64/ld.so"),
            ("./usr/bin/x", "/usr/bin/x"),
            ("./etc/services", "/etc/services"),
        ] {
            assert_eq!(merged_path(Path::new(from)), Path::new(to));
        }
    }
}
