//! [`QemuConfig`] and [`QemuProcess`]: starts a QEMU virtual machine and reads its serial console.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// `no_timer_check` keeps the timer working on a busy host. `panic=-1` exits QEMU at once after a
/// kernel panic. Debian's kernel clears all memory that it allocates, which takes long without KVM;
/// `init_on_alloc=0` turns that off.
const KERNEL_ARGUMENTS: &str = "console=ttyS0 quiet no_timer_check panic=-1 init_on_alloc=0";
/// The number of buffered console lines. The virtual machine blocks when the buffer is full.
const LINES_MAX: usize = 1024;
const MEMORY_MIB: u32 = 1024;

/// How a virtual machine executes instructions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accelerator {
    /// Hardware virtualisation with KVM.
    Kvm,
    /// Translation by QEMU, which is 15 to 25 times slower.
    Tcg,
    /// Translation of the processor of a Raspberry Pi 4, which has ARMv8.0.
    TcgArm64,
}

impl Accelerator {
    /// The QEMU command with the accelerator and the CPU model. With the CPU flags `erms` or
    /// `fsrm`, Linux copies and clears memory with `rep movsb` and `rep stosb`, which TCG executes
    /// byte by byte.
    fn command(self) -> &'static str {
        match self {
            Accelerator::Kvm => "qemu-system-x86_64 -accel kvm -cpu max",
            Accelerator::Tcg => "qemu-system-x86_64 -accel tcg,thread=multi -cpu max,-erms,-fsrm",
            Accelerator::TcgArm64 => {
                "qemu-system-aarch64 -accel tcg,thread=multi -cpu cortex-a72 -machine virt"
            }
        }
    }
}

/// The configuration of a virtual machine.
#[derive(Clone, Debug)]
pub struct QemuConfig {
    /// The kernel and its initramfs; without them the firmware boots from a disk.
    kernel: Option<(PathBuf, PathBuf)>,
    accelerator: Accelerator,
    kernel_arguments: String,
    /// The file of the network namespace in which QEMU runs.
    network: Option<String>,
    memory_mib: u32,
    arguments: Vec<String>,
}

/// A running virtual machine. It is killed when this is dropped, or when this process exits.
#[derive(Debug)]
pub struct QemuProcess {
    child: Child,
    lines: Receiver<String>,
    deadline: Instant,
    timeout: Duration,
}

impl QemuConfig {
    /// A virtual machine without network and disks, with one processor and 1 GiB of memory.
    pub fn new(kernel: &Path, initrd: &Path, accelerator: Accelerator) -> QemuConfig {
        QemuConfig {
            kernel: Some((kernel.into(), initrd.into())),
            ..QemuConfig::with_firmware(accelerator)
        }
    }

    /// Like [`QemuConfig::new`], but booted by firmware from a disk. A reboot does not stop QEMU.
    /// Disk and firmware are set with [`QemuConfig::with_arguments`].
    pub fn with_firmware(accelerator: Accelerator) -> QemuConfig {
        QemuConfig {
            kernel: None,
            accelerator,
            kernel_arguments: KERNEL_ARGUMENTS.into(),
            network: None,
            memory_mib: MEMORY_MIB,
            arguments: Vec::new(),
        }
    }

    /// Runs QEMU in the network namespace of this file, or with `None` in this process's namespace.
    #[must_use]
    pub fn with_network(mut self, namespace: Option<&str>) -> QemuConfig {
        self.network = namespace.map(str::to_owned);
        self
    }

    /// Adds arguments of QEMU, for instance for disks.
    #[must_use]
    pub fn with_arguments(mut self, arguments: &[&str]) -> QemuConfig {
        let more = arguments.iter().map(ToString::to_string);
        self.arguments.extend(more);
        self
    }

    /// Adds kernel arguments.
    #[must_use]
    pub fn with_kernel_arguments(mut self, arguments: &str) -> QemuConfig {
        self.kernel_arguments = format!("{} {arguments}", self.kernel_arguments);
        self
    }

    /// Sets the size of the memory.
    #[must_use]
    pub fn with_memory_mib(mut self, memory_mib: u32) -> QemuConfig {
        self.memory_mib = memory_mib;
        self
    }

    /// Starts the virtual machine, which is killed after the timeout.
    ///
    /// # Errors
    /// QEMU is not installed.
    pub fn start(&self, timeout: Duration) -> Result<QemuProcess> {
        // `--pdeathsig` kills QEMU when the thread that started it exits for any reason.
        let mut command = Command::new("nsenter");
        if let Some(namespace) = &self.network {
            command.arg(format!("--net={namespace}"));
        }
        command
            .args(["setpriv", "--pdeathsig", "KILL"])
            .args(self.accelerator.command().split(' '))
            .args(["-m", &format!("{}M", self.memory_mib), "-smp", "1"])
            .args(["-nodefaults", "-no-user-config", "-display", "none"])
            .args(["-nic", "none", "-serial", "stdio"])
            .args(&self.arguments);
        if let Some((kernel, initrd)) = &self.kernel {
            let files = [Path::new("-kernel"), kernel, "-initrd".as_ref(), initrd];
            command.args(files);
            command.args(["-append", &self.kernel_arguments, "-no-reboot"]);
        }
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start a virtual machine; `tests/scripts/setup test` installs QEMU")?;
        let output = child.stdout.take().context("QEMU has no stdout pipe")?;
        let (sender, lines) = sync_channel(LINES_MAX);
        // The thread exits with the end of the output, or when the receiver is dropped.
        std::thread::spawn(move || {
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line);
                if sender.send(line.trim_end_matches('\r').to_owned()).is_err() {
                    return;
                }
            }
        });
        Ok(QemuProcess {
            child,
            lines,
            deadline: Instant::now() + timeout,
            timeout,
        })
    }
}

impl QemuProcess {
    /// The process ID of QEMU.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The next line of the console; `None` when the virtual machine has ended.
    ///
    /// # Errors
    /// The timeout has expired.
    pub fn next_line(&mut self) -> Result<Option<String>> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        match self.lines.recv_timeout(left) {
            Ok(line) => Ok(Some(line)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => {
                bail!("the virtual machine did not end within {:?}", self.timeout)
            }
        }
    }

    /// The unread lines of the console, for error reports.
    pub fn unread_lines(&mut self) -> Vec<String> {
        self.lines.try_iter().collect()
    }
}

impl Drop for QemuProcess {
    fn drop(&mut self) {
        // Both calls only fail if QEMU has exited already.
        let _result = self.child.kill();
        let _status = self.child.wait();
    }
}
