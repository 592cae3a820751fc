//! Validates a Gateway or a ListenerSet and its listeners, apart from their conflicts. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_api::host_claims::HostClaims;
use kontiki_api::well_known::GATEWAY_CONTROLLER_NAME;
use kontiki_api::{ObjectMeta, reserved_ports};

use super::listener::{
    Age, AllowedNamespaces, Listener, ListenerMode, NO_VALID_CA, PROTOCOL_CONFLICT, Rank, refused,
};
use crate::budget::{LISTENER_TLS_BYTES_MAX, NAMESPACE_LISTENERS_MAX};
use crate::change::{GatewayObjectChange as Change, ParentId, ParentKind};
use crate::config::{ProxyListener, SocketPort, TlsTermination};
use crate::gateway_api::GROUP;
use crate::gateway_api::condition::Condition;
use crate::gateway_api::gateways::{ServedGateway, node_port, own_service};
use crate::gateway_api::references::{CertificateResolver, unresolved};
use crate::views::ObjectName;
use crate::views::gateway_api::{GatewayView, ListenerSetView, ListenerView, RouteKind};

/// A ListenerSet that names a Gateway which the nodes serve.
#[derive(Clone, Debug, PartialEq)]
pub struct ServedListenerSet {
    /// The Gateway.
    pub gateway: ObjectName,
    /// The false condition `Accepted`, if the Gateway does not take its listeners.
    pub rejection: Option<Condition>,
}

/// A Gateway that the nodes serve, or a ListenerSet that names one.
pub(super) struct Parent {
    pub(super) id: ParentId,
    gateway: Arc<GatewayView>,
    set_view: Option<Arc<ListenerSetView>>,
    pub(super) served: ServedGateway,
    pub(super) set: Option<ServedListenerSet>,
    /// Whether labels of Namespaces decide on the ListenerSet.
    pub(super) is_selected: bool,
}

fn age(metadata: &ObjectMeta) -> Age {
    (
        metadata.creation_timestamp.clone(),
        ObjectName::of(metadata),
    )
}

impl Parent {
    /// Reads the object; `None` if it is not served.
    pub(super) fn read(id: &ParentId, resolver: &mut CertificateResolver<'_>) -> Option<Parent> {
        let objects = resolver.objects;
        let set_view = match id.0 {
            ParentKind::Gateway => None,
            ParentKind::ListenerSet => {
                let set = objects.listener_set(&id.1)?;
                Some(set.spec.parent_ref.is(GROUP, "Gateway").then_some(set)?)
            }
        };
        let mut name = id.1.clone();
        if let Some(set) = &set_view {
            name = set.spec.parent_ref.object_name(&id.1.namespace);
            (resolver.causes).insert(Change::Parent((ParentKind::Gateway, name.clone())));
        }
        let gateway = objects.gateway(&name)?;
        let class = objects.gateway_classes().into_iter().find(|class| {
            class.metadata.name == gateway.spec.gateway_class_name
                && class.spec.controller_name == GATEWAY_CONTROLLER_NAME
        })?;
        let served = ServedGateway::new(&gateway, &class, resolver);
        let allowed = &gateway.spec.allowed_listeners.namespaces;
        let allowed = AllowedNamespaces::new(allowed, &name.namespace, "None");
        let is_selected = set_view.is_some() && allowed.is_selector();
        if is_selected {
            resolver
                .causes
                .insert(Change::Namespace(id.1.namespace.clone()));
        }
        let set = set_view.is_some().then(|| {
            let rejection = if allowed.allows(&id.1.namespace, objects) {
                let of_gateway = served.rejection.as_ref();
                of_gateway.map(|_| refused("ParentNotAccepted", "the Gateway is not accepted"))
            } else {
                let message =
                    "spec.allowedListeners of the Gateway does not include this namespace";
                Some(refused("NotAllowed", message))
            };
            ServedListenerSet {
                gateway: name,
                rejection,
            }
        });
        Some(Parent {
            id: id.clone(),
            gateway,
            set_view,
            served,
            set,
            is_selected,
        })
    }

    /// The object with the listeners, and those of them that are in force.
    fn views(&self) -> (&ObjectMeta, &[ListenerView]) {
        match self.set_view.as_ref().zip(self.set.as_ref()) {
            None => (&self.gateway.metadata, &self.gateway.spec.listeners),
            Some((view, set)) if set.rejection.is_some() => (&view.metadata, &[]),
            Some((view, _)) => (&view.metadata, &view.spec.listeners),
        }
    }

    /// The ranks of its listeners.
    pub(super) fn ranks(&self) -> impl Iterator<Item = Rank> + use<> {
        let set = self.set_view.as_ref().map(|set| age(&set.metadata));
        let ages = Arc::new((age(&self.gateway.metadata), set));
        (0..self.views().1.len()).map(move |position| Rank(ages.clone(), position))
    }

    /// Validates its listeners. `first_excess` is the first one that its namespace may not have.
    /// `ingress_ports` can be shared only with the same protocol.
    pub(super) fn listeners(
        &self,
        first_excess: Option<&Rank>,
        ingress_ports: &BTreeMap<SocketPort, ProxyListener>,
        resolver: &mut CertificateResolver<'_>,
    ) -> Vec<Listener> {
        let (gateway, served, (metadata, views)) = (&*self.gateway, &self.served, self.views());
        let name = ObjectName::of(&gateway.metadata);
        let service = own_service(&name, resolver.objects);
        let claims = Arc::new(HostClaims::of(&gateway.metadata));
        let parent_claims = HostClaims::of(metadata);
        let mut listeners = Vec::new();
        for (view, rank) in views.iter().zip(self.ranks()) {
            let is_excess = first_excess.is_some_and(|first| rank >= *first);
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
                rank,
                parent: self.id.clone(),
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
                own_refusal: refusal(view, is_excess, served),
                conflict: None,
                unresolved_ref: None,
                has_overlapping_hostname: false,
            };
            if served.has_own_address {
                let both = service.as_ref().zip(listener.public_port());
                listener.socket_port = both.and_then(|(service, port)| node_port(service, port));
            }
            if listener.own_refusal.is_none() && mode.is_some_and(ListenerMode::terminates_tls) {
                listener.resolve_tls(view, gateway, resolver);
            }
            if let Some(kind) = invalid_kind {
                let message = format!("listeners of this protocol do not support {kind}");
                listener.unresolved_ref = Some(unresolved("InvalidRouteKinds", message));
            }
            listener.refuse_port_of_ingresses(ingress_ports);
            listeners.push(listener);
        }
        listeners
    }
}

impl Listener {
    fn refuse_port_of_ingresses(&mut self, ingress_ports: &BTreeMap<SocketPort, ProxyListener>) {
        if let Some((mode, number)) = self.mode.zip(self.socket_port)
            && let Some((port, ingresses)) =
                ingress_ports.get_key_value(&mode.protocol().port(number))
            && self.may_claim()
            && (self.has_own_address || ingresses.protocol != mode.protocol())
        {
            let message = format!("Ingresses have port {port} of the nodes for another protocol");
            self.own_refusal = Some(refused(PROTOCOL_CONFLICT, message));
        }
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
                self.own_refusal
                    .get_or_insert(refused(NO_VALID_CA, message));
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

/// Why a listener is not accepted, whatever the others are.
fn refusal(view: &ListenerView, is_excess: bool, gateway: &ServedGateway) -> Option<Condition> {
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
    } else if is_excess {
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
