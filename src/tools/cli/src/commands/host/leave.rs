//! `kontiki leave`: removes a worker from its cluster, and its files from the machine.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumePhase;
use kontiki_api::local_volumes::{NODE_ANNOTATION, VOLUME_NAME_PREFIX};
use kontiki_base::error_chain;
use kontiki_client::ConnectionTimeouts;
use kontiki_cluster::volume_copies::VolumeCopies;
use kontiki_config::flags::show;
use kontiki_installation::{
    HostRecord, JoinedWorker, KontikiConfig, RunDirLock, host_facts, volumes_dir,
};
use kontiki_join::drain::{self, DrainOptions};
use kontiki_membership::DiskState;
use kontiki_os::api::ResetRequest;
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim};
use kontiki_reconcile::{CallError, Client};

use crate::commands::host::down::{self, Teardown};
use crate::kept_data;
use crate::node::{self, NodeArgs};
use crate::output::Confirmation;
use crate::program::{Command, Program, block_on, require_root};

/// How long the masters have to delete the Node.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);

/// Removes this worker from its cluster: drains and deletes its node, then resets the machine
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(node::locates_runtime))]
pub(crate) struct LeaveCommand {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    node: NodeArgs,
    /// How long draining the node may take, as in 2m
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    timeout: String,
    /// Leaves even if pods take longer, or are lost because no controller replaces them
    #[arg(long)]
    force: bool,
    /// Leaves although claims are bound to this worker's volumes. Their data stays on its disk,
    /// and their pods wait
    #[arg(long)]
    abandon_volumes: bool,
    /// The same, and deletes the local volumes and their snapshots
    #[arg(long)]
    delete_volumes: bool,
}

impl Command for LeaveCommand {
    const EXAMPLES: &str = "
        kontiki leave --timeout 10m  # Gives slow pods time";

    fn run(self, _: &Program) -> Result<()> {
        require_root("leave")?;
        block_on(async { leave(&self, &self.node.config_with_cluster_defaults().await?.1).await })
    }
}

/// Drains the node, stops the worker, deletes the Node and resets the machine.
///
/// # Errors
/// This machine is not a worker, the cluster does not respond, or the drain fails. The worker then
/// keeps running, and stays cordoned.
async fn leave(args: &LeaveCommand, config: &KontikiConfig) -> Result<()> {
    let timeout = drain_timeout(&args.timeout)?;
    let Some(joined) = JoinedWorker::read(config)? else {
        if DiskState::read(&config.dirs())?.is_joined_master() {
            bail!(
                "this machine is a master: `kontiki members remove {}` on another master removes it from the cluster, and `kontiki reset` deletes its state",
                config.node.name
            );
        }
        bail!(
            "{} holds no worker; `kontiki reset` removes what is left of one",
            config.data_dir.display()
        );
    };
    let host = host_facts::read(&config.network.bridge).await;
    if HostRecord::read(config)
        .is_some_and(|last| last.duplicate_of.is_some() || !host.has_address(last.address))
    {
        bail!(
            "this machine may be a copy of {}, and would remove the original from the cluster: `kontiki reset` empties only this one. If just its address has changed, restart it first",
            config.node.name
        );
    }
    let remote = joined.rest_client(ConnectionTimeouts::default())?;
    let client = crate::raw::api_client(&remote);
    if !args.abandon_volumes && !args.delete_volumes {
        let claims = bound_claims(&client, config).await;
        let claims = claims.context("cannot find out whether its volumes are in use")?;
        ensure!(
            claims.is_empty(),
            "this worker has the only copy of the volumes of {}. A worker may not move them: as an administrator, run `kontiki volume move --from {}` first. For a volume that Kontiki has not provisioned, move the data and delete the claim. To leave without them, add --abandon-volumes",
            claims.join(", "),
            config.node.name
        );
    }
    let deleted = ResetRequest {
        delete_volumes: args.delete_volumes,
        ..ResetRequest::default()
    };
    let warning = "this evicts the worker's pods, and deletes its state, keys, images and logs";
    let question = kept_data::question(warning, &kept_data::read(config), deleted);
    args.confirmation.ask(&question)?;
    let options = DrainOptions {
        timeout,
        force: args.force,
    };
    drain::drain(&client, &config.node.name, options)
        .await
        .with_context(|| format!("node {} stays", config.node.name))?;
    // A running kubelet would register the Node again.
    let lock = RunDirLock::stop_holder_and_acquire(config).await?;
    let is_gone = drain::request_deletion(&client, &config.node.name, DELETION_TIMEOUT).await;
    if !matches!(is_gone, Ok(true)) {
        tracing::warn!(
            reason = is_gone.err().map_or(
                "it has an administrator's taints or restrictions".into(),
                |e| error_chain(&e)
            ),
            "the Node is still there: delete it with `kubectl delete node {}`",
            config.node.name
        );
    }
    down::clean_up_stopped_node(config, Teardown::Reset(deleted), lock).await?;
    crate::output::print(&format!("node {} has left the cluster", config.node.name))?;
    kept_data::print_leftovers(config)
}

/// The claims that are bound to volumes on this machine, without those that end with their pod.
/// A node cannot list volumes, so it finds those of administrators only through its pods.
async fn bound_claims(client: &Client, config: &KontikiConfig) -> Result<Vec<String>, CallError> {
    let (resource, node) = (known::persistentvolumeclaims(), &config.node.name);
    let mut stored = volumes_dir::list(&config.data_dir);
    stored.retain(|v| v.deleted_at.is_none() && v.name.starts_with(VOLUME_NAME_PREFIX));
    let mut names = BTreeSet::from_iter(stored.into_iter().map(|volume| volume.name));
    let provisioned = names.clone();
    for pod in drain::pods_of(client, node).await? {
        for name in Vec::from_iter(pod.pvc_names()) {
            let claim =
                client.get_opt::<PersistentVolumeClaim>(resource, &pod.metadata.namespace, name);
            names.extend(
                claim
                    .await?
                    .map(|claim| claim.spec.volume_name)
                    .filter(|name| !name.is_empty()),
            );
        }
    }
    let mut claims = Vec::new();
    for name in &names {
        let volume = client.get_opt::<PersistentVolume>(known::persistentvolumes(), "", name);
        let volume = match volume.await {
            // The directory is a copy of another node's.
            Err(CallError::Refused(e)) if e.reason() == kontiki_api::Reason::Forbidden => None,
            read => read?.filter(|v| v.status.phase == PersistentVolumePhase::Bound),
        };
        let is_only_here = |v: &PersistentVolume| {
            provisioned.contains(name)
                || v.only_host().or(v.only_node(|name| name == node)).is_some()
        };
        let Some(claim) = volume
            .filter(|volume| is_only_here(volume) && !has_moved_away(volume, node))
            .and_then(|volume| volume.spec.claim_ref)
        else {
            continue;
        };
        // A node may read only the claims of its pods, which those of ephemeral volumes are.
        let read = client.get::<PersistentVolumeClaim>(resource, &claim.namespace, &claim.name);
        if !read.await.is_ok_and(|claim| !claim.is_lasting()) {
            claims.push(format!("{}/{}", claim.namespace, claim.name));
        }
    }
    Ok(claims)
}

/// Whether another node has the data of a volume, so that a directory on this one is outdated.
fn has_moved_away(volume: &PersistentVolume, node: &str) -> bool {
    let arrival = VolumeCopies::of(&volume.metadata).arrival;
    let present = volume.metadata.annotations.get(NODE_ANNOTATION);
    present.is_some_and(|name| name != node)
        && arrival.is_none_or(|arrival| arrival.fallback.as_deref() != Some(node))
}

/// Parses `--timeout`.
fn drain_timeout(text: &str) -> Result<Duration> {
    kontiki_config::parse_duration(text)
        .with_context(|| format!("--timeout {text:?} is not a duration; write it as 90s, 2m or 1h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_invalid_timeout_names_the_flag() {
        assert_eq!(drain_timeout("2m").ok(), Some(Duration::from_secs(120)));
        let error = drain_timeout("soon").expect_err("invalid").to_string();
        assert!(
            error.contains("--timeout") && !error.contains("token"),
            "{error}"
        );
    }
}
