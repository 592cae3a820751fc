//! Validation of resource requests and limits.

use kontiki_api::names::qualified_name_errors;
use kontiki_model::core_v1::{
    ContainerResizePolicy, OSName, PodSpec, ResourceName, ResourceRequirements,
    ResourceResizeRestartPolicy as ResizeRestart,
};
use kontiki_model::resource_list::{ResourceField, containers_total};
use kontiki_model::{Enum, Field, FieldMut, List, Map, Quantity, Report};

use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::{Errors, NOT_NEGATIVE_MESSAGE};

const HUGE_PAGES: &str = "hugepages-";
/// The resources that decide the QoS class, and that can be resized.
pub(crate) const CPU_AND_MEMORY: [ResourceName; 2] = [ResourceName::Cpu, ResourceName::Memory];

/// Validates the name of a resource, which is the key of the amount.
type NameRule = fn(&mut Errors, Field<'_, Quantity>, &str);

pub(crate) fn is_cpu_or_memory(name: &str) -> bool {
    CPU_AND_MEMORY.iter().any(|known| known.as_str() == name)
}

pub(super) fn is_huge_pages(name: &str) -> bool {
    name.starts_with(HUGE_PAGES)
}

/// Whether this is a known resource name without a domain.
pub(crate) fn is_standard_resource(name: &str) -> bool {
    ResourceName::parse(name).is_some()
        || is_huge_pages(name.strip_prefix("requests.").unwrap_or(name))
}

/// Whether a name has no domain, or one of Kubernetes.
pub(crate) fn is_native_resource(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether a name is that of an extended resource, for which a quota can have a name as well.
pub(crate) fn is_extended_resource(name: &str) -> bool {
    !is_native_resource(name)
        && !name.starts_with("requests.")
        && qualified_name_errors(&format!("requests.{name}")).is_empty()
}

/// Whether quantities of the resource have to be integers.
fn is_integer_resource(name: &str) -> bool {
    use ResourceName as R;
    match R::parse(name) {
        Some(R::Pods | R::Resourcequotas | R::Replicationcontrollers) => true,
        Some(R::Services | R::ServicesNodeports | R::ServicesLoadbalancers) => true,
        Some(R::Secrets | R::Configmaps | R::Persistentvolumeclaims) => true,
        Some(_) => false,
        None => is_extended_resource(name),
    }
}

/// Validates the name of a resource, with the path of `at`. Returns whether it is valid.
pub(crate) fn validate_resource_name<T: ?Sized>(
    errors: &mut Errors,
    at: Field<'_, T>,
    name: &str,
) -> bool {
    if ResourceName::parse(name).is_some() {
        return true;
    }
    let mut messages = qualified_name_errors(name);
    if messages.is_empty() && !name.contains('/') && !is_standard_resource(name) {
        messages.push("must be a standard resource type or fully qualified".into());
    }
    let is_valid = messages.is_empty();
    errors.invalid_each_showing(at, name, messages);
    is_valid
}

/// Validates that an amount is not negative, and is an integer if the resource is indivisible.
pub(crate) fn validate_quantity(errors: &mut Errors, amount: Field<'_, Quantity>, name: &str) {
    let quantity = amount.get();
    if quantity.is_negative() {
        errors.invalid(amount, NOT_NEGATIVE_MESSAGE);
    }
    if !quantity.is_integer() && is_integer_resource(name) {
        errors.invalid(amount, "must be an integer");
    }
}

/// Rounds amounts away from zero to thousandths, as upstream does for every list of resources.
pub(crate) fn round_to_millis(amounts: FieldMut<'_, Map<Quantity>>) {
    for (_, mut amount) in amounts.entries() {
        // Only these canonical forms can be finer.
        let text = amount.read().cast::<str>().get();
        if text.ends_with(['n', 'u']) || text.contains("e-") {
            let exact = amount.read().get();
            let rounded = match exact.is_negative() {
                true => Quantity::from_millis(-(Quantity::ZERO - exact).millis()),
                false => Quantity::from_millis(exact.millis()),
            };
            if rounded != exact {
                amount.set_json(rounded.to_string());
            }
        }
    }
}

pub(super) fn validate_container_resources(
    errors: &mut Errors,
    resources: Field<'_, ResourceRequirements>,
) {
    validate_requirements(
        errors,
        resources,
        resources.limits(),
        validate_container_resource_name,
    );
}

/// Validates the overhead of a pod or of a RuntimeClass, which upstream reports as limits.
pub(crate) fn validate_overhead(errors: &mut Errors, overhead: Field<'_, Map<Quantity>>) {
    let resources = Field::<ResourceRequirements>::unset().reported_as(overhead);
    let limits = overhead.reported_as(resources.limits());
    validate_requirements(errors, resources, limits, validate_container_resource_name);
}

pub(crate) fn validate_container_resource_name<T: ?Sized>(
    errors: &mut Errors,
    amount: Field<'_, T>,
    name: &str,
) {
    validate_resource_name(errors, amount, name);
    let is_standard =
        is_pod_level_resource(name) || name == ResourceName::EphemeralStorage.as_str();
    if !name.contains('/') && !is_standard {
        errors.invalid_showing(amount, name, "must be a standard resource for containers");
    } else if !is_native_resource(name) && !is_extended_resource(name) {
        errors.invalid_showing(
            amount,
            name,
            "doesn't follow extended resource name standard",
        );
    }
}

fn validate_pod_resource_name(errors: &mut Errors, amount: Field<'_, Quantity>, name: &str) {
    if validate_resource_name(errors, amount, name) && !is_pod_level_resource(name) {
        let supported = ["cpu", HUGE_PAGES, "memory"];
        errors.not_supported(
            Field::<str>::root(&name.into()).reported_as(amount),
            &supported,
        );
    }
}

/// Whether pod-level requests can name the resource.
pub(super) fn is_pod_level_resource(name: &str) -> bool {
    is_cpu_or_memory(name) || is_huge_pages(name)
}

fn validate_requirements<'a>(
    errors: &mut Errors,
    resources: Field<'a, ResourceRequirements>,
    limits: Field<'a, Map<Quantity>>,
    validate_name: NameRule,
) {
    let requests = resources.requests();
    let mut has_huge_pages = false;
    let mut has_cpu_or_memory = false;
    for (name, amount) in limits.iter().chain(requests.iter()) {
        validate_name(errors, amount, name);
        validate_quantity(errors, amount, name);
        has_cpu_or_memory |= is_cpu_or_memory(name);
        if let Some(size) = name.strip_prefix(HUGE_PAGES) {
            has_huge_pages = true;
            let size = size
                .parse()
                .ok()
                .filter(|size: &Quantity| size.is_integer() && *size > Quantity::ZERO);
            let quantity = amount.get();
            if size.is_none_or(|size| quantity.to_int_rounded_up() % size.to_int_rounded_up() != 0)
            {
                errors.invalid(
                    amount,
                    format!("{quantity} is not positive integer multiple of {name}"),
                );
            }
        }
    }
    for (name, request) in requests.iter() {
        let can_overcommit = is_native_resource(name) && !is_huge_pages(name);
        let (relation, limit) = match limits.entry(name).opt() {
            Some(limit) if !can_overcommit && request.get() != limit => ("equal to", limit),
            Some(limit) if request.get() > limit => ("less than or equal to", limit),
            None if !can_overcommit => {
                errors.required(limits, "Limit must be set for non overcommitable resources");
                continue;
            }
            _ => continue,
        };
        errors.invalid(
            request.reported_as(requests),
            format!("must be {relation} {name} limit of {limit}"),
        );
    }
    if has_huge_pages && !has_cpu_or_memory {
        errors.forbidden(resources, "HugePages require cpu or memory");
    }
}

/// Validates pod-level requests and limits.
pub(super) fn validate_pod_resources(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    let Some(resources) = spec.resources().present() else {
        return;
    };
    if spec.os().name().is(OSName::Windows) {
        return errors.forbidden(resources, "may not be set for a windows pod");
    }
    errors.check_unset(
        resources.claims(),
        "claims may not be set for Resources at pod-level",
    );
    validate_requirements(
        errors,
        resources,
        resources.limits(),
        validate_pod_resource_name,
    );
    for (field, amounts, noun) in [
        (ResourceField::Requests, resources.requests(), "requests"),
        (ResourceField::Limits, resources.limits(), "limits"),
    ] {
        for (name, total) in containers_total(spec, field) {
            // The limits of the containers may exceed that of the pod, except for huge pages.
            let is_bounded = field == ResourceField::Requests || is_huge_pages(&name);
            let amount = amounts.entry(&name);
            if is_bounded && amount.opt().is_some_and(|amount| total > amount) {
                let why = format!(
                    "must be greater than or equal to aggregate container {noun} of {total}"
                );
                errors.invalid(amount, why);
            }
        }
    }
    for (index, container) in spec.containers().iter().enumerate() {
        for (name, limit) in container.resources().limits().iter() {
            if let Some(max) = resources
                .limits()
                .entry(name)
                .opt()
                .filter(|max| limit.get() > *max)
            {
                let path = resources.error_path().child("containers").index(index);
                let why = format!("must be less than or equal to pod limits of {max}");
                errors.invalid(limit.reported_at(&path.key(name).child("limits")), why);
            }
        }
    }
}

pub(super) fn validate_resize_policy(
    errors: &mut Errors,
    policies: Field<'_, List<ContainerResizePolicy>>,
    never_restarts: bool,
) {
    let mut seen = Seen::new();
    for policy in policies.iter() {
        errors.check_unique(policy.resource_name().reported_as(policy), &mut seen);
        errors.check_required_enum(
            policy.resource_name().reported_as(policies),
            &CPU_AND_MEMORY,
        );
        let restart = policy.restart_policy().reported_as(policies);
        errors.check_required_known(restart);
        if never_restarts && !restart.is(ResizeRestart::NotRequired) {
            errors.invalid(
                restart,
                "must be 'NotRequired' when pod `restartPolicy` is 'Never'",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cases::errors_at;
    use kontiki_json::Value;
    use kontiki_json::json;

    fn error_fields(r: Value) -> Vec<String> {
        let e = errors_at("r", &r, validate_container_resources);
        e.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn requests_stay_within_limits() {
        assert!(
            error_fields(
                json!({"limits": {"cpu": "1"}, "requests": {"cpu": "500m", "memory": "1Gi"}})
            )
            .is_empty()
        );
        assert_eq!(
            error_fields(json!({"limits": {"cpu": "1"}, "requests": {"cpu": "2"}})),
            ["r.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1"]
        );
        assert_eq!(
            error_fields(json!({"limits": {"cpu": "-1"}})),
            ["r.limits[cpu]: Invalid value: \"-1\": must be greater than or equal to 0"]
        );
    }

    #[test]
    fn pod_level_requests_cover_those_of_containers() {
        let resources = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1", "x.io/gpu": "1"}});
        let c = json!({"resources": {"requests": {"cpu": "600m"}, "limits": {"cpu": "2"}}});
        let spec = json!({"containers": [c, c], "resources": resources});
        let errors = errors_at("", &spec, validate_pod_resources);
        let fields = crate::testing::error_paths(&errors);
        assert_eq!(
            fields,
            [
                "resources.limits[x.io/gpu]",
                "resources.requests[cpu]",
                "resources.containers[0][cpu].limits",
                "resources.containers[1][cpu].limits"
            ]
        );
    }

    #[test]
    fn resize_policies_name_known_resources() {
        let resize_errors = |all: Value, never_restarts| {
            errors_at("r", &all, |e, all| {
                validate_resize_policy(e, all, never_restarts);
            })
            .len()
        };
        let cpu = |policy: &str| json!({"resourceName": "cpu", "restartPolicy": policy});
        assert_eq!(resize_errors(json!([cpu("NotRequired")]), true), 0);
        assert_eq!(resize_errors(json!([cpu("RestartContainer")]), true), 1);
        assert_eq!(
            resize_errors(json!([cpu("NotRequired"), cpu("x")]), false),
            2
        );
    }

    #[test]
    fn unknown_names_are_refused_twice() {
        assert_eq!(error_fields(json!({"limits": {"foo": "1"}})).len(), 2);
        assert!(error_fields(json!({"limits": {"example.com/foo": "1"}})).is_empty());
    }

    #[test]
    fn extended_resources_are_integers_and_not_overcommitted() {
        assert_eq!(
            error_fields(json!({"requests": {"example.com/foo": "1"}})).len(),
            1
        );
        assert_eq!(
            error_fields(json!({"limits": {"example.com/foo": "1500m"}})).len(),
            1
        );
        assert_eq!(
            error_fields(
                json!({"limits": {"example.com/foo": "2"}, "requests": {"example.com/foo": "1"}})
            )
            .len(),
            1
        );
    }
}
