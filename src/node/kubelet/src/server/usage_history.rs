//! `/stats/history`: the node's usage of CPU and memory over the last hour, for the dashboard.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::Tasks;
use kontiki_json::Value;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::system_usage::SystemUsage;

const INTERVAL: Duration = Duration::from_secs(30);
const READINGS_MAX: usize = 121;

/// The time, the nanoseconds of CPU since the boot, and the bytes of the working set.
type Reading = (Instant, u64, u64);

fn read() -> Reading {
    let usage = SystemUsage::of_node().usage;
    (
        Instant::now(),
        usage.cpu_nanos,
        usage.memory_bytes - usage.inactive_file_bytes,
    )
}

/// The readings since the start of this process, oldest first.
#[derive(Clone, Default)]
pub(super) struct UsageHistory(Arc<Mutex<VecDeque<Reading>>>);

impl UsageHistory {
    pub(super) fn start(tasks: &Tasks) -> UsageHistory {
        let history = UsageHistory::default();
        let readings = history.0.clone();
        tasks.spawn_until_cancelled("usage history", async move {
            let mut interval = tokio::time::interval(INTERVAL);
            interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            loop {
                interval.tick().await;
                let (reading, mut readings) = (read(), readings.lock());
                if readings.len() == READINGS_MAX {
                    readings.pop_front();
                }
                readings.push_back(reading);
            }
        });
        history
    }

    /// A list of `[age in seconds, cores, bytes]`.
    pub(super) fn samples(&self) -> Value {
        let mut all = Vec::from(self.0.lock().clone());
        if all.len() == 1 {
            all.push(read());
        }
        let sample = |pair: &[Reading]| {
            let ((before, cpu_before, _), (time, cpu, bytes)) = (pair[0], pair[1]);
            let nanos = (time - before).as_nanos().max(1);
            let cores = cpu.saturating_sub(cpu_before) as f64 / nanos as f64;
            Value::serialized(&(time.elapsed().as_secs(), cores, bytes))
        };
        all.windows(2).map(sample).collect()
    }
}
