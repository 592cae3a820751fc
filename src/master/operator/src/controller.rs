//! [`ClusterController`]: the loop that collects the inventory of the cluster, and executes the
//! plans for it.

mod executor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_base::{Backoff, SystemClock, Tasks, error_chain};
use kontiki_cluster::reasons::MissingVirtualIp;
use kontiki_cluster::{
    API_VERSION, CLUSTER_NAME, ClusterConfig, LifecycleTimer, Login, Machine, RevocationObject,
    cluster_configs, definitions, is_older,
};
use kontiki_config::Settings;
use kontiki_json::Value;
use kontiki_machine::release::{UPGRADES_FROM, program_version};
use kontiki_model::core_v1::Secret;
use kontiki_raft::Store;
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::views::NodeView as Node;
use kontiki_reconcile::{
    Api, CallError, Client, DeleteOptions, EventRecorder, Informer, ListParams, Selection,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use crate::backups::BackupFacts;
use crate::ca_rotation::{self, CaFacts};
use crate::health_monitor::HealthMonitor;
use crate::machines::{self, KnownMachine};
use crate::metrics::ClusterMetrics;
use crate::operator::{COMPONENT, Operator};
use crate::ping_targets::PingTargets;
use crate::planner::Planner;
use crate::planner::plan::{Inventory, Next, TaskResults};
use crate::probe_pod::PodProber;
use crate::record::{ClusterState, Record, internal};
use crate::staleness;
use crate::volumes::VolumeInformers;

/// The time between two passes while nothing changes, and while a machine does.
const IDLE_INTERVAL: LifecycleTimer = LifecycleTimer::from_secs(5);
const ACTIVE_INTERVAL: Duration = Duration::from_millis(250);
/// A pause is this many times as long as its pass, so that a large cluster keeps the leader free.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
const CLEAN_UP_INTERVAL: Duration = Duration::from_hours(1);

/// The controller of one term.
pub(crate) struct ClusterController {
    operator: Arc<Operator>,
    client: Client,
    events: EventRecorder,
    metrics: Arc<ClusterMetrics>,
    health: HealthMonitor,
    planner: Planner,
    /// Notified when the status of the ClusterConfig is up to date.
    refreshed: Arc<Notify>,
    configs: Informer<ClusterConfig>,
    machines: Informer<Machine>,
    nodes: Informer<Node>,
    volumes: VolumeInformers,
    pub(crate) addons: Informer<kontiki_cluster::Addon>,
    changed: Arc<Notify>,
    /// The cluster version and the profile for which the definitions and the CAs were published.
    published: Option<(String, String)>,
    next_clean_up: Instant,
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
        let keys = operator.parts.keys.clone();
        let state = ClusterState::new(version, settings.clone(), BTreeMap::new(), keys);
        let mut record = Record::new(records.store.cluster_id().to_owned(), state);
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
        let mut backoff = Backoff::new(PAUSE_MIN, RETRY_DELAY_MAX);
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
        let webhooks = ["mutating", "validating"].map(|kind| {
            let plural = format!("{kind}webhookconfigurations");
            let resource =
                kontiki_api::catalogue::by_name("admissionregistration.k8s.io", "v1", &plural)
                    .expect("webhook configurations are in resources.tsv");
            informers.get(resource, all(), tasks.token())
        });
        let prober = PodProber {
            webhooks,
            client: client.clone(),
            pods: informers.get(known::pods(), all(), tasks.token()),
            nodes: informers.get(known::nodes(), all(), tasks.token()),
        };
        let targets = PingTargets::new(informers, tasks);
        let on_loss = changed.clone();
        let volumes = VolumeInformers::start(informers, tasks, move || on_loss.notify_one()).await;
        let controller = ClusterController {
            volumes,
            events: EventRecorder::start(tasks, client.clone(), COMPONENT, node, clock),
            configs: Informer::start(tasks, api, cluster_configs(), all()),
            machines: Informer::start(tasks, api, kontiki_cluster::machines(), all()),
            nodes: prober.nodes.clone(),
            addons: Informer::start(tasks, api, kontiki_cluster::addons(), all()),
            metrics: Arc::new(ClusterMetrics::new(&operator.parts.metrics)),
            health: HealthMonitor::new(prober, targets, changed.clone(), tasks.clone()),
            planner: Planner::default(),
            refreshed: Arc::default(),
            operator,
            client,
            changed,
            published: None,
            next_clean_up: Instant::now(),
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
        let mut backoff = Backoff::new(PAUSE_MIN, RETRY_DELAY_MAX);
        loop {
            let started = Instant::now();
            let interval = match Box::pin(self.pass()).await {
                Ok(is_active) => {
                    backoff.reset();
                    if is_active {
                        ACTIVE_INTERVAL
                    } else {
                        IDLE_INTERVAL.get()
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
        let record = record.ok_or_else(|| internal("the cluster's record is gone"))?;
        let config = self.config(&record).await?;
        self.publish(&record).await?;
        let known = machines::combine(
            self.machines.list(),
            |name| self.nodes.get("", name),
            &self.operator.members().await?,
        );
        self.health.observe(&known, &config.spec.rollout);
        let ca = CaFacts::of(&record.current.keys)?;
        let mut inventory = Inventory {
            record: &record,
            config: &config,
            machines: &known,
            health: &self.health.nodes,
            ca: &ca,
            addons: self.addons.has_synced().then(|| self.addons.list()),
            logins: self.logins(&record, &config).await?,
            missing_virtual_ip: missing_virtual_ip(&record),
            store_problem: store_problem(&*self.operator.parts.records.store),
            lost_images: self.lost_images(&record, &known)?,
            volumes: self
                .volumes
                .facts(|name| self.nodes.get("", name).is_some()),
            backups: BackupFacts::read(&self.operator),
            time: Timestamp::now(),
            now: self.health.now(),
            results: TaskResults::default(),
        };
        let mut downloads = Vec::new();
        loop {
            let plan = self.planner.plan(&inventory);
            for action in plan.actions {
                let span = executor::action_span(&action, &record);
                self.execute(action, &inventory).instrument(span).await?;
            }
            match plan.next {
                Next::Run(task) => {
                    let span = executor::task_span(&task, &record);
                    self.run_task(task, &mut inventory, &mut downloads)
                        .instrument(span)
                        .await?;
                }
                Next::NewPass => {
                    self.changed.notify_one();
                    return Ok(true);
                }
                Next::Measure { verdict, is_active } => {
                    self.health.start_checks(&known, &verdict);
                    self.health.start_probe(&config.spec.rollout, &verdict);
                    self.clean_up().await?;
                    return Ok(is_active);
                }
            }
        }
    }

    /// The logins that the spec names. A rotation does not depend on them.
    async fn logins(
        &self,
        record: &Record,
        config: &ClusterConfig,
    ) -> Result<BTreeMap<String, Login>, CallError> {
        let mut logins = BTreeMap::new();
        if !record.is_rotating() {
            for name in config.spec.settings.secrets() {
                let secret = self
                    .client
                    .get_opt(known::secrets(), "kube-system", &name)
                    .await?;
                logins.extend(
                    secret
                        .as_ref()
                        .and_then(login_of)
                        .map(|login| (name, login)),
                );
            }
        }
        Ok(logins)
    }

    fn lost_images(
        &self,
        record: &Record,
        known: &[KnownMachine],
    ) -> Result<Vec<String>, CallError> {
        let Some(epoch) = &record.epoch else {
            return Ok(Vec::new());
        };
        let members = Vec::from_iter(known.iter().filter_map(|m| Some(m.member.as_ref()?.id)));
        let images = &self.operator.parts.images;
        images
            .lost_names(epoch.revision, &members)
            .map_err(CallError::Refused)
    }

    /// The ClusterConfig. It is created from the record if there is none.
    async fn config(&self, record: &Record) -> Result<Arc<ClusterConfig>, CallError> {
        if self.configs.get("", CLUSTER_NAME).is_none() {
            let state = record.target();
            let mut spec = Value::serialized(&state.settings);
            spec["version"] = state.version.clone().into();
            let config = model!("ClusterConfig", {
                "apiVersion": API_VERSION, "kind": "ClusterConfig",
                "metadata": {"name": CLUSTER_NAME}, "spec": spec,
            });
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
            // rollback would lose. There is no rollback to a release before `UPGRADES_FROM`.
            if record.finalized == program_version()
                || is_older(&record.finalized, &UPGRADES_FROM.to_string())
            {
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
                    .and_then(|u| u.strip_prefix(NODE_USER_PREFIX));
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
fn missing_virtual_ip(record: &Record) -> Option<MissingVirtualIp> {
    let address = record.target().settings.virtual_ip()?;
    std::net::UdpSocket::bind((address, 0)).err()?;
    Some(MissingVirtualIp(address))
}

/// The login in a Secret; `None` unless it has both keys.
fn login_of(secret: &Value) -> Option<Login> {
    let value = |key| {
        let encoded = Secret::of(secret).data().entry(key).get();
        let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        Some(decoded.trim_end_matches('\n').to_owned()).filter(|value| !value.is_empty())
    };
    Some(Login {
        username: value("username")?,
        password: value("password")?.into(),
    })
}

fn store_problem(store: &dyn Store) -> Option<String> {
    store.growth_refusal().or_else(|| {
        Some(format!(
            "masters of the cluster {}, from before a restore or recovery, still run and may serve its old state: stop them, run `kontiki reset` there, and join them again",
            store.calling_cluster()?
        ))
    })
}
