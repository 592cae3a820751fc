//! [`reflink_tree`]: copies a directory tree that pods can write to, with reflinks, so that the
//! copies share their blocks with the originals.

use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use kontiki_base::inodes::{XattrOwner, open_dir};
use rustix::fs::{
    self, AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid,
};
use rustix::io::Errno;

/// The maximum directory depth that is copied. Each level holds three open files.
const DEPTH_MAX: usize = 128;
/// The maximum number of hard-linked files that are tracked. Further files are copied once for each
/// link.
const LINKED_FILES_MAX: usize = 100_000;

/// A directory was not copied completely.
#[derive(Debug, thiserror::Error)]
pub enum ReflinkError {
    /// The file system cannot share blocks.
    #[error("the file system does not support reflinks; use XFS or Btrfs")]
    Unsupported,
    /// The deadline has passed.
    #[error("the files were not copied in time")]
    DeadlineExceeded,
    /// Directories are nested too deeply.
    #[error("directories are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    /// The kernel refused.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Errno> for ReflinkError {
    fn from(e: Errno) -> ReflinkError {
        ReflinkError::Io(e.into())
    }
}

/// Copies the contents of `source` into the empty directory `target`, with owners, modes, times,
/// extended attributes and hard links. Symbolic links are not followed. Nothing is synced. The copy
/// is consistent only if nothing writes to `source` meanwhile.
///
/// # Errors
/// See [`ReflinkError`]. The partial copy is left in place.
pub fn reflink_tree(
    source: &Path,
    target: &Path,
    deadline: Option<Instant>,
) -> Result<(), ReflinkError> {
    let (from, to) = (open_dir(CWD, source)?, open_dir(CWD, target)?);
    let mut copy = TreeCopy {
        root: to.try_clone()?,
        deadline,
        hard_links: HashMap::new(),
    };
    copy.copy_directory(&from, &to, Path::new(""))
}

struct TreeCopy {
    /// The target directory.
    root: OwnedFd,
    deadline: Option<Instant>,
    /// The first path below the target of each hard-linked inode.
    hard_links: HashMap<u64, PathBuf>,
}

impl TreeCopy {
    /// Copies the directory at `path` below the source.
    fn copy_directory(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        path: &Path,
    ) -> Result<(), ReflinkError> {
        if path.components().count() > DEPTH_MAX {
            return Err(ReflinkError::TooDeep);
        }
        for entry in Dir::read_from(from)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            if self.deadline.is_some_and(|d| Instant::now() > d) {
                return Err(ReflinkError::DeadlineExceeded);
            }
            let path = path.join(OsStr::from_bytes(name.to_bytes()));
            let stat = fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => {
                    fs::mkdirat(to, name, Mode::RWXU)?;
                    self.copy_directory(&open_dir(from, name)?, &open_dir(to, name)?, &path)?;
                }
                _ if self.link_if_copied(to, name, &stat, &path)? => {}
                FileType::RegularFile => copy_file(from, to, name)?,
                _ => copy_special_file(from, to, name, &stat)?,
            }
        }
        // The attributes are copied last, because new entries change the times and would inherit a
        // default ACL.
        copy_attributes(from, to)
    }

    /// Creates a hard link if the inode was copied under another name. Returns whether it was.
    fn link_if_copied(
        &mut self,
        to: &OwnedFd,
        name: &CStr,
        stat: &Stat,
        path: &Path,
    ) -> Result<bool, Errno> {
        if let Some(first) = self.hard_links.get(&stat.st_ino) {
            fs::linkat(&self.root, first, to, name, AtFlags::empty())?;
            return Ok(true);
        }
        if stat.st_nlink > 1 && self.hard_links.len() < LINKED_FILES_MAX {
            self.hard_links.insert(stat.st_ino, path.to_owned());
        }
        Ok(false)
    }
}

fn copy_file(from: &OwnedFd, to: &OwnedFd, name: &CStr) -> Result<(), ReflinkError> {
    // A FIFO that has replaced the file must not block.
    let read = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let original = fs::openat(from, name, read, Mode::empty())?;
    let create = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let copy = fs::openat(to, name, create, Mode::RUSR)?;
    fs::ioctl_ficlone(&copy, &original).map_err(|e| match e {
        Errno::OPNOTSUPP | Errno::NOTTY => ReflinkError::Unsupported,
        e => e.into(),
    })?;
    copy_attributes(&original, &copy)
}

/// Copies the attributes. The owner is set first, because changing it clears setuid bits and
/// capabilities.
fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> Result<(), ReflinkError> {
    let stat = fs::fstat(from)?;
    let (user, group) = owner(&stat);
    fs::fchown(to, user, group)?;
    for (name, value) in XattrOwner::Open(from.as_fd()).read()? {
        XattrOwner::Open(to.as_fd()).set(name, Some(&value))?;
    }
    fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?;
    Ok(fs::futimens(to, &times(&stat))?)
}

/// Copies a symbolic link, FIFO, socket or device.
fn copy_special_file(from: &OwnedFd, to: &OwnedFd, name: &CStr, stat: &Stat) -> Result<(), Errno> {
    let kind = FileType::from_raw_mode(stat.st_mode);
    if kind == FileType::Symlink {
        fs::symlinkat(fs::readlinkat(from, name, Vec::new())?, to, name)?;
    } else {
        fs::mknodat(to, name, kind, Mode::empty(), stat.st_rdev)?;
        fs::chmodat(
            to,
            name,
            Mode::from_raw_mode(stat.st_mode),
            AtFlags::empty(),
        )?;
    }
    let (user, group) = owner(stat);
    fs::chownat(to, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
    fs::utimensat(to, name, &times(stat), AtFlags::SYMLINK_NOFOLLOW)
}

fn owner(stat: &Stat) -> (Option<Uid>, Option<Gid>) {
    (
        Some(Uid::from_raw(stat.st_uid)),
        Some(Gid::from_raw(stat.st_gid)),
    )
}

fn times(stat: &Stat) -> Timestamps {
    let time = |tv_sec, nanos| Timespec {
        tv_sec,
        tv_nsec: i64::try_from(nanos).unwrap_or(0),
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, Permissions};
    use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, symlink};

    use super::*;
    use crate::testing::loop_disk::LoopDisk;

    /// A source with one file, and a target.
    fn directories(disk: &LoopDisk) -> (PathBuf, PathBuf) {
        let (source, target) = (disk.path().join("source"), disk.path().join("target"));
        std::fs::create_dir_all(source.join("a/b")).expect("created");
        std::fs::create_dir(&target).expect("created");
        std::fs::write(source.join("a/b/file"), vec![7; 8 << 20]).expect("written");
        (source, target)
    }

    #[test]
    #[ignore = "needs root"]
    fn a_copy_has_all_attributes_needs_no_space_and_is_independent() {
        // No mount options.
        let disk = LoopDisk::xfs("").expect("the kernel has XFS");
        let (source, target) = directories(&disk);
        let file = source.join("a/b/file");
        chown(&file, Some(1001), Some(1002)).expect("changed");
        std::fs::set_permissions(&file, Permissions::from_mode(0o4750)).expect("changed");
        std::fs::set_permissions(&source, Permissions::from_mode(0o2770)).expect("changed");
        fs::setxattr(&file, "user.colour", b"red", fs::XattrFlags::empty()).expect("set");
        std::fs::hard_link(&file, source.join("second")).expect("linked");
        symlink("/etc/passwd", source.join("link")).expect("linked");
        fs::mknodat(CWD, source.join("fifo"), FileType::Fifo, Mode::RUSR, 0).expect("created");
        for name in ["link", "fifo"] {
            std::fs::hard_link(source.join(name), source.join("a").join(name)).expect("linked");
        }
        File::open(&file)
            .and_then(|f| f.sync_all())
            .expect("synced");
        let free = || {
            fs::statvfs(disk.path())
                .map(|s| s.f_bfree * s.f_frsize)
                .expect("mounted")
        };
        let before = free();

        reflink_tree(&source, &target, None).expect("copied");
        assert!(before.saturating_sub(free()) < 1 << 20);
        let read = |path: PathBuf| std::fs::symlink_metadata(path).expect("there");
        for name in ["", "a", "a/b/file", "second", "link", "fifo"] {
            let [old, new] = [&source, &target].map(|dir| {
                let m = read(dir.join(name));
                (
                    m.mode(),
                    m.uid(),
                    m.gid(),
                    m.nlink(),
                    m.mtime(),
                    m.mtime_nsec(),
                )
            });
            assert_eq!(old, new, "{name}");
        }
        assert!(read(target.join("fifo")).file_type().is_fifo());
        let mut colour = [0; 3];
        fs::getxattr(target.join("second"), "user.colour", &mut colour[..]).expect("copied");
        assert_eq!(&colour, b"red");
        std::fs::write(&file, "changed").expect("written");
        assert!(std::fs::read(target.join("second")).expect("there") == vec![7; 8 << 20]);
    }

    #[test]
    #[ignore = "needs root"]
    fn time_and_depth_are_limited_and_ext4_is_refused() {
        // No `mkfs` arguments and no mount options.
        let disk = LoopDisk::ext4(&[], "").expect("the kernel has ext4");
        let (source, target) = directories(&disk);
        let late = reflink_tree(&source, &target, Some(Instant::now()));
        assert!(
            matches!(late, Err(ReflinkError::DeadlineExceeded)),
            "{late:?}"
        );
        let refused = reflink_tree(&source, &target, None);
        assert!(
            matches!(refused, Err(ReflinkError::Unsupported)),
            "{refused:?}"
        );
        let deep = disk.path().join("deep");
        std::fs::create_dir_all(deep.join("d/".repeat(DEPTH_MAX + 1))).expect("created");
        let refused = reflink_tree(&deep, &target, None);
        assert!(matches!(refused, Err(ReflinkError::TooDeep)), "{refused:?}");
    }
}
