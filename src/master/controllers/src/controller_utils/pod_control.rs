//! [`PodControl`]: creates and deletes the pods of workloads, and reports both as events.

use std::future::Future;

use futures::future::join_all;
use kontiki_api::catalogue::known;
use kontiki_api::object;
use kontiki_json::{Value, json};
use kontiki_reconcile::{CallError, Client, DeleteOptions, EventRecorder, Informer};

use super::{DeletionExpectations, Owner};
use crate::views::Pod;
use crate::writes::is_namespace_terminating;

/// Creates and deletes pods (upstream's `RealPodControl`).
pub(crate) struct PodControl {
    pods: Informer<Pod>,
    client: Client,
    recorder: EventRecorder,
    expectations: DeletionExpectations,
}

impl PodControl {
    /// Writes pods with `client`. `pods` shows creations at once; `expectations` tracks deletions
    /// until the informer shows them.
    pub(crate) fn new(
        pods: &Informer<Pod>,
        client: Client,
        recorder: EventRecorder,
        expectations: DeletionExpectations,
    ) -> PodControl {
        PodControl {
            pods: pods.clone(),
            client,
            recorder,
            expectations,
        }
    }

    /// Creates a pod for its owner. Events and errors follow upstream's `CreatePods`.
    pub(crate) async fn create(&self, owner: Owner<'_>, pod: &Value) -> Result<(), CallError> {
        let namespace = &owner.metadata.namespace;
        match self.create_without_event(namespace, pod).await {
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

    /// Creates a pod without an event.
    pub(crate) async fn create_without_event(
        &self,
        namespace: &str,
        pod: &Value,
    ) -> Result<Value, CallError> {
        let created = self.client.create(known::pods(), namespace, pod).await?;
        self.pods.cache_write_response(&created);
        Ok(created)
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
        self.expectations.expect_deletion(pod);
        let deleted = self
            .client
            .delete(known::pods(), &m.namespace, &m.name, &options);
        match deleted.await {
            Err(e) if !e.is_not_found() => {
                self.expectations.cancel(pod);
                Err(e)
            }
            result => {
                self.expectations.fulfil_if_informer_shows_deletion(pod);
                Ok(result.is_ok())
            }
        }
    }
}

/// Builds a pod from a template, controlled by `owner`, with a generated name (upstream's
/// `GetPodFromTemplate`).
pub(crate) fn pod_from_template(owner: Owner<'_>, mut template: Value) -> Value {
    let mut metadata = json!({
        "generateName": format!("{}-", owner.metadata.name), "namespace": owner.metadata.namespace,
        "ownerReferences": [owner.controller_ref()],
    });
    for field in ["labels", "annotations", "finalizers"] {
        let value = template["metadata"][field].take();
        if !value.is_null() {
            metadata[field] = value;
        }
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"].take()})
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
