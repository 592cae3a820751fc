//! Reads the ELF headers of programs in a file tree, adds the shared libraries that they need, and
//! checks their symbol versions and what they need of a host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::Architecture;
use object::Endianness;
use object::elf::{
    DT_NEEDED, DT_RPATH, DT_RUNPATH, EM_AARCH64, EM_X86_64, FileHeader64, PT_INTERP, PT_LOAD,
};
use object::read::elf::{FileHeader, ProgramHeader};

use crate::recipe::library_dir;
use crate::tree::{FileEntry, FileTree, resolve_link};

/// The prefixes of symbol versions that are checked.
const VERSION_PREFIXES: [&str; 3] = ["GLIBC_", "GLIBCXX_", "CXXABI_"];

/// The newest glibc that a release may need, that of RHEL 8 and Debian 10, as in 2.28.
const GLIBC_MINOR_MAX: u32 = 28;
/// The libraries of glibc and of gcc's run time, which every host has.
const HOST_LIBRARIES: [&str; 7] = [
    "ld-linux",
    "libc.",
    "libdl.",
    "libgcc_s.",
    "libm.",
    "libpthread.",
    "librt.",
];
/// The largest pages of arm64.
const ARM64_PAGE_BYTES_MAX: u64 = 64 << 10;

/// The libraries of the packages of an architecture.
#[derive(Debug)]
pub(crate) struct Libraries {
    pub(crate) architecture: Architecture,
    pub(crate) files: FileTree,
}

/// Adds the libraries that the programs and libraries of a tree need.
///
/// # Errors
/// A library is not available, or lacks a symbol version.
pub(crate) fn add_needed_libraries(tree: &mut FileTree, from: &Libraries) -> Result<()> {
    let available = &from.files;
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
                None => library_path(from.architecture, name),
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
fn library_path(architecture: Architecture, name: &str) -> PathBuf {
    let is_private = name.starts_with("libsystemd-shared");
    let dir = Path::new(&library_dir(architecture)).join(if is_private { "systemd" } else { "" });
    dir.join(name)
}

/// Adds a library that no ELF header names.
///
/// # Errors
/// It is not available.
pub(crate) fn add_library(tree: &mut FileTree, from: &Libraries, name: &str) -> Result<()> {
    let path = library_path(from.architecture, name);
    from.files.contents(&path)?;
    copy_with_links(tree, &from.files, &path);
    Ok(())
}

/// The architecture of a program, of which the first 64 bytes suffice.
///
/// # Errors
/// It is not a program for one of them.
pub fn architecture_of(program: &[u8]) -> Result<Architecture> {
    let header = FileHeader64::<Endianness>::parse(program)?;
    match header.e_machine(header.endian()?) {
        EM_X86_64 => Ok(Architecture::Amd64),
        EM_AARCH64 => Ok(Architecture::Arm64),
        _ => bail!("the program is for neither amd64 nor arm64"),
    }
}

/// What a program needs of a host.
#[derive(Debug)]
pub(crate) struct HostNeeds {
    /// The oldest glibc that it runs with, as in 2.34; zero if it is static.
    pub(crate) glibc_minor: u32,
    dependencies: Dependencies,
}

impl HostNeeds {
    /// Whether it needs libstdc++.
    pub(crate) fn has_cxx(&self) -> bool {
        let mut libraries = self.dependencies.libraries.iter();
        libraries.any(|name| name.starts_with("libstdc++"))
    }
}

/// What a program needs of a host.
///
/// # Errors
/// The program is damaged.
pub(crate) fn host_needs(program: &[u8]) -> Result<HostNeeds> {
    let dependencies = elf_dependencies(program)?;
    let minors = dependencies.versions.iter().filter_map(|version| {
        let minor = version.strip_prefix("GLIBC_2.")?.split('.').next()?;
        minor.parse::<u32>().ok()
    });
    Ok(HostNeeds {
        glibc_minor: minors.max().unwrap_or(0),
        dependencies,
    })
}

/// Checks that a program runs on every current Linux of an architecture.
///
/// # Errors
/// It is for another architecture, needs a glibc after 2.28 or a further library, looks for
/// libraries in a directory of the build machine, or does not load with large pages.
pub fn check_portable(program: &[u8], architecture: Architecture) -> Result<()> {
    let found = architecture_of(program)?;
    ensure!(found == architecture, "it is for {found}");
    let HostNeeds {
        glibc_minor,
        dependencies,
    } = host_needs(program)?;
    for library in &dependencies.libraries {
        let name = library.rsplit('/').next().unwrap_or(library);
        let is_common = HOST_LIBRARIES.iter().any(|start| name.starts_with(start));
        ensure!(is_common, "it needs {name}");
    }
    ensure!(
        glibc_minor <= GLIBC_MINOR_MAX,
        "it needs glibc 2.{glibc_minor}, and hosts may have 2.{GLIBC_MINOR_MAX}"
    );
    ensure!(
        !dependencies.has_search_path,
        "it has a search path for libraries"
    );
    ensure!(
        architecture != Architecture::Arm64 || dependencies.page_bytes_max >= ARM64_PAGE_BYTES_MAX,
        "it loads only with pages of up to {} bytes",
        dependencies.page_bytes_max
    );
    Ok(())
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
    has_search_path: bool,
    /// The smallest alignment of a segment.
    page_bytes_max: u64,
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
    let loaded = segments.iter().filter(|s| s.p_type(endian) == PT_LOAD);
    needs.page_bytes_max = loaded.map(|s| s.p_align(endian)).min().unwrap_or(0);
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
        needs.has_search_path |= [DT_RPATH, DT_RUNPATH].contains(&entry.d_tag.get(endian));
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
        let architecture = Architecture::CURRENT;
        let dir = format!("/lib/{}-linux-gnu", architecture.machine());
        let (loader_dir, loader) = match architecture {
            Architecture::Amd64 => ("/lib64", "ld-linux-x86-64.so.2"),
            Architecture::Arm64 => ("/lib", "ld-linux-aarch64.so.1"),
        };
        let libraries = [
            &*format!("{dir}/libc.so.6"),
            &*format!("{dir}/libgcc_s.so.1"),
            &*format!("{loader_dir}/{loader}"),
        ];
        // Some libraries list the loader as a dependency and expect it among the libraries.
        let loader = &*format!("{dir}/{loader}");
        let mut available = Libraries {
            architecture,
            files: tree_of_host_files(&[&libraries[..], &[loader]].concat()),
        };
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
        available.files = FileTree::default();
        let e = add_needed_libraries(&mut without_libraries, &available)
            .expect_err("no library is available");
        assert!(e.to_string().contains("no package in the recipe"), "{e}");
    }

    #[test]
    fn a_program_that_some_hosts_cannot_run_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let refusal = |options: &str, architecture| {
            let script = format!(
                "echo 'int puts(char *); void _start() {{ puts(0); }} int main() {{}}' | cc -x c - -x none -o p {options}"
            );
            let mut shell = std::process::Command::new("sh");
            crate::command::run(shell.args(["-c", &script]).current_dir(&dir)).expect("compiled");
            let program = std::fs::read(dir.path().join("p")).expect("readable");
            let checked = check_portable(&program, architecture);
            checked.err().map_or_default(|e| e.to_string())
        };
        let own = Architecture::CURRENT;
        assert_eq!(refusal("-nostartfiles", own), "");
        for other in Architecture::ALL.into_iter().filter(|a| *a != own) {
            assert_eq!(refusal("-nostartfiles", other), format!("it is for {own}"));
        }
        for (options, wanted) in [
            ("-D_start=other", "it needs glibc 2.3"),
            (
                "-nostartfiles -Wl,--no-as-needed -lstdc++",
                "it needs libstdc++",
            ),
            ("-nostartfiles -Wl,-rpath,/opt", "a search path"),
        ] {
            let refusal = refusal(options, own);
            assert!(refusal.contains(wanted), "{options}: {refusal}");
        }
    }

    #[test]
    fn scripts_have_no_dependencies() {
        assert_eq!(
            elf_dependencies(b"#!/bin/sh").expect("a text"),
            Dependencies::default()
        );
    }
}
