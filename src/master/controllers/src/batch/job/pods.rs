//! [`JobPods`]: classifies the pods of a Job as active, terminating, succeeded or failed, and
//! computes the backoff of replacements. No I/O.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use kontiki_api::batch_v1::PodReplacementPolicy;
use kontiki_api::core_v1::PodPhase;

use super::indexes::Indexes;
use super::policies::{FailureEffect, match_failure_policy};
use crate::controller_utils::to_i32;
use crate::views::job::TRACKING_FINALIZER;
use crate::views::{Job, Pod};

/// The delay of a replacement after the first failure. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
/// The longest delay of a replacement.
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// Whether a pod still has the tracking finalizer, because its Job has not counted it yet.
pub(super) fn has_tracking_finalizer(pod: &Pod) -> bool {
    let mut finalizers = pod.metadata.finalizers.iter();
    finalizers.any(|f| f == TRACKING_FINALIZER)
}

/// The pods of a Job, with the counts and indexes derived from them.
pub(super) struct JobPods<'a> {
    pub(super) job: &'a Job,
    pub(super) all: &'a [Arc<Pod>],
    expected_deletions: &'a HashSet<String>,
    /// Pods that run or will run.
    pub(super) active: Vec<Arc<Pod>>,
    /// The number of pods that are being deleted and have not terminated.
    pub(super) terminating: i32,
    /// The number of succeeded pods, including pods that the status does not count yet.
    pub(super) succeeded: i32,
    /// The number of failed pods that are not ignored, including pods that the status does not
    /// count yet.
    pub(super) failed: i32,
    /// Indexes that have succeeded. Only indexed Jobs have them.
    pub(super) succeeded_indexes: Indexes,
    /// Indexes that have failed, if there is a limit for each index.
    pub(super) failed_indexes: Option<Indexes>,
    /// The last failed pod of each index that needs a replacement. The failed pod keeps its
    /// finalizer until the replacement exists, which carries on the failure count in an annotation.
    pub(super) failed_pods_to_replace: HashMap<i32, Arc<Pod>>,
}

impl<'a> JobPods<'a> {
    /// `expected_deletions` has the uids of deleted pods that the informer still shows as running.
    pub(super) fn new(
        job: &'a Job,
        all: &'a [Arc<Pod>],
        expected_deletions: &'a HashSet<String>,
    ) -> Self {
        let mut pods = JobPods {
            job,
            all,
            expected_deletions,
            active: Vec::new(),
            terminating: 0,
            succeeded: job.status.succeeded,
            failed: job.status.failed,
            succeeded_indexes: Indexes::default(),
            failed_indexes: None,
            failed_pods_to_replace: HashMap::new(),
        };
        for pod in all.iter().filter(|p| !p.is_terminated()) {
            if pods.is_deleting(pod) {
                pods.terminating += 1;
            } else {
                pods.active.push(pod.clone());
            }
        }
        pods.count_succeeded_and_failed();
        pods
    }

    fn count_succeeded_and_failed(&mut self) {
        let status = &self.job.status;
        let uncounted = status.uncounted_terminated_pods.as_ref();
        let uncounted_succeeded: HashSet<&String> =
            uncounted.iter().flat_map(|u| &u.succeeded).collect();
        let uncounted_failed: HashSet<&String> = uncounted.iter().flat_map(|u| &u.failed).collect();
        self.succeeded += to_i32(uncounted_succeeded.len());
        self.failed += to_i32(uncounted_failed.len());
        let mut new_succeeded = Vec::new();
        let mut failed_indexes = Vec::new();
        let all = self.all;
        for pod in all.iter().filter(|p| has_tracking_finalizer(p)) {
            if !self.has_valid_index(pod) {
                continue;
            }
            if pod.phase == PodPhase::Succeeded {
                if !uncounted_succeeded.contains(&pod.metadata.uid) {
                    self.succeeded += 1;
                }
                new_succeeded.extend(completion_index(pod));
            } else if self.counts_as_failed(pod) {
                let failure = self.failure_effect(pod);
                if failure != FailureEffect::Ignored
                    && !uncounted_failed.contains(&pod.metadata.uid)
                {
                    self.failed += 1;
                }
                let is_exhausted = self.job.spec.backoff_limit_per_index.is_some_and(|limit| {
                    let failures = pod.job_fields.as_ref().map_or(0, |j| j.index_failures);
                    failure != FailureEffect::Ignored && failures >= limit
                });
                if failure == FailureEffect::FailsIndex || is_exhausted {
                    failed_indexes.extend(completion_index(pod));
                }
            }
        }
        if !self.job.is_indexed() {
            return;
        }
        let completions = self.completions();
        let recorded = Indexes::parse(&status.completed_indexes, completions);
        self.succeeded_indexes = recorded.union(&new_succeeded.into_iter().collect());
        self.succeeded = self.succeeded_indexes.len();
        if self.job.spec.backoff_limit_per_index.is_some() {
            let recorded = status.failed_indexes.as_deref().unwrap_or_default();
            let recorded = Indexes::parse(recorded, completions);
            let failed = recorded.union(&failed_indexes.into_iter().collect());
            // An index can have two pods, and the API server refuses it in both sets.
            self.failed_indexes = Some(failed.without(&self.succeeded_indexes));
            self.find_pods_to_replace();
        }
    }

    fn find_pods_to_replace(&mut self) {
        let active: HashSet<i32> = self
            .active
            .iter()
            .filter_map(|p| completion_index(p))
            .collect();
        let failed_indexes = self.failed_indexes.clone().unwrap_or_default();
        let all = self.all;
        for pod in all.iter().filter(|p| has_tracking_finalizer(p)) {
            let Some(index) = completion_index(pod)
                .filter(|_| self.has_valid_index(pod) && self.counts_as_failed(pod))
            else {
                continue;
            };
            if active.contains(&index)
                || self.succeeded_indexes.contains(index)
                || failed_indexes.contains(index)
            {
                continue;
            }
            let recency = |p: &Pod| {
                (
                    index_failures(p),
                    p.job_fields.as_ref().and_then(|j| j.finished_at),
                )
            };
            let last = self
                .failed_pods_to_replace
                .entry(index)
                .or_insert_with(|| pod.clone());
            if recency(last) <= recency(pod) {
                *last = pod.clone();
            }
        }
    }

    /// `spec.completions`, or 0.
    pub(super) fn completions(&self) -> i32 {
        self.job.spec.completions.unwrap_or(0)
    }

    /// Whether a pod can be counted. A pod of an indexed Job needs an index below `completions`.
    pub(super) fn has_valid_index(&self, pod: &Pod) -> bool {
        !self.job.is_indexed() || completion_index(pod).is_some_and(|i| i < self.completions())
    }

    fn is_deleting(&self, pod: &Pod) -> bool {
        pod.metadata.is_deleting() || self.expected_deletions.contains(&pod.metadata.uid)
    }

    /// Whether terminating pods are replaced only when they have terminated.
    pub(super) fn replaces_only_terminated_pods(&self) -> bool {
        let spec = &self.job.spec;
        spec.pod_replacement_policy == PodReplacementPolicy::Failed
            || spec.pod_failure_policy.is_some()
    }

    /// Whether a pod has failed. Deleted pods count as failed, because they may never terminate,
    /// unless the Job replaces only terminated pods.
    pub(super) fn counts_as_failed(&self, pod: &Pod) -> bool {
        pod.phase == PodPhase::Failed
            || pod.phase != PodPhase::Succeeded
                && !self.replaces_only_terminated_pods()
                && self.is_deleting(pod)
    }

    /// Applies the pod failure policy to a failed pod.
    pub(super) fn failure_effect(&self, pod: &Pod) -> FailureEffect {
        match_failure_policy(self.job.spec.pod_failure_policy.as_ref(), pod)
    }

    /// Indexes of pods that are being deleted.
    pub(super) fn terminating_indexes(&self) -> Indexes {
        let pods = self.all.iter();
        let terminating = pods.filter(|p| !p.is_terminated() && self.is_deleting(p));
        terminating.filter_map(|p| completion_index(p)).collect()
    }

    /// How long replacements have to wait after the failures since the last success.
    pub(super) fn backoff(&self, now: Timestamp) -> Duration {
        let finished = |p: &Arc<Pod>| p.job_fields.as_ref().and_then(|j| j.finished_at);
        let succeeded = self.all.iter().filter(|p| p.phase == PodPhase::Succeeded);
        let last_success = succeeded.filter_map(finished).max();
        let failed = self.all.iter().filter(|p| self.counts_as_failed(p));
        let failures: Vec<Timestamp> = failed
            .filter_map(finished)
            .filter(|t| last_success.is_none_or(|success| *t > success))
            .collect();
        let mut count = to_i32(failures.len());
        if self.job.spec.pod_failure_policy.is_none() {
            // Pods that were deleted for a suspension or a lower parallelism look like failed pods,
            // but were not counted as failed.
            count = count.min(self.failed);
        }
        remaining_backoff(count, failures.into_iter().max(), now)
    }

    /// How long the replacement of the last failed pod of an index has to wait.
    pub(super) fn index_backoff(&self, index: i32, now: Timestamp) -> Duration {
        let Some(pod) = self.failed_pods_to_replace.get(&index) else {
            return Duration::ZERO;
        };
        let finished = pod.job_fields.as_ref().and_then(|j| j.finished_at);
        remaining_backoff(index_failures(pod) + 1, finished, now)
    }
}

/// The completion index of a pod.
pub(super) fn completion_index(pod: &Pod) -> Option<i32> {
    pod.job_fields.as_ref()?.index
}

/// The failures of earlier pods with the same index, including ignored failures.
fn index_failures(pod: &Pod) -> i32 {
    let job = pod.job_fields.as_ref();
    job.map_or(0, |j| {
        j.index_failures.saturating_add(j.index_ignored_failures)
    })
}

fn remaining_backoff(failures: i32, last: Option<Timestamp>, now: Timestamp) -> Duration {
    let (Ok(failures), Some(last)) = (u32::try_from(failures), last) else {
        return Duration::ZERO;
    };
    if failures == 0 {
        return Duration::ZERO;
    }
    let factor = 2_u32.saturating_pow(failures - 1);
    let backoff = BACKOFF_MIN.saturating_mul(factor).min(BACKOFF_MAX);
    let passed = Duration::try_from(now.duration_since(last)).unwrap_or_default();
    backoff.saturating_sub(passed)
}
