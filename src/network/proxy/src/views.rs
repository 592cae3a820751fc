//! Partial types ("views") of Services, EndpointSlices and Nodes, with only the fields that the
//! service proxy reads.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;

use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use kontiki_api::taints::Taint;
use kontiki_api::well_known::{EXCLUDE_FROM_LOAD_BALANCERS, SERVICE_NAME_LABEL};
use kontiki_reconcile::View;
use serde::Deserialize;

use crate::service_name::ServiceName;

/// Only the proxy that this label names serves the Service.
pub const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// The name of this proxy in [`PROXY_NAME_LABEL`].
pub const PROXY_NAME: &str = "kontiki";
/// The annotation of a slice with the time of the pod change that caused its last update.
pub const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// A Service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ServiceView {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The object's spec.
    pub spec: ServiceSpec,
    /// The object's status.
    pub status: ServiceStatus,
}

/// `ServiceSpec`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    #[serde(rename = "type")]
    pub type_: String,
    #[serde(rename = "clusterIP")]
    pub cluster_ip: String,
    #[serde(rename = "clusterIPs", deserialize_with = "null_is_default")]
    pub cluster_ips: Vec<String>,
    #[serde(rename = "externalIPs", deserialize_with = "null_is_default")]
    pub external_ips: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub ports: Vec<ServicePortView>,
    pub session_affinity: String,
    pub session_affinity_config: Option<SessionAffinityConfig>,
    pub external_traffic_policy: String,
    pub internal_traffic_policy: Option<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub load_balancer_source_ranges: Vec<String>,
    pub health_check_node_port: u16,
    pub load_balancer_class: Option<String>,
}

/// `ServicePort`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePortView {
    pub name: String,
    pub protocol: String,
    pub port: u16,
    pub node_port: u16,
}

/// `SessionAffinityConfig`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SessionAffinityConfig {
    /// The affinity by client address.
    #[serde(rename = "clientIP")]
    pub client_ip: Option<ClientIp>,
}

/// `ClientIPConfig`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClientIp {
    /// The affinity timeout.
    pub timeout_seconds: Option<u32>,
}

/// `ServiceStatus`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceStatus {
    /// The status of the load balancer.
    pub load_balancer: LoadBalancerStatus,
}

/// `LoadBalancerStatus`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct LoadBalancerStatus {
    /// The addresses of the load balancer.
    #[serde(deserialize_with = "null_is_default")]
    pub ingress: Vec<LoadBalancerIngressView>,
}

/// `LoadBalancerIngress`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LoadBalancerIngressView {
    /// An address of the load balancer.
    pub ip: String,
    /// `VIP` or missing if packets arrive with this destination address, else `Proxy`.
    pub ip_mode: Option<String>,
}

/// An EndpointSlice.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointSliceView {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// `IPv4`, `IPv6` or `FQDN`.
    pub address_type: String,
    /// The endpoints.
    #[serde(deserialize_with = "null_is_default")]
    pub endpoints: Vec<EndpointView>,
    /// The ports of all endpoints.
    #[serde(deserialize_with = "null_is_default")]
    pub ports: Vec<EndpointPortView>,
}

/// `Endpoint`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointView {
    #[serde(deserialize_with = "null_is_default")]
    pub addresses: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub conditions: Conditions,
    pub node_name: Option<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub hints: Hints,
}

/// `EndpointHints`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hints {
    #[serde(deserialize_with = "null_is_default")]
    pub for_zones: Vec<TopologyHint>,
    #[serde(deserialize_with = "null_is_default")]
    pub for_nodes: Vec<TopologyHint>,
}

/// `ForZone` and `ForNode`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct TopologyHint {
    /// The zone's or the node's name.
    pub name: String,
}

/// `EndpointConditions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Conditions {
    pub ready: Option<bool>,
    pub serving: Option<bool>,
    pub terminating: Option<bool>,
}

/// `EndpointPort`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct EndpointPortView {
    pub name: Option<String>,
    pub protocol: Option<String>,
    pub port: Option<u16>,
}

/// A Node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct NodeView {
    /// The object's metadata.
    pub metadata: ObjectMeta,
    /// The object's spec.
    pub spec: NodeSpec,
}

impl NodeView {
    /// Whether the node has the label that keeps traffic of external load balancers away.
    pub(crate) fn is_excluded_from_load_balancers(&self) -> bool {
        self.metadata
            .labels
            .contains_key(EXCLUDE_FROM_LOAD_BALANCERS)
    }
}

/// `NodeSpec`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    /// The Node's taints.
    #[serde(deserialize_with = "null_is_default")]
    pub taints: Vec<Taint>,
}

impl View for NodeView {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl View for ServiceView {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl View for EndpointSliceView {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl EndpointSliceView {
    /// The Service of the slice, if it has one.
    pub fn service_name(&self) -> Option<ServiceName> {
        let labels: &BTreeMap<String, String> = &self.metadata.labels;
        let service = labels.get(SERVICE_NAME_LABEL).filter(|s| !s.is_empty())?;
        Some(ServiceName {
            namespace: self.metadata.namespace.clone(),
            name: service.clone(),
        })
    }
}
