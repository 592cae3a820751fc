//! Typed views of [`Deployment`] and [`ReplicaSet`] objects: the fields that the controllers read.
//! No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;

use kontiki_api::apps_v1::DeploymentStrategyType;
use kontiki_api::conditions::Condition;
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// A ReplicaSet or ReplicationController.
#[view(of = apps_v1::ReplicaSet)]
pub struct ReplicaSet {
    pub metadata: ObjectMeta,
    pub spec: ReplicaSetSpec,
    pub status: ReplicaSetStatus,
}

/// The spec of a ReplicaSet. The template is only parsed when it is needed.
#[view(of = apps_v1::ReplicaSetSpec)]
pub struct ReplicaSetSpec {
    pub replicas: Option<i32>,
    pub min_ready_seconds: i32,
    #[serde(deserialize_with = "deserialize_selector_or_labels")]
    pub selector: Option<LabelSelector>,
    pub template: Option<Box<RawValue>>,
}

/// Reads a label selector, or the plain labels that a ReplicationController has in its place.
fn deserialize_selector_or_labels<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<LabelSelector>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum RawSelector {
        Labels(BTreeMap<String, String>),
        Selector(LabelSelector),
    }
    Ok(Option::deserialize(d)?.map(|raw| match raw {
        RawSelector::Labels(match_labels) => LabelSelector {
            match_labels,
            ..LabelSelector::default()
        },
        RawSelector::Selector(s) => s,
    }))
}

/// The status of a ReplicaSet.
#[view(of = apps_v1::ReplicaSetStatus, PartialEq, Eq, Serialize)]
pub struct ReplicaSetStatus {
    pub replicas: i32,
    pub fully_labeled_replicas: i32,
    pub ready_replicas: i32,
    pub available_replicas: i32,
    pub terminating_replicas: Option<i32>,
    pub observed_generation: i64,
    pub conditions: Vec<Condition>,
}

impl ReplicaSet {
    /// `spec.replicas`, which is 1 by default.
    pub fn replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1)
    }

    /// The pod selector. A missing selector matches no pods.
    pub fn selector(&self) -> Selector {
        selector(self.spec.selector.as_ref())
    }

    /// The pod template as JSON.
    pub fn template(&self) -> Value {
        template(self.spec.template.as_deref())
    }
}

pub(super) fn selector(s: Option<&LabelSelector>) -> Selector {
    s.and_then(|s| s.to_selector().ok())
        .unwrap_or_else(Selector::nothing)
}

pub(super) fn template(t: Option<&RawValue>) -> Value {
    t.and_then(|t| serde_json::from_str(t.get()).ok())
        .unwrap_or_default()
}

/// A Deployment.
#[view(of = apps_v1::Deployment)]
pub struct Deployment {
    pub metadata: ObjectMeta,
    pub spec: DeploymentSpec,
    pub status: DeploymentStatus,
}

/// The spec of a Deployment. The template is only parsed when it is needed.
#[view(of = apps_v1::DeploymentSpec)]
pub struct DeploymentSpec {
    pub replicas: Option<i32>,
    pub min_ready_seconds: i32,
    pub paused: bool,
    pub progress_deadline_seconds: Option<i32>,
    pub revision_history_limit: Option<i32>,
    pub selector: Option<LabelSelector>,
    pub strategy: DeploymentStrategy,
    pub template: Option<Box<RawValue>>,
}

/// `spec.strategy`.
#[view(of = apps_v1::DeploymentStrategy)]
pub struct DeploymentStrategy {
    #[serde(rename = "type")]
    pub kind: OpenEnum<DeploymentStrategyType>,
    pub rolling_update: Option<RollingUpdate>,
}

/// `spec.strategy.rollingUpdate`: integers or percentages.
#[view(of = [apps_v1::RollingUpdateDaemonSet, apps_v1::RollingUpdateDeployment])]
pub struct RollingUpdate {
    pub max_surge: Option<Value>,
    pub max_unavailable: Option<Value>,
}

/// The status of a Deployment.
#[view(of = apps_v1::DeploymentStatus, PartialEq, Eq, Serialize)]
pub struct DeploymentStatus {
    pub observed_generation: i64,
    pub replicas: i32,
    pub updated_replicas: i32,
    pub ready_replicas: i32,
    pub available_replicas: i32,
    pub unavailable_replicas: i32,
    pub terminating_replicas: Option<i32>,
    pub collision_count: Option<i32>,
    pub conditions: Vec<Condition>,
}

impl Deployment {
    /// `spec.replicas`, which is 1 by default.
    pub fn replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1)
    }

    /// The pod selector. A missing selector matches no pods.
    pub fn selector(&self) -> Selector {
        selector(self.spec.selector.as_ref())
    }

    /// The pod template as JSON.
    pub fn template(&self) -> Value {
        template(self.spec.template.as_deref())
    }
}
