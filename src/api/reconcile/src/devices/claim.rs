//! [`ResourceClaim`]: a typed view of the requests for devices, and of the devices that were
//! allocated for them.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;

use kontiki_api::conditions::Condition;
use kontiki_api::meta::null_is_default;
use kontiki_api::node_selector::NodeSelector;
use kontiki_api::resource_v1::{AllocationConfigSource, DeviceAllocationMode};
use kontiki_api::taints::Toleration;
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;
use serde::Serialize;

use super::{CLAIM_FINALIZER, CONSUMERS_MAX, DeviceSelector, SerdeQuantity};

/// A ResourceClaim.
#[view(of = resource_v1::ResourceClaim)]
pub struct ResourceClaim {
    pub metadata: ObjectMeta,
    pub spec: ResourceClaimSpec,
    pub status: ResourceClaimStatus,
}

crate::impl_view!(ResourceClaim);

impl ResourceClaim {
    /// The allocated devices.
    pub fn allocated_devices(&self) -> &[AllocatedDevice] {
        let allocation = self.status.allocation.as_ref();
        allocation.map_or(&[], |a| &a.devices.results)
    }

    /// Whether the object with this uid is one of the consumers.
    pub fn is_reserved_for(&self, uid: &str) -> bool {
        self.status.reserved_for.iter().any(|c| c.uid == uid)
    }

    /// Whether there is room for another consumer.
    pub fn can_be_reserved(&self) -> bool {
        self.status.reserved_for.len() < CONSUMERS_MAX
    }

    /// The consumers, with this pod as one of them.
    pub fn consumers_including_pod(&self, pod: &ObjectMeta) -> Vec<ClaimConsumer> {
        let mut consumers = self.status.reserved_for.clone();
        if !self.is_reserved_for(&pod.uid) {
            consumers.push(ClaimConsumer {
                api_group: String::new(),
                resource: "pods".into(),
                name: pod.name.clone(),
                uid: pod.uid.clone(),
            });
        }
        consumers
    }

    /// Whether the claim has the finalizer that the scheduler adds before it allocates.
    pub fn has_scheduler_finalizer(&self) -> bool {
        self.metadata
            .finalizers
            .iter()
            .any(|f| f == CLAIM_FINALIZER)
    }
}

/// The spec of a ResourceClaim.
#[view(of = resource_v1::ResourceClaimSpec)]
pub struct ResourceClaimSpec {
    pub devices: DeviceClaim,
}

/// The devices that a claim requests.
#[view(of = resource_v1::DeviceClaim)]
pub struct DeviceClaim {
    pub requests: Vec<DeviceRequest>,
    pub constraints: Vec<DeviceConstraint>,
    pub config: Vec<ClaimConfiguration>,
}

/// A request of a claim.
#[view(of = resource_v1::DeviceRequest)]
pub struct DeviceRequest {
    pub name: String,
    pub exactly: Option<ExactDeviceRequest>,
    pub first_available: Vec<ExactDeviceRequest>,
}

impl DeviceRequest {
    /// The alternatives that satisfy the request, in the order of preference, each with its name in
    /// allocation results: `request` or `request/subrequest`.
    pub fn alternatives(&self) -> impl Iterator<Item = (String, &ExactDeviceRequest)> {
        let exactly = self.exactly.iter().map(|e| (self.name.clone(), e));
        let subrequests = self.first_available.iter();
        exactly.chain(subrequests.map(|s| (format!("{}/{}", self.name, s.name), s)))
    }
}

/// The field `exactly` of a request, or a named subrequest.
#[view(of = [resource_v1::DeviceSubRequest, resource_v1::ExactDeviceRequest])]
pub struct ExactDeviceRequest {
    pub name: String,
    pub device_class_name: String,
    pub selectors: Vec<DeviceSelector>,
    pub allocation_mode: OpenEnum<DeviceAllocationMode>,
    #[serde(deserialize_with = "null_is_default")]
    pub count: i64,
    #[serde(deserialize_with = "null_is_default")]
    pub admin_access: bool,
    pub tolerations: Vec<Toleration>,
    pub capacity: CapacityRequirements,
}

/// The capacity that a request needs of each device.
#[view(of = resource_v1::CapacityRequirements)]
pub struct CapacityRequirements {
    pub requests: BTreeMap<String, SerdeQuantity>,
}

/// A condition on the devices of several requests.
#[view(of = resource_v1::DeviceConstraint)]
pub struct DeviceConstraint {
    pub requests: Vec<String>,
    pub match_attribute: Option<String>,
    pub distinct_attribute: Option<String>,
}

/// Parameters for a driver in a claim or, without requests, in a class.
#[view(of = [resource_v1::DeviceClaimConfiguration, resource_v1::DeviceClassConfiguration])]
pub struct ClaimConfiguration {
    pub requests: Vec<String>,
    pub opaque: Value,
}

/// The status of a ResourceClaim.
#[view(of = resource_v1::ResourceClaimStatus)]
pub struct ResourceClaimStatus {
    pub allocation: Option<AllocationResult>,
    pub reserved_for: Vec<ClaimConsumer>,
    pub devices: Vec<AllocatedDeviceStatus>,
}

/// An object that may use a claim.
#[view(of = resource_v1::ResourceClaimConsumerReference, PartialEq, Eq, Serialize, omit_empty)]
pub struct ClaimConsumer {
    pub api_group: String,
    pub resource: String,
    pub name: String,
    pub uid: String,
}

impl ClaimConsumer {
    /// Whether the consumer is a pod.
    pub fn is_pod(&self) -> bool {
        self.api_group.is_empty() && self.resource == "pods"
    }
}

/// The allocation of a claim.
#[view(of = resource_v1::AllocationResult, PartialEq, Serialize)]
pub struct AllocationResult {
    pub devices: AllocatedDevices,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_selector: Option<NodeSelector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allocation_timestamp: Option<jiff::Timestamp>,
}

impl AllocationResult {
    /// Whether pods of a node can use the devices.
    pub fn is_available_on(&self, node: &ObjectMeta) -> bool {
        self.node_selector.as_ref().is_none_or(|s| s.matches(node))
    }
}

/// The devices of an allocation, with their configuration.
#[view(of = resource_v1::DeviceAllocationResult, PartialEq, Serialize, omit_empty)]
pub struct AllocatedDevices {
    pub results: Vec<AllocatedDevice>,
    pub config: Vec<AllocationConfiguration>,
}

/// A device that was allocated for a request.
#[view(of = resource_v1::DeviceRequestAllocationResult, PartialEq, Serialize, omit_empty)]
pub struct AllocatedDevice {
    pub request: String,
    pub driver: String,
    pub pool: String,
    pub device: String,
    #[serde(deserialize_with = "null_is_default")]
    pub admin_access: bool,
    pub tolerations: Vec<Toleration>,
    pub binding_conditions: Vec<String>,
    pub binding_failure_conditions: Vec<String>,
    #[serde(rename = "shareID")]
    pub share_id: Option<String>,
    pub consumed_capacity: BTreeMap<String, SerdeQuantity>,
}

impl AllocatedDevice {
    /// Driver, pool and name, which identify the device.
    pub fn id(&self) -> (&str, &str, &str) {
        (&self.driver, &self.pool, &self.device)
    }

    /// Whether no other claim can have the device, except for admin access.
    pub fn is_exclusive(&self) -> bool {
        !self.admin_access && self.share_id.is_none()
    }
}

/// Parameters for a driver in an allocation.
#[view(of = resource_v1::DeviceAllocationConfiguration, PartialEq, Serialize)]
pub struct AllocationConfiguration {
    pub source: OpenEnum<AllocationConfigSource>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<String>,
    pub opaque: Value,
}

/// The status that a driver reports for an allocated device.
#[view(of = resource_v1::AllocatedDeviceStatus)]
pub struct AllocatedDeviceStatus {
    pub driver: String,
    pub pool: String,
    pub device: String,
    pub conditions: Vec<Condition>,
}
