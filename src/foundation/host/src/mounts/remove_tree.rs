//! [`remove_tree`]: removes a directory tree of any depth, such as a volume that a pod has written
//! to.

use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

/// Removes a directory tree of any depth. `std::fs::remove_dir_all` needs stack space and an open
/// file for each level, and a pod can nest directories until both run out.
///
/// Non-empty directories are moved up to the root before they are emptied, so that few files are
/// open. Symlinks are not followed, even if a process replaces a directory by one during the
/// removal.
///
/// # Errors
/// The directory does not exist, or an entry cannot be removed. The remaining entries are then left
/// in place.
pub fn remove_tree(root: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root_dir = openat(CWD, root, flags, Mode::empty())?;
    let mut serial = 0_u64;
    let mut pending: Vec<OsString> = Vec::new();
    remove_entries(&root_dir, |name| {
        pending.push(name.to_owned());
        Ok(())
    })?;
    while let Some(name) = pending.pop() {
        let dir = openat(&root_dir, &name, flags | OFlags::NOFOLLOW, Mode::empty())?;
        remove_entries(&dir, |nested| {
            let new_name = loop {
                serial += 1;
                let new_name = format!("..removed-{serial}");
                // An earlier removal may have been interrupted.
                if statat(&root_dir, &new_name, AtFlags::SYMLINK_NOFOLLOW).is_err() {
                    break new_name;
                }
            };
            renameat(&dir, nested, &root_dir, &new_name)?;
            pending.push(new_name.into());
            Ok(())
        })?;
        unlinkat(&root_dir, &name, AtFlags::REMOVEDIR)?;
    }
    fs::remove_dir(root)
}

/// Removes the files and the empty subdirectories of a directory. The names of non-empty
/// subdirectories are passed to `on_non_empty`.
fn remove_entries(
    dir: &OwnedFd,
    mut on_non_empty: impl FnMut(&OsStr) -> io::Result<()>,
) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name == "." || name == ".." {
            continue;
        }
        let removed = match unlinkat(dir, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(dir, name, AtFlags::REMOVEDIR),
            result => result,
        };
        match removed {
            Err(Errno::NOTEMPTY) => on_non_empty(name)?,
            result => result?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// More levels than a path can have, and than a process can open or recurse into.
    const DEPTH: usize = 20_000;

    #[test]
    #[ignore = "needs root"]
    fn depth_does_not_matter_and_links_are_not_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
        fs::create_dir_all(outside.join("kept")).expect("created");
        fs::create_dir(&root).expect("created");
        // The tree is built from the innermost level outward, because a path of all levels would be
        // too long.
        let (inner, outer) = (root.join("inner"), root.join("outer"));
        fs::create_dir_all(inner.join("some/more")).expect("created");
        symlink(&outside, inner.join("link")).expect("linked");
        for _ in 0..DEPTH {
            fs::create_dir(&outer).expect("created");
            fs::rename(&inner, outer.join("d")).expect("moved");
            fs::rename(&outer, &inner).expect("moved");
        }
        remove_tree(&root).expect("removed");
        assert!(!root.exists() && outside.join("kept").exists());
        let missing = remove_tree(&root).expect_err("it is gone");
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_directory_that_is_replaced_by_a_link_meanwhile_is_not_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let outside = dir.path().join("outside");
        fs::create_dir(&outside).expect("created");
        fs::write(outside.join("kept"), []).expect("written");
        for round in 0..20 {
            let [root, link] =
                ["root", "link"].map(|name| dir.path().join(format!("{name}{round}")));
            for number in 0..50 {
                fs::create_dir_all(root.join(format!("{number}/inner"))).expect("created");
            }
            symlink(&outside, &link).expect("linked");
            let swapped = root.join("25");
            std::thread::scope(|scope| {
                let removal = scope.spawn(|| remove_tree(&root));
                while !removal.is_finished() {
                    let exchange = rustix::fs::RenameFlags::EXCHANGE;
                    // The exchange fails once the entry is removed.
                    let _ = rustix::fs::renameat_with(CWD, &swapped, CWD, &link, exchange);
                }
            });
            assert!(outside.join("kept").exists(), "round {round}");
        }
    }
}
