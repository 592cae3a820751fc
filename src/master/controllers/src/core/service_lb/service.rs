//! [`Service`]: a typed view of the fields of a Service that the load balancer controller reads.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use kontiki_base::{DualStack, IpFamily};
use kontiki_reconcile::View;
use serde::Deserialize;

/// A Service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Service {
    pub metadata: ObjectMeta,
    pub spec: ServiceSpec,
    pub status: ServiceStatus,
}

/// `spec` of a Service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    #[serde(rename = "type")]
    pub kind: String,
    pub load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: String,
    pub external_traffic_policy: String,
    #[serde(deserialize_with = "null_is_default")]
    pub ip_families: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub ports: Vec<ServicePort>,
}

/// `spec.ports[]`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ServicePort {
    pub protocol: String,
    pub port: u16,
}

/// `status` of a Service.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceStatus {
    pub load_balancer: LoadBalancerStatus,
}

/// `status.loadBalancer`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct LoadBalancerStatus {
    #[serde(deserialize_with = "null_is_default")]
    pub ingress: Vec<LoadBalancerIngress>,
}

/// `status.loadBalancer.ingress[]`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct LoadBalancerIngress {
    pub ip: String,
}

impl ServicePort {
    /// The protocol, which defaults to TCP, and the port.
    pub fn protocol_and_number(&self) -> (&str, u16) {
        (
            if self.protocol.is_empty() {
                "TCP"
            } else {
                &self.protocol
            },
            self.port,
        )
    }
}

impl Service {
    /// The IP families of the Service.
    pub fn families(&self) -> DualStack<IpFamily> {
        let all = self.spec.ip_families.iter().filter_map(|f| f.parse().ok());
        DualStack::first_of_each_family(all).unwrap_or_default()
    }
}

impl View for Service {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}
