//! Assigns exclusive resources to containers: CPUs ([`crate::resources::cpu_manager`]), memory of
//! NUMA nodes ([`crate::resources::memory_manager`]) and devices of plugins
//! ([`crate::resources::device_manager`]), aligned by [`crate::resources::topology_manager`].
//!
//! Entry points: [`ResourceManager::assign`] before the sandbox of a pod,
//! [`ResourceManager::prepare_start`] before each container, and [`ResourceManager::release`] when
//! the containers have exited.
//!
//! Invariants: a pod gets all of its resources or none. Its assignment is on disk before a
//! container uses it ([`checkpoint`]), and never changes. A plugin that is missing or slow to
//! prepare devices delays only the pods that request them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_api::Quantity;
use kontiki_base::Tasks;
use kontiki_config::{CpuManagerPolicy, MemoryManagerPolicy, Size, TopologyScope};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::KubeletConfig;
use crate::node::machine_info::MachineInfo;
use crate::pod::state::StatusReason;
use crate::pod::view::{Container, Pod, Qos};
use crate::resources::cpu_manager::{CpuManager, CpuSet, CpuTopology, exclusive_cpus};
use crate::resources::device_manager::DeviceManager;
use crate::resources::memory_manager::{self, NodeMemory, numa_bound_bytes};
use crate::resources::topology_manager::{NUMA_NODES_MAX, NumaMask};
use kontiki_config::TopologyPolicy;

mod assign;
mod checkpoint;
// Applies the assignments to the CRI configuration of containers, and reports the health of their
// devices.
mod containers;

pub(crate) use assign::AssignError;
pub(crate) use checkpoint::ContainerAssignment;
use checkpoint::{CheckpointFile, PodAssignment, ResourceManagerCheckpoint};
pub(crate) use containers::{ContainerCpus, RunContainerOptions};

/// The assignments of the node.
pub(crate) struct ResourceManager {
    topology_policy: TopologyPolicy,
    topology_scope: TopologyScope,
    numa_nodes: NumaMask,
    /// Set with the static CPU policy.
    pub(crate) cpu_manager: Option<CpuManager>,
    /// The memory that containers can be bound to. Set with the static memory policy.
    pub(crate) bindable_memory: Option<NodeMemory>,
    pub(crate) device_manager: Arc<DeviceManager>,
    boot_id: String,
    /// The assignments, by pod UID.
    pods: Mutex<BTreeMap<String, PodAssignment>>,
    /// Held while resources are selected for a pod, so that two pods do not get the same resources.
    selection_lock: tokio::sync::Mutex<()>,
    file: Arc<tokio::sync::Mutex<CheckpointFile>>,
    assignments_changed: watch::Sender<()>,
}

/// The limit of an extended resource, unless the scheduler has satisfied it with a resource claim.
fn device_request(pod: &Pod, container: &Container, resource: &str) -> i64 {
    let claim = pod.status.extended_resource_claim_status.iter();
    let mut claimed = claim.flat_map(|claim| &claim.request_mappings);
    if claimed.any(|m| m.container_name == container.name && m.resource_name == resource) {
        return 0;
    }
    container
        .resources
        .limit(resource)
        .map_or(0, Quantity::to_int_rounded_up)
}

fn node_memory(config: &KubeletConfig, machine: &MachineInfo) -> NodeMemory {
    let dir = config.system_devices_dir.join("node");
    memory_manager::detect(&dir, machine.memory_bytes)
}

/// Why the node cannot assign CPUs, memory and devices to containers.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum AssignmentsError {
    #[error(
        "the topology and memory managers support at most {NUMA_NODES_MAX} NUMA nodes, with numbers below 64; the machine has {nodes:?}"
    )]
    TooManyNumaNodes { nodes: Vec<u32> },
    #[error("memory is reserved on NUMA node {node}, but the machine has only {nodes:?}")]
    NoSuchNumaNode { node: u32, nodes: Vec<u32> },
    #[error("{reserved} bytes are reserved on NUMA node {node}, which has {bytes}")]
    ReservationTooLarge {
        node: u32,
        reserved: i64,
        bytes: i64,
    },
    #[error("{} has format version {version}: it was written by a newer version of Kontiki", path.display())]
    NewerCheckpoint { path: PathBuf, version: u64 },
}

/// Validates the configuration against the machine, and checks the version of the checkpoint.
pub(crate) fn check(config: &KubeletConfig, machine: &MachineInfo) -> Result<(), AssignmentsError> {
    let (settings, memory) = (&config.settings, node_memory(config, machine));
    let is_aligning = settings.topology_manager_policy != TopologyPolicy::None
        || settings.memory_manager_policy == MemoryManagerPolicy::Static;
    let representable = NumaMask::of(memory.keys().copied()).nodes().count();
    let nodes = Vec::from_iter(memory.keys().copied());
    if is_aligning && (memory.len() > NUMA_NODES_MAX || representable < memory.len()) {
        return Err(AssignmentsError::TooManyNumaNodes { nodes });
    }
    for (&node, &Size(reserved)) in &settings.reserved_memory {
        let Some(&bytes) = memory.get(&node) else {
            return Err(AssignmentsError::NoSuchNumaNode { node, nodes });
        };
        if reserved > bytes {
            return Err(AssignmentsError::ReservationTooLarge {
                node,
                reserved,
                bytes,
            });
        }
    }
    ResourceManagerCheckpoint::check_version(&config.root_dir)
}

impl ResourceManager {
    /// Loads the checkpointed assignments, keeping those that still fit the policies and the
    /// machine.
    pub(crate) fn open(
        config: &KubeletConfig,
        machine: &MachineInfo,
        tasks: &Tasks,
    ) -> ResourceManager {
        let settings = &config.settings;
        let mut memory = node_memory(config, machine);
        let numa_nodes = NumaMask::of(memory.keys().copied());
        for (node, bytes) in &mut memory {
            *bytes -= settings.reserved_memory.get(node).map_or(0, |size| size.0);
        }
        let cpus = (settings.cpu_manager_policy == CpuManagerPolicy::Static).then(|| {
            let detected = CpuTopology::detect(&config.system_devices_dir.join("cpu"));
            CpuManager::new(detected, config.settings.reserved().cpu_millis)
        });
        let memory =
            (settings.memory_manager_policy == MemoryManagerPolicy::Static).then_some(memory);
        let (file, mut saved) = CheckpointFile::open(&config.root_dir);
        let online_cpus = cpus.as_ref().map(|c| c.shared_pool_without(&CpuSet::new()));
        let bindable = memory.as_ref().map_or_default(|_| numa_nodes);
        saved.drop_stale_assignments(&machine.boot_id, &online_cpus.unwrap_or_default(), bindable);
        // `saved.resources` has the resource names of the device plugins from before the restart.
        let devices = DeviceManager::new(&config.root_dir, saved.resources, tasks);
        ResourceManager {
            topology_policy: settings.topology_manager_policy,
            topology_scope: settings.topology_manager_scope,
            numa_nodes,
            cpu_manager: cpus,
            bindable_memory: memory,
            device_manager: Arc::new(devices),
            boot_id: machine.boot_id.clone(),
            pods: Mutex::new(saved.pods),
            selection_lock: tokio::sync::Mutex::default(),
            file: Arc::new(tokio::sync::Mutex::new(file)),
            assignments_changed: watch::Sender::default(),
        }
    }

    /// Signals assignments and releases.
    pub(crate) fn subscribe_to_assignments(&self) -> watch::Receiver<()> {
        self.assignments_changed.subscribe()
    }

    /// Returns the number of exclusive CPUs for a container.
    fn cpu_request(&self, pod: &Pod, container: &Container) -> i64 {
        self.cpu_manager
            .as_ref()
            .map_or(0, |_| exclusive_cpus(pod, container))
    }

    /// The bytes of a container that are bound to NUMA nodes.
    fn memory_request(&self, pod: &Pod, container: &Container) -> i64 {
        self.bindable_memory
            .as_ref()
            .map_or(0, |_| numa_bound_bytes(pod, container))
    }

    /// Returns the device plugin resources for which a container sets a limit.
    fn device_resources<'a>(
        &'a self,
        pod: &'a Pod,
        container: &'a Container,
    ) -> impl Iterator<Item = &'a String> {
        let names = container.resources.limits.keys();
        names.filter(|r| {
            self.device_manager.resource(r).is_some() && device_request(pod, container, r) > 0
        })
    }

    /// Whether a container requests devices of a plugin.
    pub(crate) fn needs_devices(&self, pod: &Pod, container: &Container) -> bool {
        self.device_resources(pod, container).next().is_some()
    }

    /// Whether a pod has an assignment.
    pub(crate) fn has_assignment(&self, uid: &str) -> bool {
        self.pods.lock().contains_key(uid)
    }

    /// Whether [`ResourceManager::assign`] has something to do for a pod.
    pub(crate) fn needs_assignment(&self, pod: &Pod) -> bool {
        if let Some(assignment) = self.pods.lock().get(&pod.metadata.uid) {
            return assignment.first_unprepared_devices().is_some();
        }
        pod.all_containers().any(|c| {
            self.cpu_request(pod, c) > 0
                || self.memory_request(pod, c) > 0
                || self.needs_devices(pod, c)
        })
    }

    /// The uids of the pods that have an assignment.
    pub(crate) fn pod_uids(&self) -> Vec<String> {
        self.pods.lock().keys().cloned().collect()
    }

    /// Returns the exclusive resources of a container.
    pub(crate) fn container_assignment(&self, uid: &str, name: &str) -> ContainerAssignment {
        let pods = self.pods.lock();
        let found = pods.get(uid).and_then(|p| p.containers.get(name));
        found.cloned().unwrap_or_default()
    }

    /// Releases the resources of a pod whose containers have exited.
    pub(crate) fn release(&self, uid: &str) {
        if self.pods.lock().remove(uid).is_some() {
            self.assignments_changed.send_replace(());
        }
    }

    /// Writes the assignments and the names of the plugins' resources to disk, if they have
    /// changed.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) async fn save(&self) -> Result<(), String> {
        // The lock is taken before the snapshot, and held until the write has ended even if this
        // call is cancelled.
        let mut file = self.file.clone().lock_owned().await;
        let resources = self.device_manager.resources().into_keys().collect();
        let pods = self.pods.lock().clone();
        let checkpoint = ResourceManagerCheckpoint::new(self.boot_id.clone(), resources, pods);
        let written = tokio::task::spawn_blocking(move || file.write(checkpoint)).await;
        written.map_err(|e| e.to_string())?
    }

    /// Returns the reason if a static policy forbids resizing a running pod from its `current`
    /// resources.
    pub(crate) fn resize_rejection(&self, current: &Pod, pod: &Pod) -> Option<StatusReason> {
        let changes = |resource: &str| {
            let mut pairs = pod.all_containers().zip(current.all_containers());
            pairs.any(|(new, old)| new.resources.differs(&old.resources, resource))
        };
        let policy = match Qos::of(pod) {
            Qos::Guaranteed if self.cpu_manager.is_some() && changes("cpu") => {
                "CPU Manager policy \"static\""
            }
            Qos::Guaranteed if self.bindable_memory.is_some() && changes("memory") => {
                "Memory Manager policy \"Static\""
            }
            _ => return None,
        };
        let message = format!("Resize is infeasible for Guaranteed Pods alongside {policy}");
        Some(StatusReason::new("Infeasible", message))
    }
}

#[cfg(test)]
mod tests;
