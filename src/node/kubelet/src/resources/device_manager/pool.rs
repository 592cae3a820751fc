//! [`DevicePool`]: selects the devices of a resource for the containers of a pod. No I/O.

use std::collections::BTreeSet;

use super::Devices;
use crate::pod::view::ContainerLifetime;
use crate::resources::topology_manager::{Hint, NumaMask, ResourceNumaAffinity};

/// Devices of one resource.
pub(crate) type DeviceIds = BTreeSet<String>;

/// The devices that are available to the containers of one pod, which are assigned in container
/// order.
pub(crate) struct DevicePool {
    devices: Devices,
    free: DeviceIds,
    /// The devices of init containers, which exit before the next container starts.
    reusable: DeviceIds,
}

/// The devices for a container, before its plugin has stated a preference.
#[derive(Debug)]
pub(crate) struct DeviceChoice {
    count: usize,
    /// The devices that the container gets regardless of the plugin's preference.
    pub(crate) must_include: DeviceIds,
    /// The candidates for the remaining devices, best first.
    candidates: Vec<String>,
}

impl DeviceChoice {
    /// The devices from which the plugin can choose, including `must_include`; `None` if no choice
    /// is left.
    pub(crate) fn available_if_choice_remains(&self) -> Option<DeviceIds> {
        let all = self.must_include.iter().chain(&self.candidates);
        (self.must_include.len() < self.count).then(|| all.cloned().collect())
    }
}

impl DevicePool {
    /// Creates the pool for a new pod, excluding the already `assigned` devices.
    pub(crate) fn new(devices: Devices, assigned: &DeviceIds) -> DevicePool {
        let free = devices
            .iter()
            .filter(|(id, d)| d.is_healthy && !assigned.contains(*id));
        DevicePool {
            free: free.map(|(id, _)| id.clone()).collect(),
            reusable: DeviceIds::new(),
            devices,
        }
    }

    fn numa_nodes(&self, id: &str) -> NumaMask {
        self.devices.get(id).map_or_default(|d| d.numa_nodes)
    }

    /// Returns topology hints for the sets of NUMA nodes that have `count` devices; `None` if the
    /// plugin reports no NUMA nodes.
    pub(crate) fn hints(&self, all_numa_nodes: NumaMask, count: usize) -> Option<Vec<Hint>> {
        let nodes_of = |ids: &DeviceIds| ids.iter().map(|id| self.numa_nodes(id)).collect();
        let units = ResourceNumaAffinity {
            all: self.devices.values().map(|d| d.numa_nodes).collect(),
            free: nodes_of(&self.free),
            reusable: nodes_of(&self.reusable),
        };
        let has_topology = units.all.iter().any(|nodes| !nodes.is_empty());
        has_topology.then(|| units.hints(all_numa_nodes, count))
    }

    /// Narrows down the devices for a container: first the devices of init containers, then devices
    /// on the hint's NUMA nodes, then the rest.
    ///
    /// # Errors
    /// Too few devices are available; the messages are upstream's.
    pub(crate) fn choose(
        &self,
        resource: &str,
        count: usize,
        hint: Hint,
    ) -> Result<DeviceChoice, String> {
        if !self.devices.values().any(|d| d.is_healthy) {
            return Err(format!(
                "no healthy devices present; cannot allocate unhealthy devices {resource}"
            ));
        }
        let mut fixed: DeviceIds = self.reusable.iter().take(count).cloned().collect();
        let (needed, available) = (count - fixed.len(), self.free.len());
        if available < needed {
            return Err(format!(
                "requested number of devices unavailable for {resource}. Requested: {needed}, Available: {available}"
            ));
        }
        let hinted_nodes = hint.nodes.unwrap_or_default();
        let free = self.free.iter().cloned();
        let (aligned, mut others): (Vec<String>, Vec<String>) =
            free.partition(|id| self.numa_nodes(id).overlaps(hinted_nodes));
        let candidates = if needed < aligned.len() {
            aligned
        } else {
            fixed.extend(aligned);
            others.sort_by_key(|id| self.numa_nodes(id).is_empty());
            others
        };
        Ok(DeviceChoice {
            count,
            must_include: fixed,
            candidates,
        })
    }

    /// Assigns devices to a container, starting with the candidates that the plugin prefers. Later
    /// containers can reuse the devices of an init container.
    pub(crate) fn assign(
        &mut self,
        choice: DeviceChoice,
        preferred: &[String],
        lifetime: ContainerLifetime,
    ) -> DeviceIds {
        let (mut ids, mut candidates) = (choice.must_include, choice.candidates);
        let preferred: BTreeSet<&String> = preferred.iter().collect();
        candidates.sort_by_key(|id| !preferred.contains(id));
        let missing = choice.count - ids.len();
        ids.extend(candidates.into_iter().take(missing));
        self.free = &self.free - &ids;
        self.reusable = match lifetime {
            ContainerLifetime::Init => &self.reusable | &ids,
            ContainerLifetime::LongRunning => &self.reusable - &ids,
        };
        ids
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::pod::view::ContainerLifetime::{Init, LongRunning};
    use crate::resources::device_manager::PluginDevice;

    /// `a` has no NUMA node, `b` and `c` are on node 0, `d` to `g` on node 1. `f` is assigned, and
    /// `g` is not healthy.
    fn pool() -> DevicePool {
        let device = |id: char| {
            let node = (id != 'a').then_some(u32::from(id >= 'd'));
            let device = PluginDevice {
                is_healthy: id != 'g',
                numa_nodes: NumaMask::of(node),
            };
            (id.to_string(), device)
        };
        let devices = Arc::new(('a'..='g').map(device).collect());
        DevicePool::new(devices, &["f".to_owned()].into())
    }

    fn assign(
        pool: &mut DevicePool,
        count: usize,
        preferred: &str,
        lifetime: ContainerLifetime,
    ) -> String {
        let hint = Hint {
            nodes: Some(NumaMask::of([1])),
            is_preferred: true,
        };
        let preferred: Vec<String> = preferred.chars().map(String::from).collect();
        match pool.choose("x/y", count, hint) {
            Ok(choice) => String::from_iter(pool.assign(choice, &preferred, lifetime)),
            Err(message) => message,
        }
    }

    #[test]
    fn alignment_comes_before_the_preference_of_the_plugin() {
        for (count, preferred, want) in [
            (1, "", "d"),
            (1, "be", "e"),
            (1, "fgz", "d"),
            (3, "", "bde"),
            (3, "a", "ade"),
            (5, "", "abcde"),
        ] {
            assert_eq!(assign(&mut pool(), count, preferred, LongRunning), want);
        }
        let error = assign(&mut pool(), 6, "", LongRunning);
        assert!(error.ends_with("Requested: 6, Available: 5"), "{error}");
    }

    #[test]
    fn devices_of_init_containers_are_used_again_once() {
        let mut pool = pool();
        assert_eq!(assign(&mut pool, 3, "c", Init), "cde");
        assert_eq!(assign(&mut pool, 1, "", Init), "c");
        assert_eq!(assign(&mut pool, 2, "a", LongRunning), "cd");
        assert_eq!(assign(&mut pool, 2, "", LongRunning), "be");
    }
}
