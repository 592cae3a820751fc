//! PID 1 of the initramfs: loads the kernel modules for the root disk, mounts the root file
//! system and switches to it.
//!
//! `root=` on the kernel's command line selects the device: `/dev/NAME`, or `PARTLABEL=NAME` for a
//! partition by its name, or `ISO` for the medium that installs the image. If one of the two slots
//! (A/B root partitions) cannot be mounted, the other one is tried.
//!
//! The root file system is read through dm-verity, with the root hash of this initramfs. Only the
//! one that was built with this kernel is mounted, and a changed block is never read.

use std::convert::Infallible;
use std::fs;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_machine::install_medium::{PARTS_DIR, ROOT_OFFSET, ROOT_SPEC, is_medium};
use rustix::ioctl::{IntegerSetter, Opcode, ioctl};
use rustix::mount::{MountFlags, mount, mount_move};

/// How long to wait for the disk to appear.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long an error stays on the screen before the kernel reboots.
const ERROR_DISPLAY_TIME: Duration = Duration::from_secs(10);
/// The values of `root=` for the two slots.
const SLOTS: [&str; 2] = ["PARTLABEL=root-a", "PARTLABEL=root-b"];
const INIT: &str = "/usr/bin/kontiki";
const NEW_ROOT: &str = "/root";
/// The table for the device mapper, with `DEVICE` in place of the disk.
const VERITY_TABLE: &str = "/verity-table";
/// The first device of the device mapper, and its name.
const VERITY_DEVICE: &str = "/dev/dm-0";
const VERITY_NAME: &str = "root";
const ISO_MOUNT_POINT: &str = "/iso";
const LOOP_DEVICE: &str = "/dev/loop0";
/// LOOP_SET_FD of linux/loop.h.
const LOOP_SET_FD: Opcode = 0x4c00;
const READ_BYTES: usize = 1 << 20;

fn main() -> ExitCode {
    let Err(e) = run();
    log(&format!("cannot boot: {e:#}"));
    std::thread::park_timeout(ERROR_DISPLAY_TIME);
    ExitCode::FAILURE
}

fn run() -> Result<Infallible> {
    for (kind, mount_point) in [("devtmpfs", "/dev"), ("proc", "/proc"), ("sysfs", "/sys")] {
        let flags = MountFlags::NOSUID;
        mount(kind, mount_point, kind, flags, None)
            .with_context(|| format!("cannot mount {mount_point}"))?;
    }
    load_modules()?;
    let cmdline = fs::read_to_string("/proc/cmdline")?;
    let root_spec = cmdline
        .split_whitespace()
        .find_map(|a| a.strip_prefix("root="));
    let root_spec = root_spec.context("the kernel's command line has no root=")?;
    if let Err(e) = mount_root(root_spec) {
        let other = SLOTS
            .iter()
            .find(|s| SLOTS.contains(&root_spec) && **s != root_spec);
        let Some(other) = other else { return Err(e) };
        log(&format!("{e:#}; trying {other}"));
        mount_root(other)?;
    }
    for mount_point in ["/dev", "/proc", "/sys"] {
        mount_move(mount_point, format!("{NEW_ROOT}{mount_point}"))
            .with_context(|| format!("cannot move {mount_point}"))?;
    }
    // The initramfs stays mounted below the root; removing its files frees their memory.
    for path in ["/init", "/modules", "/usr"] {
        let path = Path::new(path);
        let _result = if path.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        };
    }
    std::env::set_current_dir(NEW_ROOT)?;
    mount_move(".", "/").context("cannot move the root")?;
    rustix::process::chroot(".")?;
    std::env::set_current_dir("/")?;
    Err(Command::new(INIT).arg("init").exec()).with_context(|| format!("cannot run {INIT}"))
}

/// Loads all modules in the order of their file names. Modules for absent hardware fail, which is
/// expected.
fn load_modules() -> Result<()> {
    let mut files: Vec<PathBuf> = fs::read_dir("/modules")?
        .map(|e| Ok(e?.path()))
        .collect::<Result<_>>()?;
    files.sort();
    for path in files {
        let file = fs::File::open(&path)?;
        let _result = rustix::system::finit_module(&file, c"", 0);
    }
    Ok(())
}

fn mount_root(root_spec: &str) -> Result<()> {
    let start = Instant::now();
    let device = loop {
        if let Some(device) = find_device(root_spec) {
            break device;
        }
        if start.elapsed() > DISK_TIMEOUT {
            bail!(
                "disk {root_spec} not found; available disks: {}",
                block_device_names()
            );
        }
        std::thread::park_timeout(DISK_POLL_INTERVAL);
    };
    let device = match root_spec {
        ROOT_SPEC => attach_root_of_iso(&device).context("cannot read the ISO")?,
        _ => device,
    };
    let table = fs::read_to_string(VERITY_TABLE)?.replace("DEVICE", &device.to_string_lossy());
    let damaged = || {
        format!(
            "the root file system on {root_spec} ({}) is damaged, was changed, or is that of another version",
            device.display()
        )
    };
    dmsetup(&["create", VERITY_NAME, "--readonly", "--table", &table]).with_context(damaged)?;
    if let Err(e) = read_all_blocks() {
        dmsetup(&["remove", VERITY_NAME])?;
        return Err(e).with_context(damaged);
    }
    let flags = MountFlags::RDONLY;
    mount(VERITY_DEVICE, NEW_ROOT, "squashfs", flags, None)
        .with_context(|| format!("cannot mount {root_spec}"))
}

/// Returns a loop device with the root file system of the ISO on this device.
#[allow(unsafe_code, reason = "rustix has no safe wrapper for this call")]
fn attach_root_of_iso(device: &Path) -> Result<PathBuf> {
    mount(device, ISO_MOUNT_POINT, "iso9660", MountFlags::RDONLY, None)?;
    let root = fs::File::open(format!("{ISO_MOUNT_POINT}/{PARTS_DIR}/{ROOT_OFFSET}"))?;
    let (device, descriptor) = (fs::File::open(LOOP_DEVICE)?, root.as_raw_fd().try_into()?);
    // SAFETY: the call takes a file descriptor as its argument, and accesses no memory.
    unsafe { ioctl(device, IntegerSetter::<LOOP_SET_FD>::new_usize(descriptor)) }?;
    Ok(LOOP_DEVICE.into())
}

/// dm-verity checks a block when it is read. Without this, a damaged machine would boot, and fail
/// at some later time.
fn read_all_blocks() -> std::io::Result<()> {
    let mut device = fs::File::open(VERITY_DEVICE)?;
    let mut buffer = vec![0; READ_BYTES];
    while device.read(&mut buffer)? > 0 {}
    Ok(())
}

fn dmsetup(arguments: &[&str]) -> Result<()> {
    let mut command = Command::new("/usr/sbin/dmsetup");
    let output = command.env("DM_DISABLE_UDEV", "1").args(arguments).output();
    let output = output.context("cannot run dmsetup")?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// The device, if it has appeared.
fn find_device(root_spec: &str) -> Option<PathBuf> {
    if root_spec == ROOT_SPEC {
        let disks = fs::read_dir("/sys/block").ok()?.flatten();
        let mut disks = disks.map(|disk| Path::new("/dev").join(disk.file_name()));
        return disks.find(|disk| is_medium(|to, at| fs::File::open(disk)?.read_exact_at(to, at)));
    }
    let Some(label) = root_spec.strip_prefix("PARTLABEL=") else {
        return Path::new(root_spec).exists().then(|| root_spec.into());
    };
    let devices = fs::read_dir("/sys/class/block").ok()?.flatten();
    let mut matching = devices.filter(|d| {
        let text = fs::read_to_string(d.path().join("uevent")).unwrap_or_default();
        text.lines()
            .any(|l| l.strip_prefix("PARTNAME=") == Some(label))
    });
    Some(Path::new("/dev").join(matching.next()?.file_name()))
}

fn block_device_names() -> String {
    let devices = fs::read_dir("/sys/class/block").into_iter().flatten();
    let names: Vec<String> = devices
        .flatten()
        .map(|d| d.file_name().to_string_lossy().into_owned())
        .collect();
    if names.is_empty() {
        "no disk".into()
    } else {
        names.join(", ")
    }
}

/// Writes to the console, independent of the kernel's log level.
fn log(text: &str) {
    if let Ok(mut console) = fs::File::options().write(true).open("/dev/console") {
        let _result = writeln!(console, "kontiki: {text}");
    }
}
