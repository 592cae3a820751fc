//! Selects the exclusive CPUs, memory and devices of a new pod, and calls device plugins to prepare
//! the devices.

use std::collections::BTreeMap;

use tokio::time::Instant;
use tonic::{Code, Status};

use super::checkpoint::{ContainerAssignment, DeviceAssignment, PodAssignment};
use super::{ResourceManager, device_request};
use crate::plugin_watcher::grpc_error_text;
use crate::pod::state::StatusReason;
use crate::pod::view::resources::peak_sum_over_containers;
use crate::pod::view::{Container, ContainerLifetime, Pod};
use crate::resources::cpu_manager::{CpuPool, CpuSet};
use crate::resources::device_manager::{DeviceIds, DevicePlugin, DevicePool, Devices, PluginState};
use crate::resources::memory_manager::MemoryPool;
use crate::resources::topology_manager::{Hint, merge};
use kontiki_config::{TopologyPolicy, TopologyScope};

/// The reason why a pod's resources were not assigned. Reasons and messages are upstream's.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AssignError {
    /// The plugin of a resource is expected to register.
    AwaitsPlugin { resource: String, until: Instant },
    /// The connection to a plugin has failed during a call. The plugin can be restarting.
    Disconnected(StatusReason),
    /// Too few resources are free, or they are not on suitable NUMA nodes.
    Shortage(StatusReason),
    /// A plugin has failed or has not registered again in time, or the assignment cannot be saved.
    Failed(StatusReason),
}

fn unexpected_admission_error(cause: &str) -> StatusReason {
    let message = format!("Allocate failed due to {cause}, which is unexpected");
    StatusReason::new("UnexpectedAdmissionError", message)
}

impl AssignError {
    fn from_plugin_call(prefix: &str, status: &Status) -> AssignError {
        let why = unexpected_admission_error(&format!("{prefix}{}", grpc_error_text(status)));
        // Only errors of the transport have a source.
        if status.code() == Code::Unavailable || std::error::Error::source(status).is_some() {
            AssignError::Disconnected(why)
        } else {
            AssignError::Failed(why)
        }
    }
}

/// A request as a number of CPUs or devices, unless it is zero.
fn count(request: i64) -> Option<usize> {
    usize::try_from(request).ok().filter(|n| *n > 0)
}

/// The resources that are available to the containers of one pod.
struct Pools<'a> {
    cpus: Option<CpuPool<'a>>,
    memory: Option<MemoryPool<'a>>,
    /// The plugin and the device pool, by resource name.
    devices: BTreeMap<String, (DevicePlugin, DevicePool)>,
}

impl ResourceManager {
    /// Assigns exclusive resources to the containers of a pod. The call can be cancelled and
    /// repeated; assigned resources stay assigned until [`ResourceManager::release`].
    ///
    /// # Errors
    /// See [`AssignError`].
    pub(crate) async fn assign(&self, pod: &Pod) -> Result<(), AssignError> {
        let uid = &pod.metadata.uid;
        if !self.has_assignment(uid) {
            let _selection_guard = self.selection_lock.lock().await;
            // Checked again: a concurrent call for another container of the pod may have assigned
            // the resources during the wait for the lock.
            if !self.has_assignment(uid) {
                let assignment = self.select_for_pod(pod).await?;
                self.pods.lock().insert(uid.clone(), assignment);
                self.assignments_changed.send_replace(());
            }
        }
        let unprepared = || self.pods.lock().get(uid)?.first_unprepared_devices();
        while let Some((container, resource, ids)) = unprepared() {
            let prepared = self.prepare_devices(pod, &resource, ids).await?;
            let mut pods = self.pods.lock();
            let pod_assignment = pods.get_mut(uid);
            if let Some(c) = pod_assignment.and_then(|p| p.containers.get_mut(&container)) {
                c.devices.insert(resource, prepared);
            }
        }
        let saved = self.save().await;
        saved.map_err(|e| AssignError::Failed(unexpected_admission_error(&e)))
    }

    /// The plugin of a resource that a pod requests, with its devices.
    fn plugin(&self, pod: &Pod, resource: &str) -> Result<(DevicePlugin, Devices), AssignError> {
        let found = self.device_manager.resource(resource);
        match found.map(|r| (r.plugin, r.devices)) {
            Some((PluginState::Connected(plugin), devices)) => Ok((plugin, devices)),
            Some((PluginState::Missing { awaited_until }, _)) if awaited_until > Instant::now() => {
                Err(AssignError::AwaitsPlugin {
                    resource: resource.to_owned(),
                    until: awaited_until,
                })
            }
            _ => {
                let requested =
                    peak_sum_over_containers(pod, |c| Some(device_request(pod, c, resource)));
                Err(AssignError::Failed(StatusReason {
                    reason: format!("OutOf{resource}"),
                    message: format!(
                        "Node didn't have enough resource: {resource}, requested: {requested}, used: 0, capacity: 0"
                    ),
                }))
            }
        }
    }

    fn pools(&self, pod: &Pod) -> Result<Pools<'_>, AssignError> {
        let mut plugins = BTreeMap::new();
        for resource in pod
            .all_containers()
            .flat_map(|c| self.device_resources(pod, c))
        {
            plugins.insert(resource.clone(), self.plugin(pod, resource)?);
        }
        let pods = self.pods.lock();
        let assigned = || pods.values().flat_map(|p| p.containers.values());
        let cpus: CpuSet = assigned().flat_map(|c| &c.cpus).copied().collect();
        let blocks = assigned().filter_map(|c| c.memory);
        let devices = plugins.into_iter().map(|(resource, (plugin, devices))| {
            let resource_devices = assigned().filter_map(|c| c.devices.get(&resource));
            let ids: DeviceIds = resource_devices.flat_map(|d| &d.ids).cloned().collect();
            (resource, (plugin, DevicePool::new(devices, &ids)))
        });
        Ok(Pools {
            cpus: self
                .cpu_manager
                .as_ref()
                .map(|machine| machine.pool_for_new_pod(&cpus)),
            // The memory of the NUMA nodes that containers can be bound to; set only with the
            // static memory policy.
            memory: self
                .bindable_memory
                .as_ref()
                .map(|machine| MemoryPool::new(machine, blocks)),
            devices: devices.collect(),
        })
    }

    /// Selects the NUMA nodes for a container, or for the whole pod if no container is given.
    fn select_numa_hint(
        &self,
        pools: &Pools<'_>,
        pod: &Pod,
        container: Option<&Container>,
    ) -> Result<Hint, AssignError> {
        let (policy, numa_nodes) = (self.topology_policy, self.numa_nodes);
        if policy == TopologyPolicy::None {
            return Ok(Hint::default());
        }
        let request = |request_of: &dyn Fn(&Container) -> i64| match container {
            Some(c) => request_of(c),
            None => peak_sum_over_containers(pod, |c| Some(request_of(c))),
        };
        let mut hints = Vec::new();
        let cpus = count(request(&|c| self.cpu_request(pod, c)));
        if let (Some(pool), Some(cpus)) = (&pools.cpus, cpus) {
            hints.push(pool.hints(numa_nodes, cpus));
        }
        let bytes = request(&|c| self.memory_request(pod, c));
        if let Some(pool) = pools.memory.as_ref().filter(|_| bytes > 0) {
            // If no set of NUMA nodes has enough memory, there are no hints; `MemoryPool::assign`
            // then reports the shortage with a more specific message.
            hints.extend(Some(pool.hints(bytes)).filter(|h| !h.is_empty()));
        }
        for (resource, (_, pool)) in &pools.devices {
            let devices = count(request(&|c| device_request(pod, c, resource)));
            hints.extend(devices.and_then(|n| pool.hints(numa_nodes, n)));
        }
        merge(policy, numa_nodes, hints).ok_or_else(|| {
            let message = "Resources cannot be allocated with Topology locality";
            AssignError::Shortage(StatusReason::new("TopologyAffinityError", message))
        })
    }

    async fn select_for_pod(&self, pod: &Pod) -> Result<PodAssignment, AssignError> {
        let mut pools = self.pools(pod)?;
        let pod_hint = match self.topology_scope {
            TopologyScope::Pod => Some(self.select_numa_hint(&pools, pod, None)?),
            TopologyScope::Container => None,
        };
        let mut out = PodAssignment::default();
        for (index, c) in pod.all_containers().enumerate() {
            let lifetime = if index < pod.spec.init_containers.len() {
                ContainerLifetime::of_init_container(c)
            } else {
                ContainerLifetime::LongRunning
            };
            let hint = pod_hint.map_or_else(|| self.select_numa_hint(&pools, pod, Some(c)), Ok)?;
            let chosen = self
                .select_for_container(&mut pools, pod, c, hint, lifetime)
                .await?;
            out.containers.insert(c.name.clone(), chosen);
            // `order` has the container names in start order.
            out.order.push(c.name.clone());
        }
        Ok(out)
    }

    async fn select_for_container(
        &self,
        pools: &mut Pools<'_>,
        pod: &Pod,
        container: &Container,
        hint: Hint,
        lifetime: ContainerLifetime,
    ) -> Result<ContainerAssignment, AssignError> {
        let shortage = |cause: String| AssignError::Shortage(unexpected_admission_error(&cause));
        let mut out = ContainerAssignment::default();
        for (resource, (plugin, pool)) in &mut pools.devices {
            let Some(count) = count(device_request(pod, container, resource)) else {
                continue;
            };
            let choice = pool.choose(resource, count, hint).map_err(shortage)?;
            let mut preferred = Vec::new();
            if let Some(available) = choice.available_if_choice_remains() {
                let response =
                    plugin
                        .clone()
                        .preferred_allocation(&available, &choice.must_include, count);
                let prefix = "device plugin GetPreferredAllocation rpc failed with err: ";
                preferred = response
                    .await
                    .map_err(|e| AssignError::from_plugin_call(prefix, &e))?;
            }
            let devices = DeviceAssignment {
                ids: pool.assign(choice, &preferred, lifetime),
                response: None,
                needs_pre_start: false,
            };
            out.devices.insert(resource.clone(), devices);
        }
        if let (Some(pool), Some(cpus)) = (&mut pools.cpus, count(self.cpu_request(pod, container)))
        {
            out.cpus = pool.assign(cpus, hint, lifetime).map_err(shortage)?;
        }
        let bytes = self.memory_request(pod, container);
        if let Some(pool) = pools.memory.as_mut().filter(|_| bytes > 0) {
            out.memory = Some(pool.assign(bytes, hint, lifetime).map_err(shortage)?);
        }
        Ok(out)
    }

    /// Lets the plugin of a resource prepare devices for a container.
    async fn prepare_devices(
        &self,
        pod: &Pod,
        resource: &str,
        ids: DeviceIds,
    ) -> Result<DeviceAssignment, AssignError> {
        let failed = |cause: &str| Err(AssignError::Failed(unexpected_admission_error(cause)));
        let (plugin, devices) = self.plugin(pod, resource)?;
        let is_healthy = |id: &String| devices.get(id).is_some_and(|d| d.is_healthy);
        if !ids.iter().all(is_healthy) {
            return failed(&format!(
                "previously allocated devices are no longer healthy; cannot allocate unhealthy devices {resource}"
            ));
        }
        let needs_pre_start = plugin.needs_pre_start();
        match plugin.allocate(&ids).await {
            Err(e) => Err(AssignError::from_plugin_call("", &e)),
            Ok(None) => failed("no containers return in allocation response"),
            Ok(response) => Ok(DeviceAssignment {
                ids,
                response,
                needs_pre_start,
            }),
        }
    }
}
