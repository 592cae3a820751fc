//! Attaches Gateway API routes to the listeners of Gateways, and computes their `status.parents`.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kontiki_api::host_claims::HostClaims;
use kontiki_json::Value;
use serde::Deserialize;

use super::condition::{Condition, replace_own_statuses};
use super::listeners::{Listener, ListenerMode, Listeners};
use super::rules::RuleTranslator;
use super::{GROUP, hostname_intersection};
use crate::backends::BackendRef;
use crate::budget;
use crate::config::WeightedBackend;
use crate::objects::GatewayObjects;
use crate::precedence::RankedRoute;
use crate::problem::Problem;
use crate::views::ObjectName;
use crate::views::gateway_api::{Reference, RouteKind, RouteView};

/// A hostname of a listener that a route serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteAttachment {
    /// The intersection of the listener's and the route's hostname.
    pub hostname: String,
    /// The port.
    pub port: u16,
    /// The namespace of the Gateway.
    pub gateway_namespace: String,
    /// The hostname of the listener.
    pub listener_hostname: String,
}

/// A parent of a route, with the route's conditions for that parent.
#[derive(Clone, Debug, PartialEq)]
pub struct ParentStatus {
    parent: Value,
    conditions: Vec<Condition>,
}

/// A translated route: its attachments, rules, backends and status.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoutePlan {
    /// The age of the route and of its hostnames.
    pub claims: HostClaims,
    /// Why the route is not translated.
    pub problem: Option<Problem>,
    /// The ports and hostnames that the route is attached to.
    pub attachments: BTreeSet<RouteAttachment>,
    /// The listeners, by Gateway and name, each with the time since which a parent reference
    /// selects it.
    pub listeners: BTreeMap<(ObjectName, String), String>,
    /// The routes for HTTP.
    pub http_routes: Vec<RankedRoute>,
    /// The backends for TLS, TCP and UDP.
    pub stream_backends: Vec<WeightedBackend>,
    /// The backends that the route refers to.
    pub backends: BTreeSet<BackendRef>,
    /// The status for each parent that the nodes serve.
    pub parent_statuses: Vec<ParentStatus>,
}

/// A parent reference to a Gateway that the nodes serve.
struct ServedParent<'a> {
    raw: &'a Value,
    reference: Reference,
    gateway: ObjectName,
}

fn served_parents<'a>(view: &'a RouteView, listeners: &Listeners) -> Vec<ServedParent<'a>> {
    let name = ObjectName::of(&view.metadata);
    let parent = |raw: &'a Value| {
        let reference = Reference::deserialize(raw).ok()?;
        let gateway = gateway_of(&reference, &name, listeners)?;
        Some(ServedParent {
            raw,
            reference,
            gateway,
        })
    };
    view.spec.parent_refs.iter().filter_map(parent).collect()
}

/// The size of a route in the unit of the budget; `None` if it has no parent that the nodes serve.
pub fn size(
    kind: RouteKind,
    view: &RouteView,
    listeners: &Listeners,
    objects: &dyn GatewayObjects,
) -> Option<u64> {
    let parents = served_parents(view, listeners);
    let mut plan = RoutePlan::default();
    for parent in &parents {
        // A parent that refuses the route adds nothing to its size.
        drop(plan.attach_to(kind, view, parent, listeners, objects));
    }
    let attached = listeners.all.iter().filter(|l| {
        plan.listeners
            .keys()
            .any(|(g, name)| *g == l.gateway && *name == l.name)
    });
    let certificates = attached.filter_map(|listener| listener.certificate.as_ref());
    let certificate_bytes = certificates
        .map(|c| c.chain_pem.len() + c.key_pem.len())
        .max();
    let size = || budget::route_size(view, plan.attachments.len(), certificate_bytes.unwrap_or(0));
    (!parents.is_empty()).then(size)
}

/// Translates a route, and attaches it to listeners. With a `problem`, every parent refuses it.
pub fn attach(
    kind: RouteKind,
    view: &RouteView,
    listeners: &Listeners,
    objects: &dyn GatewayObjects,
    problem: Option<Problem>,
) -> RoutePlan {
    let name = ObjectName::of(&view.metadata);
    let mut plan = RoutePlan {
        claims: HostClaims::of(&view.metadata),
        problem,
        ..RoutePlan::default()
    };
    let parents = served_parents(view, listeners);
    if parents.is_empty() {
        return plan;
    }
    let mut rules = RuleTranslator::new(kind, &name, objects);
    match (&plan.problem, kind) {
        (Some(problem), _) => {
            let refused = Condition::new_false("Accepted", problem.reason, &problem.message);
            rules.rejection = Some(refused);
        }
        (None, RouteKind::Http | RouteKind::Grpc) => plan.http_routes = rules.http_routes(view),
        (None, RouteKind::Tls | RouteKind::Tcp | RouteKind::Udp) => {
            plan.stream_backends = rules.stream_backends(view);
        }
    }
    for parent in parents {
        let accepted = match rules.rejection.clone() {
            Some(refused) => Err(refused),
            None => plan.attach_to(kind, view, &parent, listeners, objects),
        };
        let accepted = accepted.err();
        let accepted = accepted.unwrap_or_else(|| Condition::new_true("Accepted", "Accepted"));
        plan.parent_statuses.push(ParentStatus {
            parent: parent.raw.clone(),
            conditions: vec![accepted, rules.resolved_refs.clone()],
        });
    }
    plan.backends = rules.backends;
    plan
}

/// The Gateway of a parent reference, if the nodes serve it.
fn gateway_of(
    reference: &Reference,
    route: &ObjectName,
    listeners: &Listeners,
) -> Option<ObjectName> {
    let group = reference.group.as_deref().unwrap_or(GROUP);
    let kind = reference.kind.as_deref().unwrap_or("Gateway");
    let namespace = reference.namespace.as_ref().unwrap_or(&route.namespace);
    let gateway = ObjectName::new(namespace, &reference.name);
    let is_served =
        (group, kind) == (GROUP, "Gateway") && listeners.gateway_names.contains(&gateway);
    is_served.then_some(gateway)
}

impl RouteAttachment {
    /// The name under which the proxy has the routes of this attachment, if its hostname is a
    /// wildcard or empty.
    pub fn shared_routes_name(&self) -> String {
        let RouteAttachment {
            hostname,
            port,
            gateway_namespace,
            listener_hostname,
        } = self;
        format!("/{hostname}/{port}/{gateway_namespace}/{listener_hostname}")
    }
}

impl RoutePlan {
    /// The attachments with this hostname.
    pub fn attachments_to<'a>(
        &'a self,
        hostname: &'a str,
    ) -> impl Iterator<Item = &'a RouteAttachment> {
        let first = RouteAttachment {
            hostname: hostname.to_owned(),
            ..RouteAttachment::default()
        };
        let from = self.attachments.range(first..);
        from.take_while(move |attachment| attachment.hostname == hostname)
    }

    /// Attaches the route to all listeners of a Gateway that the parent reference selects.
    fn attach_to(
        &mut self,
        kind: RouteKind,
        view: &RouteView,
        parent: &ServedParent<'_>,
        listeners: &Listeners,
        objects: &dyn GatewayObjects,
    ) -> Result<(), Condition> {
        let (reference, gateway) = (&parent.reference, &parent.gateway);
        let refuse = |reason, message: &str| Err(Condition::new_false("Accepted", reason, message));
        let mut found: Vec<&Listener> = listeners.all.iter().collect();
        found.retain(|l| {
            l.gateway == *gateway
                && reference
                    .section_name
                    .as_ref()
                    .is_none_or(|name| l.name == *name)
                && reference.port.is_none_or(|port| l.port == port)
        });
        if found.is_empty() {
            return refuse("NoMatchingParent", "the Gateway has no such listener");
        }
        let namespace = &view.metadata.namespace;
        found.retain(|l| l.route_kinds.contains(&kind) && l.allows_namespace(namespace, objects));
        if found.is_empty() {
            return refuse(
                "NotAllowedByListeners",
                "no listener allows this kind of route from this namespace",
            );
        }
        let mut is_attached = false;
        let since = self.claims.parent_since(namespace, parent.raw);
        for listener in found {
            let hostnames = common_hostnames(view, listener);
            if hostnames.is_empty() {
                continue;
            }
            is_attached = true;
            let listener_key = (listener.gateway.clone(), listener.name.clone());
            let earlier = self.listeners.get(&listener_key);
            if earlier.is_none_or(|earlier| since < earlier.as_str()) {
                self.listeners.insert(listener_key, since.to_owned());
            }
            if listener.is_programmed() {
                self.attachments
                    .extend(hostnames.into_iter().map(|hostname| RouteAttachment {
                        port: listener.port,
                        gateway_namespace: gateway.namespace.clone(),
                        listener_hostname: listener.hostname.clone(),
                        hostname,
                    }));
            }
        }
        if is_attached {
            return Ok(());
        }
        refuse(
            "NoMatchingListenerHostname",
            "no listener hostname matches the route's hostnames",
        )
    }

    /// Returns `status.parents`: the current entries of other controllers, followed by this
    /// controller's entries.
    pub fn parent_statuses(&self, view: &RouteView, now: Timestamp) -> Vec<Value> {
        let own = self.parent_statuses.iter();
        let own = own.map(|status| (status.parent.clone(), status.conditions.as_slice()));
        let (current, generation) = (&view.status.parents, view.metadata.generation);
        replace_own_statuses(current, "parentRef", own, generation, now)
    }
}

/// The hostnames that a route and a listener have in common. The empty name stands for all
/// hostnames, and is used for TCP and UDP listeners.
fn common_hostnames(view: &RouteView, listener: &Listener) -> BTreeSet<String> {
    let has_hostnames = !matches!(listener.mode, Some(ListenerMode::Tcp | ListenerMode::Udp));
    if view.spec.hostnames.is_empty() || !has_hostnames {
        return [listener.hostname.clone()].into();
    }
    let names = view.spec.hostnames.iter().map(|h| h.to_lowercase());
    let common = names.filter_map(|h| hostname_intersection(&listener.hostname, &h));
    common.collect()
}
