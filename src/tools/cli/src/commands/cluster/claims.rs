//! Brings deleted claims back with their data, for `namespace restore` and `undo`.

mod plan;

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::PersistentVolumeClaimPhase;
use kontiki_api::{Resource, object};
use kontiki_client::RestClient;
use kontiki_cluster::volume_operations::{RestoreSpec, VolumeRestore, volume_restores};
use kontiki_json::Value;
use kontiki_reconcile::views::NodeView;
use kontiki_reconcile::volumes::PersistentVolumeClaim;
use kontiki_reconcile::{Client, ListParams, PatchKind};
use tokio::time::Instant;

use super::volume::operation::{self, Operation, OperationSpec};
use super::volume::{backups, list};
use crate::output;
pub(super) use plan::{ClaimPlan, DataSource, NoData, Observed, plan};

/// A claim whose volume exists is bound within a second.
const BIND_TIME_MAX: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the cluster has for the claims of a namespace.
pub(super) async fn observe(
    rest: &RestClient,
    client: &Client,
    namespace: &str,
) -> Result<Observed> {
    let mut observed = Observed {
        now: Timestamp::now(),
        ..Observed::default()
    };
    let all = ListParams::default;
    let in_namespace = || ListParams {
        namespace: namespace.to_owned(),
        ..all()
    };
    observed.claims = client
        .list(known::persistentvolumeclaims(), in_namespace())
        .await?;
    observed.volumes = client.list(known::persistentvolumes(), all()).await?;
    observed.classes = client.list(known::storageclasses(), all()).await?;
    let nodes: Vec<NodeView> = client.list(known::nodes(), all()).await?;
    observed.nodes = nodes.into_iter().map(|node| node.metadata).collect();
    let mut problems;
    (observed.directories, problems) = list::read_directories(rest).await?;
    if operation::is_supported(rest).await? {
        let restores: Vec<VolumeRestore> = client.list(volume_restores(), in_namespace()).await?;
        let running = restores.into_iter().filter(|r| !r.status.is_finished());
        observed.restores = running.map(|r| (r.spec.claim, r.metadata.name)).collect();
        // A volume that is still on its node comes back without the bucket.
        match backups::read(rest, Some(namespace), None).await {
            Ok(list) => {
                observed.backups = list.backups;
                problems.extend(list.problems);
            }
            Err(e) => problems.push(format!("{e:#}")),
        }
    }
    for problem in problems {
        output::print_error(&format!("warning: {problem}"));
    }
    Ok(observed)
}

/// Whether the object was created.
pub(super) async fn create_if_missing(
    client: &Client,
    resource: &'static Resource,
    object: &Value,
) -> Result<bool> {
    let (namespace, name) = (object::namespace(object), object::name(object));
    // A quota or a node port can refuse an object before the server notices that it exists.
    if client
        .get_opt::<Value>(resource, namespace, name)
        .await?
        .is_some()
    {
        return Ok(false);
    }
    match client.create(resource, namespace, object).await {
        Err(e) if e.is_already_exists() => Ok(false),
        Err(e) => Err(e).with_context(|| format!("cannot create the {} {name}", resource.kind)),
        Ok(_) => Ok(true),
    }
}

/// Creates the claims, and waits until they have their data.
pub(super) async fn restore(client: &Client, namespace: &str, plans: &[ClaimPlan]) -> Result<()> {
    let (volumes, mut operations) = (known::persistentvolumes(), Vec::new());
    for plan in plans {
        match &plan.source {
            DataSource::NewVolume(volume) => {
                create_if_missing(client, volumes, volume).await?;
            }
            DataSource::Retained { name, patch } => {
                client
                    .patch(volumes, ("", name), "", PatchKind::Merge, patch)
                    .await?;
            }
            _ => {}
        }
        if let Some(claim) = &plan.new_claim {
            create_if_missing(client, known::persistentvolumeclaims(), claim).await?;
        }
        match &plan.source {
            DataSource::Backup(id) => {
                let spec = OperationSpec::Restore(RestoreSpec {
                    claim: plan.claim.clone(),
                    backup: Some(id.clone()),
                    ..RestoreSpec::default()
                });
                operations.push(Operation::start(client, namespace, &spec).await?);
            }
            DataSource::RunningRestore(name) => {
                operations.push(Operation::of_restore(namespace, name, &plan.claim));
            }
            _ => {}
        }
    }
    operation::follow(client, &mut operations).await?;
    write!(output::stdout(), "{}", operation::outcomes(&operations))?;
    operation::check(&operations)?;
    for plan in plans
        .iter()
        .filter(|plan| plan.source != DataSource::Nothing)
    {
        wait_until_bound(client, namespace, plan).await?;
    }
    Ok(())
}

async fn wait_until_bound(client: &Client, namespace: &str, plan: &ClaimPlan) -> Result<()> {
    let (name, deadline) = (&plan.claim, Instant::now() + BIND_TIME_MAX);
    let mut notice = output::WaitNotice::new(format!("the claim {name}"));
    while Instant::now() < deadline {
        let claims = known::persistentvolumeclaims();
        match client
            .get::<PersistentVolumeClaim>(claims, namespace, name)
            .await
        {
            Ok(claim) if claim.status.phase == PersistentVolumeClaimPhase::Bound => {
                let bound = &claim.spec.volume_name;
                ensure!(
                    plan.source.volume().is_none_or(|volume| volume == bound),
                    "the claim {name} was bound to another volume meanwhile, {bound}; delete it, and what has created it"
                );
                return Ok(());
            }
            Ok(_) => notice.report("it is not bound yet"),
            Err(e) => notice.report(&e.to_string()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("the claim {name} is not bound: see `kontiki why pvc/{name} -n {namespace}`")
}
