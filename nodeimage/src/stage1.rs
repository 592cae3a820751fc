//! PID 1 of the initramfs: loads the kernel modules for the root disk, mounts the root file
//! system and switches to it.
//!
//! `root=` on the kernel's command line selects the device: `/dev/NAME`, or `PARTLABEL=NAME` for a
//! partition of the booted disk. With Secure Boot there is no such argument, and the kernel's file
//! selects one of the two slots (A/B root partitions). If that cannot be mounted, the other one is
//! tried. Any other kernel belongs to the ISO, which is a device or a file of the initramfs.
//!
//! The root file system is read through dm-verity, with the root hash of this initramfs. Only the
//! one that was built with this kernel is mounted, and a changed block is never read.

use std::collections::BTreeSet;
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
use kontiki_image::boot_disk;
use kontiki_machine::boot_entry::Slot;
use kontiki_machine::install_medium::{ISO_FILE, PARTS_DIR, ROOT_OFFSET, is_medium};
use rustix::ioctl::{IntegerSetter, Opcode, ioctl};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_move, unmount};

/// How long to wait for the disk to appear.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(20);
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
/// Stands for the ISO in place of a value of `root=`.
const ISO: &str = "the ISO";
/// The loop devices for the root file system of the ISO, and for an ISO that is a file.
const LOOP_DEVICES: [&str; 2] = ["/dev/loop0", "/dev/loop1"];
const EFI_VARIABLES: &str = "/sys/firmware/efi/efivars";
/// The variable in which the stub has the path of the unified kernel image.
const IMAGE_VARIABLE: &str = "StubImageIdentifier-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
/// The variable in which the boot loader or the stub has the UUID of its partition.
const ESP_VARIABLE: &str = "LoaderDevicePartUUID-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
/// MODULE_INIT_COMPRESSED_FILE of linux/module.h.
const COMPRESSED_MODULE: i32 = 4;
/// LOOP_SET_FD of linux/loop.h.
const LOOP_SET_FD: Opcode = 0x4c00;
/// The PIIX3 of QEMU's machine type `pc`.
const QEMU_IDE_ALIAS: &str = "pci:v00008086d00007010sv00001AF4sd00001100";
/// The upper bytes of its registers IDETIM, one for each channel.
const IDE_DECODE_OFFSETS: [u64; 2] = [0x41, 0x43];
const IDE_DECODE_ENABLE: u8 = 0x80;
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
    let index = fs::read_to_string("/modules/index")?;
    let mut modules = Modules::new(&index);
    modules.load_for("always");
    let cmdline = fs::read_to_string("/proc/cmdline")?;
    let mut arguments = cmdline.split_whitespace();
    let root_spec = arguments.find_map(|a| a.strip_prefix("root="));
    let root_spec = root_spec.unwrap_or_else(|| slot_of_kernel().unwrap_or(ISO));
    if root_spec == ISO {
        modules.load_for("iso");
        let file = Path::new("/").join(ISO_FILE);
        if file.exists() {
            attach_loop(LOOP_DEVICES[1], &file).context("cannot read the ISO")?;
        }
    }
    if let Err(e) = mount_root(root_spec, &mut modules) {
        let other = SLOTS
            .iter()
            .find(|s| SLOTS.contains(&root_spec) && **s != root_spec);
        let Some(other) = other else { return Err(e) };
        log(&format!("{e:#}; trying {other}"));
        mount_root(other, &mut modules)?;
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

/// The text of an EFI variable.
fn efi_variable(name: &str) -> Option<String> {
    mount(
        "efivarfs",
        EFI_VARIABLES,
        "efivarfs",
        MountFlags::RDONLY,
        None,
    )
    .ok()?;
    let value = fs::read(Path::new(EFI_VARIABLES).join(name));
    unmount(EFI_VARIABLES, UnmountFlags::empty()).ok()?;
    // Four bytes of attributes precede the text, which is ASCII in UTF-16.
    Some(String::from_utf8_lossy(value.ok()?.get(4..)?).replace('\0', ""))
}

/// The slot whose kernel file UEFI has booted.
fn slot_of_kernel() -> Option<&'static str> {
    let path = efi_variable(IMAGE_VARIABLE)?
        .replace('\\', "/")
        .to_lowercase();
    let mut slots = Slot::ALL.into_iter().zip(SLOTS);
    let found = slots.find(|(slot, _)| path.ends_with(&slot.kernel_path().to_lowercase()));
    found.map(|(_, root_spec)| root_spec)
}

/// The kernel modules of the initramfs.
struct Modules<'a> {
    /// The literal start of a pattern for aliases, the pattern, and the files to load in order.
    index: Vec<(&'a str, &'a str, &'a str)>,
    /// The devices, aliases and files that were handled.
    seen: BTreeSet<String>,
}

impl<'a> Modules<'a> {
    fn new(index: &'a str) -> Modules<'a> {
        let lines = index.lines().filter_map(|line| {
            let (pattern, files) = line.split_once(' ')?;
            Some((pattern.split('*').next()?, pattern, files))
        });
        Modules {
            index: lines.collect(),
            seen: BTreeSet::new(),
        }
    }

    /// Loads the modules of the devices that have appeared, which can make further ones appear.
    fn load_for_new_devices(&mut self) {
        let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        let devices = list("/sys/bus".into()).flat_map(|bus| list(bus.path().join("devices")));
        for device in devices.map(|device| device.path()) {
            if self.seen.insert(device.display().to_string())
                && let Ok(text) = fs::read_to_string(device.join("uevent"))
                && let Some(alias) = text.lines().find_map(|l| l.strip_prefix("MODALIAS="))
            {
                if alias.starts_with(QEMU_IDE_ALIAS)
                    && let Err(e) = enable_ide_channels(&device)
                {
                    log(&format!("IDE drives may be missing; use SATA or SCSI: {e}"));
                }
                self.load_for(alias);
            }
        }
    }

    fn load_for(&mut self, alias: &str) {
        if !self.seen.insert(alias.to_owned()) {
            return;
        }
        for (start, pattern, files) in &self.index {
            if !alias.starts_with(start) || !matches(pattern, alias) {
                continue;
            }
            for name in files.split_whitespace() {
                if self.seen.insert(name.to_owned())
                    && let Ok(file) = fs::File::open(Path::new("/modules").join(name))
                {
                    // A module can refuse the hardware.
                    let _result = rustix::system::finit_module(&file, c"", COMPRESSED_MODULE);
                }
            }
        }
    }
}

/// OVMF enables only the channels that it boots from, and Linux ignores the others. A volume with
/// the machine config would be missing.
fn enable_ide_channels(controller: &Path) -> std::io::Result<()> {
    let mut options = fs::File::options();
    let registers = options
        .read(true)
        .write(true)
        .open(controller.join("config"))?;
    for offset in IDE_DECODE_OFFSETS {
        let mut byte = [0];
        registers.read_exact_at(&mut byte, offset)?;
        if byte[0] & IDE_DECODE_ENABLE == 0 {
            registers.write_all_at(&[byte[0] | IDE_DECODE_ENABLE], offset)?;
        }
    }
    Ok(())
}

/// Whether a text matches a pattern in which `*` stands for any characters.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let rest = text.strip_prefix(start);
    rest.is_some_and(|r| (0..=r.len()).any(|at| r.get(at..).is_some_and(|r| matches(pattern, r))))
}

fn mount_root(root_spec: &str, modules: &mut Modules<'_>) -> Result<()> {
    let start = Instant::now();
    let booted_esp = efi_variable(ESP_VARIABLE).and_then(|text| text.parse().ok());
    let mut first_found_at = None;
    let device = loop {
        modules.load_for_new_devices();
        let device = if let Some(name) = root_spec.strip_prefix("PARTLABEL=") {
            let found = boot_disk::find(name);
            first_found_at = first_found_at.or((!found.is_empty()).then(Instant::now));
            let waited = first_found_at.map_or_default(|at| at.elapsed());
            boot_disk::select(&found, booted_esp, waited)?
        } else {
            find_device(root_spec)
        };
        if let Some(device) = device {
            break device;
        }
        if start.elapsed() > DISK_TIMEOUT {
            let beside = booted_esp.map_or_default(|uuid| format!(" beside the booted ESP {uuid}"));
            bail!(
                "disk {root_spec} not found{beside}; available disks: {}",
                block_device_names()
            );
        }
        std::thread::park_timeout(DISK_POLL_INTERVAL);
    };
    let device = match root_spec {
        ISO => attach_root_of_iso(&device).context("cannot read the ISO")?,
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
fn attach_root_of_iso(device: &Path) -> Result<PathBuf> {
    mount(device, ISO_MOUNT_POINT, "iso9660", MountFlags::RDONLY, None)?;
    let root = format!("{ISO_MOUNT_POINT}/{PARTS_DIR}/{ROOT_OFFSET}");
    attach_loop(LOOP_DEVICES[0], root.as_ref())?;
    Ok(LOOP_DEVICES[0].into())
}

#[allow(unsafe_code, reason = "rustix has no safe wrapper for this call")]
fn attach_loop(device: &str, file: &Path) -> Result<()> {
    let file = fs::File::open(file)?;
    let (device, descriptor) = (fs::File::open(device)?, file.as_raw_fd().try_into()?);
    // SAFETY: the call takes a file descriptor as its argument, and accesses no memory.
    Ok(unsafe { ioctl(device, IntegerSetter::<LOOP_SET_FD>::new_usize(descriptor)) }?)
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

/// The ISO or the device of a path, if it has appeared.
fn find_device(root_spec: &str) -> Option<PathBuf> {
    if root_spec == ISO {
        let disks = fs::read_dir("/sys/block").ok()?.flatten();
        let mut disks = disks.map(|disk| Path::new("/dev").join(disk.file_name()));
        return disks.find(|disk| is_medium(|to, at| fs::File::open(disk)?.read_exact_at(to, at)));
    }
    Path::new(root_spec).exists().then(|| root_spec.into())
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
