//! Typed views of the kinds of `resource.k8s.io/v1`: the fields that the scheduler, the controllers
//! and the kubelet read. No I/O.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

mod claim;
mod slice;
mod taint_rule;

pub use claim::{
    AllocatedDevice, AllocatedDeviceStatus, AllocatedDevices, AllocationConfiguration,
    AllocationResult, CapacityRequirements, ClaimConfiguration, ClaimConsumer, DeviceClaim,
    DeviceConstraint, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
    ResourceClaimStatus,
};
use kontiki_api::{ObjectMeta, Quantity, ViewOf, view};
use kontiki_json::Value;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
pub use slice::{
    CapacityRange, Counter, CounterConsumption, CounterSet, Device, DeviceAttribute,
    DeviceCapacity, NodeSelection, RequestPolicy, ResourcePool, ResourceSlice, ResourceSliceSpec,
};
pub use taint_rule::{
    DeviceTaintRule, DeviceTaintRuleSpec, DeviceTaintRuleStatus, DeviceTaintSelector,
};

/// The finalizer of claims that the scheduler has allocated.
pub const CLAIM_FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The maximum number of consumers of a claim.
pub const CONSUMERS_MAX: usize = 256;

/// A quantity that can be serialized and deserialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SerdeQuantity(pub Quantity);

impl ViewOf<Quantity> for SerdeQuantity {}

impl Default for SerdeQuantity {
    fn default() -> Self {
        SerdeQuantity(Quantity::ZERO)
    }
}

impl<'de> Deserialize<'de> for SerdeQuantity {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<SerdeQuantity, D::Error> {
        let text = match Value::deserialize(d)? {
            Value::String(text) => text,
            number => number.to_string(),
        };
        text.parse()
            .map(SerdeQuantity)
            .map_err(serde::de::Error::custom)
    }
}

impl Serialize for SerdeQuantity {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(&self.0)
    }
}

/// A DeviceClass.
#[view(of = resource_v1::DeviceClass)]
pub struct DeviceClass {
    pub metadata: ObjectMeta,
    pub spec: DeviceClassSpec,
}

crate::impl_view!(DeviceClass);

/// The spec of a DeviceClass.
#[view(of = resource_v1::DeviceClassSpec)]
pub struct DeviceClassSpec {
    pub extended_resource_name: Option<String>,
    pub selectors: Vec<DeviceSelector>,
    pub config: Vec<ClaimConfiguration>,
}

/// Selects devices.
#[view(of = resource_v1::DeviceSelector)]
pub struct DeviceSelector {
    pub cel: CelSelector,
}

/// An expression that is true for the selected devices.
#[view(of = resource_v1::CELDeviceSelector)]
pub struct CelSelector {
    pub expression: String,
}

/// An entry of a pod's `spec.resourceClaims` or `status.resourceClaimStatuses`.
#[view(of = [core_v1::PodResourceClaim, core_v1::PodResourceClaimStatus], PartialEq, Eq)]
pub struct PodResourceClaim {
    /// The name by which containers refer to the claim.
    pub name: String,
    /// The name of the ResourceClaim. `None` if it is not created yet, or if the status states that
    /// the pod needs no claim.
    pub resource_claim_name: Option<String>,
    /// The template from which the claim is created for the pod.
    pub resource_claim_template_name: Option<String>,
    /// Whether the status of the pod has an entry for this claim.
    #[serde(skip)]
    pub has_status: bool,
}

impl PodResourceClaim {
    /// The entries of a spec, with the names that the status has for claims from templates.
    pub fn with_statuses(spec: &[Self], statuses: &[Self]) -> Vec<PodResourceClaim> {
        let mut all = spec.to_vec();
        for entry in all.iter_mut().filter(|e| e.is_from_template()) {
            let status = statuses.iter().find(|s| s.name == entry.name);
            entry.has_status = status.is_some();
            entry.resource_claim_name = status.and_then(|s| s.resource_claim_name.clone());
        }
        all
    }

    /// Whether the claim is created for the pod, which then has to be its owner.
    pub fn is_from_template(&self) -> bool {
        self.resource_claim_template_name.is_some()
    }

    /// Whether the claim is still to be created.
    pub fn needs_claim_creation(&self) -> bool {
        self.is_from_template() && !self.has_status
    }

    /// Checks that the pod may use a claim for this entry.
    ///
    /// # Errors
    /// The claim was to be created for the pod, and has another owner.
    pub fn check_owner(&self, pod: &ObjectMeta, claim: &ObjectMeta) -> Result<(), ClaimNotOwned> {
        if !self.is_from_template() || claim.controller().is_some_and(|o| o.uid == pod.uid) {
            return Ok(());
        }
        let (claim, pod) = (claim.key(), pod.key());
        Err(ClaimNotOwned { claim, pod })
    }
}

/// A claim that was to be created for a pod has another owner. The message is upstream's.
#[derive(Debug, thiserror::Error)]
#[error("ResourceClaim {claim} was not created for Pod {pod} (Pod is not owner)")]
pub struct ClaimNotOwned {
    claim: String,
    pod: String,
}

/// A pod's `status.extendedResourceClaimStatus`: the claim that the scheduler has created for
/// extended resources.
#[view(of = core_v1::PodExtendedResourceClaimStatus, PartialEq, Eq, Serialize)]
pub struct ExtendedResourceClaimStatus {
    pub resource_claim_name: String,
    pub request_mappings: Vec<RequestMapping>,
}

impl ExtendedResourceClaimStatus {
    /// The claim in the form of an unnamed entry of `spec.resourceClaims`.
    pub fn to_pod_resource_claim(&self) -> PodResourceClaim {
        PodResourceClaim {
            resource_claim_name: Some(self.resource_claim_name.clone()),
            ..PodResourceClaim::default()
        }
    }
}

/// Maps an extended resource of a container to a request of the claim for extended resources.
#[view(of = core_v1::ContainerExtendedResourceRequest, PartialEq, Eq, Serialize)]
pub struct RequestMapping {
    pub container_name: String,
    pub resource_name: String,
    pub request_name: String,
}
