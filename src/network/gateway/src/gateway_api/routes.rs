//! Attaches Gateway API routes to the listeners of Gateways, and computes their `status.parents`.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kontiki_api::host_claims::HostClaims;
use kontiki_json::Value;
use serde::Deserialize;

use super::condition::{Condition, replace_own_statuses};
use super::listeners::{Listener, ListenerMode, Listeners};
use super::restrictions::refusals;
use super::rules::{RouteRules, RuleTranslator};
use super::{GROUP, hostname_intersection};
use crate::backends::BackendRef;
use crate::budget;
use crate::change::{ParentId, ParentKind};
use crate::config::TlsTermination;
use crate::objects::GatewayObjects;
use crate::problem::Problem;
use crate::views::ObjectName;
use crate::views::gateway_api::{Reference, RouteKind, RouteView};

/// A hostname of a listener that a route serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteAttachment {
    /// The intersection of the listener's and the route's hostname.
    pub hostname: String,
    /// The port of the proxy's socket.
    pub port: u16,
    /// The namespace of the Gateway.
    pub gateway_namespace: String,
    /// The hostname of the listener.
    pub listener_hostname: String,
    /// Whether the port serves this Gateway alone.
    pub has_own_address: bool,
    /// The Gateway, if it presents a certificate to backends.
    pub tls_client: Option<ObjectName>,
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
    /// Its restrictions that are not enforced.
    pub refusals: Vec<Problem>,
    /// Whether no parent accepts it. It is then attached only with the rules that refuse requests.
    pub is_rejected: bool,
    /// The ports and hostnames that the route is attached to.
    pub attachments: BTreeSet<RouteAttachment>,
    /// The listeners, by parent and name, each with the time since which a parent reference selects
    /// it.
    pub listeners: BTreeMap<(ParentId, String), String>,
    /// The Gateways of the listeners.
    pub gateways: BTreeSet<ObjectName>,
    /// The rules for each [`RouteAttachment::tls_client`], which has its own backends.
    pub rules: BTreeMap<Option<ObjectName>, RouteRules>,
    /// The backends that the route refers to.
    pub backends: BTreeSet<BackendRef>,
    /// The Services that it names, also those that it may not use.
    pub services: BTreeSet<ObjectName>,
    /// The status for each parent that the nodes serve.
    pub parent_statuses: Vec<ParentStatus>,
}

/// A parent reference to a Gateway or a ListenerSet.
pub(crate) struct RouteParent<'a> {
    raw: &'a Value,
    reference: Reference,
    pub(crate) id: ParentId,
}

pub(crate) fn parents(view: &RouteView) -> impl Iterator<Item = RouteParent<'_>> {
    view.spec.parent_refs.iter().filter_map(|raw| {
        let reference = Reference::deserialize(raw).ok()?;
        let mut kinds = [ParentKind::Gateway, ParentKind::ListenerSet].into_iter();
        let kind = kinds.find(|kind| reference.is(GROUP, kind.name()))?;
        let id = (kind, reference.object_name(&view.metadata.namespace));
        Some(RouteParent { raw, reference, id })
    })
}

fn served_parents<'a>(view: &'a RouteView, listeners: &Listeners) -> Vec<RouteParent<'a>> {
    Vec::from_iter(parents(view).filter(|parent| listeners.has_parent(&parent.id)))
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
    let attached = plan.listeners.keys();
    let attached =
        attached.flat_map(|(id, name)| listeners.of_parent(id).filter(move |l| l.name == *name));
    let certificates = attached.filter_map(|listener| listener.tls.as_ref());
    let certificate_bytes = certificates.map(TlsTermination::bytes).max();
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
    if let Some(problem) = &plan.problem {
        let refused = Condition::new_false("Accepted", problem.reason, &problem.message);
        rules.rejection = Some(refused);
    } else {
        plan.rules.insert(None, rules.translate(view, None));
        plan.refusals = refusals(view, &|name| objects.service(name));
    }
    plan.is_rejected = rules.rejection.is_some();
    let has_routes = plan.rules.values().any(|own| !own.http_routes.is_empty());
    for parent in parents {
        let accepted = match rules.rejection.clone() {
            Some(refused) if has_routes => {
                // The rejection is reported, whatever the listeners say.
                drop(plan.attach_to(kind, view, &parent, listeners, objects));
                Err(refused)
            }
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
    for RouteAttachment { tls_client, .. } in &plan.attachments {
        let entry = plan.rules.entry(tls_client.clone());
        entry.or_insert_with(|| rules.translate(view, tls_client.clone()));
    }
    (plan.backends, plan.services) = (rules.backends, rules.services);
    plan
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
            ..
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

    /// Attaches the route to all listeners of a parent that its reference selects.
    fn attach_to(
        &mut self,
        kind: RouteKind,
        view: &RouteView,
        parent: &RouteParent<'_>,
        listeners: &Listeners,
        objects: &dyn GatewayObjects,
    ) -> Result<(), Condition> {
        let reference = &parent.reference;
        let refuse = |reason, message: &str| Err(Condition::new_false("Accepted", reason, message));
        let mut found: Vec<&Listener> = listeners.of_parent(&parent.id).collect();
        found.retain(|l| {
            reference
                .section_name
                .as_ref()
                .is_none_or(|name| l.name == *name)
                && reference.port.is_none_or(|port| l.port == port)
        });
        if found.is_empty() {
            let message = format!("the {} has no such listener in force", parent.id.0.name());
            return refuse("NoMatchingParent", &message);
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
            self.gateways.insert(listener.gateway.clone());
            let listener_key = (listener.parent.clone(), listener.name.clone());
            let earlier = self.listeners.get(&listener_key);
            if earlier.is_none_or(|earlier| since < earlier.as_str()) {
                self.listeners.insert(listener_key, since.to_owned());
            }
            if let Some((port, _)) = listener.socket() {
                let gateway = &listener.gateway;
                let has_certificate = listeners
                    .gateways
                    .get(gateway)
                    .is_some_and(|g| g.client_certificate.is_some());
                self.attachments
                    .extend(hostnames.into_iter().map(|hostname| RouteAttachment {
                        port: port.number,
                        gateway_namespace: gateway.namespace.clone(),
                        listener_hostname: listener.hostname.clone(),
                        has_own_address: listener.has_own_address,
                        tls_client: has_certificate.then(|| gateway.clone()),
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
    let has_hostnames = listener.mode.is_some_and(ListenerMode::has_hostnames);
    if view.spec.hostnames.is_empty() || !has_hostnames {
        return [listener.hostname.clone()].into();
    }
    let names = view.spec.hostnames.iter().map(|h| h.to_lowercase());
    let common = names.filter_map(|h| hostname_intersection(&listener.hostname, &h));
    common.collect()
}
