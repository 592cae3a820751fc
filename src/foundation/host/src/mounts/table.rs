//! [`MountEntry`]: the kernel's list of mounts, in the format of fstab(5).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::{fs, io};

/// A thread can have a mount namespace of its own.
pub(super) const TABLE_FILE: &str = "/proc/thread-self/mounts";

/// A mount, as the kernel lists it.
#[derive(Clone, Debug)]
pub struct MountEntry {
    /// The device, or a name such as `tmpfs`.
    pub source: String,
    /// The mount point, without symlinks.
    pub path: PathBuf,
    /// The type, as in `ext4`.
    pub file_system: String,
    options: String,
}

impl MountEntry {
    /// All mounts of this mount namespace, the oldest first.
    ///
    /// # Errors
    /// `/proc` is not mounted.
    pub fn read_all() -> io::Result<Vec<MountEntry>> {
        Ok(MountEntry::parse_all(&fs::read(TABLE_FILE)?))
    }

    /// The mounts in the text of `/proc/mounts`. Incomplete lines are left out.
    pub fn parse_all(text: &[u8]) -> Vec<MountEntry> {
        let string = |field| String::from_utf8_lossy(field).into_owned();
        let entries = text.split(|b| *b == b'\n').filter_map(|line| {
            let mut fields = line.split(|b| *b == b' ');
            Some(MountEntry {
                source: string(fields.next()?),
                path: OsString::from_vec(decode_octal_escapes(fields.next()?)).into(),
                file_system: string(fields.next()?),
                options: string(fields.next()?),
            })
        });
        entries.collect()
    }

    /// Drops the mounts that a later one on the same path hides.
    pub fn topmost(all: Vec<MountEntry>) -> Vec<MountEntry> {
        let mut topmost: Vec<MountEntry> = Vec::new();
        for mount in all {
            topmost.retain(|earlier| earlier.path != mount.path);
            topmost.push(mount);
        }
        topmost
    }

    /// Whether the mount or its file system has an option, such as `ro`.
    pub fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option == name)
    }
}

/// Decodes escapes such as `\040`.
fn decode_octal_escapes(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, tail)) = rest.split_first() {
        let octal = tail
            .get(..3)
            .filter(|d| first == b'\\' && d.iter().all(|c| (b'0'..=b'7').contains(c)));
        if let Some(d) = octal {
            out.push((d[0] - b'0').wrapping_mul(64) + (d[1] - b'0') * 8 + (d[2] - b'0'));
            rest = &tail[3..];
        } else {
            out.push(first);
            rest = tail;
        }
    }
    out
}
