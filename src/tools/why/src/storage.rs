//! Why a PersistentVolumeClaim has no volume, or does not go away.

use jiff::SignedDuration;
use kontiki_api::catalogue::known;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::views::{Metadata, Object, Pod, views};

/// The time that a provisioner has to react.
const PROVISIONER_TIME: SignedDuration = SignedDuration::from_secs(15);

pub(crate) type Claim = Object<ClaimSpec, ClaimStatus>;

views! {
    struct ClaimSpec { storage_class_name: String, volume_name: String }
    struct ClaimStatus { phase: String }
    struct StorageClass { provisioner: String, volume_binding_mode: String }
}

async fn first_user(inquiry: &Inquiry, claim: &Claim) -> Outcome<Option<Pod>> {
    let pods: Vec<Pod> = inquiry
        .list(known::pods(), &claim.metadata.namespace, "")
        .await?;
    Ok(pods
        .into_iter()
        .find(|pod| pod.claims().any(|name| name == claim.metadata.name)))
}

/// Returns the pod whose scheduling the claim waits for, if that is all.
pub(crate) async fn explain(inquiry: &mut Inquiry, claim: &Claim) -> Outcome<Option<Pod>> {
    let (metadata, name) = (&claim.metadata, &claim.metadata.name);
    inquiry.enter(
        "PersistentVolumeClaim",
        metadata,
        format!("is {}", claim.status.phase),
    )?;
    if metadata.is_deleting() {
        return Err(match first_user(inquiry, claim).await? {
            Some(pod) => Finding::cause(
                format!(
                    "the claim {name} was deleted, and stays while the pod {} uses it",
                    pod.metadata.name
                ),
                format!("`kubectl delete pod {}`", inquiry::arguments(&pod.metadata)),
            ),
            None => Finding::waiting("no pod uses the claim, so it is about to go"),
        });
    }
    let (class_name, volume) = (&claim.spec.storage_class_name, &claim.spec.volume_name);
    if claim.status.phase == "Bound" {
        return Ok(None);
    }
    if !volume.is_empty()
        && inquiry
            .get::<Metadata>(known::persistentvolumes(), "", volume)
            .await?
            .is_none()
    {
        return Err(Finding::cause(
            format!("the PersistentVolume {volume} of the claim {name} does not exist"),
            "Create it, or make a claim without volumeName.",
        ));
    }
    let events = inquiry.events(&metadata.namespace, &metadata.uid).await?;
    let warning = events
        .iter()
        .find(|e| e.is_warning() || e.reason == "FailedBinding");
    let reported = warning.map(|e| {
        let remedy = match class_name.is_empty() || e.message.contains("not found") {
            true => "Make the claim anew with a class of `kubectl get storageclasses`, or create a PersistentVolume that fits it.",
            false => "Make the claim anew with a size and modes that its class or volume has.",
        };
        Finding::cause(format!("the claim {name} gets no volume: {}", e.message), remedy)
    });
    // A user of one namespace may not read classes.
    let class = match inquiry
        .get::<StorageClass>(known::storageclasses(), "", class_name)
        .await
    {
        Ok(Some(class)) if !class_name.is_empty() && volume.is_empty() => class,
        Ok(None) if volume.is_empty() && !class_name.is_empty() => {
            return Err(Finding::cause(
                format!(
                    "the StorageClass {class_name} of the claim {name} does not exist, and no volume with that class name fits"
                ),
                "Create the class, or make the claim anew with one of `kubectl get storageclasses`.",
            ));
        }
        _ => {
            return Err(reported.unwrap_or_else(|| {
                Finding::unknown("the claim has no volume, and no Event says why")
            }));
        }
    };
    if let Some(reported) = reported
        .filter(|_| warning.is_some_and(|e| !e.message.contains("storageclass.storage.k8s.io")))
    {
        return Err(reported);
    }
    if class.volume_binding_mode == "WaitForFirstConsumer"
        && !metadata
            .annotations
            .contains_key("volume.kubernetes.io/selected-node")
    {
        let unused = || {
            Finding::cause(
                format!(
                    "no pod uses the claim {name}, and its class {class_name} makes a volume only for a pod"
                ),
                "Mount it in a pod.",
            )
        };
        return first_user(inquiry, claim)
            .await?
            .ok_or_else(unused)
            .map(Some);
    }
    let provisioner = class.provisioner;
    let has_reacted = events.iter().any(|e| e.reason == "Provisioning");
    Err(
        match has_reacted || inquiry::age(metadata) < PROVISIONER_TIME {
            true => Finding::waiting(format!(
                "the provisioner {provisioner} has not created the volume yet"
            )),
            false => Finding::cause(
                format!(
                    "the provisioner {provisioner} of the class {class_name} has not reacted to the claim {name}, and no existing volume fits"
                ),
                "Install that provisioner or check its pods, or create a PersistentVolume for the claim.",
            ),
        },
    )
}
