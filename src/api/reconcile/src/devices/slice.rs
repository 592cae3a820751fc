//! [`ResourceSlice`]: a typed view of the devices that a driver publishes.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;

use kontiki_api::meta::null_is_default;
use kontiki_api::node_selector::NodeSelector;
use kontiki_api::taints::Taint;
use kontiki_api::{ObjectMeta, view};
use serde::Serialize;

use super::SerdeQuantity;

/// A ResourceSlice.
#[view(of = resource_v1::ResourceSlice)]
pub struct ResourceSlice {
    pub metadata: ObjectMeta,
    pub spec: ResourceSliceSpec,
}

crate::impl_view!(ResourceSlice);

impl ResourceSlice {
    /// The nodes that can access a device of this slice.
    pub fn node_selection_for<'a>(&'a self, device: &'a Device) -> &'a NodeSelection {
        if self.spec.per_device_node_selection {
            &device.nodes
        } else {
            &self.spec.nodes
        }
    }
}

/// The spec of a ResourceSlice.
#[view(of = resource_v1::ResourceSliceSpec)]
pub struct ResourceSliceSpec {
    pub driver: String,
    pub pool: ResourcePool,
    #[serde(flatten)]
    pub nodes: NodeSelection,
    #[serde(deserialize_with = "null_is_default")]
    pub per_device_node_selection: bool,
    pub devices: Vec<Device>,
    pub shared_counters: Vec<CounterSet>,
}

/// The nodes that can access a device. At most one field is set.
#[view(of = [resource_v1::Device, resource_v1::ResourceSliceSpec])]
pub struct NodeSelection {
    pub node_name: Option<String>,
    pub node_selector: Option<NodeSelector>,
    #[serde(deserialize_with = "null_is_default")]
    pub all_nodes: bool,
}

impl NodeSelection {
    /// Whether a node is selected.
    pub fn matches(&self, node: &ObjectMeta) -> bool {
        self.all_nodes
            || self.node_name.as_ref() == Some(&node.name)
            || self.node_selector.as_ref().is_some_and(|s| s.matches(node))
    }
}

/// The pool that a slice belongs to.
#[view(of = resource_v1::ResourcePool)]
pub struct ResourcePool {
    pub name: String,
    pub generation: i64,
    pub resource_slice_count: i64,
}

/// A device.
#[view(of = resource_v1::Device)]
pub struct Device {
    pub name: String,
    pub attributes: BTreeMap<String, DeviceAttribute>,
    pub capacity: BTreeMap<String, DeviceCapacity>,
    pub consumes_counters: Vec<CounterConsumption>,
    #[serde(flatten)]
    pub nodes: NodeSelection,
    pub taints: Vec<Taint>,
    #[serde(deserialize_with = "null_is_default")]
    pub binds_to_node: bool,
    pub binding_conditions: Vec<String>,
    pub binding_failure_conditions: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub allow_multiple_allocations: bool,
}

impl Device {
    /// The attribute with a name of the form `domain/name`. Attributes without a domain are in the
    /// driver's domain.
    pub fn attribute(&self, driver: &str, name: &str) -> Option<&DeviceAttribute> {
        let short = || {
            self.attributes
                .get(name.strip_prefix(driver)?.strip_prefix('/')?)
        };
        self.attributes.get(name).or_else(short)
    }
}

/// The value of an attribute. Exactly one field is set.
#[view(of = resource_v1::DeviceAttribute, PartialEq, Eq, Serialize, omit_empty)]
pub struct DeviceAttribute {
    pub bool: Option<bool>,
    pub int: Option<i64>,
    pub string: Option<String>,
    pub version: Option<String>,
}

/// A capacity of a device, such as its memory.
#[view(of = resource_v1::DeviceCapacity)]
pub struct DeviceCapacity {
    pub value: SerdeQuantity,
    pub request_policy: RequestPolicy,
}

/// The amounts of a capacity that a request may consume.
#[view(of = resource_v1::CapacityRequestPolicy)]
pub struct RequestPolicy {
    pub default: Option<SerdeQuantity>,
    pub valid_values: Vec<SerdeQuantity>,
    pub valid_range: Option<CapacityRange>,
}

/// A range of valid amounts.
#[view(of = resource_v1::CapacityRequestPolicyRange)]
pub struct CapacityRange {
    pub min: Option<SerdeQuantity>,
    pub max: Option<SerdeQuantity>,
    pub step: Option<SerdeQuantity>,
}

/// Counters that the devices of a pool share, as the partitions of one card share its memory.
#[view(of = resource_v1::CounterSet)]
pub struct CounterSet {
    pub name: String,
    pub counters: BTreeMap<String, Counter>,
}

/// The counters of a [`CounterSet`] that an allocated device consumes.
#[view(of = resource_v1::DeviceCounterConsumption)]
pub struct CounterConsumption {
    pub counter_set: String,
    pub counters: BTreeMap<String, Counter>,
}

/// The value of a counter.
#[view(of = resource_v1::Counter, Copy)]
pub struct Counter {
    pub value: SerdeQuantity,
}
