//! Views of API objects: structs with only the fields that the controllers read, which is all that
//! informers cache. No I/O.

mod autoscaling;
pub(crate) mod csr;
mod daemonset;
pub(crate) mod job;

// ResourceQuotas.
mod policy;
mod revision;
mod service;
mod statefulset;
// The Secrets of bootstrap tokens.
pub(crate) mod token;

mod volume_snapshot;
// Deployments and ReplicaSets.
mod workload;

pub use autoscaling::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, ScaleTargetRef, ScalingBehavior,
    ScalingPolicy, ScalingRules,
};
pub use csr::{CertificateSigningRequest, CsrState};
pub use daemonset::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
pub use job::{
    ActiveJob, CronJob, CronJobSpec, CronJobStatus, Job, JobPodFields, JobSpec, JobStatus,
    OnExitCodes, PodConditionStatus, PodFailurePolicy, PodFailurePolicyRule, SuccessPolicy,
    SuccessPolicyRule, UncountedTerminatedPods,
};
pub use kontiki_api::conditions::Condition;
pub use kontiki_reconcile::pod::{Pod, PodPort};
pub use kontiki_reconcile::views::{
    AttachError, AttachedVolume, CsiDriver, EndpointConditions, EndpointHints, HintTarget,
    NamespaceView as Namespace, NodeAddress, NodeView, PodDisruptionBudget, ServicePort,
    ServiceView as Service, VolumeAttachment,
};
pub use policy::ResourceQuota;
pub use revision::ControllerRevision;
pub use service::{Endpoint, EndpointPort, EndpointSlice, Endpoints, TargetRef};
pub use statefulset::{
    ClaimRetentionPolicy, StatefulSet, StatefulSetOrdinals, StatefulSetRollingUpdate,
    StatefulSetSpec, StatefulSetStatus, StatefulSetUpdateStrategy,
};
pub use token::{BootstrapTokenSecret, Expiration};

pub(crate) use volume_snapshot::node_and_directory_of_local_handle;
pub use volume_snapshot::{
    SnapshotContentSource, SnapshotContentSpec, SnapshotContentStatus, SnapshotError,
    VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent, VolumeSnapshotSource,
    VolumeSnapshotSpec, VolumeSnapshotStatus,
};
pub use workload::{
    Deployment, DeploymentStatus, DeploymentStrategy, ReplicaSet, ReplicaSetStatus, RollingUpdate,
};

use kontiki_api::{ObjectMeta, view};
pub use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use serde::Deserialize;

/// The metadata of any object.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct PartialObjectMetadata {
    /// The metadata, without annotations.
    #[serde(deserialize_with = "without_annotations")]
    pub metadata: ObjectMeta,
}

fn without_annotations<'de, D: serde::Deserializer<'de>>(from: D) -> Result<ObjectMeta, D::Error> {
    let mut metadata = ObjectMeta::deserialize(from)?;
    metadata.annotations.clear();
    Ok(metadata)
}

/// A ConfigMap.
#[view(of = core_v1::ConfigMap)]
pub struct ConfigMap {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The entries of the ConfigMap.
    pub data: std::collections::BTreeMap<String, String>,
}

kontiki_reconcile::impl_view!(VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent);
kontiki_reconcile::impl_view!(
    PartialObjectMetadata,
    ConfigMap,
    CertificateSigningRequest,
    ControllerRevision,
    CronJob,
    DaemonSet,
    Deployment,
    HorizontalPodAutoscaler,
    Job,
    ReplicaSet,
    StatefulSet,
    EndpointSlice,
    Endpoints,
    BootstrapTokenSecret,
    ResourceQuota,
);
