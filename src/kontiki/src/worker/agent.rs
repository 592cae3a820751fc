//! `kontiki agent`: starts a worker that has already joined, using the certificates and master
//! addresses stored on its disk.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_base::{Metrics, SystemClock, Tasks};
use kontiki_client::{ConnectionTimeouts, RestClient};
use kontiki_installation::KontikiConfig;
use kontiki_installation::certificate_metrics::{CertificateMetrics, KubeletCertificateMetrics};
use kontiki_installation::certificates::node_identity;
use kontiki_installation::joined_worker::{
    JoinedWorker, client_certificate_path, save_masters, serving_certificate_path,
};
use kontiki_join::certificate::Purpose;
use kontiki_join::node_claim::NodeClaim;
use kontiki_join::rotation::{self, InstallCertificate, RotatedCertificate};
use kontiki_kubelet::Kubelet;
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_reconcile::{Api, Client};

use crate::declared_node::{DeclaredNode, NodeParts};
use crate::diagnostics::MachineDiagnostics;
use crate::worker;

/// How long a worker that has just joined waits for the cluster's settings.
const FIRST_PROFILE_TIMEOUT: Duration = Duration::from_secs(5);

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
    remote.watch_masters(&api, config.location(), tasks, move |masters| {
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
    let claim = NodeClaim::new(api, &config.node.name, node.host_record().address);
    let api: Arc<dyn Api> = claim.clone();
    let (own_node, own_claim) = (node.clone(), claim.clone());
    tasks.spawn_transient_until_cancelled("node-claim", async move {
        let other = own_claim.maintain().await;
        own_node.stop_as_duplicate(other);
    });
    let diagnostics = Arc::new(MachineDiagnostics::new(node, &remote, metrics));
    let worker = worker::start(node, Some(diagnostics), &api, &remote, tls, metrics, tasks).await?;
    claim.follow(&worker.informers.own_node(&config.node.name, tasks));
    let (own_node, client, group) = (node.clone(), remote.clone(), tasks.clone());
    let destinations = worker.tunnel_destinations;
    tasks.spawn_transient_until_cancelled("node-claim-held", async move {
        claim.wait_until_held().await;
        own_node.host_record().save(&own_node.config);
        // Opens the reverse tunnels through which the masters reach the addresses of this node and
        // its pods.
        let api: Arc<dyn Api> = claim;
        client.maintain_tunnels(&api, own_node.config.location(), destinations, &group);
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
    if kontiki_installation::config::is_node_image() {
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
