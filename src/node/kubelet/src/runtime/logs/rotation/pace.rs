//! [`Pace`]: chooses the time of the next pass by how fast the logs grow. No I/O.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::plan::{PodLogDir, parse_file_name};

pub(super) const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The names of rotated files have whole seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The last pass, and the sizes that it has left, by path.
#[derive(Debug, Default)]
pub(super) struct Pace(Option<(Instant, HashMap<PathBuf, u64>)>);

impl Pace {
    /// Records a scan, and returns the time until the first file reaches `bytes_max`. Those that
    /// have reached it are about to be rotated.
    pub(super) fn observe(&mut self, dirs: &[PodLogDir], bytes_max: u64, now: Instant) -> Duration {
        let mut sizes = HashMap::new();
        for dir in dirs {
            for (container, files) in &dir.containers {
                let is_current = |name: &str| matches!(parse_file_name(name), Some((_, false)));
                for (name, bytes) in files.iter().filter(|(name, _)| is_current(name)) {
                    sizes.insert(Path::new(&dir.name).join(container).join(name), *bytes);
                }
            }
        }
        let Some((then, before)) = self.0.replace((now, sizes.clone())) else {
            return INTERVAL_MIN;
        };
        let times_left = sizes.iter().filter_map(|(path, &bytes)| {
            let grown = bytes.saturating_sub(before.get(path).copied().unwrap_or(0));
            let room = bytes_max.checked_sub(bytes).filter(|room| *room > 0);
            // Infinite for a file that has not grown.
            let share = room.unwrap_or(bytes_max) as f64 / grown as f64;
            Duration::try_from_secs_f64((now - then).as_secs_f64() * share).ok()
        });
        let first = times_left.min().unwrap_or(INTERVAL_MAX);
        first.clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Records that a file begins anew.
    pub(super) fn record_rotation(&mut self, path: &Path) {
        if let Some((_, sizes)) = &mut self.0 {
            sizes.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: u64 = 10 << 20;

    /// The largest file after the first rotation, and the passes in ten minutes.
    fn simulate(bytes_per_second: u64) -> (u64, usize) {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let (mut elapsed, mut bytes, mut rotated, mut passes) = (Duration::ZERO, 0, Vec::new(), 0);
        while elapsed < Duration::from_mins(10) {
            let files = [("0.log".to_owned(), bytes)].into();
            let dir = PodLogDir {
                containers: [("c".to_owned(), files)].into(),
                ..PodLogDir::default()
            };
            let interval = pace.observe(&[dir], BYTES_MAX, start + elapsed);
            if bytes >= BYTES_MAX {
                pace.record_rotation(Path::new("c/0.log"));
                rotated.push(std::mem::take(&mut bytes));
            }
            bytes += (interval.as_secs_f64() * bytes_per_second as f64) as u64;
            elapsed += interval;
            passes += 1;
        }
        (rotated.into_iter().skip(1).max().unwrap_or(0), passes)
    }

    #[test]
    fn a_file_exceeds_its_limit_by_a_second_of_output_at_most() {
        for rate in [100_000, 3_000_000, 10_000_000, 50_000_000] {
            let (largest, _) = simulate(rate);
            let expected = BYTES_MAX..=BYTES_MAX + rate;
            assert!(expected.contains(&largest), "{rate}: {largest}");
        }
    }

    #[test]
    fn slow_writers_cause_no_further_passes() {
        assert_eq!([0, 1000].map(|rate| simulate(rate).1), [61, 61]);
    }
}
