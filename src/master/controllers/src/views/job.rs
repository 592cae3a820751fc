//! Typed views of [`Job`] and [`CronJob`] objects, and of the pods of Jobs: the fields that the
//! controllers read. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::batch_v1::{
    CompletionMode, ConcurrencyPolicy, JobConditionType, PodFailurePolicyAction,
    PodFailurePolicyOnExitCodesOperator, PodReplacementPolicy,
};
use kontiki_api::conditions::Condition;
use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::meta::null_is_default;
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;
pub(crate) use kontiki_reconcile::pod::job::{
    COMPLETION_INDEX, INDEX_FAILURE_COUNT, INDEX_IGNORED_FAILURE_COUNT, TRACKING_FINALIZER,
};
pub use kontiki_reconcile::pod::job::{JobPodFields, PodConditionStatus};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::workload::{selector, template};

/// A Job.
#[view(of = batch_v1::Job)]
pub struct Job {
    pub metadata: ObjectMeta,
    pub spec: JobSpec,
    pub status: JobStatus,
}

/// The spec of a Job. The template is only parsed when it is needed.
#[view(of = batch_v1::JobSpec)]
pub struct JobSpec {
    pub parallelism: Option<i32>,
    pub completions: Option<i32>,
    pub completion_mode: OpenEnum<CompletionMode>,
    pub active_deadline_seconds: Option<i64>,
    pub backoff_limit: Option<i32>,
    pub backoff_limit_per_index: Option<i32>,
    pub max_failed_indexes: Option<i32>,
    pub pod_failure_policy: Option<PodFailurePolicy>,
    pub success_policy: Option<SuccessPolicy>,
    pub pod_replacement_policy: OpenEnum<PodReplacementPolicy>,
    #[serde(deserialize_with = "null_is_default")]
    pub suspend: bool,
    pub managed_by: Option<String>,
    pub ttl_seconds_after_finished: Option<i64>,
    pub selector: Option<LabelSelector>,
    pub template: Option<Box<RawValue>>,
}

/// `spec.podFailurePolicy`.
#[view(of = batch_v1::PodFailurePolicy)]
pub struct PodFailurePolicy {
    pub rules: Vec<PodFailurePolicyRule>,
}

/// One of `spec.podFailurePolicy.rules`.
#[view(of = batch_v1::PodFailurePolicyRule)]
pub struct PodFailurePolicyRule {
    pub action: OpenEnum<PodFailurePolicyAction>,
    pub on_exit_codes: Option<OnExitCodes>,
    pub on_pod_conditions: Vec<PodConditionStatus>,
}

/// The exit codes that a rule applies to.
#[view(of = batch_v1::PodFailurePolicyOnExitCodesRequirement)]
pub struct OnExitCodes {
    pub container_name: Option<String>,
    pub operator: OpenEnum<PodFailurePolicyOnExitCodesOperator>,
    pub values: Vec<i32>,
}

/// `spec.successPolicy`.
#[view(of = batch_v1::SuccessPolicy)]
pub struct SuccessPolicy {
    pub rules: Vec<SuccessPolicyRule>,
}

/// One of `spec.successPolicy.rules`.
#[view(of = batch_v1::SuccessPolicyRule)]
pub struct SuccessPolicyRule {
    pub succeeded_indexes: Option<String>,
    pub succeeded_count: Option<i32>,
}

/// The status of a Job.
#[view(of = batch_v1::JobStatus, PartialEq, Eq, Serialize)]
pub struct JobStatus {
    pub start_time: Option<String>,
    pub completion_time: Option<String>,
    #[serde(
        deserialize_with = "null_is_default",
        serialize_with = "default_is_null"
    )]
    pub active: i32,
    #[serde(
        deserialize_with = "null_is_default",
        serialize_with = "default_is_null"
    )]
    pub succeeded: i32,
    #[serde(
        deserialize_with = "null_is_default",
        serialize_with = "default_is_null"
    )]
    pub failed: i32,
    pub ready: Option<i32>,
    pub terminating: Option<i32>,
    #[serde(
        deserialize_with = "null_is_default",
        serialize_with = "default_is_null"
    )]
    pub completed_indexes: String,
    pub failed_indexes: Option<String>,
    pub uncounted_terminated_pods: Option<UncountedTerminatedPods>,
    pub conditions: Vec<Condition>,
}

/// `status.uncountedTerminatedPods`: uids of pods that have terminated, and are not in the counters
/// yet.
#[view(of = batch_v1::UncountedTerminatedPods, PartialEq, Eq, Serialize)]
pub struct UncountedTerminatedPods {
    #[serde(serialize_with = "default_is_null")]
    pub succeeded: Vec<String>,
    #[serde(serialize_with = "default_is_null")]
    pub failed: Vec<String>,
}

/// Writes a default value as `null`, so that a merge patch removes the field. Upstream leaves such
/// fields out, too.
fn default_is_null<T: Default + PartialEq + Serialize, S: Serializer>(
    value: &T,
    s: S,
) -> Result<S::Ok, S::Error> {
    if *value == T::default() {
        s.serialize_none()
    } else {
        value.serialize(s)
    }
}

impl Job {
    /// The pod selector. A missing selector matches no pods.
    pub fn selector(&self) -> Selector {
        selector(self.spec.selector.as_ref())
    }

    /// The pod template as JSON.
    pub fn template(&self) -> Value {
        template(self.spec.template.as_deref())
    }

    /// Whether each pod of the Job has a completion index.
    pub fn is_indexed(&self) -> bool {
        self.spec.completion_mode == CompletionMode::Indexed
    }

    /// The condition of this type, if it is true.
    pub fn true_condition(&self, kind: JobConditionType) -> Option<&Condition> {
        let mut conditions = self.status.conditions.iter();
        conditions.find(|c| c.is(kind) && c.status == ConditionStatus::True)
    }

    /// The final condition of a finished Job: `Complete` or `Failed`.
    pub fn finished_condition(&self) -> Option<&Condition> {
        self.true_condition(JobConditionType::Complete)
            .or_else(|| self.true_condition(JobConditionType::Failed))
    }

    /// Whether another controller manages the Job (`spec.managedBy`).
    pub fn is_managed_externally(&self) -> bool {
        let manager = self.spec.managed_by.as_deref();
        manager.is_some_and(|m| m != "kubernetes.io/job-controller")
    }
}

/// A CronJob. The template of its Jobs is only parsed when it is needed.
#[view(of = batch_v1::CronJob)]
pub struct CronJob {
    pub metadata: ObjectMeta,
    pub spec: CronJobSpec,
    pub status: CronJobStatus,
}

/// The spec of a CronJob.
#[view(of = batch_v1::CronJobSpec)]
pub struct CronJobSpec {
    pub schedule: String,
    pub time_zone: Option<String>,
    pub starting_deadline_seconds: Option<i64>,
    pub concurrency_policy: OpenEnum<ConcurrencyPolicy>,
    #[serde(deserialize_with = "null_is_default")]
    pub suspend: bool,
    pub job_template: Option<Box<RawValue>>,
    pub successful_jobs_history_limit: Option<i32>,
    pub failed_jobs_history_limit: Option<i32>,
}

/// The status of a CronJob.
#[view(of = batch_v1::CronJobStatus, PartialEq, Eq, Serialize)]
pub struct CronJobStatus {
    #[serde(serialize_with = "default_is_null")]
    pub active: Vec<ActiveJob>,
    pub last_schedule_time: Option<String>,
    pub last_successful_time: Option<String>,
}

/// A reference to a running Job.
#[view(of = core_v1::ObjectReference, PartialEq, Eq, Serialize)]
pub struct ActiveJob {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub resource_version: String,
}

impl CronJob {
    /// The Job template as JSON.
    pub fn job_template(&self) -> Value {
        template(self.spec.job_template.as_deref())
    }
}
