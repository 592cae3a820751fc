//! Starts the components of a master: store, API server, scheduler, controllers and scheduled
//! snapshots.

pub(crate) mod bootstrap_objects;
pub(crate) mod control_plane;
pub(crate) mod controller_runtime;
pub(crate) mod duplicate;
mod epoch;
mod history;
pub(crate) mod store;
mod volume_copies;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use async_trait::async_trait;
use kontiki_apiserver::storage::masters::{self, MasterRegistration, Members};
use kontiki_apiserver::{
    AdmissionConfiguration, ApiServer, KubeletAccess, RunningApiServer, SizeLimit, TokenIssuer,
};
use kontiki_base::{Metrics, SystemClock, Tasks};
use kontiki_cloud::CloudWorkers;
use kontiki_config::{DashboardMode, NodeAccess};
use kontiki_controllers::apps::statefulset;
use kontiki_controllers::certificates::csrapproving::FindMasters;
use kontiki_controllers::core::cloud_node_lifecycle::IsInstanceDeleted;
use kontiki_controllers::core::serviceaccount_token::TokenSigner;
use kontiki_controllers::discovery::silent_nodes::FindSilentNodes;
use kontiki_endpoints::{KontikiHttpEndpoints, PushedImages};
use kontiki_installation::certificates::{MasterCertificates, apiserver_names};
use kontiki_installation::{KontikiConfig, version};
use kontiki_membership::cluster_version;
use kontiki_monitoring::Monitor;
use kontiki_operator::{Operator, OperatorParts, RecordStore};
use kontiki_pki::{Ca, ClusterKeys, EncryptionKey};
use kontiki_pushedimages::{BlobDir, ImageClient};
use kontiki_raft::{MemberProblem, RaftStore, Store, StoreFailure};
use kontiki_reconcile::{Api, NodeEvents, SharedInformerFactory};
use kontiki_snapshot::source::SnapshotSource;
use kontiki_snapshot::{KeysAndSettingsSection, schedule};
use kontiki_storage::encryption::{EncryptedStore, EncryptionConfig};
use kontiki_storage::service_account_keys::{ServiceAccountKeys, ServiceAccountKeysConfig};
use tokio::time::Instant;

use crate::declared_node::documents::Documents;
use crate::declared_node::{self, DeclaredNode, MasterParts};
use crate::diagnostics::{DiagnosticsEndpoints, MachineDiagnostics};
use control_plane::{ControlLoops, ControlPlane};

/// How long a transfer of the leadership may delay the shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a master that has just joined waits for the cluster's settings.
const FIRST_PROFILE_TIMEOUT: Duration = Duration::from_secs(10);

/// The failure of the store, as the error with which a master stops.
#[derive(Debug, thiserror::Error)]
#[error("the store has failed: {}", .0.reason)]
pub(crate) struct StoreFailed(pub(crate) StoreFailure);

/// A running master.
pub(crate) struct Master {
    pub(crate) certificates: Arc<MasterCertificates>,
    /// The store, which must be closed last.
    pub(crate) store: Arc<RaftStore>,
    /// The in-process API.
    pub(crate) api: Arc<dyn Api>,
    /// What the updater needs.
    pub(crate) parts: MasterParts,
    /// The graceful shutdown, which must run before the tasks are stopped.
    pub(crate) shutdown: Arc<GracefulShutdown>,
}

/// Moves clients and the Raft leadership to other masters before this one stops.
pub(crate) struct GracefulShutdown {
    apiserver: Arc<RunningApiServer>,
    registration: MasterRegistration,
    store: Arc<RaftStore>,
}

impl GracefulShutdown {
    /// Removes this master from the endpoints of the Service `kubernetes`, and transfers the
    /// leadership. The API is served meanwhile.
    pub(crate) async fn run(&self) {
        self.apiserver.set_shutting_down();
        self.registration.deregister().await;
        let transfer = tokio::time::timeout(TRANSFER_TIMEOUT, self.store.transfer_leadership());
        if transfer.await.is_err() {
            tracing::warn!(
                "the leadership was not transferred in time; the other masters will elect a leader"
            );
        }
    }
}

/// The Raft members, for the endpoints of the Service `kubernetes`.
struct RaftMembers(Arc<RaftStore>);

#[async_trait]
impl Members for RaftMembers {
    async fn last_contacts(&self) -> Option<BTreeMap<u64, Option<Duration>>> {
        let members = self.0.members().await.ok()?;
        let contacts = members
            .iter()
            .map(|m| (m.id, silence(m.problem.as_ref(), m.last_contact)));
        Some(contacts.collect())
    }
}

/// For how long a master counts as silent. One that refuses clients leaves the Service at once.
fn silence(problem: Option<&MemberProblem>, last_contact: Option<Duration>) -> Option<Duration> {
    match problem {
        Some(MemberProblem::ClockSkew | MemberProblem::StateDiffers | MemberProblem::Stalled) => {
            Some(Duration::MAX)
        }
        _ => last_contact,
    }
}

/// The configuration of admission, with the limits of the built-in components.
fn admission_configuration(
    config: &KontikiConfig,
    mut admission: AdmissionConfiguration,
) -> AdmissionConfiguration {
    let limit = |resource, budget, size| SizeLimit {
        resource,
        budget,
        size,
    };
    admission.size_limits = vec![
        limit(("", "pods"), kontiki_scheduler::size::BUDGET, |pod, _| {
            kontiki_scheduler::size::size_of_object(pod)
        }),
        limit(
            ("", "services"),
            kontiki_proxy::plan::BUDGET,
            kontiki_proxy::plan::size_of_object,
        ),
        limit(
            ("networking.k8s.io", "networkpolicies"),
            kontiki_networkpolicy::size::BUDGET,
            kontiki_networkpolicy::size::size_of_object,
        ),
        limit(
            ("networking.k8s.io", "ingresses"),
            kontiki_gateway::budget::BUDGET,
            kontiki_gateway::budget::size_of_ingress_object,
        ),
        limit(
            ("apps", "statefulsets"),
            statefulset::size::BUDGET,
            |set, _| statefulset::size::size_of_object(set),
        ),
    ];
    admission.node_ports = config.network.node_port_range.into();
    admission.are_pod_ranges_binding = config.network.built_in_mode().is_some();
    admission.check_own_kind = Some(declared_node::check_own_kind);
    admission
}

/// Refuses a store of a later release, and gives a master that has just joined the cluster's
/// settings before it serves a request.
async fn check_cluster(
    node: &DeclaredNode,
    opened: &store::OpenedStore,
    records: &RecordStore,
) -> Result<()> {
    if node.needs_first_profile() && node.config.follows_cluster_config() && !opened.is_new {
        let deadline = Instant::now() + FIRST_PROFILE_TIMEOUT;
        let mut found = records.first_profile(true).await;
        while found.is_err() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(50)).await;
            found = records.first_profile(true).await;
        }
        // Without a quorum, the profile comes with the first assignment.
        found
            .ok()
            .flatten()
            .map_or(Ok(()), |profile| node.adopt_first_profile(profile))?;
    }
    check_cluster_version(&opened.store)
}

fn check_cluster_version(store: &RaftStore) -> Result<()> {
    cluster_version::check(cluster_version::read(store).as_ref(), *version::VERSION)
        .map_err(anyhow::Error::msg)
}

/// Starts a master. When this returns, the API server is ready.
///
/// # Errors
/// A component does not start; the message has its name and the reason.
pub(crate) async fn start(
    node: &Arc<DeclaredNode>,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<Master> {
    let documents = Documents::of(&node.config)?;
    let opened = store::open(&node.config, &node.revocations, tasks.token()).await?;
    let store = opened.store.clone();
    duplicate::stop_if_displaced(node, &store, tasks);
    // When the store fails, whatever else fails is a consequence.
    let started = tokio::select! {
        started = start_components(node, opened, documents, metrics, tasks) => started,
        failure = store.wait_for_failure() => Err(StoreFailed(failure).into()),
    };
    started.map_err(|e| {
        store
            .failure()
            .map_or(e, |failure| StoreFailed(failure).into())
    })
}

async fn start_components(
    node: &DeclaredNode,
    opened: store::OpenedStore,
    documents: Documents,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<Master> {
    let (config, cluster_keys) = (&node.config, opened.certificates.pki.keys().clone());
    let records = RecordStore::new(opened.store.clone(), &cluster_keys.peer_ca_keys_pem())?;
    // Pushed images must not make a master evict its pods.
    let blobs = BlobDir {
        path: config.data_dir.join("pushed-images"),
        eviction_bytes: config.eviction_bytes()?,
    };
    let images = PushedImages::new(opened.store.clone(), opened.store.node_id(), blobs);
    let prepared = Box::pin(async {
        epoch::begin_if_pending(node, &opened, &images, tasks).await?;
        check_cluster(node, &opened, &records).await
    });
    if let Err(error) = prepared.await {
        opened.store.shutdown().await;
        return Err(error);
    }
    let (store, certificates) = (opened.store, Arc::new(opened.certificates));
    certificates.start_renewal(config, &node.revocations, tasks);
    // The peer CA's key is a secret that only masters have. The key that encrypts the cluster's
    // encryption keys is derived from it.
    let encryption = EncryptionConfig {
        peer_ca_keys_pem: cluster_keys.peer_ca_keys_pem(),
        first_recovery_key: EncryptionKey::first_recovery_key(certificates.pki.ca().key_pem())?,
        recovery_file: config.dirs().recovery_file(),
        member_id: store.node_id(),
    };
    let encrypted = EncryptedStore::open(store.clone(), encryption, tasks)
        .context("the Secrets cannot be decrypted")?;
    let service_account_keys = ServiceAccountKeysConfig {
        peer_ca_keys_pem: cluster_keys.peer_ca_keys_pem(),
        clock: Arc::new(SystemClock),
    };
    let service_account_keys = ServiceAccountKeys::new(encrypted.clone(), service_account_keys)?;
    let keys = cluster_keys.clone();
    let settings = config.cluster_settings().for_snapshot();
    let key_source = encrypted.clone();
    // The section of a snapshot that holds the cluster's keys and settings.
    let encode_cluster_section = move || {
        let key = key_source.recovery_key();
        Ok((KeysAndSettingsSection::encode(&keys, &settings, &key)?, key))
    };
    let snapshots = Arc::new(SnapshotSource::new(
        store.clone(),
        version::program(),
        encode_cluster_section,
    ));
    let dirs = config.updater_dirs();
    let operator = Operator::new(OperatorParts {
        node_name: config.node.name.clone(),
        metrics: metrics.clone(),
        records: records.clone(),
        keys: cluster_keys.clone(),
        encryption: encrypted.clone(),
        service_account_keys: service_account_keys.clone(),
        revocations: node.revocations.clone(),
        images: images.clone(),
        masters: ImageClient(certificates.all_masters_client.clone()),
        download_dir: config.data_dir.join("release-download"),
        release_keys: Box::new(move || dirs.release_keys()),
    });
    let server_tokens = Arc::new(kontiki_endpoints::ServerTokens::default());
    let volume_backups = Arc::new(kontiki_volumecopies::BackupsEndpoint::default());
    let endpoints = KontikiHttpEndpoints {
        volume_backups: Some(volume_backups.clone()),
        tokens: server_tokens.clone(),
        version: *version::VERSION,
        membership: store.clone(),
        keys: cluster_keys.clone(),
        settings: config.cluster_settings(),
        accepts_peers: config.store.peer_port != 0,
        snapshots: Some(snapshots.clone()),
        encryption: Some(encrypted.clone()),
        service_account_keys: Some(service_account_keys.clone()),
        images: images.clone(),
        others: Some(Arc::new(DiagnosticsEndpoints(
            MachineDiagnostics::new(node, &certificates.all_masters_client, metrics),
            operator.clone(),
        ))),
    };
    let ca = certificates.pki.ca();
    let ca_pin = ca.public_key_pin()?;
    let instances = config.worker_identity.as_ref();
    let instances =
        instances.map(|i| Arc::new(CloudWorkers::new(i, &ca_pin, Arc::new(SystemClock), tasks)));
    // The list always has the URL in the cluster's domain.
    let issuers = &config.authentication.service_account_issuers;
    let release = kontiki_machine::release::program_version().parse()?;
    let (served_version, following) = cluster_version::follow(&*store, &release)?;
    tasks.spawn_until_cancelled("cluster version", async move {
        let _following = following;
        std::future::pending::<()>().await;
    });
    let apiserver_config = kontiki_apiserver::ApiServerConfig {
        listen: vec![SocketAddr::new(config.node.bind_address, config.api.port)],
        advertise_address: config.api.advertise_address,
        serving_certificate: certificates.apiserver.clone(),
        client_ca_pem: cluster_keys.trust().ca_pem,
        retired_cas_pem: cluster_keys.retired_cas_pem(),
        revocations: node.revocations.clone(),
        recent_clients: node.recent_clients.clone(),
        service_account_key_pem: certificates.pki.service_account_key_pem().to_owned(),
        rotated_service_account_keys: Some(service_account_keys),
        service_account_issuer: TokenIssuer {
            url: issuers[0].clone(),
            other_urls: issuers[1..].to_vec(),
            jwks_uri: config.authentication.service_account_jwks_uri.clone(),
        },
        anonymous_access: documents.anonymous_access,
        authentication_config: documents.authentication,
        instance_authenticator: instances.clone().map(|instances| instances as _),
        has_node_authorizer: true,
        kubelet_credentials: Some(KubeletAccess {
            certificate: certificates.kubelet_client.clone(),
            ca_pem: cluster_keys.derived_cas_pem(Ca::kubelet_serving_ca)?,
            cluster_ca_pem: cluster_keys.ca_cert_pem.clone(),
        }),
        front_proxy_ca_pem: cluster_keys.derived_cas_pem(Ca::front_proxy_ca)?,
        front_proxy_certificate: certificates.front_proxy.clone(),
        never_dials_tunnelled_nodes: config.api.node_access == NodeAccess::Tunnel,
        service_cidr: config.network.service_cidr,
        node_ports: config.network.node_port_range.into(),
        admission: admission_configuration(config, documents.admission),
        custom_endpoints: Some(Arc::new(endpoints)),
        dashboard: (config.api.dashboard == DashboardMode::On).then_some(kontiki_dashboard::file),
        explain: Some(|api, query| Box::pin(kontiki_why::answer(api, query))),
        history_retention: history::follow_retention(node, store.clone(), tasks)?,
        audit: documents.audit,
        served_version,
        memory: opened.memory.clone(),
        build: version::build(),
    };
    stop_on_failure(&store, tasks);
    let apiserver = ApiServer::start(apiserver_config, encrypted.clone(), metrics, tasks)
        .await
        .context("the API server does not start")?;
    let apiserver = Arc::new(apiserver);
    let api = apiserver.in_process.clone();
    server_tokens.start(&api, store.clone(), tasks);
    apiserver.wait_ready().await;
    encrypted.initialize_keys().await;
    let events = NodeEvents::start(schedule::COMPONENT, &config.node.name, &api, tasks);
    let leadership = store.leadership();
    let snapshots = schedule::start(
        &config.snapshots(),
        snapshots,
        leadership,
        events,
        metrics,
        tasks,
    );
    operator.connect(&api, snapshots.clone());
    follow_live_settings(node, store.clone(), snapshots.clone(), tasks);
    let monitor = Monitor {
        name: config.node.name.clone(),
        memory: opened.memory,
        store: store.clone(),
        events: NodeEvents::start(
            kontiki_apiserver::STORE_EVENT_SOURCE,
            &config.node.name,
            &api,
            tasks,
        ),
        find_silent_nodes: silent_nodes_of(&apiserver),
    };
    monitor.start(metrics, tasks);
    let peers = certificates.all_masters_client.clone();
    peers.watch_masters(&api, config.location(), tasks, drop);
    images.start_sync(ImageClient(peers), tasks)?;
    let informers = SharedInformerFactory::new(api.clone(), tasks.clone());
    let backups = {
        let _entered = controller_runtime::handle()?.enter();
        volume_copies::storage(
            node,
            (store.cluster_id(), &encrypted),
            &apiserver,
            &informers,
            tasks,
        )
    };
    volume_backups.0.get_or_init(|| Arc::downgrade(&backups));
    let control_plane = ControlPlane {
        backups,
        cluster_id: store.cluster_id().to_owned(),
        holder_identity: format!("{}_{:016x}", config.node.name, store.node_id()),
        apiserver: apiserver.clone(),
        informers,
        members: Arc::new(RaftMembers(store.clone())),
        loops: control_loops(
            node,
            documents.scheduler,
            &cluster_keys,
            &apiserver,
            &store,
            instances,
        )?,
        operator: config
            .follows_cluster_config()
            .then(|| (operator, node.state.clone())),
        metrics: metrics.clone(),
    };
    {
        // The tasks that are started here, and the tasks that they start, run on the controllers'
        // threads.
        let _entered = controller_runtime::handle()?.enter();
        control_plane.start_informers()?;
        kontiki_leaderelection::run(store.leadership(), control_plane, tasks);
    }
    if let Some(address) = config.api.virtual_ip {
        let (node, own_apiserver) = (
            (&*config.node.name, config.node.ip.primary()),
            certificates.node_client.clone(),
        );
        kontiki_virtualip::start(address, node, &store, &api, own_apiserver, metrics, tasks)
            .context("the virtual IP cannot be managed")?;
    }
    let port = apiserver
        .local_addresses
        .first()
        .map_or(0, SocketAddr::port);
    let this_master = masters::Master {
        name: config.node.name.clone(),
        member_id: Some(store.node_id()),
        address: SocketAddr::new(config.api.advertise_address, port),
        external_address: config.location().external_address,
        site: config.node.site.clone(),
    };
    // Registers this master as an endpoint of the Service `kubernetes`.
    let registration = MasterRegistration::start(&this_master, &api, Arc::new(SystemClock), tasks);
    let shutdown = Arc::new(GracefulShutdown {
        apiserver,
        registration,
        store: store.clone(),
    });
    Ok(Master {
        certificates,
        store,
        api,
        parts: MasterParts { records, snapshots },
        shutdown,
    })
}

/// Stops the process when the store fails. The service manager restarts the process, which helps
/// for instance after a full disk was cleaned up.
fn stop_on_failure(store: &Arc<RaftStore>, tasks: &Tasks) {
    let store = store.clone();
    tasks.spawn_until_cancelled("store", async move {
        let reason = store.wait_for_failure().await.reason;
        tracing::error!(reason, "the store has failed: this master stops serving");
    });
}

fn silent_nodes_of(apiserver: &Arc<RunningApiServer>) -> FindSilentNodes {
    let apiserver = apiserver.clone();
    Arc::new(move || apiserver.silent_nodes())
}

fn deleted_instances_of(instances: Arc<CloudWorkers>) -> IsInstanceDeleted {
    Arc::new(move |node, provider_id| {
        let instances = instances.clone();
        Box::pin(async move { Ok(instances.is_deleted(&node, &provider_id).await?) })
    })
}

fn masters_of(store: &Arc<RaftStore>) -> FindMasters {
    let store = store.clone();
    Arc::new(move || {
        let store = store.clone();
        Box::pin(async move {
            let members = store.members().await.ok()?;
            let addresses = members
                .iter()
                .filter_map(|m| m.member.address.parse::<SocketAddr>().ok());
            Some(kontiki_pki::ca::SubjectAltNames {
                dns_names: members.iter().map(|m| m.member.name.clone()).collect(),
                addresses: addresses.map(|address| address.ip()).collect(),
            })
        })
    })
}

/// Passes on the settings that change without a restart.
fn follow_live_settings(
    node: &DeclaredNode,
    store: Arc<RaftStore>,
    snapshots: Arc<schedule::SnapshotSchedule>,
    tasks: &Tasks,
) {
    let mut live = node.live_config.subscribe();
    live.mark_changed();
    tasks.spawn_until_cancelled("live settings", async move {
        while live.changed().await.is_ok() {
            let config = live.borrow_and_update();
            store.set_quota(config.store.quota.0.unsigned_abs());
            snapshots.configure(config.snapshots());
        }
        std::future::pending::<()>().await;
    });
}

/// The configuration of scheduler and controllers; `None` with `--controllers=''`.
///
/// # Errors
/// The cluster's CA is not usable.
fn control_loops(
    node: &DeclaredNode,
    scheduler: kontiki_scheduler::SchedulerConfig,
    keys: &ClusterKeys,
    apiserver: &Arc<RunningApiServer>,
    store: &Arc<RaftStore>,
    instances: Option<Arc<CloudWorkers>>,
) -> Result<Option<ControlLoops>> {
    let config = &node.config;
    if config.controllers.is_empty() {
        return Ok(None);
    }
    let signer = apiserver.clone();
    let token_signer: TokenSigner = Arc::new(move |t| {
        signer.token_for_secret((t.namespace, t.secret), t.account, t.account_uid)
    });
    Ok(Some(ControlLoops {
        scheduler,
        controllers: kontiki_controllers::ControllersConfig {
            cluster_cidr: config.network.pod_cidr.to_string(),
            root_ca_pem: keys.trust().ca_pem,
            signing_ca: Some(Arc::new(keys.ca()?)),
            cluster_signing_duration: config.authentication.signing_duration,
            revocations: node.revocations.clone(),
            token_signer: Some(token_signer),
            is_instance_deleted: instances.map(deleted_instances_of),
            apiserver_alt_names: apiserver_names(config),
            controllers: config.controllers.clone(),
            load_balancers: kontiki_controllers::core::service_lb::LoadBalancerConfig {
                pool: config.network.load_balancer_pool,
                host_ports: config.listening_tcp_ports(),
                node_ports: config.network.node_port_range.into(),
            },
            find_masters: Some(masters_of(store)),
            find_silent_nodes: Some(silent_nodes_of(apiserver)),
            ..kontiki_controllers::ControllersConfig::default()
        },
        bootstrap_objects: bootstrap_objects::objects(config, keys)?,
        gateway: config.network.ingress_ports(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_that_answers_but_refuses_clients_counts_as_silent() {
        let now = Some(Duration::ZERO);
        for (problem, want) in [
            (MemberProblem::ClockSkew, Some(Duration::MAX)),
            (MemberProblem::StateDiffers, Some(Duration::MAX)),
            (MemberProblem::DiskFull, now),
        ] {
            assert_eq!(silence(Some(&problem), now), want);
        }
    }
}
