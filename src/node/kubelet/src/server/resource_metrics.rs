//! `/metrics/resource`: encodes the CPU and memory usage of the node, its pods and their containers
//! for metrics-server. No I/O.

use std::fmt::Write as _;

use kontiki_host::cgroups::CgroupUsage;

use super::cgroup_usage::{CgroupOwner, CgroupSample, CgroupScope};
use super::stats::nanos_to_seconds;
use super::system_usage::SystemUsage;

/// Reads the value of a metric.
type ResourceMetricReader = fn(&CgroupUsage) -> String;

const METRICS: [(&str, &str, ResourceMetricReader); 3] = [
    ("cpu_usage_seconds_total", "counter", |usage| {
        nanos_to_seconds(usage.cpu_nanos).to_string()
    }),
    ("memory_working_set_bytes", "gauge", |usage| {
        usage.working_set_bytes().to_string()
    }),
    ("swap_usage_bytes", "gauge", |usage| {
        usage.swap_bytes.to_string()
    }),
];

fn container_labels(owner: &CgroupOwner) -> String {
    let (container, namespace, pod) = (&owner.container, &owner.namespace, &owner.pod);
    format!("{{container=\"{container}\",namespace=\"{namespace}\",pod=\"{pod}\"}}")
}

/// The metrics as Prometheus text, with the time of the measurement.
pub(super) fn encode(groups: &[CgroupSample], node: &SystemUsage) -> String {
    let mut text = String::new();
    let mut write = |line: std::fmt::Arguments<'_>| {
        text.write_fmt(line)
            .expect("writing to a String does not fail");
    };
    let time_ms = node.measured_at_nanos / 1_000_000;
    let groups_in = |scope| groups.iter().filter(move |g| g.scope == scope);
    let containers = groups_in(CgroupScope::Container).map(|g| (container_labels(&g.owner), g));
    let containers: Vec<_> = containers.collect();
    for (name, kind, value) in METRICS {
        let node_value = value(&node.usage);
        write(format_args!(
            "# TYPE node_{name} {kind}\nnode_{name} {node_value} {time_ms}\n"
        ));
        write(format_args!("# TYPE container_{name} {kind}\n"));
        for (labels, g) in &containers {
            write(format_args!(
                "container_{name}{labels} {} {time_ms}\n",
                value(&g.usage)
            ));
        }
        write(format_args!("# TYPE pod_{name} {kind}\n"));
        for g in groups_in(CgroupScope::Pod) {
            let CgroupOwner { namespace, pod, .. } = &g.owner;
            write(format_args!(
                "pod_{name}{{namespace=\"{namespace}\",pod=\"{pod}\"}} {} {time_ms}\n",
                value(&g.usage)
            ));
        }
    }
    write(format_args!("# TYPE container_swap_limit_bytes gauge\n"));
    for (labels, g) in &containers {
        if let Some(limit) = g.usage.swap_limit_bytes {
            write(format_args!(
                "container_swap_limit_bytes{labels} {limit} {time_ms}\n"
            ));
        }
    }
    write(format_args!("# TYPE container_start_time_seconds gauge\n"));
    for (labels, g) in &containers {
        let nanos = u64::try_from(g.created_nanos.unwrap_or(0)).unwrap_or(0);
        write(format_args!(
            "container_start_time_seconds{labels} {}\n",
            nanos_to_seconds(nanos)
        ));
    }
    for name in ["scrape_error", "resource_scrape_error"] {
        write(format_args!("# TYPE {name} gauge\n{name} 0\n"));
    }
    text
}
