//! Release 0.2 had the local volumes and their records inside the kubelet's directory.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{fs, io};

use kontiki_base::files::{ignore_not_found, sync_parent};
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Moves a directory one level up, and leaves a link in its place. Each step can be repeated after
/// a power failure.
///
/// # Errors
/// It is on another file system, or both directories have an entry of the same name.
pub fn move_and_link(from: &Path, to: &Path) -> io::Result<()> {
    let link = Path::new("..").join(to.file_name().unwrap_or_default());
    if from.is_symlink() {
        // The administrator's link to another disk.
        if fs::read_link(from)? != link && to.symlink_metadata().is_err() {
            let target = from.with_file_name(fs::read_link(from)?);
            symlink(target, to)?;
        }
        return Ok(());
    }
    if from.is_dir() && fs::remove_dir(from).is_err() && fs::rename(from, to).is_err() {
        // After a rollback both can have volumes.
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            renameat_with(
                CWD,
                from.join(&name),
                CWD,
                to.join(&name),
                RenameFlags::NOREPLACE,
            )?;
        }
        ignore_not_found(fs::remove_dir(from))?;
    }
    fs::create_dir_all(to)?;
    sync_parent(to)?;
    let parent = from.parent().unwrap_or(from);
    fs::create_dir_all(parent)?;
    // A relative link moves with the data directory, and leads nowhere through /var/lib/kubelet.
    symlink(if parent.is_symlink() { to } else { &link }, from)?;
    sync_parent(from)
}
