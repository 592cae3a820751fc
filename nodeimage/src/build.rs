//! Builds the files of the node image (kernel, initramfs, root file system, disk image) in an
//! output directory. Downloads packages into a cache, and runs tools such as `mksquashfs`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use kontiki_base::Architecture;
use kontiki_machine::boot_entry::{
    self, BootEntry, DEFAULT_ENTRY, ENTRIES_DIR, GRUB_DEFAULT_FILE, LOADER_CONFIG,
    LOADER_CONFIG_FILE, Slot,
};
use kontiki_machine::release::TRUSTED_KEYS_PATH;
use ring::digest::{SHA256, digest};

use crate::command::run;
use crate::lock::{self, PackageLock};
use crate::{
    FileTree, NodeImageFiles, SecureBootKey, compose, cpio, disk, grub, iso, recipe, sbom, uki,
    verity,
};

/// The zstd level for released images. Compression takes a few minutes.
pub const ZSTD_LEVEL_RELEASE: u32 = 19;
/// The level of zstd for tests: the root file system gets a tenth larger, and takes three seconds.
pub const ZSTD_LEVEL_FAST: u32 = 1;
/// The file with the fingerprint of the inputs of an image directory.
const FINGERPRINT_FILE: &str = "inputs";
/// The number of leading [`NodeImageFiles::files`] that a machine boots from.
const BOOT_FILES: usize = 7;

/// The inputs of a build, and its output directory.
#[derive(Clone, Debug)]
pub struct BuildInputs {
    /// The locked packages, which decide the architecture.
    pub lock: PackageLock,
    /// The program `kontiki`.
    pub program: PathBuf,
    /// The program `kontiki-stage1`, PID 1 of the initramfs.
    pub initramfs_init: PathBuf,
    /// The public keys that may sign upgrades of this image, one per line.
    pub trusted_keys: String,
    /// The key that signs the boot loader and the kernel for Secure Boot.
    pub secure_boot_key: Option<SecureBootKey>,
    /// The compression level of the root file system.
    pub compression_level: u32,
    /// The cache directory of packages.
    pub cache: PathBuf,
    /// The output directory.
    pub out: PathBuf,
}

/// Builds the image unless its inputs are unchanged. `report` receives each step and its duration
/// in milliseconds.
///
/// # Errors
/// A package cannot be downloaded or lacks a file that [`crate::recipe`] lists, or a tool is
/// missing.
pub fn build(inputs: &BuildInputs, report: impl FnMut(&str, u128)) -> Result<NodeImageFiles> {
    build_files(inputs, BuildScope::Release, report)
}

/// As [`build`], but only the files that a machine boots from: no compressed disk, and no bill of
/// materials.
///
/// # Errors
/// See [`build`].
pub fn build_boot_files(
    inputs: &BuildInputs,
    report: impl FnMut(&str, u128),
) -> Result<NodeImageFiles> {
    build_files(inputs, BuildScope::Disk, report)
}

/// The files that are built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildScope {
    /// Only the files that a machine boots from.
    Disk,
    /// All files.
    Release,
}

fn build_files(
    inputs: &BuildInputs,
    scope: BuildScope,
    mut report: impl FnMut(&str, u128),
) -> Result<NodeImageFiles> {
    let mut step_start = Instant::now();
    let mut step = |name: &str| {
        report(name, step_start.elapsed().as_millis());
        step_start = Instant::now();
    };
    // A file lock against concurrent builds. `inputs.lock` is unrelated: it pins the versions of
    // the packages.
    let _guard = lock::lock_dir(&inputs.out)?;
    let (image, fingerprint) = (
        NodeImageFiles::in_dir(&inputs.out),
        fingerprint(inputs, scope)?,
    );
    let fingerprint_file = inputs.out.join(FINGERPRINT_FILE);
    let is_current = fs::read_to_string(&fingerprint_file).is_ok_and(|f| f == fingerprint);
    let files = image.files();
    let (boot_files, other_files) = files.split_at(BOOT_FILES);
    let are_complete = |files: &[&Path]| files.iter().all(|f| f.exists());
    if is_current
        && are_complete(boot_files)
        && (scope == BuildScope::Disk || are_complete(other_files))
    {
        step("up to date");
        return Ok(image);
    }
    // An aborted build leaves no fingerprint, so that the next one starts over.
    let _missing = fs::remove_file(&fingerprint_file);
    let packages = inputs.lock.fetch(&inputs.cache)?;
    step("packages");
    let architecture = inputs.lock.architecture;
    let mut contents = compose::compose(
        architecture,
        &packages,
        &inputs.program,
        &inputs.initramfs_init,
    )?;
    let keys = inputs.trusted_keys.as_str();
    contents.root.add_file(TRUSTED_KEYS_PATH, keys, 0o644);
    step("files");
    fs::write(&image.kernel, &contents.kernel)?;
    write_squashfs(&contents.root, &image.root, inputs.compression_level)?;
    let table = verity::append_hash_tree(&image.root)?;
    let initramfs = &mut contents.initramfs;
    initramfs.add_file(verity::TABLE_PATH, table, 0o644);
    cpio::write(initramfs, BufWriter::new(fs::File::create(&image.initrd)?))?;
    let efi_program = |name: &str| {
        let path = name.replace('*', recipe::efi_suffix(architecture));
        contents.efi.contents(Path::new(&path))
    };
    let stub = efi_program("/linux*.efi.stub")?;
    uki::pack(architecture, stub, &image, inputs.secure_boot_key.as_ref())?;
    disk::check_kernel_size(image.uki.metadata()?.len())?;
    step("root file system");
    let boot_loader = efi_program("/systemd-boot*.efi")?;
    let boot_loader = match &inputs.secure_boot_key {
        Some(key) => key.sign(boot_loader)?,
        None => boot_loader.to_vec(),
    };
    let esp_files = esp_files(architecture, boot_loader, &image)?;
    disk::write(&image.disk, &esp_files, &image.root)?;
    let grub = contents.grub.as_ref().map(grub::link).transpose()?;
    if let Some(grub) = &grub {
        disk::add_grub(&image.disk, grub)?;
    }
    iso::write(architecture, &image, grub.as_ref())?;
    fs::write(&image.ipxe, iso::ipxe_script(architecture))?;
    step("disk and ISO");
    if scope == BuildScope::Release {
        let mut convert = Command::new("qemu-img");
        // Some hypervisors know no other compression than the default.
        convert.args(["convert", "-c", "-O", "qcow2"]);
        run(convert.args([&image.disk, &image.qcow2]))?;
        step("compressed disk");
        let document = sbom::document(&inputs.lock, &contents.root, &fingerprint)?;
        fs::write(&image.sbom, format!("{document:#}\n"))?;
        step("bill of materials");
    }
    fs::write(&fingerprint_file, &fingerprint)?;
    Ok(image)
}

/// The files of the EFI system partition (ESP): the boot loader, whose menu is hidden unless a key
/// is held, and the kernel of slot A, the first of the two A/B slots that upgrades alternate
/// between.
fn esp_files(
    architecture: Architecture,
    boot_loader: Vec<u8>,
    image: &NodeImageFiles,
) -> Result<BTreeMap<String, Vec<u8>>> {
    let entry = BootEntry {
        slot: Slot::A,
        arguments: boot_entry::kernel_arguments(architecture).to_owned(),
    };
    let kernel = fs::read(&image.uki)?;
    let for_grub = entry.render_for_grub(&kernel);
    let for_grub = for_grub.context("the unified kernel image lacks a section")?;
    Ok(BTreeMap::from([
        (disk::efi_boot_file(architecture), boot_loader),
        (Slot::A.kernel_path().into(), kernel),
        (LOADER_CONFIG_FILE.into(), LOADER_CONFIG.into()),
        (
            format!("{ENTRIES_DIR}/{DEFAULT_ENTRY}"),
            entry.render(DEFAULT_ENTRY).into(),
        ),
        (grub::SCRIPT_FILE.into(), grub::DISK_SCRIPT.into()),
        (GRUB_DEFAULT_FILE.into(), for_grub.into()),
    ]))
}

/// The checksum of everything that affects the image.
fn fingerprint(inputs: &BuildInputs, scope: BuildScope) -> Result<String> {
    let builder = std::env::current_exe()?;
    let mut files = vec![&builder, &inputs.initramfs_init, &inputs.program];
    files.extend(inputs.secure_boot_key.iter().map(|key| &key.certificate));
    let programs = lock::checksums(&files)?;
    let options = format!("{scope:?} {}\n", inputs.compression_level);
    let keys = &inputs.trusted_keys;
    let text = format!("{programs:?}{options}{keys}{}", inputs.lock.text());
    Ok(hex::encode(digest(&SHA256, text.as_bytes())))
}

/// Writes the tree as a squashfs file system.
fn write_squashfs(tree: &FileTree, to: &Path, compression_level: u32) -> Result<()> {
    let _old = fs::remove_file(to);
    let mut child = Command::new("mksquashfs")
        .arg("-")
        .arg(to)
        .args(["-tar", "-quiet", "-no-progress"])
        // Sets the time of directories without an entry in the archive, such as the root.
        .args(["-mkfs-time", "0", "-all-time", "0"])
        // The largest blocks make programs a twentieth smaller than those of the default size.
        .args(["-b", "1M", "-comp", "zstd", "-Xcompression-level"])
        .arg(compression_level.to_string())
        .env_remove("SOURCE_DATE_EPOCH")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run mksquashfs; `tests/scripts/setup image` installs it")?;
    let mut input = BufWriter::new(
        child
            .stdin
            .take()
            .context("the standard input of mksquashfs is piped")?,
    );
    // If mksquashfs fails early, its standard error is the better message.
    let written = tree.write_tar(&mut input).and_then(|()| input.flush());
    drop(input);
    let out = child.wait_with_output()?;
    if !out.status.success() {
        bail!(
            "mksquashfs failed: {}",
            String::from_utf8_lossy(&out.stderr)
        );
    }
    written.context("cannot write the root file system")
}
