//! Runs the startup, readiness and liveness probes of running containers, with one worker task for
//! each container.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use kontiki_base::{CancellationToken, Tasks};
use kontiki_reconcile::WorkQueue;
use kontiki_reconcile::events::EventRecorder;
use parking_lot::Mutex;

use crate::pod::state::{PodOperation, PodState};
use crate::pod::view::{Container, Pod};
use crate::runtime::cri::Runtime;
use crate::runtime::runtime_status::{ContainerState, PodRuntimeStatus};

mod metrics;
mod worker;

pub(crate) use metrics::ProbeMetrics;
use worker::ProbeWorker;

/// The results of a container's probes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResults {
    /// The startup probe has succeeded, or there is none.
    pub started: bool,
    /// The readiness probe succeeds, or there is none.
    pub ready: bool,
    /// The liveness or startup probe that has reached its failure threshold.
    pub failed_probe: Option<FailedProbe>,
}

/// A probe whose failure restarts the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedProbe {
    /// `liveness` or `startup`, as events name it.
    pub kind: &'static str,
    /// The probe's `terminationGracePeriodSeconds`, which overrides the pod's.
    pub grace_seconds: Option<i64>,
}

/// The probes of all containers of the node.
pub struct Prober {
    runtime: Runtime,
    queue: WorkQueue<String>,
    recorder: EventRecorder,
    tasks: Tasks,
    containers: Mutex<HashMap<String, ProbedContainer>>,
    pub(crate) metrics: ProbeMetrics,
}

/// A running container; the key is its id.
struct ProbedContainer {
    pod_uid: String,
    results: ProbeResults,
    /// Stops the container's probe worker.
    token: CancellationToken,
}

impl Prober {
    /// A prober that adds a pod's uid to the queue when a result changes.
    pub fn new(
        runtime: Runtime,
        queue: WorkQueue<String>,
        recorder: EventRecorder,
        tasks: Tasks,
    ) -> Prober {
        Prober {
            runtime,
            queue,
            recorder,
            tasks,
            containers: Mutex::default(),
            metrics: ProbeMetrics::default(),
        }
    }

    /// Starts workers for a pod's newly running containers, and stops the workers of containers
    /// that no longer run. Once the pod is terminating, only readiness is probed.
    pub fn sync(self: &Arc<Self>, pod: &Arc<Pod>, state: &PodState) {
        let (observed, terminating) = (&state.runtime.observed, &state.terminating);
        let running = || {
            let all = observed.containers.iter();
            all.filter(|c| c.state == ContainerState::Running)
        };
        let running_ids: HashSet<&str> = running().map(|c| c.id.as_str()).collect();
        let uid = &pod.metadata.uid;
        let mut containers = self.containers.lock();
        remove(&mut containers, |id, c| {
            c.pod_uid == *uid && !running_ids.contains(id)
        });
        for status in running() {
            let spec = pod.container(&status.name);
            let Some(spec) = spec.filter(|_| !containers.contains_key(&status.id)) else {
                continue;
            };
            // Without results, the container is neither started nor ready until its postStart hook
            // has ended.
            if spec.has_post_start_hook()
                && state
                    .running_operations
                    .contains(&PodOperation::StartContainer(spec.name.clone()))
            {
                continue;
            }
            let token = self.tasks.token().child_token();
            let container = ProbedContainer {
                pod_uid: uid.clone(),
                results: initial_results(pod, spec, &status.id),
                token: token.clone(),
            };
            containers.insert(status.id.clone(), container);
            let probes = [
                &spec.liveness_probe,
                &spec.readiness_probe,
                &spec.startup_probe,
            ];
            if probes.iter().all(|p| p.is_none()) {
                continue;
            }
            let worker = ProbeWorker {
                prober: self.clone(),
                pod: pod.clone(),
                container: spec.clone(),
                id: status.id.clone(),
                ip: observed.ips().first().cloned().unwrap_or_default(),
                started_at: status.started_at.unwrap_or(status.created_at),
                terminating: terminating.clone(),
            };
            let name = format!("probe-{}-{}", pod.key(), spec.name);
            self.tasks.spawn_transient(name, async move {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = worker.run() => {}
                }
            });
        }
    }

    /// The results for a pod's containers, by container id.
    pub fn results(&self, observed: &PodRuntimeStatus) -> HashMap<String, ProbeResults> {
        let containers = self.containers.lock();
        let ids = observed.containers.iter().map(|c| &c.id);
        ids.filter_map(|id| Some((id.clone(), containers.get(id)?.results.clone())))
            .collect()
    }

    /// Stops all workers of a finished pod, and removes its metrics.
    pub fn forget(&self, pod: &Pod) {
        let uid = &pod.metadata.uid;
        remove(&mut self.containers.lock(), |_, c| c.pod_uid == *uid);
        self.metrics.forget(pod);
    }

    fn container_results(&self, id: &str) -> ProbeResults {
        let containers = self.containers.lock();
        let container = containers.get(id);
        container.map_or_default(|c| c.results.clone())
    }

    fn update(&self, id: &str, update: impl FnOnce(&mut ProbeResults)) {
        let mut containers = self.containers.lock();
        let Some(c) = containers.get_mut(id) else {
            return;
        };
        let previous = c.results.clone();
        update(&mut c.results);
        if c.results != previous {
            self.queue.add(c.pod_uid.clone());
        }
    }
}

/// Removes the matching containers and stops their workers.
fn remove(
    containers: &mut HashMap<String, ProbedContainer>,
    matches: impl Fn(&str, &ProbedContainer) -> bool,
) {
    containers.retain(|id, c| {
        let is_removed = matches(id, c);
        if is_removed {
            c.token.cancel();
        }
        !is_removed
    });
}

/// Returns the results before the first probe. After a restart of the kubelet they are taken from
/// the last written status.
fn initial_results(pod: &Pod, container: &Container, id: &str) -> ProbeResults {
    let mut statuses = pod
        .status
        .container_statuses
        .iter()
        .chain(&pod.status.init_container_statuses);
    let written = statuses.find(|s| {
        let written_id = s.container_id.as_deref();
        written_id.is_some_and(|w| w.ends_with(id))
    });
    let started =
        container.startup_probe.is_none() || written.and_then(|s| s.started) == Some(true);
    let ready = container.readiness_probe.is_none() || written.is_some_and(|s| s.ready);
    ProbeResults {
        started,
        ready,
        failed_probe: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::view::Probe;

    #[test]
    fn results_survive_a_restart_of_the_kubelet() {
        let mut pod = Pod::default();
        pod.status.container_statuses = kontiki_json::from_value(kontiki_json::json!([
            {"name": "c", "containerID": "containerd://abc", "ready": true, "started": true},
        ]))
        .expect("read");
        let container = Container {
            readiness_probe: Some(Probe::default()),
            startup_probe: Some(Probe::default()),
            ..Container::default()
        };
        assert_eq!(
            initial_results(&pod, &container, "abc"),
            ProbeResults {
                started: true,
                ready: true,
                failed_probe: None
            }
        );
        assert_eq!(
            initial_results(&pod, &container, "def"),
            ProbeResults {
                started: false,
                ready: false,
                failed_probe: None
            }
        );
    }
}
