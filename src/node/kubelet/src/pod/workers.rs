//! The pod workers: one reconciliation (sync) at a time for each pod of the node.
//!
//! A sync reads the pod's containers from the runtime, plans ([`crate::pod::plan`]), starts the
//! commands as background operations and reports the status. It never waits for an operation; the
//! end of each operation triggers the next sync.
//!
//! [`PodWorkers`] drives three parts, which share a [`WorkerContext`]: [`PodAdmission`] decides
//! whether a pod and its resizes fit the node, [`PodExecutor`] runs the commands of a plan, and
//! [`StatusWriter`] reports the result.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use kontiki_api::ObjectMeta;
use kontiki_api::catalogue::known;
use kontiki_base::error_chain;
use kontiki_reconcile::{Action, Api, CallError, InformerEvent, Reconciler, Selection, WorkQueue};
use parking_lot::Mutex;
use tracing::Instrument;

use crate::pod::crash_backoff::saturating_add;
use crate::pod::plan::{self, PlanInput, PodCommand, PodWorkerPlan};
use crate::pod::prober::{ProbeResults, Prober};
use crate::pod::state::{PodOperation, PodState, PodWorkerState, SharedPodState, StatusReason};
use crate::pod::static_pods::key_of;
use crate::pod::status::{self, StatusInput};
use crate::pod::view::Pod;
use crate::pod::{events, restart_rounds, shutdown_record, start_record};
use crate::resources::allocation::ResizeDiff;
use crate::runtime::pleg::{self, Relist};
use crate::runtime::{runtime_status, termination_message};

/// The number of concurrent syncs. They are short, because they do not wait for operations.
const WORKERS: usize = 4;
/// The minimum delay of a sync that is scheduled for a later time.
const SYNC_DELAY_MIN: Duration = Duration::from_millis(10);
/// How long syncs reuse an observation of the runtime while no change is known. Most syncs are
/// triggered by a status write.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(1);
/// The minimum interval between reactions to changes of device health.
const HEALTH_INTERVAL_MIN: Duration = Duration::from_millis(100);

mod admit;
mod context;
mod execute;
// Eviction, preemption and node shutdown.
pub(crate) mod forced_termination;
mod mirror_pods;
mod pod_ranges;
// Updates the cpusets of running containers when the pool of non-exclusive CPUs changes.
mod shared_cpus;
mod static_pods;
mod status_writer;

use admit::{PodAdmission, RESIZE_RETRY_INTERVAL};
pub(crate) use context::WorkerContext;
use execute::{PodExecutor, RUNTIME_RETRY_DELAY};
use mirror_pods::MirrorPods;
use status_writer::{ERR_IMAGE_PULL_SHOWN_FOR, StatusWriter};

/// The workers of all pods. Clones share them.
#[derive(Clone)]
pub(crate) struct PodWorkers {
    pub(crate) context: Arc<WorkerContext>,
    pub(crate) prober: Arc<Prober>,
    admission: Arc<PodAdmission>,
    executor: Arc<PodExecutor>,
    status: StatusWriter,
    /// Whether the scan for directories of pods that were deleted while the kubelet was down has
    /// been done.
    orphaned_dirs_listed: Arc<AtomicBool>,
}

impl PodWorkers {
    /// Creates the workers, which start with [`PodWorkers::run`].
    pub(crate) fn new(context: WorkerContext) -> PodWorkers {
        let context = Arc::new(context);
        let prober = Prober::new(
            context.runtime.clone(),
            context.queue.clone(),
            context.recorder.clone(),
            context.tasks.clone(),
        );
        let admission = Arc::new(PodAdmission::new(context.clone()));
        PodWorkers {
            prober: Arc::new(prober),
            executor: Arc::new(PodExecutor::new(context.clone(), admission.clone())),
            admission,
            status: StatusWriter::new(context.clone()),
            orphaned_dirs_listed: Arc::default(),
            context,
        }
    }

    /// Starts to run the pods that are assigned to the node.
    pub(crate) fn run(&self, api: &Arc<dyn Api>) {
        let context = &self.context;
        let assigned = Selection {
            field_selector: format!("spec.nodeName={}", context.config.node_name),
            ..Selection::default()
        };
        self.admission.follow_pod_ranges();
        self.executor.run_informers(api);
        let workers = self.clone();
        let assigned_pods = &context.pods.assigned_in_api;
        assigned_pods.add_event_handler(move |e| workers.on_assigned_pod_event(e));
        let workers = self.clone();
        let running_static_pods = &context.pods.running_static_pods;
        running_static_pods.add_event_handler(move |e| workers.on_pod_event(e));
        assigned_pods.run(&context.tasks, api, known::pods(), assigned);
        kontiki_reconcile::run(
            &context.tasks,
            &context.queue,
            WORKERS,
            Arc::new(self.clone()),
        );
        self.spawn_manifest_watcher();
        MirrorPods::start(context);
        self.admission.start_resource_manager();
        self.start_cpuset_reconciler();
        let workers = self.clone();
        // Existing pods can be distinguished from deleted pods only after the first list from the
        // API server. Static pods do not wait for that list.
        let synced = async move {
            let context = &workers.context;
            context.static_pods.wait_for_manifests().await;
            tokio::select! {
                () = context.pods.assigned_in_api.wait_for_sync() => {}
                () = context.static_pods.wait_for_any_pod() => {}
            }
        };
        let workers = self.clone();
        pleg::start(
            &context.runtime,
            &context.metrics,
            &context.tasks,
            synced,
            move |relist| {
                workers.on_relist(relist);
            },
        );
    }

    /// Starts to watch the DRA drivers, and requeues the pods with claims when the health of a
    /// device changes.
    pub(crate) fn run_dra(&self) {
        let context = &self.context;
        context.dra.drivers.start(&context.tasks);
        let (workers, mut changes) = (self.clone(), context.dra.drivers.health.subscribe());
        let requeue_on_changes = async move {
            while changes.changed().await.is_ok() {
                for uid in workers.context.dra.uids_of_pods_with_claims() {
                    workers.context.queue.add(uid);
                }
                tokio::time::sleep(HEALTH_INTERVAL_MIN).await;
            }
        };
        context
            .tasks
            .spawn_until_cancelled("dra-health-changes", requeue_on_changes);
    }

    /// Handles an event for a pod that is assigned to the node. Mirror pods are not run; they only
    /// represent static pods.
    fn on_assigned_pod_event(&self, event: &InformerEvent<Pod>) {
        let pod = event.object();
        if pod.is_mirror() {
            self.context.mirror_pod_queue.add(key_of(&pod.metadata));
        } else {
            self.on_pod_event(event);
        }
    }

    fn on_pod_event(&self, event: &InformerEvent<Pod>) {
        let pod = event.object();
        if let InformerEvent::Deleted(p) = event {
            return self.on_pod_deleted(p);
        }
        if pod.is_terminal() {
            self.admission.retry_pending_resizes();
        }
        let uid = &pod.metadata.uid;
        let state = self
            .context
            .pod_states
            .get_or_insert(uid, || PodState::new(pod.clone()));
        {
            let mut locked_state = state.lock();
            if locked_state.pod.metadata.annotations != pod.metadata.annotations {
                // Environment variables and sub-paths can refer to annotations.
                locked_state.clear_start_backoffs();
            }
            if locked_state.pod.metadata.resource_version != pod.metadata.resource_version {
                // Upstream updates the volumes at each sync. Its causes all change the object: a
                // write by a client, a container's start or exit, and a new result of a probe.
                let now = self.context.clock.now();
                locked_state.changed_at.get_or_insert(now);
            }
            locked_state.pod = pod.clone();
            if pod.metadata.is_deleting() {
                locked_state.terminating.cancel();
            }
        }
        self.context.queue.add(uid.clone());
    }

    fn on_pod_deleted(&self, pod: &Arc<Pod>) {
        let uid = &pod.metadata.uid;
        let state = self
            .context
            .pod_states
            .get_or_insert(uid, || PodState::new(pod.clone()));
        {
            let mut locked_state = state.lock();
            locked_state.is_removed_from_api = true;
            locked_state.pod = pod.clone();
            locked_state.terminating.cancel();
        }
        self.admission.retry_pending_resizes();
        self.context.queue.add(uid.clone());
    }

    /// Handles a relist, the PLEG's listing of the runtime: syncs the pods whose containers have
    /// changed, and terminates pods that exist neither in the API nor as a static pod manifest.
    fn on_relist(&self, relist: Relist) {
        let context = &self.context;
        let Relist {
            mut pods,
            mut changed,
        } = relist;
        let is_listed = context.pods.assigned_in_api.has_synced();
        if is_listed && !self.orphaned_dirs_listed.swap(true, Ordering::Relaxed) {
            for uid in context.volumes.pod_uids() {
                let pod = ObjectMeta {
                    uid: uid.clone(),
                    ..ObjectMeta::default()
                };
                pods.entry(uid).or_insert(pod);
            }
        }
        changed.extend(
            pods.keys()
                .filter(|u| !context.pod_states.contains(u))
                .cloned(),
        );
        let is_orphan = |m: &ObjectMeta| {
            context.static_pods.has_other_pod_with_same_name(m)
                || (is_listed && !context.static_pods.has_pod(&m.uid))
        };
        changed.retain(|u| context.pod_states.contains(u) || pods.get(u).is_some_and(is_orphan));
        for uid in changed {
            let state = context.pod_states.get_or_insert(&uid, || {
                let metadata = pods.get(&uid).cloned().unwrap_or_default();
                let pod = metadata.key();
                tracing::info!(
                    pod,
                    uid,
                    "terminating an orphaned pod that has no API object or static manifest"
                );
                let pod = Pod {
                    metadata,
                    ..Pod::default()
                };
                PodState {
                    is_removed_from_api: true,
                    ..PodState::new(Arc::new(pod))
                }
            });
            state.lock().runtime.observed_at = None;
            context.queue.add(uid);
        }
        self.start_static_pods();
    }

    /// Reads the pod's sandboxes and containers from the runtime, unless the last observation is
    /// current. Returns whether that succeeded.
    async fn observe(&self, pod: &Pod, state: &Mutex<PodState>) -> bool {
        let uid = &pod.metadata.uid;
        let (node_ips, host_network) = (self.context.config.node_ips(), pod.spec.host_network);
        let mut cache = {
            let mut locked_state = state.lock();
            let is_periodic = plan::is_volume_refresh_due(&locked_state, self.context.clock.now());
            let runtime = &mut locked_state.runtime;
            // The periodic update of volumes needs nothing from the runtime, and a relist discards
            // the observation of a changed pod.
            if is_periodic && let Some(at) = &mut runtime.observed_at {
                *at = tokio::time::Instant::now();
            }
            if runtime
                .observed_at
                .is_some_and(|at| at.elapsed() < OBSERVATION_AGE_MAX)
            {
                return true;
            }
            runtime.observed_at = Some(tokio::time::Instant::now());
            std::mem::take(&mut runtime.cache)
        };
        let observed = runtime_status::read(
            &self.context.runtime,
            uid,
            &node_ips,
            host_network,
            &mut cache,
        )
        .await;
        let mut locked_state = state.lock();
        let runtime = &mut locked_state.runtime;
        runtime.cache = cache;
        match observed {
            Ok(mut observed) => {
                runtime
                    .restart_reasons
                    .retain(|id, _| observed.containers.iter().any(|c| c.id == *id));
                runtime
                    .released_sandboxes
                    .retain(|id| observed.sandboxes.iter().any(|s| s.id == *id));
                for c in &mut observed.containers {
                    c.restart_reason = runtime.restart_reasons.get(&c.id).copied();
                }
                start_record::reset_cancelled_containers(
                    pod,
                    &runtime.interrupted_starts,
                    &mut observed,
                );
                runtime.observed = observed;
                true
            }
            Err(e) => {
                tracing::debug!(error = error_chain(&e), "cannot read a pod's containers");
                runtime.observed_at = None;
                false
            }
        }
    }

    /// Fails a pod that has run for longer than its `activeDeadlineSeconds`.
    fn check_deadline(&self, state: &mut PodState, pod: &Pod, now: Timestamp) {
        let (Some(limit), Some(started_at), None) = (
            pod.spec.active_deadline_seconds,
            started_at(pod),
            &state.failure,
        ) else {
            return;
        };
        if now.duration_since(started_at).as_secs() < limit || pod.is_terminal() {
            return;
        }
        let reason = "DeadlineExceeded";
        let message = "Pod was active on the node longer than the specified deadline".to_owned();
        self.context
            .recorder
            .normal(events::pod_ref(pod), reason, message.clone());
        state.failure = Some(StatusReason::new(reason, message));
        state.terminating.cancel();
    }

    async fn sync(&self, uid: &str) -> Action {
        // The end of a pod's last operation triggers one more sync, after its state was removed.
        let Some(state) = self.context.pod_states.get(uid) else {
            return Action::AwaitChange;
        };
        let pod = state.lock().pod.clone();
        let span = tracing::info_span!("sync", pod = pod.metadata.key());
        self.sync_pod(state, pod).instrument(span).await
    }

    async fn sync_pod(&self, state: SharedPodState, pod: Arc<Pod>) -> Action {
        if !state.lock().is_admission_decided {
            let pod_dir = self.context.volumes.pod_dir(&pod.metadata.uid);
            shutdown_record::restore(&pod_dir, &mut state.lock());
            state.lock().runtime.interrupted_starts = start_record::read(&pod_dir);
        }
        if !self.observe(&pod, &state).await
            || !self.executor.observe_runtime_features(&pod, &state).await
            || !self
                .admission
                .check_node_labels_and_taints(&pod, &state)
                .await
        {
            return Action::RequeueAfter(RUNTIME_RETRY_DELAY);
        }
        let probes = {
            let locked_state = state.lock();
            self.prober.sync(&pod, &locked_state);
            self.prober.results(&locked_state.runtime.observed)
        };
        let now = self.context.clock.now();
        let Some((pod, plan)) = self.plan(&state, &pod, &probes, now) else {
            return Action::AwaitChange;
        };
        for command in plan.commands {
            self.start_operation(&state, &pod, command);
        }
        let locked_state = state.lock();
        if locked_state.is_finished() {
            drop(locked_state);
            let uid = &pod.metadata.uid;
            self.prober.forget(&pod);
            self.context.volumes.forget_pod(uid);
            self.context.allocations.remove(uid);
            self.context.resource_manager.release(uid);
            self.context.pod_states.remove(uid);
            self.update_static_pod(&key_of(&pod.metadata));
            return Action::AwaitChange;
        }
        next_sync(&locked_state, &pod, plan.wake_at, now)
    }

    /// Returns a signal for changes of the Node that need a new status.
    pub(crate) fn outdated_status(&self) -> Arc<tokio::sync::Notify> {
        self.admission.outdated_status()
    }

    /// Plans the next steps and reports the status. Returns the pod with its allocated resources.
    fn plan(
        &self,
        state: &SharedPodState,
        pod: &Arc<Pod>,
        probes: &HashMap<String, ProbeResults>,
        now: Timestamp,
    ) -> Option<(Arc<Pod>, PodWorkerPlan)> {
        let context = &self.context;
        let mut locked_state = state.lock();
        // If an operation has ended during the observation, `observed_at` is `None`: a plan from
        // that stale observation would repeat the operation. The end of the operation has already
        // queued another sync.
        locked_state.runtime.observed_at?;
        // The clock is read under the lock, because an operation can have recorded a time after
        // `now`.
        locked_state.handle_clock_rollback(context.clock.now());
        locked_state.has_prepared_claims = context.dra.pod_has_claims(&pod.metadata.uid);
        self.admission.admit(&mut locked_state, pod);
        self.check_deadline(&mut locked_state, pod, now);
        let pod = self.admission.allocate(&mut locked_state, pod);
        locked_state.reset_backoffs_of_changed_containers(&pod);
        let applied = context.allocations.applied_resources(&pod.metadata.uid);
        self.status
            .back_off_image_pulls(&mut locked_state, &pod, now);
        if locked_state.worker_state == PodWorkerState::Sync {
            // A round begins each time the restart rule action `RestartAllContainers` restarts the
            // pod's containers.
            restart_rounds::mark_containers_of_earlier_rounds(
                &pod,
                &mut locked_state.runtime.observed,
            );
            if !pod.spec.host_network {
                let sandboxes = &mut locked_state.runtime.observed.sandboxes;
                self.admission
                    .pod_ranges
                    .mark_dead_sandboxes(sandboxes, now);
            }
        }
        let plan = plan::plan(&PlanInput {
            pod: &pod,
            state: &locked_state,
            probes,
            applied_resources: &applied,
            now,
        });
        // The backoff of a failed set-up must not delay the termination.
        let begins_to_terminate =
            locked_state.worker_state == PodWorkerState::Sync && plan.is_terminating();
        if begins_to_terminate && locked_state.pod_operation_failure.take().is_some() {
            self.context.queue.add(pod.metadata.uid.clone());
        }
        locked_state.worker_state = plan.worker_state;
        if plan.is_terminating() {
            locked_state.terminating.cancel();
        }
        let runtime = &mut locked_state.runtime;
        let messages = &mut runtime.termination_messages;
        termination_message::read(&pod, &runtime.observed, messages, &context.config);
        self.status.report_oom_kills(&mut locked_state, &pod);
        let restart_at = self.status.crash_backoffs(&mut locked_state, &pod, now);
        let limits = locked_state.cgroup_limits.as_ref();
        let diff = ResizeDiff::new(&pod, &locked_state.runtime.observed, &applied, limits);
        let resize = self
            .admission
            .resize_progress(&mut locked_state, &pod, diff);
        if !locked_state.status.is_final
            && !self
                .admission
                .awaits_resource_assignment(&locked_state, &pod)
            && !self.status.holds_first_status(&mut locked_state, &pod, now)
        {
            let mut status = status::compute(&StatusInput {
                pod: &pod,
                state: &locked_state,
                probes,
                restart_at: &restart_at,
                applied_resources: &applied,
                resize_in_progress: resize.as_ref(),
                host_ips: &context.config.node_ips(),
                now,
            });
            context
                .resource_manager
                .add_device_health(&pod.metadata.uid, &mut status);
            context.dra.add_device_health(&pod, &mut status);
            self.status.update_metrics(&mut locked_state, &pod, &status);
            let is_terminated = locked_state.is_terminated() && !locked_state.has_prepared_claims;
            let is_final = pod.metadata.is_deleting()
                && is_terminated
                && locked_state.running_operations.is_empty();
            drop(locked_state);
            self.status.write_status(state, &pod, status, is_final);
        }
        Some((pod, plan))
    }

    /// Starts a command without waiting for it.
    fn start_operation(&self, state: &SharedPodState, pod: &Arc<Pod>, command: PodCommand) {
        let uid = &pod.metadata.uid;
        let operation = command.operation();
        let name = format!("pod-{uid}-{operation:?}");
        state.lock().running_operations.insert(operation.clone());
        let guard = OperationGuard {
            state: state.clone(),
            operation,
            uid: uid.clone(),
            queue: self.context.queue.clone(),
        };
        let (executor, state, pod) = (self.executor.clone(), state.clone(), pod.clone());
        let task = async move {
            executor.execute(&state, &pod, command).await;
            drop(guard);
        };
        let tasks = &self.context.tasks;
        tasks.spawn_transient(name, task.in_current_span());
    }
}

fn started_at(pod: &Pod) -> Option<Timestamp> {
    pod.status.start_time.as_deref()?.parse().ok()
}

/// Returns when to sync the pod again even if nothing changes.
fn next_sync(state: &PodState, pod: &Pod, wake_at: Option<Timestamp>, now: Timestamp) -> Action {
    let mut times: Vec<Timestamp> = wake_at.into_iter().collect();
    let failures = state
        .container_failures
        .values()
        .filter_map(|c| c.start_failure.as_ref());
    let shown_until = failures.map(|f| saturating_add(f.failure.at, ERR_IMAGE_PULL_SHOWN_FOR));
    times.extend(shown_until.filter(|t| *t > now));
    if state.worker_state == PodWorkerState::Sync {
        if state.resize.pending.is_some() {
            times.push(saturating_add(now, RESIZE_RETRY_INTERVAL));
        }
        let deadline = pod.spec.active_deadline_seconds;
        if let Some(seconds) = deadline.and_then(|s| u64::try_from(s).ok()) {
            let started_at = started_at(pod).unwrap_or(now);
            times.push(saturating_add(started_at, Duration::from_secs(seconds)));
        }
    }
    match times.into_iter().min() {
        Some(t) => {
            let delay = t.duration_since(now).unsigned_abs();
            Action::RequeueAfter(delay.max(SYNC_DELAY_MIN))
        }
        None => Action::AwaitChange,
    }
}

/// Marks an operation as finished when its task ends, even by a panic, and triggers the next sync.
struct OperationGuard {
    state: SharedPodState,
    operation: PodOperation,
    uid: String,
    queue: WorkQueue<String>,
}

impl Drop for OperationGuard {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.running_operations.remove(&self.operation);
        if self.operation != PodOperation::RefreshVolumes {
            state.runtime.observed_at = None;
        }
        drop(state);
        self.queue.add(self.uid.clone());
    }
}

#[async_trait]
impl Reconciler<String> for PodWorkers {
    fn name(&self) -> &'static str {
        "kubelet"
    }

    async fn reconcile(&self, uid: &String) -> Result<Action, CallError> {
        Ok(self.sync(uid).await)
    }
}

#[cfg(test)]
mod tests;
