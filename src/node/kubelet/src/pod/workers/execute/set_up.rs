//! Creates a pod's cgroup, directories and volumes before its sandbox, and refreshes the volumes.

use std::borrow::Cow;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::error_chain;
use kontiki_host::cgroups::CgroupLimits;
use parking_lot::Mutex;

use super::PodExecutor;
use crate::pod::config_cache::{CACHE_AGE_MAX, ConfigReferences, RECENT_AGE_MAX};
use crate::pod::state::{PodSetupState, PodState, RetryDelay, StatusReason};
use crate::pod::view::volume::Volume;
use crate::pod::view::{Pod, Qos, resources};
use crate::runtime::logs;
use crate::runtime::runtime_status::ContainerState;
use crate::volumes::{MountIdentities, VolumeError, VolumeInputs, VolumePaths};

const SET_UP_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_millis(500),
    max: Duration::from_secs(122),
};
/// How long a container waits for current files. It then starts with the old ones, so that it does
/// not depend on the API server.
const REFRESH_BEFORE_START_TIMEOUT: Duration = Duration::from_secs(2);
const CPU_SHARES_BEST_EFFORT: u64 = 2;

impl PodExecutor {
    pub(super) async fn set_up(&self, state: &Mutex<PodState>, pod: &Arc<Pod>) {
        if !self.admission.assign_resources(state, pod).await {
            return;
        }
        let result = self.try_set_up(state, pod).await;
        self.update_pod_operation_backoff(state, &result, SET_UP_RETRY);
        match result {
            Ok(volume_paths) => {
                let identities = MountIdentities::read(pod, &volume_paths).await;
                state.lock().setup = PodSetupState::Ready {
                    volume_paths,
                    identities,
                    refreshed_at: self.context.clock.now(),
                };
            }
            Err(message) => self.context.record_warning(pod, "FailedMount", message),
        }
    }

    async fn try_set_up(
        &self,
        state: &Mutex<PodState>,
        pod: &Arc<Pod>,
    ) -> Result<VolumePaths, String> {
        let context = &self.context;
        let metadata = &pod.metadata;
        // The pod's directory is created first: a restarted kubelet finds the leftovers of a
        // deleted pod through it.
        let pod_dir = context.volumes.pod_dir(&metadata.uid);
        let log_dir = logs::pod_log_dir(&context.config.settings.pod_logs_dir, metadata);
        for dir in [&pod_dir, &log_dir] {
            fs::create_dir_all(dir).map_err(|e| format!("cannot create {}: {e}", dir.display()))?;
        }
        self.create_cgroup(state, pod)?;
        // Saves the resources that the node has granted to the pod, for the next start of the
        // kubelet.
        context.allocations.save(&metadata.uid, &pod_dir);
        let trimmed_pod = without_unused_volumes(pod);
        let references = ConfigReferences::from_volumes(&trimmed_pod);
        let objects = self
            .config_cache
            .get(&metadata.namespace, &references, RECENT_AGE_MAX)
            .await
            .map_err(|e| error_chain(&e))?;
        let (downward, terminating) = {
            let locked_state = state.lock();
            let downward = self.downward_context(locked_state.runtime.observed.ips());
            (downward, locked_state.terminating.clone())
        };
        let inputs = VolumeInputs {
            objects: &objects,
            downward_api: &downward,
            terminating: &terminating,
        };
        let set_up = context.volumes.set_up(&trimmed_pod, inputs).await;
        if let Err(e @ VolumeError::AttachLimitExceeded(_)) = &set_up {
            let why = StatusReason::new("VolumeAttachmentLimitExceeded", e.to_string());
            self.admission.reject(&mut state.lock(), pod, why);
        }
        set_up.map_err(|e| error_chain(&e))
    }

    fn create_cgroup(&self, state: &Mutex<PodState>, pod: &Arc<Pod>) -> Result<(), String> {
        let context = &self.context;
        let apply = |operation, path: &str, limits: &CgroupLimits| {
            context
                .apply_cgroup(operation, path, limits)
                .map_err(|e| error_chain(&e))
        };
        let cgroup_root = context.config.settings.cgroup_prefix();
        if Qos::of(pod) == Qos::BestEffort {
            let limits = CgroupLimits {
                cpu_shares: Some(CPU_SHARES_BEST_EFFORT),
                ..CgroupLimits::default()
            };
            apply("update", &Qos::BestEffort.cgroup(cgroup_root), &limits)?;
        }
        let mut limits = resources::pod_limits(pod);
        let is_running = state.lock().runtime.observed.has_running_containers();
        if is_running {
            // Running containers can still have other resources, until they are resized.
            let applied = context
                .allocations
                .applied_resources(&pod.metadata.uid)
                .applied_to(pod);
            limits = resources::higher_of_each_limit(&limits, &resources::pod_limits(&applied));
        }
        let all_limits = CgroupLimits {
            huge_pages_max_bytes: context.machine.huge_pages.pod_limits(pod),
            pids_max: context.machine.pod_pids_max(&context.config),
            ..limits.clone()
        };
        let group = resources::pod_cgroup(cgroup_root, pod);
        apply("create", &group, &all_limits)?;
        self.update_burstable_cgroup(pod);
        state.lock().cgroup_limits = Some(limits);
        Ok(())
    }

    /// Sets the CPU weight of the Burstable QoS cgroup to the sum of its pods' requests, after one
    /// of them has started, changed or ended. That cgroup as a whole competes for CPU with each
    /// Guaranteed pod.
    pub(super) fn update_burstable_cgroup(&self, changed: &Pod) {
        if Qos::of(changed) != Qos::Burstable {
            return;
        }
        let context = &self.context;
        let pods = context.pods.list();
        let burstable = pods
            .iter()
            .filter(|p| !p.is_terminal() && Qos::of(p) == Qos::Burstable);
        let shares = burstable.filter_map(|p| resources::pod_limits(p).cpu_shares);
        let limits = CgroupLimits {
            cpu_shares: Some(shares.sum::<u64>().max(CPU_SHARES_BEST_EFFORT)),
            ..CgroupLimits::default()
        };
        let group = Qos::Burstable.cgroup(context.config.settings.cgroup_prefix());
        if let Err(e) = context.apply_cgroup("update", &group, &limits) {
            tracing::warn!(
                error = error_chain(&e),
                "cannot set the CPU weight of Burstable pods"
            );
        }
    }

    /// Updates the volumes that project API objects. The update is cancelled if the pod terminates.
    pub(super) async fn refresh_volumes(&self, state: &Mutex<PodState>, pod: &Pod) {
        let age_max = {
            let mut locked_state = state.lock();
            let now = self.context.clock.now();
            if let PodSetupState::Ready { refreshed_at, .. } = &mut locked_state.setup {
                *refreshed_at = now;
            }
            // The pod can have changed again since this update was planned.
            let is_outdated =
                locked_state.pod.metadata.resource_version != pod.metadata.resource_version;
            match std::mem::replace(&mut locked_state.changed_at, is_outdated.then_some(now)) {
                Some(_) => RECENT_AGE_MAX,
                None => CACHE_AGE_MAX,
            }
        };
        let terminating = state.lock().terminating.clone();
        let refresh = Box::pin(self.refresh_and_report(state, pod, age_max));
        terminating.run_until_cancelled(refresh).await;
    }

    /// Updates the volumes that project API objects before a container that follows an exited one.
    /// A later update would miss programs that read their files once, and mounts of sub-paths.
    pub(super) async fn refresh_volumes_before_start(&self, state: &Mutex<PodState>, pod: &Pod) {
        let follows_exit = {
            let locked_state = state.lock();
            let mut containers = locked_state.runtime.observed.containers.iter();
            containers.any(|c| c.state == ContainerState::Exited)
        };
        if !follows_exit {
            return;
        }
        let mut pod = pod.clone();
        pod.spec.volumes.retain(|v| v.source.projects_api_objects());
        let refresh = self.refresh_and_report(state, &pod, Duration::ZERO);
        let refresh = tokio::time::timeout(REFRESH_BEFORE_START_TIMEOUT, refresh);
        if refresh.await.is_err() {
            tracing::warn!("cannot update a pod's volumes in time for the start of a container");
        }
    }

    async fn refresh_and_report(&self, state: &Mutex<PodState>, pod: &Pod, age_max: Duration) {
        if let Err(error) = self.try_refresh_volumes(state, pod, age_max).await {
            tracing::warn!(error, "cannot update a pod's volumes");
            self.context.record_warning(pod, "FailedMount", error);
        }
    }

    async fn try_refresh_volumes(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        age_max: Duration,
    ) -> Result<(), String> {
        let context = &self.context;
        let pod = &*without_unused_volumes(pod);
        let references = ConfigReferences::from_volumes(pod);
        let objects = self
            .config_cache
            .get(&pod.metadata.namespace, &references, age_max)
            .await
            .map_err(|e| error_chain(&e))?;
        let downward = self.downward_context(state.lock().runtime.observed.ips());
        let terminating = state.lock().terminating.clone();
        let inputs = VolumeInputs {
            objects: &objects,
            downward_api: &downward,
            terminating: &terminating,
        };
        let refreshed = context.volumes.refresh(pod, inputs).await;
        refreshed.map_err(|e| error_chain(&e))
    }
}

/// Drops the volumes that no container uses. As upstream, they are not set up, so that their
/// sources need not exist.
fn without_unused_volumes(pod: &Pod) -> Cow<'_, Pod> {
    let is_used = |volume: &Volume| {
        let mut containers = pod.containers_with_ephemeral();
        containers.any(|c| c.uses_volume(&volume.name))
    };
    let mut out = Cow::Borrowed(pod);
    if !pod.spec.volumes.iter().all(is_used) {
        out.to_mut().spec.volumes.retain(is_used);
    }
    out
}
