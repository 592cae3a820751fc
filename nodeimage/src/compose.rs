//! Composes the node image's root file system and initramfs in memory, from Debian packages and
//! Kontiki's programs. Runs `strip` and `depmod`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::command::run;
use crate::recipe::{DMSETUP_PATH, INITRAMFS_MODULES, LIBRARY_DIR, PACKAGES};
use crate::tree::{FileEntry, FileTree};
use crate::{deb, libraries};

/// The path of `kontiki` in the image.
pub(crate) const KONTIKI_PATH: &str = "/usr/bin/kontiki";
const MODULES_DIR: &str = "/usr/lib/modules";
/// Mount points, and directories that programs expect.
const DIRECTORIES: [&str; 8] = [
    "/boot",
    "/dev",
    "/etc/kontiki",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/var",
];
/// Symbolic links: for merged `/usr`, for alternative program names, and for files that are written
/// at run time.
const LINKS: [(&str, &str); 19] = [
    ("/bin", "usr/bin"),
    ("/sbin", "usr/sbin"),
    ("/lib", "usr/lib"),
    ("/lib64", "usr/lib64"),
    ("/usr/sbin/modprobe", "../bin/kmod"),
    ("/usr/sbin/iptables", "xtables-nft-multi"),
    ("/usr/sbin/iptables-save", "xtables-nft-multi"),
    ("/usr/sbin/iptables-restore", "xtables-nft-multi"),
    ("/usr/sbin/ip6tables", "xtables-nft-multi"),
    ("/usr/sbin/ip6tables-save", "xtables-nft-multi"),
    ("/usr/sbin/ip6tables-restore", "xtables-nft-multi"),
    ("/etc/hostname", "../run/hostname"),
    ("/etc/hosts", "../run/hosts"),
    ("/etc/machine-id", "../run/machine-id"),
    ("/etc/mtab", "../proc/self/mounts"),
    ("/etc/resolv.conf", "../run/resolv.conf"),
    // Third-party CNI plugins and drivers install files in these directories.
    ("/etc/cni", "../var/etc/cni"),
    ("/opt", "var/opt"),
    ("/usr/libexec/kubernetes", "../../var/libexec/kubernetes"),
];
const PASSWD: &str = "root:x:0:0:root:/:/nonexistent\nnobody:x:65534:65534:nobody:/:/nonexistent\n";
const GROUP: &str = "root:x:0:\nnogroup:x:65534:\n";
const NSSWITCH: &str =
    "passwd: files\ngroup: files\nhosts: files dns\nprotocols: files\nservices: files\n";
const CA_BUNDLE_PATH: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The contents of an image.
#[derive(Debug)]
pub(crate) struct ImageContents {
    /// The root file system.
    pub(crate) root: FileTree,
    /// The initramfs.
    pub(crate) initramfs: FileTree,
    /// The kernel image.
    pub(crate) kernel: Vec<u8>,
    /// The boot loader and the stub of unified kernel images.
    pub(crate) efi: FileTree,
}

/// Composes the contents. `packages` are the kernel and all packages of the recipe (`PACKAGES`,
/// which lists the files to take from each), in order. `stage1` is the init program of the
/// initramfs.
///
/// # Errors
/// A package lacks a file of the recipe, or a program lacks a library.
pub(crate) fn compose(
    packages: &[PathBuf],
    program: &Path,
    stage1: &Path,
) -> Result<ImageContents> {
    let (kernel, packages) = packages
        .split_first()
        .context("the package list has no kernel")?;
    let (mut root, mut library_files) = (FileTree::default(), FileTree::default());
    for (recipe, package) in PACKAGES.iter().zip(packages) {
        let copyright = format!("/usr/share/doc/{}/copyright", recipe.name);
        // A package for which the recipe lists no files only provides shared libraries.
        let is_library = |p: &Path| recipe.files.is_empty() && is_library(p);
        let is_wanted = |p: &Path| {
            let selects = |f: &&str| p == Path::new(f) || f.ends_with('/') && p.starts_with(f);
            recipe.files.iter().any(selects) || p == Path::new(&copyright)
        };
        let files = deb::unpack(package, |p| is_wanted(p) || is_library(p))?;
        for file in recipe.files {
            if !files.entries().any(|(p, _)| p.starts_with(file)) {
                bail!("{} has no {file}", package.display());
            }
        }
        for (path, entry) in files.entries() {
            let target_tree = if is_library(path) {
                &mut library_files
            } else {
                &mut root
            };
            target_tree.insert(path, entry.clone());
        }
    }
    let mut efi = FileTree::default();
    root.move_subtree_to(Path::new("/usr/lib/systemd/boot/efi"), &mut efi);
    let dmsetup = root.remove(Path::new(DMSETUP_PATH));
    let dmsetup = dmsetup.context("the recipe has no dmsetup")?;
    bundle_certificates(&mut root)?;
    root.add_file(KONTIKI_PATH, strip_debug_info(program)?, 0o755);
    libraries::add_needed_libraries(&mut root, &library_files)?;
    let (kernel, modules) = unpack_kernel(kernel)?;
    let initramfs = build_initramfs(&modules, stage1, dmsetup, &library_files)?;
    for (path, entry) in modules.entries() {
        root.insert(path, entry.clone());
    }
    add_system_files(&mut root);
    Ok(ImageContents {
        root,
        initramfs,
        kernel,
        efi,
    })
}

fn is_library(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let parent = path.parent().unwrap_or(path);
    name.contains(".so") && (parent == Path::new(LIBRARY_DIR) || parent == Path::new("/usr/lib64"))
}

/// A program without debug information, which is most of its size. Function names stay for
/// backtraces.
///
/// # Errors
/// `strip` is not installed, or does not support the file.
pub fn strip_debug_info(program: &Path) -> Result<Vec<u8>> {
    let copy = tempfile::NamedTempFile::new()?;
    let mut strip = Command::new("strip");
    run(strip
        .args(["--strip-debug", "-o"])
        .args([copy.path(), program]))?;
    Ok(std::fs::read(copy.path())?)
}

/// Concatenates all CA certificates into the bundle that programs expect.
fn bundle_certificates(root: &mut FileTree) -> Result<()> {
    let mut ca_files = FileTree::default();
    root.move_subtree_to(Path::new("/usr/share/ca-certificates"), &mut ca_files);
    let mut bundle = Vec::new();
    for (_, entry) in ca_files.entries() {
        if let FileEntry::File { contents, .. } = entry {
            bundle.extend_from_slice(contents);
        }
    }
    if bundle.is_empty() {
        bail!("the package ca-certificates contains no certificates");
    }
    root.add_file(CA_BUNDLE_PATH, bundle, 0o644);
    Ok(())
}

fn add_system_files(root: &mut FileTree) {
    for path in DIRECTORIES {
        root.insert(path, FileEntry::Directory);
    }
    for (path, target) in LINKS {
        root.add_symlink(path, target);
    }
    root.add_file("/etc/passwd", PASSWD, 0o644);
    root.add_file("/etc/group", GROUP, 0o644);
    root.add_file("/etc/nsswitch.conf", NSSWITCH, 0o644);
    let release = format!(
        "NAME=Kontiki\nID=kontiki\nPRETTY_NAME=\"Kontiki {0}\"\nVERSION_ID={0}\n",
        env!("CARGO_PKG_VERSION")
    );
    root.add_file("/etc/os-release", release, 0o644);
}

/// The kernel image, and its modules with the indices of `depmod`.
fn unpack_kernel(package: &Path) -> Result<(Vec<u8>, FileTree)> {
    let is_kernel = |p: &Path| p.starts_with("/boot/") && p.to_string_lossy().contains("vmlinuz");
    let is_copyright = |p: &Path| p.starts_with("/usr/share/doc") && p.ends_with("copyright");
    let files = deb::unpack(package, |p| {
        is_kernel(p) || is_copyright(p) || p.starts_with(MODULES_DIR)
    })?;
    let (mut modules, mut image) = (FileTree::default(), None);
    for (path, entry) in files.entries() {
        match entry {
            FileEntry::File { contents, .. } if is_kernel(path) => image = Some(contents.clone()),
            _ if path.starts_with("/boot") => {}
            _ => modules.insert(path, entry.clone()),
        }
    }
    let image = image.with_context(|| format!("{} has no kernel", package.display()))?;
    let release = kernel_release(&modules)?;
    let scratch = tempfile::tempdir()?;
    let mut unmerged = FileTree::default();
    for (path, entry) in modules
        .entries()
        .filter(|(p, _)| p.starts_with(MODULES_DIR))
    {
        // depmod only supports `/lib/modules`.
        unmerged.insert(
            Path::new("/").join(path.strip_prefix("/usr")?),
            entry.clone(),
        );
    }
    unmerged.write_to_dir(scratch.path())?;
    run(Command::new("/sbin/depmod")
        .arg("-b")
        .arg(scratch.path())
        .arg(&release))?;
    let index_dir = scratch.path().join("lib/modules").join(&release);
    for index_file in std::fs::read_dir(&index_dir)? {
        let index_file = index_file?;
        if index_file.file_type()?.is_file() {
            let to = Path::new(MODULES_DIR)
                .join(&release)
                .join(index_file.file_name());
            modules.add_file(to, std::fs::read(index_file.path())?, 0o644);
        }
    }
    Ok((image, modules))
}

/// The kernel release, which is the name of the modules' directory.
fn kernel_release(modules: &FileTree) -> Result<String> {
    let mut dir_names = modules
        .entries()
        .filter_map(|(p, _)| p.strip_prefix(MODULES_DIR).ok()?.iter().next());
    let release = dir_names.next().context("the kernel has no modules")?;
    Ok(release.to_string_lossy().into_owned())
}

/// The initramfs: the init program and `dmsetup` with their libraries, and the modules to load,
/// numbered in load order.
fn build_initramfs(
    modules: &FileTree,
    stage1: &Path,
    dmsetup: FileEntry,
    library_files: &FileTree,
) -> Result<FileTree> {
    let mut tree = FileTree::default();
    tree.add_file("/init", strip_debug_info(stage1)?, 0o755);
    tree.insert(DMSETUP_PATH, dmsetup);
    libraries::add_needed_libraries(&mut tree, library_files)?;
    tree.add_symlink("/lib64", "usr/lib64");
    tree.add_symlink("/lib", "usr/lib");
    for directory in ["/dev", "/iso", "/modules", "/proc", "/root", "/sys"] {
        tree.insert(directory, FileEntry::Directory);
    }
    let release_dir = Path::new(MODULES_DIR).join(kernel_release(modules)?);
    let modules_dep = modules.contents(&release_dir.join("modules.dep"))?;
    for (i, path) in load_order(&String::from_utf8_lossy(modules_dep), &INITRAMFS_MODULES)
        .iter()
        .enumerate()
    {
        let name = Path::new(path).file_name().unwrap_or_default();
        let to = format!("/modules/{i:02}-{}", name.to_string_lossy());
        tree.add_file(to, modules.contents(&release_dir.join(path))?, 0o644);
    }
    Ok(tree)
}

/// The files of these modules, each after its dependencies. Modules that the kernel lacks are
/// omitted.
fn load_order(modules_dep: &str, wanted: &[&str]) -> Vec<String> {
    let name = |path: &str| {
        let file = path.rsplit('/').next().unwrap_or(path);
        file.trim_end_matches(".ko").replace('-', "_")
    };
    let needs: BTreeMap<String, (&str, &str)> = modules_dep
        .lines()
        .filter_map(|l| l.split_once(':'))
        .map(|(path, needs)| (name(path), (path, needs)))
        .collect();
    let mut order: Vec<String> = Vec::new();
    for wanted in wanted {
        if let Some((path, needs)) = needs.get(&wanted.replace('-', "_")) {
            // `modules.dep` lists dependencies in reverse load order.
            for file in needs.split_whitespace().rev().chain([*path]) {
                if !order.iter().any(|o| o == file) {
                    order.push(file.to_owned());
                }
            }
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_loaded_after_their_dependencies() {
        let list = "kernel/a/virtio.ko:\n\
            kernel/a/virtio_ring.ko: kernel/a/virtio.ko\n\
            kernel/b/xen-blk.ko: kernel/a/virtio_ring.ko kernel/a/virtio.ko\n\
            kernel/c/other.ko:\n";
        let order = load_order(list, &["xen-blk", "virtio", "builtin"]);
        let want = [
            "kernel/a/virtio.ko",
            "kernel/a/virtio_ring.ko",
            "kernel/b/xen-blk.ko",
        ];
        assert_eq!(order, want);
    }
}
