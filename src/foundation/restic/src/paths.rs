//! Reaches the files below a directory without following symbolic links.

use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use kontiki_base::inodes::{XattrOwner, open_dir};
use rustix::fs;
use rustix::io::Errno;

use crate::error::{Error, Result};
use crate::tree::Xattrs;

pub(crate) fn open_root(path: &Path) -> Result<OwnedFd> {
    open_dir(fs::CWD, path).map_err(|e| Error::file("open", path, e))
}

/// The path of an entry, for the calls that have no form with a directory.
pub(crate) fn proc_path(directory: BorrowedFd<'_>, name: &[u8]) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(OsStr::from_bytes(name))
}

/// Checks that `bytes` more leave `reserved_bytes` of a directory's disk free.
///
/// # Errors
/// They do not, or the directory cannot be read.
pub fn ensure_room(directory: &Path, bytes: u64, reserved_bytes: u64) -> Result<()> {
    let disk = fs::statvfs(directory).map_err(|e| Error::file("measure", directory, e))?;
    let room_bytes = (disk.f_bavail * disk.f_frsize).saturating_sub(reserved_bytes);
    match bytes <= room_bytes {
        true => Ok(()),
        false => Err(Error::DiskFull {
            room_bytes,
            needed_bytes: bytes,
        }),
    }
}

/// The directories below a root, by number. The root has the number 0.
#[derive(Debug, Default)]
pub(crate) struct Places(Vec<(usize, Box<[u8]>)>);

impl Places {
    /// Returns the number of the new directory.
    pub(crate) fn add(&mut self, parent: usize, name: &[u8]) -> usize {
        self.0.push((parent, name.into()));
        self.0.len()
    }

    pub(crate) fn names(&self, mut place: usize) -> Vec<&[u8]> {
        let mut names = Vec::new();
        while let Some((parent, name)) = place.checked_sub(1).map(|index| &self.0[index]) {
            names.push(&**name);
            place = *parent;
        }
        names.reverse();
        names
    }

    /// The path of an entry, for messages.
    pub(crate) fn path(&self, place: usize, name: &[u8]) -> PathBuf {
        let names = self.names(place).into_iter().chain([name]);
        names.map(OsStr::from_bytes).collect()
    }

    pub(crate) fn open(&self, root: &OwnedFd, place: usize) -> rustix::io::Result<OwnedFd> {
        let mut names = self.names(place).into_iter();
        names.try_fold(open_dir(root, ".")?, open_dir)
    }
}

/// Keeps the last directory open, as most entries follow one of the same directory.
pub(crate) struct PlaceOpener<'a> {
    root: &'a OwnedFd,
    places: &'a Places,
    last: Option<(usize, OwnedFd)>,
}

impl<'a> PlaceOpener<'a> {
    pub(crate) fn new(root: &'a OwnedFd, places: &'a Places) -> PlaceOpener<'a> {
        PlaceOpener {
            root,
            places,
            last: None,
        }
    }

    pub(crate) fn open(&mut self, place: usize) -> rustix::io::Result<BorrowedFd<'_>> {
        let kept = self.last.take().filter(|(last, _)| *last == place);
        let opened = match kept {
            Some(kept) => kept,
            None => (place, self.places.open(self.root, place)?),
        };
        Ok(self.last.insert(opened).1.as_fd())
    }
}

/// A name that is not UTF-8 gives `EILSEQ`, as restic's format cannot hold it.
pub(crate) fn read_xattrs(owner: XattrOwner<'_>) -> rustix::io::Result<Xattrs> {
    let named = |(name, value)| Ok((String::from_utf8(name).map_err(|_| Errno::ILSEQ)?, value));
    owner.read()?.into_iter().map(named).collect()
}

/// Whether the policy of each host decides on an attribute, so that a copy may have another value.
pub(crate) fn is_of_host(xattr: &str) -> bool {
    xattr.starts_with("security.") && xattr != "security.capability"
}
