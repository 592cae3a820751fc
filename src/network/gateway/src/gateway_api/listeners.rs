//! Validates the listeners of Gateways, and determines which routes each listener accepts. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::host_claims::HostClaims;
use kontiki_api::labels::Selector;
use kontiki_api::reserved_ports;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;

use super::condition::Condition;
use super::{GROUP, is_reference_permitted};
use crate::budget::NAMESPACE_LISTENERS_MAX;
use crate::certificates::NamedCertificate;
use crate::config::{ListenerProtocol, TlsCertificate};
use crate::objects::GatewayObjects;
use crate::views::ObjectName;
use crate::views::gateway_api::{GatewayView, ListenerView, RouteKind};

/// How a listener handles connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ListenerMode {
    Http,
    Https,
    TlsPassthrough,
    Tcp,
    Udp,
}

/// The namespaces from which a listener accepts routes.
#[derive(Clone, Debug, PartialEq)]
enum AllowedNamespaces {
    All,
    Same,
    Selected(Selector),
}

/// A listener of a Gateway that the nodes serve.
#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    /// The Gateway.
    pub gateway: ObjectName,
    /// The age of the Gateway's hostnames, and the namespaces that it shares them with.
    pub claims: Arc<HostClaims>,
    /// The name in the Gateway.
    pub name: String,
    /// The port.
    pub port: u16,
    /// The hostname; empty for all.
    pub hostname: String,
    /// The mode; `None` if the protocol is not supported.
    pub mode: Option<ListenerMode>,
    /// The certificate of an HTTPS listener.
    pub certificate: Option<TlsCertificate>,
    /// The kinds of routes that the listener accepts.
    pub route_kinds: Vec<RouteKind>,
    namespaces: AllowedNamespaces,
    /// `Accepted`, `Conflicted`, `ResolvedRefs` and `Programmed`.
    pub conditions: Vec<Condition>,
}

/// The listeners of all Gateways that this gateway serves, and the Secrets that they refer to.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Listeners {
    /// The listeners, ordered by the age of their Gateway, oldest first.
    pub all: Vec<Listener>,
    /// The names of the Gateways.
    pub gateway_names: BTreeSet<ObjectName>,
    /// The Secrets with the listeners' certificates.
    pub secrets: BTreeSet<ObjectName>,
}

impl ListenerMode {
    /// The protocol of the listener's port.
    pub fn protocol(self) -> ListenerProtocol {
        match self {
            ListenerMode::Http => ListenerProtocol::Http,
            ListenerMode::Https | ListenerMode::TlsPassthrough => ListenerProtocol::Tls,
            ListenerMode::Tcp => ListenerProtocol::Tcp,
            ListenerMode::Udp => ListenerProtocol::Udp,
        }
    }

    fn kinds(self) -> &'static [RouteKind] {
        match self {
            ListenerMode::Http | ListenerMode::Https => &[RouteKind::Http, RouteKind::Grpc],
            ListenerMode::TlsPassthrough => &[RouteKind::Tls],
            ListenerMode::Tcp => &[RouteKind::Tcp],
            ListenerMode::Udp => &[RouteKind::Udp],
        }
    }
}

impl Listener {
    /// Whether the listener can serve routes.
    pub fn is_programmed(&self) -> bool {
        let mut conditions = self.conditions.iter();
        self.mode.is_some() && conditions.any(|c| c.kind == "Programmed" && c.is_true)
    }

    /// Whether the listener accepts routes from this namespace.
    pub fn allows_namespace(&self, namespace: &str, objects: &dyn GatewayObjects) -> bool {
        match &self.namespaces {
            AllowedNamespaces::All => true,
            AllowedNamespaces::Same => namespace == self.gateway.namespace,
            AllowedNamespaces::Selected(selector) => {
                let found = objects.namespace(namespace);
                found.is_some_and(|n| selector.matches(&n.metadata.labels))
            }
        }
    }
}

impl Listeners {
    /// Whether any listener selects routes by Namespace labels.
    pub fn uses_namespace_selector(&self) -> bool {
        let mut all = self.all.iter();
        all.any(|l| matches!(l.namespaces, AllowedNamespaces::Selected(_)))
    }

    /// Validates the listeners of all Gateways. `ingress_ports` are the ports of Ingresses, which a
    /// listener can share only with the same protocol.
    pub fn validate(
        objects: &dyn GatewayObjects,
        ingress_ports: &BTreeMap<u16, ListenerProtocol>,
        now: Timestamp,
    ) -> Listeners {
        let classes = objects.gateway_classes();
        let served_classes = classes
            .iter()
            .filter(|c| c.spec.controller_name == GATEWAY_CONTROLLER_NAME);
        let served_classes: BTreeSet<&str> =
            served_classes.map(|c| c.metadata.name.as_str()).collect();
        let mut gateways = objects.gateways();
        gateways.retain(|g| served_classes.contains(g.spec.gateway_class_name.as_str()));
        let age = |g: &Arc<GatewayView>| {
            let created = g.metadata.creation_timestamp.clone();
            (created, ObjectName::of(&g.metadata))
        };
        gateways.sort_by_cached_key(age);
        let mut out = Listeners::default();
        // The first listener on a port determines the port's protocol.
        let mut ports = ingress_ports.clone();
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for gateway in &gateways {
            out.gateway_names.insert(ObjectName::of(&gateway.metadata));
            let count = counts.entry(&gateway.metadata.namespace).or_default();
            let claims = Arc::new(HostClaims::of(&gateway.metadata));
            for listener in &gateway.spec.listeners {
                *count += 1;
                let refusal = refusal(listener, *count);
                out.add(
                    (gateway, &claims),
                    (listener, refusal),
                    objects,
                    &mut ports,
                    now,
                );
            }
        }
        out
    }

    fn add(
        &mut self,
        (gateway, claims): (&GatewayView, &Arc<HostClaims>),
        (view, refusal): (&ListenerView, Option<Condition>),
        objects: &dyn GatewayObjects,
        ports: &mut BTreeMap<u16, ListenerProtocol>,
        now: Timestamp,
    ) {
        let tls_mode = view.tls.as_ref().and_then(|t| t.mode.as_deref());
        let mode = match (view.protocol.as_str(), tls_mode) {
            ("HTTP", _) => Some(ListenerMode::Http),
            ("HTTPS", None | Some("Terminate")) => Some(ListenerMode::Https),
            ("TLS", Some("Passthrough")) => Some(ListenerMode::TlsPassthrough),
            ("TCP", _) => Some(ListenerMode::Tcp),
            ("UDP", _) => Some(ListenerMode::Udp),
            _ => None,
        };
        let hostname = match mode {
            Some(ListenerMode::Tcp | ListenerMode::Udp) | None => String::new(),
            _ => view.hostname.clone().unwrap_or_default().to_lowercase(),
        };
        let name = ObjectName::of(&gateway.metadata);
        let mut is_conflicted = false;
        let is_refused = refusal.is_some();
        let accepted = refusal.unwrap_or_else(|| match mode {
            None => {
                let message = format!(
                    "protocol {} with this TLS mode is not supported",
                    view.protocol
                );
                Condition::new_false("Accepted", "UnsupportedProtocol", message)
            }
            // Serving such a listener would admit every client.
            Some(ListenerMode::Https) if requires_client_certificates(gateway, view.port) => {
                let message = "client certificates (spec.tls.frontend) are not supported";
                Condition::new_false("Accepted", "UnsupportedValue", message)
            }
            Some(mode) if *ports.entry(view.port).or_insert(mode.protocol()) != mode.protocol() => {
                is_conflicted = true;
                let message = format!("port {} is used with another protocol", view.port);
                Condition::new_false("Accepted", "PortUnavailable", message)
            }
            Some(_) => Condition::new_true("Accepted", "Accepted"),
        });
        let conflicted = if is_conflicted {
            Condition::new_true("Conflicted", "ProtocolConflict")
        } else {
            Condition::new_false("Conflicted", "NoConflicts", "")
        };
        let (kinds, invalid_kind) = route_kinds(view, mode);
        let mut certificate = None;
        let mut resolved = Condition::new_true("ResolvedRefs", "ResolvedRefs");
        if mode == Some(ListenerMode::Https) && !is_refused {
            match self.certificate(&name, view, objects, now) {
                Ok(found) => certificate = Some(found),
                Err(condition) => resolved = condition,
            }
        }
        if let Some(kind) = invalid_kind {
            let message = format!("listeners of this protocol do not support {kind}");
            resolved = Condition::new_false("ResolvedRefs", "InvalidRouteKinds", message);
        }
        let is_usable =
            accepted.is_true && (certificate.is_some() || mode != Some(ListenerMode::Https));
        let programmed = if is_usable {
            Condition::new_true("Programmed", "Programmed")
        } else {
            Condition::new_false("Programmed", "Invalid", "the listener is not valid")
        };
        self.all.push(Listener {
            gateway: name,
            claims: claims.clone(),
            name: view.name.clone(),
            port: view.port,
            hostname,
            mode,
            certificate,
            route_kinds: kinds,
            namespaces: allowed_namespaces(view),
            conditions: vec![accepted, conflicted, resolved, programmed],
        });
    }

    /// The first certificate of a listener, because the proxy supports one certificate per
    /// hostname.
    fn certificate(
        &mut self,
        gateway: &ObjectName,
        view: &ListenerView,
        objects: &dyn GatewayObjects,
        now: Timestamp,
    ) -> Result<TlsCertificate, Condition> {
        let invalid = |message: String| {
            Condition::new_false("ResolvedRefs", "InvalidCertificateRef", message)
        };
        let references = view.tls.iter().flat_map(|t| &t.certificate_refs);
        let mut result = Err(invalid("the listener names no certificate".to_owned()));
        for reference in references {
            let kind = reference.kind.as_deref().unwrap_or("Secret");
            let name = &reference.name;
            if !reference.group.as_deref().unwrap_or_default().is_empty() || kind != "Secret" {
                return Err(invalid(format!("{kind} {name} is no Secret")));
            }
            let namespace = reference.namespace.as_ref().unwrap_or(&gateway.namespace);
            let secret = ObjectName::new(namespace, name);
            let from = ("Gateway", gateway.namespace.as_str());
            if !is_reference_permitted(from, ("Secret", &secret), objects) {
                let message = format!("no ReferenceGrant allows Secret {secret}");
                return Err(Condition::new_false(
                    "ResolvedRefs",
                    "RefNotPermitted",
                    message,
                ));
            }
            self.secrets.insert(secret.clone());
            let read = NamedCertificate::unexpired(&objects.secret(&secret), now);
            let read = read.map_err(|why| invalid(format!("Secret {secret} {why}")))?;
            result = result.or(Ok(read.certificate));
        }
        result
    }
}

/// Why the listener with this number in its namespace is not accepted, whatever its other settings.
fn refusal(view: &ListenerView, number: usize) -> Option<Condition> {
    let protocol = if view.protocol == "UDP" { "UDP" } else { "TCP" };
    if let Some(component) = reserved_ports::component(protocol, view.port) {
        let message = format!("port {} is reserved for {component}", view.port);
        return Some(Condition::new_false("Accepted", "PortUnavailable", message));
    }
    (number > NAMESPACE_LISTENERS_MAX).then(|| {
        let message =
            format!("the Gateways of a namespace can have {NAMESPACE_LISTENERS_MAX} listeners");
        Condition::new_false("Accepted", "TooManyListeners", message)
    })
}

/// Whether `spec.tls.frontend` admits only clients with a valid certificate on this port.
fn requires_client_certificates(gateway: &GatewayView, port: u16) -> bool {
    let frontend = &gateway.spec.tls["frontend"];
    let mut ports = frontend["perPort"].as_array().into_iter().flatten();
    let entry = ports.find(|entry| entry["port"] == port);
    let validation = &entry.map_or(&frontend["default"], |entry| &entry["tls"])["validation"];
    !validation.is_null() && validation["mode"] != "AllowInsecureFallback"
}

/// Returns the route kinds that a listener accepts, and a kind that it lists but cannot support, if
/// any.
fn route_kinds(
    view: &ListenerView,
    mode: Option<ListenerMode>,
) -> (Vec<RouteKind>, Option<String>) {
    let supported = mode.map(ListenerMode::kinds).unwrap_or_default();
    if view.allowed_routes.kinds.is_empty() {
        return (supported.to_vec(), None);
    }
    let (mut kinds, mut invalid) = (Vec::new(), None);
    for listed in &view.allowed_routes.kinds {
        let is_gateway_api = listed.group.as_deref().unwrap_or(GROUP) == GROUP;
        let found = supported
            .iter()
            .find(|k| is_gateway_api && k.name() == listed.kind);
        match found {
            Some(kind) => kinds.push(*kind),
            None => invalid = Some(listed.kind.clone()),
        }
    }
    (kinds, invalid)
}

fn allowed_namespaces(view: &ListenerView) -> AllowedNamespaces {
    let from = &view.allowed_routes.namespaces;
    match from.from.as_deref() {
        Some("All") => AllowedNamespaces::All,
        Some("Selector") => {
            let selector = from.selector.as_ref().and_then(|s| s.to_selector().ok());
            AllowedNamespaces::Selected(selector.unwrap_or_else(Selector::nothing))
        }
        _ => AllowedNamespaces::Same,
    }
}
