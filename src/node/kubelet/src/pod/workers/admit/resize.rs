//! Grants or defers in-place resizes of a pod, and reports their progress in events and the status.

use std::sync::Arc;
use std::time::Duration;

use kontiki_json::{Value, json};

use super::PodAdmission;
use crate::pod::admission;
use crate::pod::events;
use crate::pod::state::{PodState, ResizeState};
use crate::pod::status::ResizeProgress;
use crate::pod::view::{Container, Pod};
use crate::resources::allocation::{ResizeDiff, ResizeOutcome};

/// How often a deferred resize is retried even if no pod has terminated.
pub(crate) const RESIZE_RETRY_INTERVAL: Duration = Duration::from_secs(180);

impl PodAdmission {
    /// Returns the pod with the resources in its spec replaced by the allocated resources. Changed
    /// resources are allocated first if the node has capacity for them.
    pub(crate) fn allocate(&self, state: &mut PodState, pod: &Arc<Pod>) -> Arc<Pod> {
        let context = &self.context;
        let is_terminating = state.is_removed_from_api || pod.metadata.is_deleting();
        // `state.failure` is set if the kubelet itself has failed the pod, for example at its
        // deadline.
        if is_terminating || state.failure.is_some() || pod.is_terminal() {
            state.resize = ResizeState::default();
            return context.allocations.with_allocated_resources(pod);
        }
        // A resize can be rejected because of swap, of exclusively assigned resources
        // (`resource_manager`), or of the node's capacity.
        let reject = |allocated: &Pod, pod: &Pod, others: &[Arc<Pod>]| {
            let swap_rejection = context.swap_policy().resize_rejection(allocated, pod);
            swap_rejection
                .or_else(|| context.resource_manager.resize_rejection(allocated, pod))
                .or_else(|| {
                    admission::resize_rejection(pod, others, &context.config, &context.machine)
                })
        };
        match context
            .allocations
            .resize(pod, || context.pods.list(), reject)
        {
            ResizeOutcome::Unchanged => {
                // A withdrawn resize no longer reserves capacity.
                if state.resize.pending.take().is_some() {
                    self.retry_pending_resizes();
                }
                context.allocations.with_allocated_resources(pod)
            }
            ResizeOutcome::Granted => {
                let message = format!("Pod resize started: {}", summary(pod, None));
                context
                    .recorder
                    .normal(events::pod_ref(pod), "ResizeStarted", message);
                state.resize = ResizeState {
                    started_generation: Some(pod.metadata.generation),
                    ..ResizeState::default()
                };
                self.retry_pending_resizes();
                pod.clone()
            }
            ResizeOutcome::Rejected(why) => {
                if state.resize.pending.as_ref().map(|p| &p.reason) != Some(&why.reason) {
                    let details = summary(pod, Some(&why.message));
                    let message = format!("Pod resize {}: {details}", why.reason);
                    let event = format!("Resize{}", why.reason);
                    context.record_warning(pod, &event, message);
                }
                state.resize.pending = Some(why);
                context.allocations.with_allocated_resources(pod)
            }
        }
    }

    /// Syncs the pods whose resize was rejected: capacity may have become free.
    pub(crate) fn retry_pending_resizes(&self) {
        for uid in self.context.allocations.pending_resizes() {
            self.context.queue.add(uid);
        }
    }

    /// The progress of a granted resize, until it is complete.
    pub(crate) fn resize_progress(
        &self,
        state: &mut PodState,
        pod: &Pod,
        diff: ResizeDiff,
    ) -> Option<ResizeProgress> {
        if !diff.is_empty() {
            let generation = state.resize.started_generation;
            return Some(ResizeProgress {
                generation: generation.unwrap_or(pod.metadata.generation),
                error: state.resize.error.clone(),
            });
        }
        if state.resize.started_generation.take().is_some() {
            let message = format!("Pod resize completed: {}", summary(pod, None));
            let pod_ref = events::pod_ref(pod);
            self.context
                .recorder
                .normal(pod_ref, "ResizeCompleted", message);
        }
        None
    }
}

/// Returns the resources of a pod's containers in the format of upstream's events.
#[allow(clippy::disallowed_macros, reason = "the text of an event")]
fn summary(pod: &Pod, error: Option<&str>) -> Value {
    let list = |containers: &[Container]| -> Vec<Value> {
        let entry = |c: &Container| json!({"name": c.name, "resources": c.resources});
        containers.iter().map(entry).collect()
    };
    let mut out = json!({
        "containers": list(&pod.spec.containers),
        "generation": pod.metadata.generation,
    });
    if !pod.spec.init_containers.is_empty() {
        out["initContainers"] = list(&pod.spec.init_containers).into();
    }
    if let Some(error) = error {
        out["error"] = error.into();
    }
    out
}
