//! Opens directories and reads extended attributes, without following a symbolic link.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, Mode, OFlags};
use rustix::io::{Errno, Result};

/// The kernel's limit of the value of an extended attribute, and of the list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// XFS also shows root each ACL under a name with this prefix, which other file systems do not
/// understand.
const XFS_ACL_PREFIX: &[u8] = b"trusted.SGI_ACL_";

/// Opens a directory for reading.
///
/// # Errors
/// It does not exist, or is a link.
pub fn open_dir(parent: impl AsFd, name: impl rustix::path::Arg) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    fs::openat(parent, name, flags, Mode::empty())
}

/// What has extended attributes.
#[derive(Clone, Copy)]
pub enum XattrOwner<'a> {
    /// A regular file or a directory.
    Open(BorrowedFd<'a>),
    /// A symbolic link or a special file, which cannot be opened.
    Path(&'a Path),
}

#[allow(clippy::missing_errors_doc, reason = "the kernel refuses")]
impl XattrOwner<'_> {
    /// The names and the values, sorted.
    pub fn read(self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let length = match self {
            XattrOwner::Open(file) => fs::flistxattr_query(file),
            XattrOwner::Path(path) => fs::llistxattr_query(path),
        };
        if matches!(length, Ok(0) | Err(Errno::NOTSUP)) {
            return Ok(Vec::new());
        }
        let (mut names, mut value) = (vec![0; XATTR_BYTES_MAX], vec![0; XATTR_BYTES_MAX]);
        let length = match self {
            XattrOwner::Open(file) => fs::flistxattr(file, &mut names[..]),
            XattrOwner::Path(path) => fs::llistxattr(path, &mut names[..]),
        }?;
        let mut all = Vec::new();
        for name in names[..length].split(|byte| *byte == 0) {
            let read = match self {
                _ if name.is_empty() || name.starts_with(XFS_ACL_PREFIX) => continue,
                XattrOwner::Open(file) => fs::fgetxattr(file, name, &mut value[..]),
                XattrOwner::Path(path) => fs::lgetxattr(path, name, &mut value[..]),
            };
            match read {
                Err(Errno::NODATA) => {}
                read => all.push((name.to_owned(), value[..read?].to_vec())),
            }
        }
        all.sort();
        Ok(all)
    }

    /// `None` removes the attribute.
    pub fn set(self, name: impl rustix::path::Arg, value: Option<&[u8]>) -> Result<()> {
        let flags = fs::XattrFlags::empty();
        match (self, value) {
            (XattrOwner::Open(file), Some(value)) => fs::fsetxattr(file, name, value, flags),
            (XattrOwner::Path(path), Some(value)) => fs::lsetxattr(path, name, value, flags),
            (XattrOwner::Open(file), None) => fs::fremovexattr(file, name),
            (XattrOwner::Path(path), None) => fs::lremovexattr(path, name),
        }
    }
}
