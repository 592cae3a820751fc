//! Detects SELinux, and sets the labels of files.

use std::path::Path;
use std::{fs, io};

use rustix::fs::{StatVfsMountFlags, XattrFlags};

use crate::mounts::MountEntry;

const SELINUXFS: &str = "/sys/fs/selinux";
/// The label of files that all containers may use.
const SHARED_LABEL: &str = "system_u:object_r:container_file_t:s0";

/// Whether SELinux is enabled with a policy, enforcing or permissive. The conditions are those of
/// containerd and runc.
pub fn is_enabled() -> bool {
    let is_writable = rustix::fs::statvfs(Path::new(SELINUXFS).join("enforce"))
        .is_ok_and(|mount| !mount.f_flag.contains(StatVfsMountFlags::RDONLY));
    // Until a policy is loaded, every process has the label `kernel`.
    is_writable
        && fs::read_to_string("/proc/self/attr/current")
            .is_ok_and(|label| label.trim_end_matches(['\0', '\n']) != "kernel")
}

/// Whether SELinux is enabled with a policy that has the types of containers. With another one,
/// such as that of Debian 12, no container with a label could start.
pub fn labels_containers() -> bool {
    // The kernel refuses a label that the policy does not know.
    is_enabled() && fs::write(Path::new(SELINUXFS).join("context"), SHARED_LABEL).is_ok()
}

/// What to tell the administrator if SELinux is enabled and does not confine pods.
pub fn warning() -> Option<&'static str> {
    (is_enabled() && !labels_containers()).then_some(
        "the SELinux policy has no types for containers, so it does not confine pods; install container-selinux, and restart Kontiki",
    )
}

/// Gives one file or directory the label that all containers may use. New files in a directory
/// inherit it.
///
/// # Errors
/// The file does not exist, its file system has no labels, or the policy does not have the label.
pub fn set_shared_container_label(path: &Path) -> io::Result<()> {
    let label = SHARED_LABEL.as_bytes();
    rustix::fs::setxattr(path, "security.selinux", label, XattrFlags::empty())?;
    Ok(())
}

/// Whether the file system of a path stores a label for each file.
///
/// # Errors
/// The path does not exist, or the list of mounts cannot be read.
pub fn supports_labels(path: &Path) -> io::Result<bool> {
    Ok(has_seclabel(
        &MountEntry::read_all()?,
        &path.canonicalize()?,
    ))
}

/// Whether the latest mount that contains `path` has the option `seclabel`.
fn has_seclabel(mounts: &[MountEntry], path: &Path) -> bool {
    let mount = mounts.iter().rfind(|mount| path.starts_with(&mount.path));
    mount.is_some_and(|mount| mount.has_option("seclabel"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_mount_of_a_path_decides_whether_it_has_labels() {
        let mounts = MountEntry::parse_all(
            b"/dev/vda / xfs rw,seclabel,noquota 0 0\n\
            server:/a /a nfs4 rw,vers=4.1 0 0\n\
            /dev/vdb /b\\040c ext4 rw,seclabel 0 0\n\
            bucket /b\\040c fuse rw 0 0\n",
        );
        for (path, expected) in [("/ab", true), ("/a/file", false), ("/b c", false)] {
            assert_eq!(has_seclabel(&mounts, Path::new(path)), expected, "{path}");
        }
    }
}
