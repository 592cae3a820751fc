//! Removes the tracking finalizer from pods whose Job was deleted or has finished, because no Job
//! will count them (upstream's `syncOrphanPod`).

use async_trait::async_trait;
use kontiki_reconcile::{Action, CallError, Informer, InformerEvent, Reconciler, WorkQueue};

use super::pods::has_tracking_finalizer;
use super::remove_tracking_finalizer;
use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::controller_utils::controlled_by;
use crate::views::{Job, Pod};

const WORKERS: usize = 2;

struct OrphanController {
    jobs: Informer<Job>,
    pods: CachedClient<Pod>,
}

/// Starts the controller.
pub(super) fn start(context: &ControllerContext, jobs: &Informer<Job>, pods: &CachedClient<Pod>) {
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let (q, j) = (queue.clone(), jobs.clone());
    pods.add_event_handler(move |e| {
        let pod = e.object();
        if !matches!(e, InformerEvent::Deleted(_))
            && has_tracking_finalizer(pod)
            && is_orphan(&j, pod)
        {
            q.add(key_of(&pod.metadata));
        }
    });
    let (q, p) = (queue.clone(), pods.clone());
    jobs.add_event_handler(move |e| {
        let job = e.object();
        if matches!(e, InformerEvent::Deleted(_)) || job.finished_condition().is_some() {
            let pods = controlled_by(&p, &job.metadata.uid);
            for pod in pods.iter().filter(|p| has_tracking_finalizer(p)) {
                q.add(key_of(&pod.metadata));
            }
        }
    });
    let controller = OrphanController {
        jobs: jobs.clone(),
        pods: pods.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

/// Whether no Job will count a pod. Pods of other controllers, and of Jobs that another controller
/// manages, are not touched.
fn is_orphan(jobs: &Informer<Job>, pod: &Pod) -> bool {
    let m = &pod.metadata;
    let Some(owner) = m.controller() else {
        return true;
    };
    if owner.kind != "Job" || owner.api_version != "batch/v1" {
        return false;
    }
    let job = jobs.get(&m.namespace, &owner.name);
    job.filter(|j| j.metadata.uid == owner.uid)
        .is_none_or(|j| !j.is_managed_externally() && j.finished_condition().is_some())
}

#[async_trait]
impl Reconciler<ControllerKey> for OrphanController {
    fn name(&self) -> &'static str {
        "job-orphan-pods"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.jobs.wait_for_sync(), self.pods.wait_for_sync());
        if let Some(pod) = self.pods.get(&key.0, &key.1)
            && is_orphan(&self.jobs, &pod)
        {
            remove_tracking_finalizer(&self.pods, &pod).await?;
        }
        Ok(Action::AwaitChange)
    }
}
