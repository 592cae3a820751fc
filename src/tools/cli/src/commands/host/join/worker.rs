//! Joins a cluster as a worker: gets its configuration and a client certificate.
//!
//! The membership record (`cluster.json`) is written last, and makes the next start independent of
//! the token. An interrupted join starts over.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_api::catalogue::known;
use kontiki_client::discovery::{self, Trust};
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig};
use kontiki_config::{Cloud, Layers};
use kontiki_installation::certificates::node_identity;
use kontiki_installation::host_check::{check_kernel, check_port_is_free};
use kontiki_installation::version::VERSION;
use kontiki_installation::{JoinedWorker, KontikiConfig, joined_worker};
use kontiki_join::certificate::{self, Purpose};
use kontiki_join::preflight::{self, PreflightError};
use kontiki_join::retry;
use kontiki_json::Value;
use kontiki_membership::{ClusterSettings, DiskState, MembershipRecord, MembershipStage};
use kontiki_model::core_v1::ConfigMap;
use kontiki_pki::bootstrap::{CLUSTER_INFO_KUBECONFIG, CLUSTER_INFO_NAME, CLUSTER_INFO_NAMESPACE};
use kontiki_pki::files::{self, ReadableBy};
use kontiki_pki::{BootstrapToken, Identity};
use kontiki_reconcile::CallError;
use kontiki_reconcile::sites::is_private;
use tokio::net::TcpStream;

use super::{JoinCommand, JoinTarget, is_unknown_token, with_cluster_settings};

/// How long an administrator may take to approve the certificate, if the cluster does not approve
/// nodes automatically.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(300);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Together the minute by which the clocks of masters may differ.
const SKEW_ATTEMPTS_MAX: usize = 12;
const SKEW_PAUSE: Duration = Duration::from_secs(5);

/// Joins the cluster, and returns the configuration with the cluster's settings. A worker that has
/// already joined only learns the addresses, unless it needs a new certificate.
///
/// # Errors
/// The cluster refuses, or is another one; the disk is left unchanged.
pub(crate) async fn join(
    target: &JoinTarget,
    options: Layers,
    mut config: KontikiConfig,
) -> Result<KontikiConfig> {
    let joined = JoinedWorker::read(&config)?;
    if let Some(joined) = &joined {
        if target.matches_ca(&joined.ca_pem, &config)
            && joined.has_valid_certificate()
            && !is_node_deleted(target, &joined.ca_pem, joined.identity.as_ref()).await
        {
            tracing::info!("this machine has joined already");
            joined_worker::add_masters(&config, &target.masters)?;
            return Ok(config);
        }
        tracing::info!(
            "the certificate of this worker has expired or ended with its Node, is missing, or is of another CA"
        );
    } else {
        check_disk(target, &config)?;
    }
    check_port_is_free(config.node.bind_address, config.kubelet.port, "a kubelet")?;
    let ca_pem = target.discover_ca().await?;
    let mut token = target.token.as_ref().map(BootstrapToken::text);
    if let Some(cloud) = target.cloud {
        let pin = kontiki_pki::ca::public_key_pin(&ca_pem)?;
        let identity = kontiki_cloud::identity_token(cloud, &pin).await;
        token = Some(identity.context("there is no --token, and this instance has no identity")?);
        config.set_node_name(kontiki_cloud::instance(cloud).await?.name);
    }
    let remote = RestClient::new(&RestClientConfig {
        masters: target.masters.clone(),
        ca_pem: ca_pem.clone(),
        identity: target.identity.clone(),
        token,
        ..RestClientConfig::default()
    })?;
    let client = crate::raw::api_client(&remote);
    let timeout_for = |e: &PreflightError| target.cloud.and(preflight::cloud_identity_timeout(e));
    let check = || preflight::run(&remote, &client, *VERSION);
    let subject = "the cluster to accept the identity of this instance";
    let settings = match retry::wait_for(subject, timeout_for, check).await {
        Ok(configuration) => ClusterSettings::from(configuration),
        Err(PreflightError::Call(CallError::Refused(e))) if is_unknown_token(&e) => {
            if target.cloud.is_some() {
                bail!("there is no --token, and the masters have no --cloud-worker-identity");
            }
            // The suggested `kontiki token create` needs no `--role` option for a worker.
            bail!(target.unknown_token_message(""))
        }
        Err(e) => return Err(e.into()),
    };
    // The id stays when the CA is replaced while this worker is off.
    if let Some(joined) = &joined
        && (joined.cluster_id.is_none() || joined.cluster_id != remote.cluster_id())
    {
        check_cluster(target, &joined.ca_pem, &config)?;
    }
    let conflicts = settings.conflicts(&options.merged());
    if !conflicts.is_empty() {
        bail!(
            "the options conflict with the cluster: {}; remove them, because they cannot be changed after the cluster was created",
            conflicts.join("; ")
        );
    }
    let config = with_cluster_settings(options, &settings, &config).await?;
    check_kernel(config.network.built_in_mode())?;
    // A worker that only renews its certificate is in its site already.
    if let (Some(site), None) = (&config.node.site, &joined) {
        settings.pod_network.check_site(site)?;
    }
    if let Some(master) = unreachable_private_master(target, &ca_pem, &config).await {
        tracing::warn!(
            "the master's private address {master} does not answer, so pods of this node will not reach the API. If this machine is in another network, give the master --node-external-ip, and this machine --node-site NAME"
        );
    }
    let profile = node_identity(&config).client_profile();
    let timeout = Some(APPROVAL_TIMEOUT);
    let request = || certificate::request(&client, Purpose::Client, &profile, timeout);
    let mut identity = request().await?;
    // The clock of the master that has deleted a Node of this name may be ahead of the signer's.
    for _ in 0..SKEW_ATTEMPTS_MAX {
        if !is_node_deleted(target, &ca_pem, Some(&identity)).await {
            break;
        }
        tokio::time::sleep(SKEW_PAUSE).await;
        identity = request().await?;
    }
    write(&config, &ca_pem, &identity, target, &remote)?;
    tracing::info!(
        node = config.node.name,
        masters = target.masters.join(", "),
        "this machine has joined the cluster as a worker"
    );
    Ok(config)
}

/// Whether the masters say that a certificate has ended with its Node. The node image joins at
/// every boot, so their silence counts as no.
async fn is_node_deleted(target: &JoinTarget, ca_pem: &str, identity: Option<&Identity>) -> bool {
    let Ok(remote) = RestClient::new(&RestClientConfig {
        masters: target.masters.clone(),
        ca_pem: ca_pem.to_owned(),
        identity: identity.cloned(),
        ..RestClientConfig::default()
    }) else {
        return false;
    };
    let answer = tokio::time::timeout(PROBE_TIMEOUT, crate::raw::get(&remote, "/version")).await;
    matches!(answer, Ok(Err(e)) if e.is_node_deleted())
}

/// The address in `cluster-info`, if this machine would use it and cannot.
async fn unreachable_private_master(
    target: &JoinTarget,
    ca_pem: &str,
    config: &KontikiConfig,
) -> Option<SocketAddr> {
    let own = config.location();
    if own.site.is_some() || !is_private(own.address) {
        return None;
    }
    // Only anonymous clients may read it.
    let anonymous = RestClient::new(&RestClientConfig {
        masters: target.masters.clone(),
        ca_pem: ca_pem.to_owned(),
        ..RestClientConfig::default()
    });
    let client = crate::raw::api_client(&anonymous.ok()?);
    let info = client.get::<Value>(
        known::configmaps(),
        CLUSTER_INFO_NAMESPACE,
        CLUSTER_INFO_NAME,
    );
    let info = info.await.ok()?;
    let text = ConfigMap::of(&info)
        .data()
        .entry(CLUSTER_INFO_KUBECONFIG)
        .get();
    let server = Kubeconfig::parse(text, "".as_ref()).ok()?.server;
    let master: SocketAddr = server.trim_start_matches("https://").parse().ok()?;
    let connected = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(master));
    (is_private(master.ip()) && !matches!(connected.await, Ok(Ok(_)))).then_some(master)
}

/// Whether `kontiki join` only names new addresses for the cluster that this worker has joined.
pub(crate) fn is_change_of_masters(args: &JoinCommand, config: &KontikiConfig) -> Result<bool> {
    let has_pin = !args.discovery_token_ca_cert_hash.is_empty();
    let is_instance = has_pin && config.cloud.name.is_some_and(Cloud::has_identities);
    let has_credentials = args.token.is_some() || args.discovery_file.is_some() || is_instance;
    Ok(!args.server && !has_credentials && JoinedWorker::read(config)?.is_some())
}

/// Points a worker at new addresses of its cluster.
///
/// # Errors
/// None of them answers with the CA of this worker's cluster; the disk is left unchanged.
pub(crate) async fn change_masters(masters: &[String], config: &KontikiConfig) -> Result<()> {
    let ca_pem = files::read(&joined_worker::ca_path(config))?.unwrap_or_default();
    let trust = Trust::Pins(kontiki_pki::ca::public_key_pins(&ca_pem));
    let found = discovery::cluster_ca(masters, &trust).await;
    found.context("the cluster of this worker is not at that address")?;
    tracing::info!(
        masters = masters.join(", "),
        "this worker has new addresses for its cluster"
    );
    joined_worker::add_masters(config, masters)
}

/// Refuses if this machine is a worker of another cluster: its CA does not match the pins (hashes
/// of the CA's public key) of the target.
fn check_cluster(target: &JoinTarget, ca_pem: &str, config: &KontikiConfig) -> Result<()> {
    if !target.matches_ca(ca_pem, config) {
        bail!(
            "{} holds a worker of another cluster, whose CA has pin {}: remove it with `kontiki leave`, or, if that cluster is gone, \
             `kontiki reset`",
            config.data_dir.display(),
            kontiki_pki::ca::public_key_pin(ca_pem)?
        );
    }
    Ok(())
}

/// Refuses if the disk belongs to a master, or has the CA of another cluster.
fn check_disk(target: &JoinTarget, config: &KontikiConfig) -> Result<()> {
    let disk = DiskState::read(&config.dirs())?;
    let is_member = matches!(
        disk.stage(),
        Some(MembershipStage::Joining { .. } | MembershipStage::Member)
    );
    if is_member || disk.stored_member.is_some() || disk.pki.is_some() {
        bail!(
            "{} and {} belong to a master; `kontiki reset` empties them, and a worker beside it needs directories and ports of its own",
            config.data_dir.display(),
            config.config_dir.display()
        );
    }
    // An interrupted join or the administrator may have written a CA.
    if let Some(ca_pem) = files::read(&joined_worker::ca_path(config))? {
        check_cluster(target, &ca_pem, config)?;
    }
    Ok(())
}

/// Writes the certificates, and then the membership record.
fn write(
    config: &KontikiConfig,
    ca_pem: &str,
    identity: &Identity,
    target: &JoinTarget,
    remote: &RestClient,
) -> Result<()> {
    let write_file = |path: &Path, text: &str, readable_by| {
        files::write(path, text, readable_by).context("the certificate cannot be saved")
    };
    config
        .updater_dirs()
        .begin_membership()
        .context("the configuration directory cannot be written")?;
    write_file(
        &joined_worker::ca_path(config),
        ca_pem,
        ReadableBy::Everyone,
    )?;
    write_file(
        &joined_worker::client_certificate_path(config),
        &identity.to_pem(),
        ReadableBy::Owner,
    )?;
    let stage = MembershipStage::Worker {
        node: config.node.name.clone(),
        masters: target.masters.clone(),
        // The masters that the cluster publishes are not known yet.
        known: Vec::new(),
        cluster: remote.cluster_id(),
    };
    Ok(MembershipRecord::new(stage, config.cluster_settings()).write(&config.data_dir)?)
}
