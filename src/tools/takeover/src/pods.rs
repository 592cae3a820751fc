//! What a takeover reads of a pod.

use kontiki_api::conditions::{self, Condition};
use kontiki_api::core_v1::{ConditionStatus, PodConditionType, PodPhase, RestartPolicy};
use kontiki_api::{ObjectMeta, OpenEnum, view};

use crate::finding::{Findings, Outcome, names};

#[view(of = core_v1::Pod)]
pub(crate) struct Pod {
    pub(crate) metadata: ObjectMeta,
    pub(crate) spec: PodSpec,
    pub(crate) status: PodStatus,
}

#[view(of = core_v1::PodSpec)]
pub(crate) struct PodSpec {
    pub(crate) node_name: String,
    restart_policy: OpenEnum<RestartPolicy>,
    pub(crate) containers: Vec<Container>,
    pub(crate) security_context: SecurityContext,
    pub(crate) volumes: Vec<Volume>,
}

#[view(of = core_v1::Container)]
pub(crate) struct Container {
    pub(crate) image: String,
}

#[view(of = core_v1::PodSecurityContext)]
pub(crate) struct SecurityContext {
    pub(crate) fs_group: Option<i64>,
}

#[view(of = core_v1::Volume)]
pub(crate) struct Volume {
    pub(crate) persistent_volume_claim: ClaimSource,
}

#[view(of = core_v1::PersistentVolumeClaimVolumeSource)]
pub(crate) struct ClaimSource {
    pub(crate) claim_name: String,
}

#[view(of = core_v1::PodStatus)]
pub(crate) struct PodStatus {
    pub(crate) phase: OpenEnum<PodPhase>,
    conditions: Vec<Condition>,
    container_statuses: Vec<ContainerStatus>,
}

#[view(of = core_v1::ContainerStatus)]
struct ContainerStatus {
    #[serde(rename = "containerID")]
    container_id: String,
}

impl Pod {
    /// The first container of a pod that is ready, and is meant to stay so.
    pub(crate) fn ready_container(&self) -> Option<&str> {
        let ready = conditions::find(&self.status.conditions, PodConditionType::Ready)?;
        let first = self.status.container_statuses.first()?;
        (ready.status == ConditionStatus::True).then_some(&first.container_id)
    }

    pub(crate) fn is_lasting(&self) -> bool {
        self.spec.restart_policy == RestartPolicy::Always && !self.metadata.is_deleting()
    }
}

/// Names the pods whose containers do not start again.
pub(crate) fn name_ending(pods: &[Pod], findings: &mut Findings) {
    let ending = pods.iter().filter(|pod| {
        pod.status.phase == PodPhase::Running && pod.spec.restart_policy == RestartPolicy::Never
    });
    let ending = names(ending.map(|pod| pod.metadata.key()));
    if !ending.is_empty() {
        let text = format!("they fail when their node is converted: {ending}");
        findings.add(Outcome::Changes, "pods that never restart", text);
    }
}
