//! Manages the boot loader entries on the machine's EFI system partition (ESP): which version boots
//! next, and with which kernel arguments.
//!
//! An upgrade is written to the inactive A/B slot ([`OsUpgrade`]) and boots on trial. It is
//! committed once the machine's node is ready; a reboot before that returns to the previous
//! version. The node's health is read from [`Console`], which holds the status that the machine
//! displays.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_machine::boot_entry::{
    BootEntry, DEFAULT_ENTRY, ENTRIES_DIR, GRUB_DEFAULT_FILE, GRUB_TRIAL_FILE, LOADER_CONFIG,
    LOADER_CONFIG_FILE, Slot, TRIAL_ENTRY, TRIAL_PREFIX,
};
use kontiki_machine::pe;
use kontiki_pki::files::ReadableBy;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::config_volumes;
use crate::console::{self, Console};
use crate::partitions::{self, ESP_PARTITION_NAME};

mod upgrade;

pub use upgrade::{OsUpgrade, UpgradeError};

/// The mount point of the ESP while it is written. It may contain the machine config, with secrets.
const MOUNT_POINT: &str = "/run/volumes/esp";
/// This file exists while the running version is on trial.
const TRIAL_MARKER: &str = "/run/kontiki-trial-boot";
/// A version on trial has this long to get its node ready.
const TRIAL_TIMEOUT: Duration = Duration::from_mins(10);

/// Sets the kernel arguments of the running version for the next boot. Returns whether the machine
/// has to reboot for them to take effect.
///
/// # Errors
/// The ESP cannot be written.
pub fn set_kernel_arguments(arguments: &[String]) -> io::Result<bool> {
    let entries = BootEntries::open()?;
    if entries.map_or(Ok(false), |entries| entries.set_kernel_arguments(arguments))? {
        return Ok(true);
    }
    let command_line = fs::read_to_string("/proc/cmdline")?;
    let is_passed = |argument: &String| command_line.split_whitespace().any(|a| a == argument);
    if !arguments.iter().all(is_passed) {
        tracing::warn!(
            arguments = arguments.join(" "),
            "these kernel arguments are not in effect: the machine has Secure Boot, or does not boot from its own disk"
        );
    }
    Ok(false)
}

/// The headers of a unified kernel image.
fn read_headers(kernel: &Path) -> io::Result<Vec<u8>> {
    let mut headers = Vec::new();
    let mut start = fs::File::open(kernel)?.take(pe::HEADER_BYTES_MAX);
    start.read_to_end(&mut headers)?;
    Ok(headers)
}

/// Commits a trial version once its node is ready. Returns only if that times out, in which case
/// the machine has to reboot into its previous version. Never returns if there is no trial.
pub async fn supervise_trial_boot(console: &Console) {
    let entries = BootEntries::open();
    if let Err(error) = &entries {
        tracing::error!(%error, "cannot read the ESP: a version on trial is not committed");
    }
    let is_trial = matches!(&entries, Ok(Some(entries)) if entries.is_trial());
    drop(entries);
    if !is_trial {
        return std::future::pending().await;
    }
    tracing::info!("this version is on trial until its node is ready");
    console.update(|s| s.is_trial = true);
    if let Err(error) = fs::write(TRIAL_MARKER, "") {
        tracing::warn!(%error, "the node cannot tell that this version is on trial");
    }
    let is_ready = console.wait_until(|s| s.health == console::READY);
    if tokio::time::timeout(TRIAL_TIMEOUT, is_ready).await.is_err() {
        tracing::error!(
            "the node did not become ready in time: rolling back to the previous version"
        );
        return;
    }
    match BootEntries::open().and_then(|entries| entries.map_or(Ok(()), |e| e.commit_trial())) {
        Ok(()) => {
            console.update(|s| s.is_trial = false);
            let _not_written = fs::remove_file(TRIAL_MARKER);
            tracing::info!("this version is committed");
        }
        Err(e) => {
            tracing::error!(error = %e, "cannot commit this version; the next boot returns to the previous one");
        }
    }
    std::future::pending::<()>().await;
}

/// Whether a reboot would return to the previous version.
pub fn is_on_trial() -> bool {
    Path::new(TRIAL_MARKER).exists()
}

/// Boots the version in the inactive slot on trial at the next boot.
///
/// # Errors
/// The machine has no slots, or the ESP cannot be written.
pub fn try_other_slot() -> io::Result<()> {
    let entries = BootEntries::open()?.ok_or_else(|| io::Error::other(UpgradeError::NoSlots))?;
    entries.discard_trial()?;
    entries.schedule_trial()
}

/// The slot of the running root file system; `None` if it is not on a disk of the node image.
pub fn running_slot() -> Option<Slot> {
    Slot::from_partition_name(&partitions::name_of(&partitions::root_device()?)?)
}

/// The boot loader entries on the ESP, which stays mounted for the lifetime of this value.
struct BootEntries {
    esp: PathBuf,
    running_slot: Slot,
    is_mounted: bool,
}

impl BootEntries {
    /// Mounts the ESP; `None` if the machine does not run from a disk of the node image.
    fn open() -> io::Result<Option<BootEntries>> {
        let (Some(running_slot), Some(device)) =
            (running_slot(), partitions::find_by_name(ESP_PARTITION_NAME))
        else {
            return Ok(None);
        };
        config_volumes::create_private_dir(MOUNT_POINT)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        mount(&device, MOUNT_POINT, "vfat", flags, None)?;
        Ok(Some(BootEntries {
            esp: MOUNT_POINT.into(),
            running_slot,
            is_mounted: true,
        }))
    }

    fn entry_path(&self, file: &str) -> PathBuf {
        self.esp.join(ENTRIES_DIR).join(file)
    }

    /// The file of the trial entry, regardless of its contents. The boot loader counts attempts in
    /// the file name.
    fn trial_file(&self) -> Option<PathBuf> {
        let mut files = fs::read_dir(self.esp.join(ENTRIES_DIR)).ok()?.flatten();
        let file = files.find(|f| f.file_name().to_string_lossy().starts_with(TRIAL_PREFIX))?;
        Some(file.path())
    }

    fn is_trial(&self) -> bool {
        let entry = self.trial_file().and_then(|path| read_entry(&path).ok());
        entry.is_some_and(|e| e.slot == self.running_slot)
    }

    fn set_kernel_arguments(&self, arguments: &[String]) -> io::Result<bool> {
        if self.is_trial() {
            return Ok(false);
        }
        if self.discard_trial()? {
            tracing::error!(
                "the new version did not start: the machine keeps the previous version"
            );
        }
        let entry = BootEntry::new(self.running_slot, arguments);
        if read_entry(&self.entry_path(DEFAULT_ENTRY)).is_ok_and(|old| old == entry) {
            return Ok(false);
        }
        self.set_default(&entry)?;
        Ok(true)
    }

    /// Removes the entry on trial. Returns whether there was one.
    fn discard_trial(&self) -> io::Result<bool> {
        kontiki_base::files::ignore_not_found(fs::remove_file(self.esp.join(GRUB_TRIAL_FILE)))?;
        let trial = self.trial_file();
        trial.map_or(Ok(false), |path| fs::remove_file(path).map(|()| true))
    }

    /// Makes the entry on trial the default.
    fn commit_trial(&self) -> io::Result<()> {
        let Some(path) = self.trial_file() else {
            return Ok(());
        };
        let entry = read_entry(&path)?;
        let settings = self.esp.join(LOADER_CONFIG_FILE);
        kontiki_pki::files::write(&settings, LOADER_CONFIG, ReadableBy::Everyone)
            .map_err(io::Error::other)?;
        self.set_default(&entry)?;
        self.discard_trial().map(drop)
    }

    /// GRUB's copy comes first, as only the entry is compared at the next boot.
    fn set_default(&self, entry: &BootEntry) -> io::Result<()> {
        self.write_for_grub(GRUB_DEFAULT_FILE, entry)?;
        self.write(DEFAULT_ENTRY, entry)
    }

    fn write_for_grub(&self, file: &str, entry: &BootEntry) -> io::Result<()> {
        // An upgrade does not give GRUB to a disk that was installed without it.
        if !self.esp.join(GRUB_DEFAULT_FILE).with_file_name("").exists() {
            return Ok(());
        }
        let kernel = read_headers(&self.esp.join(entry.slot.kernel_path()))?;
        let text = entry.render_for_grub(&kernel);
        let text =
            text.ok_or_else(|| io::Error::other("the kernel is not a unified kernel image"))?;
        let written = kontiki_pki::files::write(&self.esp.join(file), &text, ReadableBy::Everyone);
        written.map_err(io::Error::other)
    }

    /// Boots the other slot on trial at the next boot, with the same kernel arguments.
    fn schedule_trial(&self) -> io::Result<()> {
        let entry = BootEntry {
            slot: self.running_slot.other(),
            ..read_entry(&self.entry_path(DEFAULT_ENTRY))?
        };
        // Without the entry, a version that GRUB boots would not know that it is on trial.
        self.write(TRIAL_ENTRY, &entry)?;
        self.write_for_grub(GRUB_TRIAL_FILE, &entry)
    }

    /// Writes an entry atomically, for the case of a power failure.
    fn write(&self, file: &str, entry: &BootEntry) -> io::Result<()> {
        let written = kontiki_pki::files::write(
            &self.entry_path(file),
            &entry.render(file),
            ReadableBy::Everyone,
        );
        written.map_err(io::Error::other)
    }
}

fn read_entry(path: &Path) -> io::Result<BootEntry> {
    BootEntry::parse(&fs::read_to_string(path)?).ok_or_else(|| {
        let message = format!(
            "{} is not a boot loader entry of the node image",
            path.display()
        );
        io::Error::other(message)
    })
}

impl Drop for BootEntries {
    fn drop(&mut self) {
        // An aborted upgrade may still be writing to the ESP.
        if self.is_mounted
            && let Err(e) = unmount(&self.esp, UnmountFlags::DETACH)
        {
            tracing::warn!(error = %e, "cannot unmount the ESP");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ESP of a disk with the node image.
    struct EspDir(tempfile::TempDir);

    /// The headers of a unified kernel image with two empty sections.
    fn kernel_headers() -> Vec<u8> {
        let mut file = vec![0; 512];
        let mut put = |at: usize, bytes: &[u8]| file[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, b"MZ");
        // The offset of the signature, the signature, and the number of sections.
        put(0x3c, &[64]);
        put(64, b"PE");
        put(70, &[2]);
        put(88, b".linux");
        put(128, b".initrd");
        file
    }

    impl EspDir {
        fn new() -> EspDir {
            let disk = EspDir(tempfile::tempdir().expect("a directory"));
            let entries = disk.entries_booted_from(Slot::A);
            for dir in [ENTRIES_DIR, "EFI/kontiki", "grub"] {
                fs::create_dir_all(entries.esp.join(dir)).expect("made");
            }
            for slot in [Slot::A, Slot::B] {
                fs::write(entries.esp.join(slot.kernel_path()), kernel_headers()).expect("written");
            }
            entries
                .write(DEFAULT_ENTRY, &BootEntry::new(Slot::A, &[]))
                .expect("written");
            disk
        }

        fn entries_booted_from(&self, running_slot: Slot) -> BootEntries {
            BootEntries {
                esp: self.0.path().into(),
                running_slot,
                is_mounted: false,
            }
        }

        /// Renames the trial entry as systemd-boot does when it boots it.
        fn count_boot_attempt(&self) {
            let entries = self.entries_booted_from(Slot::A);
            fs::rename(
                entries.entry_path(TRIAL_ENTRY),
                entries.entry_path("next+0-1.conf"),
            )
            .expect("there");
        }

        fn default_slot(&self) -> Slot {
            let text =
                fs::read_to_string(self.entries_booted_from(Slot::A).entry_path(DEFAULT_ENTRY))
                    .expect("there");
            BootEntry::parse(&text).expect("a valid entry").slot
        }
    }

    #[test]
    fn changed_kernel_arguments_need_exactly_one_reboot() {
        let disk = EspDir::new();
        let set = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
            disk.entries_booted_from(Slot::A)
                .set_kernel_arguments(&arguments)
                .expect("written")
        };
        assert!(!set(&[]), "there are no arguments");
        assert!(set(&["mitigations=off", "debug"]));
        assert!(!set(&["mitigations=off", "debug"]));
        assert!(set(&[]));
        assert!(!set(&[]));
    }

    #[test]
    fn a_version_on_trial_becomes_the_default_when_committed() {
        let disk = EspDir::new();
        let arguments = ["debug".to_owned()];
        assert!(
            disk.entries_booted_from(Slot::A)
                .set_kernel_arguments(&arguments)
                .expect("written")
        );
        disk.entries_booted_from(Slot::A)
            .schedule_trial()
            .expect("written");
        disk.count_boot_attempt();
        let trial = disk.entries_booted_from(Slot::B);
        assert!(trial.is_trial());
        assert!(!trial.set_kernel_arguments(&[]).expect("nothing is written"));
        assert_eq!(disk.default_slot(), Slot::A);
        trial.commit_trial().expect("written");
        assert!(!trial.is_trial());
        assert_eq!(disk.default_slot(), Slot::B);
        assert!(
            !trial
                .set_kernel_arguments(&arguments)
                .expect("the arguments are unchanged")
        );
    }

    #[test]
    fn a_trial_that_did_not_boot_is_discarded() {
        let disk = EspDir::new();
        disk.entries_booted_from(Slot::A)
            .schedule_trial()
            .expect("written");
        disk.count_boot_attempt();
        let previous = disk.entries_booted_from(Slot::A);
        assert!(!previous.is_trial());
        assert!(!previous.set_kernel_arguments(&[]).expect("written"));
        assert!(previous.trial_file().is_none());
        assert_eq!(disk.default_slot(), Slot::A);
    }

    #[test]
    fn a_damaged_trial_entry_is_discarded() {
        let disk = EspDir::new();
        let entries = disk.entries_booted_from(Slot::A);
        fs::write(entries.entry_path(TRIAL_ENTRY), "").expect("written");
        assert!(!entries.is_trial());
        assert!(!entries.set_kernel_arguments(&[]).expect("written"));
        assert!(entries.trial_file().is_none());
    }
}
