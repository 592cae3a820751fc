//! Validates the in-place resize of a pod: changes of its CPU and memory (upstream's
//! `ValidatePodResize`).

use kontiki_api::pod::InitContainer;
use kontiki_model::core_v1::{
    Container, OSName, Pod, PodSpec, ResourceRequirements, ResourceResizeRestartPolicy,
};
use kontiki_model::{Field, Map, Quantity, Report};

use super::qos_class;
use crate::pod_spec::resources::is_cpu_or_memory;
use crate::pod_spec::spec::validate_pod;
use crate::validation::{Errors, forbidden_altogether};

type Resources<'a> = Field<'a, ResourceRequirements>;

pub(super) fn validate(pod: Field<'_, Pod>, old_pod: Field<'_, Pod>) -> Errors {
    let new = pod.spec();
    let old = old_pod.spec();
    if old_pod.metadata().is_of_mirror_pod() {
        return vec![forbidden_altogether("static pods cannot be resized")];
    }
    if old.os().name().is(OSName::Windows) {
        return vec![forbidden_altogether("windows pods cannot be resized")];
    }
    let mut errors = Errors::new();
    validate_pod(&mut errors, pod);
    let class = old_pod.status().qos_class();
    if !class.is_empty() && !class.is(qos_class(new)) {
        errors.invalid(
            class.reported_as(new),
            "Pod QOS Class may not change as a result of resizing",
        );
    }
    // A kubelet that reports no resources of running containers does not support resizing.
    let running = old_pod
        .status()
        .container_statuses()
        .iter()
        .find(|s| s.state().running().is_set());
    if running.is_some_and(|status| !status.resources().is_set()) {
        errors.forbidden(new, "Pod running on node without support for resize");
    }
    let has_amounts = |r: Resources<'_>| !r.requests().is_empty() || !r.limits().is_empty();
    let has_pod_resources = has_amounts(new.resources()) || has_amounts(old.resources());
    if has_pod_resources {
        validate_pod_resources(&mut errors, new, old);
    }
    if !validate_same_containers(&mut errors, new, old) {
        return errors;
    }
    for (container, previous) in new
        .init_containers()
        .iter()
        .zip(old.init_containers().iter())
    {
        if !validate_container(&mut errors, container, previous) {
            let why = "only cpu and memory resources for init or sidecar containers are mutable";
            errors.forbidden(container, why);
        }
        let mut policies = container.resize_policy().iter();
        if !container.is_sidecar()
            && !container.equals(previous)
            && policies.any(|p| {
                p.restart_policy()
                    .is(ResourceResizeRestartPolicy::RestartContainer)
            })
        {
            let why = "non-sidecar init containers with a resize policy of RestartContainer cannot \
                       be resized";
            errors.forbidden(container, why);
        }
    }
    for (container, previous) in new.containers().iter().zip(old.containers().iter()) {
        if !validate_container(&mut errors, container, previous) {
            errors.forbidden(new, "only cpu and memory resources are mutable");
        }
    }
    let is_same = new.resources().is_set() == old.resources().is_set()
        && is_resize(new.resources(), old.resources());
    if errors.is_empty() && !has_pod_resources && !is_same {
        errors.forbidden(new, "only cpu and memory resources are mutable");
    }
    errors
}

/// Returns whether the containers are the same.
fn validate_same_containers(
    errors: &mut Errors,
    new: Field<'_, PodSpec>,
    old: Field<'_, PodSpec>,
) -> bool {
    let earlier_errors = errors.len();
    for (noun, new, old) in [
        ("containers", new.containers(), old.containers()),
        (
            "initContainers",
            new.init_containers(),
            old.init_containers(),
        ),
    ] {
        if new.len() != old.len() {
            errors.forbidden(new, format!("{noun} may not be added or removed on resize"));
            continue;
        }
        for (new, old) in new.iter().zip(old.iter()) {
            if !new.name().equals(old.name()) {
                errors.forbidden(
                    new.name(),
                    format!("{noun} may not be renamed or reordered on resize"),
                );
            }
        }
    }
    errors.len() == earlier_errors
}

fn validate_pod_resources(errors: &mut Errors, new: Field<'_, PodSpec>, old: Field<'_, PodSpec>) {
    let previous = old.resources();
    if !new.resources().is_set() && previous.is_set() {
        return errors.forbidden(new.resources(), "pod-level resources cannot be removed");
    }
    validate_not_removed(errors, new.resources(), previous, "pod-level resource");
    if !is_resize(new.resources(), previous) {
        errors.forbidden(
            new,
            "only cpu and memory resources are mutable at pod-level",
        );
    }
}

/// Returns whether nothing but CPU and memory has changed.
fn validate_container(
    errors: &mut Errors,
    new: Field<'_, Container>,
    old: Field<'_, Container>,
) -> bool {
    validate_not_removed(errors, new.resources(), old.resources(), "resource");
    is_resize(new.resources(), old.resources()) && new.resize_policy().equals(old.resize_policy())
}

/// Requests and limits can change, but not be removed.
fn validate_not_removed(errors: &mut Errors, new: Resources<'_>, old: Resources<'_>, noun: &str) {
    for (part, new, old) in [
        ("requests", new.requests(), old.requests()),
        ("limits", new.limits(), old.limits()),
    ] {
        if !old.keys().all(|name| new.entry(name).is_set()) {
            errors.forbidden(new, format!("{noun} {part} cannot be removed"));
        }
    }
}

fn is_resize(new: Resources<'_>, old: Resources<'_>) -> bool {
    fn fixed(amounts: Field<'_, Map<Quantity>>) -> impl Iterator<Item = (&str, Quantity)> {
        let others = amounts.iter().filter(|(name, _)| !is_cpu_or_memory(name));
        others.map(|(name, amount)| (name, amount.get()))
    }
    fixed(new.requests()).eq(fixed(old.requests()))
        && fixed(new.limits()).eq(fixed(old.limits()))
        && new.claims().equals(old.claims())
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::pod_spec::defaults::default_pod_spec;
    use kontiki_json::Value;
    use kontiki_model::Enum;

    fn validate(new: &Value, old: &Value) -> Errors {
        super::validate(Pod::of(new), Pod::of(old))
    }

    fn pod(resources: Value) -> Value {
        let mut p = json!({
            "spec": {"containers": [{"name": "c", "image": "i", "resources": resources}]},
            "status": {"containerStatuses": [{"state": {"running": {}}, "resources": {}}]},
        });
        default_pod_spec(Pod::of_mut(&mut p).spec());
        let class = qos_class(Pod::of(&p).spec()).as_str();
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
        let errors: Vec<String> = validate(&new, &old)
            .iter()
            .map(ToString::to_string)
            .collect();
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
        let mutable = "spec: Forbidden: only cpu and memory resources are mutable";
        assert_eq!(resize_errors(small, other), [mutable]);
    }

    #[test]
    fn empty_pod_resources_are_neither_added_nor_removed() {
        let without = pod(json!({}));
        let mut with = without.clone();
        with["spec"]["resources"] = json!({});
        for (new, old) in [(&with, &without), (&without, &with)] {
            let errors = Vec::from_iter(validate(new, old).iter().map(ToString::to_string));
            assert_eq!(
                errors,
                ["spec: Forbidden: only cpu and memory resources are mutable"]
            );
        }
    }

    #[test]
    fn windows_pods_cannot_be_resized() {
        let pod = json!({"spec": {"os": {"name": "windows"}}});
        let refusal = "[]: Forbidden: windows pods cannot be resized";
        assert_eq!(validate(&pod, &pod)[0].to_string(), refusal);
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
