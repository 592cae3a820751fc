//! The proxy's backends, and load balancing across their endpoints. Routes refer to a
//! [`SharedBackend`], so that endpoints can change without touching routes.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use rand::RngExt;

use super::connections::{BackendConnector, ConnectionPool};
use super::limits::FAILED_ENDPOINT_COOLDOWN;
use super::uptime::uptime_ms;
use crate::config::{EndpointAffinity, GatewayBackend, WeightedBackend};

/// All backends by name.
#[derive(Debug, Default)]
pub(crate) struct Backends {
    by_name: Mutex<HashMap<String, Arc<SharedBackend>>>,
}

/// A named backend, whose endpoints can be replaced at any time. It has none until they are
/// configured.
#[derive(Debug, Default)]
pub(crate) struct SharedBackend {
    current: RwLock<Arc<EndpointSet>>,
}

/// The endpoints of a backend.
#[derive(Debug, Default)]
pub(crate) struct EndpointSet {
    endpoints: Vec<Arc<BackendEndpoint>>,
    pub(crate) connector: Arc<BackendConnector>,
    /// The name of the session affinity cookie.
    pub(crate) affinity_cookie_name: Option<String>,
}

/// One address of a backend, with its connections and load.
#[derive(Debug)]
pub(crate) struct BackendEndpoint {
    pub(crate) address: SocketAddr,
    /// The affinity cookie value that identifies this endpoint. It is the same on all nodes.
    pub(crate) cookie_value: String,
    pub(crate) pool: ConnectionPool,
    in_flight: AtomicUsize,
    /// The time of the last connection failure, in milliseconds of process uptime plus one; 0 if
    /// connections succeed.
    failed_at: AtomicU64,
}

/// Counts a request or a stream as active at its endpoint.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    pub(crate) endpoint: Arc<BackendEndpoint>,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.endpoint.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backends {
    /// The backend of this name; it is created without endpoints if it is not configured yet.
    pub(crate) fn get_or_create(&self, name: &str) -> Arc<SharedBackend> {
        let mut by_name = self.by_name.lock();
        if let Some(shared_backend) = by_name.get(name) {
            return shared_backend.clone();
        }
        by_name.entry(name.to_owned()).or_default().clone()
    }

    /// Replaces the endpoints of a backend. Endpoints that remain keep their connections.
    pub(crate) fn configure(&self, name: &str, backend: Option<&GatewayBackend>) {
        let shared_backend = self.get_or_create(name);
        let old = shared_backend.endpoints();
        let new = backend.map_or_default(|b| EndpointSet::new(name, b, &old));
        *shared_backend.current.write() = Arc::new(new);
    }

    /// Removes backends that have neither routes nor endpoints, and closes idle connections.
    pub(crate) fn remove_unused(&self) {
        let mut by_name = self.by_name.lock();
        by_name.retain(|_, shared_backend| {
            Arc::strong_count(shared_backend) > 1
                || !shared_backend.current.read().endpoints.is_empty()
        });
        for shared_backend in by_name.values() {
            for endpoint in &shared_backend.current.read().endpoints {
                endpoint.pool.close_idle();
            }
        }
    }
}

impl SharedBackend {
    pub(crate) fn endpoints(&self) -> Arc<EndpointSet> {
        self.current.read().clone()
    }
}

impl EndpointSet {
    fn new(name: &str, backend: &GatewayBackend, old: &EndpointSet) -> EndpointSet {
        let has_same_protocol = old.connector.protocol == backend.protocol;
        let connector = if has_same_protocol {
            old.connector.clone()
        } else {
            Arc::new(BackendConnector::new(name, &backend.protocol))
        };
        let reusable: HashMap<SocketAddr, &Arc<BackendEndpoint>> = old
            .endpoints
            .iter()
            .filter(|_| has_same_protocol)
            .map(|e| (e.address, e))
            .collect();
        let endpoint = |address: &SocketAddr| {
            reusable.get(address).map_or_else(
                || Arc::new(BackendEndpoint::new(*address)),
                |e| (*e).clone(),
            )
        };
        EndpointSet {
            endpoints: backend.endpoints.iter().map(endpoint).collect(),
            connector,
            affinity_cookie_name: match &backend.affinity {
                EndpointAffinity::None => None,
                EndpointAffinity::Cookie(name) => Some(name.clone()),
            },
        }
    }

    /// The addresses of all endpoints.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.endpoints.iter().map(|endpoint| endpoint.address)
    }

    /// Chooses the less busy of two random endpoints that are not in `tried`. Endpoints that refuse
    /// connections are chosen only if there are no others. Returns `None` if no endpoint is left.
    pub(crate) fn choose_except(&self, tried: &[SocketAddr]) -> Option<InFlightGuard> {
        let mut random = rand::rng();
        let mut candidate = || match self.endpoints.len() {
            0 => None,
            1 => self.endpoints.first(),
            count => self.endpoints.get(random.random_range(0..count)),
        };
        let (first, second) = (candidate()?, candidate()?);
        let best = if first.load() <= second.load() {
            first
        } else {
            second
        };
        if !tried.contains(&best.address) && !best.has_failed_recently() {
            return Some(best.begin_request());
        }
        let mut untried: Vec<&Arc<BackendEndpoint>> = self
            .endpoints
            .iter()
            .filter(|e| !tried.contains(&e.address))
            .collect();
        let healthy: Vec<&Arc<BackendEndpoint>> = untried
            .iter()
            .copied()
            .filter(|e| !e.has_failed_recently())
            .collect();
        if !healthy.is_empty() {
            untried = healthy;
        }
        let chosen = untried.get(random.random_range(0..untried.len().max(1)))?;
        Some(chosen.begin_request())
    }

    /// The endpoint that the request's affinity cookie identifies.
    pub(crate) fn endpoint_for_cookie(&self, headers: &http::HeaderMap) -> Option<InFlightGuard> {
        let name = self.affinity_cookie_name.as_ref()?;
        let cookies = headers.get_all(http::header::COOKIE);
        let mut pairs = cookies
            .iter()
            .filter_map(|v| v.to_str().ok())
            .flat_map(|v| v.split(';'))
            .filter_map(|p| p.trim().split_once('='));
        let (_, value) = pairs.find(|(n, _)| n == name)?;
        let endpoint = self.endpoints.iter().find(|e| e.cookie_value == value)?;
        (!endpoint.has_failed_recently()).then(|| endpoint.begin_request())
    }
}

impl BackendEndpoint {
    fn new(address: SocketAddr) -> BackendEndpoint {
        BackendEndpoint {
            address,
            cookie_value: format!("{:016x}", fnv1a(address.to_string().as_bytes())),
            pool: ConnectionPool::default(),
            in_flight: AtomicUsize::new(0),
            failed_at: AtomicU64::new(0),
        }
    }

    fn begin_request(self: &Arc<BackendEndpoint>) -> InFlightGuard {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlightGuard {
            endpoint: self.clone(),
        }
    }

    fn load(&self) -> (bool, usize) {
        (
            self.has_failed_recently(),
            self.in_flight.load(Ordering::Relaxed),
        )
    }

    /// Whether a connection has failed recently. The clock is read only after a failure.
    fn has_failed_recently(&self) -> bool {
        let failed_at = self.failed_at.load(Ordering::Relaxed);
        failed_at > 0
            && u128::from(uptime_ms().saturating_sub(failed_at))
                < FAILED_ENDPOINT_COOLDOWN.as_millis()
    }

    /// Records whether the endpoint accepts connections.
    pub(crate) fn record_reachability(&self, is_reachable: bool) {
        let failed_at = if is_reachable { 0 } else { uptime_ms() + 1 };
        if self.failed_at.load(Ordering::Relaxed) != failed_at {
            self.failed_at.store(failed_at, Ordering::Relaxed);
        }
    }
}

/// FNV-1a: short, and the same in every release.
fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// The weighted backends of a route, or of a stream.
#[derive(Debug)]
pub(crate) struct WeightedChoice<T> {
    /// Each item with the sum of the weights up to and including its own.
    items: Vec<(u64, T)>,
    total: u64,
}

impl<T> WeightedChoice<T> {
    /// Keeps the backends with a weight above 0, and converts each with `make`.
    pub(crate) fn new(
        backends: &[WeightedBackend],
        mut make: impl FnMut(&WeightedBackend) -> T,
    ) -> WeightedChoice<T> {
        let mut total = 0;
        let mut items = Vec::with_capacity(backends.len());
        for backend in backends.iter().filter(|b| b.weight > 0) {
            total += u64::from(backend.weight);
            items.push((total, make(backend)));
        }
        WeightedChoice { items, total }
    }

    /// All items that can be chosen.
    pub(crate) fn items(&self) -> impl Iterator<Item = &T> {
        self.items.iter().map(|(_, item)| item)
    }

    /// Chooses a random item by weight; `None` if there is none.
    pub(crate) fn choose(&self) -> Option<&T> {
        if let [(_, only)] = &*self.items {
            return Some(only);
        }
        let point = rand::rng().random_range(0..self.total.max(1));
        self.items
            .iter()
            .find(|(end, _)| point < *end)
            .map(|(_, item)| item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend(ports: &[u16]) -> GatewayBackend {
        GatewayBackend {
            endpoints: ports
                .iter()
                .map(|p| SocketAddr::from(([127, 0, 0, 1], *p)))
                .collect(),
            ..GatewayBackend::default()
        }
    }

    #[test]
    fn the_less_busy_endpoint_gets_the_request() {
        let backends = Backends::default();
        backends.configure("web", Some(&backend(&[1, 2])));
        let set = backends.get_or_create("web").endpoints();
        let active: Vec<InFlightGuard> = (0..200).filter_map(|_| set.choose_except(&[])).collect();
        let first = active
            .iter()
            .filter(|a| a.endpoint.address.port() == 1)
            .count();
        assert!((80..=120).contains(&first), "{first} of 200");
    }

    #[test]
    fn endpoints_that_were_tried_or_have_failed_are_avoided() {
        let backends = Backends::default();
        backends.configure("web", Some(&backend(&[1, 2, 3])));
        let set = backends.get_or_create("web").endpoints();
        set.endpoints[0].record_reachability(false);
        let tried = [set.endpoints[1].address];
        for _ in 0..50 {
            assert_eq!(
                set.choose_except(&tried)
                    .expect("one is left")
                    .endpoint
                    .address
                    .port(),
                3
            );
        }
        let all: Vec<SocketAddr> = set.endpoints.iter().map(|e| e.address).collect();
        assert_eq!(
            set.choose_except(&all[1..])
                .expect("a failed endpoint is the last resort")
                .endpoint
                .address
                .port(),
            1
        );
        assert!(set.choose_except(&all).is_none());
    }

    #[test]
    fn endpoints_that_stay_keep_their_state() {
        let backends = Backends::default();
        backends.configure("web", Some(&backend(&[1, 2])));
        let shared_backend = backends.get_or_create("web");
        let old = shared_backend.endpoints();
        backends.configure("web", Some(&backend(&[2, 3])));
        assert!(Arc::ptr_eq(
            &old.endpoints[1],
            &shared_backend.endpoints().endpoints[0]
        ));
        backends.configure("web", None);
        assert!(shared_backend.endpoints().choose_except(&[]).is_none());
    }
}
