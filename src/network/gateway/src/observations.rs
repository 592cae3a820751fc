//! [`Observations`]: what a node's proxy has last answered, for `kontiki why`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

const PART: &str = "gateway";
/// No name of an object contains it.
const SEPARATOR: &str = "_";

/// What a proxy has seen of one Ingress or route since it has started.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Observations {
    /// The last response with each status code.
    pub responses: Vec<ObservedResponse>,
    /// The last requests that have matched no route at all.
    pub unmatched: Vec<UnmatchedRequest>,
    /// What is wrong with it now. Its Events also tell of earlier states.
    #[serde(default)]
    pub problems: Vec<ObservedProblem>,
    /// The traffic to its backends in the last half hour, the newest first.
    #[serde(default)]
    pub traffic: Vec<TrafficSlot>,
    /// The last endpoint to which a connection has failed.
    #[serde(default)]
    pub unreachable_endpoint: Option<SocketAddr>,
}

/// The bounds between the buckets of latencies.
pub const LATENCY_BOUNDS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The requests to backends that have ended within [`TrafficSlot::LENGTH_MS`]. A latency lasts from
/// the end of the request to the headers of the response, or until the proxy or its client gives
/// up.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct TrafficSlot {
    /// The time since its start.
    pub age_ms: u64,
    /// The number of requests in each bucket.
    pub by_latency: [u32; LATENCY_BOUNDS_MS.len() + 1],
    /// The sum of their latencies.
    pub latency_sum_ms: u64,
    /// Those with a status of 500 or above.
    pub errors: u32,
    /// Failed connections to endpoints, also if another one has then answered.
    pub connect_failures: u32,
}

impl TrafficSlot {
    /// The time that a slot covers.
    pub const LENGTH_MS: u64 = 15_000;

    /// The number of requests.
    pub fn requests(&self) -> u64 {
        self.slower_than(0)
    }

    /// The number of requests that have certainly taken at least this time.
    pub fn slower_than(&self, latency_ms: u64) -> u64 {
        let lower_bounds = std::iter::once(0).chain(LATENCY_BOUNDS_MS);
        let slower = lower_bounds.zip(self.by_latency);
        let slower = slower.filter(|(bound, _)| *bound >= latency_ms);
        slower.map(|(_, count)| u64::from(count)).sum()
    }
}

/// The reason of a problem if another object gets the requests for a path.
pub const CONFLICT_REASON: &str = "Conflict";

/// A part of an Ingress or a route that has no effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ObservedProblem {
    /// The reason of its Event.
    pub reason: String,
    /// The message of its Event.
    pub message: String,
}

/// The problems of Ingresses and routes, by the result of [`Observations::source_in`].
pub type ObservedProblems = BTreeMap<String, Vec<ObservedProblem>>;

/// A response to a request that has matched a route.
#[derive(Debug, Serialize, Deserialize)]
pub struct ObservedResponse {
    /// The status code.
    pub status: u16,
    /// The time since its end.
    pub age_ms: u64,
    /// Set for an error of the proxy itself, and not of the backend: its reason, which is empty if
    /// the status code says all.
    pub own_error: Option<String>,
}

/// A request that the proxy has answered with 404.
#[derive(Debug, Serialize, Deserialize)]
pub struct UnmatchedRequest {
    /// In lower case, and without the port.
    pub host: String,
    /// Its start, without the query.
    pub path: String,
    /// The time since the request.
    pub age_ms: u64,
}

impl Observations {
    /// The part of a kubelet's diagnostics with the observations of an object.
    pub fn part(kind: &str, namespace: &str, name: &str) -> String {
        [PART, kind, namespace, name].join(SEPARATOR)
    }

    /// The source of the routes that a part names, as in `Ingress shop/web`; `None` for another
    /// part.
    pub fn source_in(part: &str) -> Option<String> {
        match Vec::from_iter(part.split(SEPARATOR))[..] {
            [PART, kind, namespace, name] => Some(format!("{kind} {namespace}/{name}")),
            _ => None,
        }
    }
}
