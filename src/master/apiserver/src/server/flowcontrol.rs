//! API Priority and Fairness: each HTTP request takes seats (units of concurrency) of its priority
//! level, waits for them in a queue, or is rejected.
//!
//! Entry points: [`FlowControl::classify`] for each request, and
//! [`FlowControlRequest::wait_for_seats`] before any expensive work. `kontiki_flowcontrol` makes
//! the decisions; no lock is held while a request waits. Components of this process bypass flow
//! control. A body is read before its request takes seats, so that slow clients hold none.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use self::backpressure::PodPacer;
use http::header::{HeaderName, HeaderValue, RETRY_AFTER};
use http::{Response, StatusCode};
use kontiki_api::ApiError;
use kontiki_cost::{Mutex, RwLock};
use kontiki_flowcontrol::{
    Classifier, FlowSchema, PriorityLevel, RequestAttributes, RequestRejection, SeatScheduler,
    Ticket, defaults,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::server::body::Body;
use crate::server::respond::{self, TerminatedByServer};

mod backpressure;
mod body_budget;
mod configuration;
// The tables under `/debug/api_priority_and_fairness/`.
mod debug;
mod estimate;
mod metrics;

use body_budget::{BodyBudget, BodyReservation};
pub(crate) use configuration::start;
pub(crate) use estimate::estimated_seats;
use metrics::{FlowControlMetrics, FlowSeries};

/// The seats of a server, as upstream's (`--max-requests-inflight` and
/// `--max-mutating-requests-inflight` together).
const SEATS: u32 = 600;
/// How long a request may wait in its queue: a quarter of the time that it may take, as upstream.
const WAIT_TIME_MAX: Duration = Duration::from_secs(15);
/// How long a request may hold its seats before they are reclaimed; this guards against clients
/// that do not read the response.
const SEAT_TIME_MAX: Duration = Duration::from_secs(120);

/// The priority levels of the requests of nodes.
const NODE_LEVELS: [&str; 2] = ["node-high", "system"];

const FLOW_SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// Schedules the requests of a server.
pub(crate) struct FlowControl {
    flows: RwLock<Arc<Flows>>,
    scheduler: Mutex<SeatScheduler<Arc<PendingRequest>>>,
    body_budget: Arc<BodyBudget>,
    /// Bindings have a queue of their own, so that they do not wait for thousands of creations.
    bindings: PodPacer,
    other_pod_writes: PodPacer,
    metrics: FlowControlMetrics,
    started: Instant,
}

/// The FlowSchemas, each with its priority level and metrics.
struct Flows {
    classifier: Classifier,
    flows: Vec<Arc<SchemaWithLevel>>,
}

/// A FlowSchema with its priority level.
struct SchemaWithLevel {
    schema: Arc<FlowSchema>,
    schema_uid: HeaderValue,
    level_uid: HeaderValue,
    series: FlowSeries,
}

/// The data of a request that the flow control scheduler keeps.
struct PendingRequest {
    flow: Arc<SchemaWithLevel>,
    distinguisher: Box<str>,
    user: Box<str>,
    verb: Box<str>,
    path: Box<str>,
    started: Notify,
}

fn wake(request: &Arc<PendingRequest>) {
    request.started.notify_one();
}

impl FlowControl {
    /// Starts with the default FlowSchemas and priority levels; the cluster's objects replace them
    /// once they are loaded.
    pub(crate) fn new(
        registry: &kontiki_base::Metrics,
        memory: Arc<kontiki_cost::ProcessMemory>,
    ) -> Arc<FlowControl> {
        let metrics = FlowControlMetrics::new(registry);
        let levels = defaults::levels();
        let schemas = defaults::objects().filter(|o| o.plural == defaults::FLOW_SCHEMAS);
        let schemas = schemas.map(|o| Arc::new(FlowSchema::new(&o.object)));
        let flows = Flows::new(schemas, &levels, &metrics, &[]);
        let control = FlowControl {
            flows: RwLock::new(Arc::new(flows)),
            scheduler: Mutex::new(SeatScheduler::new(SEATS, levels)),
            body_budget: BodyBudget::new(memory),
            bindings: PodPacer::default(),
            other_pod_writes: PodPacer::default(),
            metrics,
            started: Instant::now(),
        };
        control.publish_limits();
        Arc::new(control)
    }

    /// Delays the creation, binding or deletion of a pod by the leader while nodes wait for this
    /// server.
    pub(crate) async fn pace_pod_write(&self, namespace: &str, is_binding: bool) {
        let node_seats = || {
            let scheduler = self.scheduler.lock();
            let levels = scheduler
                .levels()
                .filter(|l| NODE_LEVELS.contains(&&*l.config().name));
            levels
                .map(|l| l.counts().seats_in_use + l.counts().seats_waiting)
                .sum()
        };
        let pacer = if is_binding {
            &self.bindings
        } else {
            &self.other_pod_writes
        };
        pacer.wait(namespace, node_seats).await;
    }

    /// Replaces FlowSchemas and priority levels.
    fn configure(&self, schemas: Vec<Arc<FlowSchema>>, levels: Vec<PriorityLevel>) {
        let old = self.flows.read().clone();
        let flows = Arc::new(Flows::new(schemas, &levels, &self.metrics, &old.flows));
        let now = self.started.elapsed();
        self.scheduler.lock().configure(now, levels, &mut wake);
        *self.flows.write() = flows.clone();
        let in_use: HashSet<_> = flows.flows.iter().map(|f| f.labels()).collect();
        for removed in old.flows.iter().filter(|f| !in_use.contains(&f.labels())) {
            self.metrics.remove_series(&removed.schema);
        }
        self.publish_limits();
    }

    /// Updates the metrics of the levels, and reclaims the seats of stalled clients.
    fn reclaim_seats_and_update_metrics(&self) {
        let now = self.started.elapsed();
        let mut scheduler = self.scheduler.lock();
        scheduler.reclaim_seats(now, SEAT_TIME_MAX, &mut wake);
        for (level, seats) in scheduler.take_peak_demands() {
            self.metrics.set_peak(&level, seats);
        }
        drop(scheduler);
        self.publish_limits();
    }

    fn publish_limits(&self) {
        let scheduler = self.scheduler.lock();
        self.metrics.set_limits(&scheduler);
    }

    /// Creates the flow control state of a request. `path` is its URL path, `seats` its estimated
    /// cost.
    pub(crate) fn classify(
        self: &Arc<Self>,
        attributes: &RequestAttributes<'_>,
        path: &str,
        seats: u32,
    ) -> FlowControlRequest {
        let flows = self.flows.read().clone();
        let flow = flows.flows[flows.classifier.classify(attributes)].clone();
        let distinguisher = flow.schema.flow_distinguisher(attributes);
        let mut hasher = DefaultHasher::new();
        (&*flow.schema.name, distinguisher).hash(&mut hasher);
        let request = PendingRequest {
            distinguisher: distinguisher.into(),
            user: attributes.user.name.as_str().into(),
            verb: attributes.verb.into(),
            path: path.into(),
            started: Notify::new(),
            flow,
        };
        FlowControlRequest {
            control: self.clone(),
            request: Arc::new(request),
            flow_hash: hasher.finish(),
            seats,
            outcome: OnceLock::new(),
            wait_time: OnceLock::new(),
            body: OnceLock::new(),
        }
    }

    async fn acquire(
        self: &Arc<Self>,
        flow_request: &FlowControlRequest,
    ) -> Result<Seats, RequestRejection> {
        let request = &flow_request.request;
        let series = &request.flow.series;
        let arrival = self.scheduler.lock().admit(
            self.started.elapsed(),
            &request.flow.schema.level_name,
            flow_request.flow_hash,
            flow_request.seats,
            request.clone(),
        );
        let reject = |rejection: RequestRejection| {
            self.metrics
                .record_rejection(&request.flow.schema, rejection.reason);
            rejection
        };
        let arrival = arrival.map_err(reject)?;
        // From here on, dropping the future (when the client disconnects) removes the request from
        // its queue.
        let guard = TicketGuard {
            control: self.clone(),
            ticket: arrival.ticket,
        };
        if !arrival.is_started {
            let (waiting, since) = (series.track_waiting(arrival.seats), Instant::now());
            let started = tokio::time::timeout(WAIT_TIME_MAX, request.started.notified()).await;
            flow_request.wait_time.get_or_init(|| since.elapsed());
            if started.is_err() {
                let now = self.started.elapsed();
                let rejection = self
                    .scheduler
                    .lock()
                    .time_out(now, &guard.ticket, &mut wake);
                if let Some(rejection) = rejection {
                    return Err(reject(rejection));
                }
            }
            waiting.has_started();
        }
        Ok(Seats {
            _executing: series.track_executing(arrival.seats),
            _ticket: guard,
        })
    }
}

impl Flows {
    /// Those of the `previous` flows are kept whose FlowSchema and level are the same.
    fn new(
        schemas: impl IntoIterator<Item = Arc<FlowSchema>>,
        levels: &[PriorityLevel],
        metrics: &FlowControlMetrics,
        previous: &[Arc<SchemaWithLevel>],
    ) -> Flows {
        let previous = previous.iter().map(|f| (Arc::as_ptr(&f.schema), f));
        let previous: HashMap<_, _> = previous.collect();
        let classifier = Classifier::new(schemas, levels);
        let level_uids: HashMap<&str, &str> = levels.iter().map(|l| (&*l.name, &*l.uid)).collect();
        let header = |uid: &str| {
            HeaderValue::from_bytes(uid.as_bytes()).unwrap_or(HeaderValue::from_static(""))
        };
        let flows = classifier.schemas().iter().map(|schema| {
            let level_uid = level_uids
                .get(&*schema.level_name)
                .copied()
                .unwrap_or_default();
            if let Some(&same) = previous.get(&Arc::as_ptr(schema))
                && same.level_uid == level_uid
            {
                return same.clone();
            }
            Arc::new(SchemaWithLevel {
                schema: schema.clone(),
                schema_uid: header(&schema.uid),
                level_uid: header(level_uid),
                series: metrics.series(schema),
            })
        });
        let flows = flows.collect();
        Flows { classifier, flows }
    }
}

impl SchemaWithLevel {
    /// The labels of its metrics.
    fn labels(&self) -> (&str, &str) {
        (&self.schema.name, &self.schema.level_name)
    }
}

/// Ends a request in the scheduler when it is dropped.
struct TicketGuard {
    control: Arc<FlowControl>,
    ticket: Ticket,
}

impl Drop for TicketGuard {
    fn drop(&mut self) {
        let now = self.control.started.elapsed();
        let mut scheduler = self.control.scheduler.lock();
        scheduler.finish(now, &self.ticket, &mut wake);
    }
}

/// The seats of a running request. Dropping this releases them.
pub(crate) struct Seats {
    _executing: metrics::Executing,
    _ticket: TicketGuard,
}

/// The flow control state of one request.
pub(crate) struct FlowControlRequest {
    control: Arc<FlowControl>,
    request: Arc<PendingRequest>,
    flow_hash: u64,
    seats: u32,
    /// The seats or the rejection. The seats are taken out when the request is forwarded to another
    /// server.
    outcome: OnceLock<Result<Mutex<Option<Seats>>, RequestRejection>>,
    /// How long it waited for its seats, if it did.
    wait_time: OnceLock<Duration>,
    body: OnceLock<BodyReservation>,
}

impl FlowControlRequest {
    /// Reserves memory for the body until the request ends. `length` is its `Content-Length`.
    ///
    /// # Errors
    /// The user has too many unfinished bodies.
    pub(crate) fn reserve_body_bytes(&self, length: Option<u64>) -> Result<(), ApiError> {
        let reservation = self.control.body_budget.reserve(&self.request.user, length);
        let reservation = reservation.ok_or_else(too_many_requests)?;
        // A request has one body.
        drop(self.body.set(reservation));
        Ok(())
    }

    /// Waits for the seats of the request. Later calls return at once.
    ///
    /// # Errors
    /// The request is rejected; [`Self::finish_response`] builds the 429 response.
    pub(crate) async fn wait_for_seats(&self) -> Result<(), ApiError> {
        if self.outcome.get().is_none() {
            let outcome = self.control.acquire(self).await;
            drop(self.outcome.set(outcome.map(|s| Mutex::new(Some(s)))));
        }
        match self.outcome.get() {
            Some(Ok(_)) => Ok(()),
            _ => Err(too_many_requests()),
        }
    }

    /// How long the request has waited for its seats.
    pub(crate) fn wait_time(&self) -> Duration {
        self.wait_time.get().copied().unwrap_or_default()
    }

    /// Waits for the seats of a request that is forwarded to another server, and frees them at
    /// once: a server that hangs does not keep other requests from running.
    ///
    /// # Errors
    /// As [`FlowControlRequest::wait_for_seats`].
    pub(crate) async fn wait_for_seats_without_holding(&self) -> Result<(), ApiError> {
        self.wait_for_seats().await?;
        if let Some(Ok(seats)) = self.outcome.get() {
            drop(seats.lock().take());
        }
        Ok(())
    }

    /// Completes the response: adds upstream's headers, and moves the seats into a body that is
    /// slow to send.
    pub(crate) fn finish_response(self, mut response: Response<Body>) -> Response<Body> {
        match self.outcome.into_inner() {
            Some(Ok(seats)) => response.body_mut().hold_seats(seats.into_inner()),
            Some(Err(rejection)) => {
                let message = "Too many requests, please try again later.\n";
                response = respond::text(StatusCode::TOO_MANY_REQUESTS, message);
                let seconds = HeaderValue::from(rejection.retry_after_seconds);
                response.headers_mut().insert(RETRY_AFTER, seconds);
                // Marks the request as rejected by the server to protect itself.
                response.extensions_mut().insert(TerminatedByServer);
            }
            None => {}
        }
        let (flow, headers) = (&self.request.flow, response.headers_mut());
        headers.insert(FLOW_SCHEMA_UID, flow.schema_uid.clone());
        headers.insert(PRIORITY_LEVEL_UID, flow.level_uid.clone());
        response
    }
}

/// The error 429, which tells the client to retry after one second.
fn too_many_requests() -> ApiError {
    ApiError::too_many_requests("Too many requests, please try again later.", 1)
}

#[cfg(test)]
mod tests;
