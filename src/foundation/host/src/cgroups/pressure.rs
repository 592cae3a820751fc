//! Reads the kernel's pressure stall information (PSI), of a cgroup or of the machine.

use std::fs;
use std::path::{Path, PathBuf};

/// The time for which processes have waited for a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StallTime {
    /// The whole time.
    pub total_us: u64,
    /// Its share of the last 10, 60 and 300 seconds.
    pub averages_percent: [f64; 3],
}

/// The pressure on one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ResourcePressure {
    /// At least one process waited.
    pub some: StallTime,
    /// All processes waited that were not idle.
    pub full: StallTime,
}

/// The pressure on each resource; `None` if the kernel does not track it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Pressure {
    /// The processors.
    pub cpu: Option<ResourcePressure>,
    /// Memory.
    pub memory: Option<ResourcePressure>,
    /// Block devices.
    pub io: Option<ResourcePressure>,
}

impl Pressure {
    /// The pressure of all processes.
    pub fn of_machine() -> Pressure {
        Pressure::read(|resource| Path::new("/proc/pressure").join(resource))
    }

    pub(super) fn of_cgroup(dir: &Path) -> Pressure {
        Pressure::read(|resource| dir.join(format!("{resource}.pressure")))
    }

    fn read(file: impl Fn(&str) -> PathBuf) -> Pressure {
        let read = |resource| {
            let text = fs::read_to_string(file(resource)).ok()?;
            Some(ResourcePressure {
                some: stall_time(&text, "some ")?,
                // Kernels before 5.13 have no such line for the processors.
                full: stall_time(&text, "full ").unwrap_or_default(),
            })
        };
        Pressure {
            cpu: read("cpu"),
            memory: read("memory"),
            io: read("io"),
        }
    }
}

/// Parses a line such as `some avg10=1.25 avg60=0.50 avg300=0.10 total=8402`.
fn stall_time(text: &str, kind: &str) -> Option<StallTime> {
    let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
    let value = |name: &str| line.split(' ').find_map(|pair| pair.strip_prefix(name));
    let average = |name| value(name)?.parse().ok();
    Some(StallTime {
        total_us: value("total=")?.parse().ok()?,
        averages_percent: [average("avg10=")?, average("avg60=")?, average("avg300=")?],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_resources_with_a_file_have_a_pressure() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = "some avg10=1.25 avg60=0.50 avg300=0.00 total=84\n\
                    full avg10=0.25 avg60=0.00 avg300=2.00 total=7\n";
        fs::write(dir.path().join("io.pressure"), text).expect("written");
        let stall = |total_us, averages_percent| StallTime {
            total_us,
            averages_percent,
        };
        let io = Some(ResourcePressure {
            some: stall(84, [1.25, 0.5, 0.0]),
            full: stall(7, [0.25, 0.0, 2.0]),
        });
        let want = Pressure {
            io,
            ..Pressure::default()
        };
        assert_eq!(Pressure::of_cgroup(dir.path()), want);
    }
}
