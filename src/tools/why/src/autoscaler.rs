//! Why a HorizontalPodAutoscaler does not scale.

use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::{catalogue, conditions};
use kontiki_model::autoscaling_v2::HorizontalPodAutoscaler;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::Object;
use crate::suspects::{Edit, Suspect};
use crate::workload;

pub(crate) async fn explain(inquiry: &mut Inquiry, autoscaler: &Object) -> Outcome {
    let (metadata, hpa) = (
        &autoscaler.metadata,
        autoscaler.read::<HorizontalPodAutoscaler>(),
    );
    let (kind, name) = (
        hpa.spec().scale_target_ref().kind().get(),
        hpa.spec().scale_target_ref().name().get(),
    );
    let state = match hpa.status().desired_replicas().get() {
        0 => format!("scales the {kind} {name}"),
        replicas => format!("wants {replicas} replicas of the {kind} {name}"),
    };
    inquiry.enter("HorizontalPodAutoscaler", metadata, state)?;
    let find = |kind: &str, status| {
        conditions::find(&autoscaler.conditions, kind).filter(|c| c.status == status)
    };
    if let Some(c) = find("AbleToScale", ConditionStatus::False) {
        return Err(Finding::cause(
            &c.message,
            "Correct spec.scaleTargetRef, or create its object.",
        ));
    }
    let is_target = |r: &&kontiki_api::Resource| (r.group, r.kind) == ("apps", kind);
    if let Some(resource) = catalogue::all().iter().find(is_target)
        && let Some(target) = inquiry
            .get::<Object>(resource, &metadata.namespace, name)
            .await?
    {
        let length = inquiry.chain.len();
        workload::explain(inquiry, kind, &target).await?;
        inquiry.chain.truncate(length);
    }
    if let Some(c) = find("ScalingActive", ConditionStatus::False) {
        let remedy = match &*c.reason {
            "FailedGetResourceMetric" | "FailedGetContainerResourceMetric" => {
                "A target in percent needs resources.requests in every container of the pods. New pods have metrics after about a minute."
            }
            _ => {
                "Correct the metric, or check the adapter that serves it with `kubectl get apiservices`."
            }
        };
        return Err(Finding::cause(&c.message, remedy));
    }
    check_maximum(autoscaler)?;
    match autoscaler.conditions.is_empty() {
        true => Err(Finding::waiting("its controller has not looked at it yet")),
        false => Ok(()),
    }
}

pub(crate) async fn list(inquiry: &Inquiry, namespace: &str) -> Outcome<Vec<Object>> {
    let resource = catalogue::by_name("autoscaling", "v2", "horizontalpodautoscalers");
    let resource = resource.expect("it is in the catalogue");
    inquiry.list(resource, namespace, "").await
}

pub(crate) fn scales(autoscaler: &Object, kind: &str, name: &str) -> bool {
    let spec = autoscaler.read::<HorizontalPodAutoscaler>().spec();
    let target = spec.scale_target_ref();
    target.kind().get() == kind && target.name().get() == name
}

pub(crate) fn maximum(autoscaler: &Object) -> Suspect {
    let metadata = &autoscaler.metadata;
    Suspect::object("HorizontalPodAutoscaler", metadata, &["spec.maxReplicas"])
}

pub(crate) fn check_maximum(autoscaler: &Object) -> Outcome {
    let metadata = &autoscaler.metadata;
    let limited = conditions::find(&autoscaler.conditions, "ScalingLimited");
    if !limited.is_some_and(|c| c.status == ConditionStatus::True && c.reason == "TooManyReplicas")
    {
        return Ok(());
    }
    let spec = autoscaler.read::<HorizontalPodAutoscaler>().spec();
    let finding = Finding::cause(
        format!(
            "the metrics of the HorizontalPodAutoscaler {} call for more than its maximum of {} replicas",
            metadata.name,
            spec.max_replicas().get()
        ),
        format!(
            "Raise spec.maxReplicas with `kubectl edit hpa {}`.",
            inquiry::arguments(metadata)
        ),
    );
    Err(finding
        .slow()
        .suspecting([maximum(autoscaler).with(Edit::Lowered)]))
}
