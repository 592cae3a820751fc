//! Measures the resource usage of pods from cgroups, the runtime and the disk. This can be slow,
//! because it walks whole directories.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_api::Quantity;
use kontiki_base::error_chain;
use kontiki_host::DiskUsage;

use super::local_storage::{StorageUsage, empty_dirs_on_disk};
use super::message::ContainerResourceUsage;
use super::signed;
use crate::config::threshold::StarvedResource;
use crate::node::host_stats::HostStats;
use crate::pod::view::resources::{EPHEMERAL_STORAGE, pod_cgroup};
use crate::pod::workers::WorkerContext;
use crate::pod::workers::forced_termination::ActivePod;
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::logs::pod_log_dir;
use crate::runtime::{hosts_file, termination_message};
use crate::volumes::VolumePlugin as _;
use crate::volumes::plugins::empty_dir::EmptyDirPlugin;
use kontiki_config::Signal;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The disk usage of the writable layers of containers, by container ID.
#[derive(Clone, Debug, Default)]
pub(super) struct WritableLayerUsage(HashMap<String, DiskUsage>);

impl WritableLayerUsage {
    /// Reads the layer sizes from the runtime's statistics, for all containers or for one sandbox.
    /// If the call fails, the sizes are unknown.
    pub(super) async fn from_runtime_stats(
        runtime: &Runtime,
        sandbox: Option<String>,
    ) -> WritableLayerUsage {
        let filter = sandbox.map(|pod_sandbox_id| cri::ContainerStatsFilter {
            pod_sandbox_id,
            ..cri::ContainerStatsFilter::default()
        });
        let request = cri::ListContainerStatsRequest { filter };
        let stats = match runtime.list_container_stats(request).await {
            Ok(response) => response.stats,
            Err(e) => {
                let error = error_chain(&e);
                tracing::warn!(error, "cannot read the sizes of writable layers");
                Vec::new()
            }
        };
        let layer = |s: cri::ContainerStats| {
            let layer = s.writable_layer?;
            let value = |v: Option<cri::UInt64Value>| v.map_or(0, |v| v.value);
            let usage = DiskUsage {
                bytes: value(layer.used_bytes),
                inodes: value(layer.inodes_used),
            };
            Some((s.attributes?.id, usage))
        };
        WritableLayerUsage(stats.into_iter().filter_map(layer).collect())
    }

    /// Measures the current layer sizes of these pods if the runtime supports it: a container can
    /// fill a disk before the statistics show it.
    pub(super) async fn measure_now(runtime: &Runtime, pods: &[ActivePod]) -> WritableLayerUsage {
        let mut layers = WritableLayerUsage::from_runtime_stats(runtime, None).await;
        for c in pods.iter().flat_map(|p| &p.runtime_status.containers) {
            match runtime.layer_usage(&c.id).await {
                Ok(usage) => layers.0.extend([(c.id.clone(), usage)]),
                Err(e) if e.is_timeout() => break,
                Err(e) => {
                    tracing::debug!(error = error_chain(&e), "cannot measure a writable layer");
                }
            }
        }
        layers
    }
}

/// Measures pods.
pub(super) struct PodUsageReader {
    pub(super) context: Arc<WorkerContext>,
    pub(super) host: Arc<dyn HostStats>,
    pub(super) layers: WritableLayerUsage,
    /// Whether images and writable layers have a file system of their own.
    pub(super) has_dedicated_image_fs: bool,
}

impl PodUsageReader {
    /// Returns a pod's usage of the resource of a signal.
    pub(super) fn pod_usage(&self, active_pod: &ActivePod, signal: Signal) -> Option<i64> {
        let cgroups = &self.context.cgroups;
        let group = pod_cgroup(
            self.context.config.settings.cgroup_prefix(),
            &active_pod.pod,
        );
        let pod_disk_usage = || {
            let usage = self.storage_usage(active_pod);
            let layers = usage.layers.values().copied().sum();
            let is_image_fs =
                matches!(signal, Signal::ImageFsAvailable | Signal::ImageFsInodesFree);
            match (self.has_dedicated_image_fs, is_image_fs) {
                (false, _) => usage.total(),
                (true, true) => layers,
                (true, false) => {
                    let parts = usage.volumes.values().chain(usage.logs.values());
                    parts.chain([&usage.managed_files]).copied().sum()
                }
            }
        };
        match StarvedResource::of(signal) {
            StarvedResource::Memory => Some(signed(cgroups.usage(&group)?.working_set_bytes())),
            StarvedResource::Pids => Some(signed(cgroups.usage(&group)?.tasks)),
            StarvedResource::Storage => Some(signed(pod_disk_usage().bytes)),
            StarvedResource::Inodes => Some(signed(pod_disk_usage().inodes)),
        }
    }

    /// Returns a pod's usage of the node's disks.
    pub(super) fn storage_usage(&self, active_pod: &ActivePod) -> StorageUsage {
        let metadata = &active_pod.pod.metadata;
        let pod_dir = self.context.volumes.pod_dir(&metadata.uid);
        let hosts = std::fs::metadata(pod_dir.join(hosts_file::FILE_NAME)).map(|found| DiskUsage {
            bytes: found.blocks() * BLOCK_BYTES,
            inodes: 1,
        });
        let messages = self
            .host
            .disk_usage(&pod_dir.join(termination_message::DIR_NAME));
        let volumes = pod_dir.join("volumes").join(EmptyDirPlugin::DIR_NAME);
        let logs = pod_log_dir(&self.context.config.settings.pod_logs_dir, metadata);
        let measured = |name: &str, dir: PathBuf| (name.to_owned(), self.host.disk_usage(&dir));
        let mut layers: HashMap<String, DiskUsage> = HashMap::new();
        for c in &active_pod.runtime_status.containers {
            if let Some(size) = self.layers.0.get(&c.id) {
                let sum = layers.entry(c.name.clone()).or_default();
                *sum = *sum + *size;
            }
        }
        StorageUsage {
            volumes: empty_dirs_on_disk(&active_pod.pod)
                .map(|(name, _)| measured(name, volumes.join(name)))
                .collect(),
            logs: active_pod
                .pod
                .all_containers()
                .map(|c| measured(&c.name, logs.join(&c.name)))
                .collect(),
            layers,
            managed_files: hosts.unwrap_or_default() + messages,
        }
    }

    /// Returns the memory or storage usage of each container of a pod, for the eviction message.
    pub(super) fn container_usages(
        &self,
        active_pod: &ActivePod,
        resource: StarvedResource,
    ) -> Vec<ContainerResourceUsage> {
        let group = pod_cgroup(
            self.context.config.settings.cgroup_prefix(),
            &active_pod.pod,
        );
        let name = match resource {
            StarvedResource::Memory => "memory",
            StarvedResource::Storage => EPHEMERAL_STORAGE,
            StarvedResource::Inodes | StarvedResource::Pids => return Vec::new(),
        };
        let storage =
            (resource == StarvedResource::Storage).then(|| self.storage_usage(active_pod));
        let usage = |container: &str| match &storage {
            Some(s) => {
                let parts = [&s.logs, &s.layers].into_iter();
                let sum: DiskUsage = parts.filter_map(|all| all.get(container)).copied().sum();
                Some(signed(sum.bytes))
            }
            None => {
                let id = &active_pod.runtime_status.latest_container(container)?.id;
                let usage = self.context.cgroups.usage(&format!("{group}/{id}"))?;
                Some(signed(usage.working_set_bytes()))
            }
        };
        let main = active_pod.pod.spec.containers.iter();
        let all = main.chain(&active_pod.pod.spec.init_containers);
        all.filter_map(|c| {
            Some(ContainerResourceUsage {
                name: c.name.clone(),
                usage: usage(&c.name)?,
                request: c
                    .resources
                    .requests
                    .get(name)
                    .map_or(Quantity::ZERO, crate::pod::view::JsonQuantity::quantity),
            })
        })
        .collect()
    }
}
