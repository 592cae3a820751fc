//! Assembles a release in a directory that a web server can publish. Each architecture has a
//! subdirectory with the program in its packages, the node image, and the signed manifest of both.

use std::fs;
use std::io::{BufWriter, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kontiki_base::Architecture;
use kontiki_machine::release::{
    self, KEYS_FILE, MANIFEST_FILE, PROGRAM_FILE, RUNTIME_DIR, ReleaseManifest,
};

use crate::command::run;
use crate::packages::{DEBIAN_PACKAGE_FILE, HostPackage, RPM_FILE};
use crate::{FileTree, NodeImageFiles, ReleaseKey, compose, oci};

const CHANGELOG: &str = include_str!("../../CHANGELOG.md");
const INSTALL_SCRIPT: &str = include_str!("dist/install.sh");
const INSTALL_SCRIPT_FILE: &str = "install.sh";

/// The contents of a release for one architecture.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseInputs<'a> {
    /// The architecture.
    pub architecture: Architecture,
    /// The program `kontiki`.
    pub program: &'a Path,
    /// The further files of the archive and the packages; see [`crate::container_runtime`].
    pub runtime: &'a FileTree,
    /// Without the node image a release has only the packages.
    pub image: Option<&'a NodeImageFiles>,
    /// The archive of [`oci::write_container_image`].
    pub container_image: Option<&'a Path>,
    /// The public keys for the install script, one per line.
    pub trusted_keys: &'a str,
}

/// Checks that writing these architectures leaves only this version in the directory of a release.
///
/// # Errors
/// It has another version for another architecture, or the files of one architecture at its top.
pub fn check_release_dir(out: &Path, architectures: &[Architecture]) -> Result<()> {
    for dir in release::directories(out) {
        let Ok(manifest) = fs::read(dir.join(MANIFEST_FILE)) else {
            continue;
        };
        let found = ReleaseManifest::parse_unverified(&manifest)?;
        let is_replaced = architectures.iter().any(|a| dir == out.join(a.name()));
        ensure!(
            is_replaced || dir != out && found.version == ReleaseManifest::current().version,
            "{} has release {} for {}, which would stay; remove it, or choose another directory",
            dir.display(),
            found.version,
            found.architecture
        );
    }
    Ok(())
}

/// Copies the files that are the same for all architectures to the top of a release.
///
/// # Errors
/// The release lacks the architecture, or cannot be written.
pub fn copy_common_files(out: &Path, from: Architecture) -> Result<()> {
    for name in [INSTALL_SCRIPT_FILE, KEYS_FILE] {
        fs::copy(out.join(from.name()).join(name), out.join(name))?;
    }
    Ok(())
}

/// Writes the files of an architecture to a directory, in place of earlier ones.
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
    let program = compose::program_for(inputs.architecture, inputs.program)?;
    write_file(&dir.join(PROGRAM_FILE), &program, 0o755)?;
    let package = HostPackage {
        architecture: inputs.architecture,
        program: &program,
        runtime: inputs.runtime,
        trusted_keys,
    };
    package.write_deb(&dir.join(DEBIAN_PACKAGE_FILE))?;
    package.write_rpm(&dir.join(RPM_FILE))?;
    let mut archive = inputs.runtime.clone();
    archive.add_file("/bin/kontiki", program, 0o755);
    archive.add_file(format!("/{RUNTIME_DIR}/{KEYS_FILE}"), trusted_keys, 0o644);
    archive.write_tar(BufWriter::new(fs::File::create(dir.join("kontiki.tar"))?))?;
    run(Command::new("gzip").arg("-n").arg(dir.join("kontiki.tar")))?;
    let script = INSTALL_SCRIPT.replace("@KEYS@", trusted_keys.trim());
    write_file(&dir.join(INSTALL_SCRIPT_FILE), script.as_bytes(), 0o755)?;
    fs::write(dir.join(KEYS_FILE), trusted_keys)?;
    fs::write(dir.join("release-notes.md"), release_notes(CHANGELOG))?;
    if let Some(archive) = inputs.container_image {
        fs::copy(archive, dir.join(oci::CONTAINER_IMAGE_FILE))?;
        fs::write(dir.join(oci::COMPOSE_FILE), oci::COMPOSE_TEXT)?;
    }
    if let Some(image) = inputs.image {
        copy_image(image, &dir)?;
        write_cloud_images(&image.disk, &dir)?;
    }
    let files = fs::read_dir(&dir)?.map(|entry| Ok(entry?.path()));
    key.sign_files(
        inputs.architecture,
        &dir,
        &files.collect::<Result<Vec<PathBuf>>>()?,
    )?;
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
    // Zeros are written too: on an encrypted volume of AWS, missing blocks are random.
    run(Command::new("qemu-img")
        .args(["convert", "-S", "0"])
        .args(["-O", "vmdk", "-o", "subformat=streamOptimized"])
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
