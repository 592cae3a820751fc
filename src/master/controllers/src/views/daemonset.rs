//! Typed views of [`DaemonSet`] objects: the fields that the controllers read. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::{ObjectMeta, view};
use kontiki_json::Value;
use serde::Serialize;
use serde_json::value::RawValue;

use super::workload::{DeploymentStrategy, selector, template};

/// A DaemonSet.
#[view]
pub struct DaemonSet {
    pub metadata: ObjectMeta,
    pub spec: DaemonSetSpec,
    pub status: DaemonSetStatus,
}

/// The spec of a DaemonSet. The template is only parsed when it is needed.
#[view]
pub struct DaemonSetSpec {
    pub min_ready_seconds: i32,
    pub revision_history_limit: Option<i32>,
    pub selector: Option<LabelSelector>,
    pub update_strategy: DeploymentStrategy,
    pub template: Option<Box<RawValue>>,
}

/// The status of a DaemonSet, without its conditions.
#[view(PartialEq, Eq, Serialize)]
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
