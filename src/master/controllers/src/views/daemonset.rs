//! Typed views of [`DaemonSet`] objects: the fields that the controllers read. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::apps_v1::DaemonSetUpdateStrategyType;
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;
use serde::Serialize;
use serde_json::value::RawValue;

use super::workload::{RollingUpdate, selector, template};

/// A DaemonSet.
#[view(of = apps_v1::DaemonSet)]
pub struct DaemonSet {
    pub metadata: ObjectMeta,
    pub spec: DaemonSetSpec,
    pub status: DaemonSetStatus,
}

/// The spec of a DaemonSet. The template is only parsed when it is needed.
#[view(of = apps_v1::DaemonSetSpec)]
pub struct DaemonSetSpec {
    pub min_ready_seconds: i32,
    pub revision_history_limit: Option<i32>,
    pub selector: Option<LabelSelector>,
    pub update_strategy: DaemonSetUpdateStrategy,
    pub template: Option<Box<RawValue>>,
}

/// How a DaemonSet replaces its pods.
#[view(of = apps_v1::DaemonSetUpdateStrategy)]
pub struct DaemonSetUpdateStrategy {
    #[serde(rename = "type")]
    pub kind: OpenEnum<DaemonSetUpdateStrategyType>,
    pub rolling_update: Option<RollingUpdate>,
}

/// The status of a DaemonSet, without its conditions.
#[view(of = apps_v1::DaemonSetStatus, PartialEq, Eq, Serialize)]
pub struct DaemonSetStatus {
    pub observed_generation: i64,
    pub desired_number_scheduled: i32,
    pub current_number_scheduled: i32,
    pub number_misscheduled: i32,
    pub number_ready: i32,
    pub updated_number_scheduled: i32,
    pub number_available: i32,
    pub number_unavailable: i32,
    pub collision_count: Option<i32>,
}

impl DaemonSet {
    /// The pod selector. A missing selector matches no pods.
    pub fn selector(&self) -> Selector {
        selector(self.spec.selector.as_ref())
    }

    /// The pod template as JSON.
    pub fn template(&self) -> Value {
        template(self.spec.template.as_deref())
    }
}
