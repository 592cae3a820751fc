//! The slow part of a pod's admission: assigning exclusive CPUs, NUMA-bound memory and devices
//! ([`crate::resources::resource_manager`]).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::PodAdmission;
use crate::pod::state::{PodState, PodWorkerState, StatusReason};
use crate::pod::view::{Container, Pod};
use crate::resources::resource_manager::{AssignError, RunContainerOptions};
use crate::server::pod_resources;

/// How long a pod waits for the resources of terminating pods. The scheduler counts them as free as
/// soon as such a pod is force-deleted.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(60);
/// The maximum number of retries for one pod after the connection to a plugin has failed.
const DISCONNECTS_MAX: u32 = 3;
/// The delay after a failed connection, in which the kubelet detects that the plugin has stopped.
const DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// The minimum interval between reactions to changes of devices and assignments.
const CHANGE_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl PodAdmission {
    /// Starts to serve device plugins, and the PodResources API from which monitoring agents read
    /// the assignments.
    pub(crate) fn start_resource_manager(&self) {
        let context = &self.context;
        let queue = context.queue.clone();
        let manager = context.resource_manager.clone();
        let (mut devices, mut assignments) = (
            manager.device_manager.subscribe(),
            manager.subscribe_to_assignments(),
        );
        let watch_changes = async move {
            loop {
                tokio::select! {
                    _ = assignments.changed() => {}
                    _ = devices.changed() => {
                        // These pods are synced because their statuses include device health.
                        for uid in manager.pod_uids() {
                            queue.add(uid);
                        }
                    }
                }
                if let Err(error) = manager.save().await {
                    tracing::warn!(error, "cannot save the assignments of containers");
                }
                tokio::time::sleep(CHANGE_INTERVAL_MIN).await;
            }
        };
        context
            .tasks
            .spawn_until_cancelled("assignments", watch_changes);
        context
            .resource_manager
            .device_manager
            .serve_plugin_registration();
        let (pods, manager) = (context.pods.clone(), context.resource_manager.clone());
        pod_resources::serve(
            &context.config.root_dir,
            pods,
            manager,
            context.dra.clone(),
            &context.tasks,
        );
    }

    /// Whether the node can still reject a new pod. No status is written until that is decided,
    /// because clients would show waiting containers instead of the reason for the rejection.
    pub(crate) fn awaits_resource_assignment(&self, state: &PodState, pod: &Pod) -> bool {
        // `Sync` is the stage before the termination begins.
        state.worker_state == PodWorkerState::Sync
            && pod.status.start_time.is_none()
            && state.runtime.observed.sandboxes.is_empty()
            && self.context.resource_manager.needs_assignment(pod)
    }

    /// Assigns the resources of a pod, or rejects it. Returns whether it can be set up.
    pub(crate) async fn assign_resources(&self, state: &Mutex<PodState>, pod: &Pod) -> bool {
        let (is_running, terminating) = {
            let locked_state = state.lock();
            let is_running = locked_state.runtime.observed.has_running_containers();
            (is_running, locked_state.terminating.clone())
        };
        // Running containers are not touched, even if a policy is new or their assignment is lost.
        if is_running || !self.context.resource_manager.needs_assignment(pod) {
            return true;
        }
        // The future is boxed because it is large.
        let assigned = Box::pin(self.wait_for_assignment(pod));
        match terminating.run_until_cancelled(assigned).await {
            Some(Ok(())) => true,
            Some(Err(why)) => {
                self.reject(&mut state.lock(), pod, why);
                false
            }
            None => false,
        }
    }

    /// Returns the settings that a container needs to use its assigned resources.
    ///
    /// # Errors
    /// The container cannot start now, or its pod is terminating.
    pub(crate) async fn options_for_assigned_resources(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        container: &Container,
    ) -> Result<RunContainerOptions, String> {
        let manager = &self.context.resource_manager;
        let options = Box::pin(async {
            // The pod ran before the plugin registered, or its assignment is lost.
            if manager.needs_devices(pod, container) && manager.needs_assignment(pod) {
                let assigned = self.wait_for_assignment(pod).await;
                assigned.map_err(|why| why.message)?;
            }
            manager
                .prepare_start(&pod.metadata.uid, &container.name)
                .await
        });
        let terminating = state.lock().terminating.clone();
        tokio::select! {
            biased;
            options = options => options,
            () = terminating.cancelled() => Err("the pod terminates".to_owned()),
        }
    }

    async fn wait_for_assignment(&self, pod: &Pod) -> Result<(), StatusReason> {
        let manager = &self.context.resource_manager;
        let (mut devices, mut releases) = (
            manager.device_manager.subscribe(),
            manager.subscribe_to_assignments(),
        );
        let release_deadline = Instant::now() + RELEASE_WAIT_MAX;
        let (mut disconnects, mut awaited_resource) = (0, String::new());
        loop {
            let is_release_expected = self.release_resources_of_terminated_pods();
            let until = match manager.assign(pod).await {
                Ok(()) => return Ok(()),
                Err(AssignError::AwaitsPlugin { resource, until }) => {
                    if awaited_resource != resource {
                        let message = format!("Waiting for the device plugin of {resource}");
                        self.context
                            .record_warning(pod, "WaitingForDevicePlugin", message);
                        awaited_resource = resource;
                    }
                    until
                }
                Err(AssignError::Disconnected(_)) if disconnects < DISCONNECTS_MAX => {
                    disconnects += 1;
                    Instant::now() + DISCONNECT_DELAY
                }
                Err(AssignError::Shortage(_))
                    if is_release_expected && Instant::now() < release_deadline =>
                {
                    release_deadline
                }
                Err(
                    AssignError::Disconnected(why)
                    | AssignError::Shortage(why)
                    | AssignError::Failed(why),
                ) => return Err(why),
            };
            tokio::select! {
                () = tokio::time::sleep_until(until) => {}
                Ok(()) = devices.changed() => {}
                Ok(()) = releases.changed() => {}
            }
        }
    }

    /// Releases the resources of terminated pods without waiting for their cleanup, which may never
    /// run. Returns whether other pods are still terminating.
    pub(crate) fn release_resources_of_terminated_pods(&self) -> bool {
        let context = &self.context;
        let mut is_any_terminating = false;
        for uid in context.resource_manager.pod_uids() {
            let has_ended = match context.pod_states.get(&uid) {
                Some(state) => {
                    let locked_state = state.lock();
                    let is_terminated = locked_state.is_terminated();
                    let is_terminating =
                        locked_state.terminating.is_cancelled() || locked_state.pod.is_terminal();
                    is_any_terminating |= is_terminating && !is_terminated;
                    is_terminated
                }
                None => {
                    // A pod without a state has ended if neither the API server nor the static pods
                    // have it, once both are known.
                    context.pods.assigned_in_api.has_synced()
                        && context.static_pods.has_listed_runtime_pods()
                        && !context.static_pods.has_pod(&uid)
                        && !context.pods.list().iter().any(|p| p.metadata.uid == uid)
                }
            };
            if has_ended {
                context.resource_manager.release(&uid);
            }
        }
        is_any_terminating
    }
}

#[cfg(test)]
mod tests;
