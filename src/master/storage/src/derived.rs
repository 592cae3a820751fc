//! Tells the objects that controllers create again from those that exist nowhere else.

use kontiki_json::Value;
use kontiki_model::metadata;

/// Whether the objects of a resource only report or coordinate.
pub fn is_transient(group: &str, resource: &str) -> bool {
    matches!(
        (group, resource),
        ("" | "events.k8s.io", "events") | ("coordination.k8s.io", "leases")
    )
}

/// Whether a controller creates the object again from others. What an operator owns, such as a
/// generated password, may exist nowhere else.
pub fn is_derived(group: &str, resource: &str, object: &Value) -> bool {
    let metadata = metadata(object);
    match (group, resource) {
        ("", "pods")
        | ("apps", "replicasets" | "controllerrevisions")
        | ("batch", "jobs")
        | ("discovery.k8s.io", "endpointslices") => metadata.controller().is_set(),
        // A pod refuses an ephemeral volume whose claim it does not own. A StatefulSet that is
        // scaled down also gives a claim to its pod, but that one ends with the pod's name.
        ("", "persistentvolumeclaims") => {
            let (owner, name) = (metadata.controller(), metadata.name().get());
            let pod = owner.name().get();
            owner.kind().get() == "Pod" && !name.ends_with(&format!("-{pod}"))
        }
        ("resource.k8s.io", "resourceclaims") => metadata.controller().kind().get() == "Pod",
        ("", "endpoints") => {
            let manager = metadata
                .labels()
                .entry("endpoints.kubernetes.io/managed-by");
            manager.is_set()
        }
        ("", "configmaps") => metadata.name().get() == "kube-root-ca.crt",
        _ => is_transient(group, resource),
    }
}
