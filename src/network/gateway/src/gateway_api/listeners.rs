//! Validates the listeners of Gateways and ListenerSets, and determines which routes each listener
//! accepts. No I/O.

mod conflicts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::host_claims::HostClaims;
use kontiki_api::labels::Selector;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_api::{ObjectMeta, reserved_ports};

use super::GROUP;
use super::condition::Condition;
use super::gateways::{ServedGateway, node_port, own_service};
use super::references::{CertificateResolver, ReferencedNames, unresolved};
use crate::budget::{LISTENER_TLS_BYTES_MAX, NAMESPACE_LISTENERS_MAX};
use crate::change::{ParentId, ParentKind};
use crate::config::{ListenerProtocol, ProxyListener, SocketPort, TlsTermination};
use crate::objects::GatewayObjects;
use crate::views::ObjectName;
use crate::views::gateway_api::{
    GatewayView, ListenerSetView, ListenerView, RouteKind, RouteNamespaces,
};

const NO_VALID_CA: &str = "NoValidCACertificate";

/// How a listener handles connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ListenerMode {
    Http,
    Https,
    TlsTerminate,
    TlsPassthrough,
    Tcp,
    Udp,
}

/// The namespaces from which a listener accepts routes, or a Gateway accepts ListenerSets.
#[derive(Clone, Debug, PartialEq)]
enum AllowedNamespaces {
    None,
    All,
    Only(String),
    Selected(Selector),
}

/// A listener of a Gateway that the nodes serve.
#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    /// The object that has the listener.
    pub parent: ParentId,
    /// The Gateway.
    pub gateway: ObjectName,
    /// The Gateway's claims, for the namespaces that it shares its hostnames with.
    pub claims: Arc<HostClaims>,
    /// Since when the Gateway has had the hostname, as RFC 3339 in UTC.
    pub hostname_since: String,
    /// Since when it has had the hostname with this port and protocol.
    since: String,
    /// The name in its parent.
    pub name: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The port of the proxy's socket; `None` until the Gateway's Service has one.
    pub socket_port: Option<u16>,
    /// Whether the socket serves this Gateway alone.
    pub has_own_address: bool,
    /// The hostname; empty for all.
    pub hostname: String,
    /// The mode; `None` if the protocol is not supported.
    pub mode: Option<ListenerMode>,
    /// The certificates of a listener that terminates TLS.
    pub tls: Option<TlsTermination>,
    /// The kinds of routes that the listener accepts.
    pub route_kinds: Vec<RouteKind>,
    namespaces: AllowedNamespaces,
    /// The false condition `Accepted`.
    pub refusal: Option<Condition>,
    /// The false condition `ResolvedRefs`.
    pub unresolved_ref: Option<Condition>,
    /// Whether another listener of the Gateway terminates TLS for some of its hostnames.
    has_overlapping_hostname: bool,
}

/// A ListenerSet that names a Gateway which the nodes serve.
#[derive(Clone, Debug, PartialEq)]
pub struct ServedListenerSet {
    /// The Gateway.
    pub gateway: ObjectName,
    /// The false condition `Accepted`, if the Gateway does not take its listeners.
    pub rejection: Option<Condition>,
}

/// The listeners of all Gateways that this gateway serves, and the objects that they refer to.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Listeners {
    /// The listeners, oldest Gateway first. Those of a Gateway are in their order of precedence.
    pub all: Vec<Listener>,
    /// The Gateways.
    pub gateways: BTreeMap<ObjectName, ServedGateway>,
    /// The ListenerSets.
    pub sets: BTreeMap<ObjectName, ServedListenerSet>,
    /// The objects with certificates.
    pub referenced: ReferencedNames,
    /// Whether the labels of Namespaces select routes or ListenerSets.
    pub uses_namespace_selector: bool,
}

impl ListenerMode {
    /// The mode of a listener; `None` if it is not supported.
    fn of(view: &ListenerView) -> Option<ListenerMode> {
        let tls_mode = view.tls.as_ref().and_then(|t| t.mode.as_deref());
        Some(
            match (view.protocol.as_str(), tls_mode.unwrap_or("Terminate")) {
                ("HTTP", _) => ListenerMode::Http,
                ("HTTPS", "Terminate") => ListenerMode::Https,
                ("TLS", "Terminate") => ListenerMode::TlsTerminate,
                ("TLS", "Passthrough") => ListenerMode::TlsPassthrough,
                ("TCP", _) => ListenerMode::Tcp,
                ("UDP", _) => ListenerMode::Udp,
                _ => return None,
            },
        )
    }

    /// The protocol of the listener's port.
    pub fn protocol(self) -> ListenerProtocol {
        match self {
            ListenerMode::Http => ListenerProtocol::Http,
            ListenerMode::Tcp => ListenerProtocol::Tcp,
            ListenerMode::Udp => ListenerProtocol::Udp,
            _ => ListenerProtocol::Tls,
        }
    }

    /// Whether connections are told apart by hostname.
    pub fn has_hostnames(self) -> bool {
        !matches!(self, ListenerMode::Tcp | ListenerMode::Udp)
    }

    fn terminates_tls(self) -> bool {
        matches!(self, ListenerMode::Https | ListenerMode::TlsTerminate)
    }

    fn kinds(self) -> &'static [RouteKind] {
        match self {
            ListenerMode::Http | ListenerMode::Https => &[RouteKind::Http, RouteKind::Grpc],
            ListenerMode::TlsTerminate | ListenerMode::TlsPassthrough => &[RouteKind::Tls],
            ListenerMode::Tcp => &[RouteKind::Tcp],
            ListenerMode::Udp => &[RouteKind::Udp],
        }
    }
}

impl ParentKind {
    /// The `kind` of the objects.
    pub fn name(self) -> &'static str {
        match self {
            ParentKind::Gateway => "Gateway",
            ParentKind::ListenerSet => "ListenerSet",
        }
    }
}

impl AllowedNamespaces {
    /// `own` is the namespace of the object with this field, and `default` the default of `from`.
    fn new(view: &RouteNamespaces, own: &str, default: &str) -> AllowedNamespaces {
        match view.from.as_deref().unwrap_or(default) {
            "All" => AllowedNamespaces::All,
            "Same" => AllowedNamespaces::Only(own.to_owned()),
            "Selector" => {
                let selector = view.selector.as_ref().and_then(|s| s.to_selector().ok());
                AllowedNamespaces::Selected(selector.unwrap_or_else(Selector::nothing))
            }
            _ => AllowedNamespaces::None,
        }
    }

    fn is_selector(&self) -> bool {
        matches!(self, AllowedNamespaces::Selected(_))
    }

    fn allows(&self, namespace: &str, objects: &dyn GatewayObjects) -> bool {
        match self {
            AllowedNamespaces::None => false,
            AllowedNamespaces::All => true,
            AllowedNamespaces::Only(own) => namespace == own,
            AllowedNamespaces::Selected(selector) => {
                let found = objects.namespace(namespace);
                found.is_some_and(|n| selector.matches(&n.metadata.labels))
            }
        }
    }
}

impl Listener {
    /// The port that clients connect to, if the protocol is supported.
    pub fn public_port(&self) -> Option<SocketPort> {
        Some(self.mode?.protocol().port(self.port))
    }

    /// Whether the listener keeps its port and hostname from others. One whose certificates are
    /// missing does, so that its clients never reach another Gateway.
    pub fn has_claim(&self) -> bool {
        let refusal = self.refusal.as_ref();
        refusal.is_none_or(|condition| condition.reason == NO_VALID_CA)
    }

    /// Whether the listener is accepted, and has the certificates that it needs.
    pub fn is_valid(&self) -> bool {
        let has_tls = |mode: ListenerMode| self.tls.is_some() || !mode.terminates_tls();
        self.refusal.is_none() && self.mode.is_some_and(has_tls)
    }

    /// The proxy's socket and how it is served; `None` if the listener cannot serve routes.
    pub fn socket(&self) -> Option<(SocketPort, ProxyListener)> {
        let protocol = self.mode.filter(|_| self.is_valid())?.protocol();
        let listener = ProxyListener {
            protocol,
            public_port: self.port,
        };
        Some((protocol.port(self.socket_port?), listener))
    }

    /// Whether the listener accepts routes from this namespace.
    pub fn allows_namespace(&self, namespace: &str, objects: &dyn GatewayObjects) -> bool {
        self.namespaces.allows(namespace, objects)
    }

    /// The reason why another listener takes precedence, if one does.
    pub fn conflict(&self) -> Option<&Condition> {
        self.refusal
            .as_ref()
            .filter(|c| conflicts::REASONS.contains(&c.reason))
    }

    /// The conditions for the status.
    pub fn conditions(&self) -> Vec<Condition> {
        let or_true = |condition: &Option<Condition>, kind| {
            condition
                .clone()
                .unwrap_or_else(|| Condition::new_true(kind, kind))
        };
        let conflicted = match self.conflict() {
            Some(refusal) => Condition {
                is_true: true,
                ..refusal.of_kind("Conflicted")
            },
            None => Condition::new_false("Conflicted", "NoConflicts", ""),
        };
        let programmed = if let Some(refusal) = self.conflict() {
            refusal.of_kind("Programmed")
        } else if !self.is_valid() {
            Condition::new_false("Programmed", "Invalid", "the listener is not valid")
        } else if self.socket_port.is_none() {
            Condition::new_false(
                "Programmed",
                "Pending",
                "the Gateway's Service lacks the port",
            )
        } else {
            Condition::new_true("Programmed", "Programmed")
        };
        let mut all = vec![
            or_true(&self.refusal, "Accepted"),
            conflicted,
            or_true(&self.unresolved_ref, "ResolvedRefs"),
            programmed,
        ];
        if self.has_overlapping_hostname {
            all.push(Condition::new_true(
                "OverlappingTLSConfig",
                "OverlappingHostnames",
            ));
        }
        all
    }

    /// Reads the certificates, and the CAs of the clients. One that cannot be used is left out.
    fn resolve_tls(
        &mut self,
        view: &ListenerView,
        gateway: &GatewayView,
        resolver: &mut CertificateResolver<'_>,
    ) {
        let mut tls = TlsTermination::default();
        let from = (self.parent.0.name(), self.parent.1.namespace.as_str());
        for reference in view.tls.iter().flat_map(|t| &t.certificate_refs) {
            match resolver.certificate(from, reference, "InvalidCertificateRef") {
                Ok(certificate) => tls.certificates.push(certificate),
                Err(condition) => drop(self.unresolved_ref.get_or_insert(condition)),
            }
        }
        let validation = gateway.spec.tls.frontend.validation(self.port);
        if let Some(validation) = validation.filter(|_| self.mode == Some(ListenerMode::Https)) {
            let mut ca_pem = String::new();
            for reference in &validation.ca_certificate_refs {
                match resolver.ca_certificates(("Gateway", &self.gateway.namespace), reference) {
                    Ok(pem) => ca_pem += &pem,
                    Err(condition) => drop(self.unresolved_ref.get_or_insert(condition)),
                }
            }
            if ca_pem.is_empty() {
                let message = "spec.tls.frontend has no valid CA for the clients of this port";
                self.refusal.get_or_insert(refused(NO_VALID_CA, message));
            }
            tls.client_ca_pem = Some(ca_pem);
            tls.admits_all_clients = validation.is_insecure();
        }
        let invalid = |message: String| unresolved("InvalidCertificateRef", message);
        if tls.certificates.is_empty() {
            let message = "the listener names no certificate".to_owned();
            self.unresolved_ref.get_or_insert(invalid(message));
        } else if tls.bytes() > LISTENER_TLS_BYTES_MAX {
            let limit = LISTENER_TLS_BYTES_MAX >> 10;
            let message = format!("the certificates of a listener can have {limit} KiB together");
            self.unresolved_ref = Some(invalid(message));
        } else {
            self.tls = Some(tls);
        }
    }
}

fn refused(reason: &'static str, message: impl Into<String>) -> Condition {
    Condition::new_false("Accepted", reason, message)
}

fn age(metadata: &ObjectMeta) -> (Option<String>, ObjectName) {
    (
        metadata.creation_timestamp.clone(),
        ObjectName::of(metadata),
    )
}

/// The ListenerSets of each Gateway, oldest first.
fn sets_by_gateway(
    objects: &dyn GatewayObjects,
) -> BTreeMap<ObjectName, Vec<Arc<ListenerSetView>>> {
    let mut sets = objects.listener_sets();
    sets.retain(|set| set.spec.parent_ref.is(GROUP, "Gateway"));
    sets.sort_by_cached_key(|set| age(&set.metadata));
    let mut by_gateway: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for set in sets {
        let gateway = set.spec.parent_ref.object_name(&set.metadata.namespace);
        by_gateway.entry(gateway).or_default().push(set);
    }
    by_gateway
}

/// Collects the listeners of one Gateway after another.
struct Validator<'a> {
    out: Listeners,
    resolver: CertificateResolver<'a>,
    /// The number of listeners so far, by namespace.
    counts: BTreeMap<String, usize>,
}

impl Listeners {
    /// Validates the listeners of all Gateways. `ingress_ports` are the ports of Ingresses, which a
    /// listener can share only with the same protocol.
    pub fn validate(
        objects: &dyn GatewayObjects,
        ingress_ports: &BTreeMap<SocketPort, ProxyListener>,
        now: Timestamp,
    ) -> Listeners {
        let mut classes = objects.gateway_classes();
        classes.retain(|c| c.spec.controller_name == GATEWAY_CONTROLLER_NAME);
        let mut gateways = objects.gateways();
        gateways.sort_by_cached_key(|gateway| age(&gateway.metadata));
        let mut sets = sets_by_gateway(objects);
        let names = ReferencedNames::default();
        let mut validator = Validator {
            out: Listeners::default(),
            resolver: CertificateResolver {
                objects,
                now,
                names,
            },
            counts: BTreeMap::new(),
        };
        for gateway in &gateways {
            let class_name = &gateway.spec.gateway_class_name;
            let Some(class) = classes.iter().find(|c| c.metadata.name == *class_name) else {
                continue;
            };
            let name = ObjectName::of(&gateway.metadata);
            let served = ServedGateway::new(gateway, class, &mut validator.resolver);
            let own = (
                ParentKind::Gateway,
                &gateway.metadata,
                &*gateway.spec.listeners,
            );
            validator.add_listeners(gateway, &served, own);
            for set in sets.remove(&name).unwrap_or_default() {
                validator.add_set(gateway, &served, &set);
            }
            validator.out.gateways.insert(name, served);
        }
        let mut out = validator.out;
        out.referenced = validator.resolver.names;
        out.uses_namespace_selector |= out.all.iter().any(|l| l.namespaces.is_selector());
        conflicts::refuse_conflicting(&mut out.all, ingress_ports);
        out
    }

    /// The Gateways and ListenerSets that differ in anything on which their routes depend.
    pub fn parents_that_differ(&self, other: &Listeners) -> BTreeSet<ParentId> {
        let [own, others] = [self, other].map(|listeners| {
            let mut by_parent = BTreeMap::new();
            for (name, gateway) in &listeners.gateways {
                by_parent.insert(
                    (ParentKind::Gateway, name),
                    (Some(gateway), None, Vec::new()),
                );
            }
            for (name, set) in &listeners.sets {
                let gateway = listeners.gateways.get(&set.gateway);
                by_parent.insert(
                    (ParentKind::ListenerSet, name),
                    (gateway, Some(set), Vec::new()),
                );
            }
            for listener in &listeners.all {
                let parent = by_parent.entry((listener.parent.0, &listener.parent.1));
                parent.or_default().2.push(listener);
            }
            by_parent
        });
        let changed = own
            .iter()
            .filter(|(id, parent)| others.get(*id) != Some(*parent));
        let added = others.keys().filter(|id| !own.contains_key(*id));
        let ids = changed.map(|(id, _)| id).chain(added);
        ids.map(|(kind, name)| (*kind, (*name).clone())).collect()
    }

    /// Whether this is a Gateway that the nodes serve, or a ListenerSet that names one.
    pub fn has_parent(&self, (kind, name): &ParentId) -> bool {
        match kind {
            ParentKind::Gateway => self.gateways.contains_key(name),
            ParentKind::ListenerSet => self.sets.contains_key(name),
        }
    }
}

impl Validator<'_> {
    fn add_set(&mut self, gateway: &GatewayView, served: &ServedGateway, set: &ListenerSetView) {
        let namespaces = &gateway.spec.allowed_listeners.namespaces;
        let namespaces = AllowedNamespaces::new(namespaces, &gateway.metadata.namespace, "None");
        self.out.uses_namespace_selector |= namespaces.is_selector();
        let rejection = if !namespaces.allows(&set.metadata.namespace, self.resolver.objects) {
            let message = "spec.allowedListeners of the Gateway does not include this namespace";
            Some(refused("NotAllowed", message))
        } else if served.rejection.is_some() {
            Some(refused("ParentNotAccepted", "the Gateway is not accepted"))
        } else {
            let parent = (ParentKind::ListenerSet, &set.metadata, &*set.spec.listeners);
            self.add_listeners(gateway, served, parent);
            None
        };
        let gateway = ObjectName::of(&gateway.metadata);
        let served = ServedListenerSet { gateway, rejection };
        self.out.sets.insert(ObjectName::of(&set.metadata), served);
    }

    fn add_listeners(
        &mut self,
        gateway: &GatewayView,
        served: &ServedGateway,
        (kind, metadata, views): (ParentKind, &ObjectMeta, &[ListenerView]),
    ) {
        let name = ObjectName::of(&gateway.metadata);
        let service = own_service(&name, self.resolver.objects);
        let claims = Arc::new(HostClaims::of(&gateway.metadata));
        let parent_claims = HostClaims::of(metadata);
        let count = self.counts.entry(metadata.namespace.clone()).or_default();
        for view in views {
            *count += 1;
            let mode = ListenerMode::of(view);
            let hostname = view
                .hostname
                .as_ref()
                .filter(|_| mode.is_some_and(ListenerMode::has_hostnames));
            let hostname = hostname.map_or_default(|name| name.to_lowercase());
            let since = parent_claims.listener_since(&view.protocol, view.port, &hostname);
            let (route_kinds, invalid_kind) = route_kinds(view, mode);
            let namespaces = &view.allowed_routes.namespaces;
            let mut listener = Listener {
                parent: (kind, ObjectName::of(metadata)),
                gateway: name.clone(),
                claims: claims.clone(),
                hostname_since: parent_claims
                    .since(&hostname)
                    .max(&claims.created_at)
                    .to_owned(),
                since: since.max(&claims.created_at).to_owned(),
                name: view.name.clone(),
                port: view.port,
                socket_port: Some(view.port),
                has_own_address: served.has_own_address,
                hostname,
                mode,
                tls: None,
                route_kinds,
                namespaces: AllowedNamespaces::new(namespaces, &metadata.namespace, "Same"),
                refusal: refusal(view, *count, served),
                unresolved_ref: None,
                has_overlapping_hostname: false,
            };
            if served.has_own_address {
                let both = service.as_ref().zip(listener.public_port());
                listener.socket_port = both.and_then(|(service, port)| node_port(service, port));
            }
            if listener.refusal.is_none() && mode.is_some_and(ListenerMode::terminates_tls) {
                listener.resolve_tls(view, gateway, &mut self.resolver);
            }
            if let Some(kind) = invalid_kind {
                let message = format!("listeners of this protocol do not support {kind}");
                listener.unresolved_ref = Some(unresolved("InvalidRouteKinds", message));
            }
            self.out.all.push(listener);
        }
    }
}

/// Why the listener with this number in its namespace is not accepted, whatever the others are.
fn refusal(view: &ListenerView, number: usize, gateway: &ServedGateway) -> Option<Condition> {
    let protocol = if view.protocol == "UDP" { "UDP" } else { "TCP" };
    Some(if gateway.rejection.is_some() {
        refused("Invalid", "the Gateway is not accepted")
    } else if ListenerMode::of(view).is_none() {
        let message = format!("protocol {} is not supported", view.protocol);
        refused("UnsupportedProtocol", message)
    } else if let Some(component) = reserved_ports::component(protocol, view.port)
        && !gateway.has_own_address
    {
        let message = format!("port {} is reserved for {component}", view.port);
        refused("PortUnavailable", message)
    } else if number > NAMESPACE_LISTENERS_MAX {
        let message = format!("a namespace can have {NAMESPACE_LISTENERS_MAX} listeners");
        refused("TooManyListeners", message)
    } else {
        // An option of another implementation may be what protects the listener.
        let option = view.tls.as_ref()?.options.keys().next()?;
        let message = format!("the TLS option {option} is not supported; remove it");
        refused("UnsupportedValue", message)
    })
}

/// Returns the route kinds that a listener accepts, and a kind that it lists but cannot support, if
/// any.
fn route_kinds(
    view: &ListenerView,
    mode: Option<ListenerMode>,
) -> (Vec<RouteKind>, Option<String>) {
    let supported = mode.map_or_default(ListenerMode::kinds);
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
