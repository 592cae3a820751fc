//! The scheduling loop (upstream's `schedule_one.go`): takes pods from the queue, selects their
//! nodes, and writes Bindings and Events. For a pod that does not fit, it starts preemption and
//! writes the pod's status.

mod bind_devices;
mod bind_volumes;
mod event_handlers;
// The ResourceClaim that the scheduler creates for a pod's extended resources.
mod extended_claim;
mod status;
mod victims;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant as Stopwatch;

use kontiki_api::catalogue::known;
use kontiki_api::model;
use kontiki_base::{CancellationToken, Clock, Tasks, error_chain};
use kontiki_reconcile::devices::ResourceClaim;
use kontiki_reconcile::views::PodDisruptionBudget;
use kontiki_reconcile::{Client, EventRecorder, EventType, Informer, ObjectRef};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

use self::bind_devices::reserve_devices;
use self::bind_volumes::reserve_volumes;
use crate::SchedulerInformers;
use crate::cache::SchedulerCache;
use crate::cluster_event::ClusterEvent;
use crate::metrics::SchedulerMetrics;
use crate::plugins::dynamic_resources::claim_to_deallocate;
use crate::plugins::{Plugin, Profile};
use crate::pod::Pod;
use crate::preemption::{PreemptionCandidate, PreemptionFailure, preempt};
use crate::scheduling_queue::{AttemptHistory, SchedulingQueue};
use crate::select_node::{FitError, NodeSearchCursor, schedule_pod};

/// The maximum number of concurrent bindings. The store batches them into few log entries. At the
/// limit no further pod is scheduled.
const BINDINGS_MAX: usize = 256;
/// The maximum number of concurrent writes of ResourceClaims.
const CLAIM_WRITES_MAX: usize = 128;
/// The longest message of an Event.
const EVENT_MESSAGE_BYTES_MAX: usize = 1024;

/// Why a pod was not scheduled, and the result of the preemption.
struct SchedulingFailure {
    fit_error: FitError,
    preemption: Result<Preemption, PreemptionFailure>,
    /// A ResourceClaim whose allocation excludes nodes for the pod.
    unavailable_claim: Option<Arc<ResourceClaim>>,
}

/// The node of a pod, or why it has none.
type SchedulingResult = Result<String, Box<SchedulingFailure>>;

/// A preemption that was decided.
struct Preemption {
    candidate: PreemptionCandidate,
    /// Pods of lower priority that were nominated for the same node.
    displaced_nominees: Vec<Arc<Pod>>,
}

#[derive(Default)]
struct SchedulerState {
    cache: SchedulerCache,
    queue: SchedulingQueue,
    search: NodeSearchCursor,
    /// Counts the scheduling attempts, so that each preemption starts its search at another node.
    cycle: usize,
}

/// An event of an informer that is not applied to the state yet.
type PendingEvent = Box<dyn FnOnce(&SchedulingLoop, &mut SchedulerState) + Send>;

pub(crate) struct SchedulingLoop {
    profiles: Vec<Profile>,
    /// Use [`SchedulingLoop::lock_state`].
    state: Mutex<SchedulerState>,
    pending_events: Mutex<Vec<PendingEvent>>,
    budgets: Informer<PodDisruptionBudget>,
    resource_claims: Informer<ResourceClaim>,
    /// Locks for writes of ResourceClaims, by a hash of their names.
    claim_write_locks: [tokio::sync::Mutex<()>; CLAIM_WRITES_MAX],
    /// Wakes the loop after the queue has changed.
    queue_changed: Notify,
    client: Client,
    recorder: EventRecorder,
    metrics: SchedulerMetrics,
    clock: Arc<dyn Clock>,
    binding_permits: Arc<Semaphore>,
    /// Notifies pods that wait until their claims are bound, or their devices are ready.
    volumes_or_devices_changed: watch::Sender<()>,
}

impl SchedulingLoop {
    pub(crate) fn new(
        profiles: Vec<Profile>,
        informers: &SchedulerInformers,
        client: Client,
        recorder: EventRecorder,
        metrics: SchedulerMetrics,
        clock: Arc<dyn Clock>,
    ) -> Arc<SchedulingLoop> {
        Arc::new(SchedulingLoop {
            profiles,
            state: Mutex::default(),
            pending_events: Mutex::default(),
            budgets: informers.disruption_budgets.clone(),
            resource_claims: informers.resource_claims.clone(),
            claim_write_locks: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            queue_changed: Notify::new(),
            client,
            recorder,
            metrics,
            clock,
            binding_permits: Arc::new(Semaphore::new(BINDINGS_MAX)),
            volumes_or_devices_changed: watch::Sender::default(),
        })
    }

    /// The state, with all events that the informers have delivered.
    fn lock_state(&self) -> parking_lot::MutexGuard<'_, SchedulerState> {
        let mut state = self.state.lock();
        let events = std::mem::take(&mut *self.pending_events.lock());
        for apply in events {
            apply(self, &mut state);
        }
        state
    }

    /// The profile for a pod. `None` if another scheduler is responsible.
    fn profile(&self, pod: &Pod) -> Option<&Profile> {
        let mut profiles = self.profiles.iter();
        profiles.find(|p| p.scheduler_name == pod.spec.scheduler_name)
    }

    /// Schedules pods until the token is cancelled.
    pub(crate) async fn run(self: Arc<Self>, tasks: Tasks, token: CancellationToken) {
        loop {
            let permit = tokio::select! {
                () = token.cancelled() => return,
                permit = self.binding_permits.clone().acquire_owned() => permit.expect("the semaphore is never closed"),
            };
            let started = Stopwatch::now();
            let (pod, history, scheduled) = match self.schedule_next() {
                Ok(attempt) => attempt,
                Err(due) => {
                    drop(permit);
                    let wait = async {
                        match due {
                            Some(due) => tokio::time::sleep_until(due).await,
                            None => std::future::pending().await,
                        }
                    };
                    tokio::select! {
                        () = token.cancelled() => return,
                        () = self.queue_changed.notified() => {}
                        () = wait => {}
                    }
                    continue;
                }
            };
            let this = self.clone();
            tasks.spawn_transient_until_cancelled("bind-pod", async move {
                // Pods that wait for their volumes or devices must not block the binding of other
                // pods.
                let may_wait = !pod.spec.pvcs.is_empty() || pod.may_have_devices();
                let _permit = (!may_wait).then_some(permit);
                match scheduled {
                    Ok(node) => this.bind(&pod, &node, started, history).await,
                    Err(failure) => {
                        this.handle_scheduling_failure(&pod, &failure, started)
                            .await;
                    }
                }
            });
        }
    }

    /// Schedules the next pod. If no pod is active, the error is the time at which a pod next
    /// becomes active without an event.
    fn schedule_next(
        &self,
    ) -> Result<(Arc<Pod>, AttemptHistory, SchedulingResult), Option<Instant>> {
        // The pod is taken and assumed under one lock: its deletion comes either before or after
        // both.
        let mut state = self.lock_state();
        let pod = state.queue.pop(Instant::now());
        self.metrics.set_pending_pods(state.queue.pending_pods());
        let pod = pod.ok_or_else(|| state.queue.next_retry_time())?;
        let history = state.queue.history(&pod.metadata.uid);
        let history = history.expect("a pod in flight stays in the queue");
        let started = Stopwatch::now();
        let scheduled = self.schedule_and_assume(&mut state, &pod);
        self.metrics.record_algorithm(started.elapsed());
        Ok((pod, history, scheduled))
    }

    /// Selects a node, and assumes that the pod is on it, so that the next pod finds its resources
    /// in use.
    fn schedule_and_assume(&self, state: &mut SchedulerState, pod: &Arc<Pod>) -> SchedulingResult {
        let profile = self
            .profile(pod)
            .expect("the queue holds only pods that have a profile");
        state.cycle = state.cycle.wrapping_add(1);
        let version = self.client.api().kubernetes_version();
        state.cache.kubernetes_version.set(version);
        let fit_error = match schedule_pod(pod, &state.cache, profile, &mut state.search) {
            Ok(node) => {
                reserve_volumes(pod, &node, &mut state.cache);
                if profile.allocates_devices(pod) {
                    reserve_devices(pod, &node, &mut state.cache);
                }
                state.cache.assign(pod.clone(), &node);
                return Ok(node);
            }
            Err(e) => e,
        };
        let budgets = self.budgets.list();
        let found = preempt(
            pod,
            &fit_error,
            (&state.cache, profile),
            &budgets,
            state.cycle,
        );
        let nominated_node_name = match &found {
            // The node is reserved for the pod while the victims terminate.
            Ok(candidate) => candidate.node.clone(),
            Err(e) if e.has_terminating_victims => pod.nominated_node_name.clone(),
            Err(_) => String::new(),
        };
        state.cache.nominate(&Arc::new(Pod {
            nominated_node_name,
            ..Pod::clone(pod)
        }));
        let preemption = found.map(|candidate| Preemption {
            displaced_nominees: state
                .cache
                .remove_lower_priority_nominations(&candidate.node, pod.spec.priority),
            candidate,
        });
        Err(Box::new(SchedulingFailure {
            unavailable_claim: claim_to_deallocate(pod, &fit_error.rejections, &state.cache),
            fit_error,
            preemption,
        }))
    }

    async fn bind(&self, pod: &Pod, node: &str, started: Stopwatch, history: AttemptHistory) {
        let meta = &pod.metadata;
        if let Err(e) = self.bind_volumes(pod, node).await {
            let error = error_chain(&e);
            tracing::info!(
                pod = meta.key(),
                node,
                error,
                "failed to bind the pod's volumes"
            );
            return self.unreserve_and_requeue(pod, started);
        }
        if let Err(e) = self.bind_devices(pod, node).await {
            let error = error_chain(&e);
            tracing::info!(
                pod = meta.key(),
                node,
                error,
                "failed to allocate the pod's devices"
            );
            return self.unreserve_and_requeue(pod, started);
        }
        let binding = model!(core_v1::Binding, {
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"name": meta.name, "namespace": meta.namespace, "uid": meta.uid},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        });
        let namespaced_name = (meta.namespace.as_str(), meta.name.as_str());
        match self
            .client
            .create_subresource(known::pods(), namespaced_name, "binding", &binding)
            .await
        {
            Ok(_) => {
                self.record_attempt("scheduled", pod, started);
                self.metrics.record_bound_pod(history);
                let text = format!("Successfully assigned {} to {node}", meta.key());
                self.record_event(pod, EventType::Normal, "Scheduled", "Binding", text);
                tracing::debug!(pod = meta.key(), node, "bound");
            }
            Err(e) => {
                if !e.is_not_found() {
                    // If the pod was bound nevertheless, the informer shows it and the pod leaves
                    // the queue.
                    tracing::warn!(
                        pod = meta.key(),
                        node,
                        error = error_chain(&e),
                        "binding failed"
                    );
                }
                self.unreserve_and_requeue(pod, started);
            }
        }
    }

    fn record_event(&self, pod: &Pod, kind: EventType, reason: &str, action: &str, text: String) {
        let regarding = ObjectRef::new(known::pods(), &pod.metadata);
        self.recorder
            .record_with_action(regarding, kind, reason, action, text);
    }

    fn record_failed_scheduling(&self, pod: &Pod, message: &str) {
        let (kind, text) = (EventType::Warning, truncated_for_event(message));
        self.record_event(pod, kind, "FailedScheduling", "Scheduling", text);
    }

    fn record_attempt(&self, result: &str, pod: &Pod, started: Stopwatch) {
        let profile = &pod.spec.scheduler_name;
        self.metrics
            .record_attempt(result, profile, started.elapsed());
    }

    /// Releases the resources of a pod that was not bound, and tries again.
    fn unreserve_and_requeue(&self, pod: &Pod, started: Stopwatch) {
        self.record_attempt("error", pod, started);
        self.release_devices(pod);
        let (uid, now) = (&pod.metadata.uid, Instant::now());
        let mut state = self.lock_state();
        let SchedulerState { cache, queue, .. } = &mut *state;
        // The informer may have shown in the meantime that the pod is deleted, or bound although
        // the response was lost.
        if queue.contains(uid)
            && let Some(released) = cache.unassign(uid)
        {
            queue.retry_on_event(ClusterEvent::PodRemoved(released), now);
        }
        for claim in &pod.spec.pvcs {
            let namespace = &pod.metadata.namespace;
            cache.storage.cancel_reservation(namespace, &claim.name);
        }
        // The set of rejecting plugins is empty, because the attempt failed with an error.
        queue.requeue(uid, BTreeSet::new(), now);
        drop(state);
        self.queue_changed.notify_one();
    }

    async fn handle_scheduling_failure(
        &self,
        pod: &Pod,
        failure: &SchedulingFailure,
        started: Stopwatch,
    ) {
        self.record_attempt("unschedulable", pod, started);
        let SchedulingFailure {
            fit_error,
            preemption,
            unavailable_claim,
        } = failure;
        let deallocation_message = self
            .post_filter_devices(pod, unavailable_claim.as_deref())
            .await;
        let preemption_message = match preemption {
            Ok(Preemption { candidate, .. }) => &format!(
                "found a potential placement for pod on node {}, preempting {} victims",
                candidate.node,
                candidate.victims.len()
            ),
            Err(e) => &e.message,
        };
        let message = fit_error.message(deallocation_message, preemption_message);
        tracing::debug!(pod = pod.metadata.key(), message, "the pod fits on no node");
        self.record_failed_scheduling(pod, &message);
        let nominated = match preemption {
            Ok(p) => {
                self.clear_displaced_nominations(&p.displaced_nominees)
                    .await;
                // The pod is not retried before all victims are deleted, because it would select
                // further victims.
                if !self.delete_victims(pod, &p.candidate).await {
                    self.requeue(pod, BTreeSet::new());
                }
                p.candidate.node.as_str()
            }
            Err(e) if e.has_terminating_victims => &pod.nominated_node_name,
            Err(_) => "",
        };
        let mut plugins = fit_error.plugins();
        if plugins.is_empty() {
            // Without nodes no plugin has rejected the pod. `NodeName` makes it wait for a new
            // node.
            plugins.insert(Plugin::NodeName);
        }
        // The status is written first, so that it cannot replace the status of a later attempt.
        let written = self.patch_unschedulable(pod, &message, nominated).await;
        self.requeue(pod, plugins);
        if let Err(e) = written {
            // The next attempt writes the condition.
            let error = error_chain(&e);
            tracing::debug!(
                pod = pod.metadata.key(),
                error,
                "failed to patch the PodScheduled condition"
            );
        }
    }

    fn requeue(&self, pod: &Pod, rejecting_plugins: BTreeSet<Plugin>) {
        let mut s = self.lock_state();
        s.queue
            .requeue(&pod.metadata.uid, rejecting_plugins, Instant::now());
        drop(s);
        self.queue_changed.notify_one();
    }
}

/// Truncates a message to fit into an Event.
fn truncated_for_event(message: &str) -> String {
    const SUFFIX: &str = " ...";
    if message.len() <= EVENT_MESSAGE_BYTES_MAX {
        return message.to_owned();
    }
    let end = message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX - SUFFIX.len());
    format!("{}{SUFFIX}", &message[..end])
}
