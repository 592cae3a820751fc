//! Starts the components of a master: store, API server, scheduler, controllers and scheduled
//! snapshots.

pub(crate) mod bootstrap_objects;
pub(crate) mod control_plane;
pub(crate) mod controller_runtime;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use async_trait::async_trait;
use kontiki_apiserver::storage::encryption::{EncryptedStore, EncryptionConfig};
use kontiki_apiserver::storage::masters;
use kontiki_apiserver::storage::masters::{MasterRegistration, Members};
use kontiki_apiserver::storage::service_account_keys::{
    ServiceAccountKeys, ServiceAccountKeysConfig,
};
use kontiki_apiserver::{
    AdmissionConfiguration, AnonymousAccess, ApiServer, AuditConfig, KubeletAccess,
    RunningApiServer, SizeLimit,
};
use kontiki_base::{Metrics, SystemClock, Tasks};
use kontiki_cloud::CloudWorkers;
use kontiki_controllers::apps::statefulset;
use kontiki_controllers::certificates::csrapproving::FindMasters;
use kontiki_controllers::core::cloud_node_lifecycle::IsInstanceDeleted;
use kontiki_controllers::core::serviceaccount_token::TokenSigner;
use kontiki_controllers::discovery::silent_nodes::FindSilentNodes;
use kontiki_endpoints::{KontikiHttpEndpoints, PushedImages};
use kontiki_kubelet::config::threshold::Signal;
use kontiki_monitoring::Monitor;
use kontiki_pki::{Ca, EncryptionKey};
use kontiki_pushedimages::{BlobDir, ImageClient};
use kontiki_raft::MemberProblem;
use kontiki_raft::{RaftStore, Store, StoreFailure};
use kontiki_reconcile::{Api, NodeEvents, SharedInformerFactory};
use kontiki_snapshot::source::SnapshotSource;
use kontiki_snapshot::{KeysAndSettingsSection, schedule};

use crate::certificates::{MasterCertificates, apiserver_names};
use crate::config::{AuditOptions, KontikiConfig, profile};
use crate::version;
use control_plane::{ControlLoops, ControlPlane};

/// How long a transfer of the leadership may delay the shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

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
fn admission_configuration(config: &KontikiConfig) -> Result<AdmissionConfiguration> {
    let mut admission = match &config.admission_config_file {
        Some(file) => read_admission_file(file)?,
        None if config.has_cis_profile => AdmissionConfiguration::parse(profile::CIS_ADMISSION)?,
        None => AdmissionConfiguration::default(),
    };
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
    admission.node_ports = config.node_port_range;
    admission.are_pod_ranges_binding = config.pod_network.is_some();
    Ok(admission)
}

/// The layers of pushed images, which must not make a master evict its pods.
fn blob_dir(config: &KontikiConfig) -> Result<BlobDir> {
    let disk = rustix::fs::statvfs(&config.data_dir)?;
    let capacity = i64::try_from(disk.f_blocks * disk.f_frsize)?;
    let threshold = |signal| config.resources.eviction.hard_threshold(signal, capacity);
    let bytes = threshold(Signal::NodeFsAvailable).max(threshold(Signal::ImageFsAvailable));
    Ok(BlobDir {
        path: config.data_dir.join("pushed-images"),
        eviction_bytes: bytes.try_into()?,
    })
}

/// Reads the file of `--admission-control-config-file`.
fn read_admission_file(file: &Path) -> Result<AdmissionConfiguration> {
    let text = std::fs::read_to_string(file);
    let text = text.with_context(|| format!("cannot read {}", file.display()))?;
    let invalid = || {
        format!(
            "{} is not a valid configuration of admission",
            file.display()
        )
    };
    AdmissionConfiguration::parse(&text).with_context(invalid)
}

/// Starts a master. When this returns, the API server is ready.
///
/// # Errors
/// A component does not start; the message has its name and the reason.
pub(crate) async fn start(
    config: &KontikiConfig,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<Master> {
    let audit = config.audit.as_ref().map(AuditOptions::read).transpose()?;
    let opened = store::open(config, tasks.token()).await?;
    let store = opened.store.clone();
    // When the store fails, whatever else fails is a consequence.
    let started = tokio::select! {
        started = start_components(config, opened, audit, metrics, tasks) => started,
        failure = store.wait_for_failure() => Err(StoreFailed(failure).into()),
    };
    started.map_err(|e| {
        store
            .failure()
            .map_or(e, |failure| StoreFailed(failure).into())
    })
}

async fn start_components(
    config: &KontikiConfig,
    opened: store::OpenedStore,
    audit: Option<AuditConfig>,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<Master> {
    let (store, certificates) = (opened.store, Arc::new(opened.certificates));
    certificates.start_renewal(config, tasks);
    // The peer CA's key is a secret that only masters have. The key that encrypts the cluster's
    // encryption keys is derived from it.
    let encryption = EncryptionConfig {
        peer_ca_key_pem: certificates.pki.peer_ca().key_pem().to_owned(),
        first_recovery_key: EncryptionKey::first_recovery_key(certificates.pki.ca().key_pem())?,
        recovery_file: config.dirs().recovery_file(),
        member_id: store.node_id(),
        masters: Arc::new(RaftMembers(store.clone())),
    };
    let encrypted = EncryptedStore::open(store.clone(), encryption, tasks)
        .context("the Secrets cannot be decrypted")?;
    let service_account_keys = ServiceAccountKeysConfig {
        peer_ca_key_pem: certificates.pki.peer_ca().key_pem().to_owned(),
        member_id: store.node_id(),
        masters: Arc::new(RaftMembers(store.clone())),
        clock: Arc::new(SystemClock),
    };
    let service_account_keys = ServiceAccountKeys::new(encrypted.clone(), service_account_keys)?;
    let (keys, settings) = (
        certificates.pki.keys().clone(),
        config.cluster_settings().for_snapshot(),
    );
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
    let images = PushedImages::new(store.clone(), store.node_id(), blob_dir(config)?);
    let endpoints = KontikiHttpEndpoints {
        version: version::VERSION,
        membership: store.clone(),
        keys: certificates.pki.keys().clone(),
        settings: config.cluster_settings(),
        accepts_peers: config.peer_port != 0,
        snapshots: Some(snapshots.clone()),
        encryption: Some(encrypted.clone()),
        service_account_keys: Some(service_account_keys.clone()),
        images: images.clone(),
    };
    let ca = certificates.pki.ca();
    let ca_pin = ca.public_key_pin()?;
    let instances = config.cloud.worker_identity.as_ref();
    let instances =
        instances.map(|i| Arc::new(CloudWorkers::new(i, &ca_pin, Arc::new(SystemClock), tasks)));
    let apiserver_config = kontiki_apiserver::ApiServerConfig {
        listen: vec![SocketAddr::new(config.bind_address, config.secure_port)],
        advertise_address: config.advertise_address,
        serving_certificate: certificates.apiserver.clone(),
        client_ca_pem: ca.cert_pem().to_owned(),
        service_account_key_pem: certificates.pki.service_account_key_pem().to_owned(),
        rotated_service_account_keys: Some(service_account_keys),
        service_account_issuer: config.token_issuer.clone(),
        anonymous_access: if config.has_cis_profile {
            profile::cis_anonymous_access()
        } else {
            AnonymousAccess::Allowed
        },
        authentication_config: config.authentication_config.clone(),
        instance_authenticator: instances.clone().map(|instances| instances as _),
        kubelet_credentials: Some(KubeletAccess {
            certificate: certificates.kubelet_client.clone(),
            // Kubelets that have joined an earlier version have certificates of the cluster CA.
            ca_pem: [ca.kubelet_serving_ca()?.cert_pem(), ca.cert_pem()].concat(),
        }),
        front_proxy_ca_pem: ca.front_proxy_ca()?.cert_pem().to_owned(),
        front_proxy_certificate: certificates.front_proxy.clone(),
        never_dials_tunnelled_nodes: config.tunnels_only,
        service_cidr: config.service_cidr,
        node_ports: config.node_port_range,
        admission: admission_configuration(config)?,
        custom_endpoints: Some(Arc::new(endpoints)),
        audit,
        build: version::BUILD,
    };
    stop_on_failure(&store, tasks);
    let apiserver = ApiServer::start(apiserver_config, encrypted.clone(), metrics, tasks)
        .await
        .context("the API server does not start")?;
    let apiserver = Arc::new(apiserver);
    let api = apiserver.in_process.clone();
    apiserver.wait_ready().await;
    encrypted.initialize_keys().await;
    let events = NodeEvents::start(schedule::COMPONENT, &config.node_name, &api, tasks);
    let leadership = store.leadership();
    schedule::start(
        &config.snapshots,
        snapshots,
        leadership,
        events,
        metrics,
        tasks,
    )?;
    let monitor = Monitor {
        store: store.clone(),
        events: NodeEvents::start(
            kontiki_apiserver::STORE_EVENT_SOURCE,
            &config.node_name,
            &api,
            tasks,
        ),
        find_silent_nodes: silent_nodes_of(&apiserver),
    };
    monitor.start(metrics, tasks);
    let peers = certificates.all_masters_client.clone();
    peers.watch_masters(&api, tasks, drop);
    images.start_sync(ImageClient(peers), tasks)?;
    let control_plane = ControlPlane {
        cluster_id: store.cluster_id().to_owned(),
        holder_identity: format!("{}_{:016x}", config.node_name, store.node_id()),
        apiserver: apiserver.clone(),
        informers: SharedInformerFactory::new(api.clone(), tasks.clone()),
        members: Arc::new(RaftMembers(store.clone())),
        loops: control_loops(config, &certificates, &apiserver, &store, instances)?,
        metrics: metrics.clone(),
    };
    {
        // The tasks that are started here, and the tasks that they start, run on the controllers'
        // threads.
        let _entered = controller_runtime::handle()?.enter();
        control_plane.start_informers()?;
        kontiki_leaderelection::run(store.leadership(), control_plane, tasks);
    }
    if let Some(address) = config.api_virtual_ip {
        let (node, own_apiserver) = (
            (&*config.node_name, config.node_ip),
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
        name: config.node_name.clone(),
        member_id: Some(store.node_id()),
        address: SocketAddr::new(config.advertise_address, port),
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
        Box::pin(async move {
            let is_deleted = instances.is_deleted(&node, &provider_id).await;
            is_deleted.map_err(|e| kontiki_base::error_chain(&e))
        })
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

/// The profiles of the scheduler.
///
/// # Errors
/// The file cannot be read, or is not valid.
fn scheduler_config(config: &KontikiConfig) -> Result<kontiki_scheduler::SchedulerConfig> {
    let mut scheduler = kontiki_scheduler::SchedulerConfig::default();
    if let Some(path) = &config.scheduler_config {
        let file = path.display();
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("cannot read the scheduler's configuration {file}"))?;
        scheduler.profiles = kontiki_scheduler::configuration::parse(&text)
            .with_context(|| format!("the scheduler's configuration {file} is not valid"))?;
    }
    Ok(scheduler)
}

/// The configuration of scheduler and controllers; `None` with `--controllers=''`.
///
/// # Errors
/// The cluster's CA is not usable, or the configuration of the scheduler is not valid.
fn control_loops(
    config: &KontikiConfig,
    certificates: &MasterCertificates,
    apiserver: &Arc<RunningApiServer>,
    store: &Arc<RaftStore>,
    instances: Option<Arc<CloudWorkers>>,
) -> Result<Option<ControlLoops>> {
    if config.controllers.iter().all(String::is_empty) {
        return Ok(None);
    }
    let ca = certificates.pki.ca();
    let signer = apiserver.clone();
    let token_signer: TokenSigner = Arc::new(move |t| {
        signer.token_for_secret((t.namespace, t.secret), t.account, t.account_uid)
    });
    Ok(Some(ControlLoops {
        scheduler: scheduler_config(config)?,
        controllers: kontiki_controllers::ControllersConfig {
            cluster_cidr: config.cluster_cidr.to_string(),
            root_ca_pem: ca.cert_pem().to_owned(),
            signing_ca: Some(Arc::new(Ca::from_pem(ca.cert_pem(), ca.key_pem())?)),
            cluster_signing_duration: config.signing_duration,
            token_signer: Some(token_signer),
            is_instance_deleted: instances.map(deleted_instances_of),
            apiserver_alt_names: apiserver_names(config),
            controllers: config.controllers.clone(),
            load_balancers: kontiki_controllers::core::service_lb::LoadBalancerConfig {
                pool: config.load_balancer_pool,
                host_ports: config.listening_tcp_ports(),
                node_ports: config.node_port_range,
            },
            find_masters: Some(masters_of(store)),
            find_silent_nodes: Some(silent_nodes_of(apiserver)),
            ..kontiki_controllers::ControllersConfig::default()
        },
        bootstrap_objects: bootstrap_objects::objects(config, ca)?,
        gateway: config.gateway,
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
