//! [`CpuRates`]: turns the counters of CPU time into the rates of `/stats/summary`, by comparing
//! them with those of an earlier request. No I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Rates cover at least this time, except after a pause of the requests.
const WINDOW_MIN: Duration = Duration::from_secs(5);
/// Counters that are older no longer give a current rate.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(120);

/// The CPU time in nanoseconds of the node, its cgroups and its daemons at one time, by name.
#[derive(Clone, Debug)]
pub(super) struct CpuSample {
    pub(super) at: Instant,
    pub(super) nanos: HashMap<String, u64>,
}

/// The two samples that requests have left: the older and the newer.
#[derive(Debug, Default)]
pub(super) struct CpuRates(Option<[CpuSample; 2]>);

impl CpuRates {
    /// Whether a sample that is taken now can be compared with a recent one.
    pub(super) fn has_recent_sample(&self, now: Instant) -> bool {
        let samples = self.0.as_ref();
        samples.is_some_and(|[_, newer]| now.duration_since(newer.at) < SAMPLE_AGE_MAX)
    }

    /// Records a sample, and returns its rates in billionths of a core.
    pub(super) fn update(&mut self, sample: &CpuSample) -> HashMap<String, u64> {
        let is_recent = self.has_recent_sample(sample.at);
        let Some([older, newer]) = self.0.as_mut().filter(|_| is_recent) else {
            self.0 = Some([sample.clone(), sample.clone()]);
            return HashMap::new();
        };
        if sample.at.duration_since(newer.at) >= WINDOW_MIN {
            *older = std::mem::replace(newer, sample.clone());
        }
        let window_nanos = sample.at.duration_since(older.at).as_nanos();
        let rate = |(name, &nanos): (&String, &u64)| {
            // A counter that is new, or lower, has started at 0 within the window.
            let before = older.nanos.get(name).filter(|before| **before <= nanos);
            let used = u128::from(nanos - before.unwrap_or(&0));
            let rate = (used * 1_000_000_000).checked_div(window_nanos)?;
            Some((name.clone(), u64::try_from(rate).ok()?))
        };
        sample.nanos.iter().filter_map(rate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_time_since_an_earlier_request() {
        const CORE: u64 = 1_000_000_000;
        let (start, mut rates) = (Instant::now(), CpuRates::default());
        let mut rate = |second, name: &str, cpu_seconds: u64| {
            let sample = CpuSample {
                at: start + Duration::from_secs(second),
                nanos: [(name.to_owned(), cpu_seconds * CORE)].into(),
            };
            rates.update(&sample).remove(name)
        };
        assert_eq!(rate(0, "a", 100), None);
        assert_eq!(rate(10, "a", 105), Some(CORE / 2));
        // A second scraper does not shorten the window.
        assert_eq!(rate(11, "a", 111), Some(CORE));
        assert_eq!(rate(20, "a", 125), Some(2 * CORE));
        assert_eq!(rate(30, "a", 1), Some(CORE / 10), "it has restarted");
        assert_eq!(rate(40, "new", 5), Some(CORE / 2));
        assert_eq!(rate(1000, "new", 6), None);
    }
}
