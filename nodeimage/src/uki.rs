//! Builds the unified kernel image (UKI) with `objcopy`: systemd's EFI stub, with the kernel and
//! the initramfs as additional sections. Signs programs for Secure Boot with `sbsign`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use kontiki_base::Architecture;
use kontiki_machine::boot_entry;
use kontiki_machine::pe::PeHeaders;

use crate::command::run;
use crate::{NodeImageFiles, recipe};

/// The alignment of sections.
const PAGE_BYTES: u64 = 4096;

/// A key for Secure Boot.
#[derive(Clone, Debug)]
pub struct SecureBootKey {
    /// The file with the RSA key, as PEM without a password.
    pub key: PathBuf,
    /// The file with its certificate, as PEM.
    pub certificate: PathBuf,
}

impl SecureBootKey {
    /// Returns a program for UEFI with a signature.
    pub(crate) fn sign(&self, program: &[u8]) -> Result<Vec<u8>> {
        let dir = tempfile::tempdir()?;
        let [unsigned, signed] = ["unsigned", "signed"].map(|name| dir.path().join(name));
        fs::write(&unsigned, program)?;
        run(Command::new("sbsign")
            .args([Path::new("--key"), &self.key])
            .args([Path::new("--cert"), &self.certificate])
            .args([Path::new("--output"), &signed, &unsigned]))?;
        Ok(fs::read(signed)?)
    }
}

/// Writes the unified kernel image. The arguments of a boot loader entry replace its command line,
/// except with Secure Boot.
///
/// # Errors
/// `objcopy` is not installed, or cannot read the stub.
pub(crate) fn pack(
    architecture: Architecture,
    stub: &[u8],
    image: &NodeImageFiles,
    key: Option<&SecureBootKey>,
) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = |name: &str, contents: &[u8]| -> Result<_> {
        let path = dir.path().join(name);
        fs::write(&path, contents)?;
        Ok(path)
    };
    let release = format!(
        "ID=kontiki\nPRETTY_NAME=Kontiki\nVERSION_ID={}\n",
        env!("CARGO_PKG_VERSION")
    );
    // The stub appends arguments from SMBIOS, even with Secure Boot. The kernel ignores them here.
    let command_line = format!("{} --", boot_entry::kernel_arguments(architecture));
    let sections = [
        (".osrel", file("osrel", release.as_bytes())?),
        (".cmdline", file("cmdline", command_line.as_bytes())?),
        (".initrd", image.initrd.clone()),
        (".linux", image.kernel.clone()),
    ];
    let mut objcopy = Command::new(recipe::tool(architecture, "objcopy"));
    let headers = PeHeaders::parse(stub).context("the stub is not a program for UEFI")?;
    let mut address = headers.end_address.next_multiple_of(PAGE_BYTES);
    for (name, contents) in &sections {
        let size = fs::metadata(contents)
            .with_context(|| format!("cannot read {}", contents.display()))?
            .len();
        objcopy.args(["--add-section", &format!("{name}={}", contents.display())]);
        objcopy.args(["--change-section-vma", &format!("{name}={address:#x}")]);
        address += size.next_multiple_of(PAGE_BYTES);
    }
    run(objcopy.arg(file("stub", stub)?).arg(&image.uki))?;
    let mut packed = fs::read(&image.uki)?;
    // Clears the timestamp and the checksum, for reproducible builds. Firmware ignores both.
    let headers = PeHeaders::parse(&packed).context("objcopy has written no program")?;
    for field in [8, 88] {
        packed[headers.offset + field..][..4].fill(0);
    }
    if let Some(key) = key {
        packed = key.sign(&packed)?;
    }
    Ok(fs::write(&image.uki, packed)?)
}
