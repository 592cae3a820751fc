//! Creates, lists and removes a node's mounts: tmpfs for in-memory volumes, bind mounts for
//! sub-paths, overlays for images.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

mod bind_options;
mod in_container;
pub(crate) mod remove_tree;
mod table;

pub use bind_options::BindOptions;
pub use in_container::ContainerMount;
pub use table::MountEntry;

/// Whether the kernel has refused the tmpfs option `noswap`. It logs each refusal.
static IS_NOSWAP_REFUSED: AtomicBool = AtomicBool::new(false);

/// A mount could not be created, removed or listed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what} {}", path.display())]
pub struct MountError {
    /// The failed action, as in `mount a tmpfs on`.
    pub what: &'static str,
    /// The path of the mount.
    pub path: PathBuf,
    /// The cause.
    #[source]
    pub source: std::io::Error,
}

/// The mounts of this mount namespace.
pub trait Mounts: Send + Sync + 'static {
    /// Mounts a world-writable, sticky tmpfs on an existing directory. Without a size the kernel's
    /// default limit applies. With a group, the tmpfs and all new files in it belong to that group.
    /// Its files are never swapped out, from Linux 6.4 on.
    ///
    /// # Errors
    /// The kernel refused.
    fn tmpfs(
        &self,
        target: &Path,
        size_bytes: Option<u64>,
        group: Option<u32>,
    ) -> Result<(), MountError>;

    /// Mounts a file system in memory that is never swapped out: a tmpfs, or a ramfs where that
    /// lacks the option `noswap`. A ramfs has no size limit, no SELinux labels and no ID mappings.
    ///
    /// # Errors
    /// The kernel refused.
    fn unswappable_files(&self, target: &Path) -> Result<(), MountError> {
        self.tmpfs(target, None, None)
    }

    /// Mounts a world-writable file system of huge pages of this size on an existing directory. The
    /// group is as for a tmpfs.
    ///
    /// # Errors
    /// The kernel refused, for instance because it has no pages of this size.
    fn hugetlbfs(
        &self,
        target: &Path,
        page_bytes: u64,
        group: Option<u32>,
    ) -> Result<(), MountError>;

    /// Applies options to a bind mount. Restrictions that it has from its source stay.
    ///
    /// # Errors
    /// The kernel refused.
    fn remount(&self, target: &Path, options: BindOptions) -> Result<(), MountError>;

    /// Bind-mounts `source` on `target`, which has to exist and be of the same type (file or
    /// directory).
    ///
    /// # Errors
    /// The kernel refused.
    fn bind(&self, source: &Path, target: &Path) -> Result<(), MountError>;

    /// Mounts the merged files of several directories read-only on an existing one. The first layer
    /// has precedence.
    ///
    /// # Errors
    /// The kernel refused.
    fn overlay(&self, layers: &[PathBuf], target: &Path) -> Result<(), MountError>;

    /// Detaches a mount; processes that use it keep access. It is no error if nothing is mounted.
    ///
    /// # Errors
    /// The kernel refused.
    fn unmount(&self, target: &Path) -> Result<(), MountError>;

    /// The mount points at and below a directory, the deepest first.
    ///
    /// # Errors
    /// The list of mounts cannot be read.
    fn mount_points_at_or_below(&self, dir: &Path) -> Result<Vec<PathBuf>, MountError>;

    /// The mount points below a directory whose path can contain symlinks, the deepest first. The
    /// directory itself is left out, because it can be the mount point of a data disk.
    ///
    /// # Errors
    /// The list of mounts cannot be read.
    fn mount_points_strictly_below(&self, dir: &Path) -> Result<Vec<PathBuf>, MountError> {
        // The kernel lists mount points without symlinks.
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        let mut found = self.mount_points_at_or_below(&dir)?;
        found.retain(|mount| *mount != dir);
        Ok(found)
    }

    /// Whether the directory is a mount point.
    ///
    /// # Errors
    /// The list of mounts cannot be read.
    fn is_mounted(&self, dir: &Path) -> Result<bool, MountError> {
        Ok(self.mount_points_at_or_below(dir)?.iter().any(|m| m == dir))
    }
}

/// The kernel's mounts.
#[derive(Clone, Copy, Debug, Default)]
pub struct KernelMounts;

impl KernelMounts {
    /// Bind-mounts a directory with the mounts below it. Later mounts below `target` propagate to
    /// and from containers, but not to or from `source`.
    ///
    /// # Errors
    /// The kernel refused.
    pub fn bind_as_separate_shared_tree(source: &Path, target: &Path) -> Result<(), MountError> {
        use MountPropagationFlags as Flags;
        let change = |flags| rustix::mount::mount_change(target, flags | Flags::REC);
        rustix::mount::mount_bind_recursive(source, target)
            .and_then(|()| change(Flags::PRIVATE))
            .and_then(|()| change(Flags::SHARED))
            .map_err(|e| mount_error("bind a mount on", target, e.into()))
    }
}

impl Mounts for KernelMounts {
    fn tmpfs(
        &self,
        target: &Path,
        size_bytes: Option<u64>,
        group: Option<u32>,
    ) -> Result<(), MountError> {
        let mode = group.map_or_else(|| "mode=1777".to_owned(), |g| format!("mode=3777,gid={g}"));
        let size = size_bytes.map_or_else(String::new, |s| format!(",size={s}"));
        let mount = |swap: &str| {
            let options = std::ffi::CString::new(format!("{mode}{size}{swap}"));
            let options = options.expect("the options have no NUL");
            let flags = MountFlags::NOSUID | MountFlags::NODEV;
            rustix::mount::mount("tmpfs", target, "tmpfs", flags, options.as_c_str())
        };
        let mounted = mount_without_swap(&IS_NOSWAP_REFUSED, mount);
        mounted.map_err(|e| mount_error("mount a tmpfs on", target, e.into()))
    }

    fn unswappable_files(&self, target: &Path) -> Result<(), MountError> {
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        let mount = |swap: &str| match swap {
            "" => rustix::mount::mount("ramfs", target, "ramfs", flags, c"mode=1777"),
            _ => rustix::mount::mount("tmpfs", target, "tmpfs", flags, c"mode=1777,noswap"),
        };
        let mounted = mount_without_swap(&IS_NOSWAP_REFUSED, mount);
        mounted.map_err(|e| mount_error("mount a file system in memory on", target, e.into()))
    }

    fn hugetlbfs(
        &self,
        target: &Path,
        page_bytes: u64,
        group: Option<u32>,
    ) -> Result<(), MountError> {
        let owner = group.map_or_else(String::new, |g| format!(",gid={g}"));
        let options = std::ffi::CString::new(format!("pagesize={page_bytes},mode=0777{owner}"));
        let options = options.expect("the options have no NUL");
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        rustix::mount::mount("hugetlbfs", target, "hugetlbfs", flags, options.as_c_str())
            .map_err(|e| mount_error("mount huge pages on", target, e.into()))
    }

    fn remount(&self, target: &Path, options: BindOptions) -> Result<(), MountError> {
        let current = rustix::fs::statvfs(target);
        current
            .and_then(|fs| {
                rustix::mount::mount_remount(target, options.remount_flags(fs.f_flag), "")
            })
            .map_err(|e| mount_error("change the options of", target, e.into()))
    }

    fn bind(&self, source: &Path, target: &Path) -> Result<(), MountError> {
        rustix::mount::mount_bind(source, target)
            .map_err(|e| mount_error("bind a mount on", target, e.into()))
    }

    fn overlay(&self, layers: &[PathBuf], target: &Path) -> Result<(), MountError> {
        // Mount options are limited to one page, which many long paths exceed. Paths of open file
        // descriptors are short.
        let opened = layers.iter().map(|l| {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            rustix::fs::open(l, flags, Mode::empty()).map_err(|e| mount_error("open", l, e.into()))
        });
        let opened: Vec<_> = opened.collect::<Result<_, _>>()?;
        let names = opened
            .iter()
            .map(|fd| format!("/proc/self/fd/{}", fd.as_raw_fd()));
        let options = format!("lowerdir={}", names.collect::<Vec<_>>().join(":"));
        let options = std::ffi::CString::new(options).expect("the options have no NUL");
        let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
        rustix::mount::mount("overlay", target, "overlay", flags, options.as_c_str())
            .map_err(|e| mount_error("mount an overlay on", target, e.into()))
    }

    fn unmount(&self, target: &Path) -> Result<(), MountError> {
        match rustix::mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            // EINVAL means "not a mount point".
            Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => Ok(()),
            Err(e) => Err(mount_error("unmount", target, e.into())),
        }
    }

    fn mount_points_at_or_below(&self, dir: &Path) -> Result<Vec<PathBuf>, MountError> {
        let unreadable = |e| mount_error("read", Path::new(table::TABLE_FILE), e);
        let mounts = MountEntry::read_all().map_err(unreadable)?;
        Ok(mount_points(mounts, dir))
    }
}

/// Calls `mount` with the option `noswap`, unless the kernel refuses that option: kernels before
/// 6.4 do, and all in a user namespace.
fn mount_without_swap(
    is_refused: &AtomicBool,
    mut mount: impl FnMut(&str) -> rustix::io::Result<()>,
) -> rustix::io::Result<()> {
    if !is_refused.load(Ordering::Relaxed) {
        match mount(",noswap") {
            Err(rustix::io::Errno::INVAL) => {}
            result => return result,
        }
    }
    mount("")?;
    // The mount has succeeded without `noswap`, so that option caused the `EINVAL`.
    is_refused.store(true, Ordering::Relaxed);
    Ok(())
}

fn mount_error(what: &'static str, path: &Path, source: std::io::Error) -> MountError {
    MountError {
        what,
        path: path.to_owned(),
        source,
    }
}

/// The mount points at and below `dir`, the deepest and latest first.
fn mount_points(mounts: Vec<MountEntry>, dir: &Path) -> Vec<PathBuf> {
    let paths = mounts.into_iter().map(|mount| mount.path);
    let mut found = Vec::from_iter(paths.filter(|p| p.starts_with(dir)));
    found.reverse();
    found.sort_by_key(|p| std::cmp::Reverse(p.components().count()));
    found
}

/// Mounts in memory, for tests.
#[derive(Debug, Default)]
pub struct FakeMounts {
    mounted: Mutex<Vec<PathBuf>>,
}

impl Mounts for FakeMounts {
    fn tmpfs(&self, target: &Path, _: Option<u64>, _: Option<u32>) -> Result<(), MountError> {
        self.mounted.lock().push(target.to_owned());
        Ok(())
    }

    fn hugetlbfs(&self, target: &Path, _: u64, _: Option<u32>) -> Result<(), MountError> {
        self.mounted.lock().push(target.to_owned());
        Ok(())
    }

    fn remount(&self, target: &Path, _: BindOptions) -> Result<(), MountError> {
        if self.is_mounted(target)? {
            return Ok(());
        }
        let no_mount = rustix::io::Errno::INVAL.into();
        Err(mount_error("change the options of", target, no_mount))
    }

    fn bind(&self, _: &Path, target: &Path) -> Result<(), MountError> {
        self.mounted.lock().push(target.to_owned());
        Ok(())
    }

    fn overlay(&self, _: &[PathBuf], target: &Path) -> Result<(), MountError> {
        self.mounted.lock().push(target.to_owned());
        Ok(())
    }

    fn unmount(&self, target: &Path) -> Result<(), MountError> {
        let mut mounted = self.mounted.lock();
        if let Some(at) = mounted.iter().rposition(|m| m == target) {
            mounted.remove(at);
        }
        Ok(())
    }

    fn mount_points_at_or_below(&self, dir: &Path) -> Result<Vec<PathBuf>, MountError> {
        Ok(self
            .mounted
            .lock()
            .iter()
            .rev()
            .filter(|m| m.starts_with(dir))
            .cloned()
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn mount_points_below_a_directory_are_sorted_deepest_first() {
        let mounts = MountEntry::parse_all(
            b"/dev/vda / ext4 rw 0 0\n\
            tmpfs /var/a tmpfs rw 0 0\n\
            tmpfs /var/a/with\\040space tmpfs rw 0 0\n\
            tmpfs /var/ab tmpfs rw 0 0\n",
        );
        let want = [PathBuf::from("/var/a/with space"), PathBuf::from("/var/a")];
        assert_eq!(mount_points(mounts, Path::new("/var/a")), want);
    }

    #[test]
    #[ignore = "needs root"]
    fn an_overlay_merges_the_files_of_all_layers() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        for (layer, file) in [("upper", "both"), ("lower", "both"), ("lower", "one")] {
            fs::create_dir_all(at(layer)).expect("made");
            fs::write(at(layer).join(file), layer).expect("written");
        }
        fs::create_dir(at("target")).expect("made");
        let layers = [at("upper"), at("lower")];
        KernelMounts
            .overlay(&layers, &at("target"))
            .expect("mounted");
        let read = |file: &str| fs::read_to_string(at("target").join(file)).expect("there");
        let files = (read("both"), read("one"));
        KernelMounts.unmount(&at("target")).expect("unmounted");
        assert_eq!(files, ("upper".to_owned(), "lower".to_owned()));
    }

    #[test]
    #[ignore = "needs root"]
    fn unmounting_a_directory_that_is_no_mount_point_succeeds() {
        let dir = tempfile::tempdir().expect("a directory");
        KernelMounts.unmount(dir.path()).expect("nothing to do");
        KernelMounts
            .unmount(&dir.path().join("gone"))
            .expect("nothing to do");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_tmpfs_has_the_sticky_bit() {
        let dir = tempfile::tempdir().expect("a directory");
        for (group, expected) in [(None, 0o1777), (Some(0), 0o3777)] {
            KernelMounts
                .tmpfs(dir.path(), None, group)
                .expect("mounted");
            let stat = rustix::fs::stat(dir.path());
            KernelMounts.unmount(dir.path()).expect("unmounted");
            assert_eq!(stat.expect("there").st_mode & 0o7777, expected);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn noswap_is_tried_until_the_kernel_is_known_to_refuse_it() {
        let is_refused = AtomicBool::new(false);
        let tried = |is_size_valid: bool| {
            let mut all = Vec::new();
            let result = mount_without_swap(&is_refused, |option| {
                all.push(option.to_owned());
                let is_valid = is_size_valid && option.is_empty();
                is_valid.then_some(()).ok_or(rustix::io::Errno::INVAL)
            });
            assert_eq!(result.is_ok(), is_size_valid);
            all
        };
        assert_eq!(tried(false), [",noswap", ""]);
        assert_eq!(tried(true), [",noswap", ""]);
        assert_eq!(tried(true), [""]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_bind_mount_gets_its_options_and_keeps_the_restrictions_of_its_source() {
        use rustix::fs::StatVfsMountFlags as Flags;
        let dir = tempfile::tempdir().expect("a directory");
        let [source, target] = ["source", "target"].map(|name| dir.path().join(name));
        for dir in [&source, &target] {
            fs::create_dir(dir).expect("created");
        }
        KernelMounts.tmpfs(&source, None, None).expect("mounted");
        KernelMounts.bind(&source, &target).expect("mounted");
        let (options, _) = BindOptions::parse(&["noexec,noatime".to_owned()]);
        let changed = KernelMounts.remount(&target, options);
        let [of_target, of_source] = [&target, &source].map(|dir| {
            let flags = rustix::fs::statvfs(dir).expect("mounted").f_flag;
            KernelMounts.unmount(dir).expect("unmounted");
            flags
        });
        changed.expect("changed");
        assert!(of_target.contains(Flags::NOEXEC | Flags::NOATIME | Flags::NOSUID));
        assert!(!of_source.contains(Flags::NOEXEC));
    }

    #[test]
    #[ignore = "needs root"]
    fn mount_points_inside_a_symlinked_directory_are_found() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = dir.path().canonicalize().expect("there");
        let (link, volume) = (disk.join("link"), disk.join("volume"));
        std::os::unix::fs::symlink(&disk, &link).expect("linked");
        let mounts = FakeMounts::default();
        for target in [&disk, &volume] {
            mounts.tmpfs(target, None, None).expect("mounted");
        }
        assert_eq!(
            mounts.mount_points_strictly_below(&link).expect("listed"),
            [volume]
        );
    }
}
