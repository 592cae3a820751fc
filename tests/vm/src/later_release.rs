//! Makes later releases from the program of this workspace, for tests of upgrades.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kontiki_base::Architecture;
use kontiki_image::{ZSTD_LEVEL_FAST, command, recipe};
use kontiki_machine::release::{ReleaseManifest, VERSION_TAG, program_version};

use crate::node_vm;

/// Writes a copy of a program that has another version of the same length.
///
/// # Errors
/// The program cannot be copied, or has no version.
pub fn copy_with_version(program: &Path, version: &str, to: &Path) -> Result<()> {
    ensure!(
        version.len() == program_version().len(),
        "{version} does not fit into the program"
    );
    let strip = recipe::tool(node_vm::architecture_of(program)?, "strip");
    command::run(Command::new(strip).arg("-o").args([to, program]))?;
    let (mut bytes, tag) = (
        std::fs::read(to)?,
        [VERSION_TAG, program_version()].concat(),
    );
    let found = regex::bytes::Regex::new(&regex::escape(&tag))?.find(&bytes);
    let end = found.context("the program has no version")?.end();
    bytes[end - version.len()..end].copy_from_slice(version.as_bytes());
    std::fs::write(to, bytes)?;
    Ok(std::fs::set_permissions(
        to,
        std::fs::Permissions::from_mode(0o755),
    )?)
}

/// Signs files of a directory as a release with this version, with [`node_vm::release_key`].
///
/// # Errors
/// The version is none, or a file cannot be read.
pub fn sign_release(
    dir: &Path,
    architecture: Architecture,
    version: &str,
    files: &[impl AsRef<Path>],
) -> Result<()> {
    let manifest = ReleaseManifest {
        version: version.parse()?,
        architecture: architecture.to_string(),
        ..ReleaseManifest::current()
    };
    node_vm::release_key()?.sign_files_as(manifest, dir, files)
}

/// As [`node_vm::build_test_image`], as a signed release with another version. Returns its
/// directory.
///
/// # Errors
/// The image cannot be built.
pub fn build_later_test_image(program: &Path, version: &str) -> Result<PathBuf> {
    let mut inputs = node_vm::inputs(program, ZSTD_LEVEL_FAST, "vm/later-image")?;
    let dir = tempfile::tempdir()?;
    inputs.program = dir.path().join("kontiki");
    copy_with_version(program, version, &inputs.program)?;
    let image = kontiki_image::build_boot_files(&inputs, node_vm::print_step)?;
    sign_release(
        &inputs.out,
        inputs.lock.architecture,
        version,
        &[image.uki, image.root],
    )?;
    Ok(inputs.out)
}
