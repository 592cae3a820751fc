//! Reads the ELF headers of programs in a file tree, adds the shared libraries that they need, and
//! checks their symbol versions.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use object::Endianness;
use object::elf::{DT_NEEDED, FileHeader64, PT_INTERP};
use object::read::elf::{FileHeader, ProgramHeader};

use crate::recipe::LIBRARY_DIR;
use crate::tree::{FileEntry, FileTree, resolve_link};

/// The prefixes of symbol versions that are checked.
const VERSION_PREFIXES: [&str; 3] = ["GLIBC_", "GLIBCXX_", "CXXABI_"];

/// Adds the libraries that the programs and libraries of a tree need, from `available`.
///
/// # Errors
/// A library is not available, or lacks a symbol version.
pub(crate) fn add_needed_libraries(tree: &mut FileTree, available: &FileTree) -> Result<()> {
    let mut pending: Vec<(String, Dependencies)> = Vec::new();
    for (path, entry) in tree.entries() {
        if let FileEntry::File { contents, .. } = entry {
            pending.push((path.display().to_string(), elf_dependencies(contents)?));
        }
    }
    while let Some((file, needs)) = pending.pop() {
        let mut provided: BTreeSet<String> = BTreeSet::new();
        for name in &needs.libraries {
            let path = match name.strip_prefix('/') {
                // The dynamic loader, by its absolute path.
                Some(loader) => Path::new("/usr").join(loader),
                None => library_path(name),
            };
            let contents = available.contents(&path).with_context(|| {
                format!("{file} needs {name}, but no package in the recipe provides it")
            })?;
            provided.extend(defined_versions(contents));
            if tree.get(&path).is_none() {
                pending.push((name.clone(), elf_dependencies(contents)?));
                copy_with_links(tree, available, &path);
            }
        }
        if let Some(missing) = needs.versions.difference(&provided).next() {
            bail!(
                "{file} needs {missing}, which the image's libraries do not provide; build it on the Debian release of the image, or on an older one"
            );
        }
    }
    Ok(())
}

/// systemd's programs have the directory of their private library in their search path.
fn library_path(name: &str) -> PathBuf {
    let is_private = name.starts_with("libsystemd-shared");
    let dir = Path::new(LIBRARY_DIR).join(if is_private { "systemd" } else { "" });
    dir.join(name)
}

/// Adds a library that no ELF header names.
///
/// # Errors
/// It is not available.
pub(crate) fn add_library(tree: &mut FileTree, available: &FileTree, name: &str) -> Result<()> {
    available.contents(&library_path(name))?;
    copy_with_links(tree, available, &library_path(name));
    Ok(())
}

/// The oldest version of glibc that a program runs with, as in `2.34`.
///
/// # Errors
/// The program does not use glibc.
pub(crate) fn glibc_version_min(program: &[u8]) -> Result<String> {
    let versions = elf_dependencies(program)?.versions;
    let minors = versions.iter().filter_map(|version| {
        let minor = version.strip_prefix("GLIBC_2.")?.split('.').next()?;
        minor.parse::<u32>().ok()
    });
    let minor = minors.max().context("the program does not use glibc")?;
    Ok(format!("2.{minor}"))
}

/// Copies a file, following and including symbolic links.
fn copy_with_links(tree: &mut FileTree, available: &FileTree, path: &Path) {
    let mut path = path.to_owned();
    while let Some(entry) = available.get(&path) {
        tree.insert(&path, entry.clone());
        let FileEntry::Link(target) = entry else {
            return;
        };
        path = resolve_link(&path, target);
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Dependencies {
    /// The names of libraries, and the absolute path of the dynamic loader.
    libraries: Vec<String>,
    versions: BTreeSet<String>,
}

/// The dependencies of a 64-bit ELF file; none for other files.
fn elf_dependencies(contents: &[u8]) -> Result<Dependencies> {
    if !contents.starts_with(b"\x7fELF\x02") {
        return Ok(Dependencies::default());
    }
    let header = FileHeader64::<Endianness>::parse(contents)?;
    let endian = header.endian()?;
    let segments = header.program_headers(endian, contents)?;
    let mut needs = Dependencies::default();
    for segment in segments {
        if segment.p_type(endian) == PT_INTERP {
            let loader = segment.data(endian, contents).unwrap_or_default();
            let text = String::from_utf8_lossy(loader);
            needs.libraries.push(text.trim_end_matches('\0').to_owned());
        }
    }
    let sections = header.sections(endian, contents)?;
    let Some((dynamic, strings)) = sections.dynamic(endian, contents)? else {
        return Ok(needs);
    };
    let strings = sections.strings(endian, contents, strings)?;
    for entry in dynamic {
        if entry.d_tag.get(endian) == DT_NEEDED {
            let name = u32::try_from(entry.d_val.get(endian))?;
            let name = strings.get(name).ok().context("a library has no name")?;
            needs.libraries.push(String::from_utf8_lossy(name).into());
        }
    }
    if let Some((mut verneeds, index)) = sections.gnu_verneed(endian, contents)? {
        let strings = sections.strings(endian, contents, index)?;
        while let Some((_, mut aux)) = verneeds.next()? {
            while let Some(version) = aux.next()? {
                let name = version.name(endian, strings)?;
                let name = String::from_utf8_lossy(name).into_owned();
                if VERSION_PREFIXES.iter().any(|v| name.starts_with(v)) {
                    needs.versions.insert(name);
                }
            }
        }
    }
    Ok(needs)
}

/// The symbol versions that a library defines.
fn defined_versions(library: &[u8]) -> Vec<String> {
    let read = || -> Result<Vec<String>> {
        let header = FileHeader64::<Endianness>::parse(library)?;
        let endian = header.endian()?;
        let sections = header.sections(endian, library)?;
        let mut found = Vec::new();
        if let Some((mut verdefs, index)) = sections.gnu_verdef(endian, library)? {
            let strings = sections.strings(endian, library, index)?;
            while let Some((_, mut aux)) = verdefs.next()? {
                while let Some(name) = aux.next()? {
                    let name = name.name(endian, strings)?;
                    found.push(String::from_utf8_lossy(name).into_owned());
                }
            }
        }
        Ok(found)
    };
    // A library that cannot be parsed defines no versions.
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree_of_host_files(paths: &[&str]) -> FileTree {
        let mut tree = FileTree::default();
        for path in paths {
            let to = Path::new("/usr").join(path.trim_start_matches("/"));
            tree.copy_host_file(Path::new(path), &to)
                .expect("the host has the library");
        }
        tree
    }

    #[test]
    fn libraries_are_added_recursively() {
        let libraries = [
            "/lib/x86_64-linux-gnu/libc.so.6",
            "/lib/x86_64-linux-gnu/libgcc_s.so.1",
            "/lib64/ld-linux-x86-64.so.2",
        ];
        // Some libraries list the loader as a dependency and expect it among the libraries.
        let loader = "/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2";
        let available = tree_of_host_files(&[&libraries[..], &[loader]].concat());
        let mut tree = FileTree::default();
        let program = std::env::current_exe().expect("this test");
        tree.copy_host_file(&program, Path::new("/test"))
            .expect("readable");
        // The loader has no dependencies.
        let result = add_needed_libraries(&mut tree, &available);
        assert!(result.is_ok(), "{result:?}");
        for library in libraries {
            let at = Path::new("/usr").join(library.trim_start_matches("/"));
            assert!(tree.get(&at).is_some(), "{library}");
        }
        let mut without_libraries = FileTree::default();
        without_libraries
            .copy_host_file(&program, Path::new("/test"))
            .expect("readable");
        let e = add_needed_libraries(&mut without_libraries, &FileTree::default())
            .expect_err("no library is available");
        assert!(e.to_string().contains("no package in the recipe"), "{e}");
    }

    #[test]
    fn scripts_have_no_dependencies() {
        assert_eq!(
            elf_dependencies(b"#!/bin/sh").expect("a text"),
            Dependencies::default()
        );
    }
}
