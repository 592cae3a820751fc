//! Patches the status of pods in the API, and records events about containers in backoff.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::{Backoff, error_chain};
use kontiki_json::Value;
use kontiki_model::core_v1::{self, PodPhase};
use kontiki_reconcile::{CallError, Client, PatchKind};
use serde::Deserialize as _;
use tracing::Instrument;

use super::context::WorkerContext;
use crate::images::reference::is_pull_failure;
use crate::metrics::TerminationLabels;
use crate::pod::crash_backoff::{CrashBackoff, saturating_add};
use crate::pod::events;
use crate::pod::state::{PodOperation, PodState, PodWorkerState, SharedPodState, StatusReason};
use crate::pod::static_pods::key_of;
use crate::pod::view::{Pod, PodStatus};
use crate::runtime::runtime_status::ContainerState;

/// How long a container shows `ErrImagePull` before it shows `ImagePullBackOff`.
pub(super) const ERR_IMAGE_PULL_SHOWN_FOR: Duration = Duration::from_secs(2);
/// How long the first status of a pod waits for a container to start.
pub(super) const FIRST_STATUS_DELAY_MAX: Duration = Duration::from_millis(500);
/// The delay after the first failed write of a status. It is short, as most failures are conflicts.
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(10);
/// The longest delay between writes of a status while the API cannot be reached.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Reports the status of pods. Clones share the context.
#[derive(Clone)]
pub(super) struct StatusWriter {
    context: Arc<WorkerContext>,
    started_at: Timestamp,
}

impl StatusWriter {
    pub(super) fn new(context: Arc<WorkerContext>) -> StatusWriter {
        StatusWriter {
            started_at: context.clock.now(),
            context,
        }
    }

    /// Records the pod's start and the exits of its containers in the metrics, each once.
    pub(super) fn update_metrics(&self, state: &mut PodState, pod: &Pod, status: &Value) {
        let metrics = &self.context.metrics;
        if let Some(PodPhase::Running | PodPhase::Succeeded) =
            core_v1::PodStatus::of(status).phase().variant()
            && let Some(since) = state.pending_since.take()
        {
            metrics
                .pod_start_seconds
                .observe(since.elapsed().as_secs_f64());
        }
        for (container_type, containers) in [
            ("init_container", &pod.spec.init_containers),
            ("container", &pod.spec.containers),
            ("ephemeral_container", &pod.spec.ephemeral_containers),
        ] {
            for c in containers {
                let latest = state.runtime.observed.latest_container(&c.name);
                // Earlier exits were for the previous process to count.
                let Some(exited) = latest.filter(|l| l.finished_at >= Some(self.started_at)) else {
                    continue;
                };
                let failures = state.container_failures.entry(c.name.clone()).or_default();
                if failures.counted_container_id.as_ref() != Some(&exited.id) {
                    failures.counted_container_id = Some(exited.id.clone());
                    let labels = TerminationLabels {
                        container_type,
                        exit_code: exited.exit_code,
                        reason: exited.reason.clone(),
                    };
                    metrics.terminated_containers.get_or_create(&labels).inc();
                }
            }
        }
    }

    /// Changes the reason of containers that wait for the next image pull to `ImagePullBackOff`.
    pub(super) fn back_off_image_pulls(&self, state: &mut PodState, pod: &Pod, now: Timestamp) {
        for (name, c) in &mut state.container_failures {
            let Some(start) = &mut c.start_failure else {
                continue;
            };
            let is_waiting = saturating_add(start.failure.at, ERR_IMAGE_PULL_SHOWN_FOR) <= now
                && start.failure.retry_at > now;
            let Some(image) = &start.image else { continue };
            if !is_waiting || !is_pull_failure(&start.reason.reason) {
                continue;
            }
            let object_ref = || events::container_ref(pod, name);
            let recorder = &self.context.recorder;
            let message = format!("Back-off pulling image \"{image}\"");
            recorder.normal(object_ref(), "BackOff", message.clone());
            recorder.warning(object_ref(), "Failed", "Error: ImagePullBackOff");
            let StatusReason {
                reason,
                message: error,
            } = &start.reason;
            start.reason = StatusReason {
                message: format!("{message}: {reason}: {error}"),
                reason: "ImagePullBackOff".into(),
            };
        }
    }

    /// Records one event for each container that the kernel has killed for lack of memory.
    pub(super) fn report_oom_kills(&self, state: &mut PodState, pod: &Pod) {
        for c in pod.all_containers().filter(|_| !pod.is_terminal()) {
            let latest = state.runtime.observed.latest_container(&c.name);
            let Some(killed) = latest.filter(|latest| latest.reason == "OOMKilled") else {
                continue;
            };
            let failures = state.container_failures.entry(c.name.clone()).or_default();
            if failures.oom_event_container_id.as_ref() != Some(&killed.id) {
                failures.oom_event_container_id = Some(killed.id.clone());
                let message = format!(
                    "Container {} ran out of memory: raise its request and limit",
                    c.name
                );
                self.context.recorder.warning(
                    events::container_ref(pod, &c.name),
                    "OOMKilled",
                    message,
                );
            }
        }
    }

    /// The restart times of crashed containers that are in backoff, by name.
    pub(super) fn crash_backoffs(
        &self,
        state: &mut PodState,
        pod: &Pod,
        now: Timestamp,
    ) -> HashMap<String, Timestamp> {
        let mut out = HashMap::new();
        if state.worker_state != PodWorkerState::Sync {
            return out;
        }
        for c in pod.all_containers() {
            let exited = state.runtime.observed.exited_container(&c.name);
            let Some(exited) =
                exited.filter(|l| l.is_subject_to_crash_backoff() && l.should_be_restarted(pod, c))
            else {
                continue;
            };
            let finished_at = exited.finished_at.unwrap_or(exited.created_at);
            let restart_at =
                CrashBackoff::restart_at(state.crash_backoff(&c.name), finished_at, now);
            let start = PodOperation::StartContainer(c.name.clone());
            if restart_at <= now || state.running_operations.contains(&start) {
                continue;
            }
            let id = Some(exited.id.clone());
            let failures = state.container_failures.entry(c.name.clone()).or_default();
            if failures.backoff_event_container_id != id {
                failures.backoff_event_container_id = id;
                let metadata = &pod.metadata;
                let message = format!(
                    "Back-off restarting failed container {} in pod {}_{}({})",
                    c.name, metadata.name, metadata.namespace, metadata.uid
                );
                let object_ref = events::container_ref(pod, &c.name);
                self.context
                    .recorder
                    .warning(object_ref, "BackOff", message);
            }
            out.insert(c.name.clone(), restart_at);
        }
        out
    }

    /// Whether the first status of a starting pod is not due yet. Most pods start quickly, and then
    /// need one write instead of three. Queues a sync for the end of the delay.
    pub(super) fn holds_first_status(
        &self,
        state: &mut PodState,
        pod: &Pod,
        now: Timestamp,
    ) -> bool {
        let (_, since) = *state
            .status
            .first_computed
            .get_or_insert_with(|| (now, tokio::time::Instant::now()));
        let (delay, observed) = (
            FIRST_STATUS_DELAY_MAX.saturating_sub(since.elapsed()),
            &state.runtime.observed,
        );
        let network = self.context.config.network_admission.as_ref();
        let is_held = !delay.is_zero()
            && pod.status.start_time.is_none()
            && state.worker_state == PodWorkerState::Sync
            && observed
                .containers
                .iter()
                .all(|c| c.state == ContainerState::Created)
            && (observed.ips().is_empty() || network.is_none_or(|n| !n.needs_addresses_early()));
        if is_held {
            self.context
                .queue
                .add_after(pod.metadata.uid.clone(), delay);
        }
        is_held
    }

    /// Writes a changed status without blocking the worker. `is_final` means that no container of a
    /// deleted pod runs any more.
    pub(super) fn write_status(
        &self,
        state: &SharedPodState,
        pod: &Arc<Pod>,
        status: Value,
        is_final: bool,
    ) {
        if pod.is_static {
            return self.store_static_status(state, pod, status);
        }
        let uid = pod.metadata.uid.clone();
        {
            let mut locked_state = state.lock();
            if locked_state.is_removed_from_api || locked_state.status.is_writing {
                return;
            }
            if locked_state.status.written.as_ref() == Some(&status) {
                if is_final && !locked_state.status.is_final {
                    locked_state.status.is_final = true;
                    drop(locked_state);
                    self.context.queue.add(uid);
                }
                return;
            }
            locked_state.status.is_writing = true;
        }
        let (context, state, pod) = (self.context.clone(), state.clone(), pod.clone());
        let task = format!("status-{}", pod.key());
        let write = async move {
            let result = patch_status(&context.client, &pod, &status).await;
            let mut delay = Duration::ZERO;
            {
                let mut locked_state = state.lock();
                let reported = &mut locked_state.status;
                reported.is_writing = false;
                let previous = reported.backoff.take();
                match &result {
                    Ok(_) => {
                        reported.written = Some(status);
                        reported.is_final |= is_final;
                    }
                    Err(e) => {
                        let new = || Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
                        let backoff = reported.backoff.insert(previous.unwrap_or_else(new));
                        delay = backoff.next_delay();
                        // After these two errors, the watch is about to report the change or the
                        // deletion of the pod.
                        if !e.is_conflict() && !e.is_not_found() {
                            let error = error_chain(e);
                            tracing::warn!(error, "cannot write a pod's status");
                        }
                    }
                }
            }
            if let Ok(object) = result {
                context.pods.assigned_in_api.cache_write_response(&object);
            }
            // The delay is explicit, because the next sync would reset the queue's own backoff.
            context.queue.add_after(uid, delay);
        };
        self.context
            .tasks
            .spawn_transient(task, write.in_current_span());
    }

    /// Stores the status of a static pod, which is then copied to its mirror pod.
    fn store_static_status(&self, state: &SharedPodState, pod: &Pod, status: Value) {
        let context = &self.context;
        let mut new = PodStatus::deserialize(&status).unwrap_or_default();
        {
            let mut locked_state = state.lock();
            if locked_state.is_removed_from_api
                || locked_state.status.written.as_ref() == Some(&status)
            {
                return;
            }
            locked_state.status.written = Some(status);
        }
        let key = key_of(&pod.metadata);
        let desired = context.static_pods.desired_pods.lock();
        let Some(current) = context.pods.running_static_pods.get(&key.0, &key.1) else {
            return;
        };
        if current.metadata.uid != pod.metadata.uid {
            return;
        }
        // The last `podIP` is kept when the pod no longer has an address, as the status patch of an
        // ordinary pod does.
        new.pod_ip = new.pod_ip.or_else(|| current.status.pod_ip.clone());
        context.pods.running_static_pods.insert(Pod {
            status: new,
            ..Pod::clone(&current)
        });
        drop(desired);
        context.mirror_pod_queue.add(key);
    }
}

/// Patches the status of the pod with exactly this UID. Returns the stored object.
async fn patch_status(client: &Client, pod: &Pod, status: &Value) -> Result<Value, CallError> {
    let metadata = &pod.metadata;
    // The status repeats conditions that other components own, so it must not overwrite a newer
    // version.
    let patch = model!(core_v1::Pod, {
        "metadata": {"uid": metadata.uid, "resourceVersion": metadata.resource_version},
        "status": status,
    });
    let (pods, name) = (known::pods(), (&*metadata.namespace, &*metadata.name));
    let patched = client.patch(pods, name, "status", PatchKind::Merge, &patch);
    patched.await
}
