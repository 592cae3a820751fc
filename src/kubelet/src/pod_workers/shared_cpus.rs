//! Updates the cpusets of running containers through CRI when the pool of shared (non-exclusive) CPUs changes.

use std::collections::HashMap;
use std::time::Duration;

use kontiki_base::chain;

use super::PodWorkers;
use crate::cri::v1 as cri;

/// The interval of the periodic check, which catches containers that started during a change or could not be updated.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl PodWorkers {
    /// Starts updating cpusets, if the node has the static CPU policy.
    pub(super) fn start_cpuset_reconciler(&self) {
        if self.0.assignments.cpus.is_none() {
            return;
        }
        let (workers, token) = (self.clone(), self.0.tasks.token().clone());
        self.0.tasks.spawn("shared-cpus", async move {
            tokio::select! {
                () = token.cancelled() => {}
                () = workers.watch_shared_cpus() => {}
            }
        });
    }

    async fn watch_shared_cpus(&self) {
        let mut changes = self.0.assignments.subscribe();
        // The cpuset that was last set for each container, by container ID.
        let mut moved: HashMap<String, String> = HashMap::new();
        loop {
            self.release_terminated_pods();
            moved = self.move_containers(&moved).await;
            // Waits for a change or for the interval, whichever comes first.
            let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
        }
    }

    /// Updates the containers whose cpuset should differ from the entry in `applied_cpusets`. Returns the cpusets of all containers.
    async fn move_containers(&self, moved: &HashMap<String, String>) -> HashMap<String, String> {
        let mut cpusets = HashMap::new();
        for active in self.active_pods() {
            for container in active.observed.running() {
                let uid = &active.pod.metadata.uid;
                let (cpuset, is_shared) = self.0.assignments.cpus_of(uid, &container.name);
                let id = &container.id;
                if !is_shared || moved.get(id) == Some(&cpuset) {
                    cpusets.insert(id.clone(), cpuset);
                    continue;
                }
                let linux = cri::LinuxContainerResources {
                    cpuset_cpus: cpuset.clone(),
                    ..cri::LinuxContainerResources::default()
                };
                let request = cri::UpdateContainerResourcesRequest {
                    container_id: id.clone(),
                    linux: Some(linux),
                };
                match self.0.runtime.update_container_resources(request).await {
                    Ok(_) => {
                        cpusets.insert(id.clone(), cpuset);
                    }
                    Err(e) => {
                        let (pod, error) = (active.pod.key(), chain(&e));
                        tracing::warn!(pod, error, "cannot change the CPUs of a container");
                    }
                }
            }
        }
        cpusets
    }
}
