//! The assignments of exclusive resources to pods, and the checkpoint file in which they survive a
//! restart of the kubelet.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self};
use std::io;
use std::path::{Path, PathBuf};

use kontiki_base::files;
use serde::{Deserialize, Serialize};

use crate::resources::cpu_manager::CpuSet;
use crate::resources::device_manager::DeviceIds;
use crate::resources::device_manager::v1beta1::ContainerAllocateResponse;
use crate::resources::memory_manager::MemoryBlock;
use crate::resources::topology_manager::NumaMask;

/// The file below the kubelet's root directory.
pub(super) const FILE: &str = "assignments.json";
/// The format version of the file.
const VERSION: u32 = 1;

/// The devices of one resource that a container has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeviceAssignment {
    pub(crate) ids: DeviceIds,
    /// The plugin's `Allocate` response. Set once the devices are prepared in the current boot.
    pub(super) response: Option<ContainerAllocateResponse>,
    /// Whether the plugin has to be called before each start of the container.
    pub(super) needs_pre_start: bool,
}

/// The exclusive resources of a container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ContainerAssignment {
    /// The exclusive CPUs; empty if the container uses the shared pool.
    pub(crate) cpus: CpuSet,
    pub(crate) memory: Option<MemoryBlock>,
    /// The devices, by resource name.
    pub(crate) devices: BTreeMap<String, DeviceAssignment>,
}

/// The exclusive resources of a pod's containers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PodAssignment {
    /// The assignments, by container name.
    pub(super) containers: BTreeMap<String, ContainerAssignment>,
    /// The container names in start order.
    pub(super) order: Vec<String>,
}

impl PodAssignment {
    /// Returns the first devices that their plugin has not prepared yet, as container name,
    /// resource name and device IDs.
    pub(super) fn first_unprepared_devices(&self) -> Option<(String, String, DeviceIds)> {
        self.order.iter().find_map(|name| {
            let mut devices = self.containers.get(name)?.devices.iter();
            let (resource, d) = devices.find(|(_, d)| d.response.is_none())?;
            Some((name.clone(), resource.clone(), d.ids.clone()))
        })
    }
}

/// The content of the file.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ResourceManagerCheckpoint {
    version: u32,
    boot_id: String,
    /// The resource names of device plugins. After a restart, pods that request them wait for their
    /// plugins.
    pub(super) resources: BTreeSet<String>,
    /// The assignments, by pod UID.
    pub(super) pods: BTreeMap<String, PodAssignment>,
}

impl ResourceManagerCheckpoint {
    pub(super) fn new(
        boot_id: String,
        resources: BTreeSet<String>,
        pods: BTreeMap<String, PodAssignment>,
    ) -> ResourceManagerCheckpoint {
        ResourceManagerCheckpoint {
            version: VERSION,
            boot_id,
            resources,
            pods,
        }
    }

    /// Fails if the file was written by a newer version.
    pub(super) fn check_version(root_dir: &Path) -> Result<(), super::AssignmentsError> {
        let path = root_dir.join(FILE);
        let text = fs::read(&path).unwrap_or_default();
        let content: kontiki_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        match content["version"].as_u64() {
            Some(version) if version > u64::from(VERSION) => {
                Err(super::AssignmentsError::NewerCheckpoint { path, version })
            }
            _ => Ok(()),
        }
    }

    /// Drops the CPUs and memory that containers can no longer have. After a reboot, devices have
    /// to be prepared again.
    pub(super) fn drop_stale_assignments(
        &mut self,
        boot_id: &str,
        cpus: &CpuSet,
        memory_nodes: NumaMask,
    ) {
        let is_same_boot = self.boot_id == boot_id;
        for pod in self.pods.values_mut() {
            for c in pod.containers.values_mut() {
                c.cpus.retain(|cpu| cpus.contains(cpu));
                c.memory = c.memory.filter(|m| memory_nodes.contains(m.nodes));
                for devices in c.devices.values_mut() {
                    devices.response.take_if(|_| !is_same_boot);
                }
                self.resources.extend(c.devices.keys().cloned());
            }
        }
    }
}

/// The checkpoint file, with the content that was last written to it.
pub(super) struct CheckpointFile {
    path: PathBuf,
    written: Option<ResourceManagerCheckpoint>,
}

impl CheckpointFile {
    /// Reads the file. A corrupt file is treated as empty.
    pub(super) fn open(root_dir: &Path) -> (CheckpointFile, ResourceManagerCheckpoint) {
        let path = root_dir.join(FILE);
        let read = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        let checkpoint = read.unwrap_or_else(|error: io::Error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "cannot read the checkpoint; the CPU, memory and device assignments of containers are lost");
            }
            ResourceManagerCheckpoint::default()
        });
        let written = None;
        (CheckpointFile { path, written }, checkpoint)
    }

    /// Replaces the file durably, unless its content is unchanged. This call blocks.
    pub(super) fn write(&mut self, checkpoint: ResourceManagerCheckpoint) -> Result<(), String> {
        if self.written.as_ref() == Some(&checkpoint) {
            return Ok(());
        }
        let write = || files::replace(&self.path, serde_json::to_vec(&checkpoint)?, 0o600);
        write().map_err(|e| format!("failed to write checkpoint file {:?}: {e}", self.path))?;
        self.written = Some(checkpoint);
        Ok(())
    }
}
