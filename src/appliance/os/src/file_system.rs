//! Recognises, creates, repairs and mounts the file system of a disk.
//!
//! New ones are XFS, which has project quotas for the sizes of local volumes, and reflinks for their
//! snapshots. Earlier versions have created ext4.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use kontiki_base::error_chain;
use kontiki_host::command::{CommandError, HostProgram};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};

use crate::encryption::INCOMPLETE_LABEL;

/// The number of zero bytes at the start of a disk that counts as empty.
const BLANK_BYTES: usize = 128 << 10;
/// A smaller growth of a disk is ignored.
const GROWTH_BYTES_MIN: u64 = 64 << 20;

const fn program(name: &'static str, package: &'static str) -> HostProgram {
    HostProgram { name, package }
}

/// The contents of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskContent {
    /// Nothing, or what an interrupted formatting has left.
    Empty,
    Xfs {
        size_bytes: u64,
    },
    Ext4 {
        size_bytes: u64,
    },
    Encrypted,
    Unknown,
}

/// The contents and the size of a disk.
pub(crate) fn inspect(device: &Path) -> io::Result<(DiskContent, u64)> {
    let mut file = File::open(device)?;
    let size_bytes = io::Seek::seek(&mut file, io::SeekFrom::End(0))?;
    let mut start = vec![0; BLANK_BYTES.min(usize::try_from(size_bytes).unwrap_or(BLANK_BYTES))];
    file.read_exact_at(&mut start, 0)?;
    Ok((classify(&start).unwrap_or(DiskContent::Unknown), size_bytes))
}

fn classify(start: &[u8]) -> Option<DiskContent> {
    const LUKS_LABEL: usize = 24;
    const XFS_IS_IN_PROGRESS: usize = 126;
    const EXT4_SUPERBLOCK: usize = 1024;
    let bytes = |offset: usize| start.get(offset..offset + 4)?.try_into().ok();
    if start.iter().all(|b| *b == 0) {
        return Some(DiskContent::Empty);
    }
    if start.starts_with(b"LUKS\xba\xbe") {
        let label = start.get(LUKS_LABEL..)?;
        let is_incomplete = label.starts_with(INCOMPLETE_LABEL.as_bytes());
        return Some(if is_incomplete {
            DiskContent::Empty
        } else {
            DiskContent::Encrypted
        });
    }
    if start.starts_with(b"XFSB") {
        let number = |offset| Some(u64::from(u32::from_be_bytes(bytes(offset)?)));
        let size_bytes = (number(8)? << 32 | number(12)?).saturating_mul(number(4)?);
        // A single damaged bit must not lead to a new file system.
        let is_new = *start.get(XFS_IS_IN_PROGRESS)? == 1 && bytes(132)? == [0; 4];
        return Some(if is_new {
            DiskContent::Empty
        } else {
            DiskContent::Xfs { size_bytes }
        });
    }
    let number = |offset| Some(u32::from_le_bytes(bytes(EXT4_SUPERBLOCK + offset)?));
    let (blocks, log_block_size) = (number(4)?, number(24)?);
    (number(56)? & 0xffff == 0xef53 && log_block_size <= 6).then(|| DiskContent::Ext4 {
        size_bytes: u64::from(blocks) << (10 + log_block_size),
    })
}

/// Creates a file system, whatever the disk has.
pub(crate) async fn create(device: &str) -> Result<(), CommandError> {
    let mkfs = program("mkfs.xfs", "xfsprogs");
    mkfs.run(&["-q", "-f", "-K", device], b"").await.map(drop)
}

/// Mounts a file system, after a repair if it needs one, and extends it to the end of its disk. Lost
/// data is tolerable: the store verifies what it reads.
pub(crate) async fn mount_and_grow(device: &str, mount_point: &Path) -> io::Result<()> {
    let flags = MountFlags::NOATIME | MountFlags::NOSUID | MountFlags::NODEV;
    let (content, disk_bytes) = inspect(device.as_ref())?;
    let target = mount_point.to_string_lossy();
    let (size_bytes, grow, argument) = match content {
        DiskContent::Xfs { size_bytes } => {
            let attempt = || mount(device, mount_point, "xfs", flags, c"prjquota");
            if let Err(error) = attempt() {
                // Another error, as of a disk that is in use, is no reason to discard the journal.
                if ![Errno::UCLEAN, Errno::BADMSG].contains(&error) {
                    return Err(error.into());
                }
                tracing::warn!(disk = device, %error, "the disk is damaged: repairing it");
                let repaired = program("xfs_repair", "xfsprogs")
                    .run(&["-L", device], b"")
                    .await;
                repaired.map_err(io::Error::other)?;
                attempt()?;
            }
            (size_bytes, program("xfs_growfs", "xfsprogs"), &*target)
        }
        DiskContent::Ext4 { size_bytes } => {
            check_ext4(device).await.map_err(io::Error::other)?;
            mount(device, mount_point, "ext4", flags, c"prjquota").or_else(|error| {
                tracing::warn!(disk = device, %error, "no project quotas: the sizes of local volumes are not enforced");
                mount(device, mount_point, "ext4", flags, None)
            })?;
            (size_bytes, program("resize2fs", "e2fsprogs"), device)
        }
        _ => return Err(io::Error::other("it has no file system")),
    };
    if size_bytes.saturating_add(GROWTH_BYTES_MIN) < disk_bytes {
        tracing::info!(
            disk = device,
            "the disk has grown: extending its file system"
        );
        if let Err(e) = grow.run(&[argument], b"").await {
            let error = error_chain(&e);
            tracing::error!(
                error,
                "cannot extend the file system; the next boot tries again"
            );
        }
    }
    Ok(())
}

async fn check_ext4(device: &str) -> Result<(), CommandError> {
    let fsck = program("e2fsck", "e2fsprogs");
    if let Err(CommandError::Failed { stderr, .. }) = fsck.run(&["-p", device], b"").await {
        tracing::warn!(disk = device, stderr, "the disk is damaged: repairing it");
        // e2fsck also exits with an error after a complete repair; the mount shows whether the file
        // system is usable.
        match fsck.run(&["-f", "-y", device], b"").await {
            Err(CommandError::Failed { .. }) | Ok(_) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn disk_contents_are_classified() {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        let (file, path) = (disk.as_file(), disk.path().to_string_lossy());
        file.set_len(320 << 20).expect("sized");
        let content = || inspect(disk.path()).expect("readable").0;
        let write = |bytes: &[u8], offset| file.write_all_at(bytes, offset).expect("written");
        assert_eq!(content(), DiskContent::Empty);
        // Btrfs begins here.
        write(b"_BHRfS_M", 0x1_0040);
        assert_eq!(content(), DiskContent::Unknown);
        let mkfs = program("mkfs.ext4", "e2fsprogs");
        mkfs.run(&["-q", "-F", &path, "32M"], b"")
            .await
            .expect("made");
        assert_eq!(
            content(),
            DiskContent::Ext4 {
                size_bytes: 32 << 20
            }
        );
        create(&path).await.expect("made");
        write(&[1], 126);
        assert_eq!(
            content(),
            DiskContent::Xfs {
                size_bytes: 320 << 20
            }
        );
        write(&[0; 4], 132);
        assert_eq!(content(), DiskContent::Empty, "mkfs was interrupted");
        write(b"LUKS\xba\xbe", 0);
        assert_eq!(content(), DiskContent::Encrypted);
        write(INCOMPLETE_LABEL.as_bytes(), 24);
        assert_eq!(content(), DiskContent::Empty);
    }
}
