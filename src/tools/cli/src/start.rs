//! `kontiki up`, `server`, `agent` and `join`: runs a node in this process, or installs it as a
//! systemd service and waits until it is ready.
//!
//! A join is completed before the service starts, so the service never has the token.

mod saved_options;

use std::io::Write;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::LocalBoxFuture;
use kontiki_client::ConnectionTimeouts;
use kontiki_config::machine::MachineRole;
use kontiki_config::{KubeletSettings, Layers, NodeSettings, Settings, TracingSettings};
use kontiki_installation::certificates::ADMIN_KUBECONFIG;
use kontiki_installation::service::{self, InstalledService, ServiceState};
use kontiki_installation::{
    JoinedWorker, KontikiConfig, RestartRequested, RunDirLock, config, host_check, host_facts,
    own_files,
};
use kontiki_membership::MembershipRecord;
use kontiki_traces::TraceExporter;
use kontiki_updater::{Applied, UpdaterDirs, launcher};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::commands::cluster::status::{self, StatusChecks};
use crate::node::NodeArgs;
use crate::program::{self, Program};
use crate::{cluster_access, container, output};
use saved_options::ConfigFileChange;

/// Slow boards and emulated machines take minutes.
const READY_TIMEOUT: Duration = Duration::from_mins(8);
/// How long the previous service is watched after a failed start.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// On a slow machine the checks would take the processor from the node, so a pause is this many
/// times as long as its check.
const PAUSE_FACTOR: u32 = 8;
/// Every thread of the async runtime holds memory, and most masters have two cores.
const WORKER_THREADS_MAX: usize = 8;

/// Options of the commands that start a node.
#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// Runs the node in this process, as on a machine without systemd, and installs no service
    #[arg(long)]
    foreground: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Joins a cluster with these flags and this file. Returns the configuration with its settings.
type Join<'a> = &'a dyn Fn(Layers, KontikiConfig) -> LocalBoxFuture<'a, Result<KontikiConfig>>;

impl StartArgs {
    /// Starts a node, after joining a cluster if there is a `join`.
    ///
    /// # Errors
    /// As [`NodeStart::run`].
    pub(crate) fn run<'a>(
        &'a self,
        role: MachineRole,
        join: Option<Join<'a>>,
        program: &'a Program,
    ) -> Result<()> {
        // As upstream's kubelet does: with a stricter umask, containers of other users could not
        // enter the directories of their volumes.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let local = config::local_layers(&self.node.settings, self.node.config.as_deref())?;
        let dirs = config::updater_dirs(&local);
        if container::needs_init() {
            let cgroup_root: String = local.get(KubeletSettings::cgroup_root);
            return container::run_init(role, &dirs.run, cgroup_root.trim_end_matches('/'));
        }
        let assigned = Applied::read(&dirs).map(|applied| applied.layers(&local, &dirs));
        let _traces = start_logging_and_tracing(assigned.as_ref().unwrap_or(&local))?;
        let start = NodeStart {
            role,
            join,
            args: self,
            local,
            program,
        };
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        let runtime = program::runtime(cores.clamp(2, WORKER_THREADS_MAX))?;
        let stopped = runtime.block_on(Box::pin(start.run()));
        stopped.inspect_err(program.restart_if_it_helps)
    }
}

/// Returns the exporter, if the settings name a collector.
fn start_logging_and_tracing(layers: &Layers) -> Result<Option<TraceExporter>> {
    let start = |endpoint: String| {
        let rate = layers.get(TracingSettings::sampling_rate_per_million);
        let mut name = layers.get(NodeSettings::name);
        if name.is_empty() {
            name = rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .to_lowercase();
        }
        TraceExporter::start(&endpoint, rate, &name)
    };
    let started = layers.get(TracingSettings::endpoint).map(start).transpose();
    let log = config::log_settings(layers);
    let layer = started.iter().flatten().next().map(TraceExporter::layer);
    kontiki_base::logging::init_with(&log.filter(), log.format, layer)?;
    // The node is worth more than its traces, and this start does not count as a trial yet.
    Ok(started.unwrap_or_else(|error| {
        tracing::error!("{}", kontiki_base::error_chain(&error));
        None
    }))
}

struct NodeStart<'a> {
    role: MachineRole,
    join: Option<Join<'a>>,
    args: &'a StartArgs,
    /// The flags and the configuration file.
    local: Layers,
    program: &'a Program,
}

impl NodeStart<'_> {
    /// Returns when the service is ready, or else when the node stops.
    ///
    /// # Errors
    /// The host is not suitable, the join is refused, or the node fails.
    async fn run(self) -> Result<()> {
        let dirs = config::updater_dirs(&self.local);
        own_files::check_first_start(&dirs)?;
        let is_foreground = self.args.foreground || container::is_node();
        if !is_foreground && service::is_available(&dirs.run) && !service::is_main_process() {
            let config = self.resolve(&dirs).await?;
            let ignored = Applied::read(&dirs).map(|a| {
                a.profile
                    .settings
                    .disagreements(&self.args.node.settings, self.role.is_master())
            });
            for option in ignored.unwrap_or_default() {
                tracing::warn!(
                    "{option} of this command has no effect; `kubectl edit clusterconfig cluster` changes the setting on all machines"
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
            let config = self.resolve(&dirs).await?;
            // A master that has state must start, even if it cannot run pods.
            if matches!(MembershipRecord::read(&dirs.data), Ok(None)) {
                self.check_kernel(&config)?;
            }
        }
        let _lock = RunDirLock::acquire(&dirs.run)?;
        launcher::begin_start(&dirs);
        let result = async {
            Box::pin(self.join(self.resolve(&dirs).await?)).await?;
            (self.program.run_node)(self.role, self.local.clone()).await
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
        let host = host_facts::read_for(&self.local).await;
        config::resolve(&self.local, Applied::read(dirs).as_ref(), &host)
    }

    fn check_kernel(&self, config: &KontikiConfig) -> Result<()> {
        if !self.role.runs_pods() {
            return Ok(());
        }
        // A machine that joins gets the mode from its cluster.
        host_check::check_kernel(
            config
                .network
                .built_in_mode()
                .filter(|_| self.join.is_none()),
        )
    }

    async fn join(&self, config: KontikiConfig) -> Result<KontikiConfig> {
        match self.join {
            Some(join) => join(self.local.clone(), config).await,
            None => Ok(config),
        }
    }

    /// Installs the service. If it does not start, the host gets its previous service and
    /// configuration file back.
    async fn install(self, config: KontikiConfig) -> Result<()> {
        let file =
            config::config_file_path(&self.args.node.settings, self.args.node.config.as_deref());
        let change = ConfigFileChange::new(std::path::absolute(file)?, &self.args.node.settings)?;
        let is_default = change.path() == config::config_file_path(&Settings::default(), None);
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
        self.check_kernel(&config)?;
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
        let name = &config.node.name;
        let role = self.role.description();
        writeln!(out, "{name} is ready as {role}, and starts at every boot.")?;
        if !change.is_empty() {
            writeln!(
                out,
                "The settings are saved in {}.",
                change.path().display()
            )?;
        }
        if self.role.runs_pods() && config.network.built_in_mode().is_none() {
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
        let path = std::env::var_os("PATH").unwrap_or_default();
        if kontiki_host::command::find_program("kubectl", &path).is_none() {
            writeln!(out, "To get kubectl:   kontiki install-kubectl")?;
        }
        if !self.role.runs_pods() {
            writeln!(
                out,
                "To list masters:  kubectl get machines (those without pods are not nodes)"
            )?;
        }
        let create = "kontiki token create --print-join-command";
        let also_worker = if self.role.runs_pods() { ",worker" } else { "" };
        writeln!(out, "To add a master:  {create} --role server{also_worker}")?;
        writeln!(out, "To add a worker:  {create}")?;
        Ok(writeln!(
            out,
            "Keep the output of `kontiki snapshot recovery-file` elsewhere: no snapshot can be restored without it."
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
    let mut notice = output::WaitNotice::new("this machine");
    loop {
        let checked_at = Instant::now();
        match check_ready(role, config).await {
            Err(why) if Instant::now() < deadline => notice.report(&format!("{why:#}")),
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
        let api = crate::raw::api_client(&client);
        let reason = status::why_node_is_not_ready(&api, &config.node.name).await?;
        if let Some(reason) = reason.filter(|_| config.network.built_in_mode().is_some()) {
            bail!("the Node is NotReady: {reason}");
        }
    }
    Ok(())
}
