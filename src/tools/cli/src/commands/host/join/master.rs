//! Joins a cluster as a master (called a server on the command line: `join --server`,
//! `--role server`): gets its keys and settings, and writes them to the disk. Opening the store
//! completes the join.
//!
//! Nothing is written before the cluster has accepted the request. After that, an interrupted join
//! is continued by the next start.

use std::path::Path;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_api::Reason;
use kontiki_client::{RestClient, RestClientConfig};
use kontiki_config::Layers;
use kontiki_installation::KontikiConfig;
use kontiki_installation::host_check::check_port_is_free;
use kontiki_installation::version::VERSION;
use kontiki_join::retry;
use kontiki_membership::join_request::{FEATURES, JoinRequest, JoinResponse};
use kontiki_membership::{DiskState, MembershipRecord, MembershipStage};
use kontiki_pki::{BootstrapToken, ClusterKeys, PeerKey};
use kontiki_reconcile::CallError;

use super::{JoinTarget, is_unknown_token, waiting, with_cluster_settings};

/// Joins the cluster, and returns the configuration with the cluster's settings. A master that has
/// already joined is not changed.
///
/// # Errors
/// The cluster refuses, or has another CA; the disk is left unchanged.
pub(crate) async fn join(
    target: &JoinTarget,
    options: Layers,
    config: KontikiConfig,
) -> Result<KontikiConfig> {
    let disk = DiskState::read(&config.dirs())?;
    if let Some(node) = disk
        .membership
        .as_ref()
        .and_then(MembershipRecord::worker_name)
    {
        bail!(
            "this machine is worker {node} of a cluster; run `kontiki leave` before it joins as a master"
        );
    }
    // Masters of the node image join with `--wait`. `kontiki machine bootstrap` may have begun to
    // create the cluster on this one, and been interrupted.
    let is_new_cluster = disk.stage() == Some(&MembershipStage::New);
    // They also join at every boot, with a token that may have expired. A repair needs none.
    let needs_no_token = is_new_cluster || disk.repairs_lost_store(&config.dirs());
    if disk.is_joined_master() || target.waits_for_master && needs_no_token {
        return check_same_cluster(target, &disk, config);
    }
    if config.store.peer_port == 0 {
        bail!("joining as a master requires a --store-peer-port");
    }
    check_keys(target, &disk, &config)?;
    for port in [config.api.port, config.store.peer_port] {
        // The error names "a master" as the likely owner of the port.
        check_port_is_free(config.node.bind_address, port, "a master")?;
    }
    let ca_pem = if target.waits_for_master {
        waiting::wait_for_cluster_ca(target, &config).await?
    } else {
        target.discover_ca().await?
    };
    // Only an interrupted join keeps its key: that of a former member may be in other hands.
    let peer_key = if disk.stored_member.is_some() {
        let keys = disk.pki.as_ref().map(kontiki_pki::Pki::keys);
        PeerKey::load_or_generate(&config.dirs().peer_key_files(), keys)?
    } else {
        PeerKey::generate()?
    };
    let request = JoinRequest {
        peer_key_pin: peer_key.pin(),
        name: config.node.name.clone(),
        version: (*VERSION).to_owned(),
        peer_address: config.peer_socket_address().to_string(),
        node_id: disk
            .stored_member
            .as_ref()
            .map(|s| format!("{:016x}", s.node_id)),
        settings: options.merged().fixed(),
        features: FEATURES.map(String::from).into(),
    };
    let response = match request_keys(target, &ca_pem, &request).await {
        // The token ends as soon as this master is a member, which is before it has the state.
        Err(e) if e.is::<TokenRefused>() && has_begun_join(target, &disk, &config) => {
            tracing::info!("the token has ended; continuing with the keys of the interrupted join");
            return Ok(config);
        }
        response => response?,
    };
    let keys = ClusterKeys::from_json(&response.keys.to_string())
        .context("the keys received from the cluster are not usable")?;
    if !keys.trust().knows_any_of(&ca_pem) {
        bail!(
            "the received keys do not match the cluster's CA; check for a proxy in front of {}",
            target.masters.join(", ")
        );
    }
    let config = with_cluster_settings(options, &response.settings, &config).await?;
    write_membership_and_keys(&config, &disk, response, &keys, &peer_key)?;
    tracing::info!(
        masters = target.masters.join(", "),
        "received the cluster's keys; joining as a master"
    );
    Ok(config)
}

/// The cluster does not accept the token.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct TokenRefused(String);

/// Whether an interrupted join has left the keys of the target cluster.
fn has_begun_join(target: &JoinTarget, disk: &DiskState, config: &KontikiConfig) -> bool {
    matches!(disk.stage(), Some(MembershipStage::Joining { .. }))
        && (disk.pki.as_ref()).is_some_and(|pki| target.matches_ca(pki.ca().cert_pem(), config))
}

/// Checks that a master which has joined already belongs to the target cluster.
fn check_same_cluster(
    target: &JoinTarget,
    disk: &DiskState,
    config: KontikiConfig,
) -> Result<KontikiConfig> {
    // If the keys are missing, opening the store reports the remedy.
    if let Some(pki) = &disk.pki
        && !target.matches_ca(pki.ca().cert_pem(), &config)
    {
        bail!(
            "{} holds a member of another cluster, whose CA has pin {}: give this machine other directories with --data-dir and \
             --config-dir, or remove what it has with `kontiki reset`",
            config.data_dir.display(),
            pki.ca().public_key_pin()?
        );
    }
    tracing::info!("this machine has joined already");
    Ok(config)
}

/// Refuses to overwrite the keys of another cluster, unless an interrupted join has left them.
fn check_keys(target: &JoinTarget, disk: &DiskState, config: &KontikiConfig) -> Result<()> {
    let is_interrupted_join = matches!(disk.stage(), Some(MembershipStage::Joining { .. }));
    let dir = config.dirs().pki();
    let ca = kontiki_pki::files::read(&dir.join("ca.crt"))?;
    if let Some(ca) = ca
        && !is_interrupted_join
        && !target.matches_ca(&ca, config)
    {
        bail!(
            "{} holds the keys of another cluster, whose CA has pin {}: give another --config-dir, or move them away",
            dir.display(),
            kontiki_pki::ca::public_key_pin(&ca)?
        );
    }
    Ok(())
}

/// Requests the keys of the cluster.
async fn request_keys(
    target: &JoinTarget,
    ca_pem: &str,
    request: &JoinRequest,
) -> Result<JoinResponse> {
    let remote = RestClient::new(&RestClientConfig {
        masters: target.masters.clone(),
        ca_pem: ca_pem.to_owned(),
        token: target.token.as_ref().map(BootstrapToken::text),
        ..RestClientConfig::default()
    })?;
    let body = Bytes::from(serde_json::to_vec(request)?);
    let path = kontiki_auth::authorizer::JOIN_MASTER_PATH;
    let post = || remote.request_raw(http::Method::POST, path, "application/json", body.clone());
    // A machine that replaces a stopped master of the same name and address also waits here, until
    // the cluster has detected that the old master is unhealthy.
    let subject = "the cluster to accept this master";
    let answer = retry::wait_for(subject, retry::call_timeout, post).await;
    match answer {
        Ok(a) => serde_json::from_slice(&a.body)
            .context("cannot parse the master's response; it may run a different version"),
        Err(CallError::Refused(e)) if is_unknown_token(&e) => {
            // The argument is added to the command that the message suggests for creating a
            // token.
            bail!(TokenRefused(target.unknown_token_message(" --role server")))
        }
        Err(CallError::Refused(e)) if e.reason() == Reason::Unauthorized => {
            bail!(TokenRefused(format!(
                "the cluster rejected this master: {e}"
            )))
        }
        Err(e) => Err(e).context("the cluster rejected this master"),
    }
}

/// Writes the membership record first, so that the next start can continue from here.
fn write_membership_and_keys(
    config: &KontikiConfig,
    disk: &DiskState,
    response: JoinResponse,
    keys: &ClusterKeys,
    peer_key: &PeerKey,
) -> Result<()> {
    let store = config.dirs().store();
    if let Some(s) = &disk.stored_member
        && s.cluster != response.cluster_id
    {
        remove_incomplete_store(&store)?;
    }
    let stage = MembershipStage::Joining {
        cluster: response.cluster_id,
        seeds: response.seeds,
    };
    config.updater_dirs().begin_membership()?;
    MembershipRecord::new(stage, response.settings).write(&config.data_dir)?;
    peer_key.save(&config.dirs().peer_key_files(), keys)?;
    keys.install(&config.dirs().pki())?;
    Ok(())
}

/// Removes the store of an interrupted join to another cluster. It has no data that the masters of
/// that cluster do not have.
fn remove_incomplete_store(store: &Path) -> Result<()> {
    tracing::info!(path = %store.display(), "removing the state of an incomplete join to another cluster");
    std::fs::remove_dir_all(store).with_context(|| format!("cannot remove {}", store.display()))
}
