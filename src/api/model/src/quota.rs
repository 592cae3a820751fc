//! Computes how much of a ResourceQuota an object uses, and whether it matches the quota's scopes
//! (upstream's `pkg/quota/v1/evaluator`). No I/O.

use jiff::{SignedDuration, Timestamp};
use kontiki_api::well_known::DEVICE_CLASS_RESOURCE_PREFIX;
use kontiki_api::{Quantity, Resource};
use kontiki_json::Value;

use crate::field::Field;
use crate::generated::core_v1::{
    PersistentVolumeClaim, Pod, PodAffinity, PodQOSClass, ResourceQuotaScope, ResourceQuotaSpec,
    ScopeSelectorOperator, Service, ServiceType,
};
use crate::generated::resource_v1::{DeviceAllocationMode, DeviceSubRequest, ResourceClaim};
use crate::resource_list::{self, HUGE_PAGES_PREFIX, ResourceField, ResourceList};

// Charges the devices of a ResourceClaim as the extended resource of their DeviceClass, so that
// claims cannot bypass a quota on it.
mod extended_devices;

pub use extended_devices::{ExtendedResourceUsageInputs, owner_of_extended_resource_claim};

const REQUESTS_PREFIX: &str = "requests.";
const LIMITS_PREFIX: &str = "limits.";
/// Separates the name of a storage class from the resource of its claims.
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";
/// The suffix after the name of a DeviceClass in the name of a quota resource.
const CLASS_DEVICES_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// The usage of a request with the allocation mode `All`.
const ALLOCATE_ALL_DEVICE_COUNT: i64 = 32;

/// Resources of pods that need no prefix.
const COMPUTE_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// Resources that can be limited without the prefix `count/`.
const LEGACY_COUNT_RESOURCES: [&str; 4] = [
    "configmaps",
    "resourcequotas",
    "replicationcontrollers",
    "secrets",
];

/// A scope of a quota: a condition for the objects that it counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaScope {
    name: Option<ResourceQuotaScope>,
    operator: Option<ScopeSelectorOperator>,
    values: Vec<String>,
}

/// The scopes of a quota's spec.
pub fn scopes(spec: &Value) -> Vec<QuotaScope> {
    let spec = ResourceQuotaSpec::of(spec);
    let listed = spec.scopes().iter().map(|name| QuotaScope {
        name: name.variant(),
        operator: Some(ScopeSelectorOperator::Exists),
        values: Vec::new(),
    });
    let selected = spec.scope_selector().match_expressions().iter();
    let selected = selected.map(|s| QuotaScope {
        name: s.scope_name().variant(),
        operator: s.operator().variant(),
        values: s.values().to_strings(),
    });
    listed.chain(selected).collect()
}

impl QuotaScope {
    fn selects(&self, value: Option<&str>) -> bool {
        let listed = value.is_some_and(|v| self.values.iter().any(|x| x == v));
        match self.operator {
            Some(ScopeSelectorOperator::In) => listed,
            Some(ScopeSelectorOperator::NotIn) => !listed,
            Some(ScopeSelectorOperator::DoesNotExist) => value.is_none(),
            _ => value.is_some(),
        }
    }

    fn matches_pod(&self, object: &Value) -> bool {
        let pod = Pod::of(object);
        let is_best_effort = pod.status().qos_class().is(PodQOSClass::BestEffort);
        match self.name {
            Some(ResourceQuotaScope::Terminating) => has_active_deadline(object),
            Some(ResourceQuotaScope::NotTerminating) => !has_active_deadline(object),
            Some(ResourceQuotaScope::BestEffort) => is_best_effort,
            Some(ResourceQuotaScope::NotBestEffort) => !is_best_effort,
            Some(ResourceQuotaScope::PriorityClass) => self.selects(
                pod.spec()
                    .priority_class_name()
                    .opt()
                    .filter(|c| !c.is_empty()),
            ),
            Some(ResourceQuotaScope::CrossNamespacePodAffinity) => {
                let affinity = pod.spec().affinity();
                crosses_namespaces(affinity.pod_affinity())
                    || crosses_namespaces(affinity.pod_anti_affinity().cast())
            }
            Some(ResourceQuotaScope::VolumeAttributesClass) | None => false,
        }
    }

    fn matches_claim(&self, claim: &Value) -> bool {
        if self.name != Some(ResourceQuotaScope::VolumeAttributesClass) {
            return false;
        }
        let claim = PersistentVolumeClaim::of(claim);
        let classes = [
            claim.spec().volume_attributes_class_name().get(),
            claim.status().current_volume_attributes_class_name().get(),
            claim
                .status()
                .modify_volume_status()
                .target_volume_attributes_class_name()
                .get(),
        ];
        let mut classes = classes.into_iter().filter(|c| !c.is_empty()).peekable();
        if classes.peek().is_none() {
            return self.selects(None);
        }
        classes.any(|c| self.selects(Some(c)))
    }
}

/// Whether the object matches all scopes. Objects other than pods and claims match none.
pub fn matches_scopes(resource: &Resource, object: &Value, scopes: &[QuotaScope]) -> bool {
    scopes
        .iter()
        .all(|s| match (resource.group, resource.plural) {
            ("", "pods") => s.matches_pod(object),
            ("", "persistentvolumeclaims") => s.matches_claim(object),
            _ => false,
        })
}

/// Whether a pod has the scope `Terminating`, because it has a deadline.
pub fn has_active_deadline(pod: &Value) -> bool {
    Pod::of(pod)
        .spec()
        .active_deadline_seconds()
        .opt()
        .is_some_and(|s| s >= 0)
}

fn crosses_namespaces(affinity: Field<'_, PodAffinity>) -> bool {
    let required = affinity.required_during_scheduling_ignored_during_execution();
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution();
    let mut terms = required
        .iter()
        .chain(preferred.iter().map(|t| t.pod_affinity_term()));
    terms.any(|term| !term.namespaces().is_empty() || term.namespace_selector().is_set())
}

/// Whether quotas support this resource.
pub fn is_supported_resource(resource: &Resource) -> bool {
    let verbs = ["create", "delete", "list", "watch"];
    resource.namespaced && resource.plural != "events" && verbs.iter().all(|v| resource.has_verb(v))
}

/// Whether a limit of this name in a quota is about this resource.
pub fn limit_applies_to_resource(resource: &Resource, name: &str) -> bool {
    if name.strip_prefix("count/") == Some(&resource.group_resource()) {
        return true;
    }
    match (resource.group, resource.plural) {
        ("", "pods") => {
            let unprefixed = name.strip_prefix(REQUESTS_PREFIX).unwrap_or(name);
            let unprefixed = name.strip_prefix(LIMITS_PREFIX).unwrap_or(unprefixed);
            name == "pods"
                || COMPUTE_RESOURCES.contains(&unprefixed)
                || name.starts_with(HUGE_PAGES_PREFIX)
                || name
                    .strip_prefix(REQUESTS_PREFIX)
                    .is_some_and(|n| n.starts_with(HUGE_PAGES_PREFIX) || is_extended(n))
        }
        ("", "services") => matches!(
            name,
            "services" | "services.nodeports" | "services.loadbalancers"
        ),
        ("", "persistentvolumeclaims") => {
            let unprefixed = name
                .split_once(STORAGE_CLASS_INFIX)
                .map_or(name, |(_, n)| n);
            matches!(unprefixed, "persistentvolumeclaims" | "requests.storage")
        }
        ("resource.k8s.io", "resourceclaims") => {
            name.ends_with(CLASS_DEVICES_SUFFIX) || is_extended_request(name)
        }
        ("", plural) => LEGACY_COUNT_RESOURCES.contains(&plural) && plural == name,
        _ => false,
    }
}

/// Whether this is an extended resource.
fn is_extended(name: &str) -> bool {
    name.starts_with(DEVICE_CLASS_RESOURCE_PREFIX)
        || name.contains('/') && !name.contains("kubernetes.io/")
}

/// Whether a limit of this name in a quota is about an extended resource, which pods and
/// [`ExtendedResourceUsageInputs`] use.
pub fn is_extended_request(name: &str) -> bool {
    name.strip_prefix(REQUESTS_PREFIX).is_some_and(is_extended)
}

/// The usage of an object. A ResourceClaim also uses [`ExtendedResourceUsageInputs::usage`].
pub fn usage(resource: &Resource, object: &Value, now: Timestamp) -> ResourceList {
    let one = Quantity::from_units(1);
    let mut out = ResourceList::from([(format!("count/{}", resource.group_resource()), one)]);
    match (resource.group, resource.plural) {
        ("", "pods") if occupies_resources(object, now) => {
            let requests = resource_list::pod_total(object, ResourceField::Requests);
            out.extend(pod_compute_usage(
                &requests,
                &resource_list::pod_total(object, ResourceField::Limits),
            ));
        }
        ("", "services") => out.extend(service_usage(object)),
        ("", "persistentvolumeclaims") => out.extend(pvc_usage(object)),
        ("resource.k8s.io", "resourceclaims") => {
            resource_list::add(&mut out, &device_usage(object));
        }
        ("", plural) if LEGACY_COUNT_RESOURCES.contains(&plural) => {
            out.insert(plural.into(), one);
        }
        _ => {}
    }
    out
}

/// Whether a pod still occupies resources: it has not finished, and its grace period has not
/// passed.
pub fn occupies_resources(pod: &Value, now: Timestamp) -> bool {
    let pod = Pod::of(pod);
    let deleted = pod.metadata().deletion_timestamp().timestamp();
    let deletion = deleted.zip(pod.metadata().deletion_grace_period_seconds().opt());
    !pod.has_finished()
        && deletion
            .is_none_or(|(at, grace)| now.duration_since(at) <= SignedDuration::from_secs(grace))
}

fn pod_compute_usage(requests: &ResourceList, limits: &ResourceList) -> ResourceList {
    let mut out = ResourceList::from([("pods".to_owned(), Quantity::from_units(1))]);
    for (name, q) in requests {
        let is_standard =
            COMPUTE_RESOURCES.contains(&name.as_str()) || name.starts_with(HUGE_PAGES_PREFIX);
        if is_standard {
            out.insert(name.clone(), *q);
        }
        if is_standard || is_extended(name) {
            out.insert(format!("{REQUESTS_PREFIX}{name}"), *q);
        }
    }
    for (name, q) in limits
        .iter()
        .filter(|(n, _)| COMPUTE_RESOURCES.contains(&n.as_str()))
    {
        out.insert(format!("{LIMITS_PREFIX}{name}"), *q);
    }
    out
}

/// Returns the tracked resources that some container does not specify, each with the names of those
/// containers. Quotas on CPU and memory require every container to specify its requests or limits.
pub fn missing_resources<'a>(pod: &'a Value, tracked: &[&'a str]) -> Vec<(&'a str, Vec<&'a str>)> {
    let spec = Pod::of(pod).spec();
    if resource_list::has_pod_level_resources(spec) {
        return Vec::new();
    }
    let mut out = Vec::new();
    for name in tracked.iter().copied() {
        let unprefixed = name.strip_prefix(REQUESTS_PREFIX).unwrap_or(name);
        let unprefixed = name.strip_prefix(LIMITS_PREFIX).unwrap_or(unprefixed);
        if !matches!(unprefixed, "cpu" | "memory") {
            continue;
        }
        let side = if name.starts_with(LIMITS_PREFIX) {
            ResourceField::Limits
        } else {
            ResourceField::Requests
        };
        let lacking = spec
            .lasting_containers()
            .filter(|c| !side.of(c.resources()).entry(unprefixed).is_set());
        let mut names = Vec::from_iter(lacking.map(|c| c.name().get()));
        names.sort_unstable();
        if !names.is_empty() {
            out.push((name, names));
        }
    }
    out
}

fn service_usage(service: &Value) -> ResourceList {
    let spec = Service::of(service).spec();
    let (ports, kind) = (spec.ports(), spec.type_().variant());
    let allocates = spec.allocate_load_balancer_node_ports().opt() != Some(false);
    let node_ports = match kind {
        Some(ServiceType::NodePort) => ports.len(),
        Some(ServiceType::LoadBalancer) if allocates => ports.len(),
        Some(ServiceType::LoadBalancer) => {
            ports.iter().filter(|p| p.node_port().get() != 0).count()
        }
        _ => 0,
    };
    let amount = |n: usize| Quantity::from_units(i64::try_from(n).unwrap_or(i64::MAX));
    let balancers = usize::from(kind == Some(ServiceType::LoadBalancer));
    [
        ("services", 1),
        ("services.nodeports", node_ports),
        ("services.loadbalancers", balancers),
    ]
    .map(|(name, n)| (name.to_owned(), amount(n)))
    .into()
}

fn pvc_usage(claim: &Value) -> ResourceList {
    let claim = PersistentVolumeClaim::of(claim);
    let allocated = claim.status().allocated_resources().entry("storage").get();
    let requested = claim.spec().resources().requests().entry("storage").opt();
    let size = requested.map(|size| size.max(allocated).rounded_up_to_integer());
    let class = claim.class();
    let count = ("persistentvolumeclaims", Quantity::from_units(1));
    let mut out = ResourceList::new();
    for (name, q) in [count]
        .into_iter()
        .chain(size.map(|q| ("requests.storage", q)))
    {
        if !class.is_empty() {
            out.insert(format!("{class}{STORAGE_CLASS_INFIX}{name}"), q);
        }
        out.insert(name.into(), q);
    }
    out
}

/// The maximum number of devices of each class that a claim can get.
fn device_usage(claim: &Value) -> ResourceList {
    let usage_of = |request: Field<'_, DeviceSubRequest>| {
        let n = match request.allocation_mode().variant() {
            Some(DeviceAllocationMode::All) => ALLOCATE_ALL_DEVICE_COUNT,
            Some(DeviceAllocationMode::ExactCount) => request.count().get(),
            None => 0,
        };
        let class = request.device_class_name().get();
        ResourceList::from([(
            format!("{class}{CLASS_DEVICES_SUFFIX}"),
            Quantity::from_units(n),
        )])
    };
    let mut out = ResourceList::new();
    for request in ResourceClaim::of(claim).spec().devices().requests().iter() {
        let mut largest = ResourceList::new();
        for alternative in request.first_available().iter() {
            resource_list::max_assign(&mut largest, &usage_of(alternative));
        }
        if let Some(exact) = request.exactly().present() {
            largest = usage_of(exact.cast());
        }
        resource_list::add(&mut out, &largest);
    }
    out
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use kontiki_api::catalogue::{by_name, known};

    #[test]
    fn a_pod_with_an_endless_grace_period_keeps_its_resources() {
        let metadata = json!({"deletionTimestamp": "2020-01-01T00:00:00Z", "deletionGracePeriodSeconds": i64::MAX});
        assert!(occupies_resources(
            &json!({"metadata": metadata}),
            Timestamp::MAX
        ));
    }

    fn format_usage(amounts: &ResourceList) -> String {
        let all = amounts.iter().map(|(name, q)| format!("{name}={q}"));
        all.collect::<Vec<_>>().join(" ")
    }

    fn usage_text(resource: &Resource, o: &Value) -> String {
        format_usage(&usage(
            resource,
            o,
            "2026-01-01T00:01:00Z".parse().expect("a time"),
        ))
    }

    #[test]
    fn pods_count_until_they_finish() {
        let resources = json!({"requests": {"cpu": "600m", "example.com/x": "2"}, "limits": {"cpu": "1", "hugepages-2Mi": "2Mi"}});
        let mut pod = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        let all =
            "count/pods=1 cpu=600m limits.cpu=1 pods=1 requests.cpu=600m requests.example.com/x=2";
        assert_eq!(usage_text(known::pods(), &pod), all);
        for name in all.split(' ').filter_map(|part| part.split('=').next()) {
            assert!(limit_applies_to_resource(known::pods(), name), "{name}");
        }
        for name in [
            "services",
            "count/services",
            "requests.storage",
            "requests.x",
        ] {
            assert!(!limit_applies_to_resource(known::pods(), name), "{name}");
        }
        let deleted = |at: &str| json!({"deletionTimestamp": at, "deletionGracePeriodSeconds": 30});
        pod["metadata"] = deleted("2026-01-01T00:00:50Z");
        assert_eq!(
            usage_text(known::pods(), &pod),
            all,
            "the grace period has not passed"
        );
        pod["metadata"] = deleted("2026-01-01T00:00:20Z");
        assert_eq!(usage_text(known::pods(), &pod), "count/pods=1");
        pod["metadata"] = json!({});
        pod["status"] = json!({"phase": "Failed"});
        assert_eq!(usage_text(known::pods(), &pod), "count/pods=1");
    }

    #[test]
    fn other_objects_count_as_in_kubernetes() {
        let services = known::services();
        let ports = json!([{"port": 1, "nodePort": 30000}, {"port": 2}]);
        let service = |kind: &str, all: bool| json!({"spec": {"type": kind, "ports": ports, "allocateLoadBalancerNodePorts": all}});
        let counts = |ports: u8, balancers: u8| {
            format!(
                "count/services=1 services=1 services.loadbalancers={balancers} services.nodeports={ports}"
            )
        };
        assert_eq!(
            usage_text(services, &service("ClusterIP", true)),
            counts(0, 0)
        );
        assert_eq!(
            usage_text(services, &service("NodePort", true)),
            counts(2, 0)
        );
        assert_eq!(
            usage_text(services, &service("LoadBalancer", true)),
            counts(2, 1)
        );
        assert_eq!(
            usage_text(services, &service("LoadBalancer", false)),
            counts(1, 1)
        );
        let claims = by_name("", "v1", "persistentvolumeclaims").expect("claims");
        let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
        let all = "count/persistentvolumeclaims=1 gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
                   gold.storageclass.storage.k8s.io/requests.storage=1Gi persistentvolumeclaims=1 requests.storage=1Gi";
        assert_eq!(usage_text(claims, &claim), all);
        for name in all.split(' ').filter_map(|part| part.split('=').next()) {
            assert!(limit_applies_to_resource(claims, name), "{name}");
        }
        assert_eq!(
            usage_text(known::deployments(), &json!({})),
            "count/deployments.apps=1"
        );
        assert_eq!(
            usage_text(known::secrets(), &json!({})),
            "count/secrets=1 secrets=1"
        );
        let devices = by_name("resource.k8s.io", "v1", "resourceclaims").expect("claims");
        let exact =
            |n: i64| json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": n});
        let requests = json!([{"exactly": exact(2)}, {"firstAvailable": [exact(1), exact(3)]}]);
        assert_eq!(
            usage_text(
                devices,
                &json!({"spec": {"devices": {"requests": requests}}})
            ),
            "count/resourceclaims.resource.k8s.io=1 gpu.deviceclass.resource.k8s.io/devices=5"
        );
    }

    #[test]
    fn scopes_select_pods() {
        let expression = |operator: &str| {
            let one =
                json!({"scopeName": "PriorityClass", "operator": operator, "values": ["high"]});
            json!({"scopeSelector": {"matchExpressions": [one]}})
        };
        let high = json!({"spec": {"priorityClassName": "high", "activeDeadlineSeconds": 5}, "status": {"qosClass": "BestEffort"}});
        let other = json!({"spec": {"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"namespaces": ["x"]}]}}}});
        for (spec, has_high, has_other) in [
            (json!({}), true, true),
            (
                json!({"scopes": ["Terminating", "BestEffort"]}),
                true,
                false,
            ),
            (
                json!({"scopes": ["NotTerminating", "NotBestEffort"]}),
                false,
                true,
            ),
            (
                json!({"scopes": ["CrossNamespacePodAffinity"]}),
                false,
                true,
            ),
            (json!({"scopes": ["PriorityClass"]}), true, false),
            (expression("In"), true, false),
            (expression("NotIn"), false, true),
            (expression("DoesNotExist"), false, true),
        ] {
            let scopes = scopes(&spec);
            let has = |pod: &Value| matches_scopes(known::pods(), pod, &scopes);
            assert_eq!((has(&high), has(&other)), (has_high, has_other), "{spec}");
            assert_eq!(
                matches_scopes(known::secrets(), &high, &scopes),
                scopes.is_empty()
            );
        }
    }

    #[test]
    fn containers_have_to_state_tracked_resources() {
        let pod = json!({"spec": {"containers": [{"name": "b"}, {"name": "a", "resources": {"requests": {"cpu": "1"}}}]}});
        assert_eq!(
            missing_resources(&pod, &["limits.memory", "pods", "requests.cpu"]),
            [
                ("limits.memory", vec!["a", "b"]),
                ("requests.cpu", vec!["b"])
            ]
        );
    }
}
