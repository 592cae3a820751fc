//! Assembles a release in one directory that a web server can publish: the program in its
//! packages, the node image, and the signed manifest of both.

use std::fs;
use std::io::{BufWriter, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kontiki_machine::release::{
    KEYS_FILE, MANIFEST_FILE, PROGRAM_FILE, RUNTIME_DIR, ReleaseManifest, TRUSTED_KEYS_PATH,
};

use crate::command::run;
use crate::lock::PackageLock;
use crate::{
    FileEntry, FileTree, NodeImageFiles, ReleaseKey, compose, libraries, recipe, strip_debug_info,
};

/// The name of the Debian package in a release.
pub const DEBIAN_PACKAGE_FILE: &str = "kontiki.deb";
const CHANGELOG: &str = include_str!("../../CHANGELOG.md");
const LICENSE: &str = include_str!("../../LICENSE");
const INSTALL_SCRIPT: &str = include_str!("dist/install.sh");
/// The scripts that dpkg runs.
const MAINTAINER_SCRIPTS: [(&str, &str); 3] = [
    ("postinst", include_str!("dist/postinst")),
    ("prerm", include_str!("dist/prerm")),
    ("postrm", include_str!("dist/postrm")),
];
/// The programs of a node that runs pods. Docker's package `containerd.io` provides the first two.
const NODE_PACKAGES: &str =
    "containerd, runc, containernetworking-plugins, nftables, conntrack, iproute2, ca-certificates";

/// The contents of a release.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseInputs<'a> {
    /// The program `kontiki`.
    pub program: &'a Path,
    /// The further files of the archive for other distributions; see [`container_runtime`].
    pub runtime: &'a FileTree,
    /// Without the node image a release has only the packages.
    pub image: Option<&'a NodeImageFiles>,
    /// The public keys for the install script, one per line.
    pub trusted_keys: &'a str,
}

/// The container runtime of the node image, in the directories where `bin/kontiki` looks for it.
///
/// # Errors
/// A package cannot be downloaded into the cache.
pub fn container_runtime(lock: &PackageLock, cache: &Path) -> Result<FileTree> {
    let mut tree = FileTree::default();
    // The first package is the kernel.
    for (recipe, package) in recipe::RUNTIME.iter().zip(&lock.fetch(cache)?[1..]) {
        for (path, entry) in compose::unpack_package(recipe, package)?.entries() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let to = match entry {
                FileEntry::Directory => continue,
                _ if name == "copyright" => format!("{}.copyright", recipe.name),
                _ if path.starts_with("/usr/lib/cni") => format!("cni/{name}"),
                _ => name.into_owned(),
            };
            tree.insert(Path::new("/").join(RUNTIME_DIR).join(to), entry.clone());
        }
    }
    Ok(tree)
}

/// Writes a release to a directory, in place of an earlier one.
///
/// # Errors
/// The directory has other files than a release, or a tool is missing.
pub fn write_release(out: &Path, inputs: &ReleaseInputs<'_>, key: &ReleaseKey) -> Result<()> {
    let trusted_keys = inputs.trusted_keys;
    let is_free = match fs::read_dir(out) {
        Ok(mut entries) => entries.next().is_none(),
        Err(e) => e.kind() == ErrorKind::NotFound,
    };
    ensure!(
        is_free || out.join(MANIFEST_FILE).exists(),
        "{} is neither empty nor a release; choose another directory",
        out.display()
    );
    let out = std::path::absolute(out)?;
    let parent = out.parent().context("a release needs a directory")?;
    fs::create_dir_all(parent)?;
    let staging = tempfile::tempdir_in(parent)?;
    let dir = staging.path().join("release");
    fs::create_dir(&dir)?;
    let program = strip_debug_info(inputs.program)?;
    write_file(&dir.join(PROGRAM_FILE), &program, 0o755)?;
    write_debian_package(&program, trusted_keys, &dir.join(DEBIAN_PACKAGE_FILE))?;
    let mut archive = inputs.runtime.clone();
    archive.add_file("/bin/kontiki", program, 0o755);
    archive.add_file(format!("/{RUNTIME_DIR}/{KEYS_FILE}"), trusted_keys, 0o644);
    archive.write_tar(BufWriter::new(fs::File::create(dir.join("kontiki.tar"))?))?;
    run(Command::new("gzip").arg("-n").arg(dir.join("kontiki.tar")))?;
    let script = INSTALL_SCRIPT.replace("@KEYS@", trusted_keys.trim());
    write_file(&dir.join("install.sh"), script.as_bytes(), 0o755)?;
    fs::write(dir.join(KEYS_FILE), trusted_keys)?;
    fs::write(dir.join("release-notes.md"), release_notes(CHANGELOG))?;
    if let Some(image) = inputs.image {
        copy_image(image, &dir)?;
        write_cloud_images(&image.disk, &dir)?;
    }
    let files = fs::read_dir(&dir)?.map(|entry| Ok(entry?.path()));
    key.sign_files(&dir, &files.collect::<Result<Vec<PathBuf>>>()?)?;
    if out.join(MANIFEST_FILE).exists() {
        remove_release(&out)?;
    }
    Ok(fs::rename(dir, out)?)
}

/// Removes the files that the manifest lists, and fails if the directory has others.
fn remove_release(dir: &Path) -> Result<()> {
    let manifest = ReleaseManifest::parse_unverified(&fs::read(dir.join(MANIFEST_FILE))?)?;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        ensure!(
            name.starts_with(MANIFEST_FILE) || manifest.files.contains_key(&name),
            "{} has {name}, which is no part of a release; move it away",
            dir.display()
        );
    }
    Ok(fs::remove_dir_all(dir)?)
}

/// The raw disk is mostly empty, so it is compressed.
fn copy_image(image: &NodeImageFiles, dir: &Path) -> Result<()> {
    for file in image.files() {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if file == image.disk {
            let compressed = fs::File::create(dir.join(format!("{name}.gz")))?;
            let mut gzip = Command::new("gzip");
            run(gzip.args(["-c", "-n"]).arg(file).stdout(compressed))?;
        } else {
            fs::copy(file, dir.join(&*name))?;
        }
    }
    Ok(())
}

/// The disk in the formats that AWS and Google Cloud import.
fn write_cloud_images(disk: &Path, dir: &Path) -> Result<()> {
    run(Command::new("qemu-img")
        .args(["convert", "-O", "vmdk", "-o", "subformat=streamOptimized"])
        .args([disk, &dir.join("kontiki.vmdk")]))?;
    let work = tempfile::tempdir()?;
    let copy = work.path().join("disk.raw");
    run(Command::new("cp")
        .arg("--sparse=always")
        .args([disk, &copy]))?;
    let copy = fs::File::options().write(true).open(copy)?;
    copy.set_len(copy.metadata()?.len().next_multiple_of(1 << 30))?;
    run(Command::new("tar")
        .args([
            "--format=oldgnu",
            "--owner=0",
            "--group=0",
            "--mtime=@1",
            "-Sczf",
        ])
        .arg(dir.join("kontiki-google.tar.gz"))
        .arg("disk.raw")
        .current_dir(&work))
    .map(drop)
}

/// The newest section of the changelog.
fn release_notes(changelog: &str) -> String {
    let newest = changelog.split("\n## ").nth(1).unwrap_or_default();
    format!("# Kontiki: {}\n", newest.trim_end())
}

fn write_debian_package(program: &[u8], trusted_keys: &str, to: &Path) -> Result<()> {
    let release = ReleaseManifest::current();
    // In Debian's order of versions, `~` marks a pre-release.
    let version = release.version.to_string().replacen('-', "~", 1);
    let glibc = libraries::glibc_version_min(program)?;
    let control = format!(
        "Package: kontiki\nVersion: {version}\nArchitecture: {}\nMaintainer: The Kontiki project\n\
         Section: admin\nPriority: optional\nInstalled-Size: {}\n\
         Depends: libc6 (>= {glibc}), libgcc-s1, libstdc++6, {NODE_PACKAGES}\n\
         Description: Kubernetes in one program\n \
         A master with its own replicated store, a worker, or both.\n",
        release.architecture,
        program.len().div_ceil(1024),
    );
    let mut tree = FileTree::default();
    tree.add_file("/DEBIAN/control", control, 0o644);
    tree.add_file(TRUSTED_KEYS_PATH, trusted_keys, 0o644);
    for (name, script) in MAINTAINER_SCRIPTS {
        tree.add_file(format!("/DEBIAN/{name}"), script, 0o755);
    }
    tree.add_file("/usr/bin/kontiki", program, 0o755);
    tree.add_file("/usr/share/doc/kontiki/copyright", LICENSE, 0o644);
    let dir = tempfile::tempdir()?;
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
    tree.write_to_dir(dir.path())?;
    run(Command::new("dpkg-deb")
        .env("SOURCE_DATE_EPOCH", "1")
        .args(["--root-owner-group", "-Zzstd", "-z6", "--build"])
        .args([dir.path(), to]))
    .map(drop)
}

fn write_file(path: &Path, contents: &[u8], mode: u32) -> Result<()> {
    fs::write(path, contents)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notes_are_the_newest_section() {
        let changelog = "# Changelog\n\n## 2.0\n\n### Added\n- b\n\n## 1.0\n- a\n";
        assert_eq!(
            release_notes(changelog),
            "# Kontiki: 2.0\n\n### Added\n- b\n"
        );
    }
}
