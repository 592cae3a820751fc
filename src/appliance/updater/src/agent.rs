//! [`Updater`]: registers the Machine of a node, reports to it, and acts on its status.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::model;
use kontiki_base::logging::clipped;
use kontiki_base::{Backoff, Tasks, error_chain};
use kontiki_cluster::checks::CheckFailure;
use kontiki_cluster::{
    API_VERSION, AddField, Assignment, DiskReport, LifecycleTimer, Machine, Observed, Profile,
    RevocationObject, StageFailure, machines, revocations,
};
use kontiki_config::machine::MachineRole;
use kontiki_json::Value;
use kontiki_machine::release::{ReleaseManifest, program_version};
use kontiki_pki::RevocationList;
use kontiki_pushedimages::ImageClient;
use kontiki_reconcile::{Api, CallError, Client, Informer, PatchKind, Selection};
use parking_lot::Mutex;
use rustix::process::Signal;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument, Span};

use crate::addon_files::Unapplied;
use crate::dirs::{ACTIVE, FAILURE, PREVIOUS, TRIAL};
use crate::planner::{
    Acceptance, AgentAction, AgentPlanner, InvalidOptions, Refusal, TrialFacts, TrialProblem,
    TrialVerdict,
};
use crate::releases::{self, StageError};
use crate::state::{Applied, NodeState};
use crate::{addon_files, launcher, profile_files};

/// How often the report is compared while nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const TRIAL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// When a release that was refused is looked at again.
const STAGE_RETRY_INTERVAL: Duration = Duration::from_mins(5);
/// How often the directory of addons is read, and how often it is compared with the cluster.
const ADDONS_INTERVAL: Duration = Duration::from_secs(2);
const ADDONS_RESYNC_INTERVAL: LifecycleTimer = LifecycleTimer::from_secs(60);

/// The components of a node, as the updater needs them.
#[async_trait]
pub trait RunningNode: Send + Sync + 'static {
    /// The profile with this ID.
    async fn profile(&self, id: &str) -> Result<Profile, CallError>;

    /// Whether the node would start differently with this assignment than it has.
    ///
    /// # Errors
    /// It would not start.
    async fn needs_restart(&self, applied: &Applied) -> Result<bool, InvalidOptions>;

    /// Checks that the node could start again as it runs, although its file may have been edited.
    /// Otherwise a trial could not be undone.
    async fn check_can_restart(&self) -> Result<(), InvalidOptions>;

    /// Applies the settings that need no restart, from an assignment that has just been adopted.
    fn apply_live_settings(&self);

    /// The flags and files that disagree with a profile.
    fn disagreements(&self, profile: &Profile) -> Vec<String>;

    /// Whether the node works: `Ok(None)` if it does, and `Ok(Some(why))` if it only reaches the
    /// cluster.
    async fn check_health(&self) -> Result<Option<String>, CallError>;

    /// Runs the health checks that need no other node.
    async fn failed_checks(&self) -> Result<Vec<CheckFailure>, CallError>;

    /// Adds certificates, clients and snapshots to the report. `last` is the one in the Machine.
    fn describe(&self, report: &mut Observed, last: Option<&Observed>);

    /// Begins to look for a request of this user.
    fn await_user(&self, name: &str);
}

/// The updater of one node.
pub struct Updater {
    /// The name of the node.
    pub name: String,
    /// Its role.
    pub role: MachineRole,
    /// What it runs with.
    pub state: Arc<NodeState>,
    /// Its components.
    pub node: Arc<dyn RunningNode>,
    /// The API.
    pub api: Arc<dyn Api>,
    /// The source of releases.
    pub masters: ImageClient,
    /// With fewer free bytes on the disk, the node evicts pods.
    pub eviction_bytes: u64,
    /// Receives the cluster's revocations.
    pub revocations: RevocationList,
}

/// What the tasks of the updater share.
struct Agent {
    updater: Updater,
    client: Client,
    machine: Informer<Machine>,
    report_due: Notify,
    stage_due: Notify,
    /// The parts of the report that other tasks find.
    stage_failure: Mutex<Option<StageFailure>>,
    unapplied_addons: Mutex<Unapplied>,
}

/// What the task that follows the assignments remembers.
struct Memory {
    planner: AgentPlanner,
    started: Instant,
    /// The last report, and what the Machine had after it. The definition of an earlier release
    /// drops the fields that it does not know.
    reported: Option<(Observed, Option<Observed>)>,
}

impl Updater {
    /// Runs until the task group stops. It waits while the cluster does not serve Machines.
    pub fn start(self, tasks: &Tasks) {
        let group = tasks.clone();
        tasks.spawn_until_cancelled("updater", async move {
            let client = Client::new(self.api.clone(), "kontiki-updater");
            let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
            while let Err(error) = register(&client, &self.name).await {
                tracing::debug!(%error, "the Machine is not registered yet");
                self.state.note_trial_problem(TrialProblem::CallFailed {
                    error: error_chain(&error),
                });
                sleep(if self.state.is_on_trial() {
                    TRIAL_INTERVAL
                } else {
                    backoff.next_delay()
                })
                .await;
            }
            let own = Selection {
                field_selector: format!("metadata.name={}", self.name),
                ..Selection::default()
            };
            let agent = Arc::new(Agent {
                machine: Informer::start(&group, &self.api, machines(), own),
                updater: self,
                client,
                report_due: Notify::new(),
                stage_due: Notify::new(),
                stage_failure: Mutex::default(),
                unapplied_addons: Mutex::default(),
            });
            let weak = Arc::downgrade(&agent);
            agent.machine.add_event_handler(move |event| {
                if let Some(agent) = weak.upgrade() {
                    agent.report_due.notify_one();
                    if event
                        .changes(|m| (m.status.stage.clone(), m.status.finalized_version.clone()))
                    {
                        agent.stage_due.notify_one();
                    }
                }
            });
            agent.machine.wait_for_sync().await;
            tokio::join!(
                agent.follow_assignments(),
                agent.stage_releases(),
                agent.follow_revocations(&group),
                agent.sync_addons()
            );
        });
    }
}

async fn register(client: &Client, name: &str) -> Result<(), CallError> {
    let found = client.get_opt::<Machine>(machines(), "", name).await?;
    if found.is_some() {
        return Ok(());
    }
    let machine = model!("Machine", {
        "apiVersion": API_VERSION, "kind": "Machine", "metadata": {"name": name},
    });
    client.create(machines(), "", &machine).await.map(drop)
}

impl Agent {
    async fn follow_assignments(&self) {
        let state = &self.updater.state;
        let mut memory = Memory {
            planner: AgentPlanner::new(state.dirs.read(FAILURE)),
            started: Instant::now(),
            reported: None,
        };
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        loop {
            let mut delay = REPORT_INTERVAL;
            match self.step(&mut memory).await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    delay = backoff.next_delay();
                    if delay >= REPORT_INTERVAL {
                        tracing::warn!(
                            error = error_chain(&error),
                            "this machine cannot follow its Machine"
                        );
                    }
                    state.note_trial_problem(TrialProblem::CallFailed {
                        error: error_chain(&error),
                    });
                    memory.planner.interrupt();
                }
            }
            let delay = if state.is_on_trial() {
                TRIAL_INTERVAL
            } else {
                delay
            };
            let _nothing_changed = timeout(delay, self.report_due.notified()).await;
        }
    }

    async fn step(&self, memory: &mut Memory) -> Result<(), CallError> {
        let Updater {
            name, state, node, ..
        } = &self.updater;
        let Some(machine) = self.machine.get("", name) else {
            return register(&self.client, name).await;
        };
        let running = state.running();
        let previous = state.dirs.read::<Applied>(PREVIOUS).map(|p| p.assignment);
        let now = memory.started.elapsed();
        let actions = memory.planner.plan(
            state.facts(&running),
            previous.as_ref(),
            &state.dirs.other_versions(),
            &machine.status,
            now,
        );
        for action in actions {
            match action {
                AgentAction::AwaitUser(user) => node.await_user(user),
                AgentAction::RemoveFailure => {
                    let _stays_without_effect = state.dirs.remove(FAILURE);
                }
                AgentAction::RemovePrevious => {
                    let _tried_again = state.dirs.remove(PREVIOUS);
                }
                AgentAction::CheckTrial => {
                    let span = self.span("trial", program_version(), &running.profile.id);
                    self.check_trial(&running, memory).instrument(span).await?;
                }
                AgentAction::Consider(assigned) => {
                    let span = self.span("accept", &assigned.version, &assigned.profile);
                    let accept = self.accept(assigned, &machine, memory);
                    if let Err(why) = accept.instrument(span.clone()).await? {
                        span.in_scope(|| tracing::error!("this machine refuses a change: {why}"));
                        memory.planner.refuse(assigned, &why);
                    }
                }
            }
        }
        self.report(&machine, state.is_on_trial(), memory).await
    }

    /// The span of a step towards this release and profile.
    fn span(&self, step: &str, version: &str, profile: &str) -> Span {
        let (version, profile) = (clipped(version), clipped(profile));
        tracing::info_span!(
            "rollout",
            step,
            machine = self.updater.name,
            version,
            profile
        )
    }

    async fn check_trial(&self, running: &Applied, memory: &mut Memory) -> Result<(), CallError> {
        let Updater { state, node, .. } = &self.updater;
        let facts = TrialFacts {
            was_healthy: running.was_healthy,
            health_problem: node.check_health().await?,
            is_boot_on_trial: kontiki_os::bootloader::is_on_trial(),
            excused_checks: running.excused_checks.as_ref(),
            failed_checks: match running.excused_checks {
                Some(_) => node.failed_checks().await?,
                None => Vec::new(),
            },
        };
        match memory.planner.judge(facts, memory.started.elapsed()) {
            TrialVerdict::Failing(problem) => state.note_trial_problem(problem),
            TrialVerdict::Settling => {}
            TrialVerdict::Confirm => match state.confirm() {
                Ok(()) => tracing::info!("this machine has confirmed its change"),
                Err(error) => {
                    state.note_trial_problem(TrialProblem::NotSaved {
                        error: error.to_string(),
                    });
                }
            },
        }
        Ok(())
    }

    /// Takes an assignment over, or stops the node for its trial. The inner error is a refusal.
    async fn accept(
        &self,
        assigned: &Assignment,
        machine: &Machine,
        memory: &mut Memory,
    ) -> Result<Result<(), Refusal>, CallError> {
        let Updater { state, node, .. } = &self.updater;
        let mut applied = Applied {
            assignment: assigned.clone(),
            ..Applied::of(node.profile(&assigned.profile).await?)
        };
        let unsaved = |error: std::io::Error| Refusal::NotSaved {
            error: error.to_string(),
        };
        let needs_restart = node.needs_restart(&applied).await;
        let acceptance = state
            .facts(&state.running())
            .accept(assigned, needs_restart);
        let (reboots, compares_checks) = match acceptance {
            Acceptance::Refuse(why) => return Ok(Err(why)),
            Acceptance::Adopt => {
                let adopted = state.adopt(applied).map_err(unsaved);
                node.apply_live_settings();
                return Ok(adopted);
            }
            Acceptance::Try {
                reboots,
                compares_checks,
            } => (reboots, compares_checks),
        };
        if let Err(InvalidOptions(error)) = node.check_can_restart().await {
            return Ok(Err(Refusal::InvalidOptions { error }));
        }
        applied.was_healthy = node.check_health().await?.is_none();
        if compares_checks {
            let failures = node.failed_checks().await?;
            let mut excused = machine.status.ignored_checks.clone();
            excused.extend(failures.iter().map(|f| f.check));
            applied.excused_checks = Some(excused);
        }
        // Otherwise the leader could not tell a machine that cuts itself off from one that is off.
        self.report(machine, true, memory).await?;
        if reboots {
            applied.reboot_from = Some(launcher::boot_id());
            if let Err(error) = releases::prepare_reboot(&state.dirs, &assigned.version).await {
                return Ok(Err(Refusal::SlotNotWritten { error }));
            }
        }
        if let Err(error) = state.dirs.write(TRIAL, &applied) {
            return Ok(Err(unsaved(error)));
        }
        tracing::info!(reboots, "restarting with a change, on trial");
        match rustix::process::getppid().filter(|_| reboots) {
            // `kontiki init` reboots the machine.
            Some(init) => rustix::process::kill_process(init, Signal::USR1)
                .unwrap_or_else(|_| state.restart.cancel()),
            None => state.restart.cancel(),
        }
        std::future::pending().await
    }

    async fn report(
        &self,
        machine: &Machine,
        is_on_trial: bool,
        memory: &mut Memory,
    ) -> Result<(), CallError> {
        let Updater {
            name,
            state,
            node,
            role,
            ..
        } = &self.updater;
        let (running, dirs) = (state.running(), &state.dirs);
        let registries = profile_files::locally_configured_registries(&running.profile, dirs);
        let registries = registries
            .iter()
            .map(|name| format!("registries/{name} (takes precedence over spec.registries)"));
        let addons = self.unapplied_addons.lock().clone();
        let mut report = Observed {
            role: Some(*role),
            system: if dirs.is_image { "image" } else { "host" }.to_owned(),
            architecture: ReleaseManifest::current().architecture,
            version: program_version().to_owned(),
            other_versions: dirs.other_versions(),
            ignored_options: [
                node.disagreements(&running.profile),
                registries.collect(),
                addons.ignored_options(machine),
            ]
            .concat(),
            addon_files: addons.reports(),
            profile: running.profile.id,
            options: running.assignment.options,
            is_on_trial,
            failure: memory.planner.failure.clone(),
            stage_failure: self.stage_failure.lock().clone(),
            disks: disks([&dirs.data, &dirs.config]),
            ..Observed::default()
        };
        let stored = &machine.status.observed;
        node.describe(&mut report, stored.as_ref());
        let before = memory
            .reported
            .as_ref()
            .map(|(sent, _)| &sent.ignored_options);
        for option in report
            .ignored_options
            .iter()
            .filter(|o| !before.is_some_and(|before| before.contains(o)))
        {
            tracing::warn!(
                "{option} has no effect: correct or remove it on this machine, or change the cluster's object (ClusterConfig or Addon)"
            );
        }
        if memory
            .reported
            .as_ref()
            .is_some_and(|(sent, then)| *sent == report && then == stored)
        {
            return Ok(());
        }
        let patch = Value::serialized(&[AddField::new("/status/observed", &report)]);
        let response = self
            .client
            .patch(machines(), ("", name), "status", PatchKind::Json, &patch)
            .await?;
        self.machine.cache_write_response(&response);
        memory.reported = Some((
            report,
            Machine::deserialize(&response)
                .ok()
                .and_then(|m| m.status.observed),
        ));
        Ok(())
    }

    async fn stage_releases(&self) {
        let Updater {
            name,
            state,
            masters,
            eviction_bytes,
            ..
        } = &self.updater;
        let mut backoff = Backoff::new(Duration::from_secs(1), RETRY_DELAY_MAX);
        loop {
            let status = self
                .machine
                .get("", name)
                .map_or_default(|m| m.status.clone());
            let stored = [TRIAL, PREVIOUS, ACTIVE].map(|file| state.dirs.read::<Applied>(file));
            let stored = Vec::from_iter(stored.into_iter().flatten().map(|a| a.assignment.version));
            let running = state.running();
            let is_kept = |name: &str| match name {
                releases::PARTIAL_DIR => status.stage.is_some(),
                version => state
                    .facts(&running)
                    .keeps_release(version, &stored, &status),
            };
            if let Err(error) = state.dirs.retain_releases(is_kept) {
                tracing::warn!(%error, "an unused release cannot be removed");
            }
            let (mut delay, mut failure) = (STAGE_RETRY_INTERVAL, None);
            if let Some(request) = status.stage.clone().filter(|r| {
                r.version != program_version() && !state.dirs.other_versions().contains(&r.version)
            }) {
                let span = self.span("stage", &request.version, "");
                let stage =
                    releases::stage(&state.dirs, masters, &request.version, *eviction_bytes);
                match stage.instrument(span.clone()).await {
                    Ok(()) => span.in_scope(|| tracing::info!("a release is staged")),
                    Err(StageError::Refused(message)) => {
                        failure = Some(StageFailure {
                            request,
                            message,
                            is_retried: false,
                        });
                    }
                    Err(StageError::Interrupted(error)) => {
                        let message = error_chain(&error);
                        span.in_scope(|| {
                            tracing::warn!(error = message, "a release is not staged yet");
                        });
                        failure = Some(StageFailure {
                            request,
                            message,
                            is_retried: true,
                        });
                        delay = backoff.next_delay();
                    }
                }
            }
            *self.stage_failure.lock() = failure;
            self.report_due.notify_one();
            let _nothing_changed = timeout(delay, self.stage_due.notified()).await;
        }
    }

    async fn follow_revocations(&self, tasks: &Tasks) {
        let Updater {
            api,
            state,
            revocations: list,
            ..
        } = &self.updater;
        let objects =
            Informer::<RevocationObject>::start(tasks, api, revocations(), Selection::default());
        let changed = Arc::new(Notify::new());
        let notify = changed.clone();
        objects.add_event_handler(move |_| notify.notify_one());
        objects.wait_for_sync().await;
        loop {
            list.replace(
                objects
                    .list()
                    .iter()
                    .map(|object| object.revocation())
                    .collect(),
            );
            match list.save(&state.dirs.revocations()) {
                Ok(()) => changed.notified().await,
                Err(error) => {
                    tracing::warn!(
                        error = error_chain(&error),
                        "the revocations are not saved yet"
                    );
                    let _nothing_changed = timeout(RETRY_DELAY_MAX, changed.notified()).await;
                }
            }
        }
    }

    async fn sync_addons(&self) {
        let dirs = &self.updater.state.dirs;
        let mut last = None;
        let mut changed_at = Instant::now();
        let mut due = changed_at;
        let is_master = self.updater.role.is_master();
        loop {
            let files = kontiki_base::run_cpu_bound(|| addon_files::read(&dirs.config, is_master));
            // A file may be half written, so it counts only when the next read finds the same.
            if files != last {
                last = files;
                changed_at = Instant::now();
                due = changed_at;
            } else if Instant::now() >= due {
                let unchanged_for = changed_at.elapsed();
                let synced = match files {
                    Some(files) if is_master => {
                        addon_files::sync(&files, unchanged_for, dirs, &self.client).await
                    }
                    files => Ok(Unapplied::of(&files.unwrap_or_default())),
                };
                match synced {
                    Ok(unapplied) => {
                        let rest = addon_files::REMOVAL_DELAY.get().checked_sub(unchanged_for);
                        if !unapplied.is_incomplete || rest.is_none() {
                            due = Instant::now() + rest.unwrap_or(ADDONS_RESYNC_INTERVAL.get());
                        }
                        if self.unapplied_addons.lock().replace(unapplied) {
                            self.report_due.notify_one();
                        }
                    }
                    Err(error) => tracing::warn!(
                        error = error_chain(&error),
                        "the directory of addons is not applied yet"
                    ),
                }
            }
            sleep(ADDONS_INTERVAL).await;
        }
    }
}

/// The file systems of these directories, each once.
fn disks(dirs: [&Path; 2]) -> Vec<DiskReport> {
    let mut devices = Vec::new();
    let disk = |dir: &Path| {
        let (device, disk) = (dir.metadata().ok()?.dev(), rustix::fs::statvfs(dir).ok()?);
        let is_new = !devices.contains(&device);
        devices.push(device);
        is_new.then(|| DiskReport {
            path: dir.display().to_string(),
            capacity_bytes: disk.f_blocks * disk.f_frsize,
            used_percent: 100 - disk.f_bavail * 100 / disk.f_blocks.max(1),
        })
    };
    dirs.into_iter().filter_map(disk).collect()
}
