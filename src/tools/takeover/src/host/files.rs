//! Moves, links and copies directories so that a repetition completes an interrupted attempt.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_base::files::{if_exists, ignore_not_found, sync_parent};
use kontiki_host::command::HostProgram;
use kontiki_host::mounts::{KernelMounts, Mounts};
use rustix::fs::{AtFlags, CWD, RenameFlags, StatxFlags, renameat_with};

const CP: HostProgram = HostProgram {
    name: "cp",
    package: "coreutils",
};
const EMPTY_DIRS: &str = "volumes/kubernetes.io~empty-dir";

fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(path)
}

/// Whether a rename or a hard link can lead from one path to the other.
pub(crate) fn is_same_mount(a: &Path, b: &Path) -> Result<bool> {
    let mount = |path: &Path| {
        let found = rustix::fs::statx(
            CWD,
            nearest_existing(path),
            AtFlags::empty(),
            StatxFlags::MNT_ID,
        );
        let found = found.with_context(|| format!("cannot read {}", path.display()))?;
        anyhow::Ok((found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor))
    };
    Ok(mount(a)? == mount(b)?)
}

pub(crate) fn free_bytes(dir: &Path) -> Result<u64> {
    let usage = rustix::fs::statvfs(nearest_existing(dir));
    let usage = usage.with_context(|| format!("cannot read {}", dir.display()))?;
    Ok(usage.f_bavail * usage.f_frsize)
}

pub(super) fn unmount_below(dir: &Path) -> Result<()> {
    let Some(dir) = if_exists(dir.canonicalize())? else {
        return Ok(());
    };
    for parent in kontiki_kubelet::runtime::teardown::volume_mount_dirs(&dir) {
        for mount in KernelMounts.mount_points_strictly_below(&parent)? {
            KernelMounts.unmount(&mount)?;
        }
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to)
        .and_then(|()| sync_parent(to))
        .and_then(|()| sync_parent(from))
        .with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))
}

/// Gives a new tree its name once all of it is on the disk.
pub(super) fn rename_after_sync(from: &Path, to: &Path) -> Result<()> {
    rustix::fs::syncfs(fs::File::open(from)?)?;
    rename(from, to)
}

async fn cp(option: &str, from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().unwrap_or(to))?;
    let (from, to) = (from.to_string_lossy(), to.to_string_lossy());
    let arguments = [
        "--archive",
        "--no-target-directory",
        option,
        "--",
        &from,
        &to,
    ];
    CP.run_to_end(&arguments, b"").await?;
    Ok(())
}

pub(super) async fn link_tree(from: &Path, to: &Path) -> Result<()> {
    cp("--link", from, to).await
}

pub(super) async fn copy_if_exists(from: &Path, to: &Path) -> Result<()> {
    match from.exists() {
        true => cp("--reflink=auto", from, to).await,
        false => Ok(()),
    }
}

fn exchange(a: &Path, b: &Path) -> Result<()> {
    renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE)
        .map_err(std::io::Error::from)
        .and_then(|()| sync_parent(a))
        .and_then(|()| sync_parent(b))
        .with_context(|| format!("cannot exchange {} and {}", a.display(), b.display()))
}

/// Renames a directory, and puts a link in its place in the same step. A directory that is missing,
/// or on another mount, stays.
pub(super) fn move_and_link(dir: &Path, to: &Path) -> Result<()> {
    let parent = to.parent().unwrap_or(to);
    if dir.is_symlink() || !dir.is_dir() || !is_same_mount(dir, parent)? {
        return Ok(());
    }
    fs::create_dir_all(parent)?;
    if !to.is_symlink() {
        symlink(to, to).with_context(|| format!("cannot create {}", to.display()))?;
    }
    exchange(dir, to)
}

/// Undoes [`move_and_link`]. If the directory is gone, the link stays, so that no pod starts with
/// an empty one.
pub(super) fn move_back(moved: &Path, dir: &Path) -> Result<()> {
    if dir.read_link().is_ok_and(|target| target == moved) && moved.is_dir() {
        exchange(dir, moved)?;
    }
    if moved.is_symlink() {
        fs::remove_file(moved)?;
    }
    Ok(())
}

/// Renames the old kubelet's directory, so that Kontiki can mount its own there. Returns where its
/// files are. A mount point or a link stays.
pub(super) fn set_aside(dir: &Path, ending: &str) -> Result<PathBuf> {
    let aside = dir.with_added_extension(ending);
    if aside.exists() {
        return Ok(aside);
    }
    if !dir.is_dir() || dir.is_symlink() || KernelMounts.is_mounted(&dir.canonicalize()?)? {
        return Ok(dir.to_owned());
    }
    rename(dir, &aside)?;
    Ok(aside)
}

/// Undoes [`set_aside`].
pub(super) fn put_back(dir: &Path, ending: &str) -> Result<()> {
    let aside = dir.with_added_extension(ending);
    match aside.exists() {
        true => rename(&aside, dir),
        false => Ok(()),
    }
}

/// Moves the emptyDirs of all pods from one kubelet's directory to another.
pub(super) async fn move_empty_dirs(from: &Path, to: &Path) -> Result<()> {
    for pod in if_exists(fs::read_dir(from.join("pods")))?
        .into_iter()
        .flatten()
    {
        let inner = Path::new("pods").join(pod?.file_name()).join(EMPTY_DIRS);
        let (source, target) = (from.join(&inner), to.join(&inner));
        if !source.is_dir() {
            continue;
        }
        fs::create_dir_all(target.parent().unwrap_or(&target))?;
        if !target.exists() && is_same_mount(&source, &target)? {
            rename(&source, &target)?;
        } else {
            copy_if_exists(&source, &target).await?;
            rustix::fs::syncfs(fs::File::open(&target)?)?;
            ignore_not_found(kontiki_host::remove_tree(&source))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_at_its_old_path_at_every_step_and_never_empty() -> Result<()> {
        let root = tempfile::tempdir()?;
        let (old, new) = (
            root.path().join("storage/pvc-1_a_b"),
            root.path().join("volumes/pvc-1"),
        );
        fs::create_dir_all(&old)?;
        fs::write(old.join("rows"), "1")?;
        // What an attempt leaves that is interrupted before the exchange.
        fs::create_dir(root.path().join("volumes"))?;
        symlink(&new, &new)?;
        for _repeated in 0..2 {
            move_and_link(&old, &new)?;
            assert!(old.is_symlink() && old.join("rows").exists() && new.join("rows").exists());
        }
        for _repeated in 0..2 {
            move_back(&new, &old)?;
            assert!(!old.is_symlink() && old.join("rows").exists() && !new.is_symlink());
        }
        move_and_link(&old, &new)?;
        fs::remove_dir_all(&new)?;
        move_back(&new, &old)?;
        assert!(fs::create_dir_all(&old).is_err());
        Ok(())
    }
}
