//! The HorizontalPodAutoscaler controller: scales workloads so that their metrics stay near their
//! targets. Reads the metrics APIs; writes the subresource `scale` and the status of autoscalers.

mod behavior;
mod measurements;
mod plan;
// Computes the desired replicas from a per-pod metric.
mod pods;
// Computes the number of replicas that one metric proposes.
mod proposal;
pub(crate) mod scale_target;

use std::collections::HashMap;
use std::time::Duration;

use async_trait::async_trait;
use kontiki_api::Resource;
use kontiki_api::catalogue::known;
use kontiki_api::labels::Selector;
use kontiki_base::error_chain;
use kontiki_json::Value;
use kontiki_model::autoscaling_v2::{MetricSourceType, MetricSpec};
use kontiki_reconcile::{
    Action, CallError, Client, EventRecorder, Informer, InformerEvent, ListParams, Reconciler,
    WorkQueue,
};
use parking_lot::Mutex;

use crate::cached_client::CachedClient;
use crate::context::{ControllerContext, ControllerKey, key_of};
use crate::custom_resources::{self, CustomResourceDefinition};
use crate::monitored_resources::builtin_resource;
use crate::views::HorizontalPodAutoscaler;
use behavior::ScalingHistory;
use measurements::MetricsReader;
use plan::{ScalingBasis, ScalingPlan, SelectorError, TargetMeasurements};
use pods::MeasuredPod;
use scale_target::Scale;

const WORKERS: usize = 5;
const NAME: &str = "horizontal-pod-autoscaler";
/// How often each autoscaler is evaluated (upstream's `--horizontal-pod-autoscaler-sync-period`).
const SYNC_PERIOD: Duration = Duration::from_secs(15);

/// The controller's in-memory state for the scale target of one autoscaler.
struct TargetState {
    /// Selects the target's pods.
    selector: Selector,
    history: ScalingHistory,
}

struct HorizontalController {
    hpas: CachedClient<HorizontalPodAutoscaler>,
    definitions: Informer<CustomResourceDefinition>,
    client: Client,
    recorder: EventRecorder,
    context: ControllerContext,
    targets: Mutex<HashMap<ControllerKey, TargetState>>,
}

/// Starts the controller.
pub fn start(context: &ControllerContext) {
    let resource = builtin_resource("autoscaling", "v2", "horizontalpodautoscalers");
    let hpas = context.cached_client::<HorizontalPodAutoscaler>(resource, NAME);
    let queue: WorkQueue<ControllerKey> = WorkQueue::default();
    let q = queue.clone();
    hpas.add_event_handler(move |e| {
        // Other updates wait for the next period, so that the measurements stay comparable.
        if !matches!(e, InformerEvent::Updated { .. }) || e.changes(|hpa| hpa.metadata.generation) {
            q.add(key_of(&e.object().metadata));
        }
    });
    let controller = HorizontalController {
        hpas,
        definitions: custom_resources::crd_informer(context),
        client: context.client_with_field_manager(NAME),
        recorder: context.recorder(NAME),
        context: context.clone(),
        targets: Mutex::default(),
    };
    context.run(&queue, WORKERS, controller);
}

#[async_trait]
impl Reconciler<ControllerKey> for HorizontalController {
    fn name(&self) -> &'static str {
        "horizontal-pod-autoscaler"
    }

    async fn reconcile(&self, key: &ControllerKey) -> Result<Action, CallError> {
        tokio::join!(self.hpas.wait_for_sync(), self.definitions.wait_for_sync());
        let Some(hpa) = self.hpas.get(&key.0, &key.1) else {
            self.targets.lock().remove(key);
            return Ok(Action::AwaitChange);
        };
        let version = self.context.api.kubernetes_version();
        if self.register_if_new(key) && !version.has(plan::GENERATION) {
            // The built-in metrics API scrapes the kubelets only while clients request metrics.
            // This request starts the scraping, so that a result exists when the autoscaler is
            // first evaluated, one period later.
            let reader = MetricsReader {
                api: self.client.api(),
                namespace: &key.0,
                selector: "",
            };
            _ = reader.fetch_resource_metrics().await;
        } else if let Err(e) = self.autoscale(key, &hpa).await {
            let object_ref = self.hpas.object_ref(&hpa);
            let why = e.to_string();
            self.recorder.warning(object_ref, "FailedUpdateStatus", why);
            let error = error_chain(&e);
            tracing::debug!(error, "failed to update the status of an autoscaler");
        }
        Ok(Action::RequeueAfter(SYNC_PERIOD))
    }
}

impl HorizontalController {
    /// Registers an autoscaler. Returns false if it is registered already.
    fn register_if_new(&self, key: &ControllerKey) -> bool {
        let mut targets = self.targets.lock();
        if targets.contains_key(key) {
            return false;
        }
        let target = TargetState {
            selector: Selector::nothing(),
            history: ScalingHistory::default(),
        };
        targets.insert(key.clone(), target);
        true
    }

    async fn autoscale(
        &self,
        key: &ControllerKey,
        hpa: &HorizontalPodAutoscaler,
    ) -> Result<(), CallError> {
        let version = self.context.api.kubernetes_version();
        let plan = ScalingPlan::new(hpa, version, self.context.clock.now());
        let scale = match self.read_target_scale(hpa).await {
            Ok(scale) => scale,
            Err(why) => {
                return self
                    .write_events_and_status(hpa, &plan.record_get_scale_failure(&why))
                    .await;
            }
        };
        let replicas = scale.replicas();
        let measured = match plan::scaling_basis(hpa, replicas.spec) {
            ScalingBasis::Metrics => self.measure(key, hpa, scale.selector()).await,
            ScalingBasis::Disabled | ScalingBasis::ReplicasOutOfBounds(..) => {
                Ok(TargetMeasurements::default())
            }
        };
        let mut history = self.take_history(key);
        let mut plan = plan.decide(hpa, replicas, measured, &mut history);
        // The condition `ScaledToZero` is stored first: without it, nothing would scale the target
        // up again.
        let mut announced = None;
        if plan.rescale.as_ref().is_some_and(|r| r.replicas == 0)
            && let Some(patch) = plan.status_patch(hpa)
        {
            match self.hpas.patch_subresource(hpa, "status", patch).await {
                Ok(Some(_)) => announced = self.hpas.get(&key.0, &key.1),
                _ => plan.rescale = None,
            }
        }
        let hpa = announced.as_deref().unwrap_or(hpa);
        if let Some(rescale) = plan.rescale.take() {
            let (size, reason) = (rescale.replicas, rescale.reason);
            let object_ref = self.hpas.object_ref(hpa);
            let target = (&*key.0, &*hpa.spec.scale_target_ref.name);
            match scale.write(&self.client, target, size).await {
                Ok(()) => {
                    let text = format!("New size: {size}; reason: {reason}");
                    self.recorder.normal(object_ref, "SuccessfulRescale", text);
                    plan.record_rescale_success();
                    history.record_scale_event(replicas.spec, size, self.context.clock.now());
                }
                Err(e) => {
                    let text = format!("New size: {size}; reason: {reason}; error: {e}");
                    self.recorder.warning(object_ref, "FailedRescale", text);
                    plan.record_rescale_failure(hpa, &e.to_string());
                }
            }
        }
        // The entry is missing if the autoscaler was deleted in the meantime.
        if let Some(target) = self.targets.lock().get_mut(key) {
            target.history = history;
        }
        self.write_events_and_status(hpa, &plan).await
    }

    /// Removes and returns the history of an autoscaler. Only one worker at a time evaluates an
    /// autoscaler.
    fn take_history(&self, key: &ControllerKey) -> ScalingHistory {
        let mut targets = self.targets.lock();
        let target = targets.get_mut(key);
        target.map_or_default(|t| std::mem::take(&mut t.history))
    }

    async fn read_target_scale(&self, hpa: &HorizontalPodAutoscaler) -> Result<Scale, String> {
        let target = &hpa.spec.scale_target_ref;
        let resource =
            scale_target::resolve_resource(&self.definitions, &target.api_version, &target.kind)?;
        let namespace = &hpa.metadata.namespace;
        let scale = Scale::read(&self.client, resource, namespace, &target.name).await;
        scale.map_err(|e| e.to_string())
    }

    /// Reads the pods of a target and the metrics of its autoscaler.
    async fn measure(
        &self,
        key: &ControllerKey,
        hpa: &HorizontalPodAutoscaler,
        selector: &str,
    ) -> Result<TargetMeasurements, SelectorError> {
        let parsed = plan::parse_selector(selector)?;
        if let Some(target) = self.targets.lock().get_mut(key) {
            target.selector = parsed;
        }
        let params = ListParams {
            namespace: key.0.clone(),
            label_selector: selector.to_owned(),
            ..ListParams::default()
        };
        let pods = self.client.list::<MeasuredPod>(known::pods(), params).await;
        let pods = match pods {
            Ok(pods) => pods,
            Err(e) => {
                let why = format!("unable to get pods while calculating replica count: {e}");
                let metrics = hpa.spec.metrics.iter().map(|_| Err(why.clone())).collect();
                let pods = Vec::new();
                return Ok(TargetMeasurements { pods, metrics });
            }
        };
        plan::check_single_autoscaler(selector, &self.autoscalers_selecting_pods(&key.0, &pods))?;
        let reader = MetricsReader {
            api: self.client.api(),
            namespace: &key.0,
            selector,
        };
        let usage = if hpa.spec.metrics.iter().any(is_resource_metric) {
            reader.fetch_resource_metrics().await
        } else {
            Ok(measurements::MetricList::default())
        };
        let mut metrics = Vec::new();
        for metric in &hpa.spec.metrics {
            let described_resource = self.described_object_resource(metric);
            metrics.push(reader.measure(metric, &usage, described_resource).await);
        }
        Ok(TargetMeasurements { pods, metrics })
    }

    /// The autoscalers in a namespace whose targets select one of these pods.
    fn autoscalers_selecting_pods(
        &self,
        namespace: &str,
        pods: &[MeasuredPod],
    ) -> Vec<ControllerKey> {
        let targets = self.targets.lock();
        let targets = targets.iter().filter(|((ns, _), target)| {
            let selects = |p: &MeasuredPod| target.selector.matches(&p.metadata.labels);
            ns == namespace && pods.iter().any(selects)
        });
        let mut keys: Vec<ControllerKey> = targets.map(|(key, _)| key.clone()).collect();
        keys.sort();
        keys
    }

    /// The resource of a metric's `describedObject`.
    fn described_object_resource(&self, metric: &Value) -> Result<String, String> {
        let described = MetricSpec::of(metric).object().described_object();
        let (api_version, kind) = (described.api_version().get(), described.kind().get());
        let resource = scale_target::resolve_resource(&self.definitions, api_version, kind);
        let resource = resource.map_err(|why| {

            format!("unable to fetch metrics from custom metrics API: unable to map kind {kind} to resource: {why}")
        });
        resource.map(Resource::group_resource)
    }

    /// Records the events and the status of a plan.
    async fn write_events_and_status(
        &self,
        hpa: &HorizontalPodAutoscaler,
        plan: &ScalingPlan,
    ) -> Result<(), CallError> {
        for (reason, message) in &plan.warnings {
            let object_ref = self.hpas.object_ref(hpa);
            self.recorder.warning(object_ref, reason, message.as_str());
        }
        if let Some(patch) = plan.status_patch(hpa) {
            self.hpas.patch_subresource(hpa, "status", patch).await?;
        }
        Ok(())
    }
}

fn is_resource_metric(metric: &Value) -> bool {
    matches!(
        MetricSpec::of(metric).type_().variant(),
        Some(MetricSourceType::Resource | MetricSourceType::ContainerResource)
    )
}
