//! Starts a container: pulls its images, builds its environment and mounts, creates and starts it
//! through CRI, and runs its postStart hook.

pub(super) mod images;
pub(super) mod interrupted;
mod mount_options;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kontiki_base::error_chain;
use kontiki_reconcile::views::ServiceView;
use parking_lot::Mutex;

use super::PodExecutor;
use crate::images::reference::is_pull_failure;
use crate::node::host_file;
use crate::pod::config_cache::{ConfigReferences, RECENT_AGE_MAX};
use crate::pod::crash_backoff::CrashBackoff;
use crate::pod::events;
use crate::pod::probe::{ProbeTarget, run_hook};
use crate::pod::start_record::{self, InterruptedStart};
use crate::pod::state::{
    OperationFailure, PodSetupState, PodState, RetryDelay, StartFailure, StatusReason,
};
use crate::pod::view::{Container, Pod};
use crate::runtime::container_config::{self, ContainerInputs, file_mount};
use crate::runtime::cri::{RuntimeError, v1 as cri};
use crate::runtime::env;
use crate::runtime::labels::RESTART_ROUND_ANNOTATION;
use crate::runtime::{hosts_file, logs, sandbox_config, termination_message};
use crate::volumes;
use images::ContainerImages;
use interrupted::{CreateError, RESUME_INTERVAL};

const PULL_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_secs(10),
    max: Duration::from_secs(300),
};
/// The retry delays for a missing image that is not pulled, as with `imagePullPolicy: Never`. The
/// user can load it at any time.
const IMAGE_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_secs(10),
    max: Duration::from_secs(10),
};
const START_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_secs(1),
    max: Duration::from_secs(30),
};
const POST_START_HOOK_TIMEOUT: Duration = Duration::from_secs(600);

/// The fields of [`crate::pod::plan::PodCommand::StartContainer`] that identify the new container.
/// `attempt` is its `restartCount`, and `round` counts how often the restart rule
/// `RestartAllContainers` has restarted the pod.
pub(super) struct PlannedStart {
    pub(super) attempt: u32,
    pub(super) round: u32,
    pub(super) sandbox_id: String,
}

/// Why a container was not started.
pub(super) struct ContainerStartError {
    /// The reason in the container's waiting state.
    reason: &'static str,
    message: String,
    /// The image name, if the start failed because the image is unavailable.
    image: Option<String>,
    /// Whether the end of the kubelet or the runtime is the cause. Such an error is not reported.
    is_interruption: bool,
}

impl ContainerStartError {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> ContainerStartError {
        ContainerStartError {
            reason,
            message: message.into(),
            image: None,
            is_interruption: false,
        }
    }

    fn interruption() -> ContainerStartError {
        ContainerStartError {
            is_interruption: true,
            ..ContainerStartError::new("", "")
        }
    }

    fn from_runtime(reason: &'static str, error: &RuntimeError) -> ContainerStartError {
        if error.is_disconnected() {
            return ContainerStartError::interruption();
        }
        ContainerStartError::new(reason, error.cause())
    }

    pub(super) fn with_unavailable_image(self, image: &str) -> ContainerStartError {
        ContainerStartError {
            image: Some(image.to_owned()),
            ..self
        }
    }
}

fn config_error(message: impl Into<String>) -> ContainerStartError {
    ContainerStartError::new("CreateContainerConfigError", message)
}

fn write_error(path: &Path, error: &io::Error) -> ContainerStartError {
    config_error(format!("cannot write {}: {error}", path.display()))
}

impl PodExecutor {
    pub(super) async fn start_container(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        name: &str,
        planned: PlannedStart,
    ) {
        let Some(container) = pod.container(name) else {
            return;
        };
        let terminating = state.lock().terminating.clone();
        let prepare = async {
            let images = self.pull_images(pod, container).await?;
            self.refresh_volumes_before_start(state, pod).await;
            Ok(images)
        };
        let images = tokio::select! {
            biased;
            () = terminating.cancelled() => return,
            // The future is boxed because it is large.
            images = Box::pin(prepare) => images,
        };
        // The start is not cancelled from here on, because the runtime would keep a half-created
        // container.
        let result = match images {
            Ok(images) => {
                self.create_and_start(state, pod, container, planned, images)
                    .await
            }
            Err(e) => Err(e),
        };
        if result.as_ref().is_err_and(|e| e.is_interruption) {
            // The end of the operation triggers the next attempt.
            return tokio::time::sleep(RESUME_INTERVAL).await;
        }
        self.record_start_result(state, pod, name, result);
    }

    fn record_start_result(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        name: &str,
        result: Result<(), ContainerStartError>,
    ) {
        let context = &self.context;
        match result {
            Ok(()) => {
                context.metrics.started_containers.inc();
                state.lock().failures_mut(name).start_failure = None;
            }
            Err(e) => {
                context.metrics.started_containers_errors.inc();
                if pod.has_user_namespace() {
                    context.metrics.started_user_namespaced_pods_errors.inc();
                }
                self.record_start_failure(state, pod, name, e);
            }
        }
    }

    fn record_start_failure(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        name: &str,
        e: ContainerStartError,
    ) {
        let context = &self.context;
        let (retry, details) = match e.image {
            Some(_) if is_pull_failure(e.reason) => (PULL_RETRY, e.reason),
            Some(_) => (IMAGE_RETRY, e.reason),
            None => (START_RETRY, e.message.as_str()),
        };
        let message = format!("Error: {details}");
        context
            .recorder
            .warning(events::container_ref(pod, name), "Failed", message);
        let mut locked_state = state.lock();
        let failures = locked_state.failures_mut(name);
        let previous = failures.start_failure.as_ref().map(|f| &f.failure);
        failures.start_failure = Some(StartFailure {
            failure: OperationFailure::next(previous, context.clock.now(), retry),
            reason: StatusReason::new(e.reason, e.message),
            image: e.image,
        });
    }

    async fn create_and_start(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        container: &Container,
        planned: PlannedStart,
        images: ContainerImages,
    ) -> Result<(), ContainerStartError> {
        let (context, attempt) = (&self.context, planned.attempt);
        // Read before the new container exists: its predecessor decides whether this start counts
        // as a restart after a crash.
        let (sandbox_attempt, crashed_at) = {
            let locked_state = state.lock();
            let observed = &locked_state.runtime.observed;
            let predecessor = observed
                .exited_container(&container.name)
                .filter(|p| p.is_subject_to_crash_backoff());
            (
                observed.sandboxes.first().map_or(0, |s| s.attempt),
                predecessor.and_then(|p| p.finished_at),
            )
        };
        self.admit_to_network(state, pod).await?;
        self.mount_images(pod, &images.volume_images).await?;
        let mut inputs = self
            .container_inputs(state, pod, container, attempt, images.container_image)
            .await?;
        let cpus_memory_and_devices = self
            .admission
            .options_for_assigned_resources(state, pod, container)
            .await
            .map_err(config_error)?;
        let checked = self.check_cdi_of_plugins(pod, container, &cpus_memory_and_devices);
        checked.await.map_err(config_error)?;
        cpus_memory_and_devices.add_to_inputs(&mut inputs, &context.config.root_dir);
        let mut config = container_config::config(pod, container, attempt, inputs, &context.config)
            .map_err(|e| config_error(e.to_string()))?;
        let claimed = self.cdi_devices_from_claims(pod, container).await;
        config.cdi_devices.extend(claimed.map_err(config_error)?);
        cpus_memory_and_devices.add_to_config(&mut config);
        if planned.round > 0 {
            config
                .annotations
                .insert(RESTART_ROUND_ANNOTATION.into(), planned.round.to_string());
        }
        let resolv_conf = host_file::read(&context.config.settings.resolv_conf);
        let mut sandbox =
            sandbox_config::config(pod, sandbox_attempt, &context.config, &resolv_conf);
        // The features that depend on the runtime: user namespaces, recursive read-only mounts and
        // swap.
        let completed =
            self.apply_runtime_features(state, pod, container, &mut config, &mut sandbox);
        completed.await.map_err(config_error)?;
        let log_dir = PathBuf::from(&sandbox.log_directory);
        let restricted =
            context
                .volumes
                .mount_options
                .restricted_mounts(pod, container, &config.mounts);
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: planned.sandbox_id,
            config: Some(config),
            sandbox_config: Some(sandbox),
        };
        let uid = &pod.metadata.uid;
        context.allocations.record_applied_resources(pod, container);
        context.allocations.save(uid, &context.volumes.pod_dir(uid));
        let call = context.runtime.create_container(request);
        let created = self.create_with_record(state, pod, &container.name, call);
        let created = created.await.map_err(|e| match e {
            CreateError::Interrupted => ContainerStartError::interruption(),
            CreateError::Failed(e) => ContainerStartError::new("CreateContainerError", e.cause()),
        })?;
        let id = created.container_id;
        let object_ref = events::container_ref(pod, &container.name);
        let message = format!("Created container: {}", container.name);
        context.recorder.normal(object_ref, "Created", message);
        // The crash is recorded before the start and the postStart hook, because a failure in
        // either counts as a crash too.
        if let Some(finished_at) = crashed_at {
            let mut locked_state = state.lock();
            let failures = locked_state.failures_mut(&container.name);
            let next = CrashBackoff::next(
                failures.crash_backoff.as_ref(),
                finished_at,
                context.clock.now(),
            );
            failures.crash_backoff = Some(next);
            failures.crashed_spec = Some(Box::new(container.clone()));
        }
        start_record::write(&context.volumes.pod_dir(uid), &container.name, Some(&id));
        let started = self.start_with_mount_options(pod, &id, restricted).await;
        if started.as_ref().is_err_and(|e| e.is_interruption) {
            let starts = &mut state.lock().runtime.interrupted_starts;
            starts.insert(container.name.clone(), InterruptedStart::new(Some(id)));
            return started;
        }
        self.forget_start(state, pod, &container.name);
        started?;
        self.announce_start(pod, &container.name, &log_dir, attempt, &id);
        self.run_post_start_hook(state, pod, container, &id).await
    }

    /// Links the log of a started container, and records the event.
    fn announce_start(&self, pod: &Pod, name: &str, log_dir: &Path, attempt: u32, id: &str) {
        logs::links::create(log_dir, name, attempt, id);
        let message = format!("Started container {name}");
        let recorder = &self.context.recorder;
        recorder.normal(events::container_ref(pod, name), "Started", message);
    }

    /// Runs the postStart hook, if there is one, and stops the container if it fails.
    async fn run_post_start_hook(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        container: &Container,
        id: &str,
    ) -> Result<(), ContainerStartError> {
        let context = &self.context;
        let Some(hook) = container
            .lifecycle
            .as_ref()
            .and_then(|l| l.post_start.as_ref())
        else {
            return Ok(());
        };
        let ip = state.lock().runtime.observed.ips().first().cloned();
        let target = ProbeTarget {
            runtime: &context.runtime,
            container,
            id,
            ip: &ip.unwrap_or_default(),
        };
        let result = tokio::select! {
            result = run_hook(&target, hook, POST_START_HOOK_TIMEOUT) => result,
            () = super::hooks::wait_for_termination(state, id) => Ok(()),
        };
        let Err(e) = result else {
            return Ok(());
        };
        let (reason, message) = ("FailedPostStartHook", format!("PostStartHook failed: {e}"));
        context.recorder.warning(
            events::container_ref(pod, &container.name),
            reason,
            message.clone(),
        );
        self.stop_container(state, pod, &container.name, id, pod.grace_seconds(), reason)
            .await;
        Err(ContainerStartError::new("PostStartHookError", message))
    }

    /// Waits until the containers of the pod may use its network. Static pods do not wait, because
    /// NetworkPolicies come from the API server; the policies apply to them as soon as their mirror
    /// pods report their addresses.
    async fn admit_to_network(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
    ) -> Result<(), ContainerStartError> {
        let admission = self.context.config.network_admission.as_ref();
        let Some(admission) = admission.filter(|_| !pod.spec.host_network && !pod.is_static) else {
            return Ok(());
        };
        let ips = state.lock().runtime.observed.ips().to_vec();
        let ips: Vec<IpAddr> = ips.iter().filter_map(|ip| ip.parse().ok()).collect();
        let admitted = admission.admit(&pod.metadata, &ips).await;
        admitted.map_err(|e| ContainerStartError::new("CreateContainerError", e.to_string()))
    }

    async fn container_inputs(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        container: &Container,
        attempt: u32,
        image: cri::Image,
    ) -> Result<ContainerInputs, ContainerStartError> {
        let context = &self.context;
        let references = ConfigReferences::from_env(pod);
        let objects = self
            .config_cache
            .get(&pod.metadata.namespace, &references, RECENT_AGE_MAX)
            .await
            .map_err(|e| config_error(error_chain(&e)))?;
        let target = container
            .target_container_name
            .as_deref()
            .filter(|n| !n.is_empty());
        let (downward, (volume_paths, identities), target_id) = {
            let locked_state = state.lock();
            let observed = &locked_state.runtime.observed;
            let target_id = match target.map(|name| (name, observed.latest_container(name))) {
                None => None,
                Some((_, Some(status))) => Some(status.id.clone()),
                Some((name, None)) => {
                    let message = format!("unable to find target container {name}");
                    return Err(config_error(message));
                }
            };
            let volumes = match &locked_state.setup {
                PodSetupState::Ready {
                    volume_paths,
                    identities,
                    ..
                } => (volume_paths.clone(), identities.clone()),
                _ => return Err(config_error("the pod's volumes are not set up")),
            };
            (self.downward_context(observed.ips()), volumes, target_id)
        };
        if let Some(name) = identities.find_changed().await {
            state.lock().setup = PodSetupState::Unprepared;
            return Err(config_error(format!(
                "volume {name:?} is no longer mounted, and is set up again"
            )));
        }
        let services = self.service_env(pod)?;
        let env = env::container_variables(
            pod,
            container,
            &objects,
            &downward,
            &services,
            &volume_paths,
        )
        .map_err(|e| config_error(e.to_string()))?;
        let mut mounts = context
            .volumes
            .mounts(pod, container, &volume_paths, &env)
            .await
            .map_err(|e| config_error(error_chain(&e)))?;
        let devices = volumes::devices(pod, container, &volume_paths);
        let mut devices = devices.map_err(|e| config_error(error_chain(&e)))?;
        let options = &context.volumes.mount_options;
        options.forbid_writing(pod, container, &mut mounts, &mut devices);
        if !mounts.iter().any(|m| m.container_path == "/etc/hosts") {
            let path = self.write_hosts_file(pod, &downward.pod_ips)?;
            mounts.push(file_mount("/etc/hosts", &path));
        }
        let message = self.create_termination_message_file(pod, container, attempt)?;
        mounts.push(file_mount(
            container_config::termination_message_path(container),
            &message,
        ));
        if context.machine.has_selinux {
            context
                .volumes
                .mark_for_relabelling(pod, container, &mut mounts);
        }
        Ok(ContainerInputs {
            env,
            mounts,
            devices,
            image,
            machine: context.machine.clone(),
            target_id,
        })
    }

    /// Creates the file for the container's termination message. It is world-writable, because the
    /// container can run as any user.
    fn create_termination_message_file(
        &self,
        pod: &Pod,
        container: &Container,
        attempt: u32,
    ) -> Result<PathBuf, ContainerStartError> {
        let pod_dir = self.context.volumes.pod_dir(&pod.metadata.uid);
        let dir = pod_dir
            .join(termination_message::DIR_NAME)
            .join(&container.name);
        let path = dir.join(format!("{attempt}.message"));
        let create = || -> io::Result<()> {
            fs::create_dir_all(&dir)?;
            fs::write(&path, [])?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666))
        };
        create().map_err(|e| write_error(&path, &e))?;
        Ok(path)
    }

    /// Writes the pod's `/etc/hosts`. This is repeated for each container, because the pod's
    /// address can have changed.
    fn write_hosts_file(&self, pod: &Pod, ips: &[String]) -> Result<PathBuf, ContainerStartError> {
        let context = &self.context;
        let node_hosts = host_file::read("/etc/hosts");
        let text = hosts_file::hosts_file(pod, ips, &context.config.cluster_domain, &node_hosts);
        let path = context
            .volumes
            .pod_dir(&pod.metadata.uid)
            .join(hosts_file::FILE_NAME);
        fs::write(&path, text).map_err(|e| write_error(&path, &e))?;
        Ok(path)
    }

    /// Returns the environment variables for the Services in the pod's namespace, and always for
    /// `default/kubernetes`. Fails until the Services have been listed, except for static pods,
    /// which start without an API server.
    fn service_env(&self, pod: &Pod) -> Result<BTreeMap<String, String>, ContainerStartError> {
        if !pod.is_static && !self.services.has_synced() {
            return Err(config_error(
                "services have not yet been read at least once, cannot construct envvars",
            ));
        }
        let ns = &pod.metadata.namespace;
        let linked = if pod.spec.enable_service_links == Some(false) {
            Vec::new()
        } else {
            self.services.in_namespace(ns)
        };
        let api = self
            .services
            .get("default", "kubernetes")
            .filter(|_| ns != "default" || linked.is_empty());
        let all: Vec<&ServiceView> = linked.iter().map(|s| &**s).chain(api.as_deref()).collect();
        Ok(env::service_variables(all.into_iter()))
    }
}
