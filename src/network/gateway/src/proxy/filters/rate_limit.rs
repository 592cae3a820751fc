//! Limits the rate and the concurrency of each client's requests, as nginx does with `limit_req …
//! nodelay` and `limit_conn`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use kontiki_base::connections::client_key;
use parking_lot::Mutex;

use crate::config::RateLimit;
use crate::proxy::limits::RATE_LIMITED_CLIENTS_MIN;

/// The hash of a route's source, and a client.
type Key = (u64, IpAddr);
/// For the limits per second and per minute, the time by which a client's requests so far would
/// have been sent at that rate.
type DueTimes = [Instant; 2];

/// The limits of a route.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    source: u64,
    limit: RateLimit,
}

/// The counts of all routes. They outlast changes of the configuration.
#[derive(Debug, Default)]
pub(crate) struct RateLimitState(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// The clients that were seen since `earlier` was full.
    recent: HashMap<Key, DueTimes>,
    earlier: HashMap<Key, DueTimes>,
    /// The limits of connections and streams bound its size.
    in_progress: HashMap<Key, u32>,
}

/// A request that counts as in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct CountedRequest(Arc<RateLimitState>, Key);

/// A client has exceeded a limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitExceeded {
    #[error("The client has too many requests in progress.")]
    Concurrency,
    #[error("The client sends requests faster than the route allows.")]
    Rate,
}

impl RateLimiter {
    pub(crate) fn new(source: &str, limit: &RateLimit) -> RateLimiter {
        // With a random key, no name can be chosen to share the counts of another.
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        RateLimiter {
            source: HASHER.hash_one(source),
            limit: limit.clone(),
        }
    }

    /// Counts a request, unless it exceeds a limit.
    pub(crate) fn admit(
        &self,
        state: &Arc<RateLimitState>,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<Box<CountedRequest>>, LimitExceeded> {
        let limit = &self.limit;
        if limit.exempt.iter().any(|range| range.contains(&client)) {
            return Ok(None);
        }
        let key = (self.source, client_key(client));
        let mut counts = state.0.lock();
        let is_counted = limit.concurrent > 0;
        if is_counted && counts.in_progress.get(&key) >= Some(&limit.concurrent) {
            return Err(LimitExceeded::Concurrency);
        }
        if limit.per_second > 0 || limit.per_minute > 0 {
            let due = counts.due_times(key, now);
            *due = self.after_request(*due, now).ok_or(LimitExceeded::Rate)?;
        }
        Ok(is_counted.then(|| {
            *counts.in_progress.entry(key).or_default() += 1;
            Box::new(CountedRequest(state.clone(), key))
        }))
    }

    /// The times after one more request; `None` if the client is too far ahead of a rate.
    fn after_request(&self, mut times: DueTimes, now: Instant) -> Option<DueTimes> {
        let rates = [
            (self.limit.per_second, Duration::from_secs(1)),
            (self.limit.per_minute, Duration::from_mins(1)),
        ];
        for (due, (count, period)) in times.iter_mut().zip(rates) {
            let Some(interval) = period.checked_div(count) else {
                continue;
            };
            if due.saturating_duration_since(now) > period * self.limit.burst_multiplier {
                return None;
            }
            *due = now.max(*due) + interval;
        }
        Some(times)
    }
}

impl Counts {
    fn due_times(&mut self, key: Key, now: Instant) -> &mut DueTimes {
        let mut earlier = None;
        if !self.recent.contains_key(&key) {
            earlier = self.earlier.remove(&key);
            if self.recent.len() >= RATE_LIMITED_CLIENTS_MIN {
                self.earlier = std::mem::take(&mut self.recent);
            }
        }
        self.recent
            .entry(key)
            .or_insert(earlier.unwrap_or([now; 2]))
    }
}

impl RateLimitState {
    /// Forgets the clients that are ahead of no rate.
    pub(crate) fn remove_idle(&self, now: Instant) {
        let counts = &mut *self.0.lock();
        for clients in [&mut counts.recent, &mut counts.earlier] {
            clients.retain(|_, times| times.iter().any(|due| *due > now));
            clients.shrink_to_fit();
        }
    }
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        match counts.in_progress.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.in_progress.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(source: &str, per_second: u32, per_minute: u32) -> RateLimiter {
        let limit = RateLimit {
            per_second,
            per_minute,
            burst_multiplier: 5,
            exempt: vec!["10.0.0.0/8".parse().expect("a range")],
            ..RateLimit::default()
        };
        RateLimiter::new(source, &limit)
    }

    #[test]
    fn a_client_gets_the_burst_and_then_the_rate() {
        let (state, start) = (Arc::default(), Instant::now());
        let admitted = |limiter: &RateLimiter, client: &str, after_ms| {
            let client = client.parse().expect("an address");
            let now = start + Duration::from_millis(after_ms);
            let requests = (0..100).filter_map(|_| limiter.admit(&state, client, now).ok());
            requests.count()
        };
        let web = limiter("web", 2, 0);
        let counts = [0, 499, 500, 2500, 60_000].map(|ms| admitted(&web, "192.0.2.1", ms));
        assert_eq!(counts, [11, 0, 1, 4, 11]);
        // Another route of the same source shares the counts.
        assert_eq!(admitted(&limiter("web", 2, 0), "192.0.2.1", 60_000), 0);
        assert_eq!(admitted(&limiter("api", 2, 0), "192.0.2.1", 60_000), 11);
        let clients = ["10.1.1.1", "2001:db8::1", "2001:db8::2", "2001:db8:1::1"];
        assert_eq!(clients.map(|c| admitted(&web, c, 0)), [100, 11, 0, 11]);

        // A request that one limit refuses does not count for the other.
        let both = limiter("both", 2, 3);
        let counts = [0, 10_000, 20_000].map(|ms| admitted(&both, "192.0.2.1", ms));
        assert_eq!(counts, [11, 5, 1]);
    }

    #[test]
    fn the_state_is_bounded_and_keeps_a_client_that_goes_on_sending() {
        let (state, now) = (Arc::<RateLimitState>::default(), Instant::now());
        let (limiter, busy) = (limiter("web", 0, 1), IpAddr::from([192, 0, 2, 1]));
        while limiter.admit(&state, busy, now).is_ok() {}
        let size = || {
            let counts = state.0.lock();
            counts.recent.len() + counts.earlier.len()
        };
        for n in (0..).take(2 * RATE_LIMITED_CLIENTS_MIN + 10) {
            let client = std::net::Ipv4Addr::from_bits(0x2000_0000 + n).into();
            assert!(limiter.admit(&state, client, now).is_ok());
            if n % 1000 == 0 {
                assert!(limiter.admit(&state, busy, now).is_err());
            }
        }
        assert!(size() <= 2 * RATE_LIMITED_CLIENTS_MIN);
        state.remove_idle(now + Duration::from_mins(2));
        assert_eq!(size(), 1);
    }
}
