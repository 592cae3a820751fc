//! Decides whether GatewayClasses and Gateways are accepted, and where a Gateway has its address.
//! No I/O.
//!
//! A Gateway is either at the addresses of the nodes, which it shares with others, or at its own
//! address. Then a Service of type LoadBalancer forwards each port to a node port, on which the
//! proxies listen for this Gateway alone.

use std::sync::Arc;

use kontiki_api::core_v1::Protocol;
use kontiki_api::names::dns1035_label_errors;
use kontiki_api::object::list;
use kontiki_api::well_known::GATEWAY_SERVICE_LABEL;
use ring::digest::{SHA256, digest};

use super::condition::Condition;
use super::references::CertificateResolver;
use crate::config::{SocketPort, TlsCertificate};
use crate::objects::GatewayObjects;
use crate::views::gateway_api::{GatewayClassView, GatewayView};
use crate::views::{ObjectName, ServicePort, ServiceView};

/// On a GatewayClass: `own` or `nodes`. The default is `own` if the cluster has an address pool.
pub const ADDRESSES_ANNOTATION: &str = "kontiki.dev/gateway-addresses";
/// The condition of a GatewayClass by which the leader tells the nodes what follows from
/// [`ADDRESSES_ANNOTATION`] and the pool.
const OWN_ADDRESSES: &str = "kontiki.dev/OwnAddresses";
/// The prefix of Kontiki's own labels and annotations, some of which need an administrator.
const RESERVED_PREFIX: &str = "kontiki.dev/";
/// The length to which the name of a Gateway is cut in that of its Service, if it is not valid
/// there.
const SHORTENED_NAME_LENGTH: usize = 40;

/// Why a class is not accepted.
fn class_problem(class: &GatewayClassView) -> Option<String> {
    if class.spec.parameters_ref.is_some() {
        return Some("the built-in gateway has no parameters; remove spec.parametersRef".into());
    }
    let value = class.metadata.annotations.get(ADDRESSES_ANNOTATION)?;
    (!["own", "nodes"].contains(&value.as_str()))
        .then(|| format!("the annotation {ADDRESSES_ANNOTATION} has to be own or nodes"))
}

/// The conditions of a class, in a cluster with or without an address pool.
pub fn class_conditions(class: &GatewayClassView, has_pool: bool) -> [Condition; 2] {
    let accepted = match class_problem(class) {
        Some(message) => Condition::new_false("Accepted", "InvalidParameters", message),
        None => Condition::new_true("Accepted", "Accepted"),
    };
    let annotation = class.metadata.annotations.get(ADDRESSES_ANNOTATION);
    let (is_true, reason) = match annotation.map(String::as_str) {
        Some("own") => (true, "Annotated"),
        Some("nodes") => (false, "Annotated"),
        _ if has_pool => (true, "AddressPool"),
        _ => (false, "NoAddressPool"),
    };
    let message = if is_true {
        "each Gateway has the address of a Service of type LoadBalancer"
    } else {
        "Gateways share the addresses of the nodes"
    };
    let own_addresses = Condition {
        kind: OWN_ADDRESSES,
        is_true,
        reason,
        message: message.to_owned(),
    };
    [accepted, own_addresses]
}

/// Whether the Gateways of a class have their own addresses.
pub fn has_own_addresses(class: &GatewayClassView) -> bool {
    let mut conditions = list(&class.status, &["conditions"]).iter();
    conditions.any(|c| c["type"] == OWN_ADDRESSES && c["status"] == "True")
}

/// The name of the Service that gives a Gateway its address.
pub fn service_name(gateway: &ObjectName) -> ObjectName {
    let mut name = format!("{}-gateway", gateway.name);
    if !dns1035_label_errors(&name).is_empty() {
        let hash = digest(&SHA256, gateway.name.as_bytes());
        let hash = hash
            .as_ref()
            .iter()
            .take(4)
            .fold(0, |n, b| n << 8 | u32::from(*b));
        let start = gateway.name.replace('.', "-");
        name = format!("gateway-{start:.SHORTENED_NAME_LENGTH$}-{hash:08x}");
    }
    ObjectName::new(&gateway.namespace, &name)
}

/// The Service that gives a Gateway its address, once the leader has created it.
pub fn own_service(gateway: &ObjectName, objects: &dyn GatewayObjects) -> Option<Arc<ServiceView>> {
    let service = objects.service(&service_name(gateway));
    service.filter(|s| s.metadata.labels.contains_key(GATEWAY_SERVICE_LABEL))
}

/// The Gateway to which a Service gives its address.
pub fn gateway_of(service: &ServiceView) -> Option<ObjectName> {
    let metadata = &service.metadata;
    metadata.labels.get(GATEWAY_SERVICE_LABEL)?;
    let owner = metadata.controller()?;
    Some(ObjectName::new(&metadata.namespace, &owner.name))
}

/// The port of a Gateway's Service that clients connect to.
pub fn public_port(port: &ServicePort) -> SocketPort {
    let (number, is_udp) = (port.port, port.protocol == Protocol::UDP);
    SocketPort { number, is_udp }
}

/// The node port to which a Gateway's Service forwards a port.
pub fn node_port(service: &ServiceView, port: SocketPort) -> Option<u16> {
    let found = service.spec.ports.iter().find(|p| public_port(p) == port);
    found.map(|p| p.node_port).filter(|number| *number > 0)
}

/// A Gateway of a class that the nodes serve.
#[derive(Clone, Debug, PartialEq)]
pub struct ServedGateway {
    /// The false condition `Accepted`, if the Gateway is refused whatever its listeners are.
    pub rejection: Option<Condition>,
    /// Whether it has a Service.
    pub has_own_address: bool,
    /// The certificate that it presents to backends, or the false condition `ResolvedRefs`.
    pub client_certificate: Option<Result<TlsCertificate, Condition>>,
}

impl ServedGateway {
    pub(super) fn new(
        gateway: &GatewayView,
        class: &GatewayClassView,
        resolver: &mut CertificateResolver<'_>,
    ) -> ServedGateway {
        let from = ("Gateway", gateway.metadata.namespace.as_str());
        let reference = gateway.spec.tls.backend.client_certificate_ref.as_ref();
        ServedGateway {
            rejection: rejection(gateway, class),
            has_own_address: has_own_addresses(class),
            client_certificate: reference
                .map(|r| resolver.certificate(from, r, "InvalidClientCertificateRef")),
        }
    }
}

fn rejection(gateway: &GatewayView, class: &GatewayClassView) -> Option<Condition> {
    let refuse = |reason, message: String| Some(Condition::new_false("Accepted", reason, message));
    let infrastructure = &gateway.spec.infrastructure;
    let mut keys = infrastructure
        .labels
        .keys()
        .chain(infrastructure.annotations.keys());
    let mut types = gateway
        .spec
        .addresses
        .iter()
        .filter_map(|a| a.type_.as_ref());
    if let Some(problem) = class_problem(class) {
        let message = format!("GatewayClass {}: {problem}", class.metadata.name);
        refuse("InvalidParameters", message)
    } else if infrastructure.parameters_ref.is_some() {
        let message =
            "the built-in gateway has no parameters; remove spec.infrastructure.parametersRef";
        refuse("InvalidParameters", message.to_owned())
    } else if let Some(key) = keys.find(|key| key.starts_with(RESERVED_PREFIX)) {
        refuse("Invalid", format!("spec.infrastructure cannot set {key}"))
    } else {
        let other = types.find(|type_| *type_ != "IPAddress")?;
        let message = format!("addresses of type {other} are not supported; use IPAddress");
        refuse("UnsupportedAddress", message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_gateway_has_its_own_valid_service_name() {
        let long = "a".repeat(252);
        let gateways = [
            "web",
            "1web",
            "w.eb",
            "w-eb",
            &format!("{long}b"),
            &format!("{long}c"),
        ];
        let names = gateways.map(|name| service_name(&ObjectName::new("shop", name)).name);
        assert_eq!(names[0], "web-gateway");
        for (i, name) in names.iter().enumerate() {
            assert!(dns1035_label_errors(name).is_empty(), "{name}");
            assert!(!names[..i].contains(name), "{name}");
        }
    }
}
