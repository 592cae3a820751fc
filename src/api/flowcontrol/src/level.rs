//! One priority level of API Priority and Fairness: its seats (units of concurrency), its queues,
//! and the requests in them. A *flow* is the requests of one FlowSchema with the same
//! distinguisher, such as the user. No I/O.
//!
//! Queues are served by start-time fair queueing. Each has a virtual time, which advances by the
//! seat-seconds that its requests use, and the queue that has used least is served next. A queue
//! that was idle starts at the level's virtual time, so it cannot save up credit.
//!
//! Points in time, such as `now`, are `Duration`s since a fixed start that the caller chooses.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::objects::{LimitResponse, PriorityLevel};
use crate::rejection::{RejectionReason, RequestRejection, RetryAfter};
use crate::shuffle_sharding::deal_hand;

/// The estimated duration of a request. It is corrected when the request has ended.
const ESTIMATED_DURATION_SECONDS: f64 = 0.003;
/// The maximum number of waiting requests of a level, regardless of the capacity of its queues.
pub(crate) const WAITING_MAX: usize = 6400;
/// The maximum percentage of a level's seats that one request gets.
const REQUEST_SEATS_PERCENT: u32 = 15;

/// The seats of a level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeatLimits {
    /// The level's own seats.
    pub nominal: u32,
    /// How many of them other levels may use while they are free.
    pub lendable: u32,
    /// The most seats that it may use with those of other levels.
    pub upper_limit: u32,
}

/// The request counts of a level. The counts of past requests only increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct LevelCounts {
    pub waiting: usize,
    pub executing: usize,
    pub seats_waiting: u32,
    pub seats_in_use: u32,
    pub dispatched: u64,
    pub rejected: u64,
    pub timed_out: u64,
    pub cancelled: u64,
}

/// A request that waits or runs.
#[derive(Debug)]
pub struct ScheduledRequest<R> {
    /// The caller's data for the request.
    pub request: R,
    /// The seats that it takes.
    pub seats: u32,
    /// When it arrived.
    pub arrived_at: Duration,
    /// When it started; `None` while it waits.
    pub started_at: Option<Duration>,
    pub(crate) id: u64,
    pub(crate) queue: Option<u32>,
    /// The virtual time of the level when it arrived.
    virtual_arrival: f64,
}

/// The state of a queue with requests.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct QueueCounts {
    pub index: u32,
    pub waiting: usize,
    pub executing: usize,
    pub seats_waiting: u32,
    pub seats_in_use: u32,
    /// The virtual time at which its next request starts, in seat-seconds.
    pub next_start: f64,
}

/// The request to dispatch next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NextRequest {
    pub(crate) queue: u32,
    pub(crate) id: u64,
    pub(crate) seats: u32,
}

#[derive(Debug)]
struct Queue<R> {
    waiting: VecDeque<ScheduledRequest<R>>,
    next_start: f64,
    executing: usize,
    seats_waiting: u32,
    seats_in_use: u32,
}

impl<R> Queue<R> {
    /// Returns the virtual start time of the queue's first request, and that request. The start is
    /// never before the request's arrival.
    fn next(&self) -> Option<(f64, &ScheduledRequest<R>)> {
        let first = self.waiting.front()?;
        Some((self.next_start.max(first.virtual_arrival), first))
    }
}

/// A priority level with its requests.
#[derive(Debug)]
pub struct RunningPriorityLevel<R> {
    pub(crate) config: PriorityLevel,
    pub(crate) limits: SeatLimits,
    pub(crate) is_quiescing: bool,
    pub(crate) counts: LevelCounts,
    /// The most seats that were in use or waited for since they were last read.
    pub(crate) peak_seats: u32,
    retry_after: RetryAfter,
    /// The queues that have requests.
    queues: BTreeMap<u32, Queue<R>>,
    executing: BTreeMap<u64, ScheduledRequest<R>>,
    virtual_time: f64,
}

impl<R> RunningPriorityLevel<R> {
    pub(crate) fn new(config: PriorityLevel) -> RunningPriorityLevel<R> {
        RunningPriorityLevel {
            config,
            limits: SeatLimits::default(),
            is_quiescing: false,
            counts: LevelCounts::default(),
            peak_seats: 0,
            retry_after: RetryAfter::default(),
            queues: BTreeMap::new(),
            executing: BTreeMap::new(),
            virtual_time: 0.0,
        }
    }

    /// Its configuration.
    pub fn config(&self) -> &PriorityLevel {
        &self.config
    }

    /// Its seats.
    pub fn limits(&self) -> SeatLimits {
        self.limits
    }

    /// Whether the level was deleted and is only finishing its remaining requests.
    pub fn is_quiescing(&self) -> bool {
        self.is_quiescing
    }

    /// Its counts.
    pub fn counts(&self) -> LevelCounts {
        self.counts
    }

    /// The queues that have requests.
    pub fn queues(&self) -> impl Iterator<Item = QueueCounts> {
        self.queues.iter().map(|(index, q)| QueueCounts {
            index: *index,
            waiting: q.waiting.len(),
            executing: q.executing,
            seats_waiting: q.seats_waiting,
            seats_in_use: q.seats_in_use,
            next_start: q.next_start,
        })
    }

    /// The requests, each with the index of its queue and, while it waits, its position in the
    /// queue.
    pub fn requests(
        &self,
    ) -> impl Iterator<Item = (Option<u32>, Option<usize>, &ScheduledRequest<R>)> {
        let waiting = self.queues.iter().flat_map(|(index, q)| {
            let requests = q.waiting.iter().enumerate();
            requests.map(|(position, r)| (Some(*index), Some(position), r))
        });
        let executing = self.executing.values().map(|r| (r.queue, None, r));
        waiting.chain(executing)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.counts.waiting == 0 && self.counts.executing == 0
    }

    pub(crate) fn is_executing(&self, id: u64) -> bool {
        self.executing.contains_key(&id)
    }

    /// Caps the seats of a request, so that a wide request (one with many seats) blocks neither the
    /// level nor the queues of its flow.
    pub(crate) fn capped_seats(&self, seats: u32) -> u32 {
        let hand_size = match self.config.limit_response {
            LimitResponse::Queue { hand_size, .. } => hand_size,
            LimitResponse::Exempt | LimitResponse::Reject => 1,
        };
        let share = (self.limits.nominal * REQUEST_SEATS_PERCENT).div_ceil(100);
        seats.clamp(1, share.min(self.limits.nominal / hand_size).max(1))
    }

    /// Whether a request can start while the other levels have `lendable_seats` seats to lend.
    pub(crate) fn can_start(&self, seats: u32, lendable_seats: u32) -> bool {
        let (in_use, nominal) = (self.counts.seats_in_use, self.limits.nominal);
        let needed = in_use + seats;
        self.config.limit_response == LimitResponse::Exempt
            || needed <= nominal
            // An idle level starts even a request that needs more seats than the level has.
            || in_use == 0
            || needed <= self.limits.upper_limit && needed - in_use.max(nominal) <= lendable_seats
    }

    /// Returns the least loaded of the flow's queues, or `None` if that queue is full.
    pub(crate) fn choose_queue(&self, flow_hash: u64) -> Option<u32> {
        let LimitResponse::Queue {
            queues,
            hand_size,
            queue_length_max,
        } = self.config.limit_response
        else {
            return None;
        };
        // The index of a queue, and its load: the seats that are waited for, then the seats in use.
        let mut best: Option<(u32, (u32, u32))> = None;
        deal_hand(flow_hash, queues, hand_size, |index| {
            let queue = self.queues.get(&index);
            let load = queue.map_or((0, 0), |q| (q.seats_waiting, q.seats_in_use));
            if best.is_none_or(|(_, least)| load < least) {
                best = Some((index, load));
            }
        });
        let (index, _) = best?;
        let length = self.queues.get(&index).map_or(0, |q| q.waiting.len());
        let is_full = length >= queue_length_max as usize || self.counts.waiting >= WAITING_MAX;
        (!is_full).then_some(index)
    }

    /// Adds a request to its queue or, if it has none, to the running requests.
    pub(crate) fn add(
        &mut self,
        now: Duration,
        id: u64,
        queue: Option<u32>,
        seats: u32,
        request: R,
    ) {
        let scheduled = ScheduledRequest {
            request,
            seats,
            arrived_at: now,
            started_at: None,
            id,
            queue,
            virtual_arrival: self.virtual_time,
        };
        let Some(index) = queue else {
            self.execute(now, scheduled);
            return;
        };
        let start = self.virtual_time;
        let queue = self.queues.entry(index).or_insert_with(|| Queue {
            waiting: VecDeque::new(),
            next_start: start,
            executing: 0,
            seats_waiting: 0,
            seats_in_use: 0,
        });
        queue.seats_waiting += seats;
        queue.waiting.push_back(scheduled);
        self.counts.waiting += 1;
        self.counts.seats_waiting += seats;
        self.update_peak_seats();
    }

    fn execute(&mut self, now: Duration, mut request: ScheduledRequest<R>) {
        request.started_at = Some(now);
        self.counts.executing += 1;
        self.counts.dispatched += 1;
        self.counts.seats_in_use += request.seats;
        self.update_peak_seats();
        self.executing.insert(request.id, request);
    }

    fn update_peak_seats(&mut self) {
        let seats = self.counts.seats_in_use + self.counts.seats_waiting;
        self.peak_seats = self.peak_seats.max(seats);
    }

    /// The waiting request that is next.
    pub(crate) fn next_request(&self) -> Option<NextRequest> {
        let heads = self.queues.iter();
        let heads = heads.filter_map(|(index, q)| q.next().map(|(start, r)| (start, r, *index)));
        let next = heads.min_by(|(a, x, _), (b, y, _)| a.total_cmp(b).then(x.id.cmp(&y.id)));
        next.map(|(_, request, queue)| NextRequest {
            queue,
            id: request.id,
            seats: request.seats,
        })
    }

    /// Counts a rejection.
    pub(crate) fn reject(&mut self, now: Duration, reason: RejectionReason) -> RequestRejection {
        self.counts.rejected += 1;
        RequestRejection {
            reason,
            retry_after_seconds: self.retry_after.record_rejection(now),
        }
    }

    /// Starts the first request of a queue.
    pub(crate) fn dispatch_from_queue(&mut self, now: Duration, index: u32) -> &R {
        let queue = self.queues.get_mut(&index).expect("the queue has requests");
        let (start, _) = queue.next().expect("a request waits");
        let request = queue.waiting.pop_front().expect("a request waits");
        self.virtual_time = self.virtual_time.max(start);
        queue.next_start = start + f64::from(request.seats) * ESTIMATED_DURATION_SECONDS;
        queue.executing += 1;
        queue.seats_waiting -= request.seats;
        queue.seats_in_use += request.seats;
        self.counts.waiting -= 1;
        self.counts.seats_waiting -= request.seats;
        let id = request.id;
        self.execute(now, request);
        &self.executing[&id].request
    }

    /// Removes a finished request. Returns `false` if it is not running.
    pub(crate) fn finish(&mut self, now: Duration, id: u64) -> bool {
        let Some(request) = self.executing.remove(&id) else {
            return false;
        };
        self.counts.executing -= 1;
        self.counts.seats_in_use -= request.seats;
        if let Some(index) = request.queue {
            let queue = self.queues.get_mut(&index).expect("the queue has requests");
            let elapsed = now.saturating_sub(request.started_at.unwrap_or(now));
            queue.next_start +=
                f64::from(request.seats) * (elapsed.as_secs_f64() - ESTIMATED_DURATION_SECONDS);
            queue.executing -= 1;
            queue.seats_in_use -= request.seats;
            self.remove_idle_queue(index);
        }
        true
    }

    /// Removes a waiting request. Returns `false` if it is not waiting.
    pub(crate) fn remove_waiting(&mut self, id: u64, index: Option<u32>) -> bool {
        let Some(index) = index else {
            return false;
        };
        let Some(queue) = self.queues.get_mut(&index) else {
            return false;
        };
        let Some(position) = queue.waiting.iter().position(|r| r.id == id) else {
            return false;
        };
        let request = queue.waiting.remove(position).expect("it is there");
        queue.seats_waiting -= request.seats;
        self.counts.waiting -= 1;
        self.counts.seats_waiting -= request.seats;
        self.remove_idle_queue(index);
        true
    }

    fn remove_idle_queue(&mut self, index: u32) {
        let queue = &self.queues[&index];
        if queue.waiting.is_empty() && queue.executing == 0 {
            self.queues.remove(&index);
        }
    }

    /// The requests that have been running since before this time.
    pub(crate) fn ids_started_before(&self, time: Duration) -> Vec<u64> {
        let old = self.executing.values();
        let old = old.filter(|r| r.started_at.is_some_and(|started| started < time));
        old.map(|r| r.id).collect()
    }
}
