//! Defines and updates the Prometheus metrics `apiserver_flowcontrol_*` of API Priority and
//! Fairness, with upstream's names. No I/O.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::Metrics;
use kontiki_cost::Mutex;
use kontiki_flowcontrol::{FlowSchema, RejectionReason, SeatScheduler};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

use super::PendingRequest;

/// Upper bounds of the buckets of durations, in seconds, as upstream.
const DURATION_BUCKETS: [f64; 13] = [
    0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0,
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FlowLabels {
    priority_level: String,
    flow_schema: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RejectedLabels {
    priority_level: String,
    flow_schema: String,
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct WaitLabels {
    priority_level: String,
    flow_schema: String,
    execute: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LevelLabels {
    priority_level: String,
}

type Histograms<L> = Family<L, Histogram, fn() -> Histogram>;

pub(super) struct FlowControlMetrics {
    dispatched: Family<FlowLabels, Counter>,
    rejected: Family<RejectedLabels, Counter>,
    waiting: Family<FlowLabels, Gauge>,
    waiting_seats: Family<FlowLabels, Gauge>,
    executing: Family<FlowLabels, Gauge>,
    executing_seats: Family<FlowLabels, Gauge>,
    wait_time: Histograms<WaitLabels>,
    execution_time: Histograms<FlowLabels>,
    nominal_limit: Family<LevelLabels, Gauge>,
    lower_limit: Family<LevelLabels, Gauge>,
    upper_limit: Family<LevelLabels, Gauge>,
    current_limit: Family<LevelLabels, Gauge>,
    peak: Family<LevelLabels, Gauge>,
    /// The levels that have series.
    levels: Mutex<BTreeSet<Arc<str>>>,
}

/// The series of a FlowSchema, which its requests update without looking them up.
pub(super) struct FlowSeries {
    dispatched: Counter,
    waiting: Gauge,
    waiting_seats: Gauge,
    executing: Gauge,
    executing_seats: Gauge,
    /// The queue wait time of executed requests and of rejected requests.
    wait_time: [Histogram; 2],
    execution_time: Histogram,
}

fn flow_labels(schema: &FlowSchema) -> FlowLabels {
    FlowLabels {
        priority_level: schema.level_name.to_string(),
        flow_schema: schema.name.to_string(),
    }
}

fn level_labels(level: &str) -> LevelLabels {
    LevelLabels {
        priority_level: level.to_owned(),
    }
}

fn wait_labels(schema: &FlowSchema, execute: &'static str) -> WaitLabels {
    WaitLabels {
        priority_level: schema.level_name.to_string(),
        flow_schema: schema.name.to_string(),
        execute,
    }
}

fn rejected_labels(schema: &FlowSchema, reason: RejectionReason) -> RejectedLabels {
    RejectedLabels {
        priority_level: schema.level_name.to_string(),
        flow_schema: schema.name.to_string(),
        reason: reason.as_str(),
    }
}

impl FlowControlMetrics {
    pub(super) fn new(registry: &Metrics) -> FlowControlMetrics {
        let histogram: fn() -> Histogram = || Histogram::new(DURATION_BUCKETS);
        let flows = |name: &str, help| {
            let name = format!("apiserver_flowcontrol_{name}");
            registry.register(&name, help, Family::<FlowLabels, Gauge>::default())
        };
        let levels = |name: &str, help| {
            let name = format!("apiserver_flowcontrol_{name}");
            registry.register(&name, help, Family::<LevelLabels, Gauge>::default())
        };
        FlowControlMetrics {
            dispatched: registry.register(
                "apiserver_flowcontrol_dispatched_requests",
                "Requests that were executed.",
                Family::default(),
            ),
            rejected: registry.register(
                "apiserver_flowcontrol_rejected_requests",
                "Requests that were refused with 429.",
                Family::default(),
            ),
            waiting: flows("current_inqueue_requests", "Requests in queues."),
            waiting_seats: flows(
                "current_inqueue_seats",
                "Seats that requests in queues need.",
            ),
            executing: flows("current_executing_requests", "Requests that hold seats."),
            executing_seats: flows("current_executing_seats", "Seats in use."),
            wait_time: registry.register(
                "apiserver_flowcontrol_request_wait_duration_seconds",
                "Time in a queue.",
                Family::new_with_constructor(histogram),
            ),
            execution_time: registry.register(
                "apiserver_flowcontrol_request_execution_seconds",
                "Time during which a request held its seats.",
                Family::new_with_constructor(histogram),
            ),
            nominal_limit: levels("nominal_limit_seats", "The seats of a priority level."),
            lower_limit: levels("lower_limit_seats", "The seats that a level does not lend."),
            upper_limit: levels(
                "upper_limit_seats",
                "The seats of a level with borrowed ones.",
            ),
            current_limit: levels("current_limit_seats", "The seats that a level can use now."),
            peak: levels(
                "demand_seats_high_watermark",
                "The most seats that were in use or waited for in the last ten seconds.",
            ),
            levels: Mutex::default(),
        }
    }

    pub(super) fn series(&self, schema: &FlowSchema) -> FlowSeries {
        let labels = flow_labels(schema);
        let wait_time = |execute| {
            let labels = wait_labels(schema, execute);
            self.wait_time.get_or_create(&labels).clone()
        };
        FlowSeries {
            dispatched: self.dispatched.get_or_create(&labels).clone(),
            waiting: self.waiting.get_or_create(&labels).clone(),
            waiting_seats: self.waiting_seats.get_or_create(&labels).clone(),
            executing: self.executing.get_or_create(&labels).clone(),
            executing_seats: self.executing_seats.get_or_create(&labels).clone(),
            wait_time: [wait_time("true"), wait_time("false")],
            execution_time: self.execution_time.get_or_create(&labels).clone(),
        }
    }

    /// Removes the series of a deleted FlowSchema.
    pub(super) fn remove_series(&self, schema: &FlowSchema) {
        let labels = flow_labels(schema);
        self.dispatched.remove(&labels);
        self.execution_time.remove(&labels);
        for gauges in [
            &self.waiting,
            &self.waiting_seats,
            &self.executing,
            &self.executing_seats,
        ] {
            gauges.remove(&labels);
        }
        for execute in ["true", "false"] {
            self.wait_time.remove(&wait_labels(schema, execute));
        }
        for reason in RejectionReason::ALL {
            self.rejected.remove(&rejected_labels(schema, reason));
        }
    }

    pub(super) fn record_rejection(&self, schema: &FlowSchema, reason: RejectionReason) {
        let labels = rejected_labels(schema, reason);
        self.rejected.get_or_create(&labels).inc();
    }

    pub(super) fn set_peak(&self, level: &str, seats: u32) {
        self.peak
            .get_or_create(&level_labels(level))
            .set(seats.into());
    }

    /// Publishes the seat limits of all priority levels, and removes the series of deleted levels.
    pub(super) fn set_limits(&self, scheduler: &SeatScheduler<Arc<PendingRequest>>) {
        let current = scheduler
            .levels()
            .map(|l| l.config().name.clone())
            .collect();
        let before = std::mem::replace(&mut *self.levels.lock(), current);
        for removed in before.difference(&self.levels.lock()) {
            let labels = level_labels(removed);
            for gauges in [
                &self.nominal_limit,
                &self.lower_limit,
                &self.upper_limit,
                &self.current_limit,
                &self.peak,
            ] {
                gauges.remove(&labels);
            }
        }
        for level in scheduler.levels() {
            let labels = level_labels(&level.config().name);
            let limits = level.limits();
            let set = |gauges: &Family<LevelLabels, Gauge>, seats: u32| {
                gauges.get_or_create(&labels).set(seats.into());
            };
            set(&self.nominal_limit, limits.nominal);
            set(&self.lower_limit, limits.nominal - limits.lendable);
            set(&self.upper_limit, limits.upper_limit);
            set(&self.current_limit, scheduler.current_limit(level));
        }
    }
}

/// Counts a request and its seats in two gauges while it exists.
struct SeatGaugeGuard {
    requests: Gauge,
    seats: Gauge,
    seat_count: i64,
    since: Instant,
}

impl SeatGaugeGuard {
    fn new(requests: &Gauge, seats: &Gauge, seat_count: u32) -> SeatGaugeGuard {
        requests.inc();
        seats.inc_by(seat_count.into());
        SeatGaugeGuard {
            requests: requests.clone(),
            seats: seats.clone(),
            seat_count: seat_count.into(),
            since: Instant::now(),
        }
    }

    fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }
}

impl Drop for SeatGaugeGuard {
    fn drop(&mut self) {
        self.requests.dec();
        self.seats.dec_by(self.seat_count);
    }
}

/// A request in a queue.
pub(super) struct Waiting<'a> {
    gauges: SeatGaugeGuard,
    series: &'a FlowSeries,
    has_started: bool,
}

impl Waiting<'_> {
    /// Ends the wait, and records its time as that of an executed request.
    pub(super) fn has_started(mut self) {
        self.has_started = true;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let [executed, refused] = &self.series.wait_time;
        let wait_time = if self.has_started { executed } else { refused };
        wait_time.observe(self.gauges.elapsed().as_secs_f64());
    }
}

/// A request that holds seats.
pub(super) struct Executing {
    gauges: SeatGaugeGuard,
    time: Histogram,
}

impl Drop for Executing {
    fn drop(&mut self) {
        self.time.observe(self.gauges.elapsed().as_secs_f64());
    }
}

impl FlowSeries {
    pub(super) fn track_waiting(&self, seats: u32) -> Waiting<'_> {
        Waiting {
            gauges: SeatGaugeGuard::new(&self.waiting, &self.waiting_seats, seats),
            series: self,
            has_started: false,
        }
    }

    pub(super) fn track_executing(&self, seats: u32) -> Executing {
        self.dispatched.inc();
        Executing {
            gauges: SeatGaugeGuard::new(&self.executing, &self.executing_seats, seats),
            time: self.execution_time.clone(),
        }
    }
}
