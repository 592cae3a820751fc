//! Tracks the calls that start a pod, and resumes those whose response was lost.

use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::pod::start_record::{self, InterruptedStart};
use crate::pod::state::PodState;
use crate::pod::view::{Container, Pod};
use crate::pod::workers::execute::{PodExecutor, RUNTIME_RETRY_DELAY};
use crate::runtime::cri::{CALL_TIMEOUT, RuntimeError, v1 as cri};
use crate::runtime::logs;

/// The delay before an interrupted call is repeated.
pub(super) const RESUME_INTERVAL: Duration = Duration::from_millis(200);

/// Why a sandbox or container was not created.
pub(in crate::pod::workers::execute) enum CreateError {
    /// This call or its predecessor was interrupted. It is repeated, and not reported.
    Interrupted,
    Failed(RuntimeError),
}

impl PodExecutor {
    fn pod_dir(&self, pod: &Pod) -> PathBuf {
        self.context.volumes.pod_dir(&pod.metadata.uid)
    }

    /// Runs the call that creates the sandbox or container with the record `name`.
    pub(in crate::pod::workers::execute) async fn create_with_record<T>(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        name: &str,
        call: impl Future<Output = Result<T, RuntimeError>>,
    ) -> Result<T, CreateError> {
        start_record::write(&self.pod_dir(pod), name, None);
        let result = call.await;
        let mut locked_state = state.lock();
        let starts = &mut locked_state.runtime.interrupted_starts;
        let may_be_reserved = starts
            .get(name)
            .is_some_and(InterruptedStart::may_reserve_name);
        match result {
            Err(e) if e.is_disconnected() => {
                starts.insert(name.to_owned(), InterruptedStart::new(None));
                Err(CreateError::Interrupted)
            }
            Err(_) if may_be_reserved => Err(CreateError::Interrupted),
            result => {
                drop(locked_state);
                self.forget_start(state, pod, name);
                result.map_err(CreateError::Failed)
            }
        }
    }

    /// Drops the record of a call whose outcome is known.
    pub(super) fn forget_start(&self, state: &Mutex<PodState>, pod: &Pod, name: &str) {
        start_record::remove(&self.pod_dir(pod), name);
        state.lock().runtime.interrupted_starts.remove(name);
    }

    /// Completes the interrupted start of the container `id`.
    pub(in crate::pod::workers::execute) async fn resume_start(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        name: &str,
        id: &str,
    ) {
        let status = match pod.container(name) {
            Some(container) => self.finish_start(state, pod, container, id).await,
            None => Ok(None),
        };
        let Ok(status) = status else {
            // The end of the operation triggers the next attempt.
            return tokio::time::sleep(RUNTIME_RETRY_DELAY).await;
        };
        let started = status.filter(|s| s.started_at > 0);
        let Some((status, container)) = started.zip(pod.container(name)) else {
            // The record stays, because it identifies a container whose start was cancelled.
            if let Some(start) = state.lock().runtime.interrupted_starts.get_mut(name) {
                start.needs_resume = false;
            }
            return;
        };
        self.forget_start(state, pod, name);
        let attempt = status.metadata.as_ref().map_or(0, |m| m.attempt);
        let logs_dir = &self.context.config.settings.pod_logs_dir;
        let log_dir = logs::pod_log_dir(logs_dir, &pod.metadata);
        self.announce_start(pod, name, &log_dir, attempt, id);
        let result = if status.state() == cri::ContainerState::ContainerRunning {
            self.run_post_start_hook(state, pod, container, id).await
        } else {
            Ok(())
        };
        self.record_start_result(state, pod, name, result);
    }

    /// Returns the status of a container once no start of it is in progress.
    ///
    /// CRI shows a starting container as created, and a removal would kill one that has started
    /// since. Another start is safe: the runtime refuses all but the first.
    async fn finish_start(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        container: &Container,
        id: &str,
    ) -> Result<Option<cri::ContainerStatus>, RuntimeError> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let may_start = || {
            let locked_state = state.lock();
            let observed = &locked_state.runtime.observed;
            let sandbox = observed.ready_sandbox();
            let latest =
                sandbox.and_then(|s| observed.latest_container_in_sandbox(&s.id, &container.name));
            latest.is_some_and(|c| c.id == id)
                && !locked_state.terminating.is_cancelled()
                && !self.context.tasks.token().is_cancelled()
                && Instant::now() < deadline
        };
        let mut own_error = None;
        loop {
            let status = self.context.runtime.container(id).await?;
            let status = match status {
                Some(s) if s.state() == cri::ContainerState::ContainerCreated && may_start() => s,
                // A container with the error of the repeated call was still unstarted before it.
                // After a restart of containerd, leftovers of the first call cause such errors.
                Some(s) if own_error.as_ref() == Some(&s.message) => {
                    let starts = &mut state.lock().runtime.interrupted_starts;
                    if let Some(start) = starts.get_mut(&container.name) {
                        start.has_not_run = true;
                    }
                    return Ok(Some(s));
                }
                status => return Ok(status),
            };
            let options = &self.context.volumes.mount_options;
            let restricted = options.restricted_mounts(pod, container, &status.mounts);
            let started = self.start_with_mount_options(pod, id, restricted).await;
            if let Err(e) = started {
                own_error = (!e.is_interruption).then_some(e.message);
                tokio::time::sleep(RESUME_INTERVAL).await;
            }
        }
    }
}
