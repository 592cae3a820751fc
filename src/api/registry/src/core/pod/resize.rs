//! Validates the in-place resize of a pod: changes of its CPU and memory (upstream's
//! `ValidatePodResize`). Part of the API server; no I/O.

use kontiki_api::field::{Error, Path};
use kontiki_api::object::{get, list, text};
use kontiki_api::well_known::MIRROR_POD_ANNOTATION;
use serde_json::{Map, Value};

use crate::pod_spec::validate_pod_spec;
use crate::validation::Errors;

/// The resources that can be resized.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];
const REQUESTS_AND_LIMITS: [&str; 2] = ["requests", "limits"];
const ONLY_CPU_AND_MEMORY_MESSAGE: &str = "only cpu and memory resources are mutable";

/// The errors of a resize.
pub(super) fn validate(new: &Value, old: &Value) -> Errors {
    let at = Path::new("spec");
    let root = Path::new("");
    if !text(old, &["metadata", "annotations", MIRROR_POD_ANNOTATION]).is_empty() {
        return vec![Error::forbidden(&root, "static pods cannot be resized")];
    }
    if text(old, &["spec", "os", "name"]) == "windows" {
        return vec![Error::forbidden(&root, "windows pods cannot be resized")];
    }
    let mut errors = Errors::new();
    validate_pod_spec(&mut errors, &at, new.get("spec").unwrap_or(&Value::Null));
    let (class, previous) = (super::qos_class(new), text(old, &["status", "qosClass"]));
    if !previous.is_empty() && class != previous {
        let why = "Pod QOS Class may not change as a result of resizing";
        errors.push(Error::invalid(&at, previous, why));
    }
    // A kubelet that reports no resources of running containers does not support resizing.
    let statuses = list(old, &["status", "containerStatuses"]).iter();
    let mut running = statuses.filter(|s| get(s, &["state", "running"]).is_some());
    if running
        .next()
        .is_some_and(|s| get(s, &["resources"]).is_none())
    {
        let why = "Pod running on node without support for resize";
        errors.push(Error::forbidden(&at, why));
    }
    let other_containers = validate_same_containers(&at, new, old);
    if !other_containers.is_empty() {
        return [errors, other_containers].concat();
    }
    validate_pod_resources(&mut errors, &at, new, old);
    for key in ["initContainers", "containers"] {
        let (containers, old_containers) = (list(new, &["spec", key]), list(old, &["spec", key]));
        for (i, (c, previous)) in containers.iter().zip(old_containers).enumerate() {
            let at = at.child(key).index(i);
            validate_container_resources(&mut errors, &at, c, previous, key == "initContainers");
        }
    }
    errors
}

fn validate_same_containers(at: &Path, new: &Value, old: &Value) -> Errors {
    let mut errors = Errors::new();
    for key in ["containers", "initContainers"] {
        let (containers, old_containers) = (list(new, &["spec", key]), list(old, &["spec", key]));
        if containers.len() != old_containers.len() {
            let why = format!("{key} may not be added or removed on resize");
            errors.push(Error::forbidden(&at.child(key), why));
            continue;
        }
        for (i, (c, previous)) in containers.iter().zip(old_containers).enumerate() {
            if text(c, &["name"]) != text(previous, &["name"]) {
                let why = format!("{key} may not be renamed or reordered on resize");
                errors.push(Error::forbidden(&at.child(key).index(i).child("name"), why));
            }
        }
    }
    errors
}

fn validate_pod_resources(errors: &mut Errors, at: &Path, new: &Value, old: &Value) {
    let at = at.child("resources");
    let none = Value::Null;
    let resources_of = |v| get(v, &["spec", "resources"]);
    match (resources_of(new), resources_of(old)) {
        (None, Some(_)) => {
            let why = "pod-level resources cannot be removed";
            errors.push(Error::forbidden(&at, why));
        }
        (Some(resources), previous) => {
            let previous = previous.unwrap_or(&none);
            validate_not_removed(errors, &at, resources, previous, "pod-level resource");
            if non_resizable_resources(resources) != non_resizable_resources(previous) {
                errors.push(Error::forbidden(
                    &at,
                    format!("{ONLY_CPU_AND_MEMORY_MESSAGE} at pod-level"),
                ));
            }
        }
        (None, None) => {}
    }
}

fn validate_container_resources(
    errors: &mut Errors,
    at: &Path,
    new: &Value,
    old: &Value,
    is_init: bool,
) {
    let none = Value::Null;
    let resources_of = |v| get(v, &["resources"]).unwrap_or(&none);
    let (resources, previous) = (resources_of(new), resources_of(old));
    validate_not_removed(
        errors,
        &at.child("resources"),
        resources,
        previous,
        "resource",
    );
    if non_resizable_resources(resources) != non_resizable_resources(previous)
        || list(new, &["resizePolicy"]) != list(old, &["resizePolicy"])
    {
        errors.push(Error::forbidden(at, ONLY_CPU_AND_MEMORY_MESSAGE));
    }
    let restarts = |p: &Value| text(p, &["restartPolicy"]) == "RestartContainer";
    if is_init
        && text(new, &["restartPolicy"]) != "Always"
        && resources != previous
        && list(new, &["resizePolicy"]).iter().any(restarts)
    {
        let why = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errors.push(Error::forbidden(at, why));
    }
}

fn resource_map<'a>(resources: &'a Value, part: &str) -> Option<&'a Map<String, Value>> {
    get(resources, &[part]).and_then(Value::as_object)
}

/// Requests and limits can change, but not be removed.
fn validate_not_removed(errors: &mut Errors, at: &Path, new: &Value, old: &Value, noun: &str) {
    for part in REQUESTS_AND_LIMITS {
        let amounts = resource_map(new, part);
        let kept = |name: &String| amounts.is_some_and(|m| m.contains_key(name));
        if !resource_map(old, part)
            .into_iter()
            .flatten()
            .all(|(n, _)| kept(n))
        {
            let why = format!("{noun} {part} cannot be removed");
            errors.push(Error::forbidden(&at.child(part), why));
        }
    }
}

/// The resources that cannot be resized, and the claims.
fn non_resizable_resources(resources: &Value) -> (Vec<(&str, &String, &Value)>, &[Value]) {
    let all = REQUESTS_AND_LIMITS.iter().flat_map(|part| {
        resource_map(resources, part)
            .into_iter()
            .flatten()
            .map(move |(n, v)| (*part, n, v))
    });
    let fixed = all.filter(|(_, name, _)| !RESIZABLE.contains(&name.as_str()));
    (fixed.collect(), list(resources, &["claims"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod_spec::default_pod_spec;

    fn pod(resources: Value) -> Value {
        let mut p = json!({
            "spec": {"containers": [{"name": "c", "image": "i", "resources": resources}]},
            "status": {"containerStatuses": [{"state": {"running": {}}, "resources": {}}]},
        });
        default_pod_spec(&mut p["spec"]);
        let class = super::super::qos_class(&p);
        p["status"]["qosClass"] = class.into();
        p
    }

    fn resize_errors(from: Value, to: Value) -> Vec<String> {
        let errors = validate(&pod(to), &pod(from));
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_containers_stay_the_same() {
        let old = pod(json!({}));
        let mut new = old.clone();
        new["spec"]["initContainers"] = old["spec"]["containers"].clone();
        new["spec"]["containers"][0]["name"] = "other".into();
        let errors: Vec<String> = validate(&new, &old).iter().map(Error::to_string).collect();
        let expected = [
            "spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize",
            "spec.initContainers: Forbidden: initContainers may not be added or removed on resize",
        ];
        assert_eq!(errors, expected);
    }

    #[test]
    fn only_cpu_and_memory_can_be_resized() {
        let small = json!({"requests": {"cpu": "1", "x.io/gpu": "1"}, "limits": {"x.io/gpu": "1"}});
        let mut large = small.clone();
        large["requests"]["cpu"] = "2".into();
        large["limits"]["cpu"] = "2".into();
        assert_eq!(resize_errors(small.clone(), large.clone()), [""; 0]);
        let removed = resize_errors(large, small.clone());
        assert_eq!(
            removed,
            ["spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed"]
        );
        let mut other = small.clone();
        other["requests"]["x.io/gpu"] = "2".into();
        other["limits"]["x.io/gpu"] = "2".into();
        let mutable = "spec.containers[0]: Forbidden: only cpu and memory resources are mutable";
        assert_eq!(resize_errors(small, other), [mutable]);
    }

    #[test]
    fn the_qos_class_cannot_change() {
        let errors = resize_errors(json!({}), json!({"requests": {"cpu": "1"}}));
        assert!(
            errors[0].contains("Pod QOS Class may not change"),
            "{errors:?}"
        );
    }

    #[test]
    fn resizing_needs_support_by_the_kubelet() {
        let mut old = pod(json!({"requests": {"cpu": "1"}}));
        old["status"]["containerStatuses"][0]
            .as_object_mut()
            .expect("an object")
            .remove("resources");
        let errors = validate(&pod(json!({"requests": {"cpu": "2"}})), &old);
        assert!(errors[0].to_string().contains("without support for resize"));
    }
}
