//! PID 1 of the node image: mounts the virtual file systems, reaps orphans, restarts the worker
//! (the child process that does everything else), and powers off. The kernel panics when PID 1
//! exits, so it does only what no other process can.

use std::convert::Infallible;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use kontiki_host::cgroups::KernelCgroups;
use kontiki_host::mounts::{KernelMounts, Mounts};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::process::{Pid, Resource, Rlimit, Signal, WaitOptions, WaitStatus};
use rustix::system::RebootCommand;

/// The directories of the image's programs.
const PATH: &str = "/usr/sbin:/usr/bin";
/// The worker logs to the kernel's log, which the machine API serves; the console shows the
/// machine's status.
pub(crate) const KERNEL_LOG: &str = "/dev/kmsg";
/// The delay before a worker that exited is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long all processes together have to exit after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The limit of open files. Containerd and the store need more than the kernel's default of 1024.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// Virtual file systems: type, mount point, options.
const MOUNTS: [(&str, &str, &std::ffi::CStr); 11] = [
    ("devpts", "/dev/pts", c"mode=0620,ptmxmode=0666"),
    ("tmpfs", "/dev/shm", c"mode=1777"),
    ("mqueue", "/dev/mqueue", c""),
    ("tmpfs", "/run", c"mode=0755"),
    ("tmpfs", "/tmp", c"mode=1777"),
    ("cgroup2", "/sys/fs/cgroup", c"nsdelegate"),
    ("bpf", "/sys/fs/bpf", c"mode=0700"),
    ("securityfs", "/sys/kernel/security", c""),
    // For add-ons that attach eBPF programs to tracepoints.
    ("tracefs", "/sys/kernel/tracing", c""),
    ("debugfs", "/sys/kernel/debug", c""),
    ("efivarfs", "/sys/firmware/efi/efivars", c""),
];
/// Mount points that some machines do not have.
const OPTIONAL_MOUNTS: [&str; 5] = [
    "/sys/fs/bpf",
    "/sys/kernel/tracing",
    "/sys/kernel/debug",
    "/sys/kernel/security",
    "/sys/firmware/efi/efivars",
];
/// Symbolic links that programs expect in `/dev`.
const DEV_SYMLINKS: [(&str, &str); 4] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];
/// Kernel settings beyond those of every node.
const SYSCTLS: [(&str, &str); 2] = [
    // The rate limit is disabled because the worker logs to `/dev/kmsg`.
    ("/proc/sys/kernel/printk_devkmsg", "on\n"),
    // Transparent huge pages would waste memory in small processes.
    ("/sys/kernel/mm/transparent_hugepage/enabled", "madvise"),
];

/// The action of PID 1 when the worker exits. The worker selects it with its exit code; with any
/// other code the worker is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerAction {
    /// Switch the machine off.
    PowerOff,
    /// Reboot.
    Reboot,
}

impl PowerAction {
    const ALL: [PowerAction; 2] = [PowerAction::PowerOff, PowerAction::Reboot];

    fn exit_code(self) -> u8 {
        match self {
            PowerAction::PowerOff => 80,
            PowerAction::Reboot => 81,
        }
    }

    /// Exits the worker, after which process 1 takes the action.
    pub fn exit(self) -> ! {
        std::process::exit(self.exit_code().into())
    }

    fn from_status(status: WaitStatus) -> Option<PowerAction> {
        let code = status.exit_status()?;
        PowerAction::ALL
            .into_iter()
            .find(|a| i32::from(a.exit_code()) == code)
    }
}

/// Runs as process 1: mounts file systems, runs this program with the arguments `worker_args`,
/// reaps orphaned processes and finally switches the machine off.
///
/// # Errors
/// A required mount or setting failed. The kernel panics when process 1 returns, and the machine
/// reboots.
pub fn run(worker_args: &[&str]) -> io::Result<Infallible> {
    mount_and_configure()?;
    loop {
        let worker_pid = spawn(worker_args);
        let action = match &worker_pid {
            Ok(pid) => reap_until_exit(*pid)?,
            Err(e) => {
                log(&format!("cannot start {worker_args:?}: {e}"));
                None
            }
        };
        if let Some(action) = action {
            return shut_down(action);
        }
        std::thread::park_timeout(RESTART_DELAY);
    }
}

fn mount_and_configure() -> io::Result<()> {
    for (kind, mount_point, options) in MOUNTS {
        if !Path::new(mount_point).exists() && Path::new(mount_point).starts_with("/dev") {
            std::fs::create_dir(mount_point)?;
        }
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        // Programs run from below `/run` and `/tmp`, and `/dev/pts` contains devices.
        let flags = match mount_point {
            "/run" | "/tmp" => MountFlags::NOSUID | MountFlags::NODEV,
            "/dev/pts" => MountFlags::NOSUID | MountFlags::NOEXEC,
            _ => flags,
        };
        match mount(kind, mount_point, kind, flags, options) {
            Err(e) if !OPTIONAL_MOUNTS.contains(&mount_point) => {
                return Err(io::Error::other(format!("cannot mount {mount_point}: {e}")));
            }
            _ => {}
        }
    }
    for (link, target) in DEV_SYMLINKS {
        std::os::unix::fs::symlink(target, link)?;
    }
    // An overlay in memory: the files of the machine config are written again at each boot.
    std::fs::create_dir_all("/run/etc/upper")?;
    std::fs::create_dir_all("/run/etc/work")?;
    let layers = c"lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work";
    mount("overlay", "/etc", "overlay", MountFlags::NOSUID, layers)
        .map_err(|e| io::Error::other(format!("cannot mount /etc: {e}")))?;
    // Mount propagation, for volumes with `mountPropagation`.
    mount_change(
        "/",
        MountPropagationFlags::SHARED | MountPropagationFlags::REC,
    )?;
    for (name, value) in SYSCTLS {
        if let Err(e) = std::fs::write(name, value) {
            log(&format!("cannot set {name}: {e}"));
        }
    }
    kontiki_host::sysctl::raise_to_node_minimums(&kontiki_host::sysctl::ProcSys::default());
    // The node later gives this group the memory that it reserves.
    if let Err(e) = KernelCgroups::default().enter_top_level_group("system") {
        log(&kontiki_base::error_chain(&e));
    }
    let files = Some(OPEN_FILES_MAX);
    let limit = Rlimit {
        current: files,
        maximum: files,
    };
    rustix::process::setrlimit(Resource::Nofile, limit)?;
    Ok(())
}

fn spawn(worker_args: &[&str]) -> io::Result<Pid> {
    let log = std::fs::File::options().write(true).open(KERNEL_LOG)?;
    let child = Command::new("/proc/self/exe")
        .args(worker_args)
        .env_clear()
        .env("PATH", PATH)
        .env("HOME", "/run")
        // udev has no rules for the device mapper, whose programs would wait for them.
        .env("DM_DISABLE_UDEV", "1")
        .stderr(log)
        .spawn()?;
    // `reap_until_exit` waits for all children, including this one.
    Ok(Pid::from_child(&child))
}

/// Reaps orphaned processes until the worker exits, and returns the action that its exit code
/// selects.
fn reap_until_exit(worker: Pid) -> io::Result<Option<PowerAction>> {
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == worker => {
                let action = PowerAction::from_status(status);
                if action.is_none() {
                    log(&format!("the worker exited ({status:?}), restarting it"));
                }
                return Ok(action);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
}

/// Terminates all processes, unmounts the state disk, and powers off or reboots.
fn shut_down(action: PowerAction) -> io::Result<Infallible> {
    log("stopping");
    for signal in [Signal::TERM, Signal::KILL] {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        for pid in processes() {
            // The process may have exited in the meantime.
            let _exited = rustix::process::kill_process(pid, signal);
        }
        while Instant::now() < deadline {
            match rustix::process::wait(WaitOptions::NOHANG) {
                Ok(None) => std::thread::park_timeout(EXIT_POLL_INTERVAL),
                Ok(Some(_)) | Err(Errno::INTR) => {}
                // No child is left.
                Err(_) => break,
            }
        }
    }
    rustix::fs::sync();
    for dir in ["/etc/kontiki", "/var"] {
        for mount in KernelMounts
            .mount_points_at_or_below(Path::new(dir))
            .unwrap_or_default()
        {
            if let Err(e) = KernelMounts.unmount(&mount) {
                log(&format!("{}: {e}", mount.display()));
            }
        }
    }
    rustix::fs::sync();
    let command = match action {
        PowerAction::PowerOff => RebootCommand::PowerOff,
        PowerAction::Reboot => RebootCommand::Restart,
    };
    rustix::system::reboot(command)?;
    // The kernel stops the machine asynchronously.
    loop {
        std::thread::park();
    }
}

/// All processes except kernel threads and process 1.
fn processes() -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|e| e.file_name().to_str()?.parse().ok())
        .filter(|pid| *pid != 1)
        .filter(|pid| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|c| !c.is_empty()))
        .filter_map(Pid::from_raw)
        .collect()
}

fn log(text: &str) {
    // The machine may have no console.
    let _ = writeln!(io::stderr(), "kontiki: {text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::zombie_processes, reason = "waitpid reaps it, as in process 1")]
    fn the_exit_code_of_the_worker_selects_the_power_action() {
        let run = |code: u8| {
            let child = Command::new("sh")
                .args(["-c", &format!("exit {code}")])
                .spawn()
                .expect("there is a shell");
            let pid = Some(Pid::from_child(&child));
            let exited = rustix::process::waitpid(pid, WaitOptions::empty()).expect("a child");
            PowerAction::from_status(exited.expect("it exited").1)
        };
        for action in PowerAction::ALL {
            assert_eq!(run(action.exit_code()), Some(action));
        }
        assert_eq!(run(0), None);
        assert_eq!(run(1), None);
    }
}
