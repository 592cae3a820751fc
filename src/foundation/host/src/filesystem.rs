//! Injects faults into a mounted file system for cluster tests: frozen writes, a full disk, a power
//! failure.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags};
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

/// FIFREEZE of linux/fs.h.
const FREEZE: Opcode = opcode::read_write::<i32>(b'X', 119);
/// FITHAW of linux/fs.h.
const THAW: Opcode = opcode::read_write::<i32>(b'X', 120);
/// EXT4_IOC_SHUTDOWN; other file systems use the same number.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// EXT4_GOING_FLAGS_NOLOGFLUSH: neither data nor the journal is flushed.
const NO_LOG_FLUSH: u32 = 2;
/// The smallest step by which the filler file grows.
const FILLER_STEP_BYTES_MIN: u64 = 4096;

/// A mounted file system. Its open root directory keeps it mounted.
#[derive(Debug)]
pub struct MountedFilesystem {
    root: OwnedFd,
}

impl MountedFilesystem {
    /// Opens the file system that is mounted on this directory.
    ///
    /// # Errors
    /// The directory does not exist.
    pub fn open(mount_point: &Path) -> io::Result<MountedFilesystem> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(mount_point, flags, Mode::empty())?;
        Ok(MountedFilesystem { root })
    }

    /// Flushes dirty data and blocks all further writes until [`MountedFilesystem::thaw`]. Blocked
    /// processes cannot be killed.
    ///
    /// # Errors
    /// The file system does not support freezing, or is already frozen.
    pub fn freeze(&self) -> io::Result<()> {
        self.send_ioctl::<FREEZE, i32>(0)
    }

    /// Undoes [`MountedFilesystem::freeze`]. It is not an error if the file system is not frozen.
    ///
    /// # Errors
    /// The file system does not support freezing.
    pub fn thaw(&self) -> io::Result<()> {
        match self.send_ioctl::<THAW, i32>(0) {
            Err(e) if e.raw_os_error() == Some(rustix::io::Errno::INVAL.raw_os_error()) => Ok(()),
            other => other,
        }
    }

    /// Simulates a power failure: unsynced data is lost, and every access fails until the file
    /// system is mounted again.
    ///
    /// # Errors
    /// The file system does not support the shutdown ioctl.
    pub fn simulate_power_failure(&self) -> io::Result<()> {
        self.send_ioctl::<SHUTDOWN, u32>(NO_LOG_FLUSH)
    }

    /// Allocates all free space to a file with this name.
    ///
    /// # Errors
    /// The file cannot be created, or the space cannot be allocated.
    pub fn fill(&self, name: &str) -> io::Result<()> {
        let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
        let file: File =
            rustix::fs::openat(&self.root, name, flags, Mode::RUSR | Mode::WUSR)?.into();
        let space = rustix::fs::fstatvfs(&self.root)?;
        let mut step = space.f_bavail.saturating_mul(space.f_frsize);
        let mut size = file.metadata()?.len();
        while step >= FILLER_STEP_BYTES_MIN {
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), size, step) {
                Ok(()) => size += step,
                // The file system needs some blocks for metadata.
                Err(rustix::io::Errno::NOSPC) => step /= 2,
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }

    /// Removes the file of [`MountedFilesystem::fill`]. It is no error if it does not exist.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove_filler(&self, name: &str) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.root, name, AtFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    #[allow(unsafe_code, reason = "rustix has no safe wrapper for these calls")]
    fn send_ioctl<const OPCODE: Opcode, T: Copy>(&self, argument: T) -> io::Result<()> {
        // SAFETY: all three calls read one 32-bit integer (or nothing) behind the pointer, which
        // `Setter` provides.
        unsafe { ioctl(self.root.as_fd(), Setter::<OPCODE, T>::new(argument)) }?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::path::PathBuf;
    use std::process::Command;
    use std::time::{Duration, Instant};

    use super::*;

    /// An ext4 image, mounted through a loop device.
    struct Image {
        dir: tempfile::TempDir,
    }

    impl Image {
        fn mounted() -> Image {
            let image = Image {
                dir: tempfile::tempdir().expect("a directory"),
            };
            let file = File::create(image.file()).expect("made");
            file.set_len(64 << 20).expect("sized");
            std::fs::create_dir(image.mount_point()).expect("made");
            let args =
                ["-q", "-F", "-m", "0", &image.file().display().to_string()].map(str::to_owned);
            assert!(
                Command::new("/usr/sbin/mkfs.ext4")
                    .args(args)
                    .status()
                    .expect("runs")
                    .success()
            );
            image.mount();
            image
        }

        fn file(&self) -> PathBuf {
            self.dir.path().join("image")
        }

        fn mount_point(&self) -> PathBuf {
            self.dir.path().join("at")
        }

        fn mount(&self) {
            let mut mount = Command::new("mount");
            mount
                .args(["-o", "loop"])
                .arg(self.file())
                .arg(self.mount_point());
            assert!(mount.status().expect("runs").success());
        }

        fn unmount(&self) {
            assert!(
                Command::new("umount")
                    .arg(self.mount_point())
                    .status()
                    .expect("runs")
                    .success()
            );
        }
    }

    impl Drop for Image {
        fn drop(&mut self) {
            let _not_mounted = Command::new("umount").arg(self.mount_point()).output();
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_power_failure_loses_only_unsynced_data() {
        let image = Image::mounted();
        let mut synced = File::create(image.mount_point().join("synced")).expect("made");
        synced.write_all(b"kept").expect("written");
        synced.sync_all().expect("synced");
        std::fs::write(image.mount_point().join("unsynced"), b"lost").expect("written");
        let disk = MountedFilesystem::open(&image.mount_point()).expect("open");
        disk.simulate_power_failure().expect("ext4 supports it");
        drop((disk, synced));
        image.unmount();
        image.mount();
        assert_eq!(
            std::fs::read(image.mount_point().join("synced")).expect("there"),
            b"kept"
        );
        assert!(!image.mount_point().join("unsynced").exists());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_frozen_file_system_blocks_writers() {
        let image = Image::mounted();
        let disk = MountedFilesystem::open(&image.mount_point()).expect("open");
        disk.thaw().expect("it is not frozen");
        disk.freeze().expect("ext4 supports it");
        let path = image.mount_point().join("late");
        let start = Instant::now();
        let writer =
            std::thread::spawn(move || std::fs::write(path, b"x").map(|()| start.elapsed()));
        std::thread::park_timeout(Duration::from_millis(300));
        disk.thaw().expect("thawed");
        let took = writer.join().expect("no panic").expect("written");
        assert!(took >= Duration::from_millis(250), "{took:?}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_full_file_system_refuses_writes_until_space_is_freed() {
        let image = Image::mounted();
        let disk = MountedFilesystem::open(&image.mount_point()).expect("open");
        disk.fill("filler").expect("filled");
        let write = || std::fs::write(image.mount_point().join("more"), vec![1; 100_000]);
        let refused = write().expect_err("there is no space");
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        disk.remove_filler("filler").expect("emptied");
        disk.remove_filler("filler").expect("twice is fine");
        write().expect("there is space");
    }
}
