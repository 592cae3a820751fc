//! Packs the node image's nft and iptables for hosts. Debian has no static libraries for them, so
//! they come with their shared libraries and the dynamic loader, and scripts start them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use kontiki_host::command::FALLBACK_DIR;
use kontiki_machine::release::RUNTIME_DIR;

use crate::command::run;
use crate::lock::PackageLock;
use crate::{FileEntry, FileTree, compose, libraries, recipe};

const PACKAGES: [&str; 2] = ["iptables", "nftables"];
/// The directory of the programs and libraries, in [`RUNTIME_DIR`].
const TOOLS_DIR: &str = "tools";
/// The names under which the CNI plugin `portmap` and the node run iptables.
const IPTABLES: [&str; 4] = [
    "iptables",
    "iptables-restore",
    "ip6tables",
    "ip6tables-restore",
];

/// Adds the tools to the runtime. `files` are the packages of the lock.
///
/// # Errors
/// A package lacks a file, or a program lacks a library.
pub(crate) fn add(runtime: &mut FileTree, lock: &PackageLock, files: &[PathBuf]) -> Result<()> {
    let is_wanted = |package: &recipe::Package| PACKAGES.contains(&package.name);
    let (mut system, available) = compose::unpack_with_libraries(lock, files, is_wanted)?;
    libraries::add_needed_libraries(&mut system, &available)?;
    let dir = Path::new("/").join(RUNTIME_DIR);
    let tools = dir.join(TOOLS_DIR);
    let extensions = Path::new(&recipe::library_dir(lock.architecture)).join("xtables");
    let link_targets = Vec::from_iter(system.entries().filter_map(|(_, entry)| match entry {
        FileEntry::Link(target) => target.file_name(),
        _ => None,
    }));
    // Files take the place of links, which not every way to install keeps.
    for (path, _) in (system.entries()).filter(|(_, entry)| **entry != FileEntry::Directory) {
        let name = path.file_name().context("a file has a name")?;
        let (to, permissions) = if let Ok(rest) = path.strip_prefix("/usr/share/doc") {
            (tools.join("doc").join(rest), 0o644)
        } else if path.starts_with(&extensions) {
            (tools.join("xtables").join(name), 0o644)
        } else if name.as_encoded_bytes().starts_with(b"ld-linux") {
            (tools.join("ld.so"), 0o755)
        } else if link_targets.contains(&name) {
            continue;
        } else {
            (tools.join(name), 0o644)
        };
        runtime.add_file(to, system.contents(path)?, permissions);
    }
    runtime.add_file(tools.join("plain_sets.so"), plain_sets(lock)?, 0o644);
    // By its name, as the loader would split a path at spaces.
    let nft = script("", "--preload plain_sets.so \"$tools/nft\"");
    runtime.add_file(dir.join("nft"), nft, 0o755);
    for name in IPTABLES {
        let script = script("../", &format!("\"$tools/xtables-nft-multi\" {name}"));
        runtime.add_file(dir.join(FALLBACK_DIR).join(name), script, 0o755);
    }
    Ok(())
}

/// Compiles the library that keeps the sets of this nft readable for older ones.
fn plain_sets(lock: &PackageLock) -> Result<Vec<u8>> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("a.c"), include_str!("dist/plain_sets.c"))?;
    run(Command::new(recipe::tool(lock.architecture, "gcc"))
        .args(["-std=c2x", "-O2", "-Wall", "-Wextra", "-Werror"])
        .args(["-shared", "-fPIC", "-nostdlib", "-s", "-o", "a.so", "a.c"])
        .current_dir(&dir))?;
    Ok(fs::read(dir.path().join("a.so"))?)
}

/// `up` leads from the script to [`RUNTIME_DIR`], and `arguments` are those of the loader.
fn script(up: &str, arguments: &str) -> String {
    format!(
        "#!/bin/sh\nself=$0\n[ ! -L \"$self\" ] || self=$(readlink -f \"$self\")\ntools=${{self%/*}}/{up}{TOOLS_DIR}\n\
         XTABLES_LIBDIR=$tools/xtables exec \"$tools/ld.so\" --inhibit-cache --library-path \"$tools\" {arguments} \"$@\"\n"
    )
}
