//! Resolves a route's reference to a Service port into a backend: the list of endpoints from the
//! Service's EndpointSlices. No I/O.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use kontiki_api::core_v1::{Protocol, ServiceType};
use kontiki_api::discovery_v1::AddressType;
use kontiki_api::well_known::GATEWAY_SERVICE_LABEL;
use kontiki_base::HasIpFamily;

use crate::config::{BackendProtocol, BackendTls, EndpointAffinity, GatewayBackend};
use crate::problem::Problem;
use crate::views::{EndpointSliceView, EndpointView, ObjectName, ServicePort, ServiceView};

/// The maximum number of endpoints of one backend. Further endpoints get no requests.
const ENDPOINTS_MAX: usize = 5000;

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortRef {
    /// The port's number.
    Number(u16),
    /// The port's name.
    Name(String),
}

/// The protocol of the endpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtocolChoice {
    /// The `appProtocol` of the Service port, else HTTP/1.1.
    #[default]
    FromAppProtocol,
    /// HTTP/2 without TLS.
    H2c,
    /// HTTP over TLS, without certificate verification.
    Https,
}

/// A route's reference to a Service port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackendRef {
    /// The Service.
    pub service: ObjectName,
    /// The port of the Service.
    pub port: PortRef,
    /// Whether the port is a UDP port.
    pub is_udp: bool,
    /// The protocol of the endpoints.
    pub protocol: ProtocolChoice,
    /// The name of the session affinity cookie.
    pub cookie: Option<String>,
    /// The Gateway whose certificate the proxy presents to the endpoints.
    pub tls_client: Option<ObjectName>,
}

impl BackendRef {
    /// A reference to an HTTP port, with default settings.
    pub fn http(service: ObjectName, port: PortRef) -> BackendRef {
        BackendRef {
            service,
            port,
            is_udp: false,
            protocol: ProtocolChoice::FromAppProtocol,
            cookie: None,
            tls_client: None,
        }
    }

    /// The name in the configuration of the proxy, such as `shop/web:80`.
    pub fn name(&self) -> String {
        let port = match &self.port {
            PortRef::Number(number) => number.to_string(),
            PortRef::Name(name) => name.clone(),
        };
        let mut out = format!("{}:{port}", self.service);
        out.push_str(if self.is_udp { "/udp" } else { "" });
        out.push_str(match self.protocol {
            ProtocolChoice::FromAppProtocol => "",
            ProtocolChoice::H2c => "+h2c",
            ProtocolChoice::Https => "+https",
        });
        if let Some(gateway) = &self.tls_client {
            out = format!("{out}+client={gateway}");
        }
        if let Some(cookie) = &self.cookie {
            out.push_str("+cookie=");
            out.push_str(cookie);
        }
        out
    }

    fn find_port<'a>(&self, service: &'a ServiceView) -> Option<&'a ServicePort> {
        let mut ports = service.spec.ports.iter();
        ports.find(|p| {
            let is_wanted = match &self.port {
                PortRef::Number(number) => p.port == *number,
                PortRef::Name(name) => p.name == *name,
            };
            is_wanted && (p.protocol == Protocol::UDP) == self.is_udp
        })
    }

    /// Finds the referenced port in the Service.
    ///
    /// # Errors
    /// The Service or its port is missing, or the Service is of type ExternalName or a Gateway's.
    pub fn find_service_port<'a>(
        &self,
        service: Option<&'a ServiceView>,
    ) -> Result<&'a ServicePort, Problem> {
        let name = &self.service;
        let missing = || Problem::new("ServiceNotFound", format!("Service {name} does not exist"));
        let service = service.ok_or_else(missing)?;
        if service.spec.kind == ServiceType::ExternalName {
            let message =
                format!("Service {name} has the type ExternalName, which has no endpoints");
            return Err(Problem::new("UnsupportedBackend", message));
        }
        if service.metadata.labels.contains_key(GATEWAY_SERVICE_LABEL) {
            let message =
                format!("Service {name} leads back to the gateway, where requests could loop");
            return Err(Problem::new("UnsupportedBackend", message));
        }
        self.find_port(service).ok_or_else(|| {
            let port = match &self.port {
                PortRef::Number(number) => number.to_string(),
                PortRef::Name(name) => format!("{name:?}"),
            };
            let message = format!("Service {name} has no port {port}");
            Problem::new("ServicePortNotFound", message)
        })
    }

    /// Resolves the backend. It has no endpoints if the reference is invalid.
    pub fn resolve(
        &self,
        service: Option<&ServiceView>,
        slices: &[Arc<EndpointSliceView>],
        tls: Option<BackendTls>,
    ) -> GatewayBackend {
        let Ok(port) = self.find_service_port(service) else {
            return GatewayBackend::default();
        };
        let app_protocol = port.app_protocol.as_deref().unwrap_or_default();
        let protocol = match (self.protocol, tls, app_protocol) {
            (_, Some(tls), _) => BackendProtocol::Https(Some(tls)),
            (ProtocolChoice::Https, ..) => BackendProtocol::Https(None),
            (ProtocolChoice::H2c, ..) | (_, _, "kubernetes.io/h2c" | "grpc") => {
                BackendProtocol::H2c
            }
            _ => BackendProtocol::Http1,
        };
        let mut endpoints = endpoints(&port.name, self.is_udp, slices);
        // A pod is an endpoint in each address family of its Service. Only the primary family is
        // used, so that each pod counts once.
        let primary = service.and_then(|s| s.spec.ip_families.first());
        let is_primary =
            |e: &SocketAddr| primary.is_some_and(|f| f.as_str() == e.ip().family().name());
        if endpoints.iter().any(is_primary) {
            endpoints.retain(is_primary);
        }
        GatewayBackend {
            endpoints,
            protocol,
            affinity: self
                .cookie
                .clone()
                .map_or(EndpointAffinity::None, EndpointAffinity::Cookie),
        }
    }
}

/// The ready endpoints of a port; if there are none, the terminating endpoints that are still
/// serving.
fn endpoints(port: &str, is_udp: bool, slices: &[Arc<EndpointSliceView>]) -> Vec<SocketAddr> {
    let select = |is_wanted: fn(&EndpointView) -> bool| {
        let mut found = BTreeSet::new();
        // In an FQDN slice `127.0.0.1` is a valid name, and would send requests to the node itself.
        for slice in slices
            .iter()
            .filter(|slice| slice.address_type != AddressType::FQDN)
            .filter(|slice| !slice.metadata.labels.contains_key(GATEWAY_SERVICE_LABEL))
        {
            let mut ports = slice.ports.iter();
            let number = ports.find(|p| {
                let has_udp = p.protocol.as_ref().is_some_and(|p| *p == Protocol::UDP);
                p.name.as_deref().unwrap_or_default() == port && has_udp == is_udp
            });
            let Some(number) = number.and_then(|p| p.port) else {
                continue;
            };
            let selected = slice.endpoints.iter().filter(|e| is_wanted(e));
            // All addresses of an endpoint belong to the same pod.
            let addresses = selected.filter_map(|e| e.addresses.first()?.parse::<IpAddr>().ok());
            found.extend(addresses.map(|ip| SocketAddr::new(ip, number)));
        }
        found.into_iter().take(ENDPOINTS_MAX).collect::<Vec<_>>()
    };
    let ready = select(|e| e.conditions.ready != Some(false));
    if ready.is_empty() {
        return select(|e| e.conditions.serving == Some(true));
    }
    ready
}
