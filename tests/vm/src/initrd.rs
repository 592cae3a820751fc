//! Adds programs of the host with their shared libraries to an initramfs.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};
use kontiki_image::FileTree;

/// Adds a program at its own path, with its libraries.
pub(crate) fn add_program(tree: &mut FileTree, path: &Path) -> Result<()> {
    tree.copy_host_file(path, path)?;
    add_libraries(tree, path)
}

/// Adds the shared libraries of a program, including the dynamic loader.
pub(crate) fn add_libraries(tree: &mut FileTree, binary: &Path) -> Result<()> {
    let out = Command::new("ldd").arg(binary).output()?;
    // ldd fails for static programs, which need no libraries.
    for path in library_paths(&String::from_utf8_lossy(&out.stdout))? {
        tree.copy_host_file(path, path)?;
    }
    // The loader needs it for a library outside of its standard directories, such as that of a
    // newer compiler.
    let cache = Path::new("/etc/ld.so.cache");
    tree.copy_host_file(cache, cache)
}

/// The paths in the output of `ldd`.
fn library_paths(listing: &str) -> Result<Vec<&Path>> {
    let mut paths = Vec::new();
    for line in listing.lines().map(str::trim) {
        if line.ends_with("not found") {
            bail!("a library is missing: {line}");
        }
        let path = line.split("=> ").last().unwrap_or(line);
        if path.starts_with('/') {
            let end = path.find(" (").unwrap_or(path.len());
            paths.push(Path::new(&path[..end]));
        }
    }
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_paths_are_parsed_from_the_output_of_ldd() {
        let listing = "\tlinux-vdso.so.1 (0x00007ffd)\n\
            \tlibc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x00007f00)\n\
            \t/lib64/ld-linux-x86-64.so.2 (0x00007f01)\n";
        let found = library_paths(listing).expect("all libraries exist");
        let expected = [
            "/lib/x86_64-linux-gnu/libc.so.6",
            "/lib64/ld-linux-x86-64.so.2",
        ];
        assert_eq!(found, expected.map(Path::new));
        assert!(library_paths("\tlibx.so => not found\n").is_err());
    }
}
