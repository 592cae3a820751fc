//! Records the events of a simulation run: always as a hash, to check determinism, and optionally
//! as printed lines.

use std::cell::Cell;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

thread_local! {
    /// The simulated time of the run on this thread.
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The record of a run.
pub(crate) struct Trace {
    hasher: Mutex<DefaultHasher>,
    print: bool,
}

impl Trace {
    pub(crate) fn new(print: bool) -> Trace {
        Trace {
            hasher: Mutex::new(DefaultHasher::new()),
            print,
        }
    }

    /// Records an event of a machine or client.
    pub(crate) fn record(&self, now: Duration, subject: &str, event: &(impl Hash + Debug)) {
        NOW.set(now);
        let mut hasher = self.hasher.lock();
        now.hash(&mut *hasher);
        subject.hash(&mut *hasher);
        event.hash(&mut *hasher);
        if self.print {
            eprintln!("{:>10.4} {subject:<8} {event:?}", now.as_secs_f64());
        }
    }

    /// The hash of all events.
    pub(crate) fn digest(&self) -> u64 {
        self.hasher.lock().finish()
    }
}

/// Prints the log of the store with simulated time. `RUST_LOG` is the filter.
pub(crate) fn log_with_simulated_time() {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("off"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_timer(SimulatedTime)
        .with_writer(std::io::stderr)
        .init();
}

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, w: &mut Writer<'_>) -> std::fmt::Result {
        write!(w, "{:>10.4}", NOW.get().as_secs_f64())
    }
}
