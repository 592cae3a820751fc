//! The fields of a pod as they are decoded, and the sum of its requests.

use std::collections::BTreeMap;

use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{
    ContainerRestartPolicy, ContainerRestartRuleAction, PodConditionType, PodPhase,
    PreemptionPolicy, Protocol, RestartPolicy,
};
use kontiki_api::pod::InitContainer;
use kontiki_api::taints::Toleration;
use kontiki_api::{ObjectMeta, OpenEnum, Quantity, view};

use super::constraints::{Affinity, TopologySpreadConstraint};
use super::resources::{ContainerRequest, ResourceList, Resources, pod_request};
use super::volumes::RawVolume;
use crate::devices::{ExtendedResourceClaimStatus, PodResourceClaim};

#[view(of = core_v1::Pod)]
pub(super) struct RawPod {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: RawSpec,
    pub(super) status: RawStatus,
}

#[view(of = core_v1::PodSpec)]
pub(super) struct RawSpec {
    pub(super) node_name: String,
    pub(super) scheduler_name: String,
    pub(super) hostname: String,
    pub(super) subdomain: String,
    pub(super) priority: Option<i32>,
    pub(super) preemption_policy: OpenEnum<PreemptionPolicy>,
    pub(super) restart_policy: OpenEnum<RestartPolicy>,
    pub(super) active_deadline_seconds: Option<i64>,
    pub(super) scheduling_gates: Vec<RawSchedulingGate>,
    pub(super) containers: Vec<RawContainer>,
    pub(super) init_containers: Vec<RawContainer>,
    pub(super) overhead: ResourceList,
    pub(super) resources: RawResources,
    pub(super) node_selector: BTreeMap<String, String>,
    pub(super) affinity: Affinity,
    pub(super) tolerations: Vec<Toleration>,
    pub(super) topology_spread_constraints: Vec<TopologySpreadConstraint>,
    pub(super) volumes: Vec<RawVolume>,
    pub(super) resource_claims: Vec<PodResourceClaim>,
}

#[view(of = core_v1::PodSchedulingGate)]
pub(super) struct RawSchedulingGate {
    pub(super) name: String,
}

#[view(of = core_v1::Container)]
pub(super) struct RawContainer {
    pub(super) name: String,
    pub(super) image: String,
    pub(super) resources: RawResources,
    pub(super) ports: Vec<PodPort>,
    pub(super) restart_policy: OpenEnum<ContainerRestartPolicy>,
    pub(super) restart_policy_rules: Vec<RawRestartRule>,
}

#[view(of = core_v1::ContainerRestartRule)]
pub(super) struct RawRestartRule {
    pub(super) action: OpenEnum<ContainerRestartRuleAction>,
}

#[view(of = core_v1::ResourceRequirements, Hash)]
pub(super) struct RawResources {
    pub(super) requests: ResourceList,
    pub(super) limits: ResourceList,
}

#[view(of = core_v1::PodStatus)]
pub(super) struct RawStatus {
    pub(super) phase: OpenEnum<PodPhase>,
    #[serde(rename = "podIP")]
    pub(super) pod_ip: String,
    #[serde(rename = "podIPs")]
    pub(super) pod_ips: Vec<RawIp>,
    pub(super) conditions: Vec<Condition>,
    pub(super) nominated_node_name: String,
    pub(super) start_time: Option<String>,
    pub(super) resource_claim_statuses: Vec<PodResourceClaim>,
    pub(super) extended_resource_claim_status: Option<ExtendedResourceClaimStatus>,
    pub(super) container_statuses: Vec<RawContainerStatus>,
    pub(super) init_container_statuses: Vec<RawContainerStatus>,
    pub(super) resources: Option<RawResources>,
    pub(super) allocated_resources: ResourceList,
}

#[view(of = core_v1::PodIP)]
pub(super) struct RawIp {
    pub(super) ip: String,
}

#[view(of = core_v1::ContainerStatus)]
pub(super) struct RawContainerStatus {
    pub(super) name: String,
    pub(super) restart_count: i64,
    pub(super) state: RawContainerState,
    /// What the container has on its node. During a resize, that differs from its requests.
    pub(super) resources: Option<RawResources>,
    pub(super) allocated_resources: ResourceList,
}

#[view(of = core_v1::ContainerState)]
pub(super) struct RawContainerState {
    pub(super) terminated: Option<RawTerminated>,
}

#[view(of = core_v1::ContainerStateTerminated)]
pub(super) struct RawTerminated {
    pub(super) exit_code: i32,
    pub(super) finished_at: Option<String>,
}

/// A port of a container.
#[view(of = core_v1::ContainerPort, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of the Kubernetes API")]
pub struct PodPort {
    pub name: String,
    pub container_port: i32,
    pub host_port: u16,
    #[serde(rename = "hostIP")]
    pub host_ip: String,
    pub protocol: OpenEnum<Protocol>,
}

impl InitContainer for RawContainer {
    fn own_restart_policy(&self) -> Option<ContainerRestartPolicy> {
        self.restart_policy.variant()
    }
}

impl RawSpec {
    /// The ports of the containers that run as long as the pod does.
    pub(super) fn ports(&self) -> impl Iterator<Item = &PodPort> {
        let sidecars = self.init_containers.iter().filter(|c| c.is_sidecar());
        self.containers
            .iter()
            .chain(sidecars)
            .flat_map(|c| &c.ports)
    }
}

impl RawStatus {
    /// Whether the node can never satisfy the requested resize.
    fn is_resize_infeasible(&self) -> bool {
        conditions::find(&self.conditions, PodConditionType::PodResizePending)
            .is_some_and(|c| c.reason == "Infeasible")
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
        let requested_list = (!self.is_resize_infeasible()).then_some(requested_list);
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
    status: &RawStatus,
    reported: &[RawContainerStatus],
    read: impl Fn(&ResourceList) -> Resources,
) -> Vec<ContainerRequest> {
    let request = |container: &RawContainer| {
        let requested_list = &container.resources.requests;
        let requests = match reported.iter().find(|r| r.name == container.name) {
            None => read(requested_list),
            Some(reported) => read(&status.effective_requests(
                requested_list,
                &reported.allocated_resources,
                reported.resources.as_ref(),
            )),
        };
        ContainerRequest {
            requests,
            restartable: container.is_sidecar(),
        }
    };
    containers.iter().map(request).collect()
}

pub(super) fn total_request(
    spec: &RawSpec,
    status: &RawStatus,
    read: impl Fn(&ResourceList) -> Resources,
) -> Resources {
    let containers =
        container_requests(&spec.containers, status, &status.container_statuses, &read);
    let init_statuses = &status.init_container_statuses;
    let init = container_requests(&spec.init_containers, status, init_statuses, &read);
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
