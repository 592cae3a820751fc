//! The kubelet's typed view of the probes and lifecycle hooks in a container's spec. No I/O.

#![allow(missing_docs, reason = "the fields are core/v1's")]

use kontiki_api::core_v1::URIScheme;
use kontiki_api::{OpenEnum, ViewOf, view};
use serde::{Deserialize, Serialize};

use crate::pod::view::Container;

#[view(of = core_v1::Probe, PartialEq)]
pub struct Probe {
    pub exec: Option<ExecAction>,
    pub http_get: Option<HttpGetAction>,
    pub tcp_socket: Option<TcpSocketAction>,
    pub grpc: Option<GrpcAction>,
    pub initial_delay_seconds: Option<u32>,
    pub timeout_seconds: Option<u32>,
    pub period_seconds: Option<u32>,
    pub success_threshold: Option<u32>,
    pub failure_threshold: Option<u32>,
    pub termination_grace_period_seconds: Option<i64>,
}

#[view(of = core_v1::Lifecycle, PartialEq)]
pub struct Lifecycle {
    pub post_start: Option<LifecycleHandler>,
    pub pre_stop: Option<LifecycleHandler>,
}

#[view(of = core_v1::LifecycleHandler, PartialEq, Serialize)]
pub struct LifecycleHandler {
    pub exec: Option<ExecAction>,
    pub http_get: Option<HttpGetAction>,
    pub tcp_socket: Option<TcpSocketAction>,
    pub sleep: Option<SleepAction>,
}

#[view(of = core_v1::SleepAction, PartialEq, Serialize)]
pub struct SleepAction {
    pub seconds: u64,
}

#[view(of = core_v1::ExecAction, PartialEq, Serialize)]
pub struct ExecAction {
    pub command: Vec<String>,
}

#[view(of = core_v1::HTTPGetAction, PartialEq, Serialize)]
pub struct HttpGetAction {
    pub path: Option<String>,
    pub port: PortRef,
    pub host: Option<String>,
    pub scheme: OpenEnum<URIScheme>,
    pub http_headers: Vec<HttpHeader>,
}

#[view(of = core_v1::HTTPHeader, PartialEq, Serialize)]
pub struct HttpHeader {
    pub name: String,
    pub value: String,
}

#[view(of = core_v1::TCPSocketAction, PartialEq, Serialize)]
pub struct TcpSocketAction {
    pub port: PortRef,
    pub host: Option<String>,
}

#[view(of = core_v1::GRPCAction, PartialEq)]
pub struct GrpcAction {
    pub port: u16,
    pub service: Option<String>,
}

/// A port by its number or its name in the container's spec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum PortRef {
    Number(u16),
    Name(String),
}

impl Default for PortRef {
    fn default() -> Self {
        PortRef::Number(0)
    }
}

impl ViewOf<kontiki_api::view_of::IntOrString> for PortRef {}

impl PortRef {
    /// Returns the port number; `None` if the container has no port of this name.
    pub fn resolve(&self, container: &Container) -> Option<u16> {
        match self {
            PortRef::Number(n) => Some(*n),
            PortRef::Name(name) => {
                let named = container
                    .ports
                    .iter()
                    .find(|p| p.name.as_deref() == Some(name));
                named
                    .map(|p| p.container_port)
                    .or_else(|| name.parse().ok())
            }
        }
    }
}
