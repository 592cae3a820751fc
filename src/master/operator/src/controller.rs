//! [`ClusterController`]: the loop that compares the ClusterConfig with the record, and the record
//! with the machines.

mod changes;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::conditions;
use kontiki_base::{Backoff, SystemClock, Tasks, error_chain};
use kontiki_cluster::gate::{self, Verdict};
use kontiki_cluster::rollout::{DrainState, Goal, MachinePlan, MachineState, Outcome, Progress};
use kontiki_cluster::{
    API_VERSION, Assignment, CLUSTER_NAME, CaStatus, ClusterConfig, ClusterStatus, Machine,
    MachineStatus, RevocationObject, Settings, cluster_configs, definitions, is_older, reason,
    some_of,
};
use kontiki_join::drain;
use kontiki_json::{Value, json};
use kontiki_machine::release::program_version;
use kontiki_pki::rotation::Validity;
use kontiki_raft::Store;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::views::NodeView as Node;
use kontiki_reconcile::{
    Api, CallError, Client, DeleteOptions, EventRecorder, Informer, ListParams, ObjectRef,
    PatchKind, Selection,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::health_monitor::HealthMonitor;
use crate::machines::{self, FINALIZER, KnownMachine, merge_patch, set_finalizer};
use crate::metrics::ClusterMetrics;
use crate::operator::{COMPONENT, Operator};
use crate::probe_pod::PodProber;
use crate::record::{ClusterState, Record, internal};
use crate::{ca_rotation, epoch, staleness, status};

/// The time between two passes while nothing changes, and while a machine does.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const ACTIVE_INTERVAL: Duration = Duration::from_millis(250);
/// A pause is this many times as long as its pass, so that a large cluster keeps the leader free.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const CLEAN_UP_INTERVAL: Duration = Duration::from_hours(1);

/// What has to stay the same for the time of a health gate to run.
type GateInputs = (Option<Assignment>, [bool; 3]);

/// The controller of one term.
pub(crate) struct ClusterController {
    operator: Arc<Operator>,
    client: Client,
    events: EventRecorder,
    metrics: Arc<ClusterMetrics>,
    health: HealthMonitor,
    /// On the clock of `health`, while a rollout has no baseline yet.
    measures_baseline_since: Option<Duration>,
    /// Notified when the status of the ClusterConfig is up to date.
    refreshed: Arc<Notify>,
    configs: Informer<ClusterConfig>,
    machines: Informer<Machine>,
    nodes: Informer<Node>,
    changed: Arc<Notify>,
    /// Since when each machine has been in its state. A new leader starts its gates anew.
    gates: HashMap<String, (GateInputs, Instant)>,
    /// The spec that cannot be rolled out, why, and when that is checked again.
    blocked: Option<(String, String, Instant)>,
    /// Whether the last pass has left no machine with a change.
    is_settled: bool,
    /// The cluster version and the profile for which the definitions and the CAs were published.
    published: Option<(String, String)>,
    next_clean_up: Instant,
    leads_since: Instant,
}

/// Installs the definitions and writes the record, in a cluster that has none.
async fn initialize(
    operator: &Operator,
    settings: &Settings,
    client: &Client,
) -> Result<(), CallError> {
    let records = &operator.parts.records;
    if records.read().await?.is_none() {
        definitions::bundle().apply(client.api()).await?;
        let version = program_version().to_owned();
        let mut record = Record {
            cluster: records.store.cluster_id().to_owned(),
            epoch: None,
            current: ClusterState::new(
                version.clone(),
                settings.clone(),
                BTreeMap::new(),
                operator.parts.keys.clone(),
            ),
            rollout: None,
            baseline: None,
            failure: None,
            rotation: None,
            stolen_keys: None,
            attempt: 0,
            finalized: version,
            snapshot: None,
            revision: 0,
        };
        records.write(&mut record).await?;
    }
    let one = ListParams {
        limit: 1,
        ..ListParams::default()
    };
    // The definitions are served a moment after they were written.
    client
        .api()
        .list(kontiki_cluster::machines(), one)
        .await
        .map(drop)
}

impl ClusterController {
    /// Returns when the kinds are served, and the informers are filled.
    pub(crate) async fn start(
        operator: Arc<Operator>,
        own_settings: Settings,
        api: &Arc<dyn Api>,
        informers: &SharedInformerFactory,
        tasks: &Tasks,
    ) -> ClusterController {
        let client = Client::new(api.clone(), COMPONENT);
        let mut backoff = Backoff::new(PAUSE_MIN, IDLE_INTERVAL);
        while let Err(error) = initialize(&operator, &own_settings, &client).await {
            let delay = backoff.next_delay();
            if delay > PAUSE_MAX {
                tracing::warn!(
                    error = error_chain(&error),
                    "the ClusterConfig is not served yet"
                );
                let _tried_again = definitions::bundle().apply(api).await;
            }
            sleep(delay).await;
        }
        let node = &operator.parts.node_name;
        let clock = Arc::new(SystemClock);
        let all = Selection::default;
        let changed = Arc::new(Notify::new());
        let prober = PodProber {
            client: client.clone(),
            pods: informers.get(known::pods(), all(), tasks.token()),
            nodes: informers.get(known::nodes(), all(), tasks.token()),
        };
        let controller = ClusterController {
            events: EventRecorder::start(tasks, client.clone(), COMPONENT, node, clock),
            configs: Informer::start(tasks, api, cluster_configs(), all()),
            machines: Informer::start(tasks, api, kontiki_cluster::machines(), all()),
            nodes: prober.nodes.clone(),
            metrics: Arc::new(ClusterMetrics::new(&operator.parts.metrics)),
            health: HealthMonitor::new(prober, changed.clone(), tasks.clone()),
            measures_baseline_since: None,
            refreshed: Arc::default(),
            operator,
            client,
            changed,
            gates: HashMap::new(),
            blocked: None,
            is_settled: false,
            published: None,
            next_clean_up: Instant::now(),
            leads_since: Instant::now(),
        };
        let [on_config, on_machine, on_node] = [(); 3].map(|()| controller.changed.clone());
        controller
            .configs
            .add_event_handler(move |_| on_config.notify_one());
        controller
            .machines
            .add_event_handler(move |_| on_machine.notify_one());
        controller.nodes.add_event_handler(move |event| {
            if event.changes(|node| machines::readiness(node).0) {
                on_node.notify_one();
            }
        });
        let staleness = staleness::run(
            controller.client.clone(),
            controller.configs.clone(),
            controller.metrics.clone(),
            controller.refreshed.clone(),
        );
        tasks.spawn_transient_until_cancelled("staleness", staleness);
        tokio::join!(
            controller.configs.wait_for_sync(),
            controller.machines.wait_for_sync(),
            controller.nodes.wait_for_sync()
        );
        controller
    }

    pub(crate) async fn run(mut self) {
        let mut backoff = Backoff::new(PAUSE_MIN, IDLE_INTERVAL);
        loop {
            let started = Instant::now();
            let interval = match Box::pin(self.pass()).await {
                Ok(is_active) => {
                    backoff.reset();
                    if is_active {
                        ACTIVE_INTERVAL
                    } else {
                        IDLE_INTERVAL
                    }
                }
                Err(error) => {
                    let delay = backoff.next_delay();
                    if delay > PAUSE_MAX {
                        tracing::warn!(
                            error = error_chain(&error),
                            "the cluster cannot be reconciled"
                        );
                    }
                    delay
                }
            };
            sleep((started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
            let _nothing_changed = timeout(interval, self.changed.notified()).await;
        }
    }

    /// Returns whether a machine is changing.
    async fn pass(&mut self) -> Result<bool, CallError> {
        let record = self.operator.parts.records.read().await?;
        let mut record = record.ok_or_else(|| internal("the cluster's record is gone"))?;
        let config = self.config(&record).await?;
        if epoch::release_held_upgrade(&mut record, &config) {
            self.operator.parts.records.write(&mut record).await?;
        }
        self.publish(&record).await?;
        let known = machines::combine(
            self.machines.list(),
            |name| self.nodes.get("", name),
            &self.operator.members().await?,
        );
        self.health.observe(&known, &config.spec.rollout);
        let stolen = self.replace_stolen_keys(&mut record, &config).await?;
        let blocked = self
            .choose_goal(&mut record, &config, &known)
            .await?
            .or(stolen);
        let taking_part: Vec<&KnownMachine> = known.iter().filter(|m| m.takes_part()).collect();
        let states = self.states(&taking_part).await;
        let goal = goal(&record, &config);
        let verdict = self.verdict(&mut record, &goal, &states).await?;
        self.health.start_checks(&known, &verdict);
        self.health.start_probe(&goal.limits, &verdict);
        let (plans, mut outcome) = gate::plan(&goal, &states, &verdict);
        if let Some(why) = virtual_ip_problem(&record)
            .filter(|_| outcome == Outcome::Reached && record.changes_virtual_ip())
        {
            let is_over = states.iter().any(|s| {
                s.member.is_some_and(|m| m.is_leader)
                    && s.unchanged_for >= config.spec.rollout.trial_time()
            });
            outcome = if is_over {
                Outcome::Failed(why)
            } else {
                Outcome::Waiting(why)
            };
        }
        if self.end_rollout(&mut record, &config, &outcome).await? {
            self.is_settled = false;
            self.changed.notify_one();
            return Ok(true);
        }
        self.is_settled = outcome == Outcome::Reached;
        let by_name: HashMap<&str, &MachinePlan> =
            states.iter().map(|s| &*s.name).zip(&plans).collect();
        for machine in &known {
            let plan = by_name.get(&*machine.name).copied();
            // One Machine that cannot be written does not hold up the others.
            match self.update_machine(machine, plan, &record, &config).await {
                Err(e) if e.is_conflict() || e.is_not_found() => self.changed.notify_one(),
                Err(e) => tracing::warn!(
                    machine = machine.name,
                    error = error_chain(&e),
                    "a Machine is not up to date"
                ),
                Ok(()) => {}
            }
        }
        let behind = states
            .iter()
            .zip(&plans)
            .filter_map(|(s, p)| Some(format!("{}: {}", s.name, status::obstacle(&p.progress)?.1)));
        let state = summarize(&record, &config, &outcome, blocked, behind.collect());
        self.write_status(&record, &config, &known, state).await?;
        self.clean_up().await?;
        let is_changing = plans
            .iter()
            .any(|p| matches!(p.progress, Progress::Changing | Progress::Draining));
        Ok(is_changing
            || verdict != Verdict::Open
            || record.rotation.is_some() && record.rollout.is_some()
            || known.iter().any(KnownMachine::is_deleting))
    }

    /// The ClusterConfig. It is created from the record if there is none.
    async fn config(&self, record: &Record) -> Result<Arc<ClusterConfig>, CallError> {
        if self.configs.get("", CLUSTER_NAME).is_none() {
            let state = record.target();
            let mut config = json!({"apiVersion": API_VERSION, "kind": "ClusterConfig", "metadata": {"name": CLUSTER_NAME}, "spec": state.settings});
            config["spec"]["version"] = state.version.clone().into();
            self.configs
                .cache_write_response(&self.client.create(cluster_configs(), "", &config).await?);
        }
        self.configs
            .get("", CLUSTER_NAME)
            .ok_or_else(|| internal("the ClusterConfig is not in the cache yet"))
    }

    /// Publishes what follows from the cluster version and from the CAs.
    async fn publish(&mut self, record: &Record) -> Result<(), CallError> {
        let state = Some((
            record.finalized.clone(),
            record.current.master_profile.clone(),
        ));
        if self.published != state {
            // The definitions are those of the cluster version, so no object has a field that a
            // rollback would lose.
            if record.finalized == program_version() {
                definitions::bundle().apply(self.client.api()).await?;
            }
            let is_needed = |version: &str| !is_older(version, &record.finalized);
            let retained = self.operator.parts.images.retain_releases(is_needed);
            retained.await.map_err(CallError::Refused)?;
            let keys = &record.current.keys;
            if keys.trust().generation > 1 || keys.rotation_phase().is_some() {
                ca_rotation::publish(&self.client, keys).await?;
            }
            self.published = state;
        }
        Ok(())
    }

    /// The input of the plan. The pods of cordoned nodes are asked to leave.
    async fn states(&mut self, machines: &[&KnownMachine]) -> Vec<MachineState> {
        let (mut states, mut gates) = (Vec::new(), HashMap::new());
        for machine in machines {
            let mut state = machine.state();
            let has_confirmed =
                matches!((&state.observed, &state.assigned), (Some(o), Some(a)) if o.runs(a));
            let node = machine.node.as_deref();
            let is_cordoned = node.is_some_and(machines::is_cordoned_for_reboot);
            if is_cordoned {
                state.drain = match drain::evict_pods(&self.client, &machine.name, false).await {
                    Ok(pods) if pods.is_empty() => DrainState::Drained,
                    Ok(pods) => DrainState::Waiting(pods),
                    Err(error) => DrainState::Waiting(format!("its pods ({error})")),
                };
            }
            let inputs = (
                state.assigned.clone(),
                [has_confirmed, state.is_available, is_cordoned],
            );
            let last = self.gates.remove(&machine.name);
            let same = last.filter(|(before, _)| *before == inputs);
            let gate = same.unwrap_or((inputs, Instant::now()));
            state.unchanged_for = gate.1.elapsed();
            gates.insert(machine.name.clone(), gate);
            states.push(state);
        }
        self.gates = gates;
        states
    }

    async fn update_machine(
        &self,
        machine: &KnownMachine,
        plan: Option<&MachinePlan>,
        record: &Record,
        config: &ClusterConfig,
    ) -> Result<(), CallError> {
        let Some(object) = &machine.object else {
            return Ok(());
        };
        let (resource, metadata) = (kontiki_cluster::machines(), &object.metadata);
        let (client, name) = (&self.client, machine.name.as_str());
        let now = Timestamp::now();
        let has_finalizer = metadata.finalizers.iter().any(|f| f == FINALIZER);
        let about = || ObjectRef::new(resource, metadata);
        let mut change = plan.map_or(Some(("Absent", String::new())), |plan| {
            status::obstacle(&plan.progress)
        });
        if machine.is_deleting() {
            if !has_finalizer {
                return Ok(());
            }
            // Admission does not check deletions by controllers, such as the garbage collector.
            if !object.allows_removal() {
                set_finalizer(client, resource, metadata, (FINALIZER, false)).await?;
                let message = format!(
                    "only the object is deleted, as it lacks the annotation {}=true; a machine that runs registers it again",
                    kontiki_cluster::REMOVE_ANNOTATION
                );
                self.events.warning(about(), "NotRemoved", message);
                return Ok(());
            }
            let Some(step) = machines::remove(&self.operator, client, machine, object).await?
            else {
                self.events.normal(about(), "Removed", "the machine has left the cluster, and its certificates are revoked; `kontiki reset` empties it");
                return Ok(());
            };
            change = Some(("Removing", step));
        } else if machine.is_abandoned(now) {
            // Without the finalizer it is not revoked, so a node whose Node was deleted can return.
            set_finalizer(client, resource, metadata, (FINALIZER, false)).await?;
            let options = DeleteOptions::for_uid(&metadata.uid);
            return client.delete(resource, "", name, &options).await;
        } else if !has_finalizer {
            let patched = set_finalizer(client, resource, metadata, (FINALIZER, true));
            self.machines.cache_write_response(&patched.await?);
        }
        if let (Some(node), Some(plan)) = (&machine.node, plan)
            && machines::is_cordoned_for_reboot(node) != plan.is_cordoned
        {
            let patch = machines::cordon_patch(node, plan.is_cordoned);
            let patched = merge_patch(client, known::nodes(), name, &patch);
            self.nodes.cache_write_response(&patched.await?);
        }
        let mut new = MachineStatus {
            finalized_version: record.finalized.clone(),
            ignored_checks: config.spec.rollout.ignored_checks.clone(),
            raft: machine.raft_status(),
            ..object.status.clone()
        };
        if let Some(plan) = plan.filter(|_| !machine.has_outdated_report()) {
            (new.assigned, new.stage) = (plan.assigned.clone(), plan.stage.clone());
        }
        let failure = change.clone().filter(|(reason, _)| *reason == "Failed");
        let mut all = status::of_machine(machine, change, now)
            .map(|condition| conditions::set(&mut new.conditions, condition))
            .into_iter();
        if let Some((_, why)) = failure.filter(|_| all.nth(1) == Some(true)) {
            self.events.warning(about(), "ChangeFailed", why);
        }
        let health = status::health_of(machine, self.health.state(name), now);
        let failed = (health.reason == status::CHECKS_FAILED).then(|| health.message.clone());
        if conditions::set(&mut new.conditions, health)
            && let Some(why) = failed
        {
            self.events.warning(about(), status::CHECKS_FAILED, why);
        }
        if new != object.status {
            let fields = json!(new).as_object().cloned().unwrap_or_default();
            let patch: Vec<Value> = fields.into_iter().map(|(field, value)| json!({"op": "add", "path": format!("/status/{field}"), "value": value})).collect();
            let patched = client.patch(resource, ("", name), "status", PatchKind::Json, &patch);
            self.machines.cache_write_response(&patched.await?);
        }
        Ok(())
    }

    async fn write_status(
        &self,
        record: &Record,
        config: &ClusterConfig,
        known: &[KnownMachine],
        state: (&str, String),
    ) -> Result<(), CallError> {
        let (keys, now) = (&record.current.keys, Timestamp::now());
        let target = record.rollout.as_ref().map(|r| r.target.version.clone());
        let rotation = record.rotation.as_ref();
        let mut new = ClusterStatus {
            observed_generation: config.metadata.generation,
            version: record.current.version.clone(),
            target_version: target.filter(|version| *version != record.current.version),
            finalized_version: record.finalized.clone(),
            snapshot: record.snapshot.clone(),
            fixed: Settings::default().with_fixed_fields_of(&record.current.settings),
            ca: CaStatus {
                generation: keys.trust().generation,
                pin: kontiki_pki::ca::public_key_pin(&keys.ca_cert_pem).map_err(internal)?,
                not_after: Validity::from_pem(&keys.ca_cert_pem)
                    .map_err(internal)?
                    .not_after,
                phase: keys.rotation_phase(),
                is_rotating: rotation.is_some() || record.stolen_keys.is_some(),
                failure: rotation.and_then(|r| r.failure.clone()).map(|(_, why)| why),
            },
            conditions: config.status.conditions.clone(),
        };
        let is_quiet = record.rollout.is_none() && self.leads_since.elapsed() > IDLE_INTERVAL;
        let store_problem = self.operator.parts.records.store.growth_refusal();
        let problem = store_problem.or_else(|| virtual_ip_problem(record).filter(|_| is_quiet));
        let problem = problem.or_else(|| ca_rotation::expiry_problem(keys, now));
        let mut restored = None;
        if let Some(epoch) = &record.epoch {
            let members = Vec::from_iter(known.iter().filter_map(|m| Some(m.member.as_ref()?.id)));
            let images = &self.operator.parts.images;
            let lost = images
                .lost_names(epoch.revision, &members)
                .map_err(CallError::Refused)?;
            restored = Some(status::restored(&epoch.summary, &lost, now));
        }
        let measured = Vec::from_iter(known.iter().filter_map(|m| {
            let state = self.health.state(&m.name)?;
            Some(status::health_of(m, Some(state), now))
        }));
        let ignored = &config.spec.rollout.ignored_checks;
        let healthy = status::cluster_health(known, &measured, ignored, problem, now);
        for mut condition in [healthy]
            .into_iter()
            .chain(status::of_cluster(known, now))
            .chain(restored)
            .chain([status::up_to_date(state, now)])
        {
            // `kubectl wait` and GitOps tools ignore a condition of an earlier spec.
            condition.other.insert(
                "observedGeneration".into(),
                config.metadata.generation.into(),
            );
            conditions::set(&mut new.conditions, condition);
        }
        self.metrics.export(&new, known);
        if new != config.status {
            let patch = json!([{"op": "add", "path": "/status", "value": new}]);
            let patched = self.client.patch(
                cluster_configs(),
                ("", CLUSTER_NAME),
                "status",
                PatchKind::Json,
                &patch,
            );
            self.configs.cache_write_response(&patched.await?);
        }
        self.refreshed.notify_one();
        Ok(())
    }

    /// Deletes the Revocations whose certificates have expired.
    async fn clean_up(&mut self) -> Result<(), CallError> {
        if Instant::now() >= self.next_clean_up {
            let (client, resource) = (&self.client, kontiki_cluster::revocations());
            let all: Vec<RevocationObject> = client.list(resource, ListParams::default()).await?;
            for RevocationObject { metadata, spec } in all {
                // While a later Node of that name is off, an expired certificate could be renewed.
                let node = spec
                    .user
                    .as_deref()
                    .and_then(|u| u.strip_prefix("system:node:"));
                let is_name_reused = node.is_some_and(|name| self.nodes.get("", name).is_some());
                if !is_name_reused && spec.expires.is_some_and(|time| time < Timestamp::now()) {
                    let options = DeleteOptions::for_uid(&metadata.uid);
                    client
                        .delete(resource, "", &metadata.name, &options)
                        .await?;
                }
            }
            self.next_clean_up = Instant::now() + CLEAN_UP_INTERVAL;
        }
        Ok(())
    }
}

/// `None` if this master, which leads, has the virtual IP that it should have.
fn virtual_ip_problem(record: &Record) -> Option<String> {
    let address = record.target().settings.get("api.virtualIP")?;
    let address: IpAddr = address.as_str()?.parse().ok()?;
    std::net::UdpSocket::bind((address, 0)).err()?;
    Some(format!(
        "the leader does not have the virtual IP {address}, which may be in use or on another link; its log says why"
    ))
}

fn goal(record: &Record, config: &ClusterConfig) -> Goal {
    let state = record.target();
    Goal {
        version: state.version.clone(),
        master_profile: state.master_profile.clone(),
        worker_profile: state.worker_profile.clone(),
        attempt: record.attempt,
        is_rollout: record.rollout.is_some(),
        is_upgrade: state.version != record.current.version,
        is_urgent: record.is_rotating() && record.rotation.as_ref().is_some_and(|r| r.is_stolen),
        awaited_user: record.rollout.as_ref().and_then(|r| r.awaited_user.clone()),
        limits: config.spec.rollout.clone(),
    }
}

/// The reason and the message of the condition `UpToDate`.
fn summarize(
    record: &Record,
    config: &ClusterConfig,
    outcome: &Outcome,
    obstacle: Option<(&'static str, String)>,
    behind: Vec<String>,
) -> (&'static str, String) {
    let version = &record.current.version;
    let is_idle = *outcome == Outcome::Reached && record.failure.is_none();
    let held = record.held_upgrade().filter(|_| is_idle).map(|held| {
        let why = format!(
            "the upgrade to {} is from before the restore or recovery: `kontiki upgrade resume` runs it, and `kontiki upgrade rollback` stays at {version}",
            held.version
        );
        (reason::BLOCKED, some_of([&why].into_iter().chain(&behind), "; "))
    });
    match (outcome, &record.failure, obstacle.or(held)) {
        (Outcome::Waiting(step), _, _) if config.spec.rollout.paused => {
            (reason::PAUSED, step.clone())
        }
        (Outcome::Waiting(step), Some(failure), _) if record.rollout.is_none() => {
            (reason::ROLLING_BACK, format!("{}; {step}", failure.message))
        }
        (Outcome::Waiting(step), _, None) => (reason::PROGRESSING, step.clone()),
        (Outcome::Waiting(step), _, Some((reason, why))) => (reason, format!("{why}; {step}")),
        (_, _, Some(obstacle)) => obstacle,
        (_, Some(failure), _) => {
            let except = if behind.is_empty() {
                String::new()
            } else {
                format!(", except {}", some_of(behind, "; "))
            };
            (
                reason::ROLLED_BACK,
                format!(
                    "{}. The cluster runs {version} with the settings from before the change{except}",
                    failure.message
                ),
            )
        }
        _ if behind.is_empty() => (
            reason::UP_TO_DATE,
            format!("all machines run {version} with these settings"),
        ),
        _ => (reason::MACHINES_BEHIND, some_of(behind, "; ")),
    }
}
