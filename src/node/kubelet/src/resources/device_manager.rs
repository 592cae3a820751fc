//! The device manager: the devices that plugins offer as extended resources, as in
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/>.
//!
//! A plugin registers ([`registration`]), lists its devices for as long as it runs, and prepares
//! them for containers ([`plugin`]). [`crate::resources::resource_manager`] decides which container
//! gets which.
//!
//! Invariant: no lock is held during a call to a plugin.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::core_v1::ResourceHealthStatus;
use kontiki_base::{CancellationToken, Tasks};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::resources::topology_manager::NumaMask;

mod plugin;
// Selects the devices of a resource for the containers of a pod.
mod pool;
mod registration;

pub(crate) use registration::is_extended_resource;

pub(crate) use plugin::DevicePlugin;
pub(crate) use pool::{DeviceIds, DevicePool};

crate::generated::generated_module! {
    /// The generated messages and services of device plugins.
    pub(crate) mod v1beta1 = "v1beta1";
}

/// The directory of the sockets below the kubelet's root directory.
pub(crate) const DEVICE_PLUGINS_DIR_NAME: &str = "device-plugins";
/// How long the devices of a stopped plugin stay in the node's capacity, and how long pods wait for
/// the plugin.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(300);
/// The maximum number of resources. Registrations for further resources are refused.
const PLUGIN_RESOURCES_MAX: usize = 256;

/// A device, as last reported by its plugin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PluginDevice {
    pub(crate) is_healthy: bool,
    /// The NUMA nodes of the device; empty if the plugin reports none.
    pub(crate) numa_nodes: NumaMask,
}

/// The devices of a resource, by id.
pub(crate) type Devices = Arc<BTreeMap<String, PluginDevice>>;

/// The amounts of a resource in the node's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeviceCount {
    pub(crate) capacity: usize,
    pub(crate) allocatable: usize,
}

/// The state of the plugin of a resource.
#[derive(Clone)]
pub(crate) enum PluginState {
    /// The plugin runs and has listed its devices.
    Connected(DevicePlugin),
    /// The plugin has stopped, or has not registered since the kubelet started. `awaited_until` is
    /// the end of [`STOP_GRACE_PERIOD`].
    Missing { awaited_until: Instant },
}

impl PluginState {
    fn missing_since_now() -> PluginState {
        let awaited_until = Instant::now() + STOP_GRACE_PERIOD;
        PluginState::Missing { awaited_until }
    }
}

/// An extended resource of a plugin.
#[derive(Clone)]
pub(crate) struct DeviceResource {
    pub(crate) plugin: PluginState,
    pub(crate) devices: Devices,
    /// Cancelled when the current registration ends or is replaced.
    registration: CancellationToken,
    /// The socket in `plugins_registry` through which the plugin registered, if any.
    registration_socket: Option<PathBuf>,
}

impl DeviceResource {
    fn unregistered() -> DeviceResource {
        DeviceResource {
            plugin: PluginState::missing_since_now(),
            devices: Devices::default(),
            registration: CancellationToken::new(),
            registration_socket: None,
        }
    }

    fn is_missing_beyond_grace_period(&self) -> bool {
        matches!(self.plugin, PluginState::Missing { awaited_until } if awaited_until <= Instant::now())
    }

    /// The healthy devices, which can be allocated.
    pub(crate) fn healthy(&self) -> impl Iterator<Item = (&String, &PluginDevice)> {
        let is_connected = matches!(self.plugin, PluginState::Connected(_));
        let all = self.devices.iter();
        all.filter(move |(_, d)| is_connected && d.is_healthy)
    }

    /// The health of a device, as reported in the pod status.
    pub(crate) fn health(&self, id: &str) -> ResourceHealthStatus {
        match (&self.plugin, self.devices.get(id)) {
            (PluginState::Connected(_), Some(d)) if d.is_healthy => ResourceHealthStatus::Healthy,
            (PluginState::Connected(_), Some(_)) => ResourceHealthStatus::Unhealthy,
            _ => ResourceHealthStatus::Unknown,
        }
    }
}

/// The resources of all device plugins.
pub(crate) struct DeviceManager {
    dir: PathBuf,
    resources: Mutex<BTreeMap<String, DeviceResource>>,
    changes: watch::Sender<()>,
    tasks: Tasks,
}

impl DeviceManager {
    /// Creates a manager. `previous_resources` are the resources from before the kubelet's restart,
    /// whose plugins are expected to register again.
    pub(crate) fn new(
        root_dir: &Path,
        previous_resources: BTreeSet<String>,
        tasks: &Tasks,
    ) -> DeviceManager {
        let resources = previous_resources
            .into_iter()
            .map(|r| (r, DeviceResource::unregistered()));
        DeviceManager {
            dir: root_dir.join(DEVICE_PLUGINS_DIR_NAME),
            resources: Mutex::new(resources.collect()),
            changes: watch::Sender::default(),
            tasks: tasks.clone(),
        }
    }

    /// Signals changes of plugins and their devices.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns the resource of this name, if a plugin provides it.
    pub(crate) fn resource(&self, name: &str) -> Option<DeviceResource> {
        self.resources.lock().get(name).cloned()
    }

    /// The resources whose plugins are connected or still within the grace period.
    pub(crate) fn resources(&self) -> BTreeMap<String, DeviceResource> {
        let mut all = self.resources.lock().clone();
        all.retain(|_, r| !r.is_missing_beyond_grace_period());
        all
    }

    /// Returns the device counts for the node's status. A resource whose plugin has not come back
    /// is reported as zero rather than removed, so that other components can distinguish it from a
    /// resource that no plugin ever provided.
    pub(crate) fn counts(&self) -> BTreeMap<String, DeviceCount> {
        let count = |r: &DeviceResource| DeviceCount {
            capacity: if r.is_missing_beyond_grace_period() {
                0
            } else {
                r.devices.len()
            },
            allocatable: r.healthy().count(),
        };
        let all = self.resources.lock();
        all.iter().map(|(n, r)| (n.clone(), count(r))).collect()
    }

    /// Updates a resource, unless the registration has been replaced.
    fn update(
        &self,
        name: &str,
        registration: &CancellationToken,
        change: impl FnOnce(&mut DeviceResource),
    ) {
        let mut resources = self.resources.lock();
        if let Some(resource) = resources
            .get_mut(name)
            .filter(|_| !registration.is_cancelled())
        {
            change(resource);
            self.changes.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests;
