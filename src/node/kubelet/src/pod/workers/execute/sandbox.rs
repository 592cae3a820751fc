//! Creates, stops and removes the sandboxes of a pod through CRI.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::start::interrupted::CreateError;
use super::{PodExecutor, RUNTIME_RETRY_DELAY};
use super::{TERMINATION_RETRY, log_retry};
use crate::node::host_file;
use crate::pod::admission::host_ports;
use crate::pod::start_record;
use crate::pod::state::{PodState, RetryDelay};
use crate::pod::view::Pod;
use crate::runtime::cri::{RuntimeError, v1 as cri};
use crate::runtime::{dns, runtime_class, sandbox_config};

const SANDBOX_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_millis(500),
    max: Duration::from_secs(60),
};
/// Linux's limit on the length of a host name.
const HOSTNAME_BYTES_MAX: usize = 64;

enum SandboxError {
    /// See [`CreateError::Interrupted`].
    Interrupted,
    Failed(String),
}

impl PodExecutor {
    pub(super) async fn create_sandbox(&self, state: &Mutex<PodState>, pod: &Pod, attempt: u32) {
        let context = &self.context;
        if !self.prepare_resource_claims(state, pod).await {
            return;
        }
        let started = Instant::now();
        let result = self.try_create_sandbox(state, pod, attempt).await;
        self.update_pod_operation_backoff(state, &result, SANDBOX_RETRY);
        match result {
            Ok(()) => {
                context.metrics.started_pods.inc();
                if pod.has_user_namespace() {
                    context.metrics.started_user_namespaced_pods.inc();
                }
                let elapsed = started.elapsed().as_secs_f64();
                context.metrics.sandbox_seconds.observe(elapsed);
            }
            Err(SandboxError::Interrupted) => {}
            Err(SandboxError::Failed(error)) => {
                context.metrics.started_pods_errors.inc();
                if pod.has_user_namespace() {
                    context.metrics.started_user_namespaced_pods_errors.inc();
                }
                let message = format!("Failed to create pod sandbox: {error}");
                context.record_warning(pod, "FailedCreatePodSandBox", message);
            }
        }
    }

    async fn try_create_sandbox(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        attempt: u32,
    ) -> Result<(), SandboxError> {
        let context = &self.context;
        if attempt == 0
            && let Some(conflict) = host_ports::conflict(pod, &context.config)
        {
            return Err(SandboxError::Failed(conflict));
        }
        let resolv_conf = host_file::read(&context.config.settings.resolv_conf);
        let resolver = sandbox_config::node_dns(&context.config, &resolv_conf);
        for message in dns::resolv_conf_limit_warnings(pod, &resolver) {
            context.record_warning(pod, "DNSConfigForming", message);
        }
        let mut config = sandbox_config::config(pod, attempt, &context.config, &resolv_conf);
        let (name, length) = (&config.hostname, config.hostname.len());
        if length > HOSTNAME_BYTES_MAX {
            return Err(SandboxError::Failed(format!(
                "failed to construct FQDN from pod hostname and cluster domain, FQDN {name} is too long \
                 ({HOSTNAME_BYTES_MAX} characters is the max, {length} characters requested)"
            )));
        }
        let range = self.user_namespace_id_range(state, pod).await;
        if let Some(range) = range.map_err(SandboxError::Failed)? {
            range.apply_to_sandbox(&mut config);
        }
        let request = cri::RunPodSandboxRequest {
            config: Some(config),
            runtime_handler: runtime_class::handler(&self.runtime_classes, pod)
                .map_err(SandboxError::Failed)?,
        };
        let call = context.runtime.run_pod_sandbox(request);
        let created = self.create_with_record(state, pod, start_record::SANDBOX, call);
        created.await.map(drop).map_err(|e| match e {
            CreateError::Interrupted => SandboxError::Interrupted,
            CreateError::Failed(e) => SandboxError::Failed(e.to_go_grpc_message()),
        })
    }

    pub(super) async fn stop_sandbox(&self, state: &Mutex<PodState>, id: String) {
        let result = self.context.runtime.stop_sandbox(&id).await;
        log_retry("stop a sandbox", &result);
        if result.is_ok() {
            state.lock().runtime.released_sandboxes.insert(id);
        }
        self.update_pod_operation_backoff(state, &result, TERMINATION_RETRY);
    }

    /// Releases the network of a sandbox that is not ready: it can still hold its address.
    pub(super) async fn release_sandbox_network(&self, state: &Mutex<PodState>, id: String) {
        let result = self.context.runtime.stop_sandbox(&id).await;
        log_retry("release a sandbox", &result);
        delay_retry(&result).await;
        if result.is_ok() {
            state.lock().runtime.released_sandboxes.insert(id);
        }
    }

    pub(super) async fn remove_sandbox(&self, id: String) {
        let result = self.try_remove_sandbox(id).await;
        log_retry("remove a sandbox", &result);
        delay_retry(&result).await;
    }

    async fn try_remove_sandbox(&self, id: String) -> Result<(), RuntimeError> {
        let runtime = &self.context.runtime;
        // A broken sandbox can still have its address, which only a stop releases.
        match runtime.stop_sandbox(&id).await {
            Err(e) if !e.is_not_found() => return Err(e),
            _ => {}
        }
        let remove = cri::RemovePodSandboxRequest { pod_sandbox_id: id };
        runtime.remove_pod_sandbox(remove).await.map(drop)
    }
}

/// Delays the end of a failed operation, because that end triggers the next attempt.
async fn delay_retry(result: &Result<(), RuntimeError>) {
    if result.is_err() {
        tokio::time::sleep(RUNTIME_RETRY_DELAY).await;
    }
}
