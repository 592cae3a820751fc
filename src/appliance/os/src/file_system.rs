//! Recognises, creates, repairs and mounts the file system of a disk.
//!
//! New ones are XFS, which has project quotas for the sizes of local volumes, and reflinks for
//! their snapshots. A disk that comes with ext4 is used as it is.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use kontiki_base::error_chain;
use kontiki_host::command::{CommandError, HostProgram};
use kontiki_machine::install_medium::UNFORMATTED_MARK;
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use tokio::process::Command;

use crate::encryption::INCOMPLETE_LABEL;
use crate::partitions;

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
    /// Random bytes: a new volume of a cloud that encrypts, or data without a header.
    Random,
    Unknown,
}

/// The contents and the size of a disk. With `checks_end`, one that has data only at its end, as a
/// member of a RAID may, is not empty.
pub(crate) fn inspect(device: &Path, checks_end: bool) -> io::Result<(DiskContent, u64)> {
    let mut file = File::open(device)?;
    let size_bytes = io::Seek::seek(&mut file, io::SeekFrom::End(0))?;
    let mut start = vec![0; BLANK_BYTES.min(usize::try_from(size_bytes).unwrap_or(BLANK_BYTES))];
    file.read_exact_at(&mut start, 0)?;
    let content = if start.iter().any(|b| *b != 0) {
        classify(&start)
    } else {
        let is_empty = !checks_end || partitions::has_empty_edges(device, size_bytes)?;
        is_empty.then_some(DiskContent::Empty)
    };
    let content = match content {
        Some(known) => known,
        None if partitions::has_edges(device, size_bytes, is_unwritten)? => DiskContent::Random,
        None => DiskContent::Unknown,
    };
    Ok((content, size_bytes))
}

/// Whether a block has only zeros, or no byte that is more frequent than chance allows. Signatures
/// are padded with zeros.
fn is_unwritten(block: &[u8]) -> bool {
    /// The mean is 16. One random block in 10^12 exceeds this.
    const COUNT_MAX: usize = 56;
    let mut counts = [0; 256];
    for byte in block {
        counts[usize::from(*byte)] += 1;
    }
    counts[0] == block.len() || counts.iter().all(|count| *count <= COUNT_MAX)
}

fn classify(start: &[u8]) -> Option<DiskContent> {
    const LUKS_LABEL: usize = 24;
    const XFS_IS_IN_PROGRESS: usize = 126;
    const EXT4_SUPERBLOCK: usize = 1024;
    let bytes = |offset: usize| start.get(offset..offset + 4)?.try_into().ok();
    if start.starts_with(UNFORMATTED_MARK) {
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
    tracing::info!(disk = device, "creating a file system");
    let arguments = ["-q", "-f", "-K", device];
    mkfs.run_to_end(&arguments, b"").await.map(drop)
}

/// Mounts a file system, and extends it to the end of its disk. `may_lose_data` permits repairs
/// that discard what is damaged: the node cannot start without its state disk, and the store
/// verifies what it reads.
pub(crate) async fn mount_and_grow(
    device: &str,
    mount_point: &Path,
    may_lose_data: bool,
) -> io::Result<()> {
    let flags = MountFlags::NOATIME | MountFlags::NOSUID | MountFlags::NODEV;
    let (content, disk_bytes) = inspect(device.as_ref(), false)?;
    let target = mount_point.to_string_lossy();
    let (size_bytes, grow, argument) = match content {
        DiskContent::Xfs { size_bytes } => {
            let attempt = || mount(device, mount_point, "xfs", flags, c"prjquota");
            if let Err(error) = attempt() {
                // Another error, as of a disk that is in use, is no reason to discard the journal.
                if ![Errno::UCLEAN, Errno::BADMSG].contains(&error) {
                    return Err(error.into());
                }
                repair(&["xfs_repair", "-L", device], may_lose_data).await?;
                attempt()?;
            }
            (size_bytes, program("xfs_growfs", "xfsprogs"), &*target)
        }
        DiskContent::Ext4 { size_bytes } => {
            tracing::info!(disk = device, "checking the file system");
            // The exit code 1 follows a harmless repair.
            let checked = Command::new("e2fsck").args(["-p", device]).output().await?;
            if !matches!(checked.status.code(), Some(0 | 1)) {
                repair(&["e2fsck", "-f", "-y", device], may_lose_data).await?;
            }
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
        if let Err(e) = grow.run_to_end(&[argument], b"").await {
            let error = error_chain(&e);
            tracing::error!(
                error,
                "cannot extend the file system; the next boot tries again"
            );
        }
    }
    Ok(())
}

/// A repair has no timeout, as a large disk takes long. The mount shows whether it has succeeded.
async fn repair(command: &[&str], is_permitted: bool) -> io::Result<()> {
    let (program, arguments) = (command[0], &command[1..]);
    if !is_permitted {
        let remedy = format!("it is damaged; run {program} with `kontiki machine debug`");
        return Err(io::Error::other(remedy));
    }
    tracing::warn!(?command, "the disk is damaged: repairing it");
    Command::new(program)
        .args(arguments)
        .output()
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_contents_are_told_from_signatures_and_from_the_mark() {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        let content = || inspect(disk.path(), true).expect("readable").0;
        let write = |bytes: &[u8], at| disk.as_file().write_all_at(bytes, at).expect("written");
        write(&Vec::from_iter(rand::random_iter::<u8>().take(3 << 20)), 0);
        assert_eq!(content(), DiskContent::Random);
        write(&[0; 512], (3 << 20) - 512);
        write(b"RAID", (3 << 20) - 512);
        assert_eq!(content(), DiskContent::Unknown);
        write(UNFORMATTED_MARK, 0);
        assert_eq!(content(), DiskContent::Empty);
    }

    #[tokio::test]
    async fn disk_contents_are_classified() {
        let disk = tempfile::NamedTempFile::new().expect("a file");
        let (file, path) = (disk.as_file(), disk.path().to_string_lossy());
        file.set_len(320 << 20).expect("sized");
        let content = || inspect(disk.path(), true).expect("readable").0;
        let write = |bytes: &[u8], offset| file.write_all_at(bytes, offset).expect("written");
        assert_eq!(content(), DiskContent::Empty);
        write(b"RAID", 319 << 20);
        assert_eq!(content(), DiskContent::Unknown);
        write(&[0; 4], 319 << 20);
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
