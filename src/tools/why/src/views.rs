//! The fields of objects that the rules read.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kontiki_api::ObjectMeta;
use kontiki_api::conditions::Condition;
use kontiki_api::node_selector::NodeSelector;
use kontiki_api::taints::{Taint, Toleration};
use kontiki_json::Value;
use serde::Deserialize;

/// Declares views: structs in camelCase whose fields may all be missing.
macro_rules! views {
    ($(struct $name:ident { $($(#[$meta:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Clone, Debug, Default, serde::Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub(crate) struct $name {
            $($(#[$meta])* #[serde(deserialize_with = "kontiki_api::meta::null_is_default")] pub(crate) $field: $type),*
        }
    )*};
}
pub(crate) use views;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Object<Spec, Status> {
    pub(crate) metadata: ObjectMeta,
    pub(crate) spec: Spec,
    pub(crate) status: Status,
}

pub(crate) type Pod = Object<PodSpec, PodStatus>;
pub(crate) type Node = Object<NodeSpec, ConditionsStatus>;

views! {
    struct Metadata { metadata: ObjectMeta }
    struct Named { name: String }
    struct ConditionsStatus { conditions: Vec<Condition> }
    struct NodeSpec { unschedulable: bool, taints: Vec<Taint> }
    struct Event {
        metadata: ObjectMeta,
        r#type: String,
        reason: String,
        message: String,
        involved_object: InvolvedObject,
        last_timestamp: Option<Timestamp>,
        event_time: Option<Timestamp>,
        series: EventSeries,
    }
    struct InvolvedObject { field_path: String }
    struct EventSeries { last_observed_time: Option<Timestamp> }
    struct PodSpec {
        node_name: String,
        scheduler_name: String,
        dns_policy: String,
        host_network: bool,
        restart_policy: String,
        scheduling_gates: Vec<Named>,
        node_selector: BTreeMap<String, String>,
        affinity: Affinity,
        tolerations: Vec<Toleration>,
        init_containers: Vec<Container>,
        containers: Vec<Container>,
        volumes: Vec<Volume>,
    }
    struct Affinity { node_affinity: NodeAffinity }
    struct NodeAffinity { required_during_scheduling_ignored_during_execution: Option<NodeSelector> }
    struct Volume { name: String, persistent_volume_claim: Option<ClaimSource>, ephemeral: Option<Value> }
    struct ClaimSource { claim_name: String }
    struct Container {
        name: String,
        restart_policy: String,
        ports: Vec<ContainerPort>,
        resources: Resources,
        liveness_probe: Option<Value>,
        startup_probe: Option<Value>,
        lifecycle: Lifecycle,
    }
    struct Lifecycle { post_start: Option<Value> }
    struct ContainerPort { name: String, protocol: String, container_port: u16 }
    struct Resources { requests: BTreeMap<String, String>, limits: BTreeMap<String, String> }
    struct PodStatus {
        phase: String,
        reason: String,
        message: String,
        conditions: Vec<Condition>,
        init_container_statuses: Vec<ContainerStatus>,
        container_statuses: Vec<ContainerStatus>,
    }
    struct ContainerStatus {
        name: String,
        image: String,
        ready: bool,
        restart_count: u32,
        state: ContainerState,
        last_state: ContainerState,
    }
    struct ContainerState { waiting: Option<StateDetails>, running: Option<StateDetails>, terminated: Option<StateDetails> }
    struct StateDetails { reason: String, message: String, exit_code: i32, started_at: Timestamp, finished_at: Timestamp }
}

impl Event {
    /// When it has last happened.
    pub(crate) fn time(&self) -> Timestamp {
        self.series
            .last_observed_time
            .or(self.last_timestamp)
            .or(self.event_time)
            .unwrap_or_default()
    }

    pub(crate) fn is_warning(&self) -> bool {
        self.r#type == "Warning"
    }

    pub(crate) fn is_about_container(&self, name: &str) -> bool {
        self.involved_object
            .field_path
            .ends_with(&format!("{{{name}}}"))
    }
}

impl Pod {
    pub(crate) fn is_ready(&self) -> bool {
        kontiki_api::conditions::is_true(&self.status.conditions, "Ready")
            && !self.metadata.is_deleting()
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(&*self.status.phase, "Succeeded" | "Failed")
    }

    pub(crate) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.spec
            .init_containers
            .iter()
            .chain(&self.spec.containers)
    }

    /// The names of its PersistentVolumeClaims.
    pub(crate) fn claims(&self) -> impl Iterator<Item = String> {
        self.spec.volumes.iter().filter_map(|volume| {
            match (&volume.persistent_volume_claim, &volume.ephemeral) {
                (Some(claim), _) => Some(claim.claim_name.clone()),
                (None, Some(_)) => Some(format!("{}-{}", self.metadata.name, volume.name)),
                (None, None) => None,
            }
        })
    }
}

/// Labels as in a selector: `a=b,c=d`.
pub(crate) fn labels_text(labels: &BTreeMap<String, String>) -> String {
    Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(",")
}
