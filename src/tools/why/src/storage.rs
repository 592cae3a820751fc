//! Why a PersistentVolumeClaim has no volume, or does not go away.

use jiff::SignedDuration;
use kontiki_api::catalogue::known;
use kontiki_api::core_v1::{PersistentVolumeClaimPhase, PersistentVolumePhase};
use kontiki_api::labels::LabelSelector;
use kontiki_api::local_volumes::DATA_LOST;
use kontiki_api::{OpenEnum, conditions};
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim, StorageClass};

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::Pod;
use crate::volume_copies;

/// The time that a provisioner has to react.
const PROVISIONER_TIME: SignedDuration = SignedDuration::from_secs(15);
/// The provisioner of classes whose volumes are made by hand.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
const VOLUMES_MAX: usize = 5;

async fn first_user(inquiry: &Inquiry, claim: &PersistentVolumeClaim) -> Outcome<Option<Pod>> {
    let namespace = &claim.metadata.namespace;
    let pods: Vec<kontiki_reconcile::pod::Pod> = inquiry.list(known::pods(), namespace, "").await?;
    let Some(user) = pods.iter().find(|pod| pod.uses_pvc(&claim.metadata)) else {
        return Ok(None);
    };
    inquiry
        .get(known::pods(), namespace, &user.metadata.name)
        .await
}

/// A slow disk shows in the pods that use the claim.
pub(crate) async fn add_running_users(inquiry: &mut Inquiry, claim: &PersistentVolumeClaim) {
    let pods = inquiry.list::<Pod>(known::pods(), &claim.metadata.namespace, "");
    match pods.await {
        Ok(pods) => {
            let users = pods
                .iter()
                .filter(|pod| pod.for_scheduler().uses_pvc(&claim.metadata));
            users.for_each(|pod| inquiry.add_running_pod(pod));
        }
        Err(error) => inquiry.note_unchecked("the speed of its disk", &error.message),
    }
}

pub(crate) fn explain_volume(inquiry: &mut Inquiry, volume: &PersistentVolume) -> Outcome {
    let (name, phase) = (&volume.metadata.name, &volume.status.phase);
    inquiry.enter("PersistentVolume", &volume.metadata, format!("is {phase}"))?;
    match (&volume.spec.claim_ref, phase.variant()) {
        (Some(claim), Some(PersistentVolumePhase::Bound)) if volume.metadata.is_deleting() => {
            Err(Finding::cause(
                format!(
                    "the volume {name} was deleted, and stays while the claim {} has it",
                    claim.name
                ),
                format!("`kubectl delete pvc -n {} {}`", claim.namespace, claim.name),
            ))
        }
        (_, Some(PersistentVolumePhase::Bound | PersistentVolumePhase::Available)) => Ok(()),
        (_, Some(PersistentVolumePhase::Released)) => Err(Finding::cause(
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
fn misfit(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let (has, wants) = (&volume.spec, &claim.spec);
    let own = (&claim.metadata.namespace, &claim.metadata.name);
    let other = has
        .claim_ref
        .as_ref()
        .filter(|c| (&c.namespace, &c.name) != own);
    let selector = wants.selector.as_ref().map(LabelSelector::to_selector);
    let is_selected = selector.is_none_or(|s| s.is_ok_and(|s| s.matches(&volume.metadata.labels)));
    Some(if volume.status.phase == PersistentVolumePhase::Released {
        RELEASED.into()
    } else if let Some(other) = other {
        format!("belongs to the claim {}/{}", other.namespace, other.name)
    } else if volume.class() != claim.class() {
        format!(
            "has the class {:?}, and the claim {:?}",
            volume.class(),
            claim.class()
        )
    } else if volume.capacity() < claim.requested_size() {
        format!("has only {}", volume.capacity()?)
    } else if wants
        .access_modes
        .iter()
        .any(|mode| !has.access_modes.contains(mode))
    {
        let modes = Vec::from_iter(has.access_modes.iter().map(OpenEnum::as_str));
        format!("has only the access modes {}", modes.join(", "))
    } else if has.volume_mode != wants.volume_mode {
        format!("has the volumeMode {}", has.volume_mode)
    } else if wants.volume_name.is_empty() && !is_selected {
        "lacks the labels that the claim selects".into()
    } else {
        return None;
    })
}

/// For a claim that gets no new volume: checks the one that it names, or those of its class.
async fn check_existing_volumes(inquiry: &mut Inquiry, claim: &PersistentVolumeClaim) -> Outcome {
    let name = &claim.metadata.name;
    let (class, volume_name) = (claim.class(), &claim.spec.volume_name);
    let all: Vec<PersistentVolume> = inquiry.list(known::persistentvolumes(), "", "").await?;
    let (mut candidates, others): (Vec<_>, Vec<_>) =
        all.iter().partition(|volume| match &**volume_name {
            "" => volume.class() == class,
            wanted => volume.metadata.name == wanted,
        });
    candidates.sort_by_key(|volume| volume.status.phase == PersistentVolumePhase::Bound);
    let describe = |volume: &&PersistentVolume| {
        let why = misfit(volume, claim)?;
        Some(format!("{} {why}", volume.metadata.name))
    };
    let Some(mut misfits) = candidates.iter().map(describe).collect::<Option<Vec<_>>>() else {
        return Ok(());
    };
    misfits.truncate(VOLUMES_MAX);
    let available = others
        .into_iter()
        .filter(|volume| volume.status.phase == PersistentVolumePhase::Available);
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
            match first.status.phase == PersistentVolumePhase::Released {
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
pub(crate) async fn explain(
    inquiry: &mut Inquiry,
    claim: &PersistentVolumeClaim,
) -> Outcome<Option<Pod>> {
    // Decides by text: all failures of provisioning have one reason.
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
    let (class_name, volume) = (claim.class(), &claim.spec.volume_name);
    if let Some(loss) = conditions::find(&claim.status.conditions, DATA_LOST) {
        let message = loss["message"].as_str().unwrap_or_default();
        return Err(Finding::cause(
            format!("the data of the claim {name} is lost: {message}"),
            volume_copies::loss_remedy(inquiry, claim).await,
        ));
    }
    if claim.status.phase == PersistentVolumeClaimPhase::Bound {
        volume_copies::check_hold(inquiry, claim).await?;
        crate::stopped_volume::check(inquiry, metadata).await?;
        return Ok(None);
    }
    let events = inquiry.events(&metadata.namespace, &metadata.uid).await?;
    let warning = events
        .iter()
        .find(|e| e.is_warning || e.reason == "FailedBinding");
    let class: Outcome<Option<StorageClass>> = match class_name {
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
    if class.waits_for_first_consumer() && claim.selected_node().is_none() {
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
