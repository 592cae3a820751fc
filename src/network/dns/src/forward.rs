//! Forwards DNS queries for names outside the cluster to upstream resolvers, and caches their
//! answers.

// Sends one question to the resolvers, with staggered attempts, until one answers.
mod attempts;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hickory_proto::op::Message;
use kontiki_base::Tasks;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use crate::cache::{AnswerCache, CachedAnswer, Question, is_failure};
use crate::forward_routes::ForwardRoutes;
use crate::metrics::DnsMetrics;
use crate::upstream::UpstreamResolver;

/// The maximum number of queries in flight. Further requests get SERVFAIL at once.
pub(crate) const IN_FLIGHT_MAX: usize = 1000;
/// How long a query may take in all. Clients time out after five seconds.
const QUERY_DEADLINE: Duration = Duration::from_millis(4500);
/// How long to wait for resolvers before a stale answer is used (RFC 8767): well before clients
/// retry.
const STALE_TIMEOUT: Duration = Duration::from_millis(1800);
/// How long a server that stops still waits for the answers to requests that it has read.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs `work`, until [`DRAIN_TIMEOUT`] after the cancellation at most.
pub(crate) async fn run_until_drained<T>(
    token: &kontiki_base::CancellationToken,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    match token.run_until_cancelled(&mut work).await {
        None => tokio::time::timeout(DRAIN_TIMEOUT, work).await.ok(),
        done => done,
    }
}

/// Why there is no answer. The client gets SERVFAIL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error("no resolver is configured")]
    NoUpstreams,
    #[error("too many queries in flight")]
    TooManyInFlight,
    #[error("no resolver answered")]
    NoAnswer,
}

type ForwardOutcome = Result<Arc<Message>, ForwardError>;
type InFlight = Shared<BoxFuture<'static, ForwardOutcome>>;

/// Sends queries to other resolvers.
pub(crate) struct Forwarder {
    routes: RwLock<Arc<ForwardRoutes>>,
    cache: AnswerCache,
    /// Queries in flight. Requests with the same question share one query.
    in_flight: Mutex<HashMap<Question, InFlight>>,
    metrics: DnsMetrics,
    tasks: Tasks,
}

impl Forwarder {
    /// A forwarder without resolvers.
    pub(crate) fn new(metrics: DnsMetrics, tasks: Tasks) -> Arc<Forwarder> {
        Arc::new(Forwarder {
            routes: RwLock::default(),
            cache: AnswerCache::default(),
            in_flight: Mutex::default(),
            metrics,
            tasks,
        })
    }

    /// The current routes: which resolvers serve which domain.
    pub(crate) fn routes(&self) -> Arc<ForwardRoutes> {
        self.routes.read().clone()
    }

    /// Replaces the routes, clears the cache, and checks the health of new resolvers.
    pub(crate) fn set_routes(&self, routes: ForwardRoutes) {
        let previous = std::mem::replace(&mut *self.routes.write(), Arc::new(routes));
        self.in_flight.lock().clear();
        self.cache.clear();
        // Cleared answers do not count as evictions.
        self.metrics
            .record_cache_size(self.cache.total_and_negative_counts(), 0);
        let previous = previous.upstreams();
        for new in self.routes().upstreams() {
            if !previous.iter().any(|b| Arc::ptr_eq(b, &new)) {
                self.start_health_checks(&new);
            }
        }
    }

    /// The cached answer, if it has not expired. Starts a refresh when one is due.
    pub(crate) fn cached_answer(self: &Arc<Self>, question: &Question) -> Option<CachedAnswer> {
        let cached = self.cache.get(question).filter(|c| !c.is_stale);
        self.metrics
            .count_cache_lookup(cached.as_ref().map(|c| &*c.message));
        if cached.as_ref().is_some_and(|c| c.needs_refresh)
            && self.start_or_join_query(question).is_ok()
        {
            self.metrics.count_prefetch();
        }
        cached
    }

    /// Returns the cached answer, or queries the resolvers. If they fail or take too long, a stale
    /// answer is used.
    pub(crate) async fn resolve(
        self: &Arc<Self>,
        question: &Question,
    ) -> Result<CachedAnswer, ForwardError> {
        let stale = match self.cache.get(question) {
            Some(cached) if !cached.is_stale => return Ok(cached),
            stale => stale,
        };
        let query = self.start_or_join_query(question);
        let outcome = match (query, &stale) {
            (Err(e), _) => Err(e),
            (Ok(query), None) => query.await,
            (Ok(query), Some(_)) => {
                let limit = if self.routes().route_for(&question.name).is_healthy() {
                    STALE_TIMEOUT
                } else {
                    Duration::ZERO
                };
                let result = tokio::time::timeout(limit, query).await;
                result.unwrap_or(Err(ForwardError::NoAnswer))
            }
        };
        match stale {
            Some(stale) if !outcome.as_ref().is_ok_and(|m| !is_failure(m)) => {
                self.metrics.count_stale_answer();
                Ok(stale)
            }
            _ => outcome.map(CachedAnswer::fresh),
        }
    }

    /// Starts the query, or joins an identical query in flight. The query continues after its
    /// client requests have timed out, to fill the cache.
    fn start_or_join_query(
        self: &Arc<Self>,
        question: &Question,
    ) -> Result<InFlight, ForwardError> {
        let mut in_flight = self.in_flight.lock();
        if let Some(running) = in_flight.get(question) {
            return Ok(running.clone());
        }
        if in_flight.len() >= IN_FLIGHT_MAX {
            self.metrics.count_rejected_query();
            return Err(ForwardError::TooManyInFlight);
        }
        let (done, outcome) = oneshot::channel();
        let outcome = outcome.map(|o| o.unwrap_or(Err(ForwardError::NoAnswer)));
        let running: InFlight = outcome.boxed().shared();
        in_flight.insert(question.clone(), running.clone());
        let guard = InFlightQueryGuard {
            forwarder: self.clone(),
            question: question.clone(),
            query: running.clone(),
        };
        let token = self.tasks.token().clone();
        self.tasks.spawn_transient("dns-forward", async move {
            let query = guard.forwarder.run_query(&guard.question);
            let outcome = run_until_drained(&token, query).await;
            drop(guard);
            // All requests may have stopped waiting.
            let _ = done.send(outcome.unwrap_or(Err(ForwardError::NoAnswer)));
        });
        Ok(running)
    }

    async fn run_query(self: &Arc<Self>, question: &Question) -> ForwardOutcome {
        let routes = self.routes();
        let route = routes.route_for(&question.name);
        let query = self.query_upstreams(&route.upstreams, question);
        let outcome = tokio::time::timeout(QUERY_DEADLINE, query).await;
        let message = Arc::new(outcome.unwrap_or(Err(ForwardError::NoAnswer))?);
        // The answer is not cached if the routes were replaced in the meantime.
        if Arc::ptr_eq(&routes, &self.routes()) {
            let evicted = self.cache.put(question.clone(), &message);
            self.metrics
                .record_cache_size(self.cache.total_and_negative_counts(), evicted);
        }
        Ok(message)
    }

    /// Checks a resolver's health until it responds.
    fn start_health_checks(&self, upstream: &Arc<UpstreamResolver>) {
        let (upstream, metrics) = (Arc::downgrade(upstream), self.metrics.clone());
        let checks = UpstreamResolver::check_until_healthy(upstream, move |address| {
            metrics.count_failed_health_check(address);
        });
        self.tasks
            .spawn_transient_until_cancelled("dns-check", checks);
    }
}

/// Removes a query from `in_flight` when dropped.
struct InFlightQueryGuard {
    forwarder: Arc<Forwarder>,
    question: Question,
    query: InFlight,
}

impl Drop for InFlightQueryGuard {
    fn drop(&mut self) {
        let mut in_flight = self.forwarder.in_flight.lock();
        // After `set_routes`, the entry can belong to a newer query with the same question.
        let entry = in_flight.get(&self.question);
        if entry.is_some_and(|query| query.ptr_eq(&self.query)) {
            in_flight.remove(&self.question);
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, RecordType};
    use kontiki_base::Metrics;

    use super::*;

    #[tokio::test]
    async fn a_query_from_before_new_routes_leaves_the_entry_of_a_newer_query() {
        let forwarder = Forwarder::new(DnsMetrics::new(&Metrics::default()), Tasks::default());
        let question = Question {
            name: Name::root(),
            record_type: RecordType::A,
            dnssec_ok: false,
        };
        // The test does not yield, so the queries end only when it drops their guards.
        let start_query = || InFlightQueryGuard {
            forwarder: forwarder.clone(),
            question: question.clone(),
            query: forwarder.start_or_join_query(&question).expect("started"),
        };
        let old = start_query();
        forwarder.set_routes(ForwardRoutes::default());
        let new = start_query();
        drop(old);
        assert!(forwarder.in_flight.lock().contains_key(&question));
        drop(new);
        assert!(forwarder.in_flight.lock().is_empty());
    }
}
