//! The kubelet's typed view of the probes and lifecycle hooks in a container's spec. No I/O.

#![allow(missing_docs, reason = "the fields are core/v1's")]

use kontiki_api::view;
use serde::Deserialize;

use crate::pod::view::Container;

#[view(PartialEq)]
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

#[view(PartialEq)]
pub struct Lifecycle {
    pub post_start: Option<LifecycleHandler>,
    pub pre_stop: Option<LifecycleHandler>,
}

#[view(PartialEq)]
pub struct LifecycleHandler {
    pub exec: Option<ExecAction>,
    pub http_get: Option<HttpGetAction>,
    pub tcp_socket: Option<TcpSocketAction>,
    pub sleep: Option<SleepAction>,
}

#[view(PartialEq)]
pub struct SleepAction {
    pub seconds: u64,
}

#[view(PartialEq)]
pub struct ExecAction {
    pub command: Vec<String>,
}

#[view(PartialEq)]
pub struct HttpGetAction {
    pub path: Option<String>,
    pub port: PortRef,
    pub host: Option<String>,
    pub scheme: Option<String>,
    pub http_headers: Vec<HttpHeader>,
}

#[view(PartialEq)]
pub struct HttpHeader {
    pub name: String,
    pub value: String,
}

#[view(PartialEq)]
pub struct TcpSocketAction {
    pub port: PortRef,
    pub host: Option<String>,
}

#[view(PartialEq)]
pub struct GrpcAction {
    pub port: u16,
    pub service: Option<String>,
}

/// A port by its number or its name in the container's spec.
#[derive(Clone, Debug, PartialEq, Deserialize)]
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
