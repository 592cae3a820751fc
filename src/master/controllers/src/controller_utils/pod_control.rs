//! [`PodControl`]: creates and deletes the pods of workloads, and reports both as events.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;

use futures::future::join_all;
use kontiki_api::{model, object};
use kontiki_json::Value;
use kontiki_model::core_v1::PodTemplateSpec;
use kontiki_model::meta_v1;
use kontiki_reconcile::{CallError, DeleteOptions, EventRecorder, InformerEvent};
use parking_lot::{Mutex, MutexGuard};

use super::Owner;
use crate::cached_client::CachedClient;
use crate::views::Pod;
use crate::writes::is_namespace_terminating;

/// Creates and deletes pods (upstream's `RealPodControl`).
pub(crate) struct PodControl {
    pods: CachedClient<Pod>,
    recorder: EventRecorder,
    /// Upstream's `UIDTrackingControllerExpectations`. Creations need no expectations, because the
    /// informer shows a created pod at once.
    expected_deletions: Arc<Mutex<HashSet<String>>>,
}

impl PodControl {
    /// Writes these pods, and tracks each deletion until their informer shows it.
    pub(crate) fn new(pods: &CachedClient<Pod>, recorder: EventRecorder) -> PodControl {
        let expected_deletions: Arc<Mutex<HashSet<String>>> = Arc::default();
        let expected = expected_deletions.clone();
        pods.add_change_handler(move |event| {
            let m = &event.object().metadata;
            if m.is_deleting() || matches!(event, InformerEvent::Deleted(_)) {
                expected.lock().remove(&m.uid);
            }
        });
        PodControl {
            pods: pods.clone(),
            recorder,
            expected_deletions,
        }
    }

    /// The uids of pods that the controller has deleted and that the informer still shows as
    /// running.
    pub(crate) fn expected_deletions(&self) -> MutexGuard<'_, HashSet<String>> {
        self.expected_deletions.lock()
    }

    /// Creates a pod for its owner. Events and errors follow upstream's `CreatePods`.
    pub(crate) async fn create(&self, owner: Owner<'_>, pod: &Value) -> Result<(), CallError> {
        match self.pods.create(&owner.metadata.namespace, pod).await {
            Ok(created) => {
                let text = format!("Created pod: {}", object::name(&created));
                let object_ref = owner.object_ref();
                self.recorder.normal(object_ref, "SuccessfulCreate", text);
                Ok(())
            }
            Err(e) => {
                if !is_namespace_terminating(&e) {
                    let text = format!("Error creating: {e}");
                    let object_ref = owner.object_ref();
                    self.recorder.warning(object_ref, "FailedCreate", text);
                }
                Err(e)
            }
        }
    }

    /// Deletes a pod of this owner. Events follow upstream's `DeletePod`.
    pub(crate) async fn delete(&self, owner: Owner<'_>, pod: &Pod) -> Result<(), CallError> {
        match self.delete_without_event(pod).await {
            Ok(true) => {
                let text = format!("Deleted pod: {}", pod.metadata.name);
                let object_ref = owner.object_ref();
                self.recorder.normal(object_ref, "SuccessfulDelete", text);
                Ok(())
            }
            Ok(false) => Ok(()),
            Err(e) => {
                let text = format!("Error deleting: {e}");
                let object_ref = owner.object_ref();
                self.recorder.warning(object_ref, "FailedDelete", text);
                Err(e)
            }
        }
    }

    /// Deletes a pod without an event. Returns false if it did not exist any more.
    pub(crate) async fn delete_without_event(&self, pod: &Pod) -> Result<bool, CallError> {
        let m = &pod.metadata;
        let options = DeleteOptions::for_uid(&m.uid);
        self.expected_deletions().insert(m.uid.clone());
        let deleted = self.pods.delete(pod, &options).await;
        // No event will fulfil the expectation of a deletion that failed, or that the informer
        // shows already.
        let shows_deletion = |p: Arc<Pod>| p.metadata.is_deleting() || p.metadata.uid != m.uid;
        let current = || self.pods.get(&m.namespace, &m.name);
        if deleted.is_err() || current().is_none_or(shows_deletion) {
            self.expected_deletions().remove(&m.uid);
        }
        deleted
    }
}

/// Builds a pod from a template, controlled by `owner`, with a generated name (upstream's
/// `GetPodFromTemplate`).
pub(crate) fn pod_from_template(owner: Owner<'_>, template: &Value) -> Value {
    let template = PodTemplateSpec::of(template);
    let mut metadata = model!(meta_v1::ObjectMeta, {
        "generateName": format!("{}-", owner.metadata.name), "namespace": owner.metadata.namespace,
        "ownerReferences": [owner.controller_ref()],
    });
    let (mut new, given) = (
        meta_v1::ObjectMeta::of_mut(&mut metadata),
        template.metadata(),
    );
    new.labels().copy_from(given.labels());
    new.annotations().copy_from(given.annotations());
    new.finalizers().copy_from(given.finalizers());
    model!(core_v1::Pod, {
        "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template.spec().to_json(),
    })
}

/// Makes `count` calls in batches of 1, 2, 4, …, so that an error that affects all calls does not
/// occur `count` times (upstream's `slowStartBatch`).
///
/// # Errors
/// The first error of a batch. The other calls of this batch were made; the calls of later batches
/// were not.
pub(crate) async fn slow_start_batch<F>(
    count: usize,
    call: impl Fn(usize) -> F,
) -> Result<(), CallError>
where
    F: Future<Output = Result<(), CallError>>,
{
    let (mut next, mut batch) = (0, 1);
    while next < count {
        let end = count.min(next + batch);
        let results = join_all((next..end).map(&call)).await;
        results.into_iter().collect::<Result<(), _>>()?;
        next = end;
        batch *= 2;
    }
    Ok(())
}
