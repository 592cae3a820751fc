//! Helpers that build patches and classify the errors of writes.

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, model, object};
use kontiki_json::Value;
use kontiki_reconcile::{CallError, Client, PatchKind, if_exists};

/// Metadata of a write that the API refuses if the object has changed since it was observed.
pub(crate) fn uid_and_version_precondition(meta: &ObjectMeta) -> Value {
    model!(meta_v1::ObjectMeta, {"uid": meta.uid, "resourceVersion": meta.resource_version})
}

/// The merge patch that adds a finalizer.
pub(crate) fn add_finalizer_patch(meta: &ObjectMeta, finalizer: &str) -> Value {
    let existing = meta.finalizers.iter().map(String::as_str);
    model!(Map<meta_v1::ObjectMeta>, {
        "metadata": {"finalizers": Vec::from_iter(existing.chain([finalizer]))},
    })
}

/// The merge patch that removes these finalizers.
pub(crate) fn remove_finalizers_patch(meta: &ObjectMeta, removed: &[&str]) -> Value {
    let existing = meta.finalizers.iter().map(String::as_str);
    let others = Vec::from_iter(existing.filter(|f| !removed.contains(f)));
    model!(Map<meta_v1::ObjectMeta>, {"metadata": {"finalizers": others}})
}

/// The merge patch that replaces a map with `new`: it removes the other keys with null.
pub(crate) fn replace_map_patch(
    old_keys: impl Iterator<Item = impl AsRef<str>>,
    mut new: Value,
) -> Value {
    for key in old_keys {
        let key: &str = key.as_ref();
        if new.get(key).is_none() {
            new[key] = Value::Null;
        }
    }
    new
}

/// The `DisruptionTarget` condition of a pod that is about to be deleted by the cluster. Pod
/// failure policies of Jobs can match it.
pub(crate) fn disruption_target_condition(
    pod: &ObjectMeta,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Value {
    model!(core_v1::PodCondition, {
        "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message,
        "observedGeneration": pod.generation, "lastTransitionTime": object::time_text(now),
    })
}

/// Merges fields and conditions into the status of a pod, if the pod still exists and has not
/// changed since it was observed.
///
/// # Errors
/// The API refuses the write: in most cases with a conflict, because the pod has changed.
pub(crate) async fn merge_pod_status(
    client: &Client,
    pod: &ObjectMeta,
    status: &Value,
) -> Result<(), CallError> {
    let patch =
        model!(core_v1::Pod, {"metadata": uid_and_version_precondition(pod), "status": status});
    let key = (pod.namespace.as_str(), pod.name.as_str());
    let written = client.patch(known::pods(), key, "status", PatchKind::Strategic, &patch);
    if_exists(written.await).map(drop)
}

/// Whether an object could not be created because its namespace is being deleted (upstream's
/// `NamespaceTerminatingCause`).
pub(crate) fn is_namespace_terminating(e: &CallError) -> bool {
    let causes = e.api_error().map(|e| &e.0.causes);
    let mut causes = causes.into_iter().flatten();
    causes.any(|c| c.reason == "NamespaceTerminating")
}
