//! Starts the updater of a node, and tells it about the node's health, certificates and clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kontiki_api::well_known::NODE_USER_PREFIX;
use kontiki_base::Tasks;
use kontiki_cli::raw;
use kontiki_client::RestClient;
use kontiki_cluster::checks::{CheckFailure, HealthReport};
use kontiki_cluster::{BackupReport, MachineCertificate, Observed, Profile, SeenClient};
use kontiki_config::Scope;
use kontiki_installation::{config, host_facts};
use kontiki_kubelet::config::Diagnostics;
use kontiki_operator::RecordStore;
use kontiki_pki::{CertificateSummary, files};
use kontiki_pushedimages::ImageClient;
use kontiki_reconcile::{Api, CallError, Client};
use kontiki_snapshot::schedule::SnapshotSchedule;
use kontiki_updater::planner::InvalidOptions;
use kontiki_updater::{Applied, RunningNode, Updater};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::DeclaredNode;

const MASTER_CERTIFICATES: [&str; 8] = [
    "apiserver.crt",
    "apiserver-kubelet-client.crt",
    "front-proxy-client.crt",
    "kubelet.crt",
    "node.crt",
    "machine-api.crt",
    "admin.crt",
    "super-admin.crt",
];
const WORKER_CERTIFICATES: [&str; 3] = [
    "kubelet-client.pem",
    "kubelet-server.pem",
    "machine-api.pem",
];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CLIENTS_MAX: usize = 200;
const CLIENT_AGE_MAX: SignedDuration = SignedDuration::from_hours(30 * 24);
/// A newer connection of a client is reported after this time, to save writes.
const LAST_SEEN_PRECISION: SignedDuration = SignedDuration::from_hours(1);

/// The running components of a node.
pub(crate) struct NodeParts {
    pub(crate) api: Arc<dyn Api>,
    /// A client with the node's identity: of its own API server on a master.
    pub(crate) own_client: RestClient,
    /// The same for all masters.
    pub(crate) masters: RestClient,
    pub(crate) master: Option<MasterParts>,
    /// Runs the health checks, if the node runs pods.
    pub(crate) checks: Option<Arc<dyn Diagnostics>>,
}

/// Those of a master.
#[derive(Clone)]
pub(crate) struct MasterParts {
    pub(crate) records: RecordStore,
    pub(crate) snapshots: Arc<SnapshotSchedule>,
}

struct ReportingNode(Arc<DeclaredNode>, NodeParts);

impl NodeParts {
    /// The profile of workers with this ID, or with `current` the one that the cluster has.
    ///
    /// # Errors
    /// There is none, or no master answers.
    pub(crate) async fn worker_profile(
        client: &RestClient,
        id: &str,
    ) -> Result<Profile, CallError> {
        let path = format!("/kontiki/v1/worker-profiles/{id}");
        let answer = raw::get(client, &path).await?;
        serde_json::from_slice(&answer.body).map_err(|e| CallError::Malformed(e.to_string()))
    }
}

impl DeclaredNode {
    /// Starts the updater, when all other components run.
    pub(crate) fn start_updater(self: &Arc<Self>, parts: NodeParts, tasks: &Tasks) {
        if self.role.is_master() && !self.config.follows_cluster_config() {
            return;
        }
        let updater = Updater {
            name: self.config.node.name.clone(),
            role: self.role,
            state: self.state.clone(),
            api: parts.api.clone(),
            masters: ImageClient(parts.masters.clone()),
            eviction_bytes: self.config.eviction_bytes().unwrap_or_default(),
            revocations: self.revocations.clone(),
            node: Arc::new(ReportingNode(self.clone(), parts)),
        };
        updater.start(tasks);
    }

    /// The clients of the last report, with those that have connected since. Nodes are left out
    /// unless they have the old CA: their Machines have their certificates.
    fn clients(&self, reported: &[SeenClient]) -> Vec<SeenClient> {
        let now = Timestamp::now();
        let generation = self.state.running().profile.trust.generation;
        let is_known = |new: &SeenClient| {
            let is_same = |old: &&SeenClient| {
                (&old.address, &old.certificate) == (&new.address, &new.certificate)
            };
            reported
                .iter()
                .filter(is_same)
                .any(|old| new.last_seen.duration_since(old.last_seen) < LAST_SEEN_PRECISION)
        };
        let recent = self
            .recent_clients
            .list()
            .into_iter()
            .map(|client| SeenClient {
                address: client.address.to_string(),
                last_seen: Timestamp::from_second(client.connected_at.as_second()).unwrap_or(now),
                certificate: client.certificate,
            });
        let mut all = SeenClient::newest_of(
            recent
                .filter(|new| !is_known(new))
                .chain(reported.iter().cloned()),
        );
        let is_node = |c: &SeenClient| c.certificate.user.starts_with(NODE_USER_PREFIX);
        // This master has replaced its own kubeconfigs.
        let own = [
            Some(self.config.api.advertise_address),
            self.config.api.virtual_ip,
        ]
        .map(|ip| ip.map(|ip| ip.to_string()));
        let is_replaced = |c: &SeenClient| {
            c.certificate.ca_generation < generation
                && own.iter().flatten().any(|ip| *ip == c.address)
                && ["kubernetes-admin", "kubernetes-super-admin"].contains(&&*c.certificate.user)
        };
        all.retain(|c| {
            let is_usable = c.certificate.not_after > now
                && !self.revocations.contains(&c.certificate)
                && !is_replaced(c);
            is_usable
                && now.duration_since(c.last_seen) < CLIENT_AGE_MAX
                && (!is_node(c) || c.certificate.ca_generation < generation)
        });
        all.sort_by_key(|c| (is_node(c), c.certificate.ca_generation));
        all.truncate(CLIENTS_MAX);
        all
    }
}

#[async_trait]
impl RunningNode for ReportingNode {
    async fn profile(&self, id: &str) -> Result<Profile, CallError> {
        match &self.1.master {
            Some(master) => master.records.profile(id, true).await,
            None => NodeParts::worker_profile(&self.1.masters, id).await,
        }
    }

    async fn needs_restart(&self, applied: &Applied) -> Result<bool, InvalidOptions> {
        // The machine may have got addresses for this change.
        let host = host_facts::read_for(&self.0.local).await;
        self.0
            .needs_restart(applied, &host)
            .map_err(|e| InvalidOptions(format!("{e:#}")))
    }

    async fn check_can_restart(&self) -> Result<(), InvalidOptions> {
        let check = async {
            let local = config::reread(&self.0.local)?;
            let host = host_facts::read_for(&local).await;
            config::resolve(&local, Some(&self.0.state.running()), &host)
        };
        check
            .await
            .map(drop)
            .map_err(|e| InvalidOptions(format!("{e:#}")))
    }

    fn apply_live_settings(&self) {
        self.0.apply_live_settings();
    }

    fn disagreements(&self, profile: &Profile) -> Vec<String> {
        profile
            .settings
            .disagreements(&self.0.local.merged(), self.0.role.is_master())
    }

    async fn check_health(&self) -> Result<Option<String>, CallError> {
        let (node, config) = (&self.0, &self.0.config);
        raw::get(&self.1.own_client, "/readyz").await?;
        // A master that reaches only itself is cut off from workers and administrators.
        let address = SocketAddr::new(config.api.advertise_address, config.api.port);
        if node.role.is_master()
            && !matches!(
                timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await,
                Ok(Ok(_))
            )
        {
            return Ok(Some(format!("its API does not answer at {address}")));
        }
        if !node.role.runs_pods() {
            return Ok(None);
        }
        // A node without the built-in network is not ready until its CNI plugin is installed.
        let client = Client::new(self.1.api.clone(), "kontiki");
        kontiki_cli::node_problem(
            &client,
            &config.node.name,
            config.network.built_in_mode().is_some(),
        )
        .await
    }

    async fn failed_checks(&self) -> Result<Vec<CheckFailure>, CallError> {
        let Some(checks) = &self.1.checks else {
            return Ok(Vec::new());
        };
        let part = HealthReport::part(&[]);
        let report = checks.part(&part).await.map_err(CallError::Refused)?;
        let report = kontiki_json::from_value::<HealthReport>(report);
        Ok(report
            .map_err(|e| CallError::Malformed(e.to_string()))?
            .failures)
    }

    fn describe(&self, report: &mut Observed, last: Option<&Observed>) {
        let node = &self.0;
        for (setting, value) in node.local.merged().iter() {
            if matches!(setting.scope, Scope::Machine | Scope::OneMachine) {
                let shown = setting.shown(value);
                report.local_options.set_value(setting, Some(shown));
            }
        }
        let certificate = |file: &&str| {
            let text = files::read(&node.config.dirs().pki().join(file)).ok()??;
            Some(MachineCertificate {
                name: (*file).to_owned(),
                certificate: CertificateSummary::from_pem(&text)?,
            })
        };
        let Some(master) = &self.1.master else {
            report.certificates = WORKER_CERTIFICATES.iter().filter_map(certificate).collect();
            return;
        };
        report.certificates = MASTER_CERTIFICATES.iter().filter_map(certificate).collect();
        report.clients = node.clients(last.map_or(&[], |last| &last.clients));
        report.has_seen_awaited_user = node.recent_clients.has_seen_awaited_user();
        let snapshots = master.snapshots.status();
        report.backup = Some(BackupReport {
            snapshot: snapshots.newest.as_ref().map(ToString::to_string),
            time: snapshots.newest.map(|name| name.time),
            interval_seconds: node.live_config.borrow().backups.interval.as_secs(),
            problem: snapshots.problem,
        });
    }

    fn await_user(&self, name: &str) {
        self.0.recent_clients.await_user(name);
    }
}
