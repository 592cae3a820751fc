//! Decides which pods of a Job to create and delete, and computes its status (upstream's `syncJob`
//! and `trackJobStatusAndRemoveFinalizers`). No I/O.
//!
//! Pods have a finalizer until they are counted. Their uids are first written to
//! `status.uncountedTerminatedPods`, then the finalizers are removed, then the counters are
//! increased. If the controller restarts between two of these writes, it still counts each pod
//! exactly once.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::batch_v1::JobConditionType;
use kontiki_api::core_v1::{ConditionStatus, PodPhase};
use kontiki_api::object::time_text;

use super::indexes::Indexes;
use super::pods::{JobPods, completion_index, has_tracking_finalizer};
use super::policies::{self, FailureEffect};
use crate::controller_utils::{sort_for_deletion, to_i32};
use crate::views::{Condition, Job, JobStatus, Pod};

/// The maximum number of pods that one reconciliation creates or deletes (upstream's
/// `MaxPodCreateDeletePerSync`).
const PODS_PER_SYNC_MAX: usize = 500;
/// The maximum number of pods in `status.uncountedTerminatedPods` (upstream's `MaxUncountedPods`).
const UNCOUNTED_MAX: usize = 500;

/// The success or failure of a Job, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JobOutcome {
    pub(super) is_success: bool,
    pub(super) reason: String,
    pub(super) message: String,
}

impl JobOutcome {
    fn failure(reason: &str, message: impl Into<String>) -> Option<JobOutcome> {
        Some(JobOutcome {
            is_success: false,
            reason: reason.to_owned(),
            message: message.into(),
        })
    }

    fn success(reason: &str, message: impl Into<String>) -> Option<JobOutcome> {
        Some(JobOutcome {
            is_success: true,
            reason: reason.to_owned(),
            message: message.into(),
        })
    }

    /// The types of the interim condition, set as soon as the outcome is certain, and of the final
    /// condition, set when all pods have terminated.
    fn condition_types(&self) -> [JobConditionType; 2] {
        if self.is_success {
            [
                JobConditionType::SuccessCriteriaMet,
                JobConditionType::Complete,
            ]
        } else {
            [JobConditionType::FailureTarget, JobConditionType::Failed]
        }
    }
}

/// A pod to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NewPod {
    /// The completion index of the pod.
    pub(super) index: Option<i32>,
    /// Set if the Job has a backoff limit per index.
    pub(super) index_failures: Option<IndexFailures>,
}

/// The numbers of failures of the earlier pods with one completion index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexFailures {
    /// Failures that count towards `backoffLimitPerIndex`.
    pub(super) counted: i32,
    /// Failures that the pod failure policy ignores.
    pub(super) ignored: i32,
}

/// One step of a plan.
#[derive(Clone, Debug)]
pub(super) enum JobCommand {
    Create(Vec<NewPod>),
    /// Delete pods and keep their tracking finalizers, so that they count as failed.
    DeleteAsFailed(Vec<Arc<Pod>>),
    /// Remove the tracking finalizers of pods and delete them, so that they do not count as failed.
    DeleteUncounted(Vec<Arc<Pod>>),
}

impl JobCommand {
    /// Whether the command reaches the burst limit, so that more pods may have to be created or
    /// deleted.
    pub(super) fn reaches_burst_limit(&self) -> bool {
        let pods = match self {
            JobCommand::Create(new) => new.len(),
            JobCommand::DeleteAsFailed(pods) | JobCommand::DeleteUncounted(pods) => pods.len(),
        };
        pods >= PODS_PER_SYNC_MAX
    }
}

/// The pod creations and deletions for one Job.
#[derive(Debug, Default)]
pub(super) struct PodPlan {
    pub(super) command: Option<JobCommand>,
    /// The time until a replacement may be created, or until the deadline of the Job.
    pub(super) requeue_after: Option<Duration>,
}

/// Decides whether a Job has succeeded or failed; `None` while it is running.
pub(super) fn outcome(pods: &JobPods<'_>, now: Timestamp) -> Option<JobOutcome> {
    let job = pods.job;
    let spec = &job.spec;
    if let Some(c) = job.true_condition(JobConditionType::SuccessCriteriaMet) {
        return JobOutcome::success(&c.reason, &*c.message);
    }
    if let Some(c) = job.true_condition(JobConditionType::FailureTarget) {
        return JobOutcome::failure(&c.reason, &*c.message);
    }
    let failed = pods.all.iter().filter(|p| pods.counts_as_failed(p));
    let mut failures = failed.map(|p| pods.failure_effect(p));
    if let Some(FailureEffect::FailsJob(message)) =
        failures.find(|f| matches!(f, FailureEffect::FailsJob(_)))
    {
        return JobOutcome::failure("PodFailurePolicy", message);
    }
    let limit = spec.backoff_limit.unwrap_or(i32::MAX);
    if pods.failed > limit || container_restarts(pods) >= limit.max(1) {
        let message = "Job has reached the specified backoff limit";
        return JobOutcome::failure("BackoffLimitExceeded", message);
    }
    if time_until_deadline(job, now) == Some(Duration::ZERO) {
        let message = "Job was active longer than specified deadline";
        return JobOutcome::failure("DeadlineExceeded", message);
    }
    let succeeded = pods.succeeded_indexes.len();
    if let Some(failed) = pods.failed_indexes.as_ref().map(Indexes::len) {
        if spec.max_failed_indexes.is_some_and(|max| failed > max) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return JobOutcome::failure("MaxFailedIndexesExceeded", message);
        }
        if failed > 0 && failed + succeeded >= pods.completions() {
            return JobOutcome::failure("FailedIndexes", "Job has failed indexes");
        }
    }
    if let Some(message) = policies::match_success_policy(job, &pods.succeeded_indexes) {
        return JobOutcome::success("SuccessPolicy", message);
    }
    let is_complete = match spec.completions {
        Some(completions) => pods.succeeded >= completions,
        None => pods.succeeded > 0,
    };
    if is_complete && pods.active.is_empty() {
        let message = "Reached expected number of succeeded pods";
        return JobOutcome::success("CompletionsReached", message);
    }
    None
}

/// The number of container restarts in the active pods, if the restart policy is `OnFailure`.
fn container_restarts(pods: &JobPods<'_>) -> i32 {
    let running = pods.all.iter().filter(|p| !p.is_terminated());
    let restarts = running.filter_map(|p| p.job_fields.as_ref().map(|j| j.restarts_on_failure));
    restarts.fold(0, i32::saturating_add)
}

/// The time until the deadline of a running Job.
fn time_until_deadline(job: &Job, now: Timestamp) -> Option<Duration> {
    let seconds = job
        .spec
        .active_deadline_seconds
        .filter(|_| !job.spec.suspend)?;
    // A Job without a start time gets one with this plan.
    let started = job.status.start_time.as_deref();
    let started: Timestamp = started.map_or(Ok(now), str::parse).ok()?;
    let elapsed = now.duration_since(started).as_secs();
    let remaining = u64::try_from(seconds.saturating_sub(elapsed)).unwrap_or(0);
    Some(Duration::from_secs(remaining))
}

/// Plans the creation or deletion of pods.
pub(super) fn plan_pods(
    pods: &JobPods<'_>,
    outcome: Option<&JobOutcome>,
    now: Timestamp,
) -> PodPlan {
    let job = pods.job;
    let plan_of = |command: JobCommand| PodPlan {
        command: Some(command),
        requeue_after: None,
    };
    if outcome.is_some() {
        return if pods.active.is_empty() {
            PodPlan::default()
        } else {
            plan_of(JobCommand::DeleteAsFailed(pods.active.clone()))
        };
    }
    if job.metadata.is_deleting() {
        return PodPlan::default();
    }
    let active = to_i32(pods.active.len());
    let parallelism = job.spec.parallelism.unwrap_or(1);
    let desired = match job.spec.completions {
        _ if job.spec.suspend => 0,
        Some(completions) => (completions - pods.succeeded).clamp(0, parallelism),
        // Once a pod has succeeded, the other pods keep running and are not replaced.
        None if pods.succeeded > 0 => active,
        None => parallelism,
    };
    let surplus = usize::try_from(active - desired).unwrap_or(0);
    let mut discarded = surplus_pods(pods, surplus, now);
    if !discarded.is_empty() {
        discarded.truncate(PODS_PER_SYNC_MAX);
        return plan_of(JobCommand::DeleteUncounted(discarded));
    }
    let deadline = time_until_deadline(job, now);
    let terminating = if pods.replaces_only_terminated_pods() {
        pods.terminating
    } else {
        0
    };
    let missing = usize::try_from(desired - active - terminating).unwrap_or(0);
    let (new, backoff) = new_pods(pods, missing.min(PODS_PER_SYNC_MAX), now);
    PodPlan {
        command: (!new.is_empty()).then_some(JobCommand::Create(new)),
        requeue_after: backoff.into_iter().chain(deadline).min(),
    }
}

/// The active pods to delete: pods without a valid index, pods with a duplicate index, and further
/// pods up to `surplus`.
fn surplus_pods(pods: &JobPods<'_>, surplus: usize, now: Timestamp) -> Vec<Arc<Pod>> {
    let mut ranked = pods.active.clone();
    let (mut discarded, mut kept) = (Vec::new(), Vec::new());
    if pods.job.is_indexed() {
        let indexes: HashSet<_> = ranked.iter().map(|p| completion_index(p)).collect();
        if surplus > 0 || indexes.len() < ranked.len() {
            // The empty list for `sort_for_deletion` is the pods of sibling ReplicaSets, which a
            // Job does not have.
            sort_for_deletion(&mut ranked, &[], now);
        }
        let mut seen = HashSet::new();
        for pod in ranked.iter().rev() {
            if pods.has_valid_index(pod) && seen.insert(completion_index(pod)) {
                kept.push(pod.clone());
            } else {
                discarded.push(pod.clone());
            }
        }
        kept.reverse();
    } else if surplus > 0 {
        sort_for_deletion(&mut ranked, &[], now);
        kept = ranked;
    }
    let still_surplus = surplus.saturating_sub(discarded.len());
    discarded.extend(kept.into_iter().take(still_surplus));
    discarded
}

/// The pods to create now, and the time until further pods may be created.
fn new_pods(pods: &JobPods<'_>, count: usize, now: Timestamp) -> (Vec<NewPod>, Option<Duration>) {
    if count == 0 {
        return (Vec::new(), None);
    }
    let has_limit_per_index = pods.failed_indexes.is_some();
    if !has_limit_per_index {
        let backoff = pods.backoff(now);
        if !backoff.is_zero() {
            return (Vec::new(), Some(backoff));
        }
    }
    if !pods.job.is_indexed() {
        return (vec![NewPod::default(); count], None);
    }
    let active: Indexes = pods
        .active
        .iter()
        .filter_map(|p| completion_index(p))
        .collect();
    let mut unavailable_indexes = pods.succeeded_indexes.union(&active);
    if pods.replaces_only_terminated_pods() {
        unavailable_indexes = unavailable_indexes.union(&pods.terminating_indexes());
    }
    if let Some(failed) = &pods.failed_indexes {
        unavailable_indexes = unavailable_indexes.union(failed);
    }
    let (mut new, mut backoff) = (Vec::new(), None);
    for index in unavailable_indexes.first_missing(count, pods.completions()) {
        let delay = pods.index_backoff(index, now);
        if has_limit_per_index && !delay.is_zero() {
            backoff = backoff.into_iter().chain([delay]).min();
            continue;
        }
        new.push(NewPod {
            index: Some(index),
            index_failures: has_limit_per_index.then(|| failures_of_index(pods, index)),
        });
    }
    (new, backoff)
}

/// The failure counts for the replacement of the last pod of an index.
fn failures_of_index(pods: &JobPods<'_>, index: i32) -> IndexFailures {
    let Some(pod) = pods.failed_pods_to_replace.get(&index) else {
        return IndexFailures::default();
    };
    let mut failures = IndexFailures {
        counted: pod.job_fields.as_ref().map_or(0, |j| j.index_failures),
        ignored: pod
            .job_fields
            .as_ref()
            .map_or(0, |j| j.index_ignored_failures),
    };
    if pods.failure_effect(pod) == FailureEffect::Ignored {
        failures.ignored = failures.ignored.saturating_add(1);
    } else {
        failures.counted = failures.counted.saturating_add(1);
    }
    failures
}

/// The new status of a Job, and the follow-up actions after it is written.
#[derive(Debug, Default)]
pub(super) struct JobStatusUpdate {
    pub(super) status: JobStatus,
    /// Pods whose finalizers can be removed.
    pub(super) finalizers_to_remove: Vec<Arc<Pod>>,
    /// Whether the condition `Suspended` has changed.
    pub(super) suspension_changed: bool,
}

/// Counts the pods that have terminated, and sets the conditions.
pub(super) fn plan_status(
    pods: &JobPods<'_>,
    outcome: Option<&JobOutcome>,
    now: Timestamp,
) -> JobStatusUpdate {
    let job = pods.job;
    let mut status = job.status.clone();
    let time = time_text(now);
    status.active = to_i32(pods.active.len());
    status.ready = Some(to_i32(pods.active.iter().filter(|p| p.ready).count()));
    status.terminating = Some(pods.terminating);
    if status.start_time.is_none() && !job.spec.suspend {
        status.start_time = Some(time.clone());
    }
    let counted = count_terminated_pods(pods, outcome, &mut status);
    let mut suspension_changed = false;
    match outcome {
        None if !job.metadata.is_deleting() => {
            suspension_changed = set_suspended(job.spec.suspend, &mut status, &time);
        }
        None => {}
        Some(outcome) => {
            let [interim_kind, final_kind] = outcome.condition_types();
            let text = (&*outcome.reason, &*outcome.message);
            set_condition(
                &mut status.conditions,
                (interim_kind, ConditionStatus::True),
                text,
                &time,
            );
            let uncounted = status.uncounted_terminated_pods.iter();
            let none_uncounted = uncounted
                .flat_map(|u| u.succeeded.iter().chain(&u.failed))
                .next()
                .is_none();
            let has_no_live_pods = pods.active.is_empty() && pods.terminating == 0;
            if counted.is_empty() && none_uncounted && has_no_live_pods {
                set_condition(
                    &mut status.conditions,
                    (final_kind, ConditionStatus::True),
                    text,
                    &time,
                );
                // The API server requires a start time, which a suspended Job lacks, and no earlier
                // completion, which the clock of another master could cause.
                let started = status.start_time.get_or_insert_with(|| time.clone());
                if outcome.is_success {
                    status.completion_time = Some(time.max(started.clone()));
                }
            }
        }
    }
    JobStatusUpdate {
        status,
        finalizers_to_remove: counted,
        suspension_changed,
    }
}

/// Moves pods without a finalizer from `uncountedTerminatedPods` to the counters, and adds newly
/// terminated pods to that list. Returns the pods whose finalizers can be removed afterwards.
fn count_terminated_pods(
    pods: &JobPods<'_>,
    outcome: Option<&JobOutcome>,
    status: &mut JobStatus,
) -> Vec<Arc<Pod>> {
    let job = pods.job;
    let mut uncounted = status.uncounted_terminated_pods.take().unwrap_or_default();
    let tracked: HashSet<&String> = pods
        .all
        .iter()
        .filter(|p| has_tracking_finalizer(p))
        .map(|p| &p.metadata.uid)
        .collect();
    for (list, counter) in [
        (&mut uncounted.succeeded, &mut status.succeeded),
        (&mut uncounted.failed, &mut status.failed),
    ] {
        let before = list.len();
        list.retain(|uid| tracked.contains(uid));
        *counter = counter.saturating_add(to_i32(before - list.len()));
    }
    let listed: HashSet<String> = uncounted
        .succeeded
        .iter()
        .chain(&uncounted.failed)
        .cloned()
        .collect();
    let completed = Indexes::parse(&status.completed_indexes, pods.completions());
    let mut new_indexes = Vec::new();
    let mut counted = Vec::new();
    // Sorted by index, so that the lowest indexes complete first if the status cannot list all
    // pods.
    let by_index: BTreeMap<_, _> = pods
        .all
        .iter()
        .filter(|p| has_tracking_finalizer(p))
        .enumerate()
        .map(|(i, p)| ((completion_index(p), i), p))
        .collect();
    for pod in by_index.into_values() {
        if new_indexes.len() + uncounted.succeeded.len() + uncounted.failed.len() >= UNCOUNTED_MAX {
            break;
        }
        let has_succeeded = pod.phase == PodPhase::Succeeded;
        let is_failed = pods.counts_as_failed(pod);
        let waits_for_replacement = || {
            completion_index(pod)
                .and_then(|i| pods.failed_pods_to_replace.get(&i))
                .is_some_and(|p| p.metadata.uid == pod.metadata.uid)
        };
        let is_final = job.metadata.is_deleting() || outcome.is_some() || has_succeeded;
        if !is_final && (!is_failed || waits_for_replacement()) {
            continue;
        }
        counted.push(pod.clone());
        let uid = &pod.metadata.uid;
        if listed.contains(uid) || !pods.has_valid_index(pod) {
            continue;
        }
        if has_succeeded {
            match completion_index(pod).filter(|_| job.is_indexed()) {
                Some(index) if completed.contains(index) => {}
                Some(index) => new_indexes.push(index),
                None => uncounted.succeeded.push(uid.clone()),
            }
        } else if (is_failed || outcome.is_some_and(|o| !o.is_success))
            && pods.failure_effect(pod) != FailureEffect::Ignored
        {
            // When a Job has failed, each pod that has not terminated counts as failed.
            uncounted.failed.push(uid.clone());
        }
    }
    status.uncounted_terminated_pods = Some(uncounted);
    if job.is_indexed() {
        let completed = completed.union(&new_indexes.into_iter().collect());
        status.succeeded = completed.len();
        status.completed_indexes = completed.to_string();
        status.failed_indexes = pods.failed_indexes.as_ref().map(Indexes::to_string);
    }
    counted
}

/// Sets the condition `Suspended`. The time of a suspension does not count for the deadline.
fn set_suspended(suspend: bool, status: &mut JobStatus, time: &str) -> bool {
    let (value, text, start_time) = if suspend {
        (
            ConditionStatus::True,
            ("JobSuspended", "Job suspended"),
            None,
        )
    } else {
        (
            ConditionStatus::False,
            ("JobResumed", "Job resumed"),
            Some(time.to_owned()),
        )
    };
    let has_changed = set_condition(
        &mut status.conditions,
        (JobConditionType::Suspended, value),
        text,
        time,
    );
    if has_changed {
        status.start_time = start_time;
    }
    has_changed
}

/// Sets a condition, and returns whether this changed it. A condition that does not exist is not
/// added with the status `False`.
fn set_condition(
    conditions: &mut Vec<Condition>,
    (kind, status): (JobConditionType, ConditionStatus),
    (reason, message): (&str, &str),
    time: &str,
) -> bool {
    let new = Condition {
        kind: kind.as_ref().to_owned(),
        status: status.into(),
        last_probe_time: Some(time.to_owned()),
        last_transition_time: Some(time.to_owned()),
        reason: reason.to_owned(),
        message: message.to_owned(),
        ..Condition::default()
    };
    match conditions.iter_mut().find(|c| c.is(kind)) {
        Some(c) if c.status == status && c.reason == reason && c.message == message => false,
        Some(c) => {
            *c = new;
            true
        }
        None if status == ConditionStatus::False => false,
        None => {
            conditions.push(new);
            true
        }
    }
}

#[cfg(test)]
mod tests;
