//! The init process of a node in a lab (a local test cluster): mounts the file systems, configures
//! the network link, and runs and restarts `kontiki` (here called the program). The supervisor is
//! its parent process, which runs all nodes of the lab.

use std::io::{BufRead, Write};

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ipnet::IpNet;
use kontiki_base::{DualStack, IpFamily};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::mount::{MountFlags, mount, mount_bind};
use rustix::process::WaitOptions;
use serde::{Deserialize, Serialize};

use crate::disk::MOUNT_POINT;
use crate::programs::current_exe;
use crate::protocol::DiskDamage;
use crate::{Error, clock, damage, watchdog};

/// The name that the program is started with. No other process in a node has this name.
pub(crate) const PROGRAM_NAME: &str = "kontiki";
/// While a node has this file, its program is not started again, as for a restore of its store.
pub const HOLD_FILE: &str = "/run/hold";
const RESTART_DELAY: Duration = Duration::from_secs(1);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Mounting is retried because the kernel may still be releasing the loop device of the previous
/// run.
const MOUNT_ATTEMPTS_MAX: u32 = 50;
const MOUNT_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The files in which the program records its cluster membership. A node with one needs no token.
const MEMBERSHIP_RECORDS: [&str; 2] = [
    "/var/lib/kontiki/cluster.json",
    "/var/lib/kontiki/cluster.copy.json",
];
/// The message of the init process after it has mounted the file systems.
pub(crate) const MOUNTED_MESSAGE: &str = "mounted";
/// The message of the supervisor after it has connected the network link.
pub(crate) const CONNECTED_MESSAGE: &str = "connected";

/// The configuration of a node, which the init process reads from standard input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LabNodeSpec {
    pub(crate) name: String,
    pub(crate) addresses: DualStack<IpNet>,
    /// The file with the node's disk, which is mounted through a loop device.
    pub(crate) image: PathBuf,
    /// What is done to the disk before the program starts.
    pub(crate) damage: Option<DiskDamage>,
    /// The content of `/etc/hosts`.
    pub(crate) hosts: String,
    /// The arguments of the program until the node belongs to a cluster.
    pub(crate) first_args: Vec<String>,
    /// The arguments of the program once the node belongs to a cluster.
    pub(crate) run_args: Vec<String>,
}

/// Runs the init process of a node until it is killed. The supervisor sends its [`LabNodeSpec`] on
/// standard input.
///
/// # Errors
/// The node cannot be set up.
pub fn run_node() -> Result<(), Error> {
    let mut lines = std::io::stdin().lock().lines();
    let mut line = || {
        let next = lines.next().unwrap_or_else(|| Ok(String::new()));
        next.map_err(Error::system("read from the supervisor"))
    };
    let text = line()?;
    let spec: LabNodeSpec = serde_json::from_str(&text)
        .map_err(|e| Error::system("parse the message of the supervisor")(e.into()))?;
    let step = |what: &str| Error::system(format!("{what} for {}", spec.name));
    mount_file_systems(&spec)?;
    spec.damage
        .map_or(Ok(()), damage::apply)
        .map_err(step("damage the disk"))?;
    rustix::system::sethostname(spec.name.as_bytes())
        .map_err(|e| step("set the host name")(e.into()))?;
    writeln!(std::io::stdout(), "{MOUNTED_MESSAGE}").map_err(step("write to the supervisor"))?;
    if line()? != CONNECTED_MESSAGE {
        return Err(Error::Refused(
            "the supervisor closed the connection".into(),
        ));
    }
    configure_links(&spec)?;
    watchdog::start().map_err(step("create the watchdog"))?;
    let mut was_member = false;
    loop {
        let is_member = MEMBERSHIP_RECORDS.iter().any(|f| Path::new(f).exists());
        if was_member && !is_member {
            // After `kontiki leave` or `kontiki reset` the program is not restarted.
            writeln!(
                std::io::stderr(),
                "kontiki lab: this node is no longer in a cluster; to rejoin, run `kontiki lab wipe` and `kontiki lab start`"
            )
            .map_err(step("write the log"))?;
            return reap_orphans_forever().map_err(step("wait"));
        }
        was_member |= is_member;
        let args = if is_member {
            &spec.run_args
        } else {
            &spec.first_args
        };
        run_program_once(args).map_err(step("run the program"))?;
        std::thread::park_timeout(RESTART_DELAY);
        while Path::new(HOLD_FILE).exists() {
            while let Ok(Some(_orphan)) = rustix::process::wait(WaitOptions::NOHANG) {}
            std::thread::park_timeout(HOLD_POLL_INTERVAL);
        }
    }
}

fn mount_file_systems(spec: &LabNodeSpec) -> Result<(), Error> {
    let file_error = |what: &'static str, path: &str| Error::file(what, Path::new(path));
    // The image is mounted first, because the other mounts can hide its path.
    mount_image(&spec.image)?;
    mount("proc", "/proc", "proc", MountFlags::empty(), None)
        .map_err(|e| file_error("mount", "/proc")(e.into()))?;
    let disk = Path::new(MOUNT_POINT);
    hide_in_overlay(&disk.join("var/lib/kubelet"))?;
    hide_in_overlay(&disk.join("etc/cni"))?;
    // The last one saves each node the copies of the CNI plugins, unless a release has its own.
    let is_bundled = kontiki_host::command::bundled_dir().is_some();
    for (part, lower, target) in [
        ("etc", "/etc", "/etc"),
        ("var", "/var", "/var"),
        ("opt", "/opt", "/opt"),
        ("cni", "/usr/lib/cni", "/opt/cni/bin"),
    ]
    .into_iter()
    .filter(|(part, lower, _)| Path::new(lower).exists() && !(is_bundled && *part == "cni"))
    {
        let (upper, work) = (disk.join(part), disk.join(format!(".{part}")));
        for dir in [upper.as_path(), &work, Path::new(target)] {
            std::fs::create_dir_all(dir).map_err(Error::file("make", dir))?;
        }
        let options = format!(
            "lowerdir={lower},upperdir={},workdir={}",
            upper.display(),
            work.display()
        );
        let options = std::ffi::CString::new(options).expect("the paths are constants without NUL");
        mount(
            "overlay",
            target,
            "overlay",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .map_err(|e| file_error("mount an overlay on", target)(e.into()))?;
    }
    // The node would take the host's plugin for the administrator's, and not install its own.
    if !is_bundled && !disk.join("cni/loopback").exists() {
        drop(std::fs::remove_file("/opt/cni/bin/loopback"));
    }
    // State and keys are directly on the disk, bypassing the overlay, so that fsync reaches the
    // disk.
    for (dir, target) in [
        ("config", "/etc/kontiki"),
        ("state", "/var/lib/kontiki"),
        ("pods", "/var/log/pods"),
    ] {
        let source = disk.join(dir);
        for dir in [source.as_path(), Path::new(target)] {
            std::fs::create_dir_all(dir).map_err(Error::file("make", dir))?;
        }
        mount_bind(&source, target).map_err(|e| file_error("mount", target)(e.into()))?;
    }
    let no_servers = "# A lab has no route to any DNS server.\n".to_owned();
    for (path, content) in [
        ("/etc/hosts", &spec.hosts),
        ("/etc/hostname", &format!("{}\n", spec.name)),
        ("/etc/resolv.conf", &no_servers),
    ] {
        // The path can be a symbolic link to a file that the node does not have.
        let _not_there = std::fs::remove_file(path);
        std::fs::write(path, content).map_err(Error::file("write", Path::new(path)))?;
    }
    Ok(())
}

/// Hides the host's directory from a node that does not have its own yet, with a whiteout: a device
/// with the number 0 in the upper layer. The host may run a kubelet too.
fn hide_in_overlay(upper: &Path) -> Result<(), Error> {
    let parent = upper.parent().unwrap_or(upper);
    std::fs::create_dir_all(parent).map_err(Error::file("make", parent))?;
    match mknodat(CWD, upper, FileType::CharacterDevice, Mode::empty(), 0) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => Ok(()),
        Err(e) => Err(Error::file("make", upper)(e.into())),
    }
}

fn mount_image(image: &Path) -> Result<(), Error> {
    mount("tmpfs", "/run", "tmpfs", MountFlags::NOSUID, c"mode=0755")
        .map_err(|e| Error::file("mount", Path::new("/run"))(e.into()))?;
    std::fs::create_dir_all(MOUNT_POINT).map_err(Error::file("make", Path::new(MOUNT_POINT)))?;
    let mut tries = 0;
    loop {
        let out = Command::new("mount")
            .args(["-o", "loop,noinit_itable,noatime"])
            .arg(image)
            .arg(MOUNT_POINT)
            .output()
            .map_err(Error::file("mount", image))?;
        if out.status.success() {
            return Ok(());
        }
        tries += 1;
        if tries == MOUNT_ATTEMPTS_MAX {
            let why = String::from_utf8_lossy(&out.stderr).trim().to_owned();
            return Err(Error::file("mount", image)(std::io::Error::other(why)));
        }
        std::thread::park_timeout(MOUNT_RETRY_INTERVAL);
    }
}

/// Enables or disables IPv6 on all present and future links of the network namespace. Addresses are
/// usable at once, without duplicate address detection.
pub(crate) fn set_ipv6(is_enabled: bool) -> Result<(), Error> {
    let conf = Path::new("/proc/sys/net/ipv6/conf");
    let disable = if is_enabled { "0" } else { "1" };
    for (name, value) in [
        ("default/accept_dad", "0"),
        ("eth0/accept_dad", "0"),
        ("all/disable_ipv6", disable),
    ] {
        let path = conf.join(name);
        if path.exists() {
            std::fs::write(&path, value).map_err(Error::file("write", &path))?;
        }
    }
    Ok(())
}

fn configure_links(spec: &LabNodeSpec) -> Result<(), Error> {
    // IPv6 is enabled only if the lab uses it, because it would send router solicitations on every
    // link.
    set_ipv6(spec.addresses.has_family(IpFamily::V6))?;
    let mut batch = "link set lo up\n".to_owned();
    for address in spec.addresses {
        batch += &format!("addr add {address} dev eth0\n");
    }
    batch += "link set eth0 up\n";
    let failed = || Error::system(format!("give {} its address", spec.name));
    let mut ip = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .map_err(failed())?;
    let mut input = ip.stdin.take().expect("standard input is piped");
    input.write_all(batch.as_bytes()).map_err(failed())?;
    drop(input);
    let status = ip.wait().map_err(failed())?;
    if status.success() {
        Ok(())
    } else {
        Err(failed()(std::io::Error::other(format!("ip: {status}"))))
    }
}

/// Reaps orphaned processes until the node is killed.
fn reap_orphans_forever() -> std::io::Result<()> {
    use rustix::io::Errno;
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(_) | Err(Errno::INTR) => {}
            // `kontiki lab exec` can still start processes.
            Err(Errno::CHILD) => std::thread::park_timeout(RESTART_DELAY),
            Err(e) => return Err(e.into()),
        }
    }
}

/// Runs the program until it exits, and reaps orphaned processes.
fn run_program_once(args: &[String]) -> std::io::Result<()> {
    let mut command = Command::new(current_exe());
    clock::apply_offset(&mut command);
    let child = command
        .arg0(PROGRAM_NAME)
        .args(args)
        .stdin(Stdio::null())
        // Standard output is the connection to the supervisor, standard error the log.
        .stdout(std::io::stderr())
        .spawn()?;
    let pid = i32::try_from(child.id()).ok();
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((ended, status))) if Some(ended.as_raw_nonzero().get()) == pid => {
                let cause = status.exit_status().map_or_else(
                    || format!("signal {}", status.terminating_signal().unwrap_or(0)),
                    |code| format!("exit code {code}"),
                );
                return writeln!(
                    std::io::stderr(),
                    "kontiki lab: the process ended with {cause}; restarting it"
                );
            }
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
}
