//! The per-node steps of a CSI volume: the kubelet reports it in the Node's `volumesInUse`, waits
//! until the control plane has attached it, and calls the driver to stage it. When no pod uses the
//! volume any more, it is unstaged and removed from the list.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::{self, known};
use kontiki_api::{ObjectMeta, Resource, model, view};
use kontiki_base::files::ignore_not_found;
use kontiki_base::{Backoff, error_chain};
use kontiki_json::Value;
use kontiki_model::core_v1::Node;
use kontiki_reconcile::{Action, CallError, PatchKind, Reconciler};
use tokio::time::Instant;
use tonic::Code;

use super::client::{CsiDriverClient, CsiNodeCapabilities};
use super::driver_object::DriverOptions;
use super::layout::{StagedPaths, VolumeData};
use super::other_mounts;
use super::v1::node_service_capability::rpc::Type;
use super::volume::CsiVolume;
use super::{CsiPlugin, v1};
use crate::volumes::{VolumeError, file_error};

/// How long a pod waits for a volume to be attached before an event is recorded. The wait then
/// continues.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);
const ATTACH_POLL_INTERVAL: Duration = Duration::from_millis(100);
const ATTACH_POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// `storage.k8s.io/v1` VolumeAttachment.
#[view(of = storage_v1::VolumeAttachment)]
struct VolumeAttachment {
    metadata: ObjectMeta,
    status: AttachmentStatus,
}

#[view(of = storage_v1::VolumeAttachmentStatus)]
struct AttachmentStatus {
    attached: bool,
    attachment_metadata: HashMap<String, String>,
    attach_error: Option<AttachError>,
}

#[view(of = storage_v1::VolumeError)]
struct AttachError {
    message: String,
    /// The gRPC code of the driver's error.
    error_code: Option<i32>,
}

fn volume_attachments() -> &'static Resource {
    catalogue::by_name("storage.k8s.io", "v1", "volumeattachments")
        .expect("the resource is in the catalogue")
}

impl CsiPlugin {
    /// Waits for a volume's attachment and stages it, unless it is staged. Returns the publish
    /// context from the attacher. The caller holds the volume's lock.
    pub(super) async fn stage(
        &self,
        volume: &CsiVolume,
        driver: &CsiDriverClient,
        options: &DriverOptions,
        capabilities: &CsiNodeCapabilities,
        fs_group: Option<i64>,
    ) -> Result<HashMap<String, String>, VolumeError> {
        let paths = self.layout.staged_paths(volume);
        let data = VolumeData::of(volume);
        if VolumeData::read(&paths.data_dir)?.as_ref() != Some(&data) {
            data.write(&paths.data_dir)?;
        }
        let mut publish_context = HashMap::new();
        if options.attach_required {
            // The volume is reported first, or the control plane could detach it while it is
            // mounted.
            let reported = self.report_volumes_in_use().await;
            reported.map_err(|e| VolumeError::Api("the status of the node", e))?;
            let attached = self.wait_for_attachment(volume, options).await;
            publish_context =
                attached.map_err(|e| e.with_step("MountVolume.WaitForAttach", &volume.name))?;
        }
        if !capabilities.has(Type::StageUnstageVolume)
            || self.staged_volumes.lock().contains(&paths.staging)
        {
            return Ok(publish_context);
        }
        // There is no default namespace: the reference names its own.
        let secrets = self.read_secret(volume.source.node_stage_secret_ref.as_ref(), "");
        fs::create_dir_all(&paths.staging).map_err(file_error("create", &paths.staging))?;
        let request = v1::NodeStageVolumeRequest {
            volume_id: volume.source.volume_handle.clone(),
            publish_context: publish_context.clone(),
            staging_target_path: self.layout.root.path_as_seen_by_pods(&paths.staging),
            volume_capability: Some(volume.capability(
                capabilities.has(Type::SingleNodeMultiWriter),
                fs_group.filter(|_| capabilities.has(Type::VolumeMountGroup)),
            )),
            secrets: secrets.await?,
            volume_context: volume.source.volume_attributes.clone(),
        };
        if let Err(e) = driver.node_stage_volume(request).await {
            // After a restart of the kubelet, pods can be using a volume whose staging path is no
            // mount point, such as a block device.
            if e.has_operation_certainly_ended()
                && !self.mounts.is_mounted(&paths.staging)?
                && !self.layout.is_published(&data)
            {
                // There is nothing to unstage.
                remove_staged(&paths)?;
            }
            let step = if volume.is_block {
                "MapVolume.SetUpDevice"
            } else {
                "MountVolume.MountDevice"
            };
            return Err(VolumeError::from(e).with_step(step, &volume.name));
        }
        self.staged_volumes.lock().insert(paths.staging);
        Ok(publish_context)
    }

    /// Waits until the control plane has attached a volume to this node.
    async fn wait_for_attachment(
        &self,
        volume: &CsiVolume,
        options: &DriverOptions,
    ) -> Result<HashMap<String, String>, VolumeError> {
        let name = volume.attachment_name(&self.node_name);
        let handle = &volume.source.volume_handle;
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        let mut backoff = Backoff::new(ATTACH_POLL_INTERVAL, ATTACH_POLL_INTERVAL_MAX);
        loop {
            let found: Result<VolumeAttachment, CallError> =
                self.client.get(volume_attachments(), "", &name).await;
            let error = found
                .as_ref()
                .ok()
                .and_then(|a| a.status.attach_error.as_ref());
            let is_exhausted =
                error.and_then(|e| e.error_code) == Some(Code::ResourceExhausted.into());
            let problem = match found {
                Ok(a) if a.metadata.is_deleting() => "volume attachment is being deleted".into(),
                Ok(a) if a.status.attached => {
                    // The control plane removes the volume from the Node's `volumesAttached` before
                    // it detaches it.
                    if self.is_listed_as_attached(volume).await {
                        return Ok(a.status.attachment_metadata);
                    }
                    format!(
                        "Volume not attached according to node status for volume {:?}",
                        volume.name
                    )
                }
                Ok(a) => a.status.attach_error.map_or_else(
                    || format!("volume {handle} is not attached for volume attachment {name}"),
                    |e| e.message,
                ),
                Err(e) => {
                    format!("volume {handle} has GET error for volume attachment {name}: {e}")
                }
            };
            if Instant::now() >= deadline {
                if is_exhausted && options.node_allocatable_update_period_seconds.is_some() {
                    // The scheduler must not send the pod's replacement to this node again.
                    self.update_attach_limit(&volume.source.driver).await;
                    return Err(VolumeError::AttachLimitExceeded(problem));
                }
                return Err(VolumeError::Invalid(problem));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Whether the Node's status lists the volume as attached.
    async fn is_listed_as_attached(&self, volume: &CsiVolume) -> bool {
        let name = VolumeData::of(volume).unique_name();
        let node = self
            .client
            .get::<Value>(known::nodes(), "", &self.node_name);
        node.await.is_ok_and(|node| {
            let mut attached = Node::of(&node).status().volumes_attached().iter();
            attached.any(|a| a.name().get() == name)
        })
    }

    /// Writes the volumes that are staged, or are about to be, to the status of the node.
    pub(super) async fn report_volumes_in_use(&self) -> Result<(), CallError> {
        let mut reported = self.reported_in_use.lock().await;
        let staged = self.layout.all_staged_volumes().into_iter();
        let names: BTreeSet<String> = staged.map(|(_, data)| data.unique_name()).collect();
        if reported.as_ref() == Some(&names) {
            return Ok(());
        }
        let patch = model!(core_v1::Node, {"status": {"volumesInUse": names}});
        let (resource, key) = (known::nodes(), ("", &*self.node_name));
        self.client
            .patch(resource, key, "status", PatchKind::Merge, &patch)
            .await?;
        *reported = Some(names);
        Ok(())
    }

    /// Unstages a volume that no pod uses.
    async fn unstage(&self, paths: &StagedPaths) -> Result<(), VolumeError> {
        let _locked = self.locks.lock(&paths.staging).await;
        if let Some(data) = VolumeData::read(&paths.data_dir)? {
            if self.layout.is_used_by_any_pod(&data) {
                return Ok(());
            }
            other_mounts::check(&self.layout.root.join(""), &paths.staging)?;
            // A call that fails may still have unstaged the volume, so the next pod has to stage it
            // again.
            self.staged_volumes.lock().remove(&paths.staging);
            if paths.staging.exists() {
                let driver = self.drivers.get(&data.driver_name)?;
                if driver.capabilities().await?.has(Type::StageUnstageVolume) {
                    let request = v1::NodeUnstageVolumeRequest {
                        volume_id: data.volume_handle,
                        staging_target_path: self.layout.root.path_as_seen_by_pods(&paths.staging),
                    };
                    driver.node_unstage_volume(request).await?;
                }
            }
            remove_staged(paths)?;
        }
        let reported = self.report_volumes_in_use().await;
        reported.map_err(|e| VolumeError::Api("the status of the node", e))
    }
}

/// Removes the directories of a volume that is not staged. The driver may have removed its own
/// already.
fn remove_staged(paths: &StagedPaths) -> Result<(), VolumeError> {
    remove_target(&paths.staging)?;
    VolumeData::remove(&paths.data_dir)?;
    if paths.data_dir.ends_with("data")
        && let Some(parent) = paths.data_dir.parent()
    {
        remove_target(parent)?;
    }
    Ok(())
}

/// Removes a driver's mount target, which is an empty directory or a file. Fails while it is still
/// a mount point.
pub(super) fn remove_target(path: &Path) -> Result<(), VolumeError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir(path),
        Ok(_) => fs::remove_file(path),
        Err(e) => Err(e),
    };
    ignore_not_found(removed).map_err(file_error("remove", path))
}

/// Unstages the volumes that were unpublished from a pod, unless another pod still uses them.
pub(super) struct UnstageReconciler(pub(super) Arc<CsiPlugin>);

#[async_trait]
impl Reconciler<StagedPaths> for UnstageReconciler {
    fn name(&self) -> &'static str {
        "csi-unstage"
    }

    async fn reconcile(&self, paths: &StagedPaths) -> Result<Action, CallError> {
        match self.0.unstage(paths).await {
            Ok(()) => Ok(Action::AwaitChange),
            Err(e) => Err(CallError::Unavailable {
                reason: error_chain(&e),
                maybe_executed: false,
            }),
        }
    }
}
