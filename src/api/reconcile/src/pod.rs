//! [`Pod`]: the one view of a pod that the scheduler and the controllers share, with its requests
//! already summed up. No I/O.

pub mod constraints;
pub mod extended_request;
pub mod job;
mod raw;
pub mod resources;
pub mod volumes;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};

use jiff::Timestamp;
use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{
    ConditionStatus, ContainerRestartRuleAction, NodeSelectorOperator, PodConditionType, PodPhase,
    PreemptionPolicy, Protocol,
};
use kontiki_api::pod::InitContainer;
use kontiki_api::taints::Toleration;
use kontiki_api::well_known::{MIRROR_POD_ANNOTATION, POD_DELETION_COST_ANNOTATION};
use kontiki_api::{ObjectMeta, OpenEnum};
use serde::Deserialize;

use self::constraints::{Affinity, TopologySpreadConstraint};
use self::extended_request::ExtendedRequest;
use self::job::JobPodFields;
pub use self::raw::PodPort;
use self::raw::{RawContainer, RawPod, RawSpec, RawStatus, total_request};
use self::resources::{MEMORY_BYTES_DEFAULT, MILLI_CPU_DEFAULT, Resources};
use self::volumes::{Disk, PodPvc, RawVolume, image_hash};
use crate::devices::PodResourceClaim;

/// The reason in the condition `DisruptionTarget` of pods that are preempted.
pub const PREEMPTION_REASON: &str = "PreemptionByScheduler";

/// A Pod.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "RawPod")]
pub struct Pod {
    /// The metadata, without annotations.
    pub metadata: ObjectMeta,
    /// The part of the spec that decides which nodes fit. Replicas share it.
    pub spec: Arc<PodSpec>,
    /// The node that the pod is bound to, or empty.
    pub node_name: String,
    /// `status.conditions`; empty once the pod is bound.
    pub conditions: Vec<Condition>,
    /// The node that preemption has chosen for the pod, or empty.
    pub nominated_node_name: String,
    /// When the kubelet has started the pod.
    pub start_time: Option<String>,
    /// Whether the pod is terminating as a victim of preemption.
    pub is_terminating_by_preemption: bool,
    /// The hashes of the images of containers, init containers and image volumes. Empty once the
    /// pod is bound.
    pub image_hashes: Vec<u64>,
    /// The containers' requests for extended resources. Empty once the pod is bound.
    pub container_extended_requests: Vec<ExtendedRequest>,
    /// `spec.hostname`, or empty.
    pub hostname: String,
    /// `spec.subdomain`, or empty.
    pub subdomain: String,
    /// The ResourceClaim that the scheduler has made for extended resources.
    pub extended_claim: Option<PodResourceClaim>,
    /// The named ports of the containers.
    pub ports: Vec<PodPort>,
    /// `status.phase`.
    pub phase: OpenEnum<PodPhase>,
    /// The first IP address of each family.
    pub ips: Vec<String>,
    /// Whether the condition `Ready` is true.
    pub ready: bool,
    /// Whether this is the mirror pod of a static pod.
    pub is_mirror: bool,
    /// When the pod was assigned to its node.
    pub scheduled_since: Option<Timestamp>,
    /// When the condition `Ready` last changed.
    pub ready_since: Option<Timestamp>,
    /// When the condition `DisruptionTarget` became true, unless the kubelet has set it.
    pub disruption_target_since: Option<Timestamp>,
    /// The highest restart count of the containers.
    pub highest_restart_count: i64,
    /// The value of the annotation `pod-deletion-cost`: pods with a low cost are deleted first.
    pub deletion_cost: i32,
    /// A hash of the mutable fields that the pod's quota usage depends on.
    pub quota_usage_hash: u64,
    /// The fields that the Job controller reads, if a Job owns or tracks the pod.
    pub job_fields: Option<Box<JobPodFields>>,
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
    /// Whether a restart rule has the action `RestartAllContainers`.
    pub restarts_all_containers: bool,
    /// Whether a volume has a `clusterTrustBundle` or `podCertificate` source.
    pub projects_certificates: bool,
}

impl Pod {
    /// Whether the pod's phase is `Succeeded` or `Failed`.
    pub fn is_terminated(&self) -> bool {
        self.phase.is_terminal()
    }

    /// Whether the pod is neither terminated nor being deleted.
    pub fn is_active(&self) -> bool {
        !self.is_terminated() && !self.metadata.is_deleting()
    }

    /// Whether the pod has been ready for `minReadySeconds`.
    pub fn is_available(&self, min_ready_seconds: i64, now: Timestamp) -> bool {
        let long_enough =
            |since: Timestamp| since.as_second() + min_ready_seconds <= now.as_second();
        self.ready && (min_ready_seconds == 0 || self.ready_since.is_some_and(long_enough))
    }

    /// The node that the pod is bound to, or the only node that its required node affinity allows
    /// by `matchFields` (upstream's `GetTargetNodeName`), or empty.
    pub fn target_node(&self) -> &str {
        let required = self.spec.affinity.node_affinity.required.iter();
        let mut fields = required
            .flat_map(|r| &r.node_selector_terms)
            .flat_map(|t| &t.match_fields);
        let field =
            fields.find(|f| f.key == "metadata.name" && f.operator == NodeSelectorOperator::In);
        match field.map(|f| &f.values[..]) {
            Some([name]) if self.node_name.is_empty() => name,
            _ => &self.node_name,
        }
    }

    /// The pod's ResourceClaims, including the claim for extended resources.
    pub fn resource_claims(&self) -> impl Iterator<Item = &PodResourceClaim> + Clone {
        self.spec.resource_claims.iter().chain(&self.extended_claim)
    }

    /// The names of the PersistentVolumeClaims that the pod's volumes use.
    pub fn pvc_names(&self) -> impl Iterator<Item = &String> {
        self.spec.pvcs.iter().map(|claim| &claim.name)
    }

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
    /// The protocol, which is not empty.
    pub protocol: OpenEnum<Protocol>,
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

impl PodSpec {
    /// An equal spec of a recent pod, or else this one. Replicas follow each other in lists and
    /// mostly in watches.
    fn shared(self) -> Arc<PodSpec> {
        const RECENT_MAX: usize = 16;
        thread_local!(static RECENT: RefCell<VecDeque<Weak<PodSpec>>> = RefCell::default());
        RECENT.with_borrow_mut(|recent| {
            let equal = recent
                .iter()
                .filter_map(Weak::upgrade)
                .find(|s| **s == self);
            equal.unwrap_or_else(|| {
                let spec = Arc::new(self);
                recent.truncate(RECENT_MAX - 1);
                recent.push_front(Arc::downgrade(&spec));
                spec
            })
        })
    }

    fn new(name: &str, spec: RawSpec, status: &RawStatus) -> PodSpec {
        let scored = total_request(&spec, status, |list| {
            let mut request = Resources::from_list(list);
            if !list.contains_key("cpu") {
                request.milli_cpu = MILLI_CPU_DEFAULT;
            }
            if !list.contains_key("memory") {
                request.memory_bytes = MEMORY_BYTES_DEFAULT;
            }
            request
        });
        let scored = scored.capped_against_overflow();
        let or =
            |text: &str, default: &str| if text.is_empty() { default } else { text }.to_owned();
        let host_ports = spec.ports().filter(|p| p.host_port != 0).map(|p| HostPort {
            ip: or(&p.host_ip, "0.0.0.0"),
            protocol: p.protocol.or(Protocol::TCP),
            port: p.host_port,
        });
        let (volumes, claims) = (spec.volumes.iter(), &status.resource_claim_statuses);
        let containers = spec.init_containers.iter().chain(&spec.containers);
        let mut restart_rules = containers.flat_map(|c| &c.restart_policy_rules);
        PodSpec {
            restarts_all_containers: restart_rules
                .any(|r| r.action == ContainerRestartRuleAction::RestartAllContainers),
            projects_certificates: volumes.clone().any(RawVolume::projects_certificates),
            priority: spec.priority.unwrap_or(0),
            can_preempt: spec.preemption_policy != PreemptionPolicy::Never,
            request: total_request(&spec, status, Resources::from_list).capped_against_overflow(),
            non_zero_milli_cpu: scored.milli_cpu,
            non_zero_memory_bytes: scored.memory_bytes,
            host_ports: host_ports.collect(),
            pvcs: volumes
                .clone()
                .filter_map(|v| v.pvc_for_pod(name))
                .collect(),
            inline_network_disks: volumes.filter_map(RawVolume::disk).collect(),
            resource_claims: PodResourceClaim::with_statuses(&spec.resource_claims, claims),
            scheduling_gates: spec.scheduling_gates.into_iter().map(|g| g.name).collect(),
            scheduler_name: spec.scheduler_name,
            node_selector: spec.node_selector,
            affinity: spec.affinity,
            tolerations: spec.tolerations,
            topology_spread_constraints: spec.topology_spread_constraints,
        }
    }
}

impl From<RawPod> for Pod {
    fn from(raw: RawPod) -> Pod {
        let (mut metadata, mut spec, mut status) = (raw.metadata, raw.spec, raw.status);
        let job_fields = job::job_fields(&metadata, &spec, &status);
        // Annotations can be large.
        let annotations = std::mem::take(&mut metadata.annotations);
        metadata.owner_references.shrink_to_fit();
        let cost = annotations.get(POD_DELETION_COST_ANNOTATION);
        let mut ips = Vec::from_iter(status.pod_ips.drain(..).map(|i| i.ip));
        if ips.is_empty() && !status.pod_ip.is_empty() {
            ips.push(status.pod_ip.clone());
        }
        let since = |c: &Condition| c.last_transition_time.as_deref()?.parse().ok();
        let [ready, scheduled, disrupted] = [
            PodConditionType::Ready,
            PodConditionType::PodScheduled,
            PodConditionType::DisruptionTarget,
        ]
        .map(|kind| conditions::find(&status.conditions, kind));
        let [scheduled, disrupted] =
            [scheduled, disrupted].map(|c| c.filter(|c| c.status == ConditionStatus::True));
        let (mut image_hashes, mut container_extended_requests) = Default::default();
        let is_bound = !spec.node_name.is_empty();
        if !is_bound {
            let containers = spec.init_containers.iter().chain(&spec.containers);
            let images = containers.map(|c| c.image.as_str());
            let images = images.chain(spec.volumes.iter().filter_map(RawVolume::image));
            image_hashes = images.map(image_hash).collect();
            container_extended_requests =
                extended_requests(&spec.init_containers, &spec.containers);
        }

        let extended_claim = status.extended_resource_claim_status.take();
        let restarts = status.container_statuses.iter().map(|c| c.restart_count);
        Pod {
            quota_usage_hash: usage_hash(&spec, &status),
            extended_claim: extended_claim.map(|s| s.to_pod_resource_claim()),
            ports: spec
                .ports()
                .filter(|p| !p.name.is_empty())
                .cloned()
                .collect(),
            node_name: std::mem::take(&mut spec.node_name),
            hostname: std::mem::take(&mut spec.hostname),
            subdomain: std::mem::take(&mut spec.subdomain),
            spec: PodSpec::new(&metadata.name, spec, &status).shared(),
            ready: ready.is_some_and(|c| c.status == ConditionStatus::True),
            is_mirror: annotations.contains_key(MIRROR_POD_ANNOTATION),
            ready_since: ready.and_then(since),
            scheduled_since: scheduled.and_then(since),
            disruption_target_since: disrupted
                .filter(|c| c.reason != "TerminationByKubelet")
                .and_then(since),
            is_terminating_by_preemption: metadata.is_deleting()
                && disrupted.is_some_and(|c| c.reason == PREEMPTION_REASON),
            highest_restart_count: restarts.max().unwrap_or(0),
            deletion_cost: cost.and_then(|c| c.parse().ok()).unwrap_or(0),
            conditions: if is_bound {
                Vec::new()
            } else {
                status.conditions
            },
            phase: status.phase,
            nominated_node_name: status.nominated_node_name,
            start_time: status.start_time,
            image_hashes,
            container_extended_requests,
            ips,
            job_fields,
            metadata,
        }
    }
}

fn usage_hash(spec: &RawSpec, status: &RawStatus) -> u64 {
    let mut hasher = DefaultHasher::new();
    status.phase.is_terminal().hash(&mut hasher);
    spec.active_deadline_seconds.is_some().hash(&mut hasher);
    for container in &status.container_statuses {
        container.resources.hash(&mut hasher);
    }
    hasher.finish()
}

fn extended_requests(init: &[RawContainer], main: &[RawContainer]) -> Vec<ExtendedRequest> {
    let init = init.iter().map(|c| (c, !c.is_sidecar()));
    let containers = init.chain(main.iter().map(|c| (c, false)));
    ExtendedRequest::from_containers(
        containers.map(|(c, is_short_lived)| (&*c.name, &c.resources.requests, is_short_lived)),
    )
}

crate::impl_view!(Pod);

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_pod_is_read_with_the_sum_of_its_requests() {
        let pod: Pod = kontiki_json::from_value(json!({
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
            let pod: Pod = kontiki_json::from_value(json!({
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
    fn only_pods_with_equal_specs_share_one() {
        let [a, other, b] = [1, 2, 1].map(|priority| {
            let pod = json!({"metadata": {}, "spec": {"priority": priority}});
            kontiki_json::from_value::<Pod>(pod).expect("a pod")
        });
        assert!(Arc::ptr_eq(&a.spec, &b.spec));
        assert_eq!(other.spec.priority, 2);
    }

    #[test]
    fn pod_level_requests_take_precedence() {
        let pod: Pod = kontiki_json::from_value(json!({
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
            kontiki_json::from_value(json!({"metadata": {}, "spec": spec})).expect("a pod");
        assert_eq!(pod.spec.request.memory_bytes, 1 << 50);
        assert_eq!(pod.spec.request.extended["hugepages-2Mi"], 4 << 20);
    }
}
