//! Builds ResourceClaims from templates, and decides when a claim is deallocated or deleted. No
//! I/O.

use kontiki_api::{ObjectMeta, model};
use kontiki_json::Value;
use kontiki_model::resource_v1::ResourceClaimTemplateSpec;
use kontiki_model::{metadata, metadata_mut};
use kontiki_reconcile::devices::{CLAIM_FINALIZER, ClaimConsumer, ResourceClaim};

use crate::views::Pod;

/// The annotation of a generated claim that names its entry in the pod's `spec.resourceClaims`.
pub const POD_CLAIM_NAME_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// Leaves room for the suffix in a name of 63 bytes.
const GENERATE_NAME_BYTES_MAX: usize = 57;

/// Whether no container of a pod will run any more.
pub fn is_pod_done(pod: &Pod) -> bool {
    pod.is_terminated() || pod.metadata.is_deleting() && pod.node_name.is_empty()
}

/// The claim for an entry of a pod's `spec.resourceClaims`. `template` is the spec of the
/// ResourceClaimTemplate.
pub fn claim_from_template(pod: &ObjectMeta, entry: &str, template: &Value) -> Value {
    let mut prefix = format!("{}-{entry}-", pod.name);
    if prefix.len() > GENERATE_NAME_BYTES_MAX {
        // Both parts are shortened in proportion, so that both can be recognized.
        let shortened = |part: &str| {
            let kept = part.len() * GENERATE_NAME_BYTES_MAX / prefix.len();
            let kept = &part[..part.floor_char_boundary(kept.max(1))];
            kept.trim_end_matches('.').to_owned()
        };
        prefix = format!("{}-{}", shortened(&pod.name), shortened(entry));
    }
    let spec = ResourceClaimTemplateSpec::of(template).spec().json();
    let mut claim = model!(resource_v1::ResourceClaim, {
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {
            "generateName": prefix, "namespace": pod.namespace,
            "labels": metadata(template).labels().json(),
            "annotations": metadata(template).annotations().json(),
            "ownerReferences": [{
                "apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid,
                "controller": true,
            }],
        },
        "spec": spec.unwrap_or(&model!(resource_v1::ResourceClaimSpec, {})),
    });
    metadata_mut(&mut claim)
        .annotations()
        .insert(POD_CLAIM_NAME_ANNOTATION, entry);
    claim
}

/// A write to a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimStep {
    /// Keep only these consumers in `status.reservedFor`.
    KeepConsumers(Vec<ClaimConsumer>),
    /// Remove the allocation with the consumers, and then the finalizer that the scheduler added
    /// when it allocated the claim.
    Deallocate,
    /// Remove the finalizer.
    RemoveFinalizer,
    /// Delete the claim.
    Delete,
}

/// The next write to a claim. `remaining` are the consumers that may still use it, `owner` is the
/// pod that it was created for.
///
/// An allocation without the scheduler's finalizer was not made by the scheduler, and is kept.
pub fn next_claim_write(
    claim: &ResourceClaim,
    remaining: Vec<ClaimConsumer>,
    owner: Option<&Pod>,
) -> Option<ClaimStep> {
    let has_ended_consumers = remaining.len() < claim.status.reserved_for.len();
    let (is_unused, is_deleting) = (remaining.is_empty(), claim.metadata.is_deleting());
    if is_unused && claim.has_scheduler_finalizer() && (has_ended_consumers || is_deleting) {
        return Some(match claim.status.allocation {
            Some(_) => ClaimStep::Deallocate,
            None => ClaimStep::RemoveFinalizer,
        });
    }
    if has_ended_consumers {
        return Some(ClaimStep::KeepConsumers(remaining));
    }
    // The garbage collector deletes the claims of pods that are gone.
    (is_unused && !is_deleting && owner.is_some_and(is_pod_done)).then_some(ClaimStep::Delete)
}

/// The patch that removes the scheduler's finalizer.
pub fn remove_finalizer_patch(claim: &ResourceClaim) -> Value {
    let mut others = claim.metadata.finalizers.clone();
    others.retain(|f| f != CLAIM_FINALIZER);
    model!(resource_v1::ResourceClaim, {
        "metadata": {"finalizers": Some(others).filter(|o| !o.is_empty())},
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn claim(metadata: Value, is_allocated: bool, consumers: &[&str]) -> ResourceClaim {
        let consumer = |uid: &&str| json!({"resource": "pods", "name": uid, "uid": uid});
        let consumers: Vec<Value> = consumers.iter().map(consumer).collect();
        let status =
            json!({"allocation": is_allocated.then(|| json!({})), "reservedFor": consumers});
        let mut claim = json!({"status": status});
        claim["metadata"] = metadata;
        kontiki_json::from_value(claim).expect("a claim")
    }

    #[test]
    fn a_claim_is_deallocated_when_its_last_consumer_has_ended() {
        let with_scheduler_finalizer = || json!({"finalizers": [CLAIM_FINALIZER]});
        let shared = claim(with_scheduler_finalizer(), true, &["a", "b"]);
        let (all, first) = (
            &shared.status.reserved_for,
            &shared.status.reserved_for[..1],
        );
        assert_eq!(next_claim_write(&shared, all.clone(), None), None);
        let keep = ClaimStep::KeepConsumers(first.to_vec());
        assert_eq!(next_claim_write(&shared, first.to_vec(), None), Some(keep));
        assert_eq!(
            next_claim_write(&shared, vec![], None),
            Some(ClaimStep::Deallocate)
        );
        // The scheduler has added the finalizer, but has not written the allocation yet.
        assert_eq!(
            next_claim_write(&claim(with_scheduler_finalizer(), false, &[]), vec![], None),
            None
        );
        let foreign = claim(json!({}), true, &["a"]);
        let keep_none = ClaimStep::KeepConsumers(vec![]);
        assert_eq!(next_claim_write(&foreign, vec![], None), Some(keep_none));
    }

    #[test]
    fn a_deleted_claim_stays_while_it_is_used() {
        let deleted = || json!({"finalizers": [CLAIM_FINALIZER], "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let used = claim(deleted(), true, &["a"]);
        assert_eq!(
            next_claim_write(&used, used.status.reserved_for.clone(), None),
            None
        );
        let step =
            |is_allocated| next_claim_write(&claim(deleted(), is_allocated, &[]), vec![], None);
        assert_eq!(step(true), Some(ClaimStep::Deallocate));
        assert_eq!(step(false), Some(ClaimStep::RemoveFinalizer));
    }

    #[test]
    fn long_names_are_shortened_in_proportion() {
        let pod = |name: String| ObjectMeta {
            name,
            ..ObjectMeta::default()
        };
        let prefix = |name: String, entry: &str| {
            claim_from_template(&pod(name), entry, &json!({}))["metadata"]["generateName"].clone()
        };
        assert_eq!(prefix("p".into(), "gpu"), "p-gpu-");
        let long = format!("{}-{}", "p".repeat(43), "g".repeat(12));
        assert_eq!(prefix("p".repeat(100), &"g".repeat(30)), long);
    }
}
