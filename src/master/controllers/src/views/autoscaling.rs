//! Typed views of [`HorizontalPodAutoscaler`] objects: the fields that the controllers read. No
//! I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::autoscaling_v2::{HPAScalingPolicyType, ScalingPolicySelect};
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;

/// A HorizontalPodAutoscaler, with its status as JSON.
#[view(of = autoscaling_v2::HorizontalPodAutoscaler)]
pub struct HorizontalPodAutoscaler {
    pub metadata: ObjectMeta,
    pub spec: HorizontalPodAutoscalerSpec,
    pub status: Value,
}

/// The spec of a HorizontalPodAutoscaler. Its metrics stay JSON, as the status repeats parts of
/// them.
#[view(of = autoscaling_v2::HorizontalPodAutoscalerSpec)]
pub struct HorizontalPodAutoscalerSpec {
    pub scale_target_ref: ScaleTargetRef,
    pub min_replicas: Option<i32>,
    pub max_replicas: i32,
    pub metrics: Vec<Value>,
    pub behavior: Option<ScalingBehavior>,
}

/// The object that is scaled.
#[view(of = autoscaling_v2::CrossVersionObjectReference)]
pub struct ScaleTargetRef {
    pub api_version: String,
    pub kind: String,
    pub name: String,
}

/// How fast the target is scaled in both directions.
#[view(of = autoscaling_v2::HorizontalPodAutoscalerBehavior)]
pub struct ScalingBehavior {
    pub scale_up: ScalingRules,
    pub scale_down: ScalingRules,
}

/// How fast the target is scaled in one direction.
#[view(of = autoscaling_v2::HPAScalingRules)]
pub struct ScalingRules {
    pub stabilization_window_seconds: Option<i64>,
    pub select_policy: OpenEnum<ScalingPolicySelect>,
    pub policies: Vec<ScalingPolicy>,
    /// A quantity.
    pub tolerance: Value,
}

/// The largest change within a period.
#[view(of = autoscaling_v2::HPAScalingPolicy)]
pub struct ScalingPolicy {
    #[serde(rename = "type")]
    pub kind: OpenEnum<HPAScalingPolicyType>,
    pub value: i32,
    pub period_seconds: i64,
}
