//! Terminates pods on the node's initiative: eviction, preemption and node shutdown.

use std::sync::Arc;

use kontiki_base::error_chain;
use kontiki_model::core_v1::{self, PodPhase, RestartPolicy};

use super::PodWorkers;
use crate::pod::shutdown_record;
use crate::pod::state::{ForcedTermination, PodWorkerState, ShutdownStop};
use crate::pod::view::Pod;
use crate::runtime::cri::v1 as cri;
use crate::runtime::runtime_status::{ContainerState, PodRuntimeStatus};

/// A pod that runs on the node.
#[derive(Clone, Debug)]
pub(crate) struct ActivePod {
    pub(crate) pod: Arc<Pod>,
    pub(crate) runtime_status: PodRuntimeStatus,
}

impl PodWorkers {
    /// Returns the pods that the node runs, including deleted pods whose containers still use their
    /// grace period.
    pub(crate) fn active_pods(&self) -> Vec<ActivePod> {
        let context = &self.context;
        let pods = context.pods.list().into_iter();
        pods.filter_map(|pod| {
            let state = context.pod_states.get(&pod.metadata.uid)?;
            let locked_state = state.lock();
            let is_synced = locked_state.is_admission_decided
                && locked_state.worker_state == PodWorkerState::Sync;
            let is_stopping = pod.metadata.is_deleting()
                && locked_state.runtime.observed.has_running_containers();
            let runs =
                (is_synced || is_stopping) && locked_state.failure.is_none() && !pod.is_terminal();
            runs.then(|| ActivePod {
                pod: pod.clone(),
                runtime_status: locked_state.runtime.observed.clone(),
            })
        })
        .collect()
    }

    /// Stops the containers of a pod until the next boot. One that may not restart them fails.
    pub(crate) fn stop_until_boot(&self, uid: &str, stop: ShutdownStop) {
        let Some(state) = self.context.pod_states.get(uid) else {
            return;
        };
        let mut locked_state = state.lock();
        locked_state.shutdown = Some(stop);
        locked_state.terminating.cancel();
        if locked_state.pod.restart_policy() == RestartPolicy::Never
            && locked_state.runtime.observed.has_running_containers()
        {
            locked_state
                .failure
                .get_or_insert_with(shutdown_record::failure);
            locked_state.forced_termination = Some(ForcedTermination {
                grace_seconds_max: stop.grace_seconds_max,
                sets_disruption_target: true,
            });
        }
        drop(locked_state);
        self.context.queue.add(uid.to_owned());
    }

    /// Whether neither a container nor the sandbox of the pod runs, or is about to.
    pub(crate) fn is_stopped(&self, uid: &str) -> bool {
        self.context.pod_states.get(uid).is_none_or(|state| {
            let locked_state = state.lock();
            let observed = &locked_state.runtime.observed;
            locked_state.running_operations.is_empty()
                && !observed.has_running_containers()
                && observed.ready_sandbox().is_none()
        })
    }

    /// Ends the delay after a failed set-up of the pods that wait for a claim.
    pub(crate) fn retry_set_up(&self, uid: &str) {
        if let Some(state) = self.context.pod_states.get(uid) {
            state.lock().pod_operation_failure = None;
            self.context.queue.add(uid.to_owned());
        }
    }

    /// Whether no container of the pod runs and its volumes are removed.
    pub(crate) fn is_cleaned_up(&self, uid: &str) -> bool {
        self.context.pod_states.get(uid).is_none_or(|state| {
            let locked_state = state.lock();
            locked_state.is_terminated() && locked_state.setup.is_released()
        })
    }

    /// Whether an evicted pod is cleaned up and its containers are removed.
    pub(crate) fn is_fully_reclaimed(&self, uid: &str) -> bool {
        let state = self.context.pod_states.get(uid);
        let is_empty = state.is_none_or(|s| s.lock().runtime.observed.containers.is_empty());
        is_empty && self.is_cleaned_up(uid)
    }

    /// Whether the pod is cleaned up and the API has its last status.
    pub(crate) fn has_reported_final_status(&self, uid: &str) -> bool {
        let is_reported = self.context.pod_states.get(uid).is_none_or(|state| {
            let locked_state = state.lock();
            let phase = locked_state
                .status
                .written
                .as_ref()
                .and_then(|w| core_v1::PodStatus::of(w).phase().variant());
            locked_state.status.is_final
                || matches!(phase, Some(PodPhase::Failed | PodPhase::Succeeded))
        });
        is_reported && self.is_cleaned_up(uid)
    }

    /// Removes the exited containers of terminated pods with their writable layers. Their status
    /// stays in the API.
    pub(crate) async fn remove_dead_containers(&self) {
        let context = &self.context;
        for pod in context.pods.list() {
            let Some(state) = context.pod_states.get(&pod.metadata.uid) else {
                continue;
            };
            let dead: Vec<String> = {
                let locked_state = state.lock();
                let is_terminated = locked_state.is_terminated();
                // The containers are kept until their exit codes are in the pod's status.
                if !is_terminated || !pod.is_terminal() || locked_state.status.is_writing {
                    continue;
                }
                let exited = locked_state.runtime.observed.containers.iter();
                exited
                    .filter(|c| c.state == ContainerState::Exited)
                    .map(|c| c.id.clone())
                    .collect()
            };
            for container_id in dead {
                let request = cri::RemoveContainerRequest { container_id };
                if let Err(e) = context.runtime.remove_container(request).await {
                    tracing::warn!(error = error_chain(&e), "cannot remove an exited container");
                }
            }
        }
    }
}
