//! The proxy's lookup tables: virtual hosts by port and hostname, and the compiled routes of each
//! host. No I/O.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;

use super::backends::{Backends, SharedBackend, WeightedChoice};
use super::filters::Filters;
use super::limits::RETRIES_MAX;
use super::pattern::{PathIndex, RequestPattern};
use super::server_tls::{HostTls, ListenerId, ServerTls};
use super::stats::{GatewayStats, RouteObjectStats};
use crate::config::{HostKey, HttpRoute, SHARED_ROUTES_PORT, VirtualHost};

/// The virtual hosts of all ports.
#[derive(Debug, Default)]
pub(crate) struct HostTable {
    ports: HashMap<u16, PortHosts>,
}

#[derive(Debug, Default)]
struct PortHosts {
    exact: HashMap<String, Arc<ProxyVirtualHost>>,
    /// Wildcard hosts, by the domain after `*.`.
    wildcard: HashMap<String, Arc<ProxyVirtualHost>>,
    catch_all: Option<Arc<ProxyVirtualHost>>,
}

impl HostTable {
    /// Replaces or removes a host. Returns the previous host.
    pub(crate) fn set(
        &mut self,
        key: &HostKey,
        host: Option<Arc<ProxyVirtualHost>>,
    ) -> Option<Arc<ProxyVirtualHost>> {
        let port = self.ports.entry(key.port).or_default();
        let (hosts, name) = match key.hostname.strip_prefix("*.") {
            _ if key.hostname.is_empty() => return std::mem::replace(&mut port.catch_all, host),
            Some(suffix) => (&mut port.wildcard, suffix),
            None => (&mut port.exact, key.hostname.as_str()),
        };
        match host {
            Some(host) => hosts.insert(name.to_owned(), host),
            None => hosts.remove(name),
        }
    }

    /// The most specific host for a name in lower case.
    pub(crate) fn find(&self, port: u16, hostname: &str) -> Option<&Arc<ProxyVirtualHost>> {
        let port = self.ports.get(&port)?;
        if let Some(host) = port.exact.get(hostname) {
            return Some(host);
        }
        let mut rest = hostname;
        while let Some((_, suffix)) = rest.split_once('.').filter(|_| !port.wildcard.is_empty()) {
            if let Some(host) = port.wildcard.get(suffix) {
                return Some(host);
            }
            rest = suffix;
        }
        port.catch_all.as_ref()
    }

    /// The host with exactly this name.
    pub(crate) fn find_exact(&self, port: u16, hostname: &str) -> Option<&Arc<ProxyVirtualHost>> {
        self.ports.get(&port)?.exact.get(hostname)
    }

    /// The route of a host or of its fallbacks for a request with this normalized path.
    pub(crate) fn find_route<'a>(
        &'a self,
        host: &'a ProxyVirtualHost,
        path: &str,
        request: &Parts,
    ) -> Option<&'a Arc<HostRoute>> {
        let mut fallbacks = host
            .fallbacks
            .iter()
            .filter_map(|name| self.find(SHARED_ROUTES_PORT, name));
        let own = host.find_route(path, request);
        own.or_else(|| fallbacks.find_map(|fallback| fallback.find_route(path, request)))
    }

    /// How TLS connections to a name are handled, and by which listener of a Gateway. Hosts without
    /// a certificate use the default one.
    pub(crate) fn tls(&self, port: u16, hostname: &str) -> Option<(HostTls, Option<ListenerId>)> {
        let host = self.find(port, hostname)?;
        let tls = host.tls.clone().or_else(|| {
            let key = HostKey::of_default_certificate();
            self.find(key.port, &key.hostname)?.tls.clone()
        });
        Some((tls?, host.listener))
    }
}

/// A virtual host.
#[derive(Debug)]
pub(crate) struct ProxyVirtualHost {
    tls: Option<HostTls>,
    listener: Option<ListenerId>,
    routes: Vec<Arc<HostRoute>>,
    index: PathIndex,
    fallbacks: Vec<String>,
}

impl ProxyVirtualHost {
    pub(crate) fn new(
        key: &HostKey,
        host: &VirtualHost,
        backends: &Backends,
        stats: &GatewayStats,
        tls: &ServerTls,
    ) -> ProxyVirtualHost {
        ProxyVirtualHost {
            tls: host
                .tls
                .as_ref()
                .map(|mode| tls.host_tls(key, mode, backends)),
            listener: ListenerId::of(host),
            routes: host
                .routes
                .iter()
                .map(|r| Arc::new(HostRoute::new(r, backends, stats)))
                .collect(),
            index: PathIndex::new(host.routes.iter().map(|r| &r.matches.path)),
            fallbacks: host.fallbacks.clone(),
        }
    }

    /// Whether requests for this host can be served on a connection whose TLS handshake was made
    /// with this listener. Browsers reuse a connection for all names in its certificate.
    pub(crate) fn accepts_connection_of(&self, listener: Option<&ListenerId>) -> bool {
        match self.tls {
            Some(HostTls::Passthrough(_) | HostTls::Terminate(_, Some(_))) => false,
            _ => self.listener.is_none() || self.listener.as_ref() == listener,
        }
    }

    /// The route for a request with this normalized path.
    fn find_route(&self, path: &str, request: &Parts) -> Option<&Arc<HostRoute>> {
        let found = self
            .index
            .find(path, |i| self.routes[i].pattern.matches(path, request));
        found.map(|i| &self.routes[i])
    }
}

/// A route.
#[derive(Debug)]
pub(crate) struct HostRoute {
    pub(crate) route_object_stats: Arc<RouteObjectStats>,
    pub(crate) pattern: RequestPattern,
    pub(crate) filters: Filters,
    pub(crate) targets: WeightedChoice<RouteTarget>,
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) backend_timeout: Option<Duration>,
    pub(crate) retries: u32,
    pub(crate) retry_status_codes: Vec<u16>,
    pub(crate) retry_backoff: Option<Duration>,
}

/// A backend of a route.
#[derive(Debug)]
pub(crate) struct RouteTarget {
    pub(crate) backend: Arc<SharedBackend>,
    pub(crate) filters: Filters,
}

impl HostRoute {
    fn new(route: &HttpRoute, backends: &Backends, stats: &GatewayStats) -> HostRoute {
        HostRoute {
            route_object_stats: stats.for_route_object(&route.source),
            pattern: RequestPattern::new(&route.matches),
            filters: Filters::new(&route.source, &route.filters, backends),
            targets: WeightedChoice::new(&route.backends, |b| RouteTarget {
                backend: backends.get_or_create(&b.name),
                filters: Filters::new(&route.source, &b.filters, backends),
            }),
            request_timeout: route.request_timeout,
            backend_timeout: route.backend_timeout,
            retries: route.retries.min(RETRIES_MAX),
            retry_status_codes: route.retry_on.clone(),
            retry_backoff: route.retry_backoff,
        }
    }
}
