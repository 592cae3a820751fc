//! Test helpers for processes: runs programs, sends signals, and reads CPU time and memory.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_api::KubernetesVersion;
use kontiki_base::testing::Wait;
use kontiki_host::cgroups::{CgroupLimits, Cgroups, KernelCgroups};

/// Lines of a log that are shown after a failure.
const LOG_LINES: usize = 40;
/// The directory options of `kontiki`, each with the name of its subdirectory in a test's
/// directory.
pub const DIRECTORY_OPTIONS: [(&str, &str); 4] = [
    ("--data-dir", "data"),
    ("--config-dir", "config"),
    ("--run-dir", "run"),
    ("--kubelet-pod-logs-dir", "pods"),
];

/// The command that removes everything that a node has created on the machine.
pub const RESET: [&str; 2] = ["reset", "--yes"];

/// Kills the pods below a cgroup, so that a clean-up does not wait for their grace periods.
pub fn kill_pods(cgroup_root: &str) {
    let (cgroups, group) = (KernelCgroups::default(), format!("{cgroup_root}/kubepods"));
    let remove = || cgroups.remove(&group);
    let wait = Wait::at_most(Duration::from_secs(10));
    // The clean-up reports what is left.
    let _left = wait.try_until_blocking("the pods are killed", remove);
}

/// Fails the test if its clean-up has failed: processes and mounts would stay behind unnoticed.
///
/// # Panics
/// `result` is an error, and the test has not failed already.
#[allow(clippy::print_stderr, reason = "a second panic would abort the test")]
pub fn check_clean_up(result: Result<String>) {
    if let Err(error) = result {
        assert!(std::thread::panicking(), "cannot clean up: {error:#}");
        eprintln!("cannot clean up: {error:#}");
    }
}

/// The last lines of a log; empty if it cannot be read.
pub fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

/// Runs a program to completion and returns its standard output.
///
/// # Errors
/// The program cannot be started, or fails; the message has its output.
pub fn run(program: &str, args: &[&str]) -> Result<String> {
    let out = output(program, args)?;
    if !out.status.success() {
        bail!(
            "{program} {}: {}: {}",
            args.join(" "),
            out.status,
            String::from_utf8_lossy(&[out.stderr, out.stdout].concat()).trim()
        );
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

/// Runs a program to completion.
///
/// # Errors
/// The program cannot be started.
pub fn output(program: &str, args: &[&str]) -> Result<Output> {
    Command::new(program)
        .args(args)
        .output()
        .with_context(|| format!("cannot run {program}"))
}

/// CPU time that a process has used, with that of its threads that have ended.
///
/// # Errors
/// There is no such process.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    kontiki_host::testing::cpu_time(pid)
        .with_context(|| format!("cannot read the CPU time of process {pid}"))
}

/// Resident memory of a process in KiB.
///
/// # Errors
/// There is no such process.
pub fn rss_kib(pid: u32) -> Result<u64> {
    number_in(pid, "status", "VmRSS:")
}

/// The proportional set size of a process in KiB, which counts a shared page in part.
///
/// # Errors
/// There is no such process.
pub fn pss_kib(pid: u32) -> Result<u64> {
    number_in(pid, "smaps_rollup", "Pss:")
}

/// The resident memory of a process that no file backs, in KiB.
///
/// # Errors
/// There is no such process.
pub fn anonymous_kib(pid: u32) -> Result<u64> {
    number_in(pid, "status", "RssAnon:")
}

/// The bytes that a process has caused to be written to disks.
///
/// # Errors
/// There is no such process.
pub fn written_bytes(pid: u32) -> Result<u64> {
    number_in(pid, "io", "write_bytes:")
}

/// CPU time of the children that a process has waited for, in steps of 10 ms.
///
/// # Errors
/// There is no such process.
pub fn children_cpu_time(pid: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("a process has a name")?;
    // The fields `cutime` and `cstime` of proc_pid_stat(5).
    let ticks = fields
        .split_whitespace()
        .skip(13)
        .take(2)
        .map(str::parse::<u64>);
    Ok(Duration::from_millis(10 * ticks.sum::<Result<u64, _>>()?))
}

/// The most memory that a process has had resident.
///
/// # Errors
/// The process has ended.
pub fn peak_rss_kib(pid: u32) -> Result<u64> {
    number_in(pid, "status", "VmHWM:")
}

fn number_in(pid: u32, file: &str, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let line = status
        .lines()
        .find(|l| l.starts_with(field))
        .context("a running process has memory")?;
    line.split_whitespace()
        .nth(1)
        .and_then(|n| n.parse().ok())
        .context("its size is a number")
}

/// The machine's available memory, in KiB.
///
/// # Errors
/// `/proc/meminfo` has no `MemAvailable`.
pub fn available_memory_kib() -> Result<u64> {
    let info = std::fs::read_to_string("/proc/meminfo")?;
    let amount = info.lines().find_map(|l| l.strip_prefix("MemAvailable:"));
    let kib = amount.and_then(|a| a.split_whitespace().next()?.parse().ok());
    kib.context("/proc/meminfo has MemAvailable")
}

/// A cgroup with a limit of memory. Dropping it kills its processes.
#[derive(Debug)]
pub struct MemoryLimit {
    group: String,
    scripts: tempfile::TempDir,
}

impl MemoryLimit {
    /// An empty group.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn new(mib: u64) -> Result<MemoryLimit> {
        let scripts = tempfile::Builder::new().prefix("kontiki-test-").tempdir()?;
        let name = scripts.path().file_name().context("it has a name")?;
        let group = format!("/{}", name.display());
        let limits = CgroupLimits {
            memory_max_bytes: Some(mib << 20),
            may_swap: Some(false),
            ..CgroupLimits::default()
        };
        KernelCgroups::default().apply(&group, &limits)?;
        Ok(MemoryLimit { group, scripts })
    }

    fn procs_file(&self) -> String {
        let is_v2 = KernelCgroups::default().is_cgroup_v2();
        let hierarchy = if is_v2 { "" } else { "/memory" };
        format!("/sys/fs/cgroup{hierarchy}{}/cgroup.procs", self.group)
    }

    /// Moves a process into the group. The memory that it has already does not count.
    ///
    /// # Errors
    /// There is no such process.
    pub fn add(&self, pid: u32) -> Result<()> {
        Ok(std::fs::write(self.procs_file(), pid.to_string())?)
    }

    /// A script that runs a program in the group.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn wrap(&self, program: &Path) -> Result<std::path::PathBuf> {
        let script = (self.scripts.path()).join(program.file_name().context("it has a name")?);
        let (procs, program) = (self.procs_file(), program.display());
        let text = format!("#!/bin/sh\necho $$ > {procs} && exec '{program}' \"$@\"\n");
        kontiki_base::files::replace(&script, text, 0o755)?;
        Ok(script)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let remove = || anyhow::Ok(KernelCgroups::default().remove(&self.group)?);
        let wait = Wait::at_most(Duration::from_secs(20));
        let removed = wait.try_until_blocking("the cgroup is empty", remove);
        check_clean_up(removed.map(|()| String::new()).map_err(Into::into));
    }
}

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct KillOnDrop(pub std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The first process for which `is_wanted(parent id, command line)` is true.
pub fn find(is_wanted: impl Fn(u32, &str) -> bool) -> Option<u32> {
    find_all(is_wanted).next()
}

/// Like [`find`], but returns all such processes.
pub fn find_all(is_wanted: impl Fn(u32, &str) -> bool) -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(move |entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let read = |file| std::fs::read_to_string(entry.path().join(file)).ok();
        let stat = read("stat")?;
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
        is_wanted(parent.parse().ok()?, &read("cmdline")?.replace('\0', " ")).then_some(pid)
    })
}

/// Sends a signal to a process that the test started.
///
/// # Errors
/// There is no such process.
pub fn signal(pid: u32, signal: rustix::process::Signal) -> Result<()> {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw)
        .context("a process id")?;
    Ok(rustix::process::kill_process(pid, signal)?)
}

/// The program under test: `KONTIKI_BIN`, or else the debug build next to the test binary, which
/// `cargo nextest run --workspace` builds.
///
/// # Errors
/// The program does not exist; the message says how to build it.
pub fn kontiki_path() -> Result<std::path::PathBuf> {
    let path = match std::env::var_os("KONTIKI_BIN") {
        Some(p) => p.into(),
        None => std::env::current_exe()?
            .ancestors()
            .map(|d| d.join("kontiki"))
            .find(|p| p.is_file())
            .unwrap_or_else(|| Path::new("target/debug/kontiki").to_owned()),
    };
    if !path.is_file() {
        bail!(
            "{} is not there; build it with `cargo build -p kontiki`, or set KONTIKI_BIN",
            path.display()
        );
    }
    Ok(path)
}

/// The version of Kubernetes that a text such as `1.36` or `Kubernetes v1.36.2` names.
///
/// # Errors
/// This release does not serve it.
pub fn served_version(text: &str) -> Result<KubernetesVersion> {
    let minor = text.trim().split('.').nth(1).and_then(|m| m.parse().ok());
    let found = KubernetesVersion::all().find(|version| Some(version.minor()) == minor);
    let all = Vec::from_iter(KubernetesVersion::all());
    found.with_context(|| format!("Kontiki does not serve {}, only {all:?}", text.trim()))
}

/// A program whose new clusters serve this version, as they do after an upgrade that is not
/// finalized. For an earlier version it is a copy that has the number of an earlier release.
///
/// # Errors
/// The copy cannot be written.
pub fn program_serving(program: &Path, version: KubernetesVersion) -> Result<std::path::PathBuf> {
    if version == KubernetesVersion::newest() {
        return Ok(program.to_owned());
    }
    let copy = xtask::cache_dir(&format!("serving-{version}"))?.join("kontiki");
    // An earlier copy may still be running.
    let _absent = std::fs::remove_file(&copy);
    kontiki_vm::copy_with_version(program, &version.first_release().to_string(), &copy)?;
    Ok(copy)
}
