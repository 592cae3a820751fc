//! `/metrics/cadvisor`: encodes cgroup usage with cAdvisor's metric names and labels, which
//! dashboards and alerts rely on. Reads device names from `/sys/dev/block`.

#![expect(
    clippy::cast_precision_loss,
    reason = "metrics are floating-point numbers"
)]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use kontiki_host::cgroups::IoUsage;

use super::cgroup_usage::{CgroupSample, StatsSources, TrafficCounters, escape_label_value};
use super::stats::nanos_to_seconds;
use crate::node::host_stats::FileSystemStats;
use crate::node::machine_info::MachineInfo;

/// The metrics as Prometheus text.
pub(super) fn encode(node: &StatsSources, groups: &[CgroupSample]) -> String {
    let mut out = MetricText::default();
    out.machine(&node.machine, node.host.memory().total_bytes);
    out.usage(groups);
    out.io(groups);
    out.network(groups);
    if let Some(fs) = node.host.file_system(&node.root_dir) {
        out.file_system(&fs);
    }
    out.0 += "# TYPE container_scrape_error gauge\ncontainer_scrape_error 0\n";
    out.0
}

/// The name of a block device, as `/dev/sda` for `8:0`.
fn device_name(number: &str) -> String {
    let link = std::fs::read_link(Path::new("/sys/dev/block").join(number));
    let name = link
        .ok()
        .and_then(|l| Some(l.file_name()?.to_str()?.to_owned()));
    name.map_or_else(|| number.to_owned(), |n| format!("/dev/{n}"))
}

/// Reads the value of a metric; `None` if the cgroup does not have it.
type CgroupMetricReader = fn(&CgroupSample) -> Option<f64>;

const USAGE: [(&str, &str, CgroupMetricReader); 24] = [
    ("container_cpu_user_seconds_total", "counter", |g| {
        Some(nanos_to_seconds(g.usage.cpu_user_nanos))
    }),
    ("container_cpu_system_seconds_total", "counter", |g| {
        Some(nanos_to_seconds(g.usage.cpu_system_nanos))
    }),
    ("container_cpu_cfs_periods_total", "counter", |g| {
        g.usage.cpu_quota_us.map(|_| g.usage.cpu_periods as f64)
    }),
    (
        "container_cpu_cfs_throttled_periods_total",
        "counter",
        |g| {
            let periods = g.usage.cpu_throttled_periods;
            g.usage.cpu_quota_us.map(|_| periods as f64)
        },
    ),
    (
        "container_cpu_cfs_throttled_seconds_total",
        "counter",
        |g| {
            let nanos = g.usage.cpu_throttled_nanos;
            g.usage.cpu_quota_us.map(|_| nanos_to_seconds(nanos))
        },
    ),
    ("container_memory_cache", "gauge", |g| {
        Some(g.usage.cache_bytes as f64)
    }),
    ("container_memory_rss", "gauge", |g| {
        Some(g.usage.rss_bytes as f64)
    }),
    ("container_memory_mapped_file", "gauge", |g| {
        Some(g.usage.mapped_file_bytes as f64)
    }),
    ("container_memory_swap", "gauge", |g| {
        Some(g.usage.swap_bytes as f64)
    }),
    ("container_memory_failcnt", "counter", |g| {
        Some(g.usage.memory_limit_hits as f64)
    }),
    ("container_memory_usage_bytes", "gauge", |g| {
        Some(g.usage.memory_bytes as f64)
    }),
    ("container_memory_max_usage_bytes", "gauge", |g| {
        Some(g.usage.memory_peak_bytes as f64)
    }),
    ("container_memory_working_set_bytes", "gauge", |g| {
        Some(g.usage.working_set_bytes() as f64)
    }),
    ("container_memory_total_active_file_bytes", "gauge", |g| {
        Some(g.usage.active_file_bytes as f64)
    }),
    ("container_memory_total_inactive_file_bytes", "gauge", |g| {
        Some(g.usage.inactive_file_bytes as f64)
    }),
    ("container_oom_events_total", "counter", |g| {
        Some(g.usage.oom_kills as f64)
    }),
    ("container_threads", "gauge", |g| Some(g.usage.tasks as f64)),
    ("container_start_time_seconds", "gauge", |g| {
        g.created_nanos.map(|n| (n / 1_000_000_000) as f64)
    }),
    ("container_last_seen", "gauge", |_| {
        Some(jiff::Timestamp::now().as_second() as f64)
    }),
    ("container_spec_cpu_period", "gauge", |g| {
        Some(g.usage.cpu_period_us as f64)
    }),
    ("container_spec_cpu_quota", "gauge", |g| {
        g.usage.cpu_quota_us.map(|q| q as f64)
    }),
    ("container_spec_memory_limit_bytes", "gauge", |g| {
        Some(g.usage.memory_limit_bytes.unwrap_or(0) as f64)
    }),
    ("container_spec_memory_swap_limit_bytes", "gauge", |g| {
        Some(g.usage.swap_limit_bytes.unwrap_or(0) as f64)
    }),
    (
        "container_spec_memory_reservation_limit_bytes",
        "gauge",
        |_| Some(0.0),
    ),
];

/// Reads a counter of a device.
type IoCounterReader = fn(&IoUsage) -> u64;

const IO: [(&str, IoCounterReader); 4] = [
    ("container_fs_reads_bytes_total", |io| io.read_bytes),
    ("container_fs_reads_total", |io| io.reads),
    ("container_fs_writes_bytes_total", |io| io.written_bytes),
    ("container_fs_writes_total", |io| io.writes),
];

/// Reads a counter of one direction of a network interface.
type TrafficCounterReader = fn(&TrafficCounters) -> u64;

const NETWORK: [(&str, TrafficCounterReader); 4] = [
    ("bytes", |traffic| traffic.bytes),
    ("packets", |traffic| traffic.packets),
    ("errors", |traffic| traffic.errors),
    ("packets_dropped", |traffic| traffic.dropped_packets),
];

/// Metrics in the text format of Prometheus.
#[derive(Default)]
struct MetricText(String);

impl MetricText {
    fn add_type_line(&mut self, name: &str, kind: &str) {
        writeln!(self.0, "# TYPE {name} {kind}").expect("writing to a String does not fail");
    }

    fn add_sample(&mut self, name: &str, labels: std::fmt::Arguments<'_>, value: f64) {
        writeln!(self.0, "{name}{{{labels}}} {value}").expect("writing to a String does not fail");
    }

    fn machine(&mut self, machine: &MachineInfo, memory_bytes: u64) {
        let labels = format!(
            "boot_id=\"{}\",machine_id=\"{}\",system_uuid=\"{}\"",
            escape_label_value(&machine.boot_id),
            escape_label_value(&machine.machine_id),
            escape_label_value(&machine.system_uuid)
        );
        for (name, value) in [
            ("machine_cpu_cores", f64::from(machine.cpus)),
            ("machine_memory_bytes", memory_bytes as f64),
        ] {
            self.add_type_line(name, "gauge");
            self.add_sample(name, format_args!("{labels}"), value);
        }
    }

    fn usage(&mut self, groups: &[CgroupSample]) {
        let name = "container_cpu_usage_seconds_total";
        self.add_type_line(name, "counter");
        for g in groups {
            let value = nanos_to_seconds(g.usage.cpu_nanos);
            self.add_sample(name, format_args!("{},cpu=\"total\"", g.labels), value);
        }
        for (name, kind, value) in USAGE {
            self.add_type_line(name, kind);
            for g in groups {
                if let Some(value) = value(g) {
                    self.add_sample(name, format_args!("{}", g.labels), value);
                }
            }
        }
    }

    fn io(&mut self, groups: &[CgroupSample]) {
        let numbers = groups.iter().flat_map(|g| g.usage.io.keys());
        let devices: BTreeMap<&String, String> = numbers.map(|n| (n, device_name(n))).collect();
        for (name, value) in IO {
            self.add_type_line(name, "counter");
            for g in groups {
                for (number, io) in &g.usage.io {
                    let labels = format_args!("{},device=\"{}\"", g.labels, devices[number]);
                    self.add_sample(name, labels, value(io) as f64);
                }
            }
        }
    }

    fn network(&mut self, groups: &[CgroupSample]) {
        for direction in ["receive", "transmit"] {
            for (counter, read) in NETWORK {
                let name = format!("container_network_{direction}_{counter}_total");
                self.add_type_line(&name, "counter");
                for g in groups {
                    for i in &g.interfaces {
                        let values = if direction == "receive" {
                            &i.received
                        } else {
                            &i.transmitted
                        };
                        let labels = format_args!("{},interface=\"{}\"", g.labels, i.name);
                        self.add_sample(&name, labels, read(values) as f64);
                    }
                }
            }
        }
    }

    /// Adds the file system with the pods' files, as a metric of the root cgroup.
    fn file_system(&mut self, fs: &FileSystemStats) {
        let labels = "container=\"\",id=\"/\",image=\"\",name=\"\",namespace=\"\",pod=\"\"";
        let number = format!(
            "{}:{}",
            rustix::fs::major(fs.device),
            rustix::fs::minor(fs.device)
        );
        let device = device_name(&number);
        for (name, value) in [
            ("container_fs_limit_bytes", fs.capacity_bytes),
            (
                "container_fs_usage_bytes",
                fs.capacity_bytes.saturating_sub(fs.available_bytes),
            ),
            ("container_fs_inodes_total", fs.inodes),
            ("container_fs_inodes_free", fs.inodes_free),
        ] {
            self.add_type_line(name, "gauge");
            let labels = format_args!("{labels},device=\"{device}\"");
            self.add_sample(name, labels, value as f64);
        }
    }
}
