//! Writes a new version of the node image (kernel and root file system) to the inactive A/B slot,
//! and schedules a trial boot of it: the machine returns to the previous version unless its node
//! becomes ready.

use std::io;

use kontiki_machine::boot_entry::{KERNEL_FILE, ROOT_FILE};
use kontiki_machine::pe::PeHeaders;
use kontiki_machine::release::{
    FileDigest, FileHasher, ReleaseError, ReleaseManifest, TRUSTED_KEYS_PATH,
};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use super::BootEntries;
use crate::{partitions, tpm};

/// An upgrade was refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    /// The machine has no slots.
    #[error(
        "this machine does not boot from a disk of the node image: replace its kernel and root file system in its boot configuration"
    )]
    NoSlots,
    /// The running version is on trial, so the inactive slot holds its fallback.
    #[error("the running version is still on trial; wait until the node is ready")]
    TrialRunning,
    /// The firmware would refuse the new kernel.
    #[error("this machine has Secure Boot, and the release is not signed for it")]
    NotSigned,
    /// A part cannot be written.
    #[error("cannot write {what} of the new version")]
    Write {
        /// The part.
        what: &'static str,
        /// The cause; most likely the part is too large.
        #[source]
        source: io::Error,
    },
    /// The release is not trusted or does not fit this machine, or a part differs from it.
    #[error(transparent)]
    Release(#[from] ReleaseError),
}

/// An upgrade in progress. The new version does not boot before [`OsUpgrade::finish`].
pub struct OsUpgrade {
    /// The unified kernel image.
    pub kernel: UpgradePart,
    /// The root file system.
    pub root: UpgradePart,
    /// Dropped last, because it keeps the volume with the kernel file mounted.
    entries: BootEntries,
}

/// A part of the new version.
pub struct UpgradePart {
    name: &'static str,
    file: File,
    hasher: FileHasher,
    signed_digest: FileDigest,
}

const ENTRY: &str = "the boot loader entry";

fn write_error(what: &'static str) -> impl Fn(io::Error) -> UpgradeError {
    move |source| UpgradeError::Write { what, source }
}

impl OsUpgrade {
    /// Verifies a release with the keys of the running version. Then discards the contents of the
    /// inactive slot, and opens it for writing.
    ///
    /// # Errors
    /// The release is refused, the machine has no slots, the running version is on trial, or the
    /// slot cannot be opened.
    pub fn begin(
        manifest: &[u8],
        signature: &str,
        allows_downgrade: bool,
    ) -> Result<OsUpgrade, UpgradeError> {
        let keys = std::fs::read_to_string(TRUSTED_KEYS_PATH).map_err(|_| ReleaseError::Keys)?;
        let release = ReleaseManifest::verify(manifest, signature, &keys)?;
        release.check_upgrade(&ReleaseManifest::current(), allows_downgrade)?;
        let kernel_digest = release.file(KERNEL_FILE)?;
        let root_digest = release.file(ROOT_FILE)?;
        let entries = BootEntries::open()
            .map_err(write_error(ENTRY))?
            .ok_or(UpgradeError::NoSlots)?;
        if entries.is_trial() {
            return Err(UpgradeError::TrialRunning);
        }
        entries.discard_trial().map_err(write_error(ENTRY))?;
        let slot = entries.running_slot.other();
        let device =
            partitions::find_by_name(slot.partition_name()).ok_or(UpgradeError::NoSlots)?;
        let kernel = std::fs::File::create(entries.esp.join(slot.kernel_path()));
        let root = std::fs::File::options().write(true).open(device);
        Ok(OsUpgrade {
            kernel: UpgradePart::new(KERNEL_FILE, kernel, kernel_digest)?,
            root: UpgradePart::new(ROOT_FILE, root, root_digest)?,
            entries,
        })
    }

    /// Boots the new version on trial at the next boot.
    ///
    /// # Errors
    /// A part differs from the manifest, or the boot loader entry cannot be written.
    pub async fn finish(self) -> Result<(), UpgradeError> {
        self.kernel.finish().await?;
        self.root.finish().await?;
        let slot = self.entries.running_slot.other();
        let headers = super::read_headers(&self.entries.esp.join(slot.kernel_path()));
        let headers = PeHeaders::parse(&headers.map_err(write_error(KERNEL_FILE))?);
        if tpm::has_secure_boot() && !headers.is_some_and(|headers| headers.is_signed) {
            return Err(UpgradeError::NotSigned);
        }
        self.entries.schedule_trial().map_err(write_error(ENTRY))
    }
}

impl UpgradePart {
    fn new(
        name: &'static str,
        file: io::Result<std::fs::File>,
        signed_digest: &FileDigest,
    ) -> Result<UpgradePart, UpgradeError> {
        Ok(UpgradePart {
            name,
            file: file.map_err(write_error(name))?.into(),
            hasher: FileHasher::default(),
            signed_digest: signed_digest.clone(),
        })
    }

    /// Appends a chunk.
    ///
    /// # Errors
    /// The chunk cannot be written, or the part gets larger than the manifest says.
    pub async fn write(&mut self, chunk: &[u8]) -> Result<(), UpgradeError> {
        if self.hasher.update(chunk) > self.signed_digest.bytes {
            return Err(ReleaseError::Damaged(self.name.to_owned()).into());
        }
        let written = self.file.write_all(chunk).await;
        written.map_err(write_error(self.name))
    }

    async fn finish(mut self) -> Result<(), UpgradeError> {
        self.file.flush().await.map_err(write_error(self.name))?;
        self.file.sync_all().await.map_err(write_error(self.name))?;
        if self.hasher.finish() != self.signed_digest {
            return Err(ReleaseError::Damaged(self.name.to_owned()).into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_part_is_accepted_only_as_it_was_signed() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let signed = FileDigest::read(&b"a root"[..]).expect("read");
        let receive = async |chunks: &[&str]| {
            let mut part = UpgradePart::new(ROOT_FILE, file.reopen(), &signed)?;
            for chunk in chunks {
                part.write(chunk.as_bytes()).await?;
            }
            part.finish().await
        };
        receive(&["a ", "root"]).await.expect("as signed");
        assert_eq!(std::fs::read(file.path()).expect("there"), b"a root");
        for chunks in [&[][..], &["a "], &["a boot"], &["a root", "kit"]] {
            let e = receive(chunks).await.expect_err("not as signed");
            assert!(e.to_string().contains("damaged or changed"), "{e}");
        }
        assert_eq!(std::fs::read(file.path()).expect("there").len(), 6);
    }
}
