//! Typed views of [`HorizontalPodAutoscaler`] objects: the fields that the controllers read. No
//! I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::{ObjectMeta, view};
use kontiki_json::Value;

/// A HorizontalPodAutoscaler, with its status as JSON.
#[view]
pub struct HorizontalPodAutoscaler {
    pub metadata: ObjectMeta,
    pub spec: HorizontalPodAutoscalerSpec,
    pub status: Value,
}

/// The spec of a HorizontalPodAutoscaler. Its metrics stay JSON, as the status repeats parts of
/// them.
#[view]
pub struct HorizontalPodAutoscalerSpec {
    pub scale_target_ref: ScaleTargetRef,
    pub min_replicas: Option<i32>,
    pub max_replicas: i32,
    pub metrics: Vec<Value>,
    pub behavior: Option<ScalingBehavior>,
}

/// The object that is scaled.
#[view]
pub struct ScaleTargetRef {
    pub api_version: String,
    pub kind: String,
    pub name: String,
}

/// How fast the target is scaled in both directions.
#[view]
pub struct ScalingBehavior {
    pub scale_up: ScalingRules,
    pub scale_down: ScalingRules,
}

/// How fast the target is scaled in one direction.
#[view]
pub struct ScalingRules {
    pub stabilization_window_seconds: Option<i64>,
    pub select_policy: String,
    pub policies: Vec<ScalingPolicy>,
    /// A quantity.
    pub tolerance: Value,
}

/// The largest change within a period.
#[view]
pub struct ScalingPolicy {
    #[serde(rename = "type")]
    pub kind: String,
    pub value: i32,
    pub period_seconds: i64,
}
