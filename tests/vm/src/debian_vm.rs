//! [`DebianVm`]: a virtual machine with Debian and systemd, on an isolated network.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_image::command;
use xtask::artefacts::{SHELL_PORT, debian_disk};

use crate::node_vm::{self, Lan};
use crate::qemu::{QemuConfig, QemuProcess};

const MEMORY_MIB: u32 = 1536;
const LIFETIME_MAX: Duration = Duration::from_mins(40);
/// The longest time for a boot, and for a script.
const TIMEOUT: Duration = Duration::from_secs(600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A machine with the name `debian-NUMBER` and the address 192.0.2.NUMBER.
#[derive(Debug)]
pub struct DebianVm<'a> {
    lan: &'a Lan,
    number: u8,
    config: QemuConfig,
    process: QemuProcess,
    _disks: tempfile::TempDir,
}

impl<'a> DebianVm<'a> {
    /// Starts a machine with a fresh system. `/mnt` has a copy of the directory `files`.
    ///
    /// # Errors
    /// The disks cannot be built, or QEMU is not installed.
    pub fn start(lan: &'a Lan, number: u8, files: &Path) -> Result<DebianVm<'a>> {
        let system = PathBuf::from(debian_disk()?);
        let disks = tempfile::tempdir()?;
        let (root, shared) = (disks.path().join("root"), disks.path().join("files"));
        let mut copy = Command::new("cp");
        command::run(
            copy.arg("--sparse=always")
                .arg(system.join("root"))
                .arg(&root),
        )?;
        let mut mkfs = Command::new("/sbin/mkfs.ext4");
        command::run(mkfs.args(["-q", "-d"]).args([files, &shared]).arg("2G"))?;
        let kernel = system.join("vmlinuz");
        let address = format!("192.0.2.{number}::192.0.2.254:24:debian-{number}:eth0:off");
        let accelerator = node_vm::detect_accelerator(&kernel)?;
        let config = QemuConfig::new(&kernel, &system.join("initrd"), accelerator)
            .with_kernel_arguments("root=/dev/vda rw net.ifnames=0")
            .with_kernel_arguments(&format!("ip={address} systemd.hostname=debian-{number}"))
            .with_arguments(&["-drive", &node_vm::drive(&root, ",cache=unsafe")])
            .with_arguments(&["-drive", &node_vm::drive(&shared, ",readonly=on")])
            .with_arguments(&["-netdev", &lan.add_tap(number), "-device"])
            .with_arguments(&[&format!("virtio-net-pci,netdev=n,mac={}", Lan::mac(number))])
            .with_memory_mib(MEMORY_MIB)
            .with_network(Some(&lan.namespace().path()));
        Ok(DebianVm {
            lan,
            number,
            process: config.start(LIFETIME_MAX)?,
            config,
            _disks: disks,
        })
    }

    /// Waits until the machine runs scripts.
    ///
    /// # Errors
    /// It does not boot in time.
    pub fn wait_for_boot(&self) -> Result<()> {
        self.run_until("mountpoint -q /mnt || mount -o ro /dev/vdb /mnt")
    }

    /// Repeats a script until it succeeds.
    ///
    /// # Errors
    /// It does not succeed in time.
    pub fn run_until(&self, script: &str) -> Result<()> {
        node_vm::retry_until(TIMEOUT, || self.run(script), |_| true).map(drop)
    }

    /// Runs a script as root, and returns its standard output and error.
    ///
    /// # Errors
    /// A command of the script fails; the error has the output.
    pub fn run(&self, script: &str) -> Result<String> {
        let address = SocketAddr::from(([192, 0, 2, self.number], SHELL_PORT));
        let connect = || TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
        let mut shell = self.lan.namespace().run_inside(connect)?;
        shell.set_read_timeout(Some(TIMEOUT))?;
        writeln!(shell, "(set -e\n{script}\n) </dev/null 2>&1; echo -n $?")?;
        shell.shutdown(Shutdown::Write)?;
        let mut output = String::new();
        let read = shell.read_to_string(&mut output);
        read.with_context(|| format!("{script}: {output}"))?;
        match output.strip_suffix('0') {
            Some(text) if text.is_empty() || text.ends_with('\n') => Ok(text.to_owned()),
            _ => bail!("debian-{}: {script} failed: {output}", self.number),
        }
    }

    /// Adds arguments to the kernel's command line, from the next [`DebianVm::reboot`] on.
    pub fn add_kernel_arguments(&mut self, arguments: &str) {
        self.config = self.config.clone().with_kernel_arguments(arguments);
    }

    /// Shuts the machine down, and starts it again without waiting for its boot.
    ///
    /// # Errors
    /// The machine does not shut down.
    pub fn reboot(&mut self) -> Result<()> {
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")?;
        while let Some(line) = self.process.next_line()? {
            crate::print_line(&line);
        }
        self.process = self.config.start(LIFETIME_MAX)?;
        Ok(())
    }
}
