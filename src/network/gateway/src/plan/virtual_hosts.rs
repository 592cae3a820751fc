//! Merges what Ingresses and routes define for a hostname into the proxy's virtual hosts. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::{GatewayPlan, HostProblems};
use crate::change::RouteId;
use crate::config::{HostKey, SHARED_ROUTES_PORT, TlsMode, VirtualHost};
use crate::gateway_api::state::{AttachedRoute, ListenerHost};
use crate::ingress::{self, IngressHost, IngressRoute};
use crate::observations::CONFLICT_REASON;
use crate::ownership::{HostClaim, HostOwners};
use crate::precedence::{RankedRoute, RouteOrigin, sort_by_precedence};
use crate::problem::Problem;
use crate::views::ObjectName;

impl GatewayPlan {
    /// Computes the virtual hosts of these hostnames on all ports.
    pub(super) fn rebuild_hosts(&mut self, hostnames: &BTreeSet<String>) {
        if hostnames.is_empty() {
            return;
        }
        // The oldest default backend for all hostnames of each namespace, oldest first.
        let mut lent_defaults: Vec<(String, IngressRoute)> = Vec::new();
        for (name, host) in self.ingress_entries("") {
            let is_first = lent_defaults
                .iter()
                .all(|(namespace, _)| *namespace != name.namespace);
            if is_first && self.ingresses[name].lends_default_route {
                let route = host.default_route.clone();
                lent_defaults.extend(route.map(|r| (name.namespace.clone(), r)));
            }
        }
        for hostname in hostnames {
            let (hosts, problems) = self.virtual_hosts(hostname, &lent_defaults);
            for key in self.host_keys.remove(hostname).into_iter().flatten() {
                self.config.hosts.remove(&key);
                self.touched.config.hosts.insert(key);
            }
            let keys = Vec::from_iter(hosts.iter().map(|(key, _)| key.clone()));
            self.touched.config.hosts.extend(keys.iter().cloned());
            if !keys.is_empty() {
                self.host_keys.insert(hostname.clone(), keys);
            }
            self.config.hosts.extend(hosts);
            if self
                .ingresses_by_host
                .get(hostname)
                .is_some_and(BTreeSet::is_empty)
            {
                self.ingresses_by_host.remove(hostname);
            }
            let old = self.host_problems.remove(hostname).unwrap_or_default();
            for each in [&old, &problems].into_iter().filter(|_| old != problems) {
                (self.touched.ingresses).extend(each.of_ingresses.keys().cloned());
                self.touched.routes.extend(each.of_routes.keys().cloned());
            }
            if problems != HostProblems::default() {
                self.host_problems.insert(hostname.clone(), problems);
            }
        }
    }

    /// The entries that Ingresses have for a hostname, oldest first.
    fn ingress_entries(&self, host: &str) -> Vec<(&ObjectName, &IngressHost)> {
        let names = self.ingresses_by_host.get(host).into_iter().flatten();
        let found = names.filter_map(|name| self.ingresses.get_key_value(name));
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|(name, plan)| (&plan.claims.created_at, *name));
        let parts = found.into_iter();
        parts
            .filter_map(|(name, plan)| Some((name, plan.hosts.get(host)?)))
            .collect()
    }

    fn owners(&self, hostname: &str) -> HostOwners {
        let mut claims = self.gateway_api_state.claims(hostname);
        for name in self.ingresses_by_host.get(hostname).into_iter().flatten() {
            let ingress = &self.ingresses[name].claims;
            claims.push(HostClaim {
                since: ingress.since(hostname),
                namespace: &name.namespace,
                shared_with: &ingress.shared_with,
            });
        }
        HostOwners::of(hostname, &claims)
    }

    fn virtual_hosts(
        &self,
        hostname: &str,
        lent_defaults: &[(String, IngressRoute)],
    ) -> (Vec<(HostKey, VirtualHost)>, HostProblems) {
        let owners = self.owners(hostname);
        let mut problems = HostProblems::default();
        let mut report = |name: ObjectName, problem| {
            problems.of_ingresses.entry(name).or_default().push(problem);
        };
        let entries = self.ingress_entries(hostname).into_iter();
        let (entries, refused): (Vec<_>, Vec<_>) =
            entries.partition(|(name, _)| owners.allows(&name.namespace));
        for (name, _) in refused {
            report(name.clone(), owners.problem(&name.namespace));
        }
        let lent_default = lent_defaults
            .iter()
            .find(|(namespace, _)| owners.allows(namespace));
        let merged = ingress::virtual_hosts(
            hostname,
            &entries,
            lent_default.map(|(_, route)| route),
            self.options.https_port,
        );
        for (name, problem) in merged.problems {
            report(name, problem);
        }
        let has_certificate = merged.certificate.is_some();
        let mut ports: BTreeMap<u16, ListenerHost> = BTreeMap::new();
        let mut hosts = Vec::new();
        if !entries.is_empty() || (hostname.is_empty() && !self.ingresses.is_empty()) {
            let default = || self.options.default_certificate.clone();
            let certificate = merged
                .certificate
                .or_else(|| hostname.is_empty().then(default));
            if hostname.is_empty() {
                let host = VirtualHost {
                    tls: certificate.clone().map(TlsMode::from),
                    ..VirtualHost::default()
                };
                hosts.push((HostKey::of_default_certificate(), host));
            }
            let host = |tls, routes| ListenerHost {
                tls,
                routes,
                ..ListenerHost::default()
            };
            ports.insert(self.options.http_port, host(None, merged.http));
            ports.insert(
                self.options.https_port,
                host(certificate.map(TlsMode::from), merged.https),
            );
        }
        let attached = self.gateway_api_state.attached(hostname).into_iter();
        let (attached, refused): (Vec<_>, Vec<_>) = attached.partition(|a| a.is_allowed(&owners));
        for (port, found) in self
            .gateway_api_state
            .listener_hosts(hostname, &attached, &owners)
        {
            let host = ports.entry(port).or_default();
            // An Ingress's certificate must not open what the listener restricts or passes through.
            let is_plain_https =
                matches!(&found.tls, Some(TlsMode::Terminate(tls)) if tls.client_ca_pem.is_none());
            if found.tls.is_some() && !is_plain_https && port == self.options.https_port {
                let message = format!(
                    "TLS for host {hostname:?} is handled by a listener of a Gateway, which passes it through or requires client certificates"
                );
                for (name, _) in &entries {
                    report((*name).clone(), Problem::new("Conflict", message.clone()));
                }
            }
            // The certificate of a listener takes precedence over the self-signed one.
            if !has_certificate || !is_plain_https || host.tls.is_none() {
                host.tls = found.tls.or(host.tls.take());
            }
            host.listener_hostname = found.listener_hostname;
            host.routes.extend(found.routes);
            host.fallbacks = found.fallbacks;
        }
        hosts.extend(shared_routes(hostname, &attached));
        // A route that yields only one port, as to a redirect of HTTP, has no problem.
        let mut lost_everywhere: BTreeMap<RouteId, BTreeSet<Problem>> = BTreeMap::new();
        for (port, host) in ports {
            let present = host.routes.iter().filter_map(|r| r.precedence.route());
            let mut lost = BTreeMap::from_iter(present.map(|id| (id, BTreeSet::new())));
            let (routes, conflicts) = sort_by_precedence(host.routes);
            for c in conflicts {
                let why = match c.is_guarded {
                    true => "restricts it in a way that the gateway does not enforce",
                    false => "is older",
                };
                let message = format!(
                    "path {} of host {hostname:?} is taken by {}, which {why}",
                    c.path, c.shadowed_by
                );
                let problem = Problem::new(CONFLICT_REASON, message);
                match c.origin {
                    RouteOrigin::Ingress => report(c.object, problem),
                    RouteOrigin::GatewayApi(kind) => {
                        lost.entry((kind, c.object)).or_default().insert(problem);
                    }
                }
            }
            for (id, here) in lost {
                let everywhere = lost_everywhere.entry(id).or_insert_with(|| here.clone());
                everywhere.retain(|problem| here.contains(problem));
            }
            let hostname = hostname.to_owned();
            let host = VirtualHost {
                tls: host.tls,
                routes,
                fallbacks: host.fallbacks,
                listener_hostname: host.listener_hostname,
            };
            hosts.push((HostKey { port, hostname }, host));
        }
        for a in refused {
            let of_route = lost_everywhere.entry(a.id.clone()).or_default();
            of_route.insert(owners.problem(&a.id.1.namespace));
        }
        let of_routes = lost_everywhere
            .into_iter()
            .filter(|(_, all)| !all.is_empty());
        problems.of_routes = of_routes
            .map(|(id, all)| (id, Vec::from_iter(all)))
            .collect();
        (hosts, problems)
    }
}

/// The routes of a wildcard, to which the hosts below it fall back.
fn shared_routes(hostname: &str, attached: &[AttachedRoute<'_>]) -> Vec<(HostKey, VirtualHost)> {
    let mut by_name: BTreeMap<String, Vec<RankedRoute>> = BTreeMap::new();
    if hostname.is_empty() || hostname.starts_with('*') {
        for attached in attached {
            let routes = by_name
                .entry(attached.attachment.shared_routes_name())
                .or_default();
            routes.extend(attached.rules().http_routes.iter().cloned());
        }
    }
    by_name.retain(|_, routes| !routes.is_empty());
    let host = |(hostname, routes)| {
        let (port, routes) = (SHARED_ROUTES_PORT, sort_by_precedence(routes).0);
        (
            HostKey { port, hostname },
            VirtualHost {
                routes,
                ..VirtualHost::default()
            },
        )
    };
    by_name.into_iter().map(host).collect()
}
