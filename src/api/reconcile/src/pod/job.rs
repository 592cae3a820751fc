//! [`JobPodFields`]: what the Job controller reads of a pod.

use jiff::Timestamp;
use kontiki_api::core_v1::{ConditionStatus, PodConditionType, RestartPolicy};
use kontiki_api::pod::InitContainer;
use kontiki_api::{ObjectMeta, OpenEnum, view};

use super::raw::{RawContainerStatus, RawSpec, RawStatus};

/// The finalizer of pods that their Job has not counted yet.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The annotation and label with the completion index of a pod.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The annotation with the number of failures of earlier pods with the same index.
pub const INDEX_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
/// The annotation with the number of failures that the failure policy ignored.
pub const INDEX_IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The type and the status of a condition.
#[view(
    of = [batch_v1::PodFailurePolicyOnPodConditionsPattern, core_v1::PodCondition],
    PartialEq, Eq
)]
#[allow(missing_docs, reason = "the fields are those of the Kubernetes API")]
pub struct PodConditionStatus {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: OpenEnum<ConditionStatus>,
}

/// The fields of a pod that the Job controller reads. Only the pods of Jobs have them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobPodFields {
    /// The completion index.
    pub index: Option<i32>,
    /// The number of counted failures of earlier pods with this index.
    pub index_failures: i32,
    /// The number of failures of earlier pods with this index that the failure policy ignored.
    pub index_ignored_failures: i32,
    /// Exit codes by container: containers first, then init containers.
    pub exit_codes: Vec<(String, i32)>,
    /// The restarts of all containers, if the pod's restart policy is `OnFailure`.
    pub restarts_on_failure: i32,
    /// The pod's conditions.
    pub conditions: Vec<PodConditionStatus>,
    /// The time at which the pod finished, or an estimate (upstream's `getFinishedTime`).
    pub finished_at: Option<Timestamp>,
}

/// Extracts the fields that the Job controller reads, if a Job owns or tracks the pod.
pub(super) fn job_fields(
    meta: &ObjectMeta,
    spec: &RawSpec,
    status: &RawStatus,
) -> Option<Box<JobPodFields>> {
    let is_tracked = meta.finalizers.iter().any(|f| f == TRACKING_FINALIZER);
    if !is_tracked && meta.controller().is_none_or(|o| o.kind != "Job") {
        return None;
    }
    let number = |key: &str| {
        let value: Option<i32> = meta.annotations.get(key).and_then(|v| v.parse().ok());
        value.filter(|n| *n >= 0)
    };
    let statuses = || {
        let containers = status.container_statuses.iter();
        containers.chain(&status.init_container_statuses)
    };
    let exit_codes = statuses().filter_map(|c| {
        let terminated = c.state.terminated.as_ref()?;
        Some((c.name.clone(), terminated.exit_code))
    });
    let restarts: i64 = statuses().map(|c| c.restart_count).sum();
    let conditions = status.conditions.iter().map(|c| PodConditionStatus {
        kind: c.kind.clone(),
        status: c.status.clone(),
    });
    Some(Box::new(JobPodFields {
        index: number(COMPLETION_INDEX),
        index_failures: number(INDEX_FAILURE_COUNT).unwrap_or(0),
        index_ignored_failures: number(INDEX_IGNORED_FAILURE_COUNT).unwrap_or(0),
        exit_codes: exit_codes.collect(),
        restarts_on_failure: if spec.restart_policy == RestartPolicy::OnFailure {
            i32::try_from(restarts).unwrap_or(i32::MAX)
        } else {
            0
        },
        conditions: conditions.collect(),
        finished_at: finished_at(meta, spec, status),
    }))
}

/// The finish time of a pod: when its last container terminated, or else when it became unready, or
/// else when its deletion was requested.
fn finished_at(meta: &ObjectMeta, spec: &RawSpec, status: &RawStatus) -> Option<Timestamp> {
    let is_sidecar = |status: &&RawContainerStatus| {
        let mut sidecars = spec.init_containers.iter().filter(|c| c.is_sidecar());
        sidecars.any(|c| c.name == status.name)
    };
    let time = |text: &Option<String>| text.as_deref()?.parse::<Timestamp>().ok();
    let containers = status.container_statuses.iter();
    let finish_times: Option<Vec<Timestamp>> = containers
        .chain(status.init_container_statuses.iter().filter(is_sidecar))
        .map(|c| time(&c.state.terminated.as_ref()?.finished_at))
        .collect();
    finish_times
        .and_then(|times| times.into_iter().max())
        .or_else(|| {
            let mut conditions = status.conditions.iter();
            let ready = conditions
                .find(|c| c.is(PodConditionType::Ready) && c.status == ConditionStatus::False)?;
            time(&ready.last_transition_time)
        })
        .or_else(|| {
            let grace = meta.deletion_grace_period_seconds.unwrap_or(0);
            let deleted = time(&meta.deletion_timestamp)?;
            deleted
                .checked_sub(jiff::SignedDuration::from_secs(grace))
                .ok()
        })
        .or_else(|| time(&meta.creation_timestamp))
}
