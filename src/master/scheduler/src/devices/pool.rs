//! [`ResourceSlicePool`]: the ResourceSlices with the same driver and pool name, and their devices.
//! Only slices of the newest generation count.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

use kontiki_api::{ObjectMeta, Quantity, model};
use kontiki_cel::SelectableDevice;
use kontiki_reconcile::devices::{Device, NodeSelection, ResourceSlice};

/// Identifies a pool.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct PoolId {
    pub(super) driver: String,
    pub(super) name: String,
}

impl PoolId {
    pub(super) fn new(driver: &str, name: &str) -> PoolId {
        PoolId {
            driver: driver.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// Whether devices of a pool can be allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PoolState {
    Complete,
    /// The number of slices differs from their `resourceSliceCount`.
    Incomplete,
    /// Names occur twice, or devices use counters that the pool does not have.
    Invalid,
}

#[derive(Debug, Default)]
pub(super) struct ResourceSlicePool {
    /// The slices by name.
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// Computed on demand, and dropped when slices change.
    newest_generation: OnceLock<PoolContent>,
}

/// The devices and counters in the slices of the newest generation.
#[derive(Debug)]
pub(super) struct PoolContent {
    pub(super) state: PoolState,
    /// The devices, in the order of the slices' names.
    pub(super) devices: Vec<PoolDevice>,
    /// The counters by the names of counter set and counter.
    pub(super) counters: BTreeMap<String, BTreeMap<String, Quantity>>,
    pub(super) has_binding_conditions: bool,
    slices: Vec<Arc<ResourceSlice>>,
}

/// A device of a pool.
#[derive(Debug)]
pub(super) struct PoolDevice {
    slice: Arc<ResourceSlice>,
    index: usize,
    selector_input: OnceLock<SelectableDevice>,
}

impl PoolDevice {
    pub(super) fn spec(&self) -> &Device {
        &self.slice.spec.devices[self.index]
    }

    /// The nodes that can access the device.
    pub(super) fn node_selection(&self) -> &NodeSelection {
        self.slice.node_selection_for(self.spec())
    }

    /// The device as the input of CEL selectors.
    pub(super) fn selector_input(&self) -> &SelectableDevice {
        self.selector_input.get_or_init(|| {
            let d = self.spec();
            let attributes = d.attributes.iter();
            let attributes =
                attributes.map(|(n, a)| (n.as_str(), model!(resource_v1::DeviceAttribute, a)));
            let capacity = d.capacity.iter();
            let capacity = capacity.map(|(n, c)| (n.as_str(), c.value.0.to_string()));
            let driver = &self.slice.spec.driver;
            SelectableDevice::new(driver, d.allow_multiple_allocations, attributes, capacity)
        })
    }
}

impl ResourceSlicePool {
    pub(super) fn insert(&mut self, slice: &Arc<ResourceSlice>) {
        self.newest_generation.take();
        self.slices
            .insert(slice.metadata.name.clone(), slice.clone());
    }

    /// Removes a slice. Returns the number of remaining slices.
    pub(super) fn remove(&mut self, name: &str) -> usize {
        self.newest_generation.take();
        self.slices.remove(name);
        self.slices.len()
    }

    /// Whether a slice or a device is for this node. Their `nodes` stands for the API fields
    /// `nodeName`, `nodeSelector` and `allNodes`.
    pub(super) fn is_available_on(&self, node: &ObjectMeta) -> bool {
        self.newest_generation()
            .slices
            .iter()
            .map(|s| &s.spec)
            .any(|s| {
                s.nodes.matches(node)
                    || s.per_device_node_selection
                        && s.devices.iter().any(|d| d.nodes.matches(node))
            })
    }

    pub(super) fn newest_generation(&self) -> &PoolContent {
        self.newest_generation.get_or_init(|| {
            let newest = self.slices.values().map(|s| s.spec.pool.generation).max();
            let is_newest = |s: &&Arc<ResourceSlice>| Some(s.spec.pool.generation) == newest;
            PoolContent::new(self.slices.values().filter(is_newest).cloned().collect())
        })
    }
}

impl PoolContent {
    fn new(slices: Vec<Arc<ResourceSlice>>) -> PoolContent {
        let (mut devices, mut counters) = (Vec::new(), BTreeMap::new());
        let mut is_valid = true;
        for slice in &slices {
            devices.extend((0..slice.spec.devices.len()).map(|index| PoolDevice {
                slice: slice.clone(),
                index,
                selector_input: OnceLock::new(),
            }));
            for set in &slice.spec.shared_counters {
                let values = set.counters.iter().map(|(n, c)| (n.clone(), c.value.0));
                let values: BTreeMap<String, Quantity> = values.collect();
                is_valid &= counters.insert(set.name.clone(), values).is_none();
            }
        }
        let mut names = HashSet::new();
        for device in devices.iter().map(PoolDevice::spec) {
            is_valid &= names.insert(&device.name);
            is_valid &= device.consumes_counters.iter().all(|used| {
                let set = counters.get(&used.counter_set);
                set.is_some_and(|set| used.counters.keys().all(|n| set.contains_key(n)))
            });
        }
        let expected = slices.first().map(|s| s.spec.pool.resource_slice_count);
        let state = if expected != i64::try_from(slices.len()).ok() {
            PoolState::Incomplete
        } else if is_valid {
            PoolState::Complete
        } else {
            PoolState::Invalid
        };
        let has_conditions = |d: &PoolDevice| !d.spec().binding_conditions.is_empty();
        PoolContent {
            state,
            has_binding_conditions: devices.iter().any(has_conditions),
            devices,
            counters,
            slices,
        }
    }
}
