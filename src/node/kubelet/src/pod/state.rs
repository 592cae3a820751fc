//! The state of each pod on this node: what its worker knows in addition to the pod object, shared
//! with the operations that run for the pod. Plain data; [`crate::pod::plan`] decides from it,
//! [`crate::pod::workers`] changes it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kontiki_api::core_v1::PodPhase;
use kontiki_base::{Backoff, CancellationToken};
use kontiki_host::cgroups::CgroupLimits;
use kontiki_json::Value;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::pod::crash_backoff::{CrashBackoff, saturating_add};
use crate::pod::start_record::InterruptedStarts;
use crate::pod::view::Container;
use crate::pod::view::Pod;
use crate::runtime::runtime_status::{PodRuntimeStatus, RestartReason, RuntimeStatusCache};
use crate::volumes::{MountIdentities, VolumePaths};

/// The stage of a pod's life on the node, as in upstream's pod workers. No pod returns to `Sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PodWorkerState {
    /// Containers are started and restarted according to the spec.
    #[default]
    Sync,
    /// Containers and the sandbox are being stopped.
    Terminating {
        /// When the termination began.
        since: Timestamp,
    },
    /// No container runs. The volumes and the cgroup are removed, and for a deleted pod also the
    /// logs and the pod object.
    Terminated {
        /// When the termination began.
        since: Timestamp,
    },
}

/// An operation that runs concurrently with the pod's worker. The same operation never runs twice
/// at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PodOperation {
    /// A pod-level step: set-up, sandbox creation or stop, cleanup, deletion.
    Pod,
    /// Updates the volumes that project API objects.
    RefreshVolumes,
    /// Changes the resources of the pod and its containers.
    Resize,
    /// Releases or removes the sandbox with this id.
    RemoveSandbox(String),
    /// Removes the container with this id.
    RemoveContainer(String),
    /// Starts the container of this name.
    StartContainer(String),
    /// Stops the container of this name. It can run concurrently with a stop that has a longer
    /// grace period, and then finishes first.
    StopContainer {
        /// The container's name.
        name: String,
        /// The grace period of the stop.
        grace_seconds: i64,
    },
}

/// The reason and message of a pod's or container's state in the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusReason {
    /// One word in CamelCase.
    pub reason: String,
    /// One sentence.
    pub message: String,
}

impl StatusReason {
    pub(crate) fn new(reason: impl Into<String>, message: impl Into<String>) -> StatusReason {
        StatusReason {
            reason: reason.into(),
            message: message.into(),
        }
    }
}

/// Bounds of the delay before a failed operation is retried. The delay doubles with each
/// consecutive failure.
#[derive(Clone, Copy, Debug)]
pub struct RetryDelay {
    /// The delay after the first failure.
    pub initial: Duration,
    /// The longest delay.
    pub max: Duration,
}

/// The last failure of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationFailure {
    /// The time of the failure.
    pub at: Timestamp,
    /// The time of the next attempt.
    pub retry_at: Timestamp,
    /// The number of consecutive failures.
    pub count: u32,
}

impl OperationFailure {
    /// The failure at `now` that follows `previous`.
    pub fn next(
        previous: Option<&OperationFailure>,
        now: Timestamp,
        delay: RetryDelay,
    ) -> OperationFailure {
        let count = previous.map_or(0, |f| f.count) + 1;
        let factor = 1u32.checked_shl(count - 1).unwrap_or(u32::MAX);
        OperationFailure {
            at: now,
            retry_at: saturating_add(now, delay.initial.saturating_mul(factor).min(delay.max)),
            count,
        }
    }
}

/// Why a container could not be created or started.
#[derive(Clone, Debug)]
pub struct StartFailure {
    /// The times of the failure and of the retry.
    pub failure: OperationFailure,
    /// The reason that the container's waiting state shows.
    pub reason: StatusReason,
    /// The image name, if the start failed because the image is unavailable.
    pub image: Option<String>,
}

/// Failures of a container over all its restarts.
#[derive(Clone, Debug, Default)]
pub struct ContainerFailures {
    /// Set if the last attempt to start the container failed.
    pub start_failure: Option<StartFailure>,
    /// Set once the container has been restarted.
    pub crash_backoff: Option<CrashBackoff>,
    /// The container's spec at the last restart that counted for `crash_backoff`.
    pub crashed_spec: Option<Box<Container>>,
    /// The id of the exited container whose `BackOff` event was recorded.
    pub backoff_event_container_id: Option<String>,
    /// The id of the exited container whose `OOMKilled` event was recorded.
    pub oom_event_container_id: Option<String>,
    /// The id of the exited container that the metrics have counted.
    pub counted_container_id: Option<String>,
}

/// The parameters of a termination that the node initiates: eviction, preemption or shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForcedTermination {
    /// The maximum grace period of the containers.
    pub grace_seconds_max: i64,
    /// Whether the pod gets the condition `DisruptionTarget`, meaning that it did not cause its own
    /// termination.
    pub sets_disruption_target: bool,
}

/// The stop of a pod's containers for a shutdown of the machine, which leaves the pod on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownStop {
    /// When it began.
    pub since: Timestamp,
    /// The maximum grace period of the containers.
    pub grace_seconds_max: i64,
}

/// The state of a pod's cgroup, directories, volumes and logs on the node.
#[derive(Clone, Debug, Default)]
pub enum PodSetupState {
    /// Not set up by this kubelet process. Some resources can exist from before a restart.
    #[default]
    Unprepared,
    /// The cgroup, directories and volumes exist.
    Ready {
        /// The volumes' paths.
        volume_paths: VolumePaths,
        /// What these paths have led to.
        identities: MountIdentities,
        /// When the volumes that project API objects were last updated.
        refreshed_at: Timestamp,
    },
    /// The cgroup and volumes are removed. The logs are kept as long as the pod object exists.
    RemovedExceptLogs,
    /// All resources are removed, including the logs.
    Removed,
}

impl PodSetupState {
    /// Whether the cgroup and the volumes are removed.
    pub(crate) fn is_released(&self) -> bool {
        matches!(self, Self::RemovedExceptLogs | Self::Removed)
    }
}

/// Progress of a change of the pod's resources.
#[derive(Clone, Debug, Default)]
pub struct ResizeState {
    /// Why the node does not grant the new resources yet.
    pub pending: Option<StatusReason>,
    /// The generation of the pod whose resources were granted. Cleared once they are applied to the
    /// containers.
    pub started_generation: Option<i64>,
    /// The error of the last attempt to apply the resources.
    pub error: Option<String>,
    /// The times of the last failure and of the retry.
    pub failure: Option<OperationFailure>,
}

/// The pod's state in the container runtime, and related data that the runtime does not store.
#[derive(Debug, Default)]
pub struct RuntimeState {
    /// Sandboxes and containers at the last sync.
    pub observed: PodRuntimeStatus,
    /// When the read of `observed` began. `None` if `observed` may be stale, because an operation
    /// has ended or the PLEG has reported a change.
    pub observed_at: Option<Instant>,
    /// The cached statuses of sandboxes and containers that no longer change.
    pub cache: RuntimeStatusCache,
    /// The runtime features available to the pod; read only if the pod needs one of them.
    pub features: crate::runtime::runtime_features::PodRuntimeFeatures,
    /// Sandboxes whose network is released, by id.
    pub released_sandboxes: HashSet<String>,
    /// Containers that the kubelet stops in order to restart them, by id.
    pub restart_reasons: HashMap<String, RestartReason>,
    /// The starts whose response was lost.
    pub interrupted_starts: InterruptedStarts,
    /// Termination messages of exited containers, by id.
    pub termination_messages: HashMap<String, String>,
}

/// The progress of writing the pod's status to the API server.
#[derive(Debug, Default)]
pub struct ReportedStatus {
    /// When the status was first computed, by the wall clock and by the monotonic clock.
    pub first_computed: Option<(Timestamp, Instant)>,
    /// The last written status.
    pub written: Option<Value>,
    /// Whether a status patch is in flight.
    pub is_writing: bool,
    /// The delay before the next patch, if the last patch failed.
    pub backoff: Option<Backoff>,
    /// Whether the final status, after the last container of a deleted pod exited, has been
    /// written.
    pub is_final: bool,
}

/// The state of one pod on the node.
#[derive(Debug, Default)]
pub struct PodState {
    /// The latest version of the pod from the API server.
    pub pod: Arc<Pod>,
    /// Whether the pod object has been removed from the API server.
    pub is_removed_from_api: bool,
    /// When this kubelet first saw the pod, for as long as the pod is pending.
    pub pending_since: Option<Instant>,
    /// The lifecycle stage of the pod.
    pub worker_state: PodWorkerState,
    /// Whether the node has admitted or rejected the pod.
    pub is_admission_decided: bool,
    /// Why a new pod does not match the Node's labels or taints, until its admission is decided.
    pub placement_rejection: Option<StatusReason>,
    /// The reason if the kubelet itself fails the pod, for example because it was rejected or its
    /// deadline has passed.
    pub failure: Option<StatusReason>,
    /// Set if the pod is evicted, or terminated because the node shuts down.
    pub forced_termination: Option<ForcedTermination>,
    /// Set if no container may run until the next boot.
    pub shutdown: Option<ShutdownStop>,
    /// The running operations.
    pub running_operations: BTreeSet<PodOperation>,
    /// The last failure of a [`PodOperation::Pod`].
    pub pod_operation_failure: Option<OperationFailure>,
    /// Cancelled when the pod terminates, which aborts its image pulls.
    pub terminating: CancellationToken,
    /// The state of the volumes, cgroup and logs.
    pub setup: PodSetupState,
    /// When the pod object first changed since the last update of its volumes.
    pub changed_at: Option<Timestamp>,
    /// Whether DRA drivers still have to unprepare the pod's ResourceClaims.
    pub has_prepared_claims: bool,
    /// The limits of the pod's control group, once this kubelet has set them.
    pub cgroup_limits: Option<CgroupLimits>,
    /// Failures by container name.
    pub container_failures: HashMap<String, ContainerFailures>,
    /// The progress of an in-place resize.
    pub resize: ResizeState,
    /// The pod's sandboxes and containers.
    pub runtime: RuntimeState,
    /// The progress of status writes.
    pub status: ReportedStatus,
}

impl PodState {
    /// The state of a pod that is new to this kubelet.
    pub fn new(pod: Arc<Pod>) -> PodState {
        let is_pending = pod.status.phase.or(PodPhase::Pending) == PodPhase::Pending;
        PodState {
            pending_since: is_pending.then(Instant::now),
            pod,
            ..PodState::default()
        }
    }

    /// Whether the pod has terminated, so that no container runs.
    pub(crate) fn is_terminated(&self) -> bool {
        matches!(self.worker_state, PodWorkerState::Terminated { .. })
    }

    /// The failures of a container, for recording another one.
    pub(crate) fn failures_mut(&mut self, container: &str) -> &mut ContainerFailures {
        let failures = self.container_failures.entry(container.to_owned());
        failures.or_default()
    }

    /// The last failed start of a container, unless it has succeeded since.
    pub fn start_failure(&self, container: &str) -> Option<&StartFailure> {
        self.container_failures
            .get(container)?
            .start_failure
            .as_ref()
    }

    /// The crash backoff of a container, once it was restarted.
    pub fn crash_backoff(&self, container: &str) -> Option<&CrashBackoff> {
        self.container_failures
            .get(container)?
            .crash_backoff
            .as_ref()
    }

    /// Resets the crash backoff of containers with a new image or new resources, which may be the
    /// remedy for their crashes.
    pub(crate) fn reset_backoffs_of_changed_containers(&mut self, pod: &Pod) {
        for new in pod.all_containers() {
            let Some(failures) = self.container_failures.get_mut(&new.name) else {
                continue;
            };
            let spec = &mut failures.crashed_spec;
            let changed =
                spec.take_if(|old| old.image != new.image || old.resources != new.resources);
            if changed.is_some() {
                failures.crash_backoff = None;
            }
        }
    }

    /// Makes failed container starts due for an immediate retry, except starts that failed because
    /// the image is unavailable.
    pub(crate) fn clear_start_backoffs(&mut self) {
        let starts = self
            .container_failures
            .values_mut()
            .filter_map(|c| c.start_failure.as_mut());
        for s in starts.filter(|s| s.image.is_none()) {
            s.failure.retry_at = s.failure.at;
        }
    }

    /// Makes retries and the volume refresh due if their delay began after `now`. The clock was set
    /// back in that case, and they would otherwise wait until it has caught up.
    pub(crate) fn handle_clock_rollback(&mut self, now: Timestamp) {
        let starts = self
            .container_failures
            .values_mut()
            .filter_map(|c| c.start_failure.as_mut());
        let failures = starts
            .map(|s| &mut s.failure)
            .chain(&mut self.pod_operation_failure)
            .chain(&mut self.resize.failure);
        for f in failures.filter(|f| f.at > now) {
            (f.at, f.retry_at) = (now, now);
        }
        if let PodSetupState::Ready { refreshed_at, .. } = &mut self.setup
            && *refreshed_at > now
        {
            *refreshed_at = Timestamp::UNIX_EPOCH;
        }
        self.changed_at = self.changed_at.map(|at| at.min(now));
    }

    /// Whether the pod is removed from both the API server and this node.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_removed_from_api
            && matches!(self.setup, PodSetupState::Removed)
            && self.running_operations.is_empty()
            && self.runtime.observed == PodRuntimeStatus::default()
    }
}

/// A state that a pod's worker shares with the pod's operations.
pub(crate) type SharedPodState = Arc<Mutex<PodState>>;

/// The states of all pods, by uid.
#[derive(Default)]
pub(crate) struct PodStates(Mutex<HashMap<String, SharedPodState>>);

impl PodStates {
    /// Returns the state of a pod that exists in the API or the runtime, creating it if necessary.
    /// Call this only for events about such a pod: a state created for a finished pod would never
    /// be removed.
    pub(crate) fn get_or_insert(
        &self,
        uid: &str,
        new: impl FnOnce() -> PodState,
    ) -> SharedPodState {
        let mut all = self.0.lock();
        let state = all.entry(uid.to_owned());
        state.or_insert_with(|| Arc::new(Mutex::new(new()))).clone()
    }

    /// The state of a pod, unless the pod is finished.
    pub(crate) fn get(&self, uid: &str) -> Option<SharedPodState> {
        self.0.lock().get(uid).cloned()
    }

    /// Removes the state of a finished pod.
    pub(crate) fn remove(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    /// Whether a pod of this namespace and name is deleted and not finished.
    pub(crate) fn is_terminating(&self, (namespace, name): &(String, String)) -> bool {
        let all: Vec<SharedPodState> = self.0.lock().values().cloned().collect();
        all.iter().any(|state| {
            let locked_state = state.lock();
            let metadata = &locked_state.pod.metadata;
            locked_state.is_removed_from_api
                && metadata.name == *name
                && metadata.namespace == *namespace
        })
    }

    /// Whether the pod is known and not finished.
    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.0.lock().contains_key(uid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delays_double_up_to_their_maximum_until_a_success() {
        let now = Timestamp::from_second(100).expect("in range");
        let delay = RetryDelay {
            initial: Duration::from_secs(1),
            max: Duration::from_secs(5),
        };
        let mut last = None;
        let mut seconds = || {
            let failure = OperationFailure::next(last.as_ref(), now, delay);
            last = Some(failure);
            failure.retry_at.duration_since(now).as_secs()
        };
        assert_eq!([seconds(), seconds(), seconds(), seconds()], [1, 2, 4, 5]);
        let after_success = OperationFailure::next(None, now, delay);
        assert_eq!(after_success.count, 1);
    }
}
