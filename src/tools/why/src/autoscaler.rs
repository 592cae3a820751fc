//! Why a HorizontalPodAutoscaler does not scale.

use kontiki_api::core_v1::ConditionStatus;
use kontiki_api::{catalogue, conditions};
use kontiki_model::autoscaling_v2::HorizontalPodAutoscaler;

use crate::inquiry::{self, Finding, Inquiry, Outcome};
use crate::objects::Object;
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
    match find("ScalingLimited", ConditionStatus::True) {
        Some(c) if c.reason == "TooManyReplicas" => Err(Finding::cause(
            format!(
                "its metrics call for more than its maximum of {} replicas",
                hpa.spec().max_replicas().get()
            ),
            format!(
                "Raise spec.maxReplicas with `kubectl edit hpa {}`.",
                inquiry::arguments(metadata)
            ),
        )),
        _ if autoscaler.conditions.is_empty() => {
            Err(Finding::waiting("its controller has not looked at it yet"))
        }
        _ => Ok(()),
    }
}
