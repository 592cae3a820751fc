//! The fake API's operations on a single JSON object: patches, subresources, preconditions and
//! deletion.

use jiff::{SignedDuration, Timestamp};
use kontiki_api::{ApiError, Reason, Resource, object as read};
use kontiki_json::{Value, json};

use crate::api::PatchKind;

/// The default of `terminationGracePeriodSeconds`.
const GRACE_SECONDS_DEFAULT: i64 = 30;

/// Compares the uid and resourceVersion in a body with those of the object.
pub(super) fn check_preconditions(
    resource: &Resource,
    old: &Value,
    body: &Value,
) -> Result<(), ApiError> {
    for (field, label) in [("uid", "UID"), ("resourceVersion", "ResourceVersion")] {
        let (expected, actual) = (
            read::text(body, &["metadata", field]),
            read::text(old, &["metadata", field]),
        );
        if !expected.is_empty() && expected != actual {
            let why = format!(
                "Precondition failed: {label} in precondition: {expected}, {label} in object meta: {actual}"
            );
            return Err(ApiError::conflict(resource, read::name(old), why));
        }
    }
    Ok(())
}

fn has_list(value: &Value) -> bool {
    value.is_array() || value.as_object().is_some_and(|o| o.values().any(has_list))
}

/// Changes a value as the tree that `json_patch` works on.
fn with_library_tree<T>(value: &mut Value, change: impl FnOnce(&mut serde_json::Value) -> T) -> T {
    let mut tree = serde_json::json!(value);
    let result = change(&mut tree);
    *value = kontiki_json::json!(tree);
    result
}

fn merge(target: &mut Value, patch: &Value) {
    with_library_tree(target, |tree| {
        json_patch::merge(tree, &serde_json::json!(patch));
    });
}

/// Applies a patch.
pub(super) fn patch(kind: PatchKind, old: &Value, body: &[u8]) -> Result<Value, ApiError> {
    let bad = |e: serde_json::Error| ApiError::bad_request(e.to_string());
    let unsupported = || {
        let text = format!("the fake API does not support this {}", kind.content_type());
        ApiError::new(Reason::UnsupportedMediaType, text)
    };
    let mut new = old.clone();
    match kind {
        PatchKind::Merge => {
            merge(&mut new, &serde_json::from_slice(body).map_err(bad)?);
        }
        PatchKind::Json => {
            let p: json_patch::Patch = serde_json::from_slice(body).map_err(bad)?;
            with_library_tree(&mut new, |tree| json_patch::patch(tree, &p))
                .map_err(|e| ApiError::new(Reason::Invalid, e.to_string()))?;
        }
        PatchKind::Strategic => {
            let mut patch: Value = serde_json::from_slice(body).map_err(bad)?;
            let changed = patch.pointer_mut("/status/conditions").map(Value::take);
            if has_list(&patch) {
                return Err(unsupported());
            }
            merge(&mut new, &patch);
            if let Some(Value::Array(changed)) = changed {
                let mut conditions = read::list(old, &["status", "conditions"]).to_vec();
                for condition in changed {
                    if condition["$patch"] == "delete" {
                        conditions.retain(|c| c["type"] != condition["type"]);
                        continue;
                    }
                    match conditions
                        .iter_mut()
                        .find(|c| c["type"] == condition["type"])
                    {
                        Some(existing) => merge(existing, &condition),
                        None => conditions.push(condition),
                    }
                }
                new["status"]["conditions"] = conditions.into();
            }
        }
        PatchKind::Apply => return Err(unsupported()),
    }
    Ok(new)
}

/// Applies only the part of an update that its subresource (or the main resource) may change.
pub(super) fn merge_subresource_update(subresource: &str, old: &Value, mut new: Value) -> Value {
    let mut out = old.clone();
    match subresource {
        "status" | "approval" => {
            out["status"] = new["status"].take();
            if let Some(annotations) = new["metadata"].get("annotations") {
                out["metadata"]["annotations"] = annotations.clone();
            }
        }
        "finalize" => {
            out["spec"]["finalizers"] = new["spec"]["finalizers"].take();
            let metadata = read::map_mut(&mut out, &["metadata"]);
            for key in ["labels", "annotations", "finalizers", "ownerReferences"] {
                metadata.remove(key);
                metadata.extend(new["metadata"].get(key).map(|v| (key.into(), v.clone())));
            }
        }
        "scale" => out["spec"]["replicas"] = new["spec"]["replicas"].take(),
        _ => {
            out = new;
            if !old["status"].is_null() {
                out["status"] = old["status"].clone();
            } else if let Some(o) = out.as_object_mut() {
                o.remove("status");
            }
            let generation = read::int(old, &["metadata", "generation"]).unwrap_or(1);
            out["metadata"]["generation"] =
                (generation + i64::from(out["spec"] != old["spec"])).into();
        }
    }
    if out["status"].is_null()
        && let Some(o) = out.as_object_mut()
    {
        o.remove("status");
    }
    out
}

/// Restores the metadata that writes cannot change.
pub(super) fn keep_system_fields(old: &Value, mut new: Value) -> Value {
    for field in [
        "uid",
        "name",
        "namespace",
        "creationTimestamp",
        "deletionTimestamp",
        "resourceVersion",
    ] {
        match &old["metadata"][field] {
            Value::Null => {
                read::map_mut(&mut new, &["metadata"]).remove(field);
            }
            kept => new["metadata"][field] = kept.clone(),
        }
    }
    new
}

/// Assigns a pod to the node that a Binding names.
pub(super) fn bind(
    resource: &Resource,
    subresource: &str,
    old: &Value,
    body: &Value,
) -> Result<Value, ApiError> {
    if (resource.plural, subresource) != ("pods", "binding") {
        return Err(ApiError::new(
            Reason::MethodNotAllowed,
            format!("cannot create {}/{subresource}", resource.plural),
        ));
    }
    check_preconditions(resource, old, body)?;
    let bound_to = read::text(old, &["spec", "nodeName"]);
    if !bound_to.is_empty() {
        let why = format!(
            "pod {} is already assigned to node {bound_to:?}",
            read::name(old)
        );
        return Err(ApiError::conflict(resource, read::name(old), why));
    }
    let mut new = old.clone();
    new["spec"]["nodeName"] = body["target"]["name"].clone();
    let scheduled = json!({"type": "PodScheduled", "status": "True"});
    match new["status"]["conditions"].as_array_mut() {
        Some(list) => {
            list.retain(|c| c["type"] != "PodScheduled");
            list.push(scheduled);
        }
        None => new["status"]["conditions"] = json!([scheduled]),
    }
    Ok(new)
}

/// Sets the deletion timestamp, with the finalizers and the grace period that the kind and the
/// options require.
pub(super) fn mark_deleted(
    resource: &Resource,
    old: &Value,
    options: &Value,
    now: Timestamp,
) -> Value {
    let mut new = old.clone();
    let policy = read::text(options, &["propagationPolicy"]);
    for (name, wanted) in [
        ("foregroundDeletion", policy == "Foreground"),
        ("orphan", policy == "Orphan"),
    ] {
        let metadata = read::map_mut(&mut new, &["metadata"]);
        let list = metadata.entry("finalizers").or_insert_with(|| json!([]));
        if let Some(list) = list.as_array_mut() {
            if wanted && !list.iter().any(|f| f == name) {
                list.push(name.into());
            }
            if list.is_empty() {
                metadata.remove("finalizers");
            }
        }
    }
    let mut grace = 0;
    if (resource.group, resource.plural) == ("", "pods") {
        let pod_grace = read::int(old, &["spec", "terminationGracePeriodSeconds"])
            .unwrap_or(GRACE_SECONDS_DEFAULT);
        grace = read::int(options, &["gracePeriodSeconds"]).unwrap_or(pod_grace);
        let phase = read::text(old, &["status", "phase"]);
        if read::text(old, &["spec", "nodeName"]).is_empty()
            || matches!(phase, "Succeeded" | "Failed")
        {
            grace = 0;
        }
        new["metadata"]["deletionGracePeriodSeconds"] = grace.into();
    }
    if old["metadata"]["deletionTimestamp"].is_null() {
        new["metadata"]["deletionTimestamp"] =
            read::time_text(now + SignedDuration::from_secs(grace)).into();
        let generation = read::int(old, &["metadata", "generation"]).unwrap_or(1);
        new["metadata"]["generation"] = (generation + 1).into();
    }
    if (resource.group, resource.plural) == ("", "namespaces") {
        new["status"]["phase"] = "Terminating".into();
    }
    new
}

/// Whether an object is deleted and nothing delays its removal.
pub(super) fn is_ready_for_removal(resource: &Resource, object: &Value) -> bool {
    let metadata = &object["metadata"];
    let finalized = read::list(object, &["metadata", "finalizers"]).is_empty()
        && ((resource.group, resource.plural) != ("", "namespaces")
            || read::list(object, &["spec", "finalizers"]).is_empty());
    let grace_over = read::int(metadata, &["deletionGracePeriodSeconds"]).unwrap_or(0) == 0;
    !metadata["deletionTimestamp"].is_null() && finalized && grace_over
}
