//! Holds the translated Gateway API listeners and routes, indexed by the hostnames that they serve.
//! No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::covering_wildcards;
use super::listeners::{Listener, ListenerMode, Listeners};
use super::routes::{RouteAttachment, RoutePlan};
use super::rules::RouteRules;
use crate::change::{ParentId, RouteId};
use crate::config::{ProxyListener, SocketPort, TlsMode, WeightedBackend};
use crate::ownership::{HostClaim, HostOwners};
use crate::precedence::RankedRoute;
use crate::views::ObjectName;
use crate::views::gateway_api::RouteKind;

/// The TLS mode and routes that the listeners of a port serve for a hostname.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListenerHost {
    /// How TLS connections are handled.
    pub tls: Option<TlsMode>,
    /// The routes for the hostname itself.
    pub routes: Vec<RankedRoute>,
    /// The names of the routes of wildcards that match the hostname, most specific first. They
    /// receive the requests that `routes` does not match.
    pub fallbacks: Vec<String>,
    /// The hostname of the Gateway's listener.
    pub listener_hostname: Option<String>,
}

/// A route at one hostname of a listener.
#[derive(Clone, Copy, Debug)]
pub struct AttachedRoute<'a> {
    /// Kind and name of the route.
    pub id: &'a RouteId,
    /// The route.
    pub route: &'a RoutePlan,
    /// Where it is attached.
    pub attachment: &'a RouteAttachment,
}

impl AttachedRoute<'_> {
    fn uses(&self, listener: &Listener) -> bool {
        self.attachment.gateway_namespace == listener.gateway.namespace
            && self.attachment.listener_hostname == listener.hostname
    }

    /// Whether the route may serve the hostname: its own namespace may, or that of its Gateway. At
    /// a Gateway's own address, hostnames have no owners.
    pub fn is_allowed(&self, owners: &HostOwners) -> bool {
        self.attachment.has_own_address
            || owners.allows(&self.id.1.namespace)
            || owners.allows(&self.attachment.gateway_namespace)
    }

    /// The rules of the route at this listener.
    pub fn rules(&self) -> &RouteRules {
        &self.route.rules[&self.attachment.tls_client]
    }
}

/// Listeners and routes.
#[derive(Debug, Default)]
pub struct GatewayState {
    listeners: Listeners,
    routes: BTreeMap<RouteId, RoutePlan>,
    /// The attached routes, by hostname.
    by_host: BTreeMap<String, BTreeSet<RouteId>>,
    /// The number of accepted routes, by the parent and the name of a listener.
    attached_counts: BTreeMap<(ParentId, String), usize>,
}

impl GatewayState {
    /// Whether there is no Gateway.
    pub fn is_empty(&self) -> bool {
        self.listeners.gateways.is_empty()
    }

    /// The listeners.
    pub fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    /// The routes that refer to a Gateway that this gateway serves.
    pub fn routes(&self) -> &BTreeMap<RouteId, RoutePlan> {
        &self.routes
    }

    /// The number of accepted routes of a listener.
    pub fn attached_route_count(&self, listener: &Listener) -> usize {
        let key = (listener.parent.clone(), listener.name.clone());
        self.attached_counts.get(&key).copied().unwrap_or(0)
    }

    /// The listeners, to update them.
    pub fn listeners_mut(&mut self) -> &mut Listeners {
        &mut self.listeners
    }

    /// Replaces a route, and adds its old and new hostnames to `hosts`. Returns the old one if it
    /// has changed, which is empty if the route is new.
    pub fn set_route(
        &mut self,
        id: &RouteId,
        new: Option<RoutePlan>,
        hosts: &mut BTreeSet<String>,
    ) -> Option<RoutePlan> {
        let new = new.filter(|route| !route.parent_statuses.is_empty());
        if self.routes.get(id) == new.as_ref() {
            return None;
        }
        let old = self.routes.remove(id).unwrap_or_default();
        for RouteAttachment { hostname, .. } in &old.attachments {
            if let Some(route_ids) = self.by_host.get_mut(hostname) {
                route_ids.remove(id);
                if route_ids.is_empty() {
                    self.by_host.remove(hostname);
                }
            }
            hosts.insert(hostname.clone());
        }
        for key in old.listeners.keys().filter(|_| !old.is_rejected) {
            if let Some(count) = self.attached_counts.remove(key).filter(|count| *count > 1) {
                self.attached_counts.insert(key.clone(), count - 1);
            }
        }
        if let Some(new) = new {
            for RouteAttachment { hostname, .. } in &new.attachments {
                let route_ids = self.by_host.entry(hostname.clone()).or_default();
                route_ids.insert(id.clone());
                hosts.insert(hostname.clone());
            }
            for key in new.listeners.keys().filter(|_| !new.is_rejected) {
                *self.attached_counts.entry(key.clone()).or_default() += 1;
            }
            self.routes.insert(id.clone(), new);
        }
        Some(old)
    }

    /// All hostnames of listeners and routes.
    pub fn hostnames(&self) -> impl Iterator<Item = &String> {
        let listeners = self.listeners.all().map(|l| &l.hostname);
        listeners.chain(self.by_host.keys())
    }

    /// The sockets of the listeners.
    pub fn ports(&self) -> BTreeMap<SocketPort, ProxyListener> {
        self.listeners.all().filter_map(Listener::socket).collect()
    }

    /// The programmed listeners that match a hostname, by the port of their socket. Those of a port
    /// are of one Gateway.
    fn listeners_for(&self, hostname: &str) -> BTreeMap<u16, Vec<&Listener>> {
        let mut by_port: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for listener in self.listeners.covering(hostname) {
            if let Some((port, _)) = listener.socket()
                && listener.mode.is_some_and(ListenerMode::has_hostnames)
            {
                by_port.entry(port.number).or_default().push(listener);
            }
        }
        by_port
    }

    /// The attachments with exactly this hostname, each with its route, oldest route first.
    pub fn attached<'a>(&'a self, hostname: &'a str) -> Vec<AttachedRoute<'a>> {
        let ids = self.by_host.get(hostname).into_iter().flatten();
        let mut routes: Vec<_> = ids.filter_map(|id| self.routes.get_key_value(id)).collect();
        routes.sort_by_key(|(id, route)| (&route.claims.created_at, *id));
        let attachments = |(id, route): (&'a RouteId, &'a RoutePlan)| {
            let all = route.attachments_to(hostname);
            all.map(move |attachment| AttachedRoute {
                id,
                route,
                attachment,
            })
        };
        routes.into_iter().flat_map(attachments).collect()
    }

    /// The claims of listeners and routes on a hostname at the addresses of the nodes. A route
    /// claims for its Gateway, which shares the hostname with it.
    pub fn claims<'a>(&'a self, hostname: &'a str) -> Vec<HostClaim<'a>> {
        let claim = |listener: &'a Listener| HostClaim {
            since: &listener.hostname_since,
            namespace: &listener.gateway.namespace,
            shared_with: &listener.claims.shared_with,
        };
        let by_port = self.listeners_for(hostname);
        let listeners = by_port.values().flatten().copied();
        let mut out: Vec<_> = listeners
            .filter(|l| l.hostname == hostname && !l.has_own_address)
            .map(claim)
            .collect();
        for attached in self.attached(hostname) {
            let listeners = by_port
                .get(&attached.attachment.port)
                .into_iter()
                .flatten()
                .copied();
            for listener in listeners.filter(|l| attached.uses(l) && !l.has_own_address) {
                let key = (listener.parent.clone(), listener.name.clone());
                let Some(attached_since) = attached.route.listeners.get(&key) else {
                    continue;
                };
                let mut claim = claim(listener);
                let route_since = attached.route.claims.since(hostname);
                claim.since = claim.since.max(route_since).max(attached_since);
                let shared_with = &attached.id.1.namespace;
                out.extend([
                    claim,
                    HostClaim {
                        shared_with,
                        ..claim
                    },
                ]);
            }
        }
        out
    }

    /// The TLS mode and routes for a hostname, on each port where a listener or a route has exactly
    /// this hostname. `attached` are its routes that `owners` allows.
    pub fn listener_hosts(
        &self,
        hostname: &str,
        attached: &[AttachedRoute<'_>],
        owners: &HostOwners,
    ) -> BTreeMap<u16, ListenerHost> {
        let host = |port: u16, candidates: Vec<&Listener>| {
            let on_port = || attached.iter().filter(move |a| a.attachment.port == port);
            let is_allowed =
                |l: &Listener| l.has_own_address || owners.allows(&l.gateway.namespace);
            let candidates = candidates.into_iter();
            let candidates = candidates.filter(|l| is_allowed(l) || on_port().any(|a| a.uses(l)));
            // Only the most specific listener serves the hostname.
            let listener = candidates.max_by_key(|l| specificity(&l.hostname))?;
            let exact = on_port().filter(|a| a.attachment.listener_hostname == listener.hostname);
            let mut exact: Vec<_> = exact.collect();
            exact.dedup_by_key(|attached| attached.id);
            if exact.is_empty() && listener.hostname != hostname {
                return None;
            }
            let backends = || {
                let oldest = exact.first().map(|a| a.rules().stream_backends.clone());
                oldest.unwrap_or_default()
            };
            let tls = match (listener.mode, listener.tls.clone()) {
                (Some(ListenerMode::TlsPassthrough), _) => Some(TlsMode::Passthrough(backends())),
                (Some(ListenerMode::TlsTerminate), Some(tls)) => {
                    Some(TlsMode::TerminateStream(tls, backends()))
                }
                (_, tls) => tls.map(TlsMode::Terminate),
            };
            let mut wider = covering_wildcards(hostname);
            wider.retain(|name| is_allowed(listener) && self.by_host.contains_key(name));
            let fallbacks = wider.into_iter().map(|hostname| RouteAttachment {
                hostname,
                port,
                gateway_namespace: listener.gateway.namespace.clone(),
                listener_hostname: listener.hostname.clone(),
                ..RouteAttachment::default()
            });
            Some(ListenerHost {
                tls,
                routes: exact
                    .iter()
                    .flat_map(|a| a.rules().http_routes.clone())
                    .collect(),
                fallbacks: fallbacks.map(|a| a.shared_routes_name()).collect(),
                listener_hostname: Some(listener.hostname.clone()),
            })
        };
        let by_port = self.listeners_for(hostname).into_iter();
        by_port
            .filter_map(|(port, listeners)| Some((port, host(port, listeners)?)))
            .collect()
    }

    /// The backends of each TCP and UDP port, which come from the oldest attached route.
    pub fn stream_backends(&self) -> BTreeMap<SocketPort, Vec<WeightedBackend>> {
        // The keys are ordered by kind, and TCP and UDP are the last two kinds.
        let first = (RouteKind::Tcp, ObjectName::default());
        let mut routes: Vec<_> = self.routes.range(first..).collect();
        routes.sort_by_key(|(id, route)| (&route.claims.created_at, *id));
        let mut out = BTreeMap::new();
        for ((kind, _), route) in routes {
            for attachment in &route.attachments {
                let (number, is_udp) = (attachment.port, *kind == RouteKind::Udp);
                out.entry(SocketPort { number, is_udp })
                    .or_insert_with(|| route.rules[&attachment.tls_client].stream_backends.clone());
            }
        }
        out
    }
}

/// Orders the hostnames that match one name. `a.example.com` and `*.example.com` are equally long.
fn specificity(hostname: &str) -> usize {
    hostname.trim_start_matches('*').len()
}
