//! Plans the next step of a VolumeSnapshot: setting the default class, creating its
//! VolumeSnapshotContent ("content"), copying the content's status, or deleting the content. No
//! I/O.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::core_v1::PersistentVolumeClaimPhase;
use kontiki_api::local_volumes::{BUILT_IN_CLASS_NAME, PROVISIONER};
use kontiki_api::object::time_text;
use kontiki_api::{Quantity, model};
use kontiki_json::Value;

use super::{FINALIZER, IS_DEFAULT_CLASS, NAME, has_finalizer};
use crate::views::{
    PersistentVolume, PersistentVolumeClaim, VolumeSnapshot, VolumeSnapshotClass,
    VolumeSnapshotContent,
};
use crate::writes::{add_finalizer_patch, remove_finalizers_patch};

/// A VolumeSnapshot and the objects that it refers to.
#[derive(Clone, Copy)]
pub(super) struct SnapshotInput<'a> {
    pub(super) snapshot: &'a VolumeSnapshot,
    pub(super) content: Option<&'a VolumeSnapshotContent>,
    pub(super) claim: Option<&'a PersistentVolumeClaim>,
    pub(super) volume: Option<&'a PersistentVolume>,
    pub(super) classes: &'a [Arc<VolumeSnapshotClass>],
    /// Whether a claim that is not bound yet has the deleted snapshot as its data source.
    pub(super) is_being_restored: bool,
    pub(super) now: Timestamp,
}

/// A step for a snapshot.
#[derive(Debug)]
pub(super) enum SnapshotStep<'a> {
    /// Record an event with this reason and text.
    RecordWaitingEvent(&'static str, &'static str),
    Patch(Value),
    SetStatus(Value),
    /// Add the finalizer to the claim.
    ProtectClaim(&'a PersistentVolumeClaim),
    CreateContent(Value),
    BindContent(&'a VolumeSnapshotContent),
    DeleteContent(&'a VolumeSnapshotContent),
}

/// The next step; `None` if there is nothing to do.
pub(super) fn plan<'a>(input: &SnapshotInput<'a>) -> Option<SnapshotStep<'a>> {
    let (snapshot, m) = (input.snapshot, &input.snapshot.metadata);
    if m.is_deleting() {
        return plan_deletion(input);
    }
    let class_name = snapshot.spec.volume_snapshot_class_name.as_ref();
    let class = input
        .classes
        .iter()
        .find(|c| Some(&c.metadata.name) == class_name);
    let is_local = match (input.content, class) {
        (Some(content), _) => content.is_local(),
        (None, Some(class)) => class.driver == PROVISIONER,
        (None, None) => {
            has_finalizer(m)
                || input
                    .volume
                    .and_then(PersistentVolume::provisioned_node)
                    .is_some()
        }
    };
    if !is_local {
        let status = &snapshot.status;
        let is_untouched = status.ready_to_use.is_none() && status.error.is_none();
        let text = "waiting for the source of the snapshot, or for the snapshot controller if it is a volume of a CSI driver";
        return is_untouched.then_some(SnapshotStep::RecordWaitingEvent(
            "ExternalSnapshotting",
            text,
        ));
    }
    if !has_finalizer(m) {
        return Some(SnapshotStep::Patch(add_finalizer_patch(m, FINALIZER)));
    }
    let step = match input.content {
        Some(content) => plan_status(input, content),
        None => plan_content(input, class.map(|c| &**c)).map(Some),
    };
    step.unwrap_or_else(|message| {
        // Upstream's controller writes different error texts for the same causes. Replacing them
        // would make both controllers write in a loop.
        let has_upstream_finalizer = m
            .finalizers
            .iter()
            .any(|f| f.starts_with("snapshot.storage.kubernetes.io/"));
        let is_foreign = has_upstream_finalizer || m.is_error_managed_by_other_than(NAME);
        let old_error = snapshot.status.error.as_ref();
        let is_new = old_error.is_none_or(|e| e.message != message && !is_foreign);
        let status = model!("VolumeSnapshot.status", {
            "readyToUse": false,
            "error": {"message": message, "time": time_text(input.now)},
        });
        is_new.then_some(SnapshotStep::SetStatus(status))
    })
}

fn plan_deletion<'a>(input: &SnapshotInput<'a>) -> Option<SnapshotStep<'a>> {
    let m = &input.snapshot.metadata;
    if !has_finalizer(m) {
        return None;
    }
    let content = input.content.filter(|c| c.is_bound_to(input.snapshot));
    match content {
        Some(_) if input.is_being_restored => {
            let text = "Snapshot is being used to restore a PVC";
            Some(SnapshotStep::RecordWaitingEvent(
                "SnapshotDeletePending",
                text,
            ))
        }
        Some(c) if c.spec.deletion_policy == "Delete" => {
            (!c.metadata.is_deleting()).then_some(SnapshotStep::DeleteContent(c))
        }
        _ => Some(SnapshotStep::Patch(remove_finalizers_patch(
            m,
            &[FINALIZER],
        ))),
    }
}

/// Plans the steps up to the creation of the content. An error is written to the snapshot's status.
fn plan_content<'a>(
    input: &SnapshotInput<'a>,
    class: Option<&VolumeSnapshotClass>,
) -> Result<SnapshotStep<'a>, String> {
    let (snapshot, m) = (input.snapshot, &input.snapshot.metadata);
    // A snapshot is never taken again, because it would then contain later data.
    let was_bound = snapshot.status.bound_volume_snapshot_content_name.is_some();
    let name = snapshot.spec.source.persistent_volume_claim_name.as_ref();
    let name = name
        .filter(|_| !was_bound)
        .ok_or("VolumeSnapshotContent is missing")?;
    let class = match (class, &snapshot.spec.volume_snapshot_class_name) {
        (Some(class), _) => class,
        (None, Some(name)) => return Err(format!("the VolumeSnapshotClass {name} does not exist")),
        (None, None) => {
            let class = default_class(input.classes).ok_or("cannot find default snapshot class")?;
            return Ok(SnapshotStep::Patch(
                model!("VolumeSnapshot", {"spec": {"volumeSnapshotClassName": class}}),
            ));
        }
    };
    let claim = input
        .claim
        .ok_or_else(|| format!("the claim {name} does not exist"))?;
    let volume = input.volume.filter(|v| {
        claim.status.phase == PersistentVolumeClaimPhase::Bound && v.is_reserved_for(claim)
    });
    let volume = volume.ok_or_else(|| format!("the claim {name} is not bound yet"))?;
    let node = volume.provisioned_node().ok_or_else(|| {
        format!("the volume of the claim {name} was not provisioned by {PROVISIONER}")
    })?;
    if !has_finalizer(&claim.metadata) {
        if claim.metadata.is_deleting() {
            return Err(format!("the claim {name} is being deleted"));
        }
        return Ok(SnapshotStep::ProtectClaim(claim));
    }
    let (r, api_version) = (
        VolumeSnapshot::resource(),
        VolumeSnapshot::resource().api_version(),
    );
    Ok(SnapshotStep::CreateContent(
        model!("VolumeSnapshotContent", {
            "apiVersion": api_version, "kind": VolumeSnapshotContent::resource().kind,
            "metadata": {"name": snapshot.content_name(), "finalizers": [FINALIZER]},
            "spec": {
                "driver": PROVISIONER, "deletionPolicy": class.deletion_policy,
                "volumeSnapshotClassName": class.metadata.name,
                "source": {"volumeHandle": format!("{node}/{}", volume.metadata.name)},
                "sourceVolumeMode": "Filesystem",
                "volumeSnapshotRef": {
                    "apiVersion": api_version, "kind": r.kind, "namespace": m.namespace,
                    "name": m.name, "uid": m.uid,
                },
            },
        }),
    ))
}

/// The newest default class of the driver. The built-in class is used only if there is no other
/// default.
fn default_class(classes: &[Arc<VolumeSnapshotClass>]) -> Option<&str> {
    let defaults = classes.iter().filter(|c| {
        let is_default = c.metadata.annotations.get(IS_DEFAULT_CLASS);
        c.driver == PROVISIONER && is_default.is_some_and(|v| v == "true")
    });
    let newest = defaults
        .map(|c| &c.metadata)
        .max_by_key(|m| (m.name != BUILT_IN_CLASS_NAME, &m.creation_timestamp));
    newest.map(|m| m.name.as_str())
}

/// Binds the content, and copies its status to the snapshot.
fn plan_status<'a>(
    input: &SnapshotInput<'a>,
    content: &'a VolumeSnapshotContent,
) -> Result<Option<SnapshotStep<'a>>, String> {
    let name = &content.metadata.name;
    // A content is reserved for the snapshot that its `volumeSnapshotRef` names, and bound once
    // that reference also has the uid.
    if !content.is_reserved_for(input.snapshot) {
        return Err(format!(
            "VolumeSnapshotContent [{name}] is bound to a different snapshot"
        ));
    }
    if !content.is_bound_to(input.snapshot) {
        return Ok(Some(SnapshotStep::BindContent(content)));
    }
    let (old_status, status) = (&input.snapshot.status, &content.status);
    let is_ready = status.ready_to_use == Some(true);
    if old_status.bound_volume_snapshot_content_name.as_ref() == Some(name)
        && (old_status.ready_to_use, &old_status.error) == (Some(is_ready), &status.error)
    {
        return Ok(None);
    }
    let created = status
        .creation_time
        .and_then(|nanos| Timestamp::from_nanosecond(nanos.into()).ok());
    let error = status.error.as_ref();
    Ok(Some(SnapshotStep::SetStatus(
        model!("VolumeSnapshot.status", {
            "boundVolumeSnapshotContentName": name, "readyToUse": is_ready,
            "creationTime": created.map(time_text),
            "restoreSize": status.restore_size.map(|bytes| Quantity::from_bytes(bytes).to_string()),
            "error": error.map(|e| model!("VolumeSnapshot.status.error", {
                "message": e.message, "time": time_text(input.now),
            })),
        }),
    )))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    /// The step for a snapshot of a claim that does not exist, as text.
    fn planned_step_text(snapshot: &Value, content: Option<&Value>) -> String {
        let class = |name: &str, driver: &str| {
            let class = json!({"metadata": {"name": name}, "driver": driver});
            Arc::new(kontiki_json::from_value(class).expect("a class"))
        };
        let content = content.map(|c| kontiki_json::from_value(c.clone()).expect("a content"));
        let input = SnapshotInput {
            snapshot: &kontiki_json::from_value(snapshot.clone()).expect("a snapshot"),
            content: content.as_ref(),
            claim: None,
            volume: None,
            classes: &[
                class("local", PROVISIONER),
                class("cloud", "csi.example.com"),
            ],
            is_being_restored: false,
            now: Timestamp::UNIX_EPOCH,
        };
        format!("{:?}", plan(&input))
    }

    fn snapshot(class: &str, finalizers: &[&str]) -> Value {
        json!({"metadata": {"namespace": "ns", "name": "s", "uid": "u", "finalizers": finalizers},
            "spec": {"volumeSnapshotClassName": class, "source": {"persistentVolumeClaimName": "data"}}})
    }

    #[test]
    fn snapshots_of_other_drivers_are_not_written() {
        let mut foreign = snapshot("cloud", &[]);
        assert!(
            planned_step_text(&foreign, None)
                .starts_with("Some(RecordWaitingEvent(\"ExternalSnapshotting")
        );
        foreign["status"] = json!({"readyToUse": false});
        assert_eq!(planned_step_text(&foreign, None), "None");
        foreign["metadata"]["deletionTimestamp"] = "now".into();
        assert_eq!(planned_step_text(&foreign, None), "None");
    }

    #[test]
    fn errors_of_upstreams_controller_stay_and_a_lost_content_is_not_recreated() {
        let mut local_snapshot = snapshot("local", &[FINALIZER]);
        assert!(planned_step_text(&local_snapshot, None).contains("the claim data does not exist"));
        local_snapshot["status"] =
            json!({"error": {"message": "Failed to create snapshot content with error"}});
        let fields = json!({"f:status": {"f:error": {"f:message": {}}}});
        let managed_by = |manager| json!([{"manager": manager, "fieldsV1": fields}]);
        local_snapshot["metadata"]["managedFields"] = managed_by(NAME);
        assert!(planned_step_text(&local_snapshot, None).contains("the claim data does not exist"));
        local_snapshot["metadata"]["managedFields"] = managed_by("snapshot-controller");
        assert_eq!(planned_step_text(&local_snapshot, None), "None");
        local_snapshot["status"] =
            json!({"boundVolumeSnapshotContentName": "snapcontent-u", "readyToUse": true});
        assert!(
            planned_step_text(&local_snapshot, None).contains("VolumeSnapshotContent is missing")
        );
    }

    #[test]
    fn a_content_is_bound_only_to_the_snapshot_that_it_names() {
        let local_snapshot = snapshot("local", &[FINALIZER]);
        let content = |namespace: &str| json!({"spec": {"driver": PROVISIONER, "volumeSnapshotRef": {"namespace": namespace, "name": "s"}}});
        assert!(
            planned_step_text(&local_snapshot, Some(&content("ns")))
                .starts_with("Some(BindContent")
        );
        assert!(
            planned_step_text(&local_snapshot, Some(&content("other")))
                .contains("is bound to a different snapshot")
        );
    }
}
