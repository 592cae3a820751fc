//! Resizes a running pod in place.
//!
//! First the limits of the pod's cgroup are raised to hold both the old and the new resources, then
//! the containers are updated, then the final limits are set. This way no container ever has higher
//! limits than its pod.

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::Quantity;
use kontiki_base::error_chain;
use kontiki_host::cgroups::CgroupLimits;
use parking_lot::Mutex;

use super::PodExecutor;
use crate::pod::state::{OperationFailure, PodState, RetryDelay};
use crate::pod::view::resources::{
    container_resources, higher_of_each_limit, memory_limit_bytes, pod_cgroup, pod_limits,
};
use crate::pod::view::{Container, Pod};
use crate::resources::allocation::{ContainerResize, PodResources, ResizeDiff, container_resize};
use crate::runtime::cri::v1 as cri;
use crate::runtime::runtime_status::{ContainerState, ContainerStatus};

const RESIZE_RETRY: RetryDelay = RetryDelay {
    initial: Duration::from_secs(1),
    max: Duration::from_secs(30),
};

impl PodExecutor {
    pub(super) async fn resize(&self, state: &Mutex<PodState>, pod: &Arc<Pod>) {
        let result = self.try_resize(state, pod).await;
        let uid = &pod.metadata.uid;
        // The allocation is saved even after a failure, because some containers may have been
        // resized.
        self.context
            .allocations
            .save(uid, &self.context.volumes.pod_dir(uid));
        let now = self.context.clock.now();
        let mut locked_state = state.lock();
        let resize = &mut locked_state.resize;
        let next = |_: &String| OperationFailure::next(resize.failure.as_ref(), now, RESIZE_RETRY);
        resize.failure = result.as_ref().err().map(next);
        resize.error = result.err();
    }

    async fn try_resize(&self, state: &Mutex<PodState>, pod: &Arc<Pod>) -> Result<(), String> {
        let context = &self.context;
        let uid = &pod.metadata.uid;
        let new = pod_limits(pod);
        let (observed, current) = {
            let locked_state = state.lock();
            (
                locked_state.runtime.observed.clone(),
                locked_state.cgroup_limits.clone(),
            )
        };
        let current = current.unwrap_or_else(|| new.clone());
        let applied = context.allocations.applied_resources(uid);
        let running: Vec<(&Container, &ContainerStatus)> = pod
            .all_containers()
            .filter_map(|c| Some((c, observed.latest_container(&c.name)?)))
            .filter(|(_, s)| s.state == ContainerState::Running)
            .collect();
        self.check_memory_usage(pod, &applied, &running, (&current, &new))
            .await?;
        self.set_cgroup_limits(state, pod, higher_of_each_limit(&current, &new))?;
        for (c, status) in running {
            if container_resize(pod, c, &applied) != ContainerResize::InPlace {
                continue;
            }
            let mut resources = container_resources(pod, c, context.machine.memory_bytes);
            self.context.swap_policy().apply(pod, c, &mut resources);
            let request = cri::UpdateContainerResourcesRequest {
                container_id: status.id.clone(),
                linux: Some(resources),
            };
            let updated = context.runtime.update_container_resources(request).await;
            updated.map_err(|e| error_chain(&e))?;
            context.allocations.record_applied_resources(pod, c);
        }
        // Containers that have to be restarted still have their old resources. With `None`, the
        // limits of the pod's cgroup are not compared.
        let applied = context.allocations.applied_resources(uid);
        if !ResizeDiff::new(pod, &observed, &applied, None).needs_container_restart {
            self.set_cgroup_limits(state, pod, new)?;
            context.allocations.set_pod_applied(pod);
            self.update_burstable_cgroup(pod);
        }
        Ok(())
    }

    fn set_cgroup_limits(
        &self,
        state: &Mutex<PodState>,
        pod: &Pod,
        limits: CgroupLimits,
    ) -> Result<(), String> {
        let context = &self.context;
        if state.lock().cgroup_limits.as_ref() == Some(&limits) {
            return Ok(());
        }
        let group = pod_cgroup(context.config.settings.cgroup_prefix(), pod);
        context
            .apply_cgroup("update", &group, &limits)
            .map_err(|e| error_chain(&e))?;
        state.lock().cgroup_limits = Some(limits);
        Ok(())
    }

    /// Rejects memory limits below the current usage, for which the kernel would kill processes.
    async fn check_memory_usage(
        &self,
        pod: &Pod,
        applied: &PodResources,
        running: &[(&Container, &ContainerStatus)],
        (current, new): (&CgroupLimits, &CgroupLimits),
    ) -> Result<(), String> {
        let is_lower = |new: Option<i64>, old: Option<i64>| match (new, old) {
            (Some(new), Some(old)) => new < old,
            (Some(_), None) => true,
            (None, _) => false,
        };
        let applied_limit = |c: &Container| {
            let resources = applied.containers.get(&c.name);
            let pod_level = applied.pod.as_ref().and_then(|r| r.limit("memory"));
            resources
                .and_then(|r| r.limit("memory"))
                .or(pod_level)
                .map(Quantity::to_int_rounded_up)
        };
        let memory = |l: &CgroupLimits| l.memory_max_bytes.and_then(|n| i64::try_from(n).ok());
        let pod_limit = memory(new).filter(|_| is_lower(memory(new), memory(current)));
        let limits = running
            .iter()
            .map(|(c, _)| {
                let limit = memory_limit_bytes(pod, c);
                limit.filter(|l| is_lower(Some(*l), applied_limit(c)))
            })
            .collect::<Vec<_>>();
        if pod_limit.is_none() && limits.iter().all(Option::is_none) {
            return Ok(());
        }
        let mut errors = Vec::new();
        let mut total = 0;
        for ((c, status), limit) in running.iter().zip(limits) {
            let used = self.memory_usage_bytes(&status.id).await?;
            total += used;
            if let Some(limit) = limit.filter(|l| used >= *l) {
                errors.push(format!(
                    "attempting to set container {:?} memory limit ({limit}) below current usage ({used})",
                    c.name
                ));
            }
        }
        if let Some(limit) = pod_limit.filter(|l| total >= *l) {
            errors.push(format!(
                "attempting to set pod memory limit ({limit}) below current usage ({total})"
            ));
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(format!(
            "cannot decrease memory limits: {}",
            errors.join(", ")
        ))
    }

    async fn memory_usage_bytes(&self, container_id: &str) -> Result<i64, String> {
        let filter = cri::ContainerStatsFilter {
            id: container_id.to_owned(),
            ..cri::ContainerStatsFilter::default()
        };
        let request = cri::ListContainerStatsRequest {
            filter: Some(filter),
        };
        let response = self.context.runtime.list_container_stats(request).await;
        let stats =
            response.map_err(|e| format!("cannot read the memory usage: {}", error_chain(&e)))?;
        let memory = stats.stats.into_iter().find_map(|s| s.memory);
        let used = memory.and_then(|m| m.usage_bytes.or(m.working_set_bytes));
        // A container that has exited in the meantime uses no memory.
        Ok(used.map_or(0, |u| i64::try_from(u.value).unwrap_or(i64::MAX)))
    }
}
