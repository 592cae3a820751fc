//! The boot loader entries on a machine's disk, in the format of the Boot Loader Specification. The
//! image contains the first entry, and machines write further ones. No I/O.
//!
//! | entry | what it boots |
//! |---|---|
//! | [`DEFAULT_ENTRY`] | the committed version |
//! | [`TRIAL_ENTRY`] | a new version, once: systemd-boot counts the attempts in the file name, and sorts entries without attempts left last |
//!
//! On machines with a BIOS, GRUB boots the same kernel files. Each entry has a copy for it, as an
//! environment block, which is the only kind of file that GRUB can write.

use kontiki_base::Architecture;

use crate::pe::PeHeaders;

/// The directory of entries on the EFI system partition (ESP).
pub const ENTRIES_DIR: &str = "loader/entries";
/// The file on the ESP with [`LOADER_CONFIG`].
pub const LOADER_CONFIG_FILE: &str = "loader/loader.conf";
/// The boot loader's settings. Its editor would let the console change the kernel's arguments.
pub const LOADER_CONFIG: &str = "timeout 0\neditor no\n";
/// The file of the default entry.
pub const DEFAULT_ENTRY: &str = "kontiki.conf";
/// The file of the trial entry: it boots a new version once after an upgrade, until that version is
/// committed as the default. `+1` is the one attempt left; the boot loader renames the file to
/// count it, and [`TRIAL_PREFIX`] stays.
pub const TRIAL_ENTRY: &str = "next+1.conf";
/// The prefix of the trial entry's file name, which does not depend on its boot counters.
pub const TRIAL_PREFIX: &str = "next+";

/// GRUB's copy of the default entry on the ESP.
pub const GRUB_DEFAULT_FILE: &str = "grub/default.env";
/// GRUB's copy of the trial entry.
pub const GRUB_TRIAL_FILE: &str = "grub/trial.env";
const GRUB_BLOCK_BYTES: usize = 1024;
const SECTOR_BYTES: u64 = 512;

/// The kernel arguments of every machine: messages go to the screen and to the first serial port,
/// and a panic reboots.
pub const fn kernel_arguments(architecture: Architecture) -> &'static str {
    match architecture {
        // `no_timer_check` keeps the timer of a virtual machine working on a busy host.
        Architecture::Amd64 => "console=tty0 console=ttyS0 quiet panic=10 no_timer_check",
        // There are two common kinds of serial ports.
        Architecture::Arm64 => "console=tty0 console=ttyS0 console=ttyAMA0 quiet panic=10",
    }
}

/// The file with the unified kernel image in an image directory.
pub const KERNEL_FILE: &str = "kontiki.efi";
/// The file with the root file system in an image directory.
pub const ROOT_FILE: &str = "root.squashfs";

/// One of the two A/B slots for a version of the image: a partition with its root file system, and
/// a kernel file on the ESP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The slot of a freshly written image.
    A,
    /// The slot of the first upgrade.
    B,
}

impl Slot {
    /// Both slots.
    pub const ALL: [Slot; 2] = [Slot::A, Slot::B];

    /// The slot whose root file system is in the partition with this name.
    pub fn from_partition_name(name: &str) -> Option<Slot> {
        Slot::ALL.into_iter().find(|s| s.partition_name() == name)
    }

    /// The other slot.
    #[must_use]
    pub fn other(self) -> Slot {
        match self {
            Slot::A => Slot::B,
            Slot::B => Slot::A,
        }
    }

    /// The name of the partition with the root file system.
    pub fn partition_name(self) -> &'static str {
        match self {
            Slot::A => "root-a",
            Slot::B => "root-b",
        }
    }

    /// The kernel file on the ESP.
    pub fn kernel_path(self) -> &'static str {
        match self {
            Slot::A => "EFI/kontiki/a.efi",
            Slot::B => "EFI/kontiki/b.efi",
        }
    }
}

/// A boot loader entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootEntry {
    /// The slot that the entry boots.
    pub slot: Slot,
    /// The kernel arguments without `root=`.
    pub arguments: String,
}

impl BootEntry {
    /// An entry with the default kernel arguments and those of the machine config.
    pub fn new(slot: Slot, arguments: &[String]) -> BootEntry {
        let configured = arguments.iter().map(String::as_str);
        let arguments: Vec<&str> = std::iter::once(kernel_arguments(Architecture::CURRENT))
            .chain(configured)
            .collect();
        BootEntry {
            slot,
            arguments: arguments.join(" "),
        }
    }

    /// Parses the output of [`BootEntry::render`].
    pub fn parse(text: &str) -> Option<BootEntry> {
        let options = text.lines().find_map(|l| l.strip_prefix("options "))?;
        let (root, arguments) = options.split_once(' ').unwrap_or((options, ""));
        Some(BootEntry {
            slot: Slot::from_partition_name(root.strip_prefix("root=PARTLABEL=")?)?,
            arguments: arguments.to_owned(),
        })
    }

    /// GRUB's copy of the entry. `kernel` is the start of the slot's unified kernel image, whose
    /// sections GRUB reads as lists of sectors. `None` if it is not one.
    pub fn render_for_grub(&self, kernel: &[u8]) -> Option<String> {
        let sections = PeHeaders::parse(kernel)?.sections;
        let sectors = |name: &str| {
            let section = sections.iter().find(|section| section.name == name)?;
            let count = section.bytes.div_ceil(SECTOR_BYTES);
            Some(format!("{}+{count}", section.offset / SECTOR_BYTES))
        };
        let text = format!(
            "# GRUB Environment Block\nattempts=1\nkernel=/{}\nlinux={}\ninitrd={}\nslot={}\noptions={}\n",
            self.slot.kernel_path(),
            sectors(".linux")?,
            sectors(".initrd")?,
            self.slot.partition_name(),
            self.arguments.replace('\\', "\\\\"),
        );
        let bytes = (text.len() + 1).next_multiple_of(GRUB_BLOCK_BYTES);
        Some(text.clone() + &"#".repeat(bytes - text.len()))
    }

    /// The text of the entry for the file with this name.
    pub fn render(&self, file: &str) -> String {
        // The boot loader boots the first entry by sort key that has attempts left.
        let sort_key = if file == DEFAULT_ENTRY { 2 } else { 1 };
        let (kernel, root) = (self.slot.kernel_path(), self.slot.partition_name());
        format!(
            "title Kontiki ({root})\nsort-key {sort_key}\nefi /{kernel}\noptions root=PARTLABEL={root} {}\n",
            self.arguments
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_entry_can_be_read() {
        for (slot, file) in [(Slot::A, DEFAULT_ENTRY), (Slot::B, TRIAL_ENTRY)] {
            let entry = BootEntry::new(slot, &["debug".into(), "mitigations=off".into()]);
            let text = entry.render(file);
            assert!(text.ends_with(" debug mitigations=off\n"), "{text}");
            assert_eq!(BootEntry::parse(&text), Some(entry));
        }
        assert_eq!(BootEntry::parse("options root=/dev/vda quiet\n"), None);
    }

    #[test]
    fn the_trial_entry_sorts_first() {
        let entry = BootEntry::new(Slot::A, &[]);
        let key = |file| {
            let text = entry.render(file);
            text.lines().nth(1).expect("a line").to_owned()
        };
        assert!(key(TRIAL_ENTRY) < key(DEFAULT_ENTRY));
        assert!(TRIAL_ENTRY.starts_with(TRIAL_PREFIX));
    }
}
