//! Requests and limits of containers, and the values derived from them: QoS class, cgroup paths,
//! CPU shares and quotas, OOM scores. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_api::Quantity;
use kontiki_api::core_v1::PodQOSClass;
use kontiki_api::pod::InitContainer;
use kontiki_api::quantity::QuantityFormat;
use kontiki_host::cgroups::CgroupLimits;

use super::{Container, JsonQuantity, Pod, ResourceRequirements};
use crate::runtime::cri::v1 as cri;

const CPU_SHARES_MIN: i64 = 2;
const CPU_SHARES_MAX: i64 = 262_144;
const CPU_SHARES_PER_CORE: i64 = 1024;
const CPU_PERIOD_US: i64 = 100_000;
const CPU_QUOTA_US_MIN: i64 = 1_000;
/// The priority of `system-cluster-critical`.
pub const CLUSTER_CRITICAL_PRIORITY: i64 = 2_000_000_000;
/// The priority of `system-node-critical`.
const NODE_CRITICAL_PRIORITY: i64 = 2_000_001_000;
const OOM_SCORE_GUARANTEED: i64 = -997;
/// The resource of local storage.
pub const EPHEMERAL_STORAGE: &str = "ephemeral-storage";
/// Resources that can be changed while a container runs.
pub const RESIZABLE_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// The most CPUs, and the most bytes or devices, that a request or a limit counts as. No machine
/// has that many, and their sums and products cannot overflow.
const CPUS_MAX: i64 = 1 << 20;
const AMOUNT_MAX: i64 = 1 << 50;

fn bounded(resource: &str, amount: &JsonQuantity) -> Quantity {
    let max = if resource == "cpu" {
        CPUS_MAX
    } else {
        AMOUNT_MAX
    };
    amount.quantity().min(Quantity::from_units(max))
}

impl ResourceRequirements {
    /// Whether the request or the limit of a resource differs, whatever the notation of the
    /// quantities.
    pub fn differs(&self, other: &ResourceRequirements, resource: &str) -> bool {
        let amount =
            |m: &BTreeMap<String, JsonQuantity>| m.get(resource).map(JsonQuantity::quantity);
        amount(&self.requests) != amount(&other.requests)
            || amount(&self.limits) != amount(&other.limits)
    }

    /// The limit of a resource.
    pub fn limit(&self, resource: &str) -> Option<Quantity> {
        self.limits
            .get(resource)
            .map(|q| bounded(resource, q))
            .filter(|q| !q.is_zero())
    }

    /// The request of a resource, which defaults to the limit.
    pub fn request(&self, resource: &str) -> Option<Quantity> {
        self.requests
            .get(resource)
            .map(|q| bounded(resource, q))
            .or_else(|| self.limit(resource))
    }

    /// The bytes of memory that are requested.
    pub(crate) fn memory_request_bytes(&self) -> i64 {
        let request = self.request("memory");
        request.map_or(0, Quantity::to_int_rounded_up)
    }
}

/// The quality-of-service class of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the values are core/v1's")]
pub enum Qos {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl Qos {
    pub(crate) const ALL: [Qos; 3] = [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort];

    /// The class in the pod's status, or else computed by the same rules as in the API server.
    pub fn of(pod: &Pod) -> Qos {
        match pod.status.qos_class.variant() {
            Some(PodQOSClass::Guaranteed) => return Qos::Guaranteed,
            Some(PodQOSClass::Burstable) => return Qos::Burstable,
            Some(PodQOSClass::BestEffort) => return Qos::BestEffort,
            _ => {}
        }
        let (mut has_resources, mut guaranteed) = (false, true);
        let mut count = |resources: &ResourceRequirements| {
            for r in RESIZABLE_RESOURCES {
                let (request, limit) = (
                    resources.request(r).filter(|q| !q.is_zero()),
                    resources.limit(r),
                );
                has_resources |= request.is_some() || limit.is_some();
                guaranteed &= limit.is_some() && request == limit;
            }
        };
        match &pod.spec.resources {
            Some(pod_level) => count(pod_level),
            None => pod.all_containers().for_each(|c| count(&c.resources)),
        }
        match (has_resources, guaranteed) {
            (false, _) => Qos::BestEffort,
            (true, true) => Qos::Guaranteed,
            (true, false) => Qos::Burstable,
        }
    }

    /// The class as the API writes it.
    pub fn class(self) -> PodQOSClass {
        match self {
            Qos::Guaranteed => PodQOSClass::Guaranteed,
            Qos::Burstable => PodQOSClass::Burstable,
            Qos::BestEffort => PodQOSClass::BestEffort,
        }
    }

    /// The cgroup of the class, such as `/kubepods/burstable`.
    pub(crate) fn cgroup(self, cgroup_root: &str) -> String {
        let below_kubepods = match self {
            Qos::Guaranteed => "",
            Qos::Burstable => "/burstable",
            Qos::BestEffort => "/besteffort",
        };
        kubepods_cgroup(cgroup_root) + below_kubepods
    }
}

/// The parent cgroup of all pods, such as `/kubepods`.
pub fn kubepods_cgroup(cgroup_root: &str) -> String {
    format!("{}/kubepods", cgroup_root.trim_end_matches('/'))
}

/// The cgroup of a pod, such as `/kubepods/burstable/pod<uid>`.
pub fn pod_cgroup(cgroup_root: &str, pod: &Pod) -> String {
    let class = Qos::of(pod).cgroup(cgroup_root);
    format!("{class}/pod{}", pod.metadata.uid)
}

/// The control groups that a pod of this uid can have, one for each QoS class.
pub fn pod_cgroups_for_all_qos_classes(cgroup_root: &str, uid: &str) -> [String; 3] {
    Qos::ALL.map(|q| format!("{}/pod{uid}", q.cgroup(cgroup_root)))
}

/// CPU shares for a CPU request.
pub fn milli_cpu_to_shares(millis: i64) -> i64 {
    (millis.saturating_mul(CPU_SHARES_PER_CORE) / 1000).clamp(CPU_SHARES_MIN, CPU_SHARES_MAX)
}

/// The CPU quota in µs for each period of 100 ms.
pub fn milli_cpu_to_quota(millis: i64) -> i64 {
    (millis.min(CPUS_MAX * 1000) * CPU_PERIOD_US / 1000).max(CPU_QUOTA_US_MIN)
}

/// A resource's sum over a pod: the highest sum of containers that run at the same time.
pub(crate) fn peak_sum_over_containers(
    pod: &Pod,
    amount_of: impl Fn(&Container) -> Option<i64>,
) -> i64 {
    let add = |a: i64, b: i64| a.saturating_add(b).min(AMOUNT_MAX);
    let main = pod
        .spec
        .containers
        .iter()
        .filter_map(&amount_of)
        .fold(0, add);
    let (mut sidecars, mut peak) = (0, 0);
    for c in &pod.spec.init_containers {
        let n = amount_of(c).unwrap_or(0);
        if c.is_sidecar() {
            sidecars = add(sidecars, n);
            peak = peak.max(sidecars);
        } else {
            peak = peak.max(add(sidecars, n));
        }
    }
    add(main, sidecars).max(peak)
}

/// Returns the pod-level request, or else the sum over the containers, plus the pod overhead.
pub(crate) fn pod_request(pod: &Pod, resource: &str, amount: fn(Quantity) -> i64) -> i64 {
    let pod_level = pod.spec.resources.as_ref();
    pod_level
        .and_then(|r| r.request(resource))
        .map_or_else(
            || peak_sum_over_containers(pod, |c| c.resources.request(resource).map(amount)),
            amount,
        )
        .saturating_add(overhead(pod, resource).map_or(0, amount))
}

/// The result of [`pod_request`] for each resource that the pod or a container requests.
pub(crate) fn pod_requests(pod: &Pod) -> BTreeMap<&str, String> {
    let all = pod
        .all_containers()
        .map(|c| &c.resources)
        .chain(&pod.spec.resources);
    let names = BTreeSet::from_iter(all.flat_map(|r| r.requests.keys()));
    let total = |name: &str| {
        // A pod-level request keeps its fractions of a unit.
        if let Some(request) = pod.spec.resources.as_ref().and_then(|r| r.request(name)) {
            return overhead(pod, name).map_or(request, |more| request + more);
        }
        let units = || pod_request(pod, name, Quantity::to_int_rounded_up);
        match name {
            "cpu" => Quantity::from_millis(cpu_request_millis(pod)),
            _ if name.contains('/') => Quantity::from_units(units()),
            _ => Quantity::from_bytes(units()),
        }
    };
    names
        .into_iter()
        .map(|name| (name.as_str(), total(name).to_string()))
        .collect()
}

/// The CPU that a pod requests, in thousandths of a core.
pub fn cpu_request_millis(pod: &Pod) -> i64 {
    pod_request(pod, "cpu", Quantity::millis)
}

/// The bytes of memory that a pod requests.
pub fn memory_request_bytes(pod: &Pod) -> i64 {
    pod_request(pod, "memory", Quantity::to_int_rounded_up)
}

/// The bytes of local storage that a pod requests.
pub fn storage_request_bytes(pod: &Pod) -> i64 {
    pod_request(pod, EPHEMERAL_STORAGE, Quantity::to_int_rounded_up)
}

/// The limit of a pod's local storage: the sum of the limits that its containers set.
pub fn storage_limit(pod: &Pod) -> Option<Quantity> {
    let mut limits = pod
        .all_containers()
        .filter_map(|c| c.resources.limit(EPHEMERAL_STORAGE));
    let format = limits.next()?.format();
    let sum = peak_sum_over_containers(pod, |c| {
        c.resources
            .limit(EPHEMERAL_STORAGE)
            .map(Quantity::to_int_rounded_up)
    });
    Some(match format {
        QuantityFormat::BinarySi => Quantity::from_bytes(sum),
        QuantityFormat::DecimalExponent | QuantityFormat::DecimalSi => Quantity::from_units(sum),
    })
}

fn overhead(pod: &Pod, resource: &str) -> Option<Quantity> {
    pod.spec
        .overhead
        .get(resource)
        .map(|q| bounded(resource, q))
}

/// Returns the pod-level limit, or else the sum of the containers' limits if all set one.
fn pod_limit(pod: &Pod, resource: &str, amount: fn(Quantity) -> i64) -> Option<i64> {
    let pod_level = pod.spec.resources.as_ref().and_then(|r| r.limit(resource));
    let limit = match pod_level {
        Some(limit) => amount(limit),
        None if pod
            .all_containers()
            .all(|c| c.resources.limit(resource).is_some()) =>
        {
            peak_sum_over_containers(pod, |c| c.resources.limit(resource).map(amount))
        }
        None => return None,
    };
    Some(limit.saturating_add(overhead(pod, resource).map_or(0, amount)))
}

/// The limits of a pod's control group.
pub fn pod_limits(pod: &Pod) -> CgroupLimits {
    let positive = |n: i64| u64::try_from(n).ok();
    let quota = pod_limit(pod, "cpu", Quantity::millis).map(milli_cpu_to_quota);
    CgroupLimits {
        cpu_shares: positive(milli_cpu_to_shares(cpu_request_millis(pod))),
        cpu_quota_us: quota.and_then(positive),
        cpu_period_us: 100_000,
        memory_max_bytes: pod_limit(pod, "memory", Quantity::to_int_rounded_up).and_then(positive),
        ..CgroupLimits::default()
    }
}

/// The higher of two limits for each resource. Unlimited is highest.
pub fn higher_of_each_limit(a: &CgroupLimits, b: &CgroupLimits) -> CgroupLimits {
    let higher = |a: Option<u64>, b: Option<u64>| Some(a?.max(b?));
    CgroupLimits {
        cpu_shares: a.cpu_shares.max(b.cpu_shares),
        cpu_quota_us: higher(a.cpu_quota_us, b.cpu_quota_us),
        cpu_period_us: a.cpu_period_us,
        memory_max_bytes: higher(a.memory_max_bytes, b.memory_max_bytes),
        may_swap: a.may_swap,
        pids_max: higher(a.pids_max, b.pids_max),
        huge_pages_max_bytes: a.huge_pages_max_bytes.clone(),
    }
}

/// The limit of a container, which defaults to the pod-level limit.
fn container_limit(pod: &Pod, container: &Container, resource: &str) -> Option<Quantity> {
    let pod_level = || pod.spec.resources.as_ref()?.limit(resource);
    container.resources.limit(resource).or_else(pod_level)
}

/// The limit of a container's memory in bytes.
pub fn memory_limit_bytes(pod: &Pod, container: &Container) -> Option<i64> {
    container_limit(pod, container, "memory").map(Quantity::to_int_rounded_up)
}

/// A container's resources for the runtime.
pub fn container_resources(
    pod: &Pod,
    container: &Container,
    node_memory_bytes: i64,
) -> cri::LinuxContainerResources {
    let limit = container_limit(pod, container, "cpu").map(Quantity::millis);
    let request = container.resources.requests.get("cpu");
    let request = request
        .map(|q| q.quantity().millis())
        .or(limit)
        .unwrap_or(0);
    cri::LinuxContainerResources {
        oom_score_adj: oom_score_adj(pod, container, node_memory_bytes),
        ..linux_resources(Some(request), limit, memory_limit_bytes(pod, container))
    }
}

/// The CRI form of a CPU request and limit in thousandths of a core, and of a memory limit.
fn linux_resources(
    request: Option<i64>,
    limit: Option<i64>,
    memory_bytes: Option<i64>,
) -> cri::LinuxContainerResources {
    let quota = limit.map_or(0, milli_cpu_to_quota);
    cri::LinuxContainerResources {
        cpu_shares: request.map_or(0, milli_cpu_to_shares),
        cpu_quota: quota,
        cpu_period: if quota > 0 { CPU_PERIOD_US } else { 0 },
        memory_limit_in_bytes: memory_bytes.unwrap_or(0),
        ..cri::LinuxContainerResources::default()
    }
}

/// Returns the sandbox's resources and overhead for CRI. VM-based runtimes use them to size the
/// pod's virtual machine.
pub fn sandbox_resources(
    pod: &Pod,
) -> (cri::LinuxContainerResources, cri::LinuxContainerResources) {
    let cpu = overhead(pod, "cpu").map(Quantity::millis);
    let memory = overhead(pod, "memory").map(Quantity::to_int_rounded_up);
    let without_overhead = linux_resources(
        Some(cpu_request_millis(pod) - cpu.unwrap_or(0)),
        pod_limit(pod, "cpu", Quantity::millis).map(|n| n - cpu.unwrap_or(0)),
        pod_limit(pod, "memory", Quantity::to_int_rounded_up).map(|n| n - memory.unwrap_or(0)),
    );
    (without_overhead, linux_resources(cpu, cpu, memory))
}

/// The `oom_score_adj` of a container, by upstream's rules.
fn oom_score_adj(pod: &Pod, container: &Container, node_memory_bytes: i64) -> i64 {
    if pod.spec.priority >= Some(NODE_CRITICAL_PRIORITY) {
        return OOM_SCORE_GUARANTEED;
    }
    match Qos::of(pod) {
        Qos::Guaranteed => OOM_SCORE_GUARANTEED,
        Qos::BestEffort => 1000,
        Qos::Burstable => {
            let request = |c: &Container| c.resources.memory_request_bytes();
            let mut bytes = request(container);
            if container.is_sidecar() {
                // Sidecars are not killed before the main containers.
                let least = pod.spec.containers.iter().map(request).min();
                bytes = bytes.max(least.unwrap_or(0));
            }
            bytes += unassigned_memory_bytes(pod);
            (1000 - (1000 * bytes) / node_memory_bytes.max(1)).clamp(3, 999)
        }
    }
}

/// Returns each container's share of the pod-level memory request that exceeds the containers' own
/// requests.
fn unassigned_memory_bytes(pod: &Pod) -> i64 {
    let pod_level = pod.spec.resources.as_ref();
    let Some(requested) = pod_level.and_then(|r| r.request("memory")) else {
        return 0;
    };
    let request = |c: &Container| Some(c.resources.memory_request_bytes());
    let containers_sum = peak_sum_over_containers(pod, request);
    let containers = pod.lasting_containers().count();
    let count = i64::try_from(containers.max(1)).unwrap_or(i64::MAX);
    (requested.to_int_rounded_up() - containers_sum).max(0) / count
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[allow(
        clippy::needless_pass_by_value,
        reason = "a json! reads better at the calls"
    )]
    fn pod(containers: kontiki_json::Value, init: kontiki_json::Value) -> Pod {
        let v = json!({"metadata": {"uid": "u"}, "spec": {"containers": containers, "initContainers": init}});
        kontiki_json::from_value(v).expect("a pod")
    }

    #[test]
    fn qos_class_and_control_group_follow_from_requests_and_limits() {
        let best_effort = pod(json!([{"name": "a"}]), json!([]));
        let both = json!({"cpu": "1", "memory": "1Gi"});
        let guaranteed = pod(
            json!([{"name": "a", "resources": {"limits": both}}]),
            json!([]),
        );
        let burstable = pod(
            json!([{"name": "a", "resources": {"requests": {"cpu": 1}}}]),
            json!([]),
        );
        assert_eq!(
            [&best_effort, &guaranteed, &burstable].map(Qos::of),
            [Qos::BestEffort, Qos::Guaranteed, Qos::Burstable]
        );
        assert_eq!(
            pod_cgroup("/x/", &best_effort),
            "/x/kubepods/besteffort/podu"
        );
        assert_eq!(pod_cgroup("", &guaranteed), "/kubepods/podu");
        assert!(pod_cgroups_for_all_qos_classes("", "u").contains(&pod_cgroup("", &burstable)));
    }

    #[test]
    fn a_pod_is_limited_only_if_all_containers_are() {
        let l = json!({"limits": {"cpu": "500m", "memory": "64Mi"}});
        let test_pod = pod(
            json!([{"name": "a", "resources": l}, {"name": "b", "resources": l}]),
            json!([]),
        );
        let limits = pod_limits(&test_pod);
        assert_eq!(
            (limits.cpu_shares, limits.cpu_quota_us),
            (Some(1024), Some(100_000))
        );
        assert_eq!(limits.memory_max_bytes, Some(128 << 20));
        let test_pod = pod(
            json!([{"name": "a", "resources": l}, {"name": "b"}]),
            json!([]),
        );
        assert_eq!(pod_limits(&test_pod).memory_max_bytes, None);
        assert_eq!(
            container_resources(&test_pod, &test_pod.spec.containers[0], 1 << 30).cpu_quota,
            50_000
        );
    }

    #[test]
    fn the_request_is_the_peak_of_init_and_main_containers() {
        let r = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let main = json!([{"name": "m", "resources": r("100m")}]);
        let side = json!({"name": "s", "restartPolicy": "Always", "resources": r("50m")});
        let test_pod = pod(
            main.clone(),
            json!([side, {"name": "i", "resources": r("400m")}]),
        );
        assert_eq!(cpu_request_millis(&test_pod), 450);
        assert_eq!(cpu_request_millis(&pod(main, json!([side]))), 150);
    }

    #[test]
    fn pod_level_resources_override_those_of_the_containers() {
        let mut test_pod = pod(json!([{"name": "a"}, {"name": "b"}]), json!([]));
        let whole = json!({"requests": {"cpu": "1", "memory": "64Mi"}, "limits": {"cpu": "2", "memory": "128Mi"}});
        test_pod.spec.resources = kontiki_json::from_value(whole).expect("resources");
        test_pod.spec.overhead = [("memory".to_owned(), JsonQuantity::Text("1Mi".into()))].into();
        let limits = pod_limits(&test_pod);
        assert_eq!(
            (limits.cpu_shares, limits.cpu_quota_us),
            (Some(1024), Some(200_000))
        );
        assert_eq!(limits.memory_max_bytes, Some(129 << 20));
        assert_eq!(Qos::of(&test_pod), Qos::Burstable);
        let container_level = container_resources(&test_pod, &test_pod.spec.containers[0], 1 << 30);
        assert_eq!(container_level.cpu_quota, 200_000);
        assert_eq!(container_level.memory_limit_in_bytes, 128 << 20);
        // Each of the two containers gets a share of 32 MiB, on a node with 1 GiB.
        assert_eq!(container_level.oom_score_adj, 969);
        let (whole, overhead) = sandbox_resources(&test_pod);
        assert_eq!(
            (whole.memory_limit_in_bytes, overhead.memory_limit_in_bytes),
            (128 << 20, 1 << 20)
        );
    }

    #[test]
    fn the_higher_limit_of_each_resource_is_chosen() {
        let limits = |shares, memory| CgroupLimits {
            cpu_shares: Some(shares),
            memory_max_bytes: memory,
            ..CgroupLimits::default()
        };
        let both = higher_of_each_limit(&limits(5, Some(2)), &limits(3, Some(9)));
        assert_eq!(both, limits(5, Some(9)));
        assert_eq!(
            higher_of_each_limit(&both, &limits(3, None)).memory_max_bytes,
            None
        );
    }
}
