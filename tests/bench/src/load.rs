//! A closed-loop load generator for the store benchmarks: runs many worker tasks in child
//! processes, and measures rate, latencies and CPU time per operation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kontiki_json::{Value, json};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::child::{Child, ChildRequest, LoadOperation, LoadRequest};
use kontiki_tests::process;

/// Bytes of a value, as in etcd's published benchmarks.
pub const VALUE_BYTES: usize = 256;
/// Number of keys that the writers cycle through.
pub const WRITTEN_KEY_COUNT: u64 = 100_000;
/// Delay before a failed operation is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Warm-up before a measurement.
const WARM_UP: Duration = Duration::from_secs(2);

/// Counts of the workers' operations.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadCounts {
    operations: u64,
    /// The histogram of latencies; see [`bucket`].
    buckets: Vec<u64>,
    /// Number of failed operations; each was tried again.
    failed: u64,
    /// The error of the last failed operation.
    error: Option<String>,
}

/// Latencies up to this many microseconds have one bucket each; above it, each power of two has
/// [`BUCKETS_PER_DOUBLING`] buckets.
const EXACT_US: u64 = 16;
const BUCKETS_PER_DOUBLING: u64 = 8;
const BUCKETS: usize = 256;

/// The bucket of a latency in microseconds.
fn bucket(us: u64) -> usize {
    if us < EXACT_US {
        return usize::try_from(us).unwrap_or(0);
    }
    let exponent = u64::from(us.ilog2());
    let step = (us >> (exponent - 3)) & (BUCKETS_PER_DOUBLING - 1);
    let index = EXACT_US + (exponent - 4) * BUCKETS_PER_DOUBLING + step;
    usize::try_from(index).map_or(BUCKETS - 1, |index| index.min(BUCKETS - 1))
}

/// The smallest latency of a bucket, in microseconds.
fn bucket_start(index: usize) -> u64 {
    let index = index as u64;
    if index < EXACT_US {
        return index;
    }
    let (octave, step) = (
        (index - EXACT_US) / BUCKETS_PER_DOUBLING,
        (index - EXACT_US) % BUCKETS_PER_DOUBLING,
    );
    (BUCKETS_PER_DOUBLING + step) << (octave + 1)
}

impl LoadCounts {
    fn since(mut self, before: &LoadCounts) -> LoadCounts {
        self.operations -= before.operations;
        self.failed -= before.failed;
        for (now, then) in self.buckets.iter_mut().zip(&before.buckets) {
            *now -= then;
        }
        self
    }

    /// Operations per second since a sample that was taken `span` earlier.
    pub fn rate_since(&self, before: &LoadCounts, span: Duration) -> f64 {
        (self.operations - before.operations) as f64 / span.as_secs_f64()
    }

    fn add(&mut self, other: &LoadCounts) {
        self.operations += other.operations;
        self.failed += other.failed;
        self.error = other.error.clone().or(self.error.take());
        self.buckets.resize(BUCKETS, 0);
        for (all, one) in self.buckets.iter_mut().zip(&other.buckets) {
            *all += one;
        }
    }

    /// A quantile of the latencies.
    fn quantile(&self, share: f64) -> Duration {
        let mut left = (self.operations as f64 * share) as u64;
        for (at, count) in self.buckets.iter().enumerate() {
            if *count > left {
                return Duration::from_micros(bucket_start(at));
            }
            left -= count;
        }
        Duration::ZERO
    }
}

/// Counts the operations of the workers of a process.
#[derive(Debug)]
struct Counters {
    buckets: Vec<AtomicU64>,
    failed: AtomicU64,
    stopped: AtomicBool,
    error: parking_lot::Mutex<Option<String>>,
}

/// The workers of a process.
#[derive(Debug)]
pub struct Workers {
    counters: Arc<Counters>,
    tasks: JoinSet<()>,
}

impl Workers {
    /// Starts workers. Each repeats the operation that `make` returns for its number, until it is
    /// stopped.
    pub fn start<F, O>(count: usize, make: impl Fn(usize) -> F) -> Workers
    where
        F: FnMut() -> O + Send + 'static,
        O: Future<Output = Result<()>> + Send,
    {
        let counters = Arc::new(Counters {
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            failed: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            error: parking_lot::Mutex::new(None),
        });
        let mut tasks = JoinSet::new();
        for n in 0..count {
            let (mut operation, counters) = (make(n), Arc::clone(&counters));
            tasks.spawn(async move {
                while !counters.stopped.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    if let Err(e) = operation().await {
                        *counters.error.lock() = Some(format!("{e:#}"));
                        counters.failed.fetch_add(1, Ordering::Relaxed);
                        tokio::time::sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                    let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
                    counters.buckets[bucket(took)].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Workers { counters, tasks }
    }

    fn sample(&self) -> LoadCounts {
        let count = |b: &AtomicU64| b.load(Ordering::Relaxed);
        let buckets: Vec<u64> = self.counters.buckets.iter().map(count).collect();
        LoadCounts {
            operations: buckets.iter().sum(),
            buckets,
            failed: self.counters.failed.load(Ordering::Relaxed),
            error: self.counters.error.lock().clone(),
        }
    }

    /// Handles a request to a load generator. `start` starts workers.
    ///
    /// # Errors
    /// Workers are already running for a start, or none are running for another request.
    pub async fn handle_load_request(
        running: &mut Option<Workers>,
        request: LoadRequest,
        start: impl FnOnce(LoadOperation, usize) -> Result<Workers>,
    ) -> Result<Value> {
        match (request, running.take()) {
            (LoadRequest::Start { work, workers }, None) => {
                *running = Some(start(work, workers)?);
                Ok(Value::Null)
            }
            (LoadRequest::Start { .. }, Some(_)) => bail!("workers run already"),
            (LoadRequest::Sample, Some(workers)) => {
                let sample = workers.sample();
                *running = Some(workers);
                Ok(json!(sample))
            }
            (LoadRequest::Stop, Some(mut workers)) => {
                workers.counters.stopped.store(true, Ordering::Relaxed);
                while workers.tasks.join_next().await.is_some() {}
                Ok(Value::Null)
            }
            (LoadRequest::Sample | LoadRequest::Stop, None) => bail!("no workers run"),
        }
    }
}

/// Reads the counts of the workers in a child.
///
/// # Errors
/// The child has ended, or no workers run in it.
pub fn sample(child: &mut Child) -> Result<LoadCounts> {
    request_load(child, LoadRequest::Sample)
}

/// Starts workers in a child.
///
/// # Errors
/// The child has ended, or workers run in it.
pub fn start(child: &mut Child, work: LoadOperation, workers: usize) -> Result<()> {
    request_load(child, LoadRequest::Start { work, workers })
}

/// Ends the workers of a child.
///
/// # Errors
/// The child has ended, or no workers run in it.
pub fn stop(child: &mut Child) -> Result<()> {
    request_load(child, LoadRequest::Stop)
}

fn request_load<A: serde::de::DeserializeOwned>(
    child: &mut Child,
    request: LoadRequest,
) -> Result<A> {
    // `()` stands in for the requests that only one kind of child supports.
    child.request(&ChildRequest::<()>::Load(request))
}

/// The results of a measurement.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// Operations a second.
    pub rate: f64,
    /// The median latency.
    pub p50: Duration,
    /// The 99th percentile of the latencies.
    pub p99: Duration,
    /// CPU time per operation of all processes, the load generators included.
    pub cpu_per_operation: Duration,
    /// CPU time per operation without the load generators.
    pub cpu_without_load_generators: Duration,
    /// Number of failed operations, and the error of the last one.
    pub failures: Option<String>,
}

/// Counts the operations of the workers in these children for `span`. `others` are the PIDs of
/// further processes whose CPU time is counted.
///
/// # Errors
/// A child has ended, or no operation succeeded.
pub fn measure_running(
    children: &mut [&mut Child],
    others: &[u32],
    span: Duration,
) -> Result<Measurement> {
    let used = |pids: &[u32]| {
        let each = pids.iter().map(|pid| process::cpu_time(*pid));
        each.sum::<Result<Duration>>()
    };
    let generator_pids: Vec<u32> = children.iter().map(|c| c.pid()).collect();
    let samples = |children: &mut [&mut Child]| {
        let each = children.iter_mut().map(|c| sample(c));
        each.collect::<Result<Vec<LoadCounts>>>()
    };
    let (cpu, cpu_without_load_generators) = (used(&generator_pids)?, used(others)?);
    let begun = Instant::now();
    let before = samples(children)?;
    sleep(span);
    let after = samples(children)?;
    let seconds = begun.elapsed().as_secs_f64();
    let cpu_without_load_generators = used(others)?.saturating_sub(cpu_without_load_generators);
    let cpu = used(&generator_pids)?.saturating_sub(cpu) + cpu_without_load_generators;
    let mut all = LoadCounts::default();
    for (after, before) in after.into_iter().zip(&before) {
        all.add(&after.since(before));
    }
    if all.operations == 0 {
        bail!(
            "nothing was done in {span:?}: {}",
            all.error.unwrap_or_default()
        );
    }
    let each = |d: Duration| d.div_f64(all.operations.max(1) as f64);
    Ok(Measurement {
        rate: all.operations as f64 / seconds,
        p50: all.quantile(0.5),
        p99: all.quantile(0.99),
        cpu_per_operation: each(cpu),
        cpu_without_load_generators: each(cpu_without_load_generators),
        failures: (all.failed > 0)
            .then(|| format!("{} failed: {}", all.failed, all.error.unwrap_or_default())),
    })
}

/// Starts workers in these children, lets them warm up, counts their operations, and ends them.
///
/// # Errors
/// A child has ended, or no operation succeeded.
pub fn measure(
    children: &mut [(&mut Child, usize)],
    others: &[u32],
    work: LoadOperation,
    span: Duration,
) -> Result<Measurement> {
    let mut generators: Vec<&mut Child> = Vec::new();
    for (child, workers) in children {
        if *workers > 0 {
            start(child, work, *workers)?;
            generators.push(child);
        }
    }
    sleep(WARM_UP);
    let measurement = measure_running(&mut generators, others, span)?;
    for child in generators {
        stop(child)?;
    }
    Ok(measurement)
}

/// Sleeps; the load runs meanwhile.
pub fn sleep(span: Duration) {
    let begun = Instant::now();
    while let Some(left) = span.checked_sub(begun.elapsed()) {
        std::thread::park_timeout(left);
    }
}

/// A value that does not compress, different for each seed.
pub fn incompressible_value(seed: u64, bytes: usize) -> bytes::Bytes {
    let mut state = seed.wrapping_add(1);
    let mut value = Vec::with_capacity(bytes + 8);
    while value.len() < bytes {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        value.extend_from_slice(&(state >> 16).to_le_bytes());
    }
    value.truncate(bytes);
    value.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_lies_in_its_bucket() {
        for us in (0..100_000).chain([1 << 24, (1 << 30) + 12_345]) {
            let at = bucket(us);
            assert!(bucket_start(at) <= us, "{us}");
            assert!(us < bucket_start(at + 1), "{us}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_are_of_the_operations_between_two_samples() {
        let sample = |counts: &[(u64, u64)]| {
            let mut s = LoadCounts::default();
            s.buckets.resize(BUCKETS, 0);
            for (us, count) in counts {
                s.buckets[bucket(*us)] += count;
                s.operations += count;
            }
            s
        };
        let before = sample(&[(1_000, 500)]);
        let after = sample(&[(1_000, 500), (8, 98), (2_048, 2)]);
        let mut all = LoadCounts::default();
        all.add(&after.since(&before));
        assert_eq!(all.operations, 100);
        assert_eq!(all.quantile(0.5), Duration::from_micros(8));
        assert_eq!(all.quantile(0.99), Duration::from_micros(2_048));
    }
}
