//! The systemd service that runs the node of a host: its unit file, and `systemctl`.

// Readiness and the watchdog, for a process that systemd has started.
pub(crate) mod notify;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use kontiki_base::files;
use tokio::process::Command;

use crate::config::KontikiConfig;

const UNIT: &str = "kontiki.service";
const UNIT_FILE: &str = "/etc/systemd/system/kontiki.service";
/// The optional file with the variables of the service.
pub(crate) const ENVIRONMENT_FILE: &str = "/etc/default/kontiki";
/// The first line of a unit file that may be replaced and removed.
const HEADER: &str = "# Written by kontiki. `systemctl edit kontiki` makes changes that last.\n";
/// The number of lines of the log that explain a failed start.
const LOG_LINES: &str = "--lines=8";

/// What the process of a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeRole {
    MasterAndWorker,
    Master,
    Worker,
}

impl NodeRole {
    pub(crate) fn subcommand(self) -> &'static str {
        match self {
            NodeRole::MasterAndWorker => "up",
            NodeRole::Master => "server",
            NodeRole::Worker => "agent",
        }
    }

    pub(crate) fn is_master(self) -> bool {
        self != NodeRole::Worker
    }

    pub(crate) fn runs_pods(self) -> bool {
        self != NodeRole::Master
    }

    /// The role in the result of [`unit_text`].
    pub(crate) fn of_unit(text: &str) -> Option<NodeRole> {
        let roles = [
            NodeRole::MasterAndWorker,
            NodeRole::Master,
            NodeRole::Worker,
        ];
        let runs = |role: &NodeRole| text.contains(&format!("\" {} --", role.subcommand()));
        roles.into_iter().find(runs)
    }
}

/// The state of the service's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceState {
    /// It is stopped, or has not reported its readiness yet.
    NotReady,
    Ready,
    /// It has exited since the last [`start`].
    Failed,
}

/// Whether a service can run this node: systemd manages the machine, and the node is the machine's
/// own one. A service would leave the network namespace of this process.
pub(crate) fn is_available(config: &KontikiConfig) -> bool {
    let network = |pid| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    config.owns_host_paths()
        && sd_notify::booted().unwrap_or(false)
        && network("1") == network("self")
}

/// Whether this process is the main process of any service, as of an administrator's own unit.
pub(crate) fn is_main_process() -> bool {
    rustix::process::getppid().is_some_and(rustix::process::Pid::is_init)
        && std::env::var("SYSTEMD_EXEC_PID") == Ok(std::process::id().to_string())
}

/// The unit file. `config_file` is needed unless it is the default one.
pub(crate) fn unit_text(
    program: &Path,
    role: NodeRole,
    config_file: Option<&Path>,
    data_dir: &Path,
) -> String {
    let config = config_file.map(|file| format!(" --config {}", quote(file).replace('$', "$$")));
    format!(
        "{HEADER}\
[Unit]
Description=Kontiki
Wants=network-online.target
After=network-online.target
RequiresMountsFor={data_dir}
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={program} {subcommand} --foreground{config}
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
LimitNOFILE=1048576

[Install]
WantedBy=multi-user.target
",
        data_dir = quote(data_dir),
        program = quote(program),
        subcommand = role.subcommand(),
        config = config.unwrap_or_default(),
    )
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
pub(crate) fn installed_unit() -> Result<Option<String>> {
    let text = files::if_exists(std::fs::read_to_string(UNIT_FILE)).context(UNIT_FILE)?;
    if text.as_ref().is_some_and(|text| !text.starts_with(HEADER)) {
        bail!(
            "{UNIT_FILE} is masked, or was not written by kontiki. Start that service with systemctl, or remove the file and run this command again"
        );
    }
    Ok(text)
}

/// Writes the unit file and starts the service, now and at every boot. It does not wait.
///
/// # Errors
/// The file cannot be written, or systemd refuses it.
pub(crate) async fn start(unit_text: &str) -> Result<()> {
    files::replace(Path::new(UNIT_FILE), unit_text, 0o644)
        .with_context(|| format!("cannot write {UNIT_FILE}"))?;
    // `enable` reloads the unit files.
    systemctl(&["enable", UNIT]).await?;
    systemctl(&["start", "--no-block", UNIT]).await?;
    // The link of `enable` has to survive a power failure too.
    let links = "/etc/systemd/system/multi-user.target.wants/kontiki.service";
    Ok(files::sync_parent(Path::new(links))?)
}

/// Stops the process of an installed service. Pods keep running.
///
/// # Errors
/// systemd does not answer.
pub(crate) async fn stop() -> Result<()> {
    systemctl(&["stop", UNIT]).await.map(drop)
}

/// Stops and removes the service, if this node has one.
///
/// # Errors
/// systemd does not answer, or the unit file cannot be removed.
pub(crate) async fn remove(config: &KontikiConfig) -> Result<()> {
    if !is_available(config) || !matches!(installed_unit(), Ok(Some(_))) {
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
pub(crate) async fn state() -> Result<ServiceState> {
    let properties = systemctl(&["show", "--property=SubState", UNIT]).await?;
    Ok(match properties.trim().trim_start_matches("SubState=") {
        "running" => ServiceState::Ready,
        "failed" | "auto-restart" | "auto-restart-queued" => ServiceState::Failed,
        _ => ServiceState::NotReady,
    })
}

/// The end of the output of the service's last process.
pub(crate) async fn last_log_lines() -> String {
    let id = systemctl(&["show", "--value", "--property=InvocationID", UNIT]).await;
    let filter = format!("_SYSTEMD_INVOCATION_ID={}", id.unwrap_or_default().trim());
    let _old_lines_suffice = run("journalctl", &["--sync"]).await;
    let lines = run("journalctl", &["--output=cat", LOG_LINES, &filter]).await;
    lines.unwrap_or_default()
}

/// The first of these services that runs.
pub(crate) async fn first_active<'a>(units: &[&'a str]) -> Option<&'a str> {
    // `is-active` prints a line for each unit, and succeeds if one of them is active.
    let states = systemctl(&[&["is-active"], units].concat()).await.ok()?;
    let position = states.lines().position(|state| state == "active")?;
    units.get(position).copied()
}

async fn systemctl(arguments: &[&str]) -> Result<String> {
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
    fn paths_are_quoted_and_the_role_can_be_read_back() {
        let config = Path::new("/a \"b\"/100%/$c.yaml");
        let program = Path::new("/usr/bin/kontiki");
        let text = unit_text(program, NodeRole::Worker, Some(config), Path::new("/d"));
        let want =
            r#"ExecStart="/usr/bin/kontiki" agent --foreground --config "/a \"b\"/100%%/$$c.yaml""#;
        assert!(text.lines().any(|line| line == want), "{text}");
        assert_eq!(NodeRole::of_unit(&text), Some(NodeRole::Worker));
    }
}
