//! Helpers for API writes with preconditions, so that a write only applies to the object that a
//! controller has observed.

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::{ObjectMeta, Resource, object};
use kontiki_json::{Value, json};
use kontiki_model::metadata_mut;
use kontiki_reconcile::{CallError, Client, DeleteOptions, Informer, PatchKind, View};

/// Metadata of a write that the API refuses if the object has changed since it was observed.
pub(crate) fn uid_and_version_precondition(meta: &ObjectMeta) -> Value {
    json!({"uid": meta.uid, "resourceVersion": meta.resource_version})
}

/// Applies a merge patch to an object if it has not changed since it was observed, and records the
/// result in the informer's cache. Returns the written object, or `None` if it does not exist any
/// more.
///
/// # Errors
/// The API refuses the write: in most cases with a conflict, because the object has changed.
pub(crate) async fn patch_if_unchanged<V: View>(
    client: &Client,
    informer: &Informer<V>,
    resource: &'static Resource,
    observed: &V,
    subresource: &'static str,
    mut patch: Value,
) -> Result<Option<Value>, CallError> {
    let m = observed.metadata();
    metadata_mut(&mut patch).uid().set(&m.uid);
    metadata_mut(&mut patch)
        .resource_version()
        .set(&m.resource_version);
    let object_key = (m.namespace.as_str(), m.name.as_str());
    match client
        .patch(resource, object_key, subresource, PatchKind::Merge, &patch)
        .await
    {
        Ok(written) => {
            informer.cache_write_response(&written);
            Ok(Some(written))
        }
        Err(e) if e.is_not_found() => Ok(None),
        Err(e) => Err(e),
    }
}

/// Deletes an object if it still exists with this uid. The resourceVersion is not a precondition.
///
/// # Errors
/// The API refuses the deletion.
pub(crate) async fn delete_if_same_uid(
    client: &Client,
    resource: &'static Resource,
    meta: &ObjectMeta,
) -> Result<(), CallError> {
    let options = DeleteOptions::for_uid(&meta.uid);
    match client
        .delete(resource, &meta.namespace, &meta.name, &options)
        .await
    {
        Err(e) if !e.is_not_found() => Err(e),
        _ => Ok(()),
    }
}

/// The `DisruptionTarget` condition of a pod that is about to be deleted by the cluster. Pod
/// failure policies of Jobs can match it.
pub(crate) fn disruption_target_condition(
    pod: &ObjectMeta,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Value {
    json!({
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
    let patch = json!({"metadata": uid_and_version_precondition(pod), "status": status});
    let object_key = (pod.namespace.as_str(), pod.name.as_str());
    match client
        .patch(
            known::pods(),
            object_key,
            "status",
            PatchKind::Strategic,
            &patch,
        )
        .await
    {
        Err(e) if !e.is_not_found() => Err(e),
        _ => Ok(()),
    }
}

/// Whether an object could not be created because its namespace is being deleted (upstream's
/// `NamespaceTerminatingCause`).
pub(crate) fn is_namespace_terminating(e: &CallError) -> bool {
    let causes = e.api_error().map(|e| &e.0.causes);
    let mut causes = causes.into_iter().flatten();
    causes.any(|c| c.reason == "NamespaceTerminating")
}
