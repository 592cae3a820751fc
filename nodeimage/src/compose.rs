//! Composes the node image's root file system and initramfs in memory, from Debian packages and
//! Kontiki's programs. Runs `strip`, `modinfo` and `depmod`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::Architecture;

use crate::command::run;
use crate::libraries::Libraries;
use crate::lock::PackageLock;
use crate::recipe::{self, DMSETUP_PATH, GRUB_MKIMAGE_PATH, Package};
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
const LINKS: [(&str, &str); 20] = [
    ("/bin", "usr/bin"),
    ("/sbin", "usr/sbin"),
    ("/lib", "usr/lib"),
    ("/lib64", "usr/lib64"),
    // iSCSI drivers run it in the host's mount namespace, with a `PATH` of their own.
    ("/usr/bin/iscsiadm", "../sbin/iscsiadm"),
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
    /// GRUB's parts, and the program that links them with its libraries; only for amd64.
    pub(crate) grub: Option<FileTree>,
}

/// Composes the contents. `packages` are the kernel and those of [`recipe::packages`], in order.
/// `stage1` is the init program of the initramfs.
///
/// # Errors
/// A package lacks a file of the recipe, or a program lacks a library.
pub(crate) fn compose(
    architecture: Architecture,
    packages: &[PathBuf],
    program: &Path,
    stage1: &Path,
) -> Result<ImageContents> {
    let (kernel, packages) = packages
        .split_first()
        .context("the package list has no kernel")?;
    let packages = recipe::packages(architecture).zip(packages);
    let (mut root, library_files) = unpack_packages(architecture, packages)?;
    let mut grub = None;
    if let Some(mkimage) = root.remove(Path::new(GRUB_MKIMAGE_PATH)) {
        let grub = grub.insert(FileTree::default());
        root.move_subtree_to(Path::new("/usr/lib/grub"), grub);
        grub.insert(GRUB_MKIMAGE_PATH, mkimage);
        libraries::add_needed_libraries(grub, &library_files)?;
    }
    for name in recipe::LOADED_LIBRARIES {
        libraries::add_library(&mut root, &library_files, name)?;
    }
    let mut efi = FileTree::default();
    root.move_subtree_to(Path::new("/usr/lib/systemd/boot/efi"), &mut efi);
    let dmsetup = root.remove(Path::new(DMSETUP_PATH));
    let dmsetup = dmsetup.context("the recipe has no dmsetup")?;
    bundle_certificates(&mut root)?;
    root.add_file(KONTIKI_PATH, program_for(architecture, program)?, 0o755);
    libraries::add_needed_libraries(&mut root, &library_files)?;
    let (kernel, modules) = unpack_kernel(architecture, kernel)?;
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
        grub,
    })
}

/// As [`unpack_packages`], for some packages and all that provide libraries. `files` are the
/// packages of the lock.
pub(crate) fn unpack_with_libraries(
    lock: &PackageLock,
    files: &[PathBuf],
    is_wanted: impl Fn(&Package) -> bool,
) -> Result<(FileTree, Libraries)> {
    let packages = recipe::packages(lock.architecture)
        .filter(|package| package.files.is_empty() || is_wanted(package))
        .map(|package| Ok((package, &files[lock.position(package.name)?])));
    unpack_packages(lock.architecture, packages.collect::<Result<Vec<_>>>()?)
}

/// The files that the recipe takes from these packages, and apart from them their libraries.
fn unpack_packages<'a>(
    architecture: Architecture,
    packages: impl IntoIterator<Item = (Package, &'a PathBuf)>,
) -> Result<(FileTree, Libraries)> {
    let mut root = FileTree::default();
    let mut library_files = Libraries {
        architecture,
        files: FileTree::default(),
    };
    for (recipe, package) in packages {
        for (path, entry) in unpack_package(architecture, &recipe, package)?.entries() {
            let target_tree = if is_library(architecture, path) {
                &mut library_files.files
            } else {
                &mut root
            };
            target_tree.insert(path, entry.clone());
        }
    }
    Ok((root, library_files))
}

/// The files that the recipe takes from a package, with its copyright file. A package for which it
/// lists none provides its libraries.
///
/// # Errors
/// The package lacks a file.
fn unpack_package(
    architecture: Architecture,
    recipe: &Package,
    package: &Path,
) -> Result<FileTree> {
    let copyright = format!("/usr/share/doc/{}/copyright", recipe.name);
    let library_dir = recipe::library_dir(architecture);
    let listed = recipe
        .files
        .iter()
        .map(|f| f.replacen("LIB", &library_dir, 1));
    let listed: Vec<String> = listed.collect();
    let files = deb::unpack(package, |p| {
        let selects = |f: &String| p == Path::new(f) || f.ends_with('/') && p.starts_with(f);
        let is_wanted = listed.iter().any(selects) || p == Path::new(&copyright);
        is_wanted || listed.is_empty() && is_library(architecture, p)
    })?;
    for file in &listed {
        if !files.entries().any(|(p, _)| p.starts_with(file)) {
            bail!("{} has no {file}", package.display());
        }
    }
    Ok(files)
}

fn is_library(architecture: Architecture, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let parent = path.parent().unwrap_or(path);
    let dir = &recipe::library_dir(architecture);
    // The last two have the dynamic loader.
    let dirs = [dir, &format!("{dir}/systemd"), "/usr/lib", "/usr/lib64"];
    name.contains(".so") && dirs.iter().any(|dir| parent == Path::new(dir))
}

/// As [`strip_debug_info`], for a program that has to be one for this architecture.
pub(crate) fn program_for(architecture: Architecture, program: &Path) -> Result<Vec<u8>> {
    let stripped = strip_debug_info(program)?;
    let found = libraries::architecture_of(&stripped)?;
    ensure!(
        found == architecture,
        "{} is for {found}, not for {architecture}",
        program.display()
    );
    Ok(stripped)
}

/// A program without debug information, which is most of its size. Function names stay for
/// backtraces.
///
/// # Errors
/// `strip` is not installed, or does not support the file.
pub fn strip_debug_info(program: &Path) -> Result<Vec<u8>> {
    let copy = tempfile::NamedTempFile::new()?;
    let unusable = || format!("cannot use the program {}", program.display());
    let contents = std::fs::read(program).with_context(unusable)?;
    let architecture = libraries::architecture_of(&contents).with_context(unusable)?;
    let mut strip = Command::new(recipe::tool(architecture, "strip"));
    run(strip
        .args(["--strip-debug", "-o"])
        .args([copy.path(), program]))?;
    Ok(std::fs::read(copy.path())?)
}

/// Concatenates all CA certificates into the bundle that programs expect.
pub(crate) fn bundle_certificates(root: &mut FileTree) -> Result<()> {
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

pub(crate) fn add_system_files(root: &mut FileTree) {
    for path in DIRECTORIES {
        root.insert(path, FileEntry::Directory);
    }
    for (path, target) in LINKS {
        root.add_symlink(path, target);
    }
    // The module would create `bond0` itself, in another mode than the configured one.
    root.add_file(
        "/usr/lib/modprobe.d/kontiki.conf",
        "options bonding max_bonds=0\n",
        0o644,
    );
    root.add_file("/etc/passwd", PASSWD, 0o644);
    root.add_file("/etc/group", GROUP, 0o644);
    root.add_file("/etc/nsswitch.conf", NSSWITCH, 0o644);
    let release = format!(
        "NAME=Kontiki\nID=kontiki\nPRETTY_NAME=\"Kontiki {0}\"\nVERSION_ID={0}\n",
        env!("CARGO_PKG_VERSION")
    );
    root.add_file("/etc/os-release", release, 0o644);
}

/// The kernel image, and its configuration and modules with the indices of `depmod`.
fn unpack_kernel(architecture: Architecture, package: &Path) -> Result<(Vec<u8>, FileTree)> {
    let is_kernel = |p: &Path| p.starts_with("/boot/") && p.to_string_lossy().contains("vmlinuz");
    // Longhorn and Cilium read the kernel's features from it.
    let is_config = |p: &Path| p.to_string_lossy().starts_with("/boot/config-");
    let is_copyright = |p: &Path| p.starts_with("/usr/share/doc") && p.ends_with("copyright");
    let recipe = recipe::modules(architecture);
    let is_omitted = |p: &Path| {
        let path = p.to_string_lossy();
        let (_, below) = path.split_once("/kernel/").unwrap_or_default();
        let mut dirs = recipe.omitted.split_whitespace();
        dirs.any(|dir| Path::new(below).starts_with(dir))
    };
    let files = deb::unpack(package, |p| {
        is_kernel(p) || is_config(p) || is_copyright(p) || p.starts_with(MODULES_DIR)
    })?;
    let kept = with_dependencies(&files, recipe.kept)?;
    let (mut modules, mut image) = (FileTree::default(), None);
    for (path, entry) in files.entries() {
        match entry {
            FileEntry::File { contents, .. } if is_kernel(path) => image = Some(contents.clone()),
            _ if is_omitted(path) && !kept.contains(&path) => {}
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

/// The name of a module, as the kernel spells it.
fn module_name(path: &str) -> String {
    let file = path.rsplit('/').next().unwrap_or(path);
    file.split('.').next().unwrap_or(file).replace('-', "_")
}

/// The files of these modules and of all that they need.
fn with_dependencies<'a>(kernel: &'a FileTree, names: &str) -> Result<Vec<&'a Path>> {
    let modules = kernel
        .entries()
        .map(|(path, _)| (path.to_string_lossy(), path));
    let modules = modules.filter(|(text, _)| text.contains(".ko"));
    let modules: BTreeMap<_, _> = modules
        .map(|(text, path)| (module_name(&text), path))
        .collect();
    let scratch = tempfile::tempdir()?;
    let mut pending: Vec<String> = names.split_whitespace().map(module_name).collect();
    let mut found = Vec::new();
    while let Some(name) = pending.pop() {
        let path = modules.get(&name);
        let path = *path.with_context(|| format!("the kernel has no module {name}"))?;
        if !found.contains(&path) {
            found.push(path);
            let copy = scratch.path().join(path.file_name().unwrap_or_default());
            std::fs::write(&copy, kernel.contents(path)?)?;
            let needs = run(Command::new("/sbin/modinfo")
                .args(["-F", "depends"])
                .arg(copy))?;
            let needs = needs.trim().split(',').filter(|name| !name.is_empty());
            pending.extend(needs.map(module_name));
        }
    }
    Ok(found)
}

/// The kernel release, which is the name of the modules' directory.
fn kernel_release(modules: &FileTree) -> Result<String> {
    let mut dir_names = modules
        .entries()
        .filter_map(|(p, _)| p.strip_prefix(MODULES_DIR).ok()?.iter().next());
    let release = dir_names.next().context("the kernel has no modules")?;
    Ok(release.to_string_lossy().into_owned())
}

/// The initramfs: the init program and `dmsetup` with their libraries, and modules. Each line of
/// `/modules/index` has a pattern for the aliases of devices, and the files to load for them.
fn build_initramfs(
    modules: &FileTree,
    stage1: &Path,
    dmsetup: FileEntry,
    library_files: &Libraries,
) -> Result<FileTree> {
    let architecture = library_files.architecture;
    let mut tree = FileTree::default();
    tree.add_file("/init", program_for(architecture, stage1)?, 0o755);
    tree.insert(DMSETUP_PATH, dmsetup);
    libraries::add_needed_libraries(&mut tree, library_files)?;
    tree.add_symlink("/lib64", "usr/lib64");
    tree.add_symlink("/lib", "usr/lib");
    for directory in ["/dev", "/iso", "/proc", "/root", "/sys"] {
        tree.insert(directory, FileEntry::Directory);
    }
    let release_dir = Path::new(MODULES_DIR).join(kernel_release(modules)?);
    let read = |name| modules.contents(&release_dir.join(name));
    let dependencies = String::from_utf8_lossy(read("modules.dep")?);
    let aliases = String::from_utf8_lossy(read("modules.alias")?);
    let mut index = String::new();
    let mut add = |patterns: &[&str], names: &[&str]| -> Result<()> {
        let mut files = Vec::new();
        for path in load_order(&dependencies, names) {
            let name = path.rsplit('/').next().unwrap_or_default().to_owned();
            let contents = modules.contents(&release_dir.join(&path))?;
            tree.add_file(format!("/modules/{name}"), contents, 0o644);
            files.push(name);
        }
        for pattern in patterns {
            writeln!(index, "{pattern} {}", files.join(" "))?;
        }
        Ok(())
    };
    let words = |text: &'static str| text.split_whitespace().collect::<Vec<_>>();
    add(&["always"], &words(recipe::INITRAMFS_MODULES))?;
    add(&["iso"], &words(recipe::ISO_MODULES))?;
    let mut patterns: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in aliases.lines().filter_map(|l| l.strip_prefix("alias ")) {
        let (pattern, name) = line.rsplit_once(' ').unwrap_or_default();
        patterns.entry(name).or_default().push(pattern);
    }
    for entry in recipe::modules(architecture).for_disks.split_whitespace() {
        let dir = format!("kernel/{entry}/");
        let paths = dependencies.lines().filter_map(|l| l.split(':').next());
        let mut names: Vec<String> = paths
            .filter(|p| p.starts_with(&dir))
            .map(module_name)
            .collect();
        if !entry.contains('/') {
            names.push(module_name(entry));
        }
        names.retain(|name| patterns.contains_key(&**name));
        ensure!(!names.is_empty(), "the kernel has no module {entry}");
        for name in names {
            add(&patterns[&*name], &[&name])?;
        }
    }
    tree.add_file("/modules/index", index, 0o644);
    Ok(tree)
}

/// The files of these modules, each after its dependencies. Modules that the kernel lacks are
/// omitted.
fn load_order(modules_dep: &str, wanted: &[&str]) -> Vec<String> {
    let needs: BTreeMap<String, (&str, &str)> = modules_dep
        .lines()
        .filter_map(|l| l.split_once(':'))
        .map(|(path, needs)| (module_name(path), (path, needs)))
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
