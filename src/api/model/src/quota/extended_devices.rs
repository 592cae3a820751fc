//! Computes the extended resources that the devices of a ResourceClaim are charged as, so that a
//! claim cannot bypass a ResourceQuota on the extended resource of a DeviceClass (upstream's
//! `addExtendedResourceQuota`). No I/O.

use jiff::Timestamp;
use kontiki_api::Quantity;
use kontiki_api::catalogue::known;
use kontiki_api::object::{name, uid};
use kontiki_api::well_known::{DEVICE_CLASS_RESOURCE_PREFIX, EXTENDED_RESOURCE_CLAIM_ANNOTATION};
use kontiki_json::Value;

use super::{CLASS_DEVICES_SUFFIX, REQUESTS_PREFIX, device_usage};
use crate::field::Field;
use crate::generated::core_v1::Pod;
use crate::generated::meta_v1::OwnerReference;
use crate::generated::resource_v1::DeviceClass;
use crate::resource_list::ResourceList;
use crate::shortcuts::metadata;

/// The owner reference to the pod for whose extended resources a claim was created, if the claim
/// says so.
pub fn owner_of_extended_resource_claim(claim: &Value) -> Option<Field<'_, OwnerReference>> {
    let (annotations, owner) = (metadata(claim).annotations(), metadata(claim).controller());
    let is_marked = annotations.entry(EXTENDED_RESOURCE_CLAIM_ANNOTATION).get() == "true";
    (is_marked && (owner.api_version().get(), owner.kind().get()) == ("v1", "Pod")).then_some(owner)
}

/// The objects that the usage of extended resources by the claims of a namespace depends on.
#[derive(Debug, Default)]
pub struct ExtendedResourceUsageInputs {
    /// All DeviceClasses.
    pub classes: Vec<Value>,
    /// The claims of the namespace that have an [`owner_of_extended_resource_claim`].
    pub claims: Vec<Value>,
    /// The pods that own these claims.
    pub pods: Vec<Value>,
}

impl ExtendedResourceUsageInputs {
    /// The extended resources that a claim uses, without those that its pod is charged for already.
    pub fn usage(&self, claim: &Value, now: Timestamp) -> ResourceList {
        let pod = self.charged_pod(claim);
        let pod_total = pod.map(|pod| super::usage(known::pods(), pod, now));
        let pod_total = pod_total.unwrap_or_default();
        let mut out = ResourceList::new();
        for (resource, count) in device_usage(claim) {
            let class = resource
                .strip_suffix(CLASS_DEVICES_SUFFIX)
                .unwrap_or_default();
            let object = self.classes.iter().find(|c| name(c) == class);
            let explicit =
                object.and_then(|c| DeviceClass::of(c).spec().extended_resource_name().opt());
            let implicit = format!("{DEVICE_CLASS_RESOURCE_PREFIX}{class}");
            for extended in explicit.into_iter().chain([&*implicit]) {
                let sum = out.entry(format!("{REQUESTS_PREFIX}{extended}"));
                let sum = sum.or_insert(Quantity::ZERO);
                *sum = *sum + count;
            }
        }
        out.retain(|resource, count| {
            *count = *count - pod_total.get(resource).copied().unwrap_or(Quantity::ZERO);
            !count.is_zero() && !count.is_negative()
        });
        out
    }

    /// The pod whose requests cover the claim. They cover one claim only: the one in its status, or
    /// else its oldest.
    fn charged_pod(&self, claim: &Value) -> Option<&Value> {
        let owner = owner_of_extended_resource_claim(claim)?.uid().get();
        let pod = self.pods.iter().find(|p| uid(p) == owner)?;
        let named = Pod::of(pod)
            .status()
            .extended_resource_claim_status()
            .resource_claim_name()
            .get();
        let is_covered = if named.is_empty() {
            let is_sibling = |c: &&Value| {
                owner_of_extended_resource_claim(c).is_some_and(|o| o.uid().get() == owner)
            };
            let mut siblings = self.claims.iter().filter(is_sibling);
            siblings.all(|c| creation_order(c) >= creation_order(claim))
        } else {
            named == name(claim)
        };
        is_covered.then_some(pod)
    }
}

fn creation_order(claim: &Value) -> (&str, &str) {
    (metadata(claim).creation_timestamp().get(), name(claim))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn claim(name: &str, pod_uid: Option<&str>) -> Value {
        let request = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 3});
        let mut claim = json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [{"exactly": request}]}}});
        if let Some(uid) = pod_uid {
            claim["metadata"]["annotations"] = json!({EXTENDED_RESOURCE_CLAIM_ANNOTATION: "true"});
            claim["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "v1", "kind": "Pod", "uid": uid, "controller": true}]);
        }
        claim
    }

    #[test]
    fn devices_count_as_extended_resources_unless_their_pod_is_charged() {
        let container = json!({"name": "c", "resources": {"requests": {"x.io/gpu": "2"}}});
        let mut objects = ExtendedResourceUsageInputs {
            classes: vec![
                json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu"}}),
            ],
            claims: vec![claim("a", Some("u")), claim("b", Some("u"))],
            pods: vec![json!({"metadata": {"uid": "u"}, "spec": {"containers": [container]}})],
        };
        let charged = |objects: &ExtendedResourceUsageInputs, name: &str, pod_uid: Option<&str>| {
            let usage = objects.usage(&claim(name, pod_uid), Timestamp::UNIX_EPOCH);
            let implicit = usage["requests.deviceclass.resource.kubernetes.io/gpu"];
            assert_eq!(implicit.to_int_rounded_up(), 3);
            usage["requests.x.io/gpu"].to_int_rounded_up()
        };
        assert_eq!(charged(&objects, "plain", None), 3);
        assert_eq!(charged(&objects, "a", Some("another")), 3);
        assert_eq!(["a", "b"].map(|c| charged(&objects, c, Some("u"))), [1, 3]);
        objects.pods[0]["status"] =
            json!({"extendedResourceClaimStatus": {"resourceClaimName": "b"}});
        assert_eq!(["a", "b"].map(|c| charged(&objects, c, Some("u"))), [3, 1]);
    }
}
