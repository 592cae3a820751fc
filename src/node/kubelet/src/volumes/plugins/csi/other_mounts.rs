//! Finds the mounts that still use the disk of a staged volume, such as one that an administrator
//! has made. Unstaging would detach the disk below them.

use std::fs;
use std::path::Path;

use crate::volumes::{VolumeError, file_error};

const TABLE_FILE: &str = "/proc/thread-self/mountinfo";

/// Fails while the disk that is mounted on a staging path has another mount point.
pub(super) fn check(root: &Path, staging: &Path) -> Result<(), VolumeError> {
    let table = fs::read(TABLE_FILE).map_err(file_error("read", Path::new(TABLE_FILE)))?;
    let below_root = staging.strip_prefix(root).unwrap_or(staging);
    match find(&String::from_utf8_lossy(&table), below_root) {
        Some(other) => Err(VolumeError::Invalid(format!(
            "the disk of {} is still mounted on {other}; unmount it there",
            staging.display()
        ))),
        None => Ok(()),
    }
}

/// The kubelet's directory is visible under several paths, so only the end of a staging path is
/// compared. Network file systems have the major number 0 and are shared between volumes, as is a
/// disk of which only a directory is staged.
fn find<'t>(table: &'t str, staging: &Path) -> Option<&'t str> {
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        Some((fields.next()?, fields.next()?, fields.next()?))
    });
    let is_staging = |path: &str| Path::new(path).ends_with(staging);
    let (disk, root, _) = mounts.clone().rfind(|(.., path)| is_staging(path))?;
    let mut others = mounts.filter(|(device, _, path)| *device == disk && !is_staging(path));
    let (.., other) = others.next()?;
    (root == "/" && !disk.starts_with("0:")).then_some(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_mount_of_a_whole_disk_counts() {
        let staging = Path::new("plugins/d/1/globalmount");
        for (staged, other, expected) in [
            ("8:16 /", "8:16 / /mnt/look", Some("/mnt/look")),
            ("8:16 /", "8:16 /dir /mnt/part", Some("/mnt/part")),
            ("8:16 /", "8:16 / /data/plugins/d/1/globalmount", None),
            ("8:16 /", "8:1 / /", None),
            ("8:1 /volumes/1", "8:1 / /", None),
            ("0:52 /", "0:52 / /k/plugins/d/2/globalmount", None),
        ] {
            let table = format!(
                "20 1 {other} rw - ext4 /dev/a rw\n\
                 21 1 {staged} /k/plugins/d/1/globalmount rw shared:1 - ext4 /dev/b rw\n"
            );
            assert_eq!(find(&table, staging), expected, "{staged} and {other}");
        }
        assert_eq!(find("20 1 8:1 / / rw - ext4 /dev/a rw\n", staging), None);
    }
}
