//! `kontiki agent`: starts a worker that has already joined, using the certificates and master
//! addresses stored on its disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use kontiki_base::{Metrics, SystemClock, Tasks};
use kontiki_client::{ConnectionTimeouts, RestClient, RestClientConfig};
use kontiki_join::certificate::Purpose;
use kontiki_join::rotation::{self, InstallCertificate, RotatedCertificate};
use kontiki_kubelet::Kubelet;
use kontiki_membership::{MembershipRecord, MembershipStage};
use kontiki_pki::rotation::Validity;
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{Identity, files};
use kontiki_reconcile::{Api, Client};

use crate::certificate_metrics::{CertificateMetrics, KubeletCertificateMetrics};
use crate::certificates::node_identity;
use crate::config::KontikiConfig;
use crate::declared_node::{DeclaredNode, NodeParts};
use crate::diagnostics::MachineDiagnostics;
use crate::worker;
use crate::worker::node_claim::NodeClaim;

/// How long a worker that has just joined waits for the cluster's settings.
const FIRST_PROFILE_TIMEOUT: Duration = Duration::from_secs(5);

/// The membership of a worker.
pub(crate) struct JoinedWorker {
    /// The masters that the worker joined through.
    seed_masters: Vec<String>,
    /// The most recent list of masters that the cluster published.
    published_masters: Vec<String>,
    /// The id of the cluster for API clients.
    pub(crate) cluster_id: Option<String>,
    /// The cluster's CA.
    pub(crate) ca_pem: String,
    /// The client certificate; `None` if it is missing, or was issued for another name.
    identity: Option<Identity>,
}

/// The file with the cluster's CA.
pub(crate) fn ca_path(config: &KontikiConfig) -> PathBuf {
    config.dirs().pki().join("ca.crt")
}

/// The PEM file with the client certificate for the API server, and its key.
pub(crate) fn client_certificate_path(config: &KontikiConfig) -> PathBuf {
    config.dirs().pki().join("kubelet-client.pem")
}

/// The PEM file with the serving certificate of the kubelet, and its key.
fn serving_certificate_path(config: &KontikiConfig) -> PathBuf {
    config.dirs().pki().join("kubelet-server.pem")
}

impl JoinedWorker {
    /// Reads the membership from the disk; `None` if this machine is not a worker.
    ///
    /// # Errors
    /// Files are missing or cannot be read, or the worker has joined under another name.
    pub(crate) fn read(config: &KontikiConfig) -> Result<Option<JoinedWorker>> {
        let Some(record) = MembershipRecord::read(&config.data_dir)? else {
            return Ok(None);
        };
        let MembershipStage::Worker {
            node,
            masters,
            known,
            cluster,
        } = record.stage
        else {
            return Ok(None);
        };
        if node != config.node_name {
            bail!(
                "this machine has joined as {node}, and not as {}: omit --node-name, or remove it from the cluster with `kontiki leave` first",
                config.node_name
            );
        }
        let path = ca_path(config);
        let ca_pem = files::read(&path)?.filter(|pem| kontiki_pki::ca::public_key_pin(pem).is_ok());
        let ca_pem = ca_pem.with_context(|| {
            format!(
                "{} is missing or damaged: copy the file of that name from another machine of the cluster",
                path.display()
            )
        })?;
        let identity = rotation::load(
            &client_certificate_path(config),
            &node_identity(config).client_profile(),
        )?;
        Ok(Some(JoinedWorker {
            seed_masters: masters,
            published_masters: known,
            cluster_id: cluster,
            ca_pem,
            identity,
        }))
    }

    /// Whether the client certificate is valid.
    pub(crate) fn has_valid_certificate(&self) -> bool {
        let validity = |i: &Identity| Validity::from_pem(&i.cert_pem).ok();
        self.identity
            .as_ref()
            .and_then(validity)
            .is_some_and(|v| v.not_after > Timestamp::now())
    }

    /// An API client with the identity of this worker.
    ///
    /// # Errors
    /// The client certificate is missing. An expired one is still good for asking for a new one.
    pub(crate) fn rest_client(&self, timeouts: ConnectionTimeouts) -> Result<RestClient> {
        if self.identity.is_none() {
            bail!(
                "the certificate of this worker is missing: join again with the command that `kontiki token create \
                 --print-join-command` on a master prints"
            );
        }
        Ok(RestClient::new(&RestClientConfig {
            masters: self.seed_masters.clone(),
            known_masters: self.published_masters.clone(),
            ca_pem: self.ca_pem.clone(),
            identity: self.identity.clone(),
            token: None,
            timeouts,
            cluster_id: self.cluster_id.clone(),
            local_address: None,
        })?)
    }
}

/// Starts the API client, certificate rotation and components of a worker that has joined, and
/// returns its kubelet.
///
/// # Errors
/// The machine has not joined, or a component does not start.
pub(crate) async fn start(
    node: &Arc<DeclaredNode>,
    metrics: &Metrics,
    tasks: &Tasks,
) -> Result<Kubelet> {
    let config = &node.config;
    let joined = JoinedWorker::read(config)?.with_context(|| {
        format!(
            "this machine is not a worker yet: join it with the command that `kontiki token create --print-join-command` on a master prints. \
             If it has joined before, {} is not its data directory: mount its disk, or set --data-dir",
            config.data_dir.display()
        )
    })?;
    let remote = joined.rest_client(ConnectionTimeouts::FAILOVER)?;
    if !joined.has_valid_certificate() {
        tracing::warn!(
            "the certificate of this worker has expired, or its clock is wrong. It gets a new one if its Node still exists; otherwise join again with the command that `kontiki token create --print-join-command` on a master prints"
        );
    }
    if node.needs_first_profile() {
        // Without an answer, the profile comes with the first assignment.
        let profile = tokio::time::timeout(
            FIRST_PROFILE_TIMEOUT,
            NodeParts::worker_profile(&remote, "current"),
        );
        if let Ok(Ok(profile)) = profile.await {
            node.adopt_first_profile(profile)?;
        }
    }
    let (own_config, client) = (config.clone(), remote.clone());
    let api: Arc<dyn Api> = Arc::new(remote.clone());
    remote.watch_masters(&api, tasks, move |masters| {
        if let Err(e) = save_masters(&own_config, masters, client.cluster_id()) {
            tracing::warn!(
                error = format!("{e:#}"),
                "the list of masters is not saved for the next start"
            );
        }
    });
    let tls = worker::KubeletTls {
        certificate: ReloadableCertificate::default(),
        client_ca_pem: joined.ca_pem,
        revocations: node.revocations.clone(),
        metrics: KubeletCertificateMetrics::default(),
    };
    start_rotation(
        config,
        &remote,
        &tls,
        node.state.running().profile.trust.generation,
        tasks,
    )?;
    let claim = NodeClaim::new(api, &config.node_name, node.host_record().address);
    let api: Arc<dyn Api> = claim.clone();
    let (own_node, own_claim) = (node.clone(), claim.clone());
    tasks.spawn_transient_until_cancelled("node-claim", async move {
        let other = own_claim.maintain().await;
        own_node.stop_as_duplicate(other);
    });
    let diagnostics = Arc::new(MachineDiagnostics::new(node, &remote, metrics));
    let worker = worker::start(
        config,
        Some(diagnostics),
        &api,
        &remote,
        tls,
        metrics,
        tasks,
    )
    .await?;
    claim.follow(&worker.informers.own_node(&config.node_name, tasks));
    let (own_node, client, group) = (node.clone(), remote.clone(), tasks.clone());
    let destinations = worker.tunnel_destinations;
    tasks.spawn_transient_until_cancelled("node-claim-held", async move {
        claim.wait_until_held().await;
        own_node.host_record().save(&own_node.config);
        // Opens the reverse tunnels through which the masters reach the addresses of this node and
        // its pods.
        let api: Arc<dyn Api> = claim;
        client.maintain_tunnels(&api, destinations, &group);
    });
    let parts = NodeParts {
        api,
        own_client: remote.clone(),
        masters: remote,
        master: None,
        checks: Some(worker.checks),
    };
    node.start_updater(parts, tasks);
    Ok(worker.kubelet)
}

/// Replaces the masters that the worker has joined through.
///
/// # Errors
/// The record cannot be written.
pub(crate) fn add_masters(config: &KontikiConfig, new: &[String]) -> Result<()> {
    let Some(mut record) = MembershipRecord::read(&config.data_dir)? else {
        return Ok(());
    };
    if let MembershipStage::Worker { masters, known, .. } = &mut record.stage {
        // The published list is replaced as soon as a master answers.
        known.extend(std::mem::replace(masters, new.to_vec()));
        known.retain(|master| !new.contains(master));
        known.sort();
        known.dedup();
    }
    Ok(record.write(&config.data_dir)?)
}

/// Saves the current masters for the next start, because the masters that the machine joined
/// through may have been replaced by then.
fn save_masters(config: &KontikiConfig, masters: Vec<String>, id: Option<String>) -> Result<()> {
    let Some(mut record) = MembershipRecord::read(&config.data_dir)? else {
        return Ok(());
    };
    match &mut record.stage {
        MembershipStage::Worker { known, cluster, .. } if *known != masters || *cluster != id => {
            (*known, *cluster) = (masters, id);
        }
        _ => return Ok(()),
    }
    Ok(record.write(&config.data_dir)?)
}

fn start_rotation(
    config: &KontikiConfig,
    remote: &RestClient,
    tls: &worker::KubeletTls,
    ca_generation: u32,
    tasks: &Tasks,
) -> Result<()> {
    let node = node_identity(config);
    let (rest_client, ca) = (remote.clone(), tls.client_ca_pem.clone());
    let server_cert = tls.certificate.clone();
    let install_client: InstallCertificate =
        Arc::new(move |i| Ok(rest_client.replace_identity(&ca, i)?));
    let install_server: InstallCertificate = Arc::new(move |i| Ok(server_cert.replace(i)?));
    let mut certificates = vec![
        (
            Purpose::Client,
            node.client_profile(),
            client_certificate_path(config),
            install_client,
            tls.metrics.client.clone(),
        ),
        (
            Purpose::Serving,
            node.serving_profile(),
            serving_certificate_path(config),
            install_server,
            tls.metrics.server.clone(),
        ),
    ];
    if crate::config::is_node_image() {
        let path = config.dirs().pki().join("machine-api.pem");
        certificates.push((
            Purpose::Serving,
            node.machine_api_profile(),
            path,
            Arc::new(|_| Ok(())),
            CertificateMetrics::default(),
        ));
    }
    for (purpose, profile, path, install, metrics) in certificates {
        let failures = metrics.clone();
        let certificate = RotatedCertificate {
            purpose,
            profile,
            ca_generation,
            path,
            install: Arc::new(move |i| install(i).map(|()| metrics.set_current(i))),
            on_failure: Arc::new(move || failures.count_failed_renewal()),
        };
        // `kubelet` is the field manager of the writes.
        let client = Client::new(Arc::new(remote.clone()), "kubelet");
        rotation::start(certificate, client, Arc::new(SystemClock), tasks)
            .context("the certificates of this worker cannot be used")?;
    }
    Ok(())
}
