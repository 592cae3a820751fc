//! `kontiki volume confirm-loss`: gives a claim whose data is lost an empty volume. It needs only
//! the permission to change that claim.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_api::catalogue::known;
use kontiki_api::conditions::{self, StatusCondition};
use kontiki_api::local_volumes::{CONFIRM_LOSS_ANNOTATION, DATA_LOST, NODE_GONE};
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use kontiki_model::{metadata, metadata_mut};
use kontiki_reconcile::{Client, DeleteOptions, PatchKind};
use kontiki_schema::yaml;
use tokio::time::Instant;

use crate::cluster_access::ClusterAccess;
use crate::output::{self, Confirmation};
use crate::raw;

/// The pods of a node that is gone hold their claims for about a minute.
const WAIT_TIME_MAX: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The annotations that describe the binding of a claim begin with one of these.
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    kontiki_api::local_volumes::DATA_SOURCE_NODE_ANNOTATION,
    CONFIRM_LOSS_ANNOTATION,
];

/// Options of `volume confirm-loss`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConfirmLossArgs {
    /// The name of the PersistentVolumeClaim
    claim: String,
    /// Its namespace [default: that of the kubeconfig]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    access: ClusterAccess,
}

pub(super) async fn run(args: &ConfirmLossArgs) -> Result<()> {
    let namespace = args.access.namespace(args.namespace.as_deref());
    let key @ (namespace, name) = (namespace.as_deref().unwrap_or("default"), &*args.claim);
    let client = raw::api_client(&args.access.connect()?);
    let claims = known::persistentvolumeclaims();
    let claim: Value = client.get(claims, namespace, name).await?;
    let Some(loss) = conditions::find(conditions::of(&claim), DATA_LOST) else {
        bail!(
            "the claim {namespace}/{name} reports no loss. If its node is down for good, remove that machine first"
        );
    };
    let question = format!(
        "the claim {namespace}/{name} gets an empty volume, and its pods start without their data"
    );
    args.confirmation.ask(&question)?;
    if PersistentVolumeClaimCondition::of(loss).reason().get() == NODE_GONE {
        // Its volume is tied to that node, and a claim cannot be bound again.
        let new = unbound_copy(&claim);
        let replaced = replace(&client, key, metadata(&claim).uid().get(), &new).await;
        replaced.with_context(|| {
            format!(
                "once the claim is gone, create it again:\n{}",
                yaml::encode(&new)
            )
        })?;
    } else {
        let annotations = json!({CONFIRM_LOSS_ANNOTATION: loss.transition_time()});
        let patch = json!({"metadata": {"annotations": annotations}});
        client
            .patch(claims, key, "", PatchKind::Merge, &patch)
            .await?;
        let is_intact = |claim: Option<&Value>| {
            claim.is_none_or(|claim| conditions::find(conditions::of(claim), DATA_LOST).is_none())
        };
        wait_for(&client, key, "the controllers", is_intact).await?;
    }
    let out = &mut output::stdout();
    Ok(writeln!(
        out,
        "{namespace}/{name} gets an empty volume when its pod starts; delete a pod that still runs"
    )?)
}

/// The claim as it was created, without a source whose data was on the same node.
pub(crate) fn unbound_copy(claim: &Value) -> Value {
    let mut new = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {}});
    let (old, mut copy) = (metadata(claim), metadata_mut(&mut new));
    copy.name().copy_from(old.name());
    copy.namespace().copy_from(old.namespace());
    copy.labels().copy_from(old.labels());
    copy.owner_references().copy_from(old.owner_references());
    for (key, value) in metadata(claim).annotations().iter() {
        if !BINDING_ANNOTATIONS
            .iter()
            .any(|prefix| key.starts_with(prefix))
        {
            metadata_mut(&mut new)
                .annotations()
                .insert(key, value.get());
        }
    }
    let mut new_claim = PersistentVolumeClaim::of_mut(&mut new);
    new_claim
        .spec()
        .copy_from(PersistentVolumeClaim::of(claim).spec());
    new_claim.spec().volume_name().remove();
    new_claim.spec().data_source().remove();
    new_claim.spec().data_source_ref().remove();
    new
}

async fn replace(client: &Client, key: (&str, &str), uid: &str, new: &Value) -> Result<()> {
    let claims = known::persistentvolumeclaims();
    client
        .delete(claims, key.0, key.1, &DeleteOptions::for_uid(uid))
        .await?;
    let is_gone =
        |claim: Option<&Value>| claim.is_none_or(|claim| metadata(claim).uid().get() != uid);
    wait_for(client, key, "the end of the claim's pods", is_gone).await?;
    match client.create(claims, key.0, new).await {
        // A StatefulSet creates its claims again.
        Err(e) if !e.is_already_exists() => Err(e.into()),
        _ => Ok(()),
    }
}

async fn wait_for(
    client: &Client,
    (namespace, name): (&str, &str),
    what: &str,
    is_done: impl Fn(Option<&Value>) -> bool,
) -> Result<()> {
    let (deadline, mut notice) = (
        Instant::now() + WAIT_TIME_MAX,
        output::WaitNotice::new(what),
    );
    while Instant::now() < deadline {
        let read = client.get_opt::<Value>(known::persistentvolumeclaims(), namespace, name);
        match read.await {
            Ok(claim) if is_done(claim.as_ref()) => return Ok(()),
            Ok(_) => notice.report("the claim has not changed yet"),
            Err(e) => notice.report(&e.to_string()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("waited in vain for {what}: see `kontiki why pvc/{name} -n {namespace}`")
}
