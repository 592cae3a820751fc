//! Why a PersistentVolumeClaim has no volume, or does not go away.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use kontiki_api::Quantity;
use kontiki_api::catalogue::known;
use kontiki_api::labels::LabelSelector;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::views::{Object, Pod, Resources, views};

/// The time that a provisioner has to react.
const PROVISIONER_TIME: SignedDuration = SignedDuration::from_secs(15);
/// The provisioner of classes whose volumes are made by hand.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
const VOLUMES_MAX: usize = 5;

pub(crate) type Claim = Object<ClaimSpec, ClaimStatus>;
pub(crate) type Volume = Object<VolumeSpec, ClaimStatus>;

views! {
    struct ClaimSpec { storage_class_name: String, volume_name: String, volume_mode: String, access_modes: Vec<String>, resources: Resources, selector: LabelSelector }
    struct VolumeSpec { storage_class_name: String, volume_mode: String, access_modes: Vec<String>, capacity: BTreeMap<String, String>, claim_ref: Option<ClaimReference> }
    struct ClaimReference { namespace: String, name: String }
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

pub(crate) fn explain_volume(inquiry: &mut Inquiry, volume: &Volume) -> Outcome {
    let (name, phase) = (&volume.metadata.name, &*volume.status.phase);
    inquiry.enter("PersistentVolume", &volume.metadata, format!("is {phase}"))?;
    match (&volume.spec.claim_ref, phase) {
        (Some(claim), "Bound") if volume.metadata.is_deleting() => Err(Finding::cause(
            format!(
                "the volume {name} was deleted, and stays while the claim {} has it",
                claim.name
            ),
            format!("`kubectl delete pvc -n {} {}`", claim.namespace, claim.name),
        )),
        (_, "Bound" | "Available") => Ok(()),
        (_, "Released") => Err(Finding::cause(
            format!("the volume {name} {RELEASED}"),
            release_remedy(name),
        )),
        _ => Err(Finding::unknown(format!("the volume is {phase}"))),
    }
}

const RELEASED: &str = "is Released: it still refers to a claim that was deleted";

fn release_remedy(volume: &str) -> String {
    format!(
        r#"To use it again with its data: `kubectl patch pv {volume} -p '{{"spec":{{"claimRef":null}}}}'`"#
    )
}

/// Why a volume is not bound to a claim; `None` if it may be.
fn misfit(volume: &Volume, claim: &Claim) -> Option<String> {
    let (has, wants) = (&volume.spec, &claim.spec);
    let size = |sizes: &BTreeMap<String, String>| sizes.get("storage")?.parse::<Quantity>().ok();
    let own = (&claim.metadata.namespace, &claim.metadata.name);
    let other = has
        .claim_ref
        .as_ref()
        .filter(|c| (&c.namespace, &c.name) != own);
    let selector = wants.selector.to_selector();
    let is_selected = selector.is_ok_and(|s| s.matches(&volume.metadata.labels));
    Some(if volume.status.phase == "Released" {
        RELEASED.into()
    } else if let Some(other) = other {
        format!("belongs to the claim {}/{}", other.namespace, other.name)
    } else if has.storage_class_name != wants.storage_class_name {
        format!(
            "has the class {:?}, and the claim {:?}",
            has.storage_class_name, wants.storage_class_name
        )
    } else if size(&has.capacity) < size(&wants.resources.requests) {
        format!("has only {}", size(&has.capacity)?)
    } else if wants
        .access_modes
        .iter()
        .any(|mode| !has.access_modes.contains(mode))
    {
        format!("has only the access modes {}", has.access_modes.join(", "))
    } else if has.volume_mode != wants.volume_mode {
        format!("has the volumeMode {}", has.volume_mode)
    } else if wants.volume_name.is_empty() && !is_selected {
        "lacks the labels that the claim selects".into()
    } else {
        return None;
    })
}

/// For a claim that gets no new volume: checks the one that it names, or those of its class.
async fn check_existing_volumes(inquiry: &mut Inquiry, claim: &Claim) -> Outcome {
    let name = &claim.metadata.name;
    let (class, volume_name) = (&claim.spec.storage_class_name, &claim.spec.volume_name);
    let all: Vec<Volume> = inquiry.list(known::persistentvolumes(), "", "").await?;
    let (mut candidates, others): (Vec<_>, Vec<_>) =
        all.iter().partition(|volume| match &**volume_name {
            "" => volume.spec.storage_class_name == *class,
            wanted => volume.metadata.name == wanted,
        });
    candidates.sort_by_key(|volume| volume.status.phase == "Bound");
    let describe = |volume: &&Volume| {
        let why = misfit(volume, claim)?;
        Some(format!("{} {why}", volume.metadata.name))
    };
    let Some(mut misfits) = candidates.iter().map(describe).collect::<Option<Vec<_>>>() else {
        return Ok(());
    };
    misfits.truncate(VOLUMES_MAX);
    let available = others
        .into_iter()
        .filter(|volume| volume.status.phase == "Available");
    let notes = available
        .filter_map(|volume| describe(&volume))
        .take(VOLUMES_MAX);
    inquiry
        .notes
        .extend(notes.map(|text| format!("the volume {text}")));
    Err(match candidates.first() {
        Some(first) => Finding::cause(
            format!(
                "no PersistentVolume fits the claim {name}: {}",
                misfits.join("; ")
            ),
            match first.status.phase == "Released" {
                true => release_remedy(&first.metadata.name),
                false => {
                    "Create a volume that fits, or make the claim anew so that it fits one.".into()
                }
            },
        ),
        None if volume_name.is_empty() => Finding::cause(
            format!(
                "no provisioner serves the class {class:?} of the claim {name}, and no PersistentVolume has that class"
            ),
            "Make the claim anew with a class of `kubectl get storageclasses` that has a provisioner, or create a volume for it.",
        ),
        None => Finding::cause(
            format!("the PersistentVolume {volume_name} of the claim {name} does not exist"),
            "Create it, or make a claim without volumeName.",
        ),
    })
}

/// Returns the pod whose scheduling the claim waits for, if that is all.
pub(crate) async fn explain(inquiry: &mut Inquiry, claim: &Claim) -> Outcome<Option<Pod>> {
    let (metadata, name) = (&claim.metadata, &claim.metadata.name);
    let state = format!("is {}", claim.status.phase);
    inquiry.enter("PersistentVolumeClaim", metadata, state)?;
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
    let events = inquiry.events(&metadata.namespace, &metadata.uid).await?;
    let warning = events
        .iter()
        .find(|e| e.is_warning() || e.reason == "FailedBinding");
    let class: Outcome<Option<StorageClass>> = match &**class_name {
        "" => Ok(None),
        name => inquiry.get(known::storageclasses(), "", name).await,
    };
    // A user of one namespace may read neither classes nor volumes. The Events of a claim without a
    // provisioner do not say why no volume fits.
    let reported = |finding: Finding| match warning {
        Some(e) => Finding::unknown(format!(
            "the claim {name} gets no volume: {}; {}",
            e.message, finding.message
        )),
        None => finding,
    };
    let class = class.map_err(reported)?;
    let provisioner = class.as_ref().map_or(NO_PROVISIONER, |c| &c.provisioner);
    let is_static = !volume.is_empty() || provisioner == NO_PROVISIONER;
    if is_static {
        if class.is_none() && !class_name.is_empty() {
            inquiry
                .notes
                .push(format!("the StorageClass {class_name} does not exist"));
        }
        check_existing_volumes(inquiry, claim).await?;
    } else if let Some(e) = warning.filter(|e| !e.message.contains("storageclass.storage.k8s.io")) {
        return Err(Finding::cause(
            format!("the claim {name} gets no volume: {}", e.message),
            "Correct what the message names. To change its class, size or modes, make the claim anew.",
        ));
    }
    let class = class.unwrap_or_default();
    if class.volume_binding_mode == "WaitForFirstConsumer"
        && !metadata
            .annotations
            .contains_key("volume.kubernetes.io/selected-node")
    {
        return match first_user(inquiry, claim).await? {
            None => Err(Finding::cause(
                format!(
                    "no pod uses the claim {name}, and its class {class_name} makes a volume only for a pod"
                ),
                "Mount it in a pod.",
            )),
            pod => Ok(pod),
        };
    }
    if is_static {
        return Err(Finding::waiting(
            "a volume fits the claim, and is not bound yet",
        ));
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
