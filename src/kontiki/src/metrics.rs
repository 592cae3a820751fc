//! The metrics of the process as a whole, which the API server and the kubelet both serve: CPU,
//! memory and file descriptors from `/proc`, the version, panics, work queues and API requests.

use std::sync::LazyLock;
use std::{fmt, fs};

use kontiki_base::Metrics;
use kontiki_installation::version;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;

/// The unit of times in `/proc` (`USER_HZ`), which is fixed.
const TICKS_PER_SECOND: f64 = 100.0;

/// Counts the panics of all threads, from its first use on.
static PANICS: LazyLock<Counter> = LazyLock::new(|| {
    let panics = Counter::default();
    let (counter, print) = (panics.clone(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        counter.inc();
        print(panic);
    }));
    panics
});

/// A registry for a master or a worker. A process that is both has two, so that Prometheus gets the
/// series of a component from one target only.
pub(crate) fn new_registry() -> Metrics {
    let metrics = Metrics::default();
    let panics = PANICS.clone();
    metrics.register("kontiki_panics", "Panics of tasks and threads", panics);
    kontiki_apiserver::register_build_info(&metrics, version::build());
    kontiki_reconcile::register_metrics(&metrics);
    kontiki_client::register_metrics(&metrics);
    metrics.register(
        "process_cpu_seconds",
        "User and system CPU time",
        Sampled::Counter(|| cpu_seconds(&read("/proc/self/stat"))),
    );
    let gauge = |name, help, sample: fn() -> Option<f64>| {
        metrics.register(name, help, Sampled::Gauge(sample));
    };
    gauge("process_resident_memory_bytes", "Resident memory", || {
        memory_bytes("VmRSS:")
    });
    gauge("process_virtual_memory_bytes", "Virtual memory", || {
        memory_bytes("VmSize:")
    });
    gauge("process_start_time_seconds", "Start, in Unix time", || {
        let boot = number_after(&read("/proc/stat"), "btime")?;
        Some(boot + start_seconds_after_boot(&read("/proc/self/stat"))?)
    });
    gauge("process_open_fds", "Open file descriptors", || {
        let count = fs::read_dir("/proc/self/fd").ok()?.count();
        u32::try_from(count).ok().map(f64::from)
    });
    gauge("process_max_fds", "The limit on file descriptors", || {
        number_after(&read("/proc/self/limits"), "Max open files")
    });
    metrics
}

/// A metric that is read at each scrape. A value that cannot be read is omitted.
#[derive(Clone, Copy, Debug)]
enum Sampled {
    Counter(fn() -> Option<f64>),
    Gauge(fn() -> Option<f64>),
}

impl EncodeMetric for Sampled {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let (Sampled::Counter(sample) | Sampled::Gauge(sample)) = self;
        match (self, sample()) {
            (_, None) => Ok(()),
            (Sampled::Counter(_), Some(value)) => {
                encoder.encode_counter::<NoLabelSet, _, u64>(&value, None)
            }
            (Sampled::Gauge(_), Some(value)) => encoder.encode_gauge(&value),
        }
    }

    fn metric_type(&self) -> MetricType {
        match self {
            Sampled::Counter(_) => MetricType::Counter,
            Sampled::Gauge(_) => MetricType::Gauge,
        }
    }
}

fn read(file: &str) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// Returns the first number on the line that begins with `start`.
fn number_after(text: &str, start: &str) -> Option<f64> {
    let line = text.lines().find_map(|l| l.strip_prefix(start))?;
    line.split_whitespace().next()?.parse().ok()
}

fn memory_bytes(field: &str) -> Option<f64> {
    number_after(&read("/proc/self/status"), field).map(|kib| kib * 1024.0)
}

/// A time in `/proc/PID/stat`, by its number in proc(5).
fn stat_seconds(stat: &str, field: usize) -> Option<f64> {
    // Field 2, the name of the program in parentheses, may have spaces.
    let (_, from_third) = stat.rsplit_once(") ")?;
    let ticks: f64 = from_third.split_whitespace().nth(field - 3)?.parse().ok()?;
    Some(ticks / TICKS_PER_SECOND)
}

/// The sum of `utime` and `stime`.
fn cpu_seconds(stat: &str) -> Option<f64> {
    Some(stat_seconds(stat, 14)? + stat_seconds(stat, 15)?)
}

fn start_seconds_after_boot(stat: &str) -> Option<f64> {
    stat_seconds(stat, 22)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_are_parsed_from_proc() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 102 0 0 0 150 50 9 9 20 0 1 0 1250 3133440 395 1";
        assert_eq!(cpu_seconds(stat), Some(2.0));
        assert_eq!(start_seconds_after_boot(stat), Some(12.5));
        assert_eq!(cpu_seconds(""), None);
        let status = "Name:\ta\nVmSize:\t    3060 kB\nVmRSS:\t    2176 kB\n";
        assert_eq!(number_after(status, "VmRSS:"), Some(2176.0));
    }
}
