//! The systemd service that runs the node of a host: its unit file, and `systemctl`.

// Readiness and the watchdog, for a process that systemd has started.
pub mod notify;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::files;
use kontiki_config::machine::MachineRole;
use kontiki_config::{Config, Layers};
use tokio::process::Command;

use crate::config::KontikiConfig;

const UNIT: &str = "kontiki.service";
const UNIT_FILE: &str = "/etc/systemd/system/kontiki.service";
/// The optional file with the variables of the service.
pub const ENVIRONMENT_FILE: &str = "/etc/default/kontiki";
/// The first line of a unit file that may be replaced and removed.
const HEADER: &str = "# Written by kontiki. `systemctl edit kontiki` makes changes that last.\n";
/// The number of lines of the log that explain a failed start.
const LOG_LINES: &str = "--lines=8";

/// The subcommand that starts a node in a role.
fn subcommand(role: MachineRole) -> &'static str {
    match role {
        MachineRole::MasterWorker => "up",
        MachineRole::Master => "server",
        MachineRole::Worker => "agent",
    }
}

/// The role in the result of [`unit_text`].
fn role_of_unit(text: &str) -> Option<MachineRole> {
    let roles = [
        MachineRole::MasterWorker,
        MachineRole::Master,
        MachineRole::Worker,
    ];
    let runs = |role: &MachineRole| text.contains(&format!("\" {} --", subcommand(*role)));
    roles.into_iter().find(runs)
}

/// The state of the service's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    /// It is stopped, or has not reported its readiness yet.
    NotReady,
    /// It has reported its readiness.
    Ready,
    /// It has exited since it was last started, and is not ready again.
    Failed,
}

/// Whether a service can run this node: systemd manages the machine, and the node is the machine's
/// own one. A service would leave the network namespace of this process.
pub fn is_available(run_dir: &Path) -> bool {
    let network = |pid| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    run_dir == Layers::default().get(Config::run_dir)
        && sd_notify::booted().unwrap_or(false)
        && network("1") == network("self")
}

/// Whether this process is the main process of any service, as of an administrator's own unit.
pub fn is_main_process() -> bool {
    rustix::process::getppid().is_some_and(rustix::process::Pid::is_init)
        && std::env::var("SYSTEMD_EXEC_PID") == Ok(std::process::id().to_string())
}

/// The unit file. `config_file` is needed unless it is the default one.
pub fn unit_text(
    program: &Path,
    role: MachineRole,
    config_file: Option<&Path>,
    data_dir: &Path,
) -> String {
    let (program, config) = (quote(program), config_argument(config_file));
    let command = format!("{program} {} --foreground{config}", subcommand(role));
    unit_text_for(&command, &quote(data_dir))
}

/// An installed unit file as this release writes it.
fn updated_unit_text(installed: &str) -> Option<String> {
    let value = |key| installed.lines().find_map(|line| line.strip_prefix(key));
    Some(unit_text_for(
        value("ExecStart=")?,
        value("RequiresMountsFor=")?,
    ))
}

fn unit_text_for(command: &str, data_dir: &str) -> String {
    format!(
        "{HEADER}\
[Unit]
Description=Kontiki
Wants=network-online.target
After=network-online.target
# At a shutdown, pods stop before their disks and an external runtime do.
After=iscsid.service open-iscsi.service multipathd.service remote-fs.target containerd.service
RequiresMountsFor={data_dir}
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
# Without it there is no HOME, and so no ~/.aws.
User=root
EnvironmentFile=-{ENVIRONMENT_FILE}
Restart=always
RestartSec=2
WatchdogSec=120
# A master is not ready before a quorum of masters has started.
TimeoutStartSec=infinity
# containerd, pods and the gateway outlive the process.
KillMode=process
OOMPolicy=continue
Delegate=yes
TasksMax=infinity
# The processes have keys and Secrets.
MemorySwapMax=0
# All the protection of the slice, which gets the node's reserved memory at each start.
MemoryMin=infinity
CPUWeight=1000
LimitNOFILE=1048576

[Install]
WantedBy=multi-user.target
"
    )
}

fn config_argument(file: Option<&Path>) -> String {
    let argument = file.map(|file| format!(" --config {}", quote(file).replace('$', "$$")));
    argument.unwrap_or_default()
}

/// Quotes a path as systemd.syntax(7) says.
fn quote(path: &Path) -> String {
    let text = path.to_string_lossy().replace('\\', "\\\\");
    let text = text.replace('"', "\\\"").replace('\n', "\\n");
    format!("\"{}\"", text.replace('%', "%%"))
}

/// The text of the installed unit file.
///
/// # Errors
/// The administrator has written a unit of that name.
fn installed_unit() -> Result<Option<String>> {
    let text = files::if_exists(std::fs::read_to_string(UNIT_FILE)).context(UNIT_FILE)?;
    if text.as_ref().is_some_and(|text| !text.starts_with(HEADER)) {
        bail!(
            "{UNIT_FILE} is masked, or was not written by kontiki. Start that service with systemctl, or remove the file and run this command again"
        );
    }
    Ok(text)
}

/// The service as it was before a command changed it.
pub struct InstalledService {
    unit: String,
    was_enabled: bool,
    /// Whether it ran when it was read.
    pub was_running: bool,
}

impl InstalledService {
    /// `None` if there is no service.
    ///
    /// # Errors
    /// The administrator has written a unit of that name, or systemd does not answer.
    pub async fn read() -> Result<Option<InstalledService>> {
        let Some(unit) = installed_unit()? else {
            return Ok(None);
        };
        let state = systemctl(&["show", "--value", "--property=ActiveState", UNIT]).await?;
        Ok(Some(InstalledService {
            unit,
            was_enabled: systemctl(&["is-enabled", UNIT]).await.is_ok(),
            was_running: matches!(state.trim(), "active" | "activating"),
        }))
    }

    /// Checks that a command means the node of this service. With other directories it would start
    /// a new, empty cluster in its place.
    ///
    /// # Errors
    /// The role or the configuration file differs.
    pub fn check_is_same_node(&self, role: MachineRole, file: Option<&Path>) -> Result<()> {
        let mut lines = self.unit.lines();
        let arguments = lines.find_map(|line| line.split_once(" --foreground"));
        let config = arguments.map_or("", |(_, config)| config);
        let installed = role_of_unit(&self.unit).unwrap_or(role);
        ensure!(
            installed == role && config == config_argument(file),
            "the service of this machine runs `kontiki {}{config}`: use that command. To give it another role or configuration file, run `kontiki down{config}` first, which stops its pods",
            subcommand(installed)
        );
        Ok(())
    }

    /// Puts the unit back, and starts it only if it ran. A failed step skips no other.
    ///
    /// # Errors
    /// The file cannot be written, or systemd does not answer.
    pub async fn restore(&self) -> Result<()> {
        let mut done = write_unit(&self.unit).await;
        if !self.was_enabled {
            done = done.and(systemctl(&["disable", UNIT]).await.map(drop));
        }
        // A process that still runs is the previous one.
        if !self.was_running || !matches!(state().await, Ok(ServiceState::Ready)) {
            done = done.and(stop().await);
        }
        if self.was_running {
            done = done.and(start().await);
        }
        done
    }
}

/// Writes the unit file, unless it has this text.
///
/// # Errors
/// The file cannot be written, or systemd does not answer.
pub async fn write_unit(text: &str) -> Result<()> {
    if std::fs::read_to_string(UNIT_FILE).is_ok_and(|old| old == text) {
        return Ok(());
    }
    files::replace(Path::new(UNIT_FILE), text, 0o644)
        .with_context(|| format!("cannot write {UNIT_FILE}"))?;
    systemctl(&["daemon-reload"]).await.map(drop)
}

/// Brings a unit file that Kontiki has written up to date. An upgrade replaces only the binary.
///
/// # Errors
/// The file cannot be written, or systemd does not answer.
pub async fn update_unit() -> Result<()> {
    let installed = installed_unit().unwrap_or_default();
    match installed.as_deref().and_then(updated_unit_text) {
        Some(text) => write_unit(&text).await,
        None => Ok(()),
    }
}

/// Raises the protected memory of the system's services until the next boot. A service has no more
/// protection than its slice.
///
/// # Errors
/// systemd does not answer.
pub async fn protect_memory_of_services(bytes: u64) -> Result<()> {
    const SLICE: &str = "system.slice";
    let current = systemctl(&["show", "--value", "--property=MemoryMin", SLICE]).await?;
    if current
        .trim()
        .parse()
        .is_ok_and(|current: u64| current < bytes)
    {
        let property = format!("MemoryMin={bytes}");
        systemctl(&["set-property", "--runtime", SLICE, &property]).await?;
    }
    Ok(())
}

/// Starts the service, now and at every boot. It does not wait.
///
/// # Errors
/// systemd refuses it.
pub async fn enable_and_start() -> Result<()> {
    systemctl(&["enable", "--no-reload", UNIT]).await?;
    start().await?;
    // The link of `enable` has to survive a power failure too.
    let links = "/etc/systemd/system/multi-user.target.wants/kontiki.service";
    Ok(files::sync_parent(Path::new(links))?)
}

async fn start() -> Result<()> {
    // It resets the count of restarts, and fails for a unit that is not loaded.
    let _not_loaded = systemctl(&["reset-failed", UNIT]).await;
    systemctl(&["start", "--no-block", UNIT]).await.map(drop)
}

/// Stops the process of an installed service. Pods keep running.
///
/// # Errors
/// systemd does not answer.
pub async fn stop() -> Result<()> {
    systemctl(&["stop", UNIT]).await.map(drop)
}

/// Stops and removes the service, if this node has one.
///
/// # Errors
/// systemd does not answer, or the unit file cannot be removed.
pub async fn remove(config: &KontikiConfig) -> Result<()> {
    if !is_available(&config.run_dir) || !matches!(installed_unit(), Ok(Some(_))) {
        return Ok(());
    }
    systemctl(&["disable", "--now", UNIT]).await?;
    std::fs::remove_file(UNIT_FILE).with_context(|| format!("cannot remove {UNIT_FILE}"))?;
    systemctl(&["daemon-reload"]).await?;
    // It fails unless the service is listed as failed.
    let _not_failed = systemctl(&["reset-failed", UNIT]).await;
    Ok(())
}

/// The state of the service.
///
/// # Errors
/// systemd does not answer.
pub async fn state() -> Result<ServiceState> {
    let text = systemctl(&["show", "--property=SubState,NRestarts", UNIT]).await?;
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key));
    Ok(match (value("SubState="), value("NRestarts=")) {
        (Some("running"), _) => ServiceState::Ready,
        (Some("failed" | "auto-restart"), _) => ServiceState::Failed,
        (_, Some("0")) => ServiceState::NotReady,
        _ => ServiceState::Failed,
    })
}

/// The end of the output of the service's processes.
pub async fn last_log_lines() -> String {
    let filter = format!("_SYSTEMD_UNIT={UNIT}");
    let _old_lines_suffice = run("journalctl", &["--sync"]).await;
    let lines = run("journalctl", &["--output=cat", LOG_LINES, &filter]).await;
    lines.unwrap_or_default()
}

/// The first of these services that runs.
pub async fn first_active<'a>(units: &[&'a str]) -> Option<&'a str> {
    // `is-active` prints a line for each unit, and succeeds if one of them is active.
    let states = systemctl(&[&["is-active"], units].concat()).await.ok()?;
    let position = states.lines().position(|state| state == "active")?;
    units.get(position).copied()
}

/// Runs `systemctl`, and returns its output.
///
/// # Errors
/// It fails; the message has its error.
pub async fn systemctl(arguments: &[&str]) -> Result<String> {
    run("systemctl", arguments).await
}

async fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().await;
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {} failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_of_an_earlier_release_gets_the_protections_and_keeps_its_paths() {
        let (program, config) = (Path::new("/opt/kontiki"), Path::new("/a/100%.yaml"));
        let text = unit_text(program, MachineRole::Master, Some(config), Path::new("/d"));
        let earlier = text.lines().filter(|line| !line.starts_with("Memory"));
        let updated = updated_unit_text(&Vec::from_iter(earlier).join("\n"));
        assert_eq!(updated.as_ref(), Some(&text));
        assert!(text.contains("\nMemorySwapMax=0\n"), "{text}");
    }

    #[test]
    fn paths_are_quoted_and_another_node_is_recognized() {
        let config = Path::new("/a \"b\"/100%/$c.yaml");
        let program = Path::new("/usr/bin/kontiki");
        let text = unit_text(program, MachineRole::Worker, Some(config), Path::new("/d"));
        let want =
            r#"ExecStart="/usr/bin/kontiki" agent --foreground --config "/a \"b\"/100%%/$$c.yaml""#;
        assert!(text.lines().any(|line| line == want), "{text}");
        let installed = InstalledService {
            unit: text,
            was_enabled: true,
            was_running: true,
        };
        let is_same = |role, file| installed.check_is_same_node(role, file).is_ok();
        assert!(is_same(MachineRole::Worker, Some(config)));
        assert!(!is_same(MachineRole::Worker, None) && !is_same(MachineRole::Master, Some(config)));
    }
}
