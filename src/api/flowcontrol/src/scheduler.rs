//! [`SeatScheduler`]: divides the server's seats (units of concurrency) among the priority levels,
//! and starts, queues or rejects requests. No I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::defaults::{self, CATCH_ALL};
use crate::level::{RunningPriorityLevel, SeatLimits};
use crate::objects::{LimitResponse, PriorityLevel};
use crate::rejection::{RejectionReason, RequestRejection};

/// The handle of an admitted request in the scheduler.
#[derive(Clone, Debug)]
pub struct Ticket {
    level: Arc<str>,
    id: u64,
    queue: Option<u32>,
}

/// A request that was admitted.
#[derive(Clone, Debug)]
pub struct AdmittedRequest {
    /// The handle of the request.
    pub ticket: Ticket,
    /// Whether it may run. Otherwise it waits.
    pub is_started: bool,
    /// The seats that it takes.
    pub seats: u32,
}

/// Assigns seats to requests. `R` is the caller's data for a request. Requests that start after
/// waiting are passed to a callback. `now` is always the time since a fixed start that the caller
/// chooses.
#[derive(Debug)]
pub struct SeatScheduler<R> {
    seats: u32,
    levels: BTreeMap<Arc<str>, RunningPriorityLevel<R>>,
    last_id: u64,
}

impl<R> SeatScheduler<R> {
    /// A scheduler with this number of seats for these priority levels.
    pub fn new(seats: u32, levels: Vec<PriorityLevel>) -> SeatScheduler<R> {
        let mut scheduler = SeatScheduler {
            seats,
            levels: BTreeMap::new(),
            last_id: 0,
        };
        scheduler.configure(Duration::ZERO, levels, &mut |_| {});
        scheduler
    }

    /// Replaces the priority levels. Deleted levels still finish their remaining requests.
    pub fn configure(
        &mut self,
        now: Duration,
        levels: Vec<PriorityLevel>,
        on_start: &mut dyn FnMut(&R),
    ) {
        for level in self.levels.values_mut() {
            level.is_quiescing = true;
        }
        for config in defaults::with_mandatory_levels(levels) {
            let name = config.name.clone();
            let level = self
                .levels
                .entry(name)
                .or_insert_with(|| RunningPriorityLevel::new(config.clone()));
            level.config = config;
            level.is_quiescing = false;
        }
        self.divide_seats();
        self.dispatch(now, on_start);
    }

    /// Removes deleted levels that are idle, and divides the seats among the others.
    fn divide_seats(&mut self) {
        self.levels.retain(|_, l| !l.is_quiescing || !l.is_idle());
        let shares: u64 = self
            .levels
            .values()
            .map(|l| u64::from(l.config.shares))
            .sum();
        for level in self.levels.values_mut() {
            let config = &level.config;
            let nominal = u64::from(self.seats) * u64::from(config.shares);
            let nominal = nominal.div_ceil(shares.max(1));
            let percent = |p: u32| to_seats((nominal * u64::from(p) + 50) / 100);
            let nominal = to_seats(nominal);
            let borrowing_limit = config.borrowing_limit_percent.map_or(self.seats, percent);
            level.limits = SeatLimits {
                nominal,
                lendable: percent(config.lendable_percent),
                upper_limit: nominal.saturating_add(borrowing_limit),
            };
        }
    }

    /// The priority levels by name.
    pub fn levels(&self) -> impl Iterator<Item = &RunningPriorityLevel<R>> {
        self.levels.values()
    }

    /// The lendable seats that are neither in use nor already borrowed.
    fn spare_seats(&self) -> u32 {
        let limited = self
            .levels
            .values()
            .filter(|l| l.config.limit_response != LimitResponse::Exempt);
        let borrowed = limited.map(|l| l.counts.seats_in_use.saturating_sub(l.limits.nominal));
        let free = self.levels.values().map(|l| {
            let free = l.limits.nominal.saturating_sub(l.counts.seats_in_use);
            free.min(l.limits.lendable)
        });
        free.sum::<u32>().saturating_sub(borrowed.sum())
    }

    /// The seats that a level could use now.
    pub fn current_limit(&self, level: &RunningPriorityLevel<R>) -> u32 {
        let own_or_used = level.limits.nominal.max(level.counts.seats_in_use);
        let free = level
            .limits
            .nominal
            .saturating_sub(level.counts.seats_in_use);
        let borrowable = self
            .spare_seats()
            .saturating_sub(free.min(level.limits.lendable));
        own_or_used
            .saturating_add(borrowable)
            .min(level.limits.upper_limit.max(own_or_used))
    }

    /// Starts a request, or lets it wait in a queue of its flow. Requests for a level that was just
    /// removed go to `catch-all`.
    ///
    /// # Errors
    /// There is neither a seat nor a place in a queue.
    ///
    /// # Panics
    /// Never: the mandatory levels always exist.
    pub fn admit(
        &mut self,
        now: Duration,
        level: &str,
        flow_hash: u64,
        seats: u32,
        request: R,
    ) -> Result<AdmittedRequest, RequestRejection> {
        let spare = self.spare_seats();
        let name = if self.levels.contains_key(level) {
            level
        } else {
            CATCH_ALL
        };
        let level = self.levels.get_mut(name).expect("the level exists");
        // One request gets at most a fraction of the level's nominal seats, and at least one seat.
        let seats = level.capped_seats(seats);
        let queue = level.choose_queue(flow_hash);
        let rejection_reason = match level.config.limit_response {
            LimitResponse::Queue { .. } => queue.is_none().then_some(RejectionReason::QueueFull),
            LimitResponse::Exempt | LimitResponse::Reject => {
                let is_full = !level.can_start(seats, spare);
                is_full.then_some(RejectionReason::ConcurrencyLimit)
            }
        };
        if let Some(reason) = rejection_reason {
            return Err(level.reject(now, reason));
        }
        self.last_id += 1;
        let id = self.last_id;
        level.add(now, id, queue, seats, request);
        // Requests that were already waiting cannot start, or they would have. So only this request
        // can.
        if level.can_start(seats, spare)
            && let Some(next) = level.next_request()
            && next.id == id
        {
            level.dispatch_from_queue(now, next.queue);
        }
        let ticket = Ticket {
            level: level.config.name.clone(),
            id,
            queue,
        };
        let is_started = level.is_executing(id);
        Ok(AdmittedRequest {
            ticket,
            is_started,
            seats,
        })
    }

    /// Removes a request that has finished or whose client has disconnected, and starts waiting
    /// requests in its place.
    pub fn finish(&mut self, now: Duration, ticket: &Ticket, on_start: &mut dyn FnMut(&R)) {
        let Some(level) = self.levels.get_mut(&ticket.level) else {
            return;
        };
        if !level.finish(now, ticket.id) && level.remove_waiting(ticket.id, ticket.queue) {
            level.counts.cancelled += 1;
        }
        if level.is_quiescing && level.is_idle() {
            self.divide_seats();
        }
        self.dispatch(now, on_start);
    }

    /// Refuses a request that has waited too long. `None` if it has been started meanwhile.
    pub fn time_out(
        &mut self,
        now: Duration,
        ticket: &Ticket,
        on_start: &mut dyn FnMut(&R),
    ) -> Option<RequestRejection> {
        let level = self.levels.get_mut(&ticket.level)?;
        if !level.remove_waiting(ticket.id, ticket.queue) {
            return None;
        }
        level.counts.timed_out += 1;
        let rejection = level.reject(now, RejectionReason::TimeOut);
        // The request may have needed many seats and blocked others.
        self.dispatch(now, on_start);
        Some(rejection)
    }

    /// Reclaims the seats of requests that have been running for longer than `time_max`, because
    /// their clients do not read the response.
    pub fn reclaim_seats(
        &mut self,
        now: Duration,
        time_max: Duration,
        on_start: &mut dyn FnMut(&R),
    ) {
        let before = now.saturating_sub(time_max);
        for level in self.levels.values_mut() {
            for id in level.ids_started_before(before) {
                level.finish(now, id);
            }
        }
        self.divide_seats();
        self.dispatch(now, on_start);
    }

    /// Returns each level's peak demand for seats since the last call.
    pub fn take_peak_demands(&mut self) -> Vec<(Arc<str>, u32)> {
        let levels = self.levels.values_mut();
        levels
            .map(|l| {
                let demand = l.counts.seats_in_use + l.counts.seats_waiting;
                (
                    l.config.name.clone(),
                    std::mem::replace(&mut l.peak_seats, demand),
                )
            })
            .collect()
    }

    /// Starts waiting requests while seats are available. Among levels that borrow, the one with
    /// the lowest relative usage comes first.
    fn dispatch(&mut self, now: Duration, on_start: &mut dyn FnMut(&R)) {
        loop {
            let spare = self.spare_seats();
            // Checking for a free seat first is cheaper than finding a level's next request.
            let ready = self.levels.values();
            let ready = ready.filter(|l| l.counts.waiting > 0 && l.can_start(1, spare));
            let next = ready.filter_map(|level| {
                let next = level.next_request()?;
                let used = f64::from(level.counts.seats_in_use);
                let used = used / f64::from(level.limits.nominal.max(1));
                level
                    .can_start(next.seats, spare)
                    .then(|| (used, level.config.name.clone(), next.queue))
            });
            let Some((_, name, queue)) = next.min_by(|a, b| a.0.total_cmp(&b.0)) else {
                return;
            };
            let level = self.levels.get_mut(&name).expect("the level exists");
            on_start(level.dispatch_from_queue(now, queue));
        }
    }
}

fn to_seats(n: u64) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
