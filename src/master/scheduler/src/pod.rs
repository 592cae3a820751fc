//! [`Pod`]: a typed view of the fields of a pod that scheduling depends on, with its requests
//! already summed up.

use std::collections::BTreeMap;

use kontiki_api::meta::null_is_default;
use kontiki_api::taints::Toleration;
use kontiki_api::{ObjectMeta, Quantity};
use kontiki_model::core_v1::{ConditionStatus, PodCondition, PodConditionType};
use kontiki_reconcile::devices::PodResourceClaim;
use serde::Deserialize;
use serde_json::Value;

use crate::constraints::{Affinity, TopologySpreadConstraint};
use crate::extended_request::ExtendedRequest;
use crate::resources::{
    ContainerRequest, MEMORY_BYTES_DEFAULT, MILLI_CPU_DEFAULT, ResourceList, Resources, pod_request,
};
use crate::volumes::{Disk, PodPvc, RawVolume, image_hash};

/// The reason in the condition `DisruptionTarget` of pods that are preempted.
pub const PREEMPTION_REASON: &str = "PreemptionByScheduler";

/// A Pod.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "RawPod")]
pub struct Pod {
    /// The metadata, without annotations.
    pub metadata: ObjectMeta,
    /// The part of the spec that decides which nodes fit.
    pub spec: PodSpec,
    /// The node that the pod is bound to, or empty.
    pub node_name: String,
    /// Whether the phase is `Succeeded` or `Failed`.
    pub is_terminated: bool,
    /// `status.conditions`; empty once the pod is bound.
    pub conditions: Vec<Value>,
    /// The node that preemption has chosen for the pod, or empty.
    pub nominated_node_name: String,
    /// When the kubelet has started the pod.
    pub start_time: Option<String>,
    /// Whether the pod is terminating as a victim of preemption.
    pub is_terminating_by_preemption: bool,
    /// The hashes of the images of containers, init containers and image volumes. Empty once the
    /// pod is bound.
    pub image_hashes: Vec<u64>,
    /// The number of containers and init containers.
    pub container_count: usize,
    /// The containers' requests for extended resources. Empty once the pod is bound.
    pub container_extended_requests: Vec<ExtendedRequest>,
}

/// The part of a pod's spec that decides which nodes fit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodSpec {
    /// The scheduler that is responsible for the pod.
    pub scheduler_name: String,
    /// Pods with a higher priority are scheduled first.
    pub priority: i32,
    /// Whether `preemptionPolicy` allows the pod to preempt other pods.
    pub can_preempt: bool,
    /// The pod is not scheduled until this list is empty.
    pub scheduling_gates: Vec<String>,
    /// The total requests of the pod.
    pub request: Resources,
    /// The CPU that scoring uses: a container without a request counts with a default.
    pub non_zero_milli_cpu: i64,
    /// The memory that scoring uses: a container without a request counts with a default.
    pub non_zero_memory_bytes: i64,
    /// The host ports that the pod needs.
    pub host_ports: Vec<HostPort>,
    /// `spec.nodeSelector`.
    pub node_selector: BTreeMap<String, String>,
    /// `spec.affinity`.
    pub affinity: Affinity,
    /// `spec.tolerations`.
    pub tolerations: Vec<Toleration>,
    /// `spec.topologySpreadConstraints`.
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// The PersistentVolumeClaims that the pod's volumes use.
    pub pvcs: Vec<PodPvc>,
    /// The network disks that the pod's volumes use without a claim.
    pub inline_network_disks: Vec<Disk>,
    /// The pod's ResourceClaims.
    pub resource_claims: Vec<PodResourceClaim>,
}

impl Pod {
    /// Whether the pod has ResourceClaims, or extended resources for which it may get a claim.
    pub fn may_have_devices(&self) -> bool {
        !self.spec.resource_claims.is_empty() || !self.container_extended_requests.is_empty()
    }

    /// Whether the pod must not be scheduled yet: it has scheduling gates, or claims that are still
    /// to be created from templates.
    pub fn is_gated(&self) -> bool {
        let mut claims = self.spec.resource_claims.iter();
        !self.spec.scheduling_gates.is_empty() || claims.any(PodResourceClaim::needs_claim_creation)
    }

    /// Whether one of the pod's volumes uses this claim.
    pub fn uses_pvc(&self, claim: &ObjectMeta) -> bool {
        let mut claims = self.spec.pvcs.iter();
        claim.namespace == self.metadata.namespace && claims.any(|c| c.name == claim.name)
    }

    /// Whether both pods have the same effect on the scheduling of other pods. Status updates do
    /// not change this effect.
    pub fn has_same_scheduling_effect(&self, other: &Pod) -> bool {
        let (a, b) = (&self.metadata, &other.metadata);
        a.is_deleting() == b.is_deleting()
            && a.labels == b.labels
            && a.owner_references == b.owner_references
            && self.spec == other.spec
    }
}

/// A port of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The address that the container binds to; `0.0.0.0` for all.
    pub ip: String,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The port.
    pub port: u16,
}

impl HostPort {
    /// Whether the two ports conflict on one node.
    pub fn conflicts(&self, other: &HostPort) -> bool {
        const ALL: &str = "0.0.0.0";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || self.ip == ALL || other.ip == ALL)
    }
}

#[derive(Deserialize)]
struct RawPod {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: RawSchedulingSpec,
    #[serde(default)]
    status: RawSchedulingStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawSchedulingSpec {
    node_name: String,
    scheduler_name: String,
    priority: Option<i32>,
    preemption_policy: Option<String>,
    #[serde(deserialize_with = "null_is_default")]
    scheduling_gates: Vec<RawSchedulingGate>,
    #[serde(deserialize_with = "null_is_default")]
    containers: Vec<RawContainer>,
    #[serde(deserialize_with = "null_is_default")]
    init_containers: Vec<RawContainer>,
    #[serde(deserialize_with = "null_is_default")]
    overhead: ResourceList,
    #[serde(deserialize_with = "null_is_default")]
    resources: RawResources,
    #[serde(deserialize_with = "null_is_default")]
    node_selector: BTreeMap<String, String>,
    #[serde(deserialize_with = "null_is_default")]
    affinity: Affinity,
    #[serde(deserialize_with = "null_is_default")]
    tolerations: Vec<Toleration>,
    #[serde(deserialize_with = "null_is_default")]
    topology_spread_constraints: Vec<TopologySpreadConstraint>,
    #[serde(deserialize_with = "null_is_default")]
    volumes: Vec<RawVolume>,
    #[serde(deserialize_with = "null_is_default")]
    resource_claims: Vec<PodResourceClaim>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawSchedulingGate {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawContainer {
    name: String,
    image: String,
    #[serde(deserialize_with = "null_is_default")]
    resources: RawResources,
    #[serde(deserialize_with = "null_is_default")]
    ports: Vec<RawPort>,
    restart_policy: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawResources {
    #[serde(deserialize_with = "null_is_default")]
    requests: ResourceList,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawPort {
    host_port: u16,
    #[serde(rename = "hostIP")]
    host_ip: String,
    protocol: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawSchedulingStatus {
    phase: String,
    #[serde(deserialize_with = "null_is_default")]
    conditions: Vec<Value>,
    nominated_node_name: String,
    start_time: Option<String>,
    #[serde(deserialize_with = "null_is_default")]
    resource_claim_statuses: Vec<PodResourceClaim>,
    #[serde(deserialize_with = "null_is_default")]
    container_statuses: Vec<RawContainerStatus>,
    #[serde(deserialize_with = "null_is_default")]
    init_container_statuses: Vec<RawContainerStatus>,
    resources: Option<RawResources>,
    #[serde(deserialize_with = "null_is_default")]
    allocated_resources: ResourceList,
}

/// The resources that a container has on its node. During a resize they differ from its requests.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawContainerStatus {
    name: String,
    resources: Option<RawResources>,
    #[serde(deserialize_with = "null_is_default")]
    allocated_resources: ResourceList,
}

impl RawSchedulingStatus {
    /// Whether the node can never satisfy the requested resize.
    fn is_resize_infeasible(&self) -> bool {
        let marks_infeasible = |c: &Value| {
            let c = PodCondition::of(c);
            c.type_().is(PodConditionType::PodResizePending) && c.reason().get() == "Infeasible"
        };
        self.conditions.iter().any(marks_infeasible)
    }

    /// The effective requests: for each resource the maximum of requested, allocated and actual.
    /// Infeasible requests do not count.
    fn effective_requests(
        &self,
        requested_list: &ResourceList,
        allocated: &ResourceList,
        actual: Option<&RawResources>,
    ) -> ResourceList {
        let Some(actual) = actual else {
            return requested_list.clone();
        };
        let amount = |text: &str| text.parse::<Quantity>().unwrap_or(Quantity::ZERO);
        let mut out = ResourceList::new();
        let requested_list = Some(requested_list).filter(|_| !self.is_resize_infeasible());
        let lists = [Some(&actual.requests), Some(allocated), requested_list];
        for (name, text) in lists.into_iter().flatten().flatten() {
            if out.get(name).is_none_or(|have| amount(text) > amount(have)) {
                out.insert(name.clone(), text.clone());
            }
        }
        out
    }
}

fn container_requests(
    containers: &[RawContainer],
    (status, reported): (&RawSchedulingStatus, &[RawContainerStatus]),
    read: impl Fn(&ResourceList) -> Resources,
) -> Vec<ContainerRequest> {
    containers
        .iter()
        .map(|c| {
            let requested_list = &c.resources.requests;
            let reported = reported
                .iter()
                .find(|container_status| container_status.name == c.name);
            let requests = reported.map_or_else(
                || read(requested_list),
                |container_status| {
                    read(&status.effective_requests(
                        requested_list,
                        &container_status.allocated_resources,
                        container_status.resources.as_ref(),
                    ))
                },
            );
            ContainerRequest {
                requests,
                restartable: c.restart_policy.as_deref() == Some("Always"),
            }
        })
        .collect()
}

fn total_request(
    spec: &RawSchedulingSpec,
    status: &RawSchedulingStatus,
    read: impl Fn(&ResourceList) -> Resources,
) -> Resources {
    let (containers, init) = (
        container_requests(
            &spec.containers,
            (status, &status.container_statuses),
            &read,
        ),
        container_requests(
            &spec.init_containers,
            (status, &status.init_container_statuses),
            &read,
        ),
    );
    let overhead = Resources::from_list(&spec.overhead);
    let mut total = pod_request(&containers, &init, &overhead);
    // Pod-level requests replace the sum of the containers' requests for the resources that they
    // name.
    let pod_level = if spec.resources.requests.is_empty() {
        ResourceList::new()
    } else {
        status.effective_requests(
            &spec.resources.requests,
            &status.allocated_resources,
            status.resources.as_ref(),
        )
    };
    let amount = |name: &str| pod_level.get(name).and_then(|q| q.parse::<Quantity>().ok());
    if let Some(q) = amount("cpu") {
        total.milli_cpu = q.millis().saturating_add(overhead.milli_cpu);
    }
    if let Some(q) = amount("memory") {
        total.memory_bytes = q.to_int_rounded_up().saturating_add(overhead.memory_bytes);
    }
    for name in pod_level
        .keys()
        .filter(|name| name.starts_with("hugepages-"))
    {
        let bytes = amount(name).map_or(0, Quantity::to_int_rounded_up);
        let overhead_bytes = overhead.extended.get(name).copied().unwrap_or(0);
        total
            .extended
            .insert(name.clone(), bytes.saturating_add(overhead_bytes));
    }
    total
}

impl From<RawPod> for Pod {
    fn from(raw: RawPod) -> Pod {
        let (mut metadata, s) = (raw.metadata, raw.spec);
        // Annotations and finalizers are not needed, and annotations can be large.
        metadata.annotations.clear();
        metadata.finalizers.clear();
        let scored = total_request(&s, &raw.status, |list| {
            let mut r = Resources::from_list(list);
            r.milli_cpu = if list.contains_key("cpu") {
                r.milli_cpu
            } else {
                MILLI_CPU_DEFAULT
            };
            r.memory_bytes = if list.contains_key("memory") {
                r.memory_bytes
            } else {
                MEMORY_BYTES_DEFAULT
            };
            r
        })
        .capped_against_overflow();
        let or_default = |text: &str, fallback: &str| {
            if text.is_empty() {
                fallback.to_owned()
            } else {
                text.to_owned()
            }
        };
        let ports = s.containers.iter().chain(
            s.init_containers
                .iter()
                .filter(|c| c.restart_policy.as_deref() == Some("Always")),
        );
        let host_ports = ports
            .flat_map(|c| &c.ports)
            .filter(|p| p.host_port != 0)
            .map(|p| HostPort {
                ip: or_default(&p.host_ip, "0.0.0.0"),
                protocol: or_default(&p.protocol, "TCP"),
                port: p.host_port,
            })
            .collect();
        let volumes = s.volumes.iter();
        let containers = s.init_containers.iter().chain(&s.containers);
        let images = containers.map(|c| c.image.as_str());
        let spec = PodSpec {
            priority: s.priority.unwrap_or(0),
            can_preempt: s.preemption_policy.as_deref() != Some("Never"),
            scheduling_gates: s.scheduling_gates.iter().map(|g| g.name.clone()).collect(),
            request: total_request(&s, &raw.status, Resources::from_list).capped_against_overflow(),
            non_zero_milli_cpu: scored.milli_cpu,
            non_zero_memory_bytes: scored.memory_bytes,
            host_ports,
            scheduler_name: s.scheduler_name,
            node_selector: s.node_selector,
            affinity: s.affinity,
            tolerations: s.tolerations,
            topology_spread_constraints: s.topology_spread_constraints,
            pvcs: volumes
                .clone()
                .filter_map(|v| v.pvc_for_pod(&metadata.name))
                .collect(),
            inline_network_disks: volumes.clone().filter_map(RawVolume::disk).collect(),
            resource_claims: PodResourceClaim::with_statuses(
                &s.resource_claims,
                &raw.status.resource_claim_statuses,
            ),
        };
        let bound = !s.node_name.is_empty();
        let images = images.chain(volumes.filter_map(RawVolume::image));
        let images = images.filter(|_| !bound).map(image_hash).collect();
        let containers = s.containers.len() + s.init_containers.len();
        let extended_requests = if bound || spec.request.extended.is_empty() {
            Vec::new()
        } else {
            extended_requests(&s.init_containers, &s.containers)
        };
        let is_preemption = |c: &Value| {
            let c = PodCondition::of(c);
            c.type_().is(PodConditionType::DisruptionTarget)
                && c.status().is(ConditionStatus::True)
                && c.reason().get() == PREEMPTION_REASON
        };
        let is_preempted =
            metadata.is_deleting() && raw.status.conditions.iter().any(is_preemption);
        Pod {
            metadata,
            spec,
            node_name: s.node_name,
            is_terminated: matches!(raw.status.phase.as_str(), "Succeeded" | "Failed"),
            conditions: if bound {
                Vec::new()
            } else {
                raw.status.conditions
            },
            nominated_node_name: raw.status.nominated_node_name,
            start_time: raw.status.start_time,
            is_terminating_by_preemption: is_preempted,
            image_hashes: images,
            container_count: containers,
            container_extended_requests: extended_requests,
        }
    }
}

fn extended_requests(init: &[RawContainer], main: &[RawContainer]) -> Vec<ExtendedRequest> {
    let init = init
        .iter()
        .map(|c| (c, c.restart_policy.as_deref() != Some("Always")));
    let containers = init.chain(main.iter().map(|c| (c, false)));
    ExtendedRequest::from_containers(
        containers.map(|(c, is_short_lived)| (&*c.name, &c.resources.requests, is_short_lived)),
    )
}

kontiki_reconcile::impl_view!(Pod);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_is_read_with_the_sum_of_its_requests() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "annotations": {"a": "b"}},
            "spec": {
                "schedulerName": "default-scheduler", "priority": 7, "preemptionPolicy": "Never",
                "containers": [
                    {"resources": {"requests": {"cpu": "250m", "memory": "64Mi"}}, "ports": [{"hostPort": 80}, {"containerPort": 9}]},
                    {"resources": {}}
                ],
                "initContainers": [{"restartPolicy": "Always", "resources": {"requests": {"cpu": "50m"}}}],
                "overhead": {"cpu": "10m"}, "schedulingGates": [{"name": "g"}], "affinity": null,
                "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}]
            },
            "status": {"phase": "Pending", "conditions": [{"type": "PodScheduled"}]}
        }))
        .expect("a pod");
        assert_eq!(pod.spec.request.milli_cpu, 310);
        assert_eq!(pod.spec.non_zero_milli_cpu, 410);
        assert_eq!(
            pod.spec.non_zero_memory_bytes,
            (64 << 20) + 2 * MEMORY_BYTES_DEFAULT
        );
        assert_eq!(
            pod.spec.host_ports,
            [HostPort {
                ip: "0.0.0.0".into(),
                protocol: "TCP".into(),
                port: 80
            }]
        );
        assert!(!pod.spec.can_preempt && pod.metadata.annotations.is_empty());
        assert!(
            !pod.spec.topology_spread_constraints[0]
                .label_selector
                .0
                .matches(&pod.metadata.labels),
            "a missing selector matches no pod"
        );
    }

    #[test]
    fn the_maximum_of_requested_and_allocated_resources_counts() {
        let request_with = |requested: &str, allocated: &str, reason: &str| {
            let pod: Pod = serde_json::from_value(json!({
                "metadata": {"name": "p"},
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": requested}}}]},
                "status": {
                    "conditions": [{"type": "PodResizePending", "reason": reason}],
                    "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": allocated}, "resources": {"requests": {"cpu": allocated}}}],
                }
            }))
            .expect("a pod");
            pod.spec.request.milli_cpu
        };
        assert_eq!(request_with("2", "1", "Deferred"), 2000);
        assert_eq!(request_with("1", "2", "Deferred"), 2000);
        assert_eq!(request_with("9", "1", "Infeasible"), 1000);
    }

    #[test]
    fn pod_level_requests_take_precedence() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p"},
            "spec": {"resources": {"requests": {"cpu": "2"}}, "containers": [{"resources": {"requests": {"cpu": "1", "memory": "1Mi"}}}]}
        }))
        .expect("a pod");
        assert_eq!(
            (pod.spec.request.milli_cpu, pod.spec.request.memory_bytes),
            (2000, 1 << 20)
        );
    }

    #[test]
    fn pod_level_requests_include_huge_pages_and_do_not_overflow() {
        let requests = json!({"memory": "8Ei", "hugepages-2Mi": "4Mi"});
        let spec = json!({"resources": {"requests": requests}, "overhead": {"memory": "1Mi"}});
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {}, "spec": spec})).expect("a pod");
        assert_eq!(pod.spec.request.memory_bytes, 1 << 50);
        assert_eq!(pod.spec.request.extended["hugepages-2Mi"], 4 << 20);
    }
}
