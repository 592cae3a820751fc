//! Admits or rejects a new pod, and preempts other pods for a critical pod.

use std::sync::Arc;

use super::PodWorkers;
use crate::pod::Pod;
use crate::pod_state::{PodState, StatusReason};
use crate::{admission, events, preemption, security};

impl PodWorkers {
    /// Admits or rejects a new pod.
    pub(super) fn admit(&self, state: &mut PodState, pod: &Pod) {
        let inner = &self.0;
        if state.is_admission_decided || state.is_deleted {
            return;
        }
        state.is_admission_decided = true;
        let is_known = !state.runtime.observed.sandboxes.is_empty();
        if is_known || pod.is_terminal() || pod.metadata.is_deleting() {
            // The pod was admitted before the kubelet restarted, and its eviction, preemption or termination for a shutdown may have begun.
            let reason = pod.status.reason.as_deref();
            if let Some(reason @ ("Evicted" | "Terminated" | preemption::REASON)) = reason {
                state.failure = Some(StatusReason {
                    reason: reason.to_owned(),
                    message: pod.status.message.clone().unwrap_or_default(),
                });
            }
            let dir = inner.volumes.pod_dir(&pod.metadata.uid);
            return inner.allocations.restore(pod, &dir);
        }
        let insecure = || {
            security::admission::rejection(
                pod,
                &inner.config,
                &inner.machine,
                &state.runtime.features,
            )
        };
        let unhealthy = inner.health.borrow().rejection(pod).or_else(insecure);
        let mut victims = Vec::new();
        let reject = |others: &[Arc<Pod>]| {
            unhealthy
                .or_else(|| admission::rejection(pod, others, &inner.config, &inner.machine))
                .or_else(|| {
                    match admission::pods_to_preempt(pod, others, &inner.config, &inner.machine) {
                        Ok(pods) => victims = pods,
                        Err(reason) => return Some(reason),
                    }
                    None
                })
        };
        match inner.allocations.admit(pod, &inner.pods.list(), reject) {
            None => self.preempt(victims),
            Some(why) => self.reject(state, pod, why),
        }
    }

    /// Marks a rejected pod as failed.
    pub(super) fn reject(&self, state: &mut PodState, pod: &Pod, why: StatusReason) {
        let StatusReason { reason, message } = why;
        let status_message = format!("Pod was rejected: {message}");
        self.0.recorder.warning(events::pod(pod), &reason, message);
        state.failure.get_or_insert(StatusReason {
            reason,
            message: status_message,
        });
    }
}
