//! The disruption controller: writes the status of PodDisruptionBudgets, which states how many pods
//! may be evicted.

mod plan;
// Removes the `DisruptionTarget` condition of pods that were not deleted after all.
mod stale_pods;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::catalogue::{self, known};
use kontiki_api::{ObjectMeta, OwnerReference, view};
use kontiki_reconcile::{
    Action, CallError, EventRecorder, Informer, InformerEvent, ObjectRef, Reconciler, if_exists,
};

use crate::autoscaling::horizontalpodautoscaler::scale_target::{self, Scale};
use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of, queue_of_keys};
use crate::controller_utils::{
    ReconcileThrottle, add_selector_indexer, possibly_selecting, to_i32,
};
use crate::custom_resources::{self, CustomResourceDefinition};
use crate::monitored_resources::builtin_resource;
use crate::views::{Pod, PodDisruptionBudget};

const WORKERS: usize = 2;
/// When to try again if the expected number of pods could not be determined.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

struct DisruptionController {
    budgets: CachedClient<PodDisruptionBudget>,
    pods: Informer<Pod>,
    definitions: Informer<CustomResourceDefinition>,
    recorder: EventRecorder,
    throttle: ReconcileThrottle<ControllerKey>,
    context: ControllerContext,
}

/// An object with the subresource `scale`.
#[view(of = autoscaling_v1::Scale)]
struct ScalableObject {
    metadata: ObjectMeta,
    spec: ScaleSpec,
}

#[view(of = autoscaling_v1::ScaleSpec)]
struct ScaleSpec {
    replicas: Option<i32>,
}

/// The uid and replicas of an object that scales pods.
type ControllerAndScale = (String, i32);

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("policy", "v1", "poddisruptionbudgets");
    let budgets = context.cached_client::<PodDisruptionBudget>(resource, "disruption-controller");
    let pods = context.informer::<Pod>(known::pods());
    let queue = queue_of_keys(&budgets);
    add_selector_indexer(&budgets, |b| Some(&b.spec.selector.as_ref()?.match_labels));
    let (q, b) = (queue.clone(), budgets.clone());
    pods.add_event_handler(move |e| {
        let enqueue_budgets = |pod: &Pod| {
            for budget in possibly_selecting(&b, &pod.metadata) {
                if budget.selector().matches(&pod.metadata.labels) {
                    q.add(key_of(&budget.metadata));
                }
            }
        };
        if let InformerEvent::Updated { old, new } = e {
            let is_unaffected = old.ready == new.ready
                && old.metadata.is_deleting() == new.metadata.is_deleting()
                && old.metadata.labels == new.metadata.labels
                && old.metadata.owner_references == new.metadata.owner_references;
            if is_unaffected {
                return;
            }
            enqueue_budgets(old);
        }
        enqueue_budgets(e.object());
    });
    stale_pods::start(context, &pods);
    let controller = DisruptionController {
        budgets,
        pods,
        definitions: custom_resources::crd_informer(context),
        recorder: context.recorder("controllermanager"),
        throttle: ReconcileThrottle::default(),
        context: context.clone(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for DisruptionController {
    fn name(&self) -> &'static str {
        "disruption"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(
            self.budgets.wait_for_sync(),
            self.pods.wait_for_sync(),
            self.definitions.wait_for_sync()
        );
        if let Some(delay) = self.throttle.remaining_delay(key) {
            return Ok(Action::RequeueAfter(delay));
        }
        let Some(budget) = self.budgets.get(&key.0, &key.1) else {
            return Ok(Action::AwaitChange);
        };
        let selector = budget.selector();
        let mut pods = self.pods.in_namespace(&key.0);
        self.throttle
            .select(key, &mut pods, |p| selector.matches(&p.metadata.labels));
        let expected = if plan::needs_controller_scale(&budget) {
            self.expected_pods(&budget, &pods).await?
        } else {
            Ok(to_i32(pods.len()))
        };
        let object_ref = || self.budgets.object_ref(&budget);
        let has_failed = expected.is_err();
        if let Err(reason) = &expected {
            let text = format!("Failed to calculate the number of expected pods: {reason}");
            self.recorder
                .warning(object_ref(), "CalculateExpectedPodCountFailed", text);
        }
        let plan = plan::plan(&budget, &pods, expected, self.context.clock.now());
        for pod in &plan.not_deleted {
            let text = format!(
                "Pod was expected by PDB {} to be deleted but it wasn't",
                budget.metadata.key()
            );
            let object_ref = ObjectRef::new(known::pods(), &pod.metadata);
            self.recorder.warning(object_ref, "NotDeleted", text);
        }
        if let Some(patch) = plan.patch {
            if pods.is_empty() {
                self.recorder
                    .normal(object_ref(), "NoPods", "No matching pods found");
            }
            self.budgets
                .patch_subresource(&budget, "status", patch)
                .await?;
        }
        Ok(match plan.requeue_after {
            Some(delay) => Action::RequeueAfter(delay),
            None if has_failed => Action::RequeueAfter(RETRY_INTERVAL),
            None => Action::AwaitChange,
        })
    }
}

impl DisruptionController {
    /// The sum of the replicas of the controllers of these pods. The inner error is the reason why
    /// the sum cannot be determined.
    async fn expected_pods(
        &self,
        budget: &PodDisruptionBudget,
        pods: &[Arc<Pod>],
    ) -> Result<Result<i32, String>, CallError> {
        let mut by_owner: HashMap<String, ControllerAndScale> = HashMap::new();
        let mut has_unmanaged = false;
        for pod in pods {
            let Some(owner) = pod.metadata.controller() else {
                has_unmanaged = true;
                continue;
            };
            if by_owner.contains_key(&owner.uid) {
                continue;
            }
            match self
                .controller_and_scale(&pod.metadata.namespace, owner)
                .await?
            {
                Some(scale) => drop(by_owner.insert(owner.uid.clone(), scale)),
                None => {
                    let reason = format!("found no controllers for pod {:?}", pod.metadata.name);
                    return Ok(Err(reason));
                }
            }
        }
        if has_unmanaged {
            let text = "Pods selected by this PodDisruptionBudget were found to be unmanaged. As a result, the status of the \
                        PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods \
                        please set \".spec.minAvailable\" field of the PDB to an integer value.";
            let object_ref = self.budgets.object_ref(budget);
            self.recorder.warning(object_ref, "UnmanagedPods", text);
        }
        // ReplicaSets of one Deployment share its scale, which counts once.
        let scales: HashMap<String, i32> = by_owner.into_values().collect();
        Ok(Ok(scales.into_values().fold(0, i32::saturating_add)))
    }

    /// The object that scales the pods of this owner: for a ReplicaSet of a Deployment, that is the
    /// Deployment.
    async fn controller_and_scale(
        &self,
        namespace: &str,
        owner: &OwnerReference,
    ) -> Result<Option<ControllerAndScale>, CallError> {
        if catalogue::by_api_version(&owner.api_version, &owner.kind).is_none() {
            return self.custom_scale(namespace, owner).await;
        }
        let Some(controller) = self.scalable_object(namespace, owner).await? else {
            return Ok(None);
        };
        let parent = controller.metadata.controller();
        let deployment = parent.filter(|o| owner.kind == "ReplicaSet" && o.kind == "Deployment");
        let deployment = match deployment {
            Some(o) => self.scalable_object(namespace, o).await?,
            None => None,
        };
        let scaled = deployment.unwrap_or(controller);
        let replicas = scaled.spec.replicas.unwrap_or(1);
        Ok(Some((scaled.metadata.uid, replicas)))
    }

    /// The scale of an owner that is a custom resource. `None` if the owner does not exist or has
    /// no subresource `scale`.
    async fn custom_scale(
        &self,
        namespace: &str,
        owner: &OwnerReference,
    ) -> Result<Option<ControllerAndScale>, CallError> {
        let Ok(r) =
            scale_target::resolve_resource(&self.definitions, &owner.api_version, &owner.kind)
        else {
            return Ok(None);
        };
        let scale = if_exists(Scale::read(&self.budgets.client, r, namespace, &owner.name).await)?;
        let scale = scale.map(|scale| scale.uid_and_replicas());
        Ok(scale.filter(|(uid, _)| *uid == owner.uid))
    }

    async fn scalable_object(
        &self,
        namespace: &str,
        owner: &OwnerReference,
    ) -> Result<Option<ScalableObject>, CallError> {
        let r = catalogue::by_api_version(&owner.api_version, &owner.kind);
        let Some(r) = r.filter(|r| r.subresource("scale").is_some()) else {
            return Ok(None);
        };
        let client = &self.budgets.client;
        let object: Option<ScalableObject> = client.get_opt(r, namespace, &owner.name).await?;
        Ok(object.filter(|s| s.metadata.uid == owner.uid))
    }
}
