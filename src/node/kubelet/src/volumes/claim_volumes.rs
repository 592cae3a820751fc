//! Sets up the volumes that pods use through PersistentVolumeClaims, and completes their expansion
//! on the node, which updates the claim's status.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    HOLD_ANNOTATION, NODE_ANNOTATION, VolumeState, is_volume_or_snapshot_name,
};
use kontiki_api::{ObjectMeta, conditions, model};
use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_model::core_v1::{
    ClaimResourceStatus, PersistentVolumeClaimCondition, PersistentVolumeClaimConditionType,
};
use kontiki_reconcile::PatchKind;
use kontiki_reconcile::events::ObjectRef;

use super::claims::{self, BoundClaim, PersistentVolume, storage_quantity};
use super::size_limits::SizeLimit;
use super::usage::{ClaimLabels, UsedClaim};
use super::{VolumeContext, VolumeError, VolumePlugin, Volumes};
use crate::pod::events;
use crate::pod::view::Pod;
use crate::pod::view::volume::{ClaimSource, NfsSource, Volume, VolumeSource};
use crate::volumes::plugins::iscsi::IscsiVolume;
use crate::volumes::plugins::local::{LocalVolume, Provisioned, has_mounted};
use crate::volumes::plugins::nfs::NfsVolume;

mod expansion_error;
// Expands a `ReadWriteMany` volume on this node after another node has completed the expansion.
mod shared_expansion;
mod single_pod;

/// The types of conditions that report an expansion.
const RESIZE_CONDITIONS: [&str; 4] = [
    "Resizing",
    "FileSystemResizePending",
    "ControllerResizeError",
    "NodeResizeError",
];
/// The claim of a volume, and whether it was created for the pod.
fn claim_of(pod: &Pod, volume: &Volume) -> Option<(ClaimSource, bool)> {
    match &volume.source {
        VolumeSource::Claim(source) => Some((source.clone(), false)),
        VolumeSource::Ephemeral => {
            let claim_name = format!("{}-{}", pod.metadata.name, volume.name);
            let source = ClaimSource {
                claim_name,
                read_only: false,
            };
            Some((source, true))
        }
        _ => None,
    }
}

/// Whether a volume of a pod has the claim of this name.
pub(crate) fn uses_claim(pod: &Pod, name: &str) -> bool {
    let mut claims = pod.spec.volumes.iter().filter_map(|v| claim_of(pod, v));
    claims.any(|(source, _)| source.claim_name == name)
}

/// Checks that the containers of a pod use a volume according to its `volumeMode`.
fn check_volume_mode(pod: &Pod, volume: &Volume, is_block: bool) -> Result<(), VolumeError> {
    let name = &volume.name;
    let is_wrong = |c: &crate::pod::view::Container| {
        if is_block {
            c.volume_mounts.iter().any(|m| m.name == *name)
        } else {
            c.volume_devices.iter().any(|d| d.name == *name)
        }
    };
    let (mode, field) = if is_block {
        ("Block", "volumeMounts")
    } else {
        ("Filesystem", "volumeDevices")
    };
    if pod.all_containers().any(is_wrong) {
        return Err(VolumeError::Invalid(format!(
            "volume {name} has volumeMode {mode}, but is specified in {field}"
        )));
    }
    Ok(())
}

impl Volumes {
    /// Reads a claim and its volume. A provisioned volume gets the path that its directory has now:
    /// the one in the object is immutable, and the data directory may have moved.
    async fn bound_claim(
        &self,
        pod: &Pod,
        name: &str,
        is_ephemeral: bool,
    ) -> Result<BoundClaim, VolumeError> {
        let mut bound = claims::get_bound_claim(&self.client, pod, name, is_ephemeral).await?;
        let provisioned = bound.volume.provisioned_source();
        let name = provisioned.and_then(|local| local.path.file_name()?.to_str());
        let current = name
            .filter(|directory| is_volume_or_snapshot_name(directory))
            .map(|directory| self.local_volumes_dir.join(directory));
        if let (Some(local), Some(path)) = (&mut bound.volume.spec.local, current) {
            local.path = path;
        }
        Ok(bound)
    }

    /// Sets up a volume that has a claim.
    pub(super) async fn set_up_claim(
        &self,
        context: &VolumeContext<'_>,
        pod_volume: &Volume,
    ) -> Result<PathBuf, VolumeError> {
        let Some((source, is_ephemeral)) = claim_of(context.pod, pod_volume) else {
            let message = format!("volume {:?} has no claim", pod_volume.name);
            return Err(VolumeError::Invalid(message));
        };
        let bound = self
            .bound_claim(context.pod, &source.claim_name, is_ephemeral)
            .await?;
        let volume = &bound.volume;
        self.metrics
            .resolve_claim(&context.pod.metadata.uid, &pod_volume.name, &volume.spec);
        check_volume_mode(context.pod, pod_volume, volume.is_block())?;
        if let Some(message) = self.claimed.refusal(context.pod, &volume.metadata.name) {
            return Err(VolumeError::FillsDisk(message));
        }
        self.reserve_for_single_pod(&context.pod.metadata.uid, volume)
            .await?;
        let set_up = self
            .set_up_persistent(context, &bound, source.read_only)
            .await;
        let name = &volume.metadata.name;
        let path = set_up.map_err(|e| e.with_step("MountVolume.SetUp", name))?;
        if let Some(size) = storage_quantity(&bound.claim.status.capacity) {
            let uid = &context.pod.metadata.uid;
            // Remembers the size of the volume on this node, to detect later that another node has
            // expanded it.
            self.expanded_sizes.add_pod(uid, name, size);
        }
        let expanded = self.expand(context.pod, &bound, source.read_only).await;
        expanded
            .map_err(|e| e.with_step("MountVolume.Setup failed while expanding volume", name))?;
        self.track_usage(context.pod, pod_volume, &bound, &path, source.read_only);
        self.selinux_relabel_rules
            .insert(context.pod, &pod_volume.name, volume);
        self.mount_options
            .insert_claim(context.pod, &pod_volume.name, volume, &path);
        if !source.read_only {
            self.claimed.insert(&bound);
        }
        Ok(path)
    }

    /// Registers a file system volume for usage metrics.
    fn track_usage(
        &self,
        pod: &Pod,
        pod_volume: &Volume,
        bound: &BoundClaim,
        path: &Path,
        read_only: bool,
    ) {
        let (claim, volume) = (&bound.claim.metadata, &bound.volume);
        if volume.is_block() || volume.spec.host_path.is_some() {
            return;
        }
        // For a directory from Kontiki's provisioner, the directory itself is measured instead of
        // its bind mount: its project quota is detected by comparing its capacity with that of its
        // parent directory.
        let provisioned = volume.provisioned_source();
        let used = UsedClaim {
            labels: ClaimLabels {
                namespace: claim.namespace.clone(),
                persistentvolumeclaim: claim.name.clone(),
            },
            path: provisioned.map_or(path, |local| &local.path).to_owned(),
            csi: volume.csi_volume(read_only),
            size_bytes: provisioned.map(|_| volume.size_bytes()),
        };
        self.used_claims
            .insert(&pod.metadata.uid, &pod_volume.name, used);
    }

    /// Keeps a pod from a directory that another one replaces, or has replaced.
    fn check_volume_is_here(&self, pod: &Pod, volume: &ObjectMeta) -> Result<(), VolumeError> {
        let node = volume.annotations.get(NODE_ANNOTATION);
        if let Some(node) = node.filter(|node| **node != self.node_name) {
            return Err(VolumeError::Invalid(format!(
                "the volume is on the node {node}; delete this pod, so that another starts there"
            )));
        }
        let is_held = volume.annotations.contains_key(HOLD_ANNOTATION);
        if is_held && !has_mounted(&self.pods_dir, &pod.metadata.uid, &volume.name) {
            let message = "the volume is being moved or restored";
            return Err(VolumeError::Missing(message.into()));
        }
        Ok(())
    }

    async fn set_up_persistent(
        &self,
        context: &VolumeContext<'_>,
        bound: &BoundClaim,
        read_only: bool,
    ) -> Result<PathBuf, VolumeError> {
        let volume = &bound.volume;
        let (name, spec) = (&volume.metadata.name, &volume.spec);
        if let Some(csi) = volume.csi_volume(read_only) {
            return self.csi.set_up(context, name, &csi).await;
        }
        if let Some(path) = &spec.host_path {
            let ignored = super::mount_options::ignored_for_host_path(&spec.mount_options);
            self.report_ignored_options(context.pod, name, &ignored.join(","));
            return self.host_path.set_up(context, name, path).await;
        }
        if let Some(local) = &spec.local {
            let own = &self.local_volumes_dir;
            let provisioned = volume.provisioned_source();
            if provisioned.is_some() && local.path.parent() != Some(own) {
                return Err(VolumeError::Invalid(format!(
                    "{} is not in {}, the directory of this node's volumes",
                    local.path.display(),
                    own.display()
                )));
            }
            if provisioned.is_some() {
                self.check_volume_is_here(context.pod, &volume.metadata)?;
            }
            let claim = &bound.claim.metadata;
            let source = LocalVolume {
                source: local.clone(),
                options: spec.mount_options.clone(),
                read_only,
                is_block: volume.is_block(),
                provisioned: provisioned.map(|_| Provisioned {
                    size_bytes: volume.size_bytes(),
                    state: VolumeState::of(&volume.metadata, &claim.uid, Timestamp::now()),
                    claim: claim.clone(),
                }),
            };
            let prepared = self.local.set_up(context, name, &source).await;
            self.directories_changed.notify_one();
            let prepared = prepared?;
            if prepared.size_limit == Some(SizeLimit::Unsupported) {
                self.report_size_not_enforced(bound, &local.path);
            }
            self.report_ignored_options(
                context.pod,
                name,
                &prepared.unsupported_mount_options.join(","),
            );
            return Ok(prepared.path);
        }
        if let Some(nfs) = &spec.nfs {
            let source = NfsSource {
                read_only: read_only || nfs.read_only,
                ..nfs.clone()
            };
            let volume = NfsVolume {
                source,
                options: spec.mount_options.clone(),
            };
            return self.nfs.set_up(context, name, &volume).await;
        }
        if let Some(iscsi) = &spec.iscsi {
            self.report_ignored_iscsi_fields(context.pod, name, iscsi);
            let namespace = &context.pod.metadata.namespace;
            let secret = self.csi.read_secret(iscsi.secret_ref.as_ref(), namespace);
            let volume = IscsiVolume {
                source: iscsi.clone(),
                options: spec.mount_options.clone(),
                read_only: read_only || iscsi.read_only,
                is_block: volume.is_block(),
                secret: secret.await?,
            };
            return self.iscsi.set_up(context, name, &volume).await;
        }
        Err(VolumeError::Invalid(format!(
            "PV {name:?} is of a kind that this node cannot mount"
        )))
    }

    /// Warns of mount options that have no effect, if there are any.
    fn report_ignored_options(&self, pod: &Pod, volume: &str, options: &str) {
        if !options.is_empty() {
            let text = format!(
                "volume {volume:?} is a directory and cannot have the mount options {options}"
            );
            self.recorder
                .warning(events::pod_ref(pod), "MountOptionsIgnored", text);
        }
    }

    /// Reports that the size of a volume is not enforced.
    fn report_size_not_enforced(&self, bound: &BoundClaim, path: &Path) {
        let text = format!(
            "the size of volume {} is not enforced: the file system of {} on node {} has no project quotas",
            bound.volume.metadata.name,
            path.parent().unwrap_or(path).display(),
            self.node_name
        );
        let claim = ObjectRef::new(known::persistentvolumeclaims(), &bound.claim.metadata);
        self.recorder.normal(claim, "VolumeSizeNotEnforced", text);
    }

    /// Brings the volume of a claim up to date while its pod runs.
    pub(super) async fn refresh_claim(
        &self,
        context: &VolumeContext<'_>,
        volume: &Volume,
    ) -> Result<(), VolumeError> {
        let Some((source, is_ephemeral)) = claim_of(context.pod, volume) else {
            return Ok(());
        };
        let bound = self
            .bound_claim(context.pod, &source.claim_name, is_ephemeral)
            .await?;
        if let Some(csi) = bound.volume.csi_volume(source.read_only) {
            self.csi.refresh(context, &csi).await?;
        }
        let (pod, read_only) = (context.pod, source.read_only);
        let expanded = self.expand(pod, &bound, read_only).await;
        // The future is boxed because it is large.
        let shared = Box::pin(self.expand_shared_volume(pod, &bound, read_only)).await;
        if let Err(e) = expanded.and(shared) {
            let name = &bound.volume.metadata.name;
            let e = e.with_step("NodeExpandVolume.NodeExpandVolume", name);
            self.report_resize_failure(context.pod, &bound, "VolumeResizeFailed", &error_chain(&e));
        }
        if let Some(local) = bound.volume.provisioned_source() {
            // The volume's size may have changed.
            self.claimed
                .set_size(&bound.volume.metadata.name, bound.volume.size_bytes());
            self.track_usage(context.pod, volume, &bound, &local.path, source.read_only);
        }
        Ok(())
    }

    /// Grows the file system of a volume that the control plane has expanded, and updates the
    /// claim's status.
    async fn expand(
        &self,
        pod: &Pod,
        bound: &BoundClaim,
        read_only: bool,
    ) -> Result<(), VolumeError> {
        let BoundClaim { claim, volume } = bound;
        let (new, old) = (&volume.spec.capacity, &claim.status.capacity);
        let Some(size) =
            storage_quantity(new).filter(|new| storage_quantity(old).is_none_or(|old| *new > old))
        else {
            return Ok(());
        };
        let status = claim.status.allocated_resource_statuses.get("storage");
        let is_pending = status.map_or_else(
            || {
                conditions::is_true(
                    &claim.status.conditions,
                    PersistentVolumeClaimConditionType::FileSystemResizePending,
                )
            },
            |s| {
                *s == ClaimResourceStatus::NodeResizePending
                    || *s == ClaimResourceStatus::NodeResizeInProgress
            },
        );
        if !is_pending {
            return Ok(());
        }
        let name = &volume.metadata.name;
        if read_only {
            let text = format!(
                "MountVolume.NodeExpandVolume failed for volume {name:?} requested read-only file system"
            );
            self.report_resize_failure(pod, bound, "FileSystemResizeFailed", &text);
            return Ok(());
        }
        let mut version = claim.metadata.resource_version.clone();
        if status.is_some_and(|s| *s == ClaimResourceStatus::NodeResizePending) {
            let status = model!(core_v1::PersistentVolumeClaimStatus, {
                "allocatedResourceStatuses": {"storage": ClaimResourceStatus::NodeResizeInProgress},
            });
            version = self.patch_claim_status(bound, &version, status).await?;
        }
        if let Err(e) = self
            .expand_file_system(pod, volume, size.to_int_rounded_up())
            .await
        {
            let VolumeError::Driver(cause) = &e else {
                return Err(e);
            };
            if let Some(status) = expansion_error::status_patch(bound, cause, Timestamp::now()) {
                self.patch_claim_status(bound, &version, status).await?;
            }
            if !expansion_error::is_expansion_refused(cause) {
                return Err(e);
            }
            let e = e.with_step("NodeExpandVolume.NodeExpandVolume", name);
            self.report_resize_failure(pod, bound, "VolumeResizeFailed", &error_chain(&e));
            return Ok(());
        }
        self.expanded_sizes.set(name, size);
        self.report_expanded(pod, bound);
        let others = claim.status.conditions.iter();
        let others: Vec<&Value> = others
            .filter(|c| {
                !RESIZE_CONDITIONS.contains(&PersistentVolumeClaimCondition::of(c).type_().get())
            })
            .collect();
        let status = model!(core_v1::PersistentVolumeClaimStatus, {
            "capacity": {"storage": new.get("storage")},
            "allocatedResourceStatuses": {"storage": null},
            "conditions": others,
        });
        self.patch_claim_status(bound, &version, status)
            .await
            .map(drop)
    }

    /// Patches the status of a claim that has the resource version `version`. Returns the new one.
    async fn patch_claim_status(
        &self,
        bound: &BoundClaim,
        version: &str,
        status: Value,
    ) -> Result<String, VolumeError> {
        let (resource, metadata) = (known::persistentvolumeclaims(), &bound.claim.metadata);
        let patch = model!(core_v1::PersistentVolumeClaim, {
            "metadata": {"resourceVersion": version}, "status": status,
        });
        let key = (&*metadata.namespace, &*metadata.name);
        let patched = self
            .client
            .patch(resource, key, "status", PatchKind::Merge, &patch);
        let claim = patched
            .await
            .map_err(|e| VolumeError::Api("the status of the claim", e))?;
        Ok(kontiki_model::metadata(&claim)
            .resource_version()
            .get()
            .to_owned())
    }

    async fn expand_file_system(
        &self,
        pod: &Pod,
        volume: &PersistentVolume,
        size_bytes: i64,
    ) -> Result<(), VolumeError> {
        if let Some(csi) = volume.csi_volume(false) {
            return self.csi.expand(pod, &csi, size_bytes).await.map(drop);
        }
        if let Some(local) = volume.provisioned_source() {
            let limited = self.local.apply_size_limit(local, volume.size_bytes());
            limited.await?;
        }
        Ok(())
    }

    fn report_expanded(&self, pod: &Pod, bound: &BoundClaim) {
        let text = format!(
            "MountVolume.NodeExpandVolume succeeded for volume {:?} {}",
            bound.volume.metadata.name, self.node_name
        );
        for object in pod_and_claim_refs(pod, bound) {
            self.recorder
                .normal(object, "FileSystemResizeSuccessful", text.as_str());
        }
    }

    /// Records a warning about an expansion for both the pod and the claim.
    fn report_resize_failure(&self, pod: &Pod, bound: &BoundClaim, reason: &str, text: &str) {
        for object in pod_and_claim_refs(pod, bound) {
            self.recorder.warning(object, reason, text);
        }
    }
}

fn pod_and_claim_refs(pod: &Pod, bound: &BoundClaim) -> [ObjectRef; 2] {
    let claim = ObjectRef::new(known::persistentvolumeclaims(), &bound.claim.metadata);
    [events::pod_ref(pod), claim]
}
