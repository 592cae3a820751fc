//! The kubelet's typed view of a Pod object: only the fields that it reads. No I/O.

#![allow(missing_docs, reason = "the fields are core/v1's")]

use std::collections::BTreeMap;

use kontiki_api::conditions::StatusCondition;
use kontiki_api::meta::null_is_default;
use kontiki_api::pod::InitContainer;
use kontiki_api::taints::Toleration;
use kontiki_api::well_known::MIRROR_POD_ANNOTATION;
use kontiki_api::{ObjectMeta, OpenEnum, ViewOf, view};
use kontiki_model::Field;
use kontiki_model::core_v1::{
    ConditionStatus, ContainerState, DNSPolicy, OSName, PodPhase, PodQOSClass, RestartPolicy,
    SupplementalGroupsPolicy,
};
use kontiki_reconcile::devices::{ExtendedResourceClaimStatus, PodResourceClaim};
use serde::{Deserialize, Serialize};

mod affinity;
mod container;
mod lister;
pub mod resources;
mod security_context;
pub mod volume;

pub use affinity::Affinity;
pub(crate) use container::ContainerLifetime;
pub use container::handler::{
    ExecAction, GrpcAction, HttpGetAction, HttpHeader, Lifecycle, LifecycleHandler, PortRef, Probe,
    SleepAction, TcpSocketAction,
};
pub use container::{
    Container, ContainerPort, EnvFrom, EnvVar, EnvVarSource, ExitCodes, FileKeyRef, KeyRef,
    OptionalReference, ResizePolicy, ResourceRequirements, RestartRule,
};
pub(crate) use lister::NodePods;
pub use lister::PodLister;
pub use resources::Qos;
pub use security_context::{
    Capabilities, PodSecurityContext, SeLinuxOptions, SecurityContext, SecurityProfile, Sysctl,
};
pub use volume::{FieldRef, ResourceFieldRef};

/// A pod.
#[view(of = core_v1::Pod)]
pub struct Pod {
    pub metadata: ObjectMeta,
    pub spec: PodSpec,
    pub status: PodStatus,
    /// Whether this is a static pod, defined by a manifest on the node.
    #[serde(skip)]
    pub is_static: bool,
}

kontiki_reconcile::impl_view!(Pod);

/// `core/v1` PodSpec.
#[view(of = core_v1::PodSpec)]
pub struct PodSpec {
    pub volumes: Vec<volume::Volume>,
    pub init_containers: Vec<Container>,
    pub containers: Vec<Container>,
    /// Debugging containers added to a running pod. They are started once and have neither
    /// resources nor probes.
    pub ephemeral_containers: Vec<Container>,
    pub restart_policy: OpenEnum<RestartPolicy>,
    pub os: PodOs,
    pub termination_grace_period_seconds: Option<i64>,
    pub active_deadline_seconds: Option<i64>,
    pub dns_policy: OpenEnum<DNSPolicy>,
    pub dns_config: Option<DnsConfig>,
    pub service_account_name: Option<String>,
    pub node_name: Option<String>,
    pub node_selector: BTreeMap<String, String>,
    pub affinity: Affinity,
    #[serde(deserialize_with = "null_is_default", rename = "hostNetwork")]
    pub host_network: bool,
    #[serde(deserialize_with = "null_is_default", rename = "hostPID")]
    pub host_pid: bool,
    #[serde(deserialize_with = "null_is_default", rename = "hostIPC")]
    pub host_ipc: bool,
    pub host_users: Option<bool>,
    #[serde(deserialize_with = "null_is_default")]
    pub share_process_namespace: bool,
    pub security_context: Option<PodSecurityContext>,
    pub image_pull_secrets: Vec<LocalReference>,
    pub hostname: Option<String>,
    pub hostname_override: Option<String>,
    pub subdomain: Option<String>,
    #[serde(rename = "setHostnameAsFQDN")]
    pub set_hostname_as_fqdn: Option<bool>,
    pub host_aliases: Vec<HostAlias>,
    pub enable_service_links: Option<bool>,
    pub readiness_gates: Vec<ReadinessGate>,
    pub runtime_class_name: Option<String>,
    pub overhead: BTreeMap<String, JsonQuantity>,
    /// The pod-level resources, which take precedence over the resources of the containers.
    pub resources: Option<ResourceRequirements>,
    pub priority: Option<i64>,
    pub tolerations: Vec<Toleration>,
    pub resource_claims: Vec<PodResourceClaim>,
}

/// A reference by name to an object in the pod's namespace.
#[view(of = core_v1::LocalObjectReference)]
pub struct LocalReference {
    pub name: String,
}

#[view(of = core_v1::PodReadinessGate)]
pub struct ReadinessGate {
    pub condition_type: String,
}

/// `core/v1` PodOS.
#[view(of = core_v1::PodOS)]
pub struct PodOs {
    pub name: OpenEnum<OSName>,
}

#[view(of = core_v1::HostAlias)]
pub struct HostAlias {
    pub ip: String,
    pub hostnames: Vec<String>,
}

#[view(of = core_v1::PodDNSConfig)]
pub struct DnsConfig {
    pub nameservers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<DnsOption>,
}

#[view(of = core_v1::PodDNSConfigOption)]
pub struct DnsOption {
    pub name: String,
    pub value: Option<String>,
}

/// A quantity written as text or as a number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum JsonQuantity {
    Text(String),
    Integer(i64),
    Float(f64),
}

impl ViewOf<kontiki_api::Quantity> for JsonQuantity {}

impl JsonQuantity {
    /// Parses the quantity. The API server has validated it; an invalid quantity is treated as
    /// zero.
    pub fn quantity(&self) -> kontiki_api::Quantity {
        let text = match self {
            JsonQuantity::Text(t) => t.clone(),
            JsonQuantity::Integer(i) => i.to_string(),
            JsonQuantity::Float(f) => f.to_string(),
        };
        text.parse().unwrap_or(kontiki_api::Quantity::ZERO)
    }
}

/// Skips items that cannot be decoded. A pod that is not decoded at all could never be deleted, and
/// the kubelet overwrites its status anyway.
fn decodable_items<'de, D: serde::Deserializer<'de>, T: serde::de::DeserializeOwned>(
    d: D,
) -> Result<Vec<T>, D::Error> {
    let items = Option::<Vec<kontiki_json::Value>>::deserialize(d)?.unwrap_or_default();
    let decode = |item| kontiki_json::from_value(item).ok();
    Ok(items.into_iter().filter_map(decode).collect())
}

/// The parts of the last written status that the next status is based on.
#[view(of = core_v1::PodStatus)]
pub struct PodStatus {
    pub phase: OpenEnum<PodPhase>,
    pub qos_class: OpenEnum<PodQOSClass>,
    pub reason: Option<String>,
    pub message: Option<String>,
    pub start_time: Option<String>,
    #[serde(deserialize_with = "decodable_items")]
    pub resource_claim_statuses: Vec<PodResourceClaim>,
    pub extended_resource_claim_status: Option<ExtendedResourceClaimStatus>,
    pub conditions: Vec<Condition>,
    #[serde(deserialize_with = "decodable_items")]
    pub container_statuses: Vec<ContainerStatusView>,
    #[serde(deserialize_with = "decodable_items")]
    pub init_container_statuses: Vec<ContainerStatusView>,
    #[serde(deserialize_with = "decodable_items")]
    pub ephemeral_container_statuses: Vec<ContainerStatusView>,
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
}

/// The last written status of a container.
#[view(of = core_v1::ContainerStatus)]
pub struct ContainerStatusView {
    pub name: String,
    pub restart_count: u32,
    pub ready: bool,
    pub started: Option<bool>,
    #[serde(rename = "containerID")]
    pub container_id: Option<String>,
    pub image: String,
    #[serde(rename = "imageID")]
    pub image_id: String,
    pub state: kontiki_json::Value,
    pub last_state: kontiki_json::Value,
    pub allocated_resources: kontiki_json::Value,
    pub resources: kontiki_json::Value,
}

impl ContainerStatusView {
    /// Whether a container was ever created.
    pub fn was_created(&self) -> bool {
        self.container_id.as_ref().is_some_and(|id| !id.is_empty())
    }

    /// The written `state`, in the typed model.
    pub(crate) fn typed_state(&self) -> Field<'_, ContainerState> {
        ContainerState::of(&self.state)
    }
}

/// A condition of a pod or node.
#[view(of = [core_v1::NodeCondition, core_v1::PodCondition], PartialEq, Serialize)]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: OpenEnum<ConditionStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_heartbeat_time: Option<String>,
    pub last_probe_time: Option<String>,
    pub last_transition_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl StatusCondition for Condition {
    fn kind(&self) -> &str {
        &self.kind
    }

    fn status(&self) -> &str {
        self.status.as_str()
    }

    fn transition_time(&self) -> Option<&str> {
        self.last_transition_time.as_deref()
    }

    fn set_transition_time(&mut self, time: &str) {
        self.last_transition_time = Some(time.to_owned());
    }
}

impl Pod {
    /// Whether the pod is critical: it is never evicted, and is admitted on a node under pressure.
    pub fn is_critical(&self) -> bool {
        self.is_static
            || self.is_mirror()
            || self.spec.priority >= Some(resources::CLUSTER_CRITICAL_PRIORITY)
    }

    /// The restart policy. An unknown one counts as the default.
    pub fn restart_policy(&self) -> RestartPolicy {
        let policy = self.spec.restart_policy.variant();
        policy.unwrap_or(RestartPolicy::Always)
    }

    /// Whether the pod has its own user namespace (`hostUsers: false`).
    pub fn has_user_namespace(&self) -> bool {
        self.spec.host_users == Some(false)
    }

    /// Whether the pod's processes have only the groups of its spec, and none from the image's
    /// `/etc/group`.
    pub fn has_strict_supplemental_groups(&self) -> bool {
        let context = self.spec.security_context.as_ref();
        context.is_some_and(|c| c.supplemental_groups_policy == SupplementalGroupsPolicy::Strict)
    }

    /// The group that owns the pod's volumes.
    pub(crate) fn fs_group(&self) -> Option<i64> {
        self.spec.security_context.as_ref()?.fs_group
    }

    /// Whether this is the mirror pod of a static pod.
    pub fn is_mirror(&self) -> bool {
        let annotations = &self.metadata.annotations;
        annotations.contains_key(MIRROR_POD_ANNOTATION)
    }

    /// `namespace/name`, for logs.
    pub fn key(&self) -> String {
        self.metadata.key()
    }

    /// Init containers and main containers, in the order in which they start.
    pub fn all_containers(&self) -> impl Iterator<Item = &Container> {
        self.spec
            .init_containers
            .iter()
            .chain(&self.spec.containers)
    }

    /// Init containers, main containers and ephemeral containers.
    pub(crate) fn containers_with_ephemeral(&self) -> impl Iterator<Item = &Container> {
        self.all_containers().chain(&self.spec.ephemeral_containers)
    }

    /// Sidecars and main containers, which run as long as the pod.
    pub(crate) fn lasting_containers(&self) -> impl Iterator<Item = &Container> {
        let sidecars = self.spec.init_containers.iter().filter(|c| c.is_sidecar());
        sidecars.chain(&self.spec.containers)
    }

    /// All container lists, each with the name of its field in the spec.
    pub fn container_lists(&self) -> [(&'static str, &[Container]); 3] {
        let spec = &self.spec;
        [
            ("initContainers", &spec.init_containers),
            ("containers", &spec.containers),
            ("ephemeralContainers", &spec.ephemeral_containers),
        ]
    }

    /// The container of this name, ephemeral ones included.
    pub fn container(&self, name: &str) -> Option<&Container> {
        self.containers_with_ephemeral().find(|c| c.name == name)
    }

    /// The last written status of the container of this name.
    pub fn container_status(&self, name: &str) -> Option<&ContainerStatusView> {
        let status = &self.status;
        let mut all = [
            &status.init_container_statuses,
            &status.container_statuses,
            &status.ephemeral_container_statuses,
        ]
        .into_iter()
        .flatten();
        all.find(|s| s.name == name)
    }

    /// Whether the pod has succeeded or failed, so that nothing in it runs again.
    pub fn is_terminal(&self) -> bool {
        self.status.phase.is_terminal()
    }

    /// The pod's host name: `spec.hostnameOverride`, `spec.hostname` or else the pod's name,
    /// truncated to the length of a DNS label.
    pub fn hostname(&self) -> String {
        let name = (self.spec.hostname_override.as_deref())
            .or(self.spec.hostname.as_deref())
            .filter(|h| !h.is_empty())
            .unwrap_or(&self.metadata.name);
        name.chars()
            .take(63)
            .collect::<String>()
            .trim_end_matches(['-', '.'])
            .to_owned()
    }

    /// The termination grace period: from the deletion request, or else from the spec.
    pub fn grace_seconds(&self) -> i64 {
        let deletion = self
            .metadata
            .deletion_timestamp
            .as_ref()
            .and(self.metadata.deletion_grace_period_seconds);
        deletion
            .or(self.spec.termination_grace_period_seconds)
            .unwrap_or(30)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn a_pod_is_read_with_null_lists_and_both_forms_of_ports() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "a", "uid": "u"},
            "spec": {"volumes": null, "hostNetwork": true, "restartPolicy": "Never", "containers": [{
                "name": "c", "image": "i", "env": null,
                "ports": [{"name": "http", "containerPort": 8080}],
                "livenessProbe": {"httpGet": {"port": "http"}, "periodSeconds": 1},
                "readinessProbe": {"tcpSocket": {"port": 81}},
            }]},
            "status": {"phase": "Failed"},
        }))
        .expect("a pod");
        let container = &pod.spec.containers[0];
        let port = |p: &Option<Probe>| {
            let p = p.as_ref().expect("a probe");
            p.http_get
                .as_ref()
                .map(|h| &h.port)
                .or(p.tcp_socket.as_ref().map(|t| &t.port))
                .and_then(|p| p.resolve(container))
        };
        assert_eq!(
            (
                port(&container.liveness_probe),
                port(&container.readiness_probe)
            ),
            (Some(8080), Some(81))
        );
        assert!(pod.spec.host_network && pod.is_terminal());
        assert_eq!(PortRef::Name("nope".into()).resolve(container), None);
    }

    #[test]
    fn a_container_status_that_cannot_be_decoded_does_not_hide_the_pod() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "web"},
            "status": {"phase": "Running", "containerStatuses": [
                {"name": "a", "restartCount": -1},
                {"name": "b", "restartCount": 2},
            ]},
        }))
        .expect("a pod");
        let decoded: Vec<&str> = pod
            .status
            .container_statuses
            .iter()
            .map(|s| &*s.name)
            .collect();
        assert_eq!(decoded, ["b"]);
    }

    #[test]
    fn restart_policies_of_a_later_release_do_not_hide_the_pod() {
        let containers = json!([{"name": "c", "restartPolicy": "Sometimes"}]);
        let pod = json!({"spec": {"restartPolicy": "Rarely", "containers": containers}});
        let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
        assert_eq!(pod.restart_policy(), RestartPolicy::Always);
        assert!(!pod.spec.containers[0].should_restart_after_exit(1, RestartPolicy::Never));
    }

    #[test]
    fn the_host_name_is_truncated() {
        let mut pod = Pod::default();
        pod.metadata.name = format!("{}-{}", "x".repeat(62), "y");
        assert_eq!(pod.hostname(), "x".repeat(62));
    }
}
