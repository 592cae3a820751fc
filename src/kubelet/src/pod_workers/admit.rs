//! Admits or rejects a new pod, and preempts other pods for a critical pod.

use std::sync::Arc;

use super::PodWorkers;
use crate::pod::Pod;
use crate::pod_state::{PodState, StatusReason};
use crate::{admission, events, preemption, security};

impl PodWorkers {
    /// Admits or rejects a new pod.
    pub(super) fn admit(&self, s: &mut PodState, pod: &Pod) {
        let i = &self.0;
        if s.is_admission_decided || s.is_deleted {
            return;
        }
        s.is_admission_decided = true;
        let is_known = !s.runtime.observed.sandboxes.is_empty();
        if is_known || pod.is_terminal() || pod.metadata.is_deleting() {
            // The pod was admitted before the kubelet restarted, and its eviction may have begun.
            let reason = pod.status.reason.as_deref();
            if let Some(reason @ ("Evicted" | "Terminated" | preemption::REASON)) = reason {
                s.failure = Some(StatusReason {
                    reason: reason.to_owned(),
                    message: pod.status.message.clone().unwrap_or_default(),
                });
            }
            let dir = i.volumes.pod_dir(&pod.metadata.uid);
            return i.allocations.restore(pod, &dir);
        }
        let insecure =
            || security::admission::rejection(pod, &i.config, &i.machine, &s.runtime.features);
        let unhealthy = i.health.borrow().rejection(pod).or_else(insecure);
        let mut victims = Vec::new();
        let reject = |others: &[Arc<Pod>]| {
            unhealthy
                .or_else(|| admission::rejection(pod, others, &i.config, &i.machine))
                .or_else(|| {
                    match admission::preempted(pod, others, &i.config, &i.machine) {
                        Ok(pods) => victims = pods,
                        Err(reason) => return Some(reason),
                    }
                    None
                })
        };
        match i.allocations.admit(pod, &i.pods.list(), reject) {
            None => self.preempt(victims),
            Some(why) => self.reject(s, pod, why),
        }
    }

    /// Marks a rejected pod as failed.
    pub(super) fn reject(&self, s: &mut PodState, pod: &Pod, why: StatusReason) {
        let StatusReason { reason, message } = why;
        let status_message = format!("Pod was rejected: {message}");
        self.0.recorder.warning(events::pod(pod), &reason, message);
        s.failure.get_or_insert(StatusReason {
            reason,
            message: status_message,
        });
    }
}
