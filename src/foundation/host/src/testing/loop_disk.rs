//! [`LoopDisk`]: formats a sparse file and mounts it through a loop device, for tests. Needs root.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

/// The smallest size that `mkfs.xfs` accepts.
const SIZE_BYTES: u64 = 300 << 20;

/// A mounted file system, which is removed when the value is dropped.
pub(crate) struct LoopDisk(tempfile::TempDir);

fn succeeds(command: &mut Command) -> bool {
    let output = command.output();
    let output =
        output.unwrap_or_else(|e| panic!("{command:?}: {e}; tests/scripts/setup installs it"));
    output.status.success()
}

impl LoopDisk {
    /// XFS with reflinks; `None` if the kernel refuses these mount options.
    pub(crate) fn xfs(options: &str) -> Option<LoopDisk> {
        LoopDisk::new("xfs", &["-m", "reflink=1"], options)
    }

    /// ext4 with these arguments of `mkfs`; `None` if the kernel refuses it.
    pub(crate) fn ext4(args: &[&str], options: &str) -> Option<LoopDisk> {
        LoopDisk::new("ext4", args, options)
    }

    fn new(kind: &str, args: &[&str], options: &str) -> Option<LoopDisk> {
        let dir = tempfile::tempdir().expect("a directory");
        let (image, mount_point) = (dir.path().join("image"), dir.path().join("at"));
        let file = File::create(&image).expect("created");
        file.set_len(SIZE_BYTES).expect("sized");
        std::fs::create_dir(&mount_point).expect("created");
        let mut mkfs = Command::new(format!("/usr/sbin/mkfs.{kind}"));
        assert!(succeeds(mkfs.arg("-q").args(args).arg(&image)));
        let mut mount = Command::new("mount");
        mount.args(["-t", kind, "-o", &format!("loop,{options}")]);
        succeeds(mount.arg(image).arg(mount_point)).then(|| LoopDisk(dir))
    }

    /// The mount point.
    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("at")
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let is_unmounted = succeeds(Command::new("umount").arg(self.path()));
        assert!(is_unmounted || std::thread::panicking());
    }
}
