//! Determines the user and group that own a pod's volumes, and applies `fsGroup` to their files.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, ResolveFlags};

use kontiki_api::core_v1::PodFSGroupChangePolicy;

use super::{VolumeError, file_error};
use crate::blocking;
use crate::pod::view::Pod;

/// The permission bits that are added to files, and additionally to directories.
const FILE_MODE: u32 = 0o660;
const DIRECTORY_MODE: u32 = 0o2770;

/// The pod's `fsGroup`, which its volumes belong to.
pub(super) fn fs_group(pod: &Pod) -> Result<Option<u32>, VolumeError> {
    pod.fs_group().map(checked_id).transpose()
}

/// Returns the `runAsUser` of the containers if all have the same.
pub(super) fn common_run_as_user(pod: &Pod) -> Result<Option<u32>, VolumeError> {
    let pod_level = pod
        .spec
        .security_context
        .as_ref()
        .and_then(|s| s.run_as_user);
    let mut users = pod.all_containers().map(|c| {
        let container_level = c.security_context.as_ref().and_then(|s| s.run_as_user);
        container_level.or(pod_level)
    });
    let first = users.next().flatten();
    let common = first.filter(|_| users.all(|u| u == first));
    common.map(checked_id).transpose()
}

/// Changes the group of a persistent volume's files to the pod's `fsGroup`, if it has one. With the
/// policy `OnRootMismatch`, a volume whose root directory already has the group and mode is
/// skipped.
pub(super) async fn apply_fs_group(pod: &Pod, dir: &Path) -> Result<(), VolumeError> {
    let Some(group) = fs_group(pod)? else {
        return Ok(());
    };
    let security = pod.spec.security_context.as_ref();
    let policy = security.and_then(|s| s.fs_group_change_policy.variant());
    let is_on_root_mismatch = policy == Some(PodFSGroupChangePolicy::OnRootMismatch);
    let root = dir.to_owned();
    // A volume can have millions of files.
    let change = move || change_group(&root, Gid::from_raw(group), is_on_root_mismatch);
    let changed = blocking::run(change).await;
    changed.map_err(file_error("change the group of", dir))
}

/// Like [`apply_fs_group`], but only once for a pod: the set-up is repeated after each restart of
/// the kubelet, and must not change the modes that running containers have set since. A marker
/// beside `mount_point`, which is in the pod's directory, records the change.
pub(super) async fn apply_fs_group_once(
    pod: &Pod,
    dir: &Path,
    mount_point: &Path,
) -> Result<(), VolumeError> {
    let name = mount_point.file_name().unwrap_or_default();
    let marker = mount_point.with_file_name("..fs-group").join(name);
    if fs_group(pod)?.is_none() || marker.exists() {
        return Ok(());
    }
    apply_fs_group(pod, dir).await?;
    std::fs::create_dir_all(&marker).map_err(file_error("create", &marker))
}

/// Changes the group recursively. Running pods can modify the volume meanwhile, so no symlink is
/// followed and no path leaves the volume.
fn change_group(root: &Path, group: Gid, is_on_root_mismatch: bool) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::openat(CWD, root, flags, Mode::empty())?;
    let found = rustix::fs::fstat(&root)?;
    let is_root_done =
        found.st_gid == group.as_raw() && found.st_mode & DIRECTORY_MODE == DIRECTORY_MODE;
    if is_on_root_mismatch && is_root_done {
        return Ok(());
    }
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let mut pending = vec![PathBuf::from(".")];
    while let Some(path) = pending.pop() {
        let dir = match rustix::fs::openat2(&root, &path, flags, Mode::empty(), resolve) {
            // A running pod may have removed the directory, or put a file or a link in its place.
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR | rustix::io::Errno::LOOP) => {
                continue;
            }
            opened => opened?,
        };
        for entry in Dir::read_from(&dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = match rustix::fs::openat(&dir, name, flags, Mode::empty()) {
                Err(rustix::io::Errno::NOENT) => continue,
                opened => opened?,
            };
            if change_file(&file, group)? == FileType::Directory {
                let name = std::ffi::OsStr::from_bytes(name.to_bytes());
                pending.push(path.join(name));
            }
        }
    }
    // The root directory is changed last, so that an interrupted change is repeated.
    change_file(&root, group).map(drop)
}

/// Changes the group and mode of an open file. Returns its type.
fn change_file(file: &OwnedFd, group: Gid) -> io::Result<FileType> {
    let found = rustix::fs::fstat(file)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if found.st_gid != group.as_raw() {
        rustix::fs::chownat(file.as_fd(), c"", None, Some(group), AtFlags::EMPTY_PATH)?;
    }
    let added = match kind {
        FileType::Symlink => return Ok(kind),
        FileType::Directory => DIRECTORY_MODE,
        _ => FILE_MODE,
    };
    if found.st_gid == group.as_raw() && found.st_mode & added == added {
        return Ok(kind);
    }
    // Changing the group has cleared bits such as setgid. `fchmod` does not work on `O_PATH`
    // descriptors, so the path in `/proc` is used.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    rustix::fs::chmod(path, Mode::from_raw_mode(found.st_mode | added))?;
    Ok(kind)
}

fn checked_id(id: i64) -> Result<u32, VolumeError> {
    u32::try_from(id).map_err(|_| VolumeError::Invalid(format!("the id {id} is out of range")))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use kontiki_json::{Value, json};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn the_group_is_changed_on_all_files_of_a_volume_and_on_none_outside() {
        let dir = tempfile::tempdir().expect("a directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("a/b")).expect("created");
        for path in [&volume.join("a/b/file"), &outside] {
            fs::write(path, []).expect("written");
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("changed");
        }
        symlink(&outside, volume.join("link")).expect("created");
        let state = |path: &Path| {
            let found = fs::metadata(path).expect("there");
            (found.gid(), found.mode() & 0o7777)
        };
        let before = state(&outside);
        let set_group = |group| change_group(&volume, Gid::from_raw(group), true).expect("changed");
        set_group(4321);
        assert_eq!(state(&volume.join("a/b/file")), (4321, 0o660));
        assert_eq!(state(&volume.join("a/b")).1 & 0o2770, 0o2770);
        assert_eq!(state(&outside), before);
        // The matching mode of the root directory makes the rest of the volume count as done.
        fs::set_permissions(volume.join("a"), fs::Permissions::from_mode(0o700)).expect("changed");
        set_group(4321);
        assert_eq!(state(&volume.join("a")).1, 0o700);
        set_group(4322);
        assert_eq!(state(&volume.join("a")), (4322, 0o2770));
    }

    #[test]
    fn only_a_user_that_all_containers_share_counts() {
        let pod = |spec: Value| -> Pod {
            kontiki_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec}))
                .expect("a pod")
        };
        let user = |containers: Value| {
            let pod_level = json!({"securityContext": {"runAsUser": 7}, "containers": containers});
            common_run_as_user(&pod(pod_level)).expect("in range")
        };
        let with_other_user = json!({"name": "b", "securityContext": {"runAsUser": 8}});
        assert_eq!(user(json!([{"name": "a"}, {"name": "b"}])), Some(7));
        assert_eq!(user(json!([{"name": "a"}, with_other_user])), None);
        let unset = pod(json!({"containers": [{"name": "a"}, with_other_user]}));
        assert_eq!(common_run_as_user(&unset).expect("in range"), None);
    }
}
