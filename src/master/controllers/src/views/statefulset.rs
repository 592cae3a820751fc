//! Typed views of [`StatefulSet`] objects: the fields that the controllers read. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::apps_v1::{
    PersistentVolumeClaimRetentionPolicyType, PodManagementPolicyType,
    StatefulSetUpdateStrategyType,
};
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::{ObjectMeta, OpenEnum, view};
use kontiki_json::Value;
use serde::Serialize;
use serde_json::value::RawValue;

use super::workload::{selector, template};

/// A StatefulSet.
#[view(of = apps_v1::StatefulSet)]
pub struct StatefulSet {
    pub metadata: ObjectMeta,
    pub spec: StatefulSetSpec,
    pub status: StatefulSetStatus,
}

/// The spec of a StatefulSet. The template is only parsed when it is needed.
#[view(of = apps_v1::StatefulSetSpec)]
pub struct StatefulSetSpec {
    pub replicas: Option<i32>,
    pub min_ready_seconds: i32,
    pub service_name: String,
    pub pod_management_policy: OpenEnum<PodManagementPolicyType>,
    pub revision_history_limit: Option<i32>,
    pub selector: Option<LabelSelector>,
    pub ordinals: StatefulSetOrdinals,
    pub update_strategy: StatefulSetUpdateStrategy,
    pub persistent_volume_claim_retention_policy: ClaimRetentionPolicy,
    pub volume_claim_templates: Vec<Value>,
    pub template: Option<Box<RawValue>>,
}

/// `spec.ordinals`.
#[view(of = apps_v1::StatefulSetOrdinals, Copy)]
pub struct StatefulSetOrdinals {
    pub start: i32,
}

/// `spec.updateStrategy`.
#[view(of = apps_v1::StatefulSetUpdateStrategy)]
pub struct StatefulSetUpdateStrategy {
    #[serde(rename = "type")]
    pub kind: OpenEnum<StatefulSetUpdateStrategyType>,
    pub rolling_update: Option<StatefulSetRollingUpdate>,
}

/// `spec.updateStrategy.rollingUpdate`.
#[view(of = apps_v1::RollingUpdateStatefulSetStrategy)]
pub struct StatefulSetRollingUpdate {
    pub partition: i32,
    pub max_unavailable: Option<Value>,
}

/// `spec.persistentVolumeClaimRetentionPolicy`: `Retain` or `Delete`.
#[view(of = apps_v1::StatefulSetPersistentVolumeClaimRetentionPolicy)]
pub struct ClaimRetentionPolicy {
    pub when_deleted: OpenEnum<PersistentVolumeClaimRetentionPolicyType>,
    pub when_scaled: OpenEnum<PersistentVolumeClaimRetentionPolicyType>,
}

/// The status of a StatefulSet, without its conditions.
#[view(of = apps_v1::StatefulSetStatus, PartialEq, Eq, Serialize)]
pub struct StatefulSetStatus {
    pub observed_generation: i64,
    pub replicas: i32,
    pub ready_replicas: i32,
    pub available_replicas: i32,
    pub current_replicas: i32,
    pub updated_replicas: i32,
    pub current_revision: String,
    pub update_revision: String,
    pub collision_count: Option<i32>,
}

impl StatefulSet {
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
