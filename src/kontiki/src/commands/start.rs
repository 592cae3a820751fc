//! `kontiki up`, `server`, `agent` and `join`: runs a node in this process, or installs it as a
//! systemd service and waits until it is ready.
//!
//! A join is completed before the service starts, so the service never has the token.

mod saved_options;

use std::io::Write;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use kontiki_cli::status::{self, StatusChecks};
use kontiki_client::ConnectionTimeouts;
use kontiki_machine::MachineRole;
use kontiki_membership::MembershipRecord;
use kontiki_updater::{Applied, UpdaterDirs, launcher};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use super::{cluster_access, join, output};
use crate::args::JoinArgs;
use crate::certificates::ADMIN_KUBECONFIG;
use crate::config::host_facts::HostFacts;
use crate::config::{self, KontikiConfig, Options};
use crate::declared_node::{self, DeclaredNode, RestartRequested};
use crate::host_check;
use crate::lifecycle;
use crate::run_dir_lock::RunDirLock;
use crate::service::{self, InstalledService, ServiceState};
use crate::worker::agent::JoinedWorker;
use saved_options::ConfigFileChange;

/// Slow boards and emulated machines take minutes.
const READY_TIMEOUT: Duration = Duration::from_mins(8);
/// How often the reason for waiting is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// How long the previous service is watched after a failed start.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// On a slow machine the checks would take the processor from the node, so a pause is this many
/// times as long as its check.
const PAUSE_FACTOR: u32 = 8;

/// A command that starts a node.
pub(crate) struct NodeStart {
    pub(crate) role: MachineRole,
    pub(crate) join: Option<JoinArgs>,
    pub(crate) is_foreground: bool,
    /// The options on the command line.
    pub(crate) flags: Options,
    /// The value of `--config`.
    pub(crate) config_file: Option<PathBuf>,
    /// The flags together with the configuration file.
    pub(crate) options: Options,
}

impl NodeStart {
    /// Returns when the service is ready, or else when the node stops.
    ///
    /// # Errors
    /// The host is not suitable, the join is refused, or the node fails.
    pub(crate) async fn run(self) -> Result<()> {
        let dirs = config::updater_dirs(&self.options);
        if !self.is_foreground && service::is_available(&dirs.run) && !service::is_main_process() {
            let config = self.resolve(&dirs).await?;
            let ignored = Applied::read(&dirs).map(|a| {
                a.profile.settings.disagreements(
                    &self.flags,
                    self.role.is_master(),
                    &config::documents::read_file,
                )
            });
            for option in ignored.unwrap_or_default() {
                tracing::warn!(
                    "{option} has no effect; `kubectl edit clusterconfig cluster` changes the setting on all machines"
                );
            }

            return Box::pin(self.install(config)).await;
        }
        // The keys and the state were removed by hand, so that the machine starts anew.
        if dirs.has_assignment()
            && !dirs.config.join("pki").exists()
            && matches!(MembershipRecord::read(&dirs.data), Ok(None))
        {
            dirs.begin_membership()?;
        }
        // Invalid flags leave no trace. An assignment may be for another program, which comes
        // first.
        if !dirs.has_assignment() {
            self.resolve(&dirs).await?;
        }
        let _lock = RunDirLock::acquire(&dirs.run)?;
        launcher::begin_start(&dirs);
        let result = async {
            Box::pin(self.join(self.resolve(&dirs).await?)).await?;
            lifecycle::run(&DeclaredNode::prepare(self.role, self.options.clone()).await?).await
        };
        let result = match Box::pin(result).await {
            Err(e)
                if !e.is::<RestartRequested>()
                    && launcher::undo_trial(&dirs, &format!("{e:#}")) =>
            {
                Err(RestartRequested.into())
            }
            other => other,
        };
        if result
            .as_ref()
            .err()
            .is_none_or(anyhow::Error::is::<RestartRequested>)
        {
            launcher::end_start(&dirs);
        }
        result
    }

    async fn resolve(&self, dirs: &UpdaterDirs) -> Result<KontikiConfig> {
        let host = HostFacts::read(self.options.pod_bridge.as_deref()).await;
        declared_node::resolve(&self.options, Applied::read(dirs).as_ref(), &host)
    }

    /// Joins a cluster if the command says so. Returns the configuration with its settings.
    async fn join(&self, config: KontikiConfig) -> Result<KontikiConfig> {
        let Some(args) = &self.join else {
            return Ok(config);
        };
        if join::worker::is_change_of_masters(args, &config)? {
            join::worker::change_masters(&join::master_urls(args)?, &config).await?;
            return Ok(config);
        }
        let target = join::JoinTarget::read(args, config.cloud.name)?;
        if args.server {
            Box::pin(join::master::join(&target, self.options.clone(), config)).await
        } else {
            Box::pin(join::worker::join(&target, self.options.clone(), config)).await
        }
    }

    /// Installs the service. If it does not start, the host gets its previous service and
    /// configuration file back.
    async fn install(self, config: KontikiConfig) -> Result<()> {
        let file = config::config_file_path(&self.flags, self.config_file.as_deref());
        let change = ConfigFileChange::new(std::path::absolute(file)?, &self.flags)?;
        let is_default = change.path() == config::config_file_path(&Options::default(), None);
        let config_file = (!is_default).then_some(change.path());
        let previous = InstalledService::read().await?;
        if let Some(previous) = &previous {
            previous.check_is_same_node(self.role, config_file)?;
        }
        anyhow::ensure!(
            rustix::process::geteuid().is_root(),
            "installing the service requires root; use sudo, or --foreground with directories of your own"
        );
        host_check::check_software(self.role, &config).await?;
        host_check::warn_about_environment();
        let data_dir = std::path::absolute(&config.data_dir)?;
        let unit = service::unit_text(&std::env::current_exe()?, self.role, config_file, &data_dir);
        let membership = || MembershipRecord::read(&data_dir).ok().flatten();
        let membership_before = membership();
        let mut interrupted = pin!(interruption()?);
        let started = tokio::select! {
            started = self.start_service(config.clone(), &change, &unit) => started,
            () = &mut interrupted => Err(anyhow!("interrupted")),
        };
        let has_service = started.is_ok();
        let error = match started {
            Err(error) => error,
            Ok(config) => tokio::select! {
                error = wait_for_failure() => error,
                () = interrupted => bail!("interrupted; the service keeps running"),
                readiness = wait_until_ready(self.role, &config) => {
                    readiness.context(
                        "the service runs and keeps trying (`journalctl -u kontiki` has its log), but it is not ready",
                    )?;
                    return self.print_next_steps(&config, &change);
                }
            },
        };
        // The cluster may count on this machine by now, and its state may need the new options.
        if membership() == membership_before {
            change.undo().unwrap_or_else(|e| tracing::error!("{e:#}"));
        } else if has_service {
            let file = change.path().display();
            bail!(
                "{error:#}\nThis machine belongs to a cluster now, so the service keeps trying, with the options in {file}."
            );
        }
        if let Err(e) = restore_service(previous, &config).await {
            tracing::error!("the previous service does not run either: {e:#}");
        }
        Err(error)
    }

    /// Saves the options, joins, and starts the service without waiting for it.
    async fn start_service(
        &self,
        config: KontikiConfig,
        change: &ConfigFileChange,
        unit: &str,
    ) -> Result<KontikiConfig> {
        // A full disk must show before a running node is stopped.
        change.apply()?;
        service::write_unit(unit).await?;
        service::stop().await?;
        let lock = RunDirLock::acquire(&config.run_dir)?;
        host_check::check_ports(self.role, &config)?;
        let config = Box::pin(self.join(config)).await?;
        drop(lock);
        service::enable_and_start().await?;
        let message = "Started the service kontiki; waiting until it is ready.";
        writeln!(output::stdout(), "{message}")?;
        Ok(config)
    }

    fn print_next_steps(&self, config: &KontikiConfig, change: &ConfigFileChange) -> Result<()> {
        let out = &mut output::stdout();
        let name = &config.node_name;
        let role = self.role.description();
        writeln!(out, "{name} is ready as {role}, and starts at every boot.")?;
        if !change.is_empty() {
            writeln!(out, "The options are saved in {}.", change.path().display())?;
        }
        if self.role.runs_pods() && config.pod_network.is_none() {
            writeln!(
                out,
                "Its Node stays NotReady until you install a CNI plugin."
            )?;
        }
        writeln!(out, "\nIts log:          journalctl -u kontiki")?;
        if !self.role.is_master() {
            return Ok(writeln!(out, "On a master:      kontiki status")?);
        }
        let kubeconfig = config.config_dir.join(ADMIN_KUBECONFIG);
        writeln!(
            out,
            "For kubectl:      export KUBECONFIG={}",
            kubeconfig.display()
        )?;
        let create = "kontiki token create --print-join-command";
        let also_worker = if self.role.runs_pods() { ",worker" } else { "" };
        writeln!(out, "To add a master:  {create} --role server{also_worker}")?;
        writeln!(out, "To add a worker:  {create}")?;
        let key = config.dirs().recovery_file();
        Ok(writeln!(
            out,
            "Keep a copy of the recovery file {}: no snapshot can be restored without it.",
            key.display()
        )?)
    }
}

/// Completes at Ctrl-C, at the end of an SSH session, or at SIGTERM.
fn interruption() -> Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

async fn restore_service(previous: Option<InstalledService>, config: &KontikiConfig) -> Result<()> {
    let Some(previous) = previous else {
        return service::remove(config).await;
    };
    previous.restore().await?;
    let deadline = Instant::now() + RESTORE_TIMEOUT;
    while previous.was_running && Instant::now() < deadline {
        let checked_at = Instant::now();
        match service::state().await? {
            ServiceState::Ready => break,
            ServiceState::Failed => return Err(failure_with_log().await),
            ServiceState::NotReady => pause_after(checked_at).await,
        }
    }
    Ok(())
}

async fn pause_after(check_start: Instant) {
    let pause = check_start.elapsed() * PAUSE_FACTOR;
    tokio::time::sleep(pause.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
}

async fn failure_with_log() -> anyhow::Error {
    let log = service::last_log_lines().await;
    anyhow!(
        "the service did not start. The end of its log:\n{}",
        log.trim_end()
    )
}

/// Returns when the process of the service has exited, with the end of its log.
async fn wait_for_failure() -> anyhow::Error {
    loop {
        let checked_at = Instant::now();
        match service::state().await {
            Ok(ServiceState::Failed) => return failure_with_log().await,
            Ok(_) => pause_after(checked_at).await,
            Err(e) => return e,
        }
    }
}

async fn wait_until_ready(role: MachineRole, config: &KontikiConfig) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut next_progress = Instant::now() + PROGRESS_INTERVAL;
    loop {
        let checked_at = Instant::now();
        match check_ready(role, config).await {
            Err(why) if Instant::now() < deadline => {
                if Instant::now() > next_progress {
                    next_progress += PROGRESS_INTERVAL;
                    writeln!(output::stdout(), "Waiting: {why:#}")?;
                }
            }
            readiness => return readiness,
        }
        pause_after(checked_at).await;
    }
}

/// Checks this machine only: the failure of another one is no reason to wait.
async fn check_ready(role: MachineRole, config: &KontikiConfig) -> Result<()> {
    ensure!(
        service::state().await? == ServiceState::Ready,
        "it is still starting, which can wait for the masters"
    );
    let client = match JoinedWorker::read(config)? {
        Some(worker) => worker.rest_client(ConnectionTimeouts::default())?,
        None => cluster_access::client(&config.config_dir.join(ADMIN_KUBECONFIG))?,
    };
    if role.is_master() {
        let checks = StatusChecks {
            masters: false,
            nodes: false,
        };
        status::check(&client, checks).await?;
    }
    if role.runs_pods() {
        let api = kontiki_cli::api_client(&client);
        let reason = status::why_node_is_not_ready(&api, &config.node_name).await?;
        if let Some(reason) = reason.filter(|_| config.pod_network.is_some()) {
            bail!("the Node is NotReady: {reason}");
        }
    }
    Ok(())
}
