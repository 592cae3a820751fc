//! `/stats/summary`: joins the statistics of the runtime, of cgroups and of `/proc`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kontiki_api::ApiError;
use kontiki_api::object::text;
use kontiki_host::cgroups::{CgroupUsage, ResourcePressure, StallTime};
use kontiki_json::{Value, json};

use super::ServerState;
use super::cgroup_usage::{CgroupSample, CgroupScope, InterfaceUsage, node_interfaces};
use super::cpu_rates::CpuSample;
use super::stats::{self, format_time};
use super::summary_details::{add_filesystem_stats, items};
use super::system_usage::{SystemUsage, listening_process};
use crate::blocking;
use crate::pod::view::resources::kubepods_cgroup;

/// The time between the two samples of a request that has no recent one before it.
const FIRST_WINDOW: Duration = Duration::from_millis(250);
/// The name of the node's CPU counter. Those of cgroups begin with a slash.
const NODE: &str = "node";

/// The usage of everything on the node at one time.
#[derive(Default)]
struct Measurement {
    node: SystemUsage,
    /// Upstream's system containers, by name.
    system: Vec<(&'static str, SystemUsage)>,
    groups: Vec<CgroupSample>,
    /// In billionths of a core, by the name of the system container or the path of the cgroup.
    cpu_rates: HashMap<String, u64>,
}

/// Builds the summary. With `only_cpu_and_memory` no directory is read.
pub(super) async fn handle(
    state: &ServerState,
    only_cpu_and_memory: bool,
) -> Result<Value, ApiError> {
    let has_recent_sample = state.cpu_rates.lock().has_recent_sample(Instant::now());
    if !has_recent_sample {
        measure(state).await?;
        tokio::time::sleep(FIRST_WINDOW).await;
    }
    let containers = stats::container_usage_from_runtime(&state.runtime).await?;
    let measured = measure(state).await?;
    let mut summary = json!({"node": measured.node(), "pods": stats::pods(&containers)});
    items(&mut summary, "pods").for_each(|pod| measured.add_to_pod(pod));
    let sources = state.stats_sources.clone();
    let (node, time) = (&mut summary["node"], measured.time());
    let processes = sources.host.processes();
    node["nodeName"] = state.node_name.as_str().into();
    node["rlimit"] = json!({"time": time, "maxpid": processes.max, "curproc": processes.running});
    node["network"] = network(&time, &node_interfaces());
    if only_cpu_and_memory {
        return Ok(summary);
    }
    let images_dir = state.runtime.images_dir().await;
    let completed = blocking::run(move || {
        add_filesystem_stats(&mut summary, &sources, images_dir.as_deref());
        summary
    });
    Ok(completed.await)
}

async fn measure(state: &ServerState) -> Result<Measurement, ApiError> {
    let sources = &state.stats_sources;
    let runtime = listening_process(&state.cri_socket).await;
    let groups = sources.sample_cgroups(&state.runtime).await?;
    let node = SystemUsage::of_node();
    let pods_cgroup = kubepods_cgroup(&sources.cgroup_root);
    let pods = groups.iter().find(|g| g.path == pods_cgroup).map(|g| {
        let limit = g.usage.memory_limit_bytes.or(node.usage.memory_limit_bytes);
        let mut pods = node.clone();
        pods.usage = g.usage.clone();
        pods.usage.memory_limit_bytes = limit;
        pods
    });
    let system = [
        ("kubelet", node.of_process(std::process::id())),
        ("runtime", runtime.and_then(|pid| node.of_process(pid))),
        ("pods", pods),
    ];
    let system: Vec<_> = (system.into_iter())
        .filter_map(|(name, usage)| Some((name, usage?)))
        .collect();
    let counters = (system.iter().map(|(name, s)| (*name, &s.usage)))
        .chain(groups.iter().map(|g| (g.path.as_str(), &g.usage)))
        .chain([(NODE, &node.usage)]);
    let sample = CpuSample {
        at: Instant::now(),
        nanos: counters
            .map(|(name, usage)| (name.to_owned(), usage.cpu_nanos))
            .collect(),
    };
    let cpu_rates = state.cpu_rates.lock().update(&sample);
    Ok(Measurement {
        node,
        system,
        groups,
        cpu_rates,
    })
}

impl Measurement {
    fn time(&self) -> String {
        format_time(self.node.measured_at_nanos)
    }

    fn node(&self) -> Value {
        let stats = |name: &str, system: &SystemUsage| {
            let mut out = json!({"startTime": format_time(system.started_nanos)});
            self.set_usage(&mut out, name, &system.usage);
            out
        };
        let system = self.system.iter().map(|(name, usage)| {
            let mut container = stats(name, usage);
            container["name"] = (*name).into();
            container
        });
        let mut node = stats(NODE, &self.node);
        node["systemContainers"] = system.collect();
        node
    }

    /// Replaces the runtime's statistics of a pod and its containers by those of their cgroups. The
    /// runtime's remain if it has placed a container elsewhere.
    fn add_to_pod(&self, pod: &mut Value) {
        let uid = text(pod, &["podRef", "uid"]).to_owned();
        for group in self.groups.iter().filter(|g| g.owner.uid == uid) {
            match group.scope {
                CgroupScope::Pod => {
                    self.set_usage(pod, &group.path, &group.usage);
                    pod["process_stats"] = json!({"process_count": group.usage.tasks});
                }
                CgroupScope::Sandbox if !group.interfaces.is_empty() => {
                    pod["network"] = network(&self.time(), &group.interfaces);
                }
                CgroupScope::Container => {
                    for c in items(pod, "containers").filter(|c| c["name"] == group.owner.container)
                    {
                        self.set_usage(c, &group.path, &group.usage);
                    }
                }
                CgroupScope::Node | CgroupScope::Sandbox => {}
            }
        }
    }

    /// Sets `cpu`, `memory`, `swap` and `io`. `name` is that of the CPU counter.
    fn set_usage(&self, out: &mut Value, name: &str, usage: &CgroupUsage) {
        let time = self.time();
        out["cpu"] = json!({"time": time, "usageCoreNanoSeconds": usage.cpu_nanos});
        if let Some(rate) = self.cpu_rates.get(name) {
            out["cpu"]["usageNanoCores"] = (*rate).into();
        }
        let working_set = usage.working_set_bytes();
        out["memory"] = json!({
            "time": time, "usageBytes": usage.memory_bytes, "workingSetBytes": working_set,
            "rssBytes": usage.rss_bytes, "pageFaults": usage.page_faults,
            "majorPageFaults": usage.major_page_faults,
        });
        if let Some(limit) = usage.memory_limit_bytes {
            out["memory"]["availableBytes"] = limit.saturating_sub(working_set).into();
        }
        out["swap"] = json!({"time": time, "swapUsageBytes": usage.swap_bytes});
        if let Some(limit) = usage.swap_limit_bytes {
            out["swap"]["swapAvailableBytes"] = limit.saturating_sub(usage.swap_bytes).into();
        }
        let all = &usage.pressure;
        for (resource, pressure) in [("cpu", all.cpu), ("memory", all.memory), ("io", all.io)] {
            if let Some(ResourcePressure { some, full }) = pressure {
                out[resource]["time"] = time.as_str().into();
                out[resource]["psi"] = json!({"some": stall_time(some), "full": stall_time(full)});
            }
        }
    }
}

fn stall_time(stall: StallTime) -> Value {
    let [avg10, avg60, avg300] = stall.averages_percent;
    json!({"total": stall.total_us, "avg10": avg10, "avg60": avg60, "avg300": avg300})
}

/// The `NetworkStats`. Their own counters are those of `eth0`, if there is one.
fn network(time: &str, interfaces: &[InterfaceUsage]) -> Value {
    let interface = |i: &InterfaceUsage| {
        let (rx, tx) = (i.received, i.transmitted);
        json!({
            "name": i.name, "rxBytes": rx.bytes, "rxErrors": rx.errors,
            "txBytes": tx.bytes, "txErrors": tx.errors,
        })
    };
    let default = interfaces.iter().find(|i| i.name == "eth0");
    let mut out = default.map_or_else(|| json!({"name": ""}), interface);
    out["time"] = time.into();
    out["interfaces"] = interfaces.iter().map(interface).collect();
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::cgroup_usage::CgroupOwner;

    #[test]
    fn a_container_has_the_usage_of_its_cgroup_or_else_that_of_the_runtime() {
        let mut usage = CgroupUsage {
            memory_bytes: 50,
            inactive_file_bytes: 20,
            memory_limit_bytes: Some(100),
            swap_bytes: 4,
            swap_limit_bytes: Some(10),
            ..CgroupUsage::default()
        };
        usage.pressure.io = Some(ResourcePressure::default());
        let group = CgroupSample {
            scope: CgroupScope::Container,
            path: "/podu/c".into(),
            owner: CgroupOwner {
                container: "c".into(),
                uid: "u".into(),
                ..CgroupOwner::default()
            },
            usage,
            ..CgroupSample::default()
        };
        let measured = Measurement {
            groups: vec![group],
            cpu_rates: [("/podu/c".into(), 7)].into(),
            ..Measurement::default()
        };
        let elsewhere = json!({"name": "d", "memory": {"usageBytes": 1}});
        let mut pod = json!({"podRef": {"uid": "u"}, "containers": [{"name": "c"}, elsewhere]});
        measured.add_to_pod(&mut pod);
        let container = &pod["containers"][0];
        assert_eq!(container["cpu"]["usageNanoCores"], 7);
        assert_eq!(container["memory"]["availableBytes"], 70);
        assert_eq!(container["swap"]["swapAvailableBytes"], 6);
        assert_eq!(container["io"]["psi"]["full"]["total"], 0);
        assert!(container["cpu"].get("psi").is_none());
        assert_eq!(pod["containers"][1], elsewhere);
    }
}
