//! The per-pod steps of a CSI volume: calls its driver to publish it below the pod's directory, to
//! expand its file system, to report its usage, and to unpublish it when the pod has terminated.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_api::catalogue::known;
use kontiki_api::storage_v1::VolumeLifecycleMode;

use super::client::{CsiDriverClient, CsiNodeCapabilities};
use super::driver_object::DriverOptions;
use super::layout::{POD_PLUGIN_DIR, PublishedPaths, VolumeData};
use super::stage::remove_target;
use super::v1::node_service_capability::rpc::Type;
use super::v1::volume_usage::Unit;
use super::volume::CsiVolume;
use super::{CsiPlugin, v1};
use crate::pod::config_cache::DataObject;
use crate::pod::view::Pod;
use crate::pod::view::volume::{CsiSource, SecretReference};
use crate::volumes::{VolumeContext, VolumeError, VolumePlugin, file_error, ownership};

/// The lifetime of tokens for drivers that do not specify one.
const TOKEN_SECONDS_DEFAULT: i64 = 3600;

/// The usage of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of the metrics")]
pub(in crate::volumes) struct VolumeUsage {
    pub(in crate::volumes) capacity_bytes: i64,
    pub(in crate::volumes) available_bytes: i64,
    pub(in crate::volumes) used_bytes: i64,
    pub(in crate::volumes) inodes: i64,
    pub(in crate::volumes) inodes_free: i64,
    pub(in crate::volumes) inodes_used: i64,
}

#[async_trait]
impl VolumePlugin for CsiPlugin {
    type Source = CsiVolume;
    type Output = PathBuf;

    const DIR_NAME: &'static str = POD_PLUGIN_DIR;

    /// Attaches, stages and publishes a volume. Returns the path that containers mount, or that of
    /// their block device.
    async fn set_up(
        &self,
        context: &VolumeContext<'_>,
        name: &str,
        volume: &CsiVolume,
    ) -> Result<PathBuf, VolumeError> {
        debug_assert_eq!(
            name, volume.name,
            "a CSI volume is set up under its own name"
        );
        let set_up = async {
            let driver = self.drivers.get(&volume.source.driver).map_err(|e| {
                let caller = if volume.is_ephemeral {
                    "mounter.SetUpAt failed to get CSI client"
                } else {
                    "attacher.MountDevice failed to create newCsiDriverClient"
                };
                VolumeError::Invalid(format!("kubernetes.io/csi: {caller}: {e}"))
            })?;
            let options = self.driver_options(volume).await?;
            let uid = &context.pod.metadata.uid;
            let paths = self
                .layout
                .published_paths(uid, &volume.name, volume.is_block);
            let _locked = self.locks.lock(&self.lock_path(volume, &paths)).await;
            self.try_set_up(context, volume, &driver, &options, &paths)
                .await?;
            if options.requires_republish {
                self.targets_to_republish
                    .lock()
                    .insert(paths.target.clone());
            }
            Ok(paths.target)
        };
        // A driver that hangs must not delay the pod's termination. Steps that it has completed are
        // undone later.
        tokio::select! {
            biased;
            () = context.terminating.cancelled() => Err(VolumeError::Invalid("the pod is terminating".into())),
            result = set_up => result,
        }
    }

    /// Unpublishes the volumes of a pod. The pod object may no longer exist.
    async fn tear_down(&self, pod_uid: &str, _: &Path) -> Result<(), VolumeError> {
        for is_block in [false, true] {
            for name in self.layout.pod_volume_names(pod_uid, is_block) {
                self.unpublish(pod_uid, &name, is_block).await?;
            }
        }
        Ok(())
    }
}

impl CsiPlugin {
    /// Returns the path that keys a volume's lock. All pods on the node share the lock of a
    /// PersistentVolume.
    fn lock_path(&self, volume: &CsiVolume, paths: &PublishedPaths) -> PathBuf {
        if volume.is_ephemeral {
            paths.target.clone()
        } else {
            self.layout.staged_paths(volume).staging
        }
    }

    async fn try_set_up(
        &self,
        context: &VolumeContext<'_>,
        volume: &CsiVolume,
        driver: &CsiDriverClient,
        options: &DriverOptions,
        paths: &PublishedPaths,
    ) -> Result<(), VolumeError> {
        let fs_group = context.pod.fs_group();
        let capabilities = driver.capabilities().await?;
        // The record on disk from which `unpublish` works. `published` is set before the driver is
        // called.
        let mut data = VolumeData {
            node_name: self.node_name.clone(),
            attachment: volume.attachment_name(&self.node_name),
            volume_lifecycle_mode: volume.lifecycle_mode().as_ref().into(),
            ..VolumeData::of(volume)
        };
        let earlier = VolumeData::read(&paths.data_dir)?;
        let was_published = earlier.is_some_and(|d| d.is_published());
        if !was_published {
            data.write(&paths.data_dir)?;
        }
        let publish_context = if volume.is_ephemeral {
            HashMap::new()
        } else {
            let staged = self.stage(volume, driver, options, &capabilities, fs_group);
            staged.await?
        };
        let request =
            self.publish_request(context.pod, volume, options, &capabilities, publish_context);
        let request = request.await?;
        if !was_published {
            data.published = "true".into();
            data.write(&paths.data_dir)?;
        }
        let parent = paths.target.parent().unwrap_or(&paths.target);
        fs::create_dir_all(parent).map_err(file_error("create", parent))?;
        if let Err(e) = driver.node_publish_volume(request).await {
            // The volume may still be mounted for running containers.
            if e.has_operation_certainly_ended()
                && !was_published
                && !self.mounts.is_mounted(&paths.target)?
            {
                data.published.clear();
                data.write(&paths.data_dir)?;
                remove_target(&paths.target)?;
            }
            return Err(e.into());
        }
        if !capabilities.has(Type::VolumeMountGroup) && options.supports_fs_group(volume) {
            ownership::apply_fs_group(context.pod, &paths.target).await?;
        }
        Ok(())
    }

    async fn publish_request(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        options: &DriverOptions,
        capabilities: &CsiNodeCapabilities,
        publish_context: HashMap<String, String>,
    ) -> Result<v1::NodePublishVolumeRequest, VolumeError> {
        let metadata = &pod.metadata;
        let reference = volume.source.node_publish_secret_ref.as_ref();
        let mut secrets = self.read_secret(reference, &metadata.namespace).await?;
        let mut volume_context = volume.source.volume_attributes.clone();
        if options.pod_info_on_mount {
            let account = pod.spec.service_account_name.as_deref().unwrap_or_default();
            let info = [
                ("pod.name", &*metadata.name),
                ("pod.namespace", &*metadata.namespace),
                ("pod.uid", &*metadata.uid),
                ("serviceAccount.name", account),
                (
                    "ephemeral",
                    if volume.is_ephemeral { "true" } else { "false" },
                ),
            ];
            let info = info.map(|(k, v)| (format!("csi.storage.k8s.io/{k}"), v.to_owned()));
            volume_context.extend(info);
        }
        let mut tokens = kontiki_json::Map::new();
        for token_request in &options.token_requests {
            let audience = Some(&*token_request.audience).filter(|a| !a.is_empty());
            let seconds = token_request
                .expiration_seconds
                .unwrap_or(TOKEN_SECONDS_DEFAULT);
            let token = self.tokens.get(pod, audience, seconds).await;
            let token = kontiki_json::to_value(token.map_err(VolumeError::Token)?);
            tokens.insert(
                token_request.audience.clone(),
                token.expect("strings are valid JSON"),
            );
        }
        if !tokens.is_empty() {
            let target = if options.service_account_token_in_secrets {
                &mut secrets
            } else {
                &mut volume_context
            };
            let text = kontiki_json::Value::from(tokens).to_string();
            target.insert("csi.storage.k8s.io/serviceAccount.tokens".into(), text);
        }
        let fs_group = pod.fs_group();
        let is_staged = !volume.is_ephemeral && capabilities.has(Type::StageUnstageVolume);
        let staging = is_staged.then(|| self.layout.staged_paths(volume).staging);
        let target = self
            .layout
            .published_paths(&metadata.uid, &volume.name, volume.is_block)
            .target;
        Ok(v1::NodePublishVolumeRequest {
            volume_id: volume.source.volume_handle.clone(),
            publish_context,
            staging_target_path: staging
                .map_or_else(String::new, |s| self.layout.root.path_as_seen_by_pods(&s)),
            target_path: self.layout.root.path_as_seen_by_pods(&target),
            volume_capability: Some(volume.capability(
                capabilities.has(Type::SingleNodeMultiWriter),
                fs_group.filter(|_| capabilities.has(Type::VolumeMountGroup)),
            )),
            readonly: volume.read_only,
            secrets,
            volume_context,
        })
    }

    /// The data of a Secret for a driver; empty without a reference.
    pub(in crate::volumes) async fn read_secret(
        &self,
        reference: Option<&SecretReference>,
        namespace: &str,
    ) -> Result<HashMap<String, String>, VolumeError> {
        let Some(reference) = reference else {
            return Ok(HashMap::new());
        };
        let name = &reference.name;
        let namespace = match reference.namespace.as_str() {
            "" => namespace,
            named => named,
        };
        let secret = self
            .client
            .get::<DataObject>(known::secrets(), namespace, name);
        let secret = secret.await.map_err(|e| {
            let message = format!("fetching the secret {namespace}/{name} failed: {e}");
            VolumeError::Invalid(message)
        })?;
        let decoded = secret.data.into_iter().map(|(key, value)| {
            let value = STANDARD.decode(value).unwrap_or_default();
            (key, String::from_utf8_lossy(&value).into_owned())
        });
        Ok(decoded.collect())
    }

    /// Publishes a volume again if its driver sets `requiresRepublish`, to update files such as
    /// tokens.
    pub(in crate::volumes) async fn refresh(
        &self,
        context: &VolumeContext<'_>,
        volume: &CsiVolume,
    ) -> Result<(), VolumeError> {
        let paths =
            self.layout
                .published_paths(&context.pod.metadata.uid, &volume.name, volume.is_block);
        let is_republished = self.targets_to_republish.lock().contains(&paths.target);
        if is_republished {
            self.set_up(context, &volume.name, volume).await?;
        }
        Ok(())
    }

    /// Grows the file system of a volume. Returns whether the driver had to do it.
    pub(in crate::volumes) async fn expand(
        &self,
        pod: &Pod,
        volume: &CsiVolume,
        required_bytes: i64,
    ) -> Result<bool, VolumeError> {
        let driver = self.drivers.get(&volume.source.driver)?;
        let capabilities = driver.capabilities().await?;
        if !capabilities.has(Type::ExpandVolume) {
            return Ok(false);
        }
        let metadata = &pod.metadata;
        let paths = self
            .layout
            .published_paths(&metadata.uid, &volume.name, volume.is_block);
        let is_staged = capabilities.has(Type::StageUnstageVolume);
        let staging = is_staged.then(|| self.layout.staged_paths(volume).staging);
        let reference = volume.source.node_expand_secret_ref.as_ref();
        let request = v1::NodeExpandVolumeRequest {
            volume_id: volume.source.volume_handle.clone(),
            volume_path: self.layout.root.path_as_seen_by_pods(&paths.target),
            capacity_range: Some(v1::CapacityRange { required_bytes }),
            staging_target_path: staging
                .map_or_else(String::new, |s| self.layout.root.path_as_seen_by_pods(&s)),
            volume_capability: Some(
                volume.capability(capabilities.has(Type::SingleNodeMultiWriter), None),
            ),
            secrets: self.read_secret(reference, &metadata.namespace).await?,
        };
        let _locked = self.locks.lock(&self.lock_path(volume, &paths)).await;
        driver.node_expand_volume(request).await?;
        Ok(true)
    }

    /// Returns the usage of a published volume, if its driver reports it.
    pub(in crate::volumes) async fn usage(
        &self,
        volume: &CsiVolume,
        path: &Path,
    ) -> Result<Option<VolumeUsage>, VolumeError> {
        let driver = self.drivers.get(&volume.source.driver)?;
        if !driver.capabilities().await?.has(Type::GetVolumeStats) {
            return Ok(None);
        }
        let request = v1::NodeGetVolumeStatsRequest {
            volume_id: volume.source.volume_handle.clone(),
            volume_path: self.layout.root.path_as_seen_by_pods(path),
            staging_target_path: String::new(),
        };
        let mut usage = VolumeUsage::default();
        for u in driver.node_get_volume_stats(request).await?.usage {
            match u.unit() {
                Unit::Bytes => {
                    usage.capacity_bytes = u.total;
                    usage.available_bytes = u.available;
                    usage.used_bytes = u.used;
                }
                Unit::Inodes => {
                    usage.inodes = u.total;
                    usage.inodes_free = u.available;
                    usage.inodes_used = u.used;
                }
                Unit::Unknown => {}
            }
        }
        Ok(Some(usage))
    }

    async fn unpublish(
        &self,
        pod_uid: &str,
        name: &str,
        is_block: bool,
    ) -> Result<(), VolumeError> {
        let paths = self.layout.published_paths(pod_uid, name, is_block);
        let Some(data) = VolumeData::read(&paths.data_dir)? else {
            return Ok(());
        };
        let volume = CsiVolume {
            name: name.to_owned(),
            source: CsiSource {
                driver: data.driver_name.clone(),
                volume_handle: data.volume_handle.clone(),
                ..CsiSource::default()
            },
            is_ephemeral: data.volume_lifecycle_mode == VolumeLifecycleMode::Ephemeral.as_ref(),
            is_block,
            ..CsiVolume::default()
        };
        let _locked = self.locks.lock(&self.lock_path(&volume, &paths)).await;
        if data.is_published() {
            let request = v1::NodeUnpublishVolumeRequest {
                volume_id: data.volume_handle,
                target_path: self.layout.root.path_as_seen_by_pods(&paths.target),
            };
            let driver = self.drivers.get(&data.driver_name)?;
            driver.node_unpublish_volume(request).await?;
            self.targets_to_republish.lock().remove(&paths.target);
        }
        // The driver should already have unmounted and removed the target.
        self.mounts.unmount(&paths.target)?;
        remove_target(&paths.target)?;
        if is_block && let Some(parent) = paths.target.parent() {
            // Other pods may use the device.
            let _not_empty = fs::remove_dir(parent);
        }
        VolumeData::remove(&paths.data_dir)?;
        if !volume.is_ephemeral {
            self.unstage_queue.add(self.layout.staged_paths(&volume));
        }
        Ok(())
    }
}
