//! Cleans up after a terminated pod: removes its volumes, cgroup and logs, and deletes the pod
//! object.

use std::time::Instant;

use kontiki_api::catalogue::known;
use kontiki_base::error_chain;
use kontiki_reconcile::client::DeleteOptions;
use parking_lot::Mutex;

use super::PodExecutor;
use super::TERMINATION_RETRY;
use crate::pod::state::{PodSetupState, PodState, RetryDelay};
use crate::pod::view::{Pod, resources};
use crate::runtime::logs;

impl PodExecutor {
    pub(super) async fn clean_up(&self, state: &Mutex<PodState>, pod: &Pod) {
        let metadata = &pod.metadata;
        let is_deleted = state.lock().is_removed_from_api || metadata.is_deleting();
        let result = self.try_clean_up(pod, is_deleted).await;
        self.update_pod_operation_backoff(state, &result, TERMINATION_RETRY);
        match result {
            Ok(()) => {
                self.context.resource_manager.release(&metadata.uid);
                self.update_burstable_cgroup(pod);
                state.lock().setup = if is_deleted {
                    PodSetupState::Removed
                } else {
                    PodSetupState::RemovedExceptLogs
                };
            }
            Err(error) => {
                tracing::debug!(error, "cannot clean up a pod, will retry");
            }
        }
    }

    async fn try_clean_up(&self, pod: &Pod, is_deleted: bool) -> Result<(), String> {
        let (context, metadata) = (&self.context, &pod.metadata);
        // The pod's directory is removed last: a restarted kubelet finds the leftovers of a pod
        // through its directory.
        let groups = resources::pod_cgroups_for_all_qos_classes(
            context.config.settings.cgroup_prefix(),
            &metadata.uid,
        );
        let started = Instant::now();
        let removed = groups.iter().try_for_each(|g| context.cgroups.remove(g));
        let durations = &context.metrics.cgroup_operations;
        durations.observe("destroy", started.elapsed());
        removed.map_err(|e| error_chain(&e))?;
        let mut dirs = Vec::new();
        if is_deleted {
            let root = &context.config.settings.pod_logs_dir;
            // A pod that is known only from its leftover files has no name.
            if metadata.name.is_empty() {
                dirs.extend(logs::find_pod_log_dir(root, &metadata.uid));
            } else {
                dirs.push(logs::pod_log_dir(root, metadata));
            }
            dirs.push(context.volumes.pod_dir(&metadata.uid));
        } else {
            dirs.extend(context.volumes.volume_dirs(&metadata.uid));
        }
        let torn_down = context.volumes.tear_down(&metadata.uid, dirs).await;
        torn_down.map_err(|e| error_chain(&e))?;
        self.user_namespaces
            .release(&metadata.uid)
            .map_err(|e| error_chain(&e))
    }

    pub(super) async fn delete_pod(&self, state: &Mutex<PodState>, pod: &Pod) {
        let metadata = &pod.metadata;
        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            ..DeleteOptions::for_uid(&metadata.uid)
        };
        let client = &self.context.client;
        let result = client
            .delete(known::pods(), &metadata.namespace, &metadata.name, &options)
            .await;
        let retry = match &result {
            Err(e) if !e.is_not_found() && !e.is_conflict() => {
                let error = error_chain(e);
                tracing::warn!(error, "cannot delete a terminated pod, will retry");
                TERMINATION_RETRY
            }
            // The pod is deleted, or replaced by a pod of the same name. There is nothing to do
            // until the watch reports that.
            _ => RetryDelay {
                initial: TERMINATION_RETRY.max,
                max: TERMINATION_RETRY.max,
            },
        };
        // A success is recorded as a failure too, so that the deletion is not repeated before the
        // retry delay has passed.
        self.update_pod_operation_backoff(state, &Err::<(), ()>(()), retry);
    }
}
