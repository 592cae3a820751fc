//! [`remove_tree`]: removes a directory tree of any depth, such as a volume that a pod has written to.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Removes a directory tree of any depth. `std::fs::remove_dir_all` needs stack space and an open file for each level, and a pod can nest
/// directories until both run out.
///
/// Non-empty directories are moved up to the root before they are emptied, so that paths stay short. Symlinks are not followed.
///
/// # Errors
/// The directory does not exist, or an entry cannot be removed. The remaining entries are then left in place.
pub fn remove_tree(root: &Path) -> io::Result<()> {
    let mut serial = 0_u64;
    let mut pending: Vec<PathBuf> = Vec::new();
    empty(root, |dir| {
        pending.push(dir);
        Ok(())
    })?;
    while let Some(dir) = pending.pop() {
        empty(&dir, |nested| {
            let up = loop {
                serial += 1;
                let up = root.join(format!("..removed-{serial}"));
                // An earlier removal may have been interrupted.
                if fs::symlink_metadata(&up).is_err() {
                    break up;
                }
            };
            fs::rename(&nested, &up)?;
            pending.push(up);
            Ok(())
        })?;
        fs::remove_dir(&dir)?;
    }
    fs::remove_dir(root)
}

/// Removes the files and the empty subdirectories of a directory. Non-empty subdirectories are passed to `keep`.
fn empty(dir: &Path, mut keep: impl FnMut(PathBuf) -> io::Result<()>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            fs::remove_file(&path)?;
            continue;
        }
        match fs::remove_dir(&path) {
            Err(e) if e.kind() == ErrorKind::DirectoryNotEmpty => keep(path)?,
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
    fn depth_does_not_matter_and_links_are_not_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
        fs::create_dir_all(outside.join("kept")).expect("created");
        fs::create_dir(&root).expect("created");
        // The tree is built from the innermost level outward, because a path of all levels would be too long.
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
        assert_eq!(missing.kind(), ErrorKind::NotFound);
    }
}
