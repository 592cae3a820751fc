//! Applies the assigned CPUs, memory and devices to the CRI configuration of containers, and
//! reports device health in the pod status.

use std::path::Path;

use kontiki_api::model;
use kontiki_json::Value;
use kontiki_model::core_v1;

use super::ResourceManager;
use crate::plugin_watcher::grpc_error_text;
use crate::resources::cpu_manager::{CpuSet, format_cpuset};
use crate::resources::device_manager::PluginState;
use crate::resources::device_manager::v1beta1::ContainerAllocateResponse;
use crate::root_dir::KubeletRootDir;
use crate::runtime::container_config::ContainerInputs;
use crate::runtime::cri::v1 as cri;

/// The CPUs that a container runs on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ContainerCpus {
    /// A cpuset list (`0-3,8`). It is empty without the static CPU manager policy.
    pub(crate) cpuset: String,
    /// Whether these are the CPUs of the shared pool, which changes as other pods come and go.
    pub(crate) is_shared: bool,
}

/// The settings that a container needs to use its assigned resources. Of two entries with the same
/// name or path, the first wins.
#[derive(Debug, Default)]
pub(crate) struct RunContainerOptions {
    responses: Vec<ContainerAllocateResponse>,
    cpuset_cpus: String,
    cpuset_mems: String,
}

/// A CDI device that a plugin has returned.
pub(crate) struct PluginCdiDevice<'a> {
    pub(crate) name: &'a str,
    /// Whether the plugin has returned device files too, for runtimes without CDI.
    pub(crate) has_device_files: bool,
}

impl RunContainerOptions {
    /// The CDI devices, also those that plugins request by annotations.
    pub(crate) fn cdi_devices(&self) -> Vec<PluginCdiDevice<'_>> {
        let mut out = Vec::new();
        for response in &self.responses {
            let annotations = response.annotations.iter();
            let annotated = annotations.filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
            let names = response.cdi_devices.iter().map(|device| &device.name);
            let names = names.chain(annotated.map(|(_, names)| names));
            out.extend(names.map(|name| PluginCdiDevice {
                name,
                has_device_files: !response.devices.is_empty(),
            }));
        }
        out
    }

    /// Adds variables, mounts and device files. Entries from the pod's spec take precedence.
    pub(crate) fn add_to_inputs(&self, inputs: &mut ContainerInputs, root_dir: &Path) {
        let root = KubeletRootDir::new(root_dir);
        let to_host_path = |path: &str| root.to_host_path(Path::new(path)).display().to_string();
        for response in &self.responses {
            for (name, value) in &response.envs {
                if !inputs.env.iter().any(|(n, _)| n == name) {
                    inputs.env.push((name.clone(), value.clone()));
                }
            }
            for mount in &response.mounts {
                let path = &mount.container_path;
                if !inputs.mounts.iter().any(|m| m.container_path == *path) {
                    inputs.mounts.push(cri::Mount {
                        container_path: path.clone(),
                        host_path: to_host_path(&mount.host_path),
                        readonly: mount.read_only,
                        ..cri::Mount::default()
                    });
                }
            }
            for device in &response.devices {
                let path = &device.container_path;
                if !inputs.devices.iter().any(|d| d.container_path == *path) {
                    inputs.devices.push(cri::Device {
                        container_path: path.clone(),
                        host_path: to_host_path(&device.host_path),
                        permissions: device.permissions.clone(),
                    });
                }
            }
        }
    }

    /// Adds annotations, CDI devices, CPUs and NUMA nodes.
    pub(crate) fn add_to_config(self, config: &mut cri::ContainerConfig) {
        for response in self.responses {
            for (key, value) in response.annotations {
                config.annotations.entry(key).or_insert(value);
            }
            for name in response.cdi_devices.into_iter().map(|d| d.name) {
                if !config.cdi_devices.iter().any(|d| d.name == name) {
                    config.cdi_devices.push(cri::CdiDevice { name });
                }
            }
        }
        if let Some(resources) = config.linux.as_mut().and_then(|l| l.resources.as_mut()) {
            resources.cpuset_cpus = self.cpuset_cpus;
            resources.cpuset_mems = self.cpuset_mems;
        }
    }
}

impl ResourceManager {
    /// Returns the CPUs of a container: its exclusive ones, or else the shared pool.
    pub(crate) fn cpus_of(&self, uid: &str, container: &str) -> ContainerCpus {
        let pods = self.pods.lock();
        let assignment = pods.get(uid).and_then(|p| p.containers.get(container));
        if let Some(assignment) = assignment.filter(|c| !c.cpus.is_empty()) {
            return ContainerCpus {
                cpuset: format_cpuset(&assignment.cpus),
                is_shared: false,
            };
        }
        let containers = pods.values().flat_map(|p| p.containers.values());
        let assigned: CpuSet = containers.flat_map(|c| &c.cpus).copied().collect();
        let shared = self
            .cpu_manager
            .as_ref()
            .map(|cpu_manager| cpu_manager.shared_pool_without(&assigned));
        ContainerCpus {
            cpuset: format_cpuset(&shared.unwrap_or_default()),
            is_shared: true,
        }
    }

    /// Calls the plugins that require `PreStartContainer`. Without such plugins a container can
    /// restart while its plugins are missing.
    ///
    /// # Errors
    /// Such a plugin is missing, fails or times out.
    pub(crate) async fn prepare_start(
        &self,
        uid: &str,
        container: &str,
    ) -> Result<RunContainerOptions, String> {
        let assignment = self.container_assignment(uid, container);
        let mut responses = Vec::new();
        for (resource, devices) in assignment.devices {
            match self.device_manager.resource(&resource).map(|r| r.plugin) {
                Some(PluginState::Connected(plugin)) if plugin.needs_pre_start() => {
                    plugin.pre_start(&devices.ids).await.map_err(|e| {
                        let e = grpc_error_text(&e);
                        format!("device plugin PreStartContainer rpc failed with err: {e}")
                    })?;
                }
                Some(PluginState::Connected(_)) => {}
                _ if devices.needs_pre_start => {
                    return Err(format!("the device plugin of {resource} is not running"));
                }
                _ => {}
            }
            let unprepared = || {
                format!("the device plugin of {resource} has not allocated the container's devices")
            };
            responses.push(devices.response.ok_or_else(unprepared)?);
        }
        // The NUMA nodes of the container's memory.
        let nodes = assignment.memory.iter().flat_map(|m| m.nodes.nodes());
        Ok(RunContainerOptions {
            responses,
            cpuset_cpus: self.cpus_of(uid, container).cpuset,
            cpuset_mems: format_cpuset(&nodes.collect()),
        })
    }

    /// Adds the health of each container's devices to the status of a pod.
    pub(crate) fn add_device_health(&self, uid: &str, status: &mut Value) {
        for mut container in core_v1::PodStatus::of_mut(status)
            .container_statuses()
            .items()
        {
            let name = container.read().name().get();
            for (name, devices) in self.container_assignment(uid, name).devices {
                let resource = self.device_manager.resource(&name);
                let health = |id: &String| {
                    let health = resource.as_ref().map(|r| r.health(id));
                    let health = health.unwrap_or(core_v1::ResourceHealthStatus::Unknown);
                    model!(core_v1::ResourceHealth, {"resourceID": id, "health": health})
                };
                let resources: Vec<Value> = devices.ids.iter().map(health).collect();
                let entry = model!(core_v1::ResourceStatus, {"name": name, "resources": resources});
                container.allocated_resources_status().push_json(entry);
            }
        }
    }
}
