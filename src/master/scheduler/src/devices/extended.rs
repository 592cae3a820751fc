//! Extended resources that are backed by a DeviceClass (upstream's `DRAExtendedResource`). Plans
//! the ResourceClaim that the scheduler creates for a pod on a node without a device plugin for
//! them. No I/O.
//!
//! The *alternatives* of a device request are its `exactly`, or the entries of its
//! `firstAvailable`.

use std::collections::BTreeSet;

use kontiki_api::well_known::{DEVICE_CLASS_RESOURCE_PREFIX, EXTENDED_RESOURCE_CLAIM_ANNOTATION};
use kontiki_api::{ObjectMeta, model};
use kontiki_json::Value;
use kontiki_reconcile::devices::{
    CLAIM_FINALIZER, DeviceClass, DeviceRequest, ExactDeviceRequest, RequestMapping, ResourceClaim,
};

use super::DeviceObjects;
use crate::extended_request::ExtendedRequest;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// The limits for the parts of a claim's name, which has at most 63 bytes.
const POD_NAME_BYTES_MAX: usize = 33;
const UID_BYTES_MAX: usize = 10;

/// The name of a pod's claim. It is the same at each attempt, so that a pod never has two claims.
pub fn claim_name(pod: &ObjectMeta) -> String {
    let name = &pod.name[..pod.name.floor_char_boundary(POD_NAME_BYTES_MAX)];
    let uid = pod.uid.chars().rev().filter(char::is_ascii_alphanumeric);
    let uid: String = uid.take(UID_BYTES_MAX).collect();
    format!("{}-extended-resources-{uid}", name.trim_end_matches('.'))
}

/// A claim that is still to be created. Until then it has the uid of its pod.
#[derive(Clone, Debug, Default)]
pub struct ExtendedClaim {
    /// The claim with its requests.
    pub claim: ResourceClaim,
    /// Maps the containers to the requests whose devices they get.
    pub mappings: Vec<RequestMapping>,
}

impl ExtendedClaim {
    fn add_request(&mut self, named_after: &ExtendedRequest, class: &str, count: i64) {
        self.claim.spec.devices.requests.push(DeviceRequest {
            name: named_after.request_name(),
            exactly: Some(ExactDeviceRequest {
                device_class_name: class.to_owned(),
                count,
                ..ExactDeviceRequest::default()
            }),
            first_available: Vec::new(),
        });
    }

    /// Adds the requests for one resource. An init container reuses the devices of containers that
    /// start after it. Any further devices come from one request that all init containers share.
    fn add_resource(&mut self, requests: &[&ExtendedRequest], class: &str) {
        let (short_lived, long_lived): (Vec<&ExtendedRequest>, Vec<_>) =
            requests.iter().partition(|r| r.is_regular_init_container);
        for r in &long_lived {
            self.add_request(r, class, r.count);
            self.mappings.push(r.container_mapping_to(r));
        }
        let mut shortfalls = Vec::new();
        for r in short_lived {
            let mut missing = r.count;
            for later in long_lived
                .iter()
                .filter(|l| l.container_index > r.container_index)
            {
                if missing > 0 {
                    self.mappings.push(r.container_mapping_to(later));
                    missing -= later.count;
                }
            }
            shortfalls.extend((missing > 0).then_some((r, missing)));
        }
        if let Some((largest, count)) = shortfalls.iter().rev().max_by_key(|(_, missing)| *missing)
        {
            self.add_request(largest, class, *count);
            self.mappings.extend(
                shortfalls
                    .iter()
                    .map(|(r, _)| r.container_mapping_to(largest)),
            );
        }
    }

    /// The object to create for a pod.
    pub fn to_json(&self, pod: &ObjectMeta) -> Value {
        let requests = self
            .claim
            .spec
            .devices
            .requests
            .iter()
            .flat_map(DeviceRequest::alternatives);
        let requests = requests.map(|(name, r)| {
            model!(resource_v1::DeviceRequest, {
                "name": name,
                "exactly": {
                    "deviceClassName": r.device_class_name, "allocationMode": "ExactCount",
                    "count": r.count,
                },
            })
        });
        model!(resource_v1::ResourceClaim, {
            "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
            "metadata": {
                "name": claim_name(pod), "namespace": pod.namespace,
                "annotations": {EXTENDED_RESOURCE_CLAIM_ANNOTATION: "true"},
                "finalizers": [CLAIM_FINALIZER],
                "ownerReferences": [{
                    "apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid,
                    "controller": true,
                }],
            },
            "spec": {"devices": {"requests": requests.collect::<Vec<_>>()}},
        })
    }
}

impl DeviceObjects {
    /// The class that backs an extended resource. Among several classes the newest wins, then the
    /// first by name.
    fn class_for(&self, resource: &str) -> Option<&DeviceClass> {
        if let Some(name) = resource.strip_prefix(DEVICE_CLASS_RESOURCE_PREFIX) {
            return self.class(name);
        }
        let classes = self.classes.values().map(|c| &**c);
        let classes =
            classes.filter(|c| c.spec.extended_resource_name.as_deref() == Some(resource));
        classes.max_by_key(|c| {
            (
                &c.metadata.creation_timestamp,
                std::cmp::Reverse(&c.metadata.name),
            )
        })
    }

    /// The extended resources of a pod that are backed by a class, each with the name of its class.
    pub fn extended_resources_with_device_class(&self, pod: &Pod) -> Vec<(String, String)> {
        let resources: BTreeSet<&String> = pod
            .container_extended_requests
            .iter()
            .map(|r| &r.resource)
            .collect();
        let with_class = |r: &String| Some((r.clone(), self.class_for(r)?.metadata.name.clone()));
        resources.into_iter().filter_map(with_class).collect()
    }

    /// The claim that an earlier attempt has created for a pod without binding it.
    pub fn leftover_extended_claim(&self, pod: &Pod) -> Option<&std::sync::Arc<ResourceClaim>> {
        let metadata = &pod.metadata;
        if pod.container_extended_requests.is_empty() || self.claims.is_empty() {
            return None;
        }
        let claim = self.claim(&metadata.namespace, &claim_name(metadata));
        claim.filter(|c| {
            c.metadata
                .controller()
                .is_some_and(|o| o.uid == metadata.uid)
        })
    }
}

/// Whether a device plugin of the node has an extended resource.
pub fn has_device_plugin_for(node: &SchedulerNode, resource: &str) -> bool {
    node.allocatable
        .extended
        .get(resource)
        .is_some_and(|n| *n > 0)
}

/// The claim that a pod needs on a node for the resources of
/// [`DeviceObjects::extended_resources_with_device_class`] that no device plugin provides.
pub fn extended_claim_for_node(
    pod: &Pod,
    node: &SchedulerNode,
    resources: &[(String, String)],
) -> Option<ExtendedClaim> {
    let mut planned = ExtendedClaim::default();
    for (resource, class) in resources
        .iter()
        .filter(|(r, _)| !has_device_plugin_for(node, r))
    {
        let requests = pod.container_extended_requests.iter();
        let requests: Vec<_> = requests.filter(|r| r.resource == *resource).collect();
        planned.add_resource(&requests, class);
    }
    if planned.mappings.is_empty() {
        return None;
    }
    let ResourceClaim { metadata, spec, .. } = &mut planned.claim;
    metadata.namespace = pod.metadata.namespace.clone();
    metadata.name = claim_name(&pod.metadata);
    metadata.uid = pod.metadata.uid.clone();
    spec.devices.requests.sort_by(|a, b| a.name.cmp(&b.name));
    Some(planned)
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::plugins::testing::{node, pod};

    #[test]
    fn init_containers_use_the_devices_of_later_containers() {
        let container = |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"cpu": "1", "x.io/gpu": count}}});
        let mut sidecar = container("sidecar", "1");
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({
            "initContainers": [container("first", "1"), sidecar, container("large", "5"), container("medium", "3")],
            "containers": [container("main", "2")],
        });
        let (pod, mut node) = (
            pod("p", &json!({}), &spec),
            node("n", &json!({}), &json!({})),
        );
        let resources = [("x.io/gpu".to_owned(), "gpu".to_owned())];
        let new = extended_claim_for_node(&pod, &node, &resources).expect("the node has no plugin");
        let requests = new
            .claim
            .spec
            .devices
            .requests
            .iter()
            .flat_map(DeviceRequest::alternatives);
        let counts: Vec<String> = requests
            .map(|(name, r)| format!("{name}={}", r.count))
            .collect();
        assert_eq!(
            counts,
            [
                "container-1-request-1=1",
                "container-2-request-1=3",
                "container-4-request-1=2"
            ]
        );
        let requests_of = |container: &str| -> String {
            let own = new
                .mappings
                .iter()
                .filter(|m| m.container_name == container);
            own.filter_map(|m| m.request_name.split('-').nth(1))
                .collect()
        };
        assert_eq!(
            ["first", "sidecar", "large", "medium", "main"].map(requests_of),
            ["1", "1", "42", "42", "4"]
        );
        node.allocatable.extended.insert("x.io/gpu".into(), 1);
        assert!(extended_claim_for_node(&pod, &node, &resources).is_none());
    }
}
