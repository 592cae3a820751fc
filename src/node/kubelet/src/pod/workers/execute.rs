//! Executes the commands that [`crate::pod::plan`] returns for a pod, by dispatching them to the
//! submodules.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kontiki_base::error_chain;
use kontiki_reconcile::views::ServiceView;
use kontiki_reconcile::{Api, Informer, Selection};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::admit::PodAdmission;
use super::context::WorkerContext;
use crate::images::pulled_images::PulledImages;
use crate::pod::config_cache::ConfigCache;
use crate::pod::plan::PodCommand;
use crate::pod::shutdown_record;
use crate::pod::state::{OperationFailure, PodState, RetryDelay, SharedPodState};
use crate::pod::view::Pod;
use crate::resources::user_namespaces::UserNamespaces;
use crate::runtime::cri::{RuntimeError, v1 as cri};
use crate::runtime::downward_api::DownwardContext;
use crate::runtime::runtime_status::RestartReason;

use crate::runtime::runtime_class::{self, RuntimeClass};

// Prepares and unprepares ResourceClaims through DRA drivers.
mod claims;
mod clean_up;
mod hooks;
mod resize;
mod runtime_features;
mod sandbox;
// Creates the pod's cgroup, directories and volumes. `clean_up` removes them.
mod set_up;
mod start;
mod stop;

/// The retry delays of the steps that terminate a pod.
const TERMINATION_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_millis(100),
    max: Duration::from_secs(30),
};

/// The delay of the next sync after a call to the runtime has failed.
pub(super) const RUNTIME_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs the commands of plans against the runtime, the volumes and the cgroups of the node.
pub(super) struct PodExecutor {
    context: Arc<WorkerContext>,
    admission: Arc<PodAdmission>,
    services: Informer<ServiceView>,
    runtime_classes: Informer<RuntimeClass>,
    config_cache: ConfigCache,
    user_namespaces: Arc<UserNamespaces>,
    pulled_images: PulledImages,
    /// Limits the number of concurrent image pulls.
    image_pull_permits: Semaphore,
}

impl PodExecutor {
    pub(super) fn new(context: Arc<WorkerContext>, admission: Arc<PodAdmission>) -> PodExecutor {
        let config = &context.config;
        let pods_dir = config.root_dir.join("pods");
        PodExecutor {
            services: context.informers.services(&context.tasks),
            runtime_classes: Informer::default(),
            config_cache: ConfigCache::new(context.client.clone()),
            user_namespaces: Arc::new(UserNamespaces::new(pods_dir, config.user_namespace_id_pool)),
            pulled_images: PulledImages::open(&config.root_dir),
            image_pull_permits: Semaphore::new(config.settings.max_parallel_image_pulls as usize),
            context,
            admission,
        }
    }

    pub(super) fn run_informers(&self, api: &Arc<dyn Api>) {
        let (tasks, all) = (&self.context.tasks, Selection::default);

        self.runtime_classes
            .run(tasks, api, runtime_class::resource(), all());
    }

    pub(super) async fn execute(
        &self,
        state: &SharedPodState,
        pod: &Arc<Pod>,
        command: PodCommand,
    ) {
        let (started, operation) = (Instant::now(), operation_type(&command));
        match command {
            PodCommand::SetUp => self.set_up(state, pod).await,
            PodCommand::RefreshVolumes => self.refresh_volumes(state, pod).await,
            PodCommand::CreateSandbox { attempt } => self.create_sandbox(state, pod, attempt).await,
            PodCommand::StopSandbox { id } => self.stop_sandbox(state, id).await,
            PodCommand::ReleaseSandboxNetwork { id } => {
                self.release_sandbox_network(state, id).await;
            }
            PodCommand::RemoveSandbox { id } => self.remove_sandbox(id).await,
            PodCommand::StartContainer {
                name,
                attempt,
                sandbox_id,
                round,
            } => {
                // `attempt` counts the earlier containers of this name, and `round` the pod's
                // restarts by the rule `RestartAllContainers`.
                let planned = start::PlannedStart {
                    attempt,
                    round,
                    sandbox_id,
                };
                self.start_container(state, pod, &name, planned).await;
            }
            PodCommand::ResumeStart { name, id } => self.resume_start(state, pod, &name, &id).await,
            PodCommand::StopContainer {
                id,
                name,
                grace_seconds,
                message,
                restart,
            } => {
                if restart == Some(RestartReason::NodeShutdown) {
                    let pod_dir = self.context.volumes.pod_dir(&pod.metadata.uid);
                    shutdown_record::write(&pod_dir, &name, &id);
                }
                if let Some(reason) = restart {
                    let mut locked_state = state.lock();
                    locked_state
                        .runtime
                        .restart_reasons
                        .insert(id.clone(), reason);
                }
                self.stop_container(state, pod, &name, &id, grace_seconds, &message)
                    .await;
            }
            PodCommand::RemoveContainer { id } => self.remove_container(id).await,
            PodCommand::Resize => self.resize(state, pod).await,
            PodCommand::UnprepareClaims => self.unprepare_claims(state, pod).await,
            PodCommand::CleanUp => self.clean_up(state, pod).await,
            PodCommand::DeletePod => self.delete_pod(state, pod).await,
        }
        let durations = &self.context.metrics.pod_operations;
        durations.observe(operation, started.elapsed());
    }

    fn downward_context(&self, ips: &[String]) -> DownwardContext {
        let (config, machine) = (&self.context.config, &self.context.machine);
        DownwardContext {
            pod_ips: ips.to_vec(),
            host_ips: config.node_ips(),
            node_allocatable_cpu_millis: machine.allocatable_cpu_millis(config),
            node_allocatable_memory_bytes: machine.allocatable_memory_bytes(config),
            node_storage_bytes: machine.allocatable_storage_bytes(config),
        }
    }

    /// Records the result of a pod-level step: a failure delays the next attempt, and a success
    /// clears the backoff.
    fn update_pod_operation_backoff<T, E>(
        &self,
        state: &Mutex<PodState>,
        result: &Result<T, E>,
        retry: RetryDelay,
    ) {
        let mut locked_state = state.lock();
        let now = self.context.clock.now();
        let failure = &mut locked_state.pod_operation_failure;
        let next = || OperationFailure::next(failure.as_ref(), now, retry);
        *failure = result.is_err().then(next);
    }

    async fn remove_container(&self, container_id: String) {
        let request = cri::RemoveContainerRequest { container_id };
        if let Err(e) = self.context.runtime.remove_container(request).await {
            tracing::warn!(error = error_chain(&e), "cannot remove an exited container");
            // The end of the operation triggers the next attempt.
            tokio::time::sleep(RUNTIME_RETRY_DELAY).await;
        }
    }
}

/// The type of sync in which upstream's pod workers do the work of a command.
fn operation_type(command: &PodCommand) -> &'static str {
    match command {
        PodCommand::SetUp
        | PodCommand::CreateSandbox { attempt: 0 }
        | PodCommand::StartContainer { attempt: 0, .. } => "create",
        PodCommand::Resize => "update",
        PodCommand::StopSandbox { .. } | PodCommand::StopContainer { restart: None, .. } => "kill",
        PodCommand::UnprepareClaims | PodCommand::CleanUp | PodCommand::DeletePod => "terminated",
        _ => "sync",
    }
}

/// Logs a failed call that is retried.
fn log_retry(operation: &str, result: &Result<(), RuntimeError>) {
    if let Err(e) = result {
        tracing::warn!(error = error_chain(e), "cannot {operation}, will retry");
    }
}
