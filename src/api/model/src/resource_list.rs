//! Resource lists, and the sum of the requests and limits of a pod (upstream's
//! `component-helpers/resource`).

use std::collections::BTreeMap;

use kontiki_api::pod::InitContainer;
use kontiki_json::Value;

use crate::field::Field;
use crate::generated::core_v1::{Container, Pod, PodConditionType, PodSpec, ResourceRequirements};
use crate::types::{Map, Quantity};

/// Quantities by resource name, as in `resources.requests`.
pub type ResourceList = BTreeMap<String, Quantity>;

/// The resources that can have pod-level requests and limits.
const POD_LEVEL: [&str; 2] = ["cpu", "memory"];
/// The prefix of huge pages.
pub const HUGE_PAGES_PREFIX: &str = "hugepages-";

impl Field<'_, Map<Quantity>> {
    /// The amounts; values that are not quantities are left out.
    pub fn amounts(&self) -> ResourceList {
        self.iter()
            .filter_map(|(name, q)| Some((name.to_owned(), q.opt()?)))
            .collect()
    }
}

/// The resource list with quantities in canonical form.
pub fn to_json(amounts: &ResourceList) -> Value {
    let entries = amounts.iter();
    entries
        .map(|(name, q)| (name.clone(), Value::from(q.to_string())))
        .collect()
}

/// Adds the quantities of `more`.
pub fn add(to: &mut ResourceList, more: &ResourceList) {
    for (name, q) in more {
        to.entry(name.clone())
            .and_modify(|sum| *sum = *sum + *q)
            .or_insert(*q);
    }
}

/// Raises each quantity to at least that of `other`.
pub fn max_assign(to: &mut ResourceList, other: &ResourceList) {
    for (name, q) in other {
        to.entry(name.clone())
            .and_modify(|most| *most = (*most).max(*q))
            .or_insert(*q);
    }
}

/// Selects the requests or the limits of a container or pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceField {
    /// `resources.requests`
    Requests,
    /// `resources.limits`
    Limits,
}

impl ResourceField {
    /// This field of a container's or a pod's resources.
    pub fn of(self, resources: Field<'_, ResourceRequirements>) -> Field<'_, Map<Quantity>> {
        match self {
            ResourceField::Requests => resources.requests(),
            ResourceField::Limits => resources.limits(),
        }
    }
}

/// Whether a pod has pod-level requests or limits.
pub fn has_pod_level_resources(spec: Field<'_, PodSpec>) -> bool {
    let resources = spec.resources();
    resources
        .requests()
        .keys()
        .chain(resources.limits().keys())
        .any(is_pod_level)
}

fn is_pod_level(name: &str) -> bool {
    POD_LEVEL.contains(&name) || name.starts_with(HUGE_PAGES_PREFIX)
}

/// The requests or limits of a pod spec: the sum of containers and sidecars, or the largest init
/// container together with the sidecars that start before it, whichever is larger. Pod-level
/// resources take precedence.
pub fn pod_total_without_overhead(pod: &Value, field: ResourceField) -> ResourceList {
    let spec = Pod::of(pod).spec();
    let mut total = containers_total(spec, field);
    apply_pod_level_resources(spec, field, &mut total);
    total
}

/// [`pod_total_without_overhead`] without pod-level resources.
pub fn containers_total(spec: Field<'_, PodSpec>, field: ResourceField) -> ResourceList {
    sum_containers(spec, &|c| field.of(c.resources()).amounts())
}

/// The resources that a pod occupies on its node: [`pod_total_without_overhead`] with the pod
/// overhead; during a resize, the larger of the actual and the desired resources.
pub fn pod_total(pod: &Value, field: ResourceField) -> ResourceList {
    let pod = Pod::of(pod);
    let infeasible = pod
        .condition(PodConditionType::PodResizePending)
        .reason()
        .get()
        == "Infeasible";
    let mut total = sum_containers(pod.spec(), &|c| {
        let spec = field.of(c.resources()).amounts();
        let status = pod
            .status()
            .lasting_containers()
            .find(|s| s.name().get() == c.name().get());
        let Some(status) = status.filter(|s| s.resources().is_set()) else {
            return spec;
        };
        let mut actual = field.of(status.resources()).amounts();
        if field == ResourceField::Requests {
            max_assign(&mut actual, &status.allocated_resources().amounts());
        }
        if !infeasible {
            max_assign(&mut actual, &spec);
        }
        actual
    });
    apply_pod_level_resources(pod.spec(), field, &mut total);
    for (name, q) in pod.spec().overhead().amounts() {
        match (total.get_mut(&name), field) {
            (Some(sum), ResourceField::Requests) => *sum = *sum + q,
            (Some(sum), ResourceField::Limits) if !sum.is_zero() => *sum = *sum + q,
            (None, ResourceField::Requests) => drop(total.insert(name, q)),
            _ => {}
        }
    }
    total
}

fn apply_pod_level_resources(
    spec: Field<'_, PodSpec>,
    field: ResourceField,
    total: &mut ResourceList,
) {
    let amounts = field.of(spec.resources()).amounts();
    total.extend(amounts.into_iter().filter(|(name, _)| is_pod_level(name)));
}

fn sum_containers(
    spec: Field<'_, PodSpec>,
    resources_of: &dyn Fn(Field<'_, Container>) -> ResourceList,
) -> ResourceList {
    let mut running = ResourceList::new();
    for c in spec.containers().iter() {
        add(&mut running, &resources_of(c));
    }
    let (mut sidecars, mut init_peak) = (ResourceList::new(), ResourceList::new());
    for c in spec.init_containers().iter() {
        let mut needed = resources_of(c);
        if c.is_sidecar() {
            add(&mut running, &needed);
            add(&mut sidecars, &needed);
        }
        // The peak already has the sidecars' amounts of the resources that this container lacks.
        for (name, amount) in &mut needed {
            match sidecars.get(name) {
                Some(total) if c.is_sidecar() => *amount = *total,
                Some(total) => *amount = *amount + *total,
                None => {}
            }
        }
        max_assign(&mut init_peak, &needed);
    }
    max_assign(&mut running, &init_peak);
    running
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn container(cpu: &str, more: &Value) -> Value {
        let mut c = json!({"name": cpu, "resources": {"requests": {"cpu": cpu}}});
        let more = more.as_object().expect("an object").clone();
        c.as_object_mut().expect("an object").extend(more);
        c
    }

    fn cpu(amounts: &ResourceList) -> String {
        amounts["cpu"].to_string()
    }

    #[test]
    fn init_containers_add_to_the_sidecars_before_them() {
        let sidecar = json!({"restartPolicy": "Always"});
        let pod = json!({"spec": {
            "containers": [container("1", &json!({})), container("500m", &json!({}))],
            "initContainers": [container("2", &json!({})), container("100m", &sidecar), container("3", &json!({}))],
            "overhead": {"cpu": "10m"},
        }});
        assert_eq!(
            cpu(&pod_total_without_overhead(&pod, ResourceField::Requests)),
            "3100m"
        );
        assert_eq!(cpu(&pod_total(&pod, ResourceField::Requests)), "3110m");
        assert!(
            pod_total(&pod, ResourceField::Limits).is_empty(),
            "overhead is no limit"
        );
    }

    #[test]
    fn pod_level_resources_take_precedence() {
        let pod = json!({"spec": {
            "containers": [container("1", &json!({}))],
            "resources": {"requests": {"cpu": "4", "example.com/x": "1"}},
        }});
        assert!(has_pod_level_resources(Pod::of(&pod).spec()));
        assert_eq!(
            cpu(&pod_total_without_overhead(&pod, ResourceField::Requests)),
            "4"
        );
        assert_eq!(
            pod_total_without_overhead(&pod, ResourceField::Requests).len(),
            1
        );
    }

    #[test]
    fn a_resize_counts_the_larger_resources() {
        let with_conditions = |conditions: Value| {
            let status = json!([{"name": "1", "resources": {"requests": {"cpu": "300m"}}, "allocatedResources": {"cpu": "400m"}}]);
            let pod = json!({
                "spec": {"containers": [container("1", &json!({}))]},
                "status": {"containerStatuses": status, "conditions": conditions},
            });
            cpu(&pod_total(&pod, ResourceField::Requests))
        };
        assert_eq!(with_conditions(json!([])), "1");
        let never = json!([{"type": "PodResizePending", "reason": "Infeasible"}]);
        assert_eq!(with_conditions(never), "400m");
    }
}
