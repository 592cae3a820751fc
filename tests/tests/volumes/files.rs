//! Creates files with all that a copy has to keep, and describes directories for comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, llistxattr, lsetxattr, mknodat};

/// The directory of these files in a volume.
const DIRECTORY: &str = "files";
const NAMES: [&[u8]; 7] = [
    b"two words",
    b"line\nbreak",
    b"back\\slash \"quoted\"",
    b"\xff\xfe not UTF-8",
    "größe-日本".as_bytes(),
    b"-rf",
    &[b'n'; 255],
];
const HOLE_BYTES: u64 = 32 << 20;

/// A line for each entry of a directory, and one for each file's content.
pub(super) type Description = BTreeSet<String>;

/// Creates the files in a volume, and describes them.
pub(super) fn create(volume: &Path) -> Result<Description> {
    let root = volume.join(DIRECTORY);
    let path = |name: &str| root.join(name);
    fs::create_dir_all(path("a/deep/empty directory"))?;
    for name in NAMES {
        fs::write(root.join(OsStr::from_bytes(name)), name)?;
    }
    fs::write(path("empty"), "")?;
    fs::write(path("a/program"), "#!/bin/sh\n")?;
    fs::hard_link(path("a/program"), path("a/deep/second name"))?;
    symlink("a/program", path("relative"))?;
    symlink("/etc/passwd", path("absolute"))?;
    symlink(OsStr::from_bytes(b"../../\xff"), path("dangling"))?;
    mknodat(CWD, path("pipe"), FileType::Fifo, Mode::RUSR, 0)?;
    let sparse = File::create(path("sparse"))?;
    sparse.write_all_at(b"after a hole", HOLE_BYTES)?;
    sparse.set_modified(UNIX_EPOCH + Duration::new(1_000_000_000, 123_456_789))?;
    for (name, user, group) in [("a", 7, 8), ("a/program", 70_000, 9), ("relative", 10, 11)] {
        lchown(path(name), Some(user), Some(group))?;
    }
    for (name, mode) in [("a", 0o3750), ("a/program", 0o4711), ("empty", 0)] {
        fs::set_permissions(path(name), Permissions::from_mode(mode))?;
    }
    for (name, key, value) in [
        ("a", "user.note", &b"of a directory"[..]),
        ("a/program", "user.binary", b"\0\xff\n"),
        ("a/program", "user.empty", b""),
    ] {
        lsetxattr(path(name), key, value, XattrFlags::empty())?;
    }
    describe(&root)
}

/// Checks that a volume has the files of [`create`], with their hole.
pub(super) fn check(volume: &Path, wanted: &Description) -> Result<()> {
    let root = volume.join(DIRECTORY);
    compare(&describe(&root)?, wanted)?;
    let used_bytes = root.join("sparse").metadata()?.blocks() * 512;
    ensure!(used_bytes < HOLE_BYTES / 2, "the hole is filled");
    Ok(())
}

pub(super) fn compare(found: &Description, wanted: &Description) -> Result<()> {
    let only = |a: &Description, b| Vec::from_iter(a.difference(b).take(20).cloned()).join("\n");
    let (extra, missing) = (only(found, wanted), only(wanted, found));
    ensure!(found == wanted, "found:\n{extra}\nin place of:\n{missing}");
    Ok(())
}

pub(super) fn describe(root: &Path) -> Result<Description> {
    let mut lines = Description::new();
    let mut first_names = BTreeMap::new();
    let mut pending = BTreeSet::from([PathBuf::from(".")]);
    while let Some(name) = pending.pop_first() {
        let path = root.join(&name);
        let status = path.symlink_metadata()?;
        if status.is_dir() {
            for entry in path.read_dir()? {
                pending.insert(name.join(entry?.file_name()));
            }
        }
        let first_name = first_names.entry(status.ino()).or_insert(name.clone());
        lines.insert(format!(
            "{name:?} is {first_name:?}, mode {:o}, owner {}:{}, time {}.{}, link {:?}, {:?}",
            status.mode(),
            status.uid(),
            status.gid(),
            status.mtime(),
            status.mtime_nsec(),
            path.read_link().ok(),
            extended_attributes(&path)?,
        ));
    }
    let mut find = Command::new("find");
    find.args(". -type f -exec cksum {} +".split(' '));
    let sums = find.current_dir(root).output()?;
    ensure!(sums.status.success(), "{}", sums.stderr.escape_ascii());
    let sums = sums.stdout.split(|byte| *byte == b'\n');
    lines.extend(sums.map(|line| line.escape_ascii().to_string()));
    Ok(lines)
}

fn extended_attributes(path: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let (mut names, mut value) = ([0; 1024], [0; 1024]);
    let length = llistxattr(path, &mut names)?;
    let mut attributes = BTreeMap::new();
    for name in str::from_utf8(&names[..length])?.split_terminator('\0') {
        let length = lgetxattr(path, name, &mut value)?;
        attributes.insert(name.to_owned(), value[..length].to_vec());
    }
    Ok(attributes)
}
