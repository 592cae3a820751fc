//! Sub-paths of volumes. They are resolved without following links out of the volume, and
//! bind-mounted, so that a link that is changed later has no effect.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use kontiki_host::mounts::Mounts;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags};

use super::{VolumeError, file_error};

/// Mounts the path `sub_path` of the volume at `base` on `target` and returns the path that
/// containers mount. With `create`, a missing directory is created.
///
/// # Errors
/// The path leads out of the volume, or cannot be made or mounted.
pub fn bind(
    base: &Path,
    sub_path: &str,
    target: &Path,
    create: bool,
    mounts: &dyn Mounts,
) -> Result<PathBuf, VolumeError> {
    if sub_path.starts_with('/') {
        return Err(VolumeError::Invalid(format!(
            "subPath {sub_path:?} must not be an absolute path"
        )));
    }
    let sub_path = sub_path.trim_end_matches('/');
    if sub_path.is_empty() || sub_path.split('/').any(|p| p == "..") {
        return Err(VolumeError::Invalid(format!(
            "subPath {sub_path:?} escapes the volume"
        )));
    }
    if mounts
        .mount_points_at_or_below(target)?
        .iter()
        .any(|m| m == target)
    {
        // An earlier container's mount is replaced, because the volume's files may have been
        // replaced since.
        mounts.unmount(target)?;
    }
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::openat(CWD, base, flags, Mode::empty());
    let root = root.map_err(|e| file_error("open", base)(e.into()))?;
    let path = base.join(sub_path);
    let fd = match open_below(&root, sub_path) {
        Err(rustix::io::Errno::NOENT) if create => {
            // The new directories have the permissions of the volume, and with setgid its group.
            let mode = rustix::fs::fstat(&root)
                .map_err(|e| file_error("read the attributes of", base)(e.into()))?
                .st_mode;
            let mode = Mode::from_raw_mode(mode & 0o3777);
            create_below(root, sub_path, mode).map_err(|e| file_error("create", &path)(e.into()))?
        }
        other => other.map_err(|e| file_error("open", &path)(e.into()))?,
    };
    let stat = rustix::fs::fstat(&fd)
        .map_err(|e| file_error("read the attributes of", &path)(e.into()))?;
    let is_dir = rustix::fs::FileType::from_raw_mode(stat.st_mode).is_dir();
    if target.exists() && target.is_dir() != is_dir {
        // The path had the other type when an earlier container started.
        let removed = if is_dir {
            fs::remove_file(target)
        } else {
            fs::remove_dir(target)
        };
        removed.map_err(file_error("remove", target))?;
    }
    let parent = if is_dir {
        target
    } else {
        target.parent().unwrap_or(target)
    };
    fs::create_dir_all(parent).map_err(file_error("create", parent))?;
    if !is_dir && !target.exists() {
        fs::write(target, []).map_err(file_error("create", target))?;
    }
    // Mounts the open file descriptor rather than the path, which may lead elsewhere by now.
    mounts.bind(
        Path::new(&format!("/proc/self/fd/{}", fd.as_raw_fd())),
        target,
    )?;
    Ok(target.to_owned())
}

fn open_below(root: &OwnedFd, sub_path: &str) -> Result<OwnedFd, rustix::io::Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    rustix::fs::openat2(
        root,
        sub_path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        resolve,
    )
}

/// Creates the directories of a sub-path one by one, each relative to its open parent.
fn create_below(root: OwnedFd, sub_path: &str, mode: Mode) -> Result<OwnedFd, rustix::io::Errno> {
    let mut dir = root;
    for part in sub_path.split('/').filter(|p| !p.is_empty() && *p != ".") {
        dir = match open_below(&dir, part) {
            Err(rustix::io::Errno::NOENT) => {
                rustix::fs::mkdirat(&dir, part, mode)?;
                let created = open_below(&dir, part)?;
                // `mkdirat` applies the umask.
                let name = format!("/proc/self/fd/{}", created.as_raw_fd());
                rustix::fs::chmodat(CWD, name, mode, AtFlags::empty())?;
                created
            }
            other => other?,
        };
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use kontiki_host::mounts::FakeMounts;

    use super::*;

    #[test]
    fn sub_paths_are_created_and_links_out_of_the_volume_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let (base, target) = (dir.path().join("vol"), dir.path().join("sub/0"));
        fs::create_dir_all(&base).expect("made");
        std::os::unix::fs::symlink("/etc", base.join("evil")).expect("linked");
        std::os::unix::fs::symlink("a", base.join("fine")).expect("linked");
        let mounts = FakeMounts::default();
        let open_to_all = fs::Permissions::from_mode(0o3777);
        fs::set_permissions(&base, open_to_all.clone()).expect("changed");
        bind(&base, "a/b", &target, true, &mounts).expect("bound");
        let made = fs::metadata(base.join("a/b")).expect("there").permissions();
        assert_eq!(made.mode() & 0o7777, open_to_all.mode());
        bind(&base, "fine/b", &target, false, &mounts).expect("bound");
        assert_eq!(
            mounts
                .mount_points_at_or_below(&target)
                .expect("listed")
                .len(),
            1,
            "bound once, not twice"
        );
        for bad in ["evil/passwd", "evil", "../x", "a/../../x", "/a"] {
            assert!(
                bind(&base, bad, &dir.path().join("sub/1"), true, &mounts).is_err(),
                "{bad}"
            );
        }
    }
}
