//! `/stats/summary`: joins the statistics of the runtime, of cgroups and of `/proc`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use kontiki_api::ApiError;
use kontiki_host::cgroups::{CgroupUsage, ResourcePressure, StallTime};

use super::ServerState;
use super::cgroup_usage::{CgroupSample, CgroupScope, InterfaceUsage, node_interfaces};
use super::cpu_rates::CpuSample;
use super::stats::{self, format_time};
use super::summary_details::add_filesystem_stats;
use super::system_usage::{SystemUsage, listening_process};
use crate::blocking;
use crate::pod::view::resources::kubepods_cgroup;
use crate::stats_api::{
    ContainerStats, CpuStats, InterfaceStats, IoStats, MemoryStats, NetworkStats, NodeStats,
    PodStats, ProcessStats, PsiData, PsiStats, RlimitStats, Summary, SwapStats, Usage,
};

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
) -> Result<Summary, ApiError> {
    let has_recent_sample = state.cpu_rates.lock().has_recent_sample(Instant::now());
    if !has_recent_sample {
        measure(state).await?;
        tokio::time::sleep(FIRST_WINDOW).await;
    }
    let mut pods = stats::pods_from_runtime(&state.runtime).await?;
    let measured = measure(state).await?;
    for pod in &mut pods {
        measured.add_to_pod(pod);
    }
    let sources = state.stats_sources.clone();
    let processes = sources.host.processes();
    let node = NodeStats {
        node_name: state.node_name.clone(),
        rlimit: RlimitStats {
            time: measured.time(),
            maxpid: processes.max,
            curproc: processes.running,
        },
        network: network(measured.time(), &node_interfaces()),
        ..measured.node()
    };
    let mut summary = Summary { node, pods };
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

    fn node(&self) -> NodeStats {
        let system = self.system.iter().map(|(name, system)| ContainerStats {
            name: (*name).to_owned(),
            start_time: format_time(system.started_nanos),
            usage: self.usage(name, &system.usage),
            ..ContainerStats::default()
        });
        NodeStats {
            start_time: format_time(self.node.started_nanos),
            usage: self.usage(NODE, &self.node.usage),
            system_containers: system.collect(),
            ..NodeStats::default()
        }
    }

    /// Replaces the runtime's statistics of a pod and its containers by those of their cgroups. The
    /// runtime's remain if it has placed a container elsewhere.
    fn add_to_pod(&self, pod: &mut PodStats) {
        for group in self
            .groups
            .iter()
            .filter(|g| g.owner.uid == pod.pod_ref.uid)
        {
            match group.scope {
                CgroupScope::Pod => {
                    pod.usage = self.usage(&group.path, &group.usage);
                    pod.process_stats = Some(ProcessStats {
                        process_count: group.usage.tasks,
                    });
                }
                CgroupScope::Sandbox if !group.interfaces.is_empty() => {
                    pod.network = Some(network(self.time(), &group.interfaces));
                }
                CgroupScope::Container => {
                    let containers = pod.containers.iter_mut();
                    for container in containers.filter(|c| c.name == group.owner.container) {
                        container.usage = self.usage(&group.path, &group.usage);
                    }
                }
                CgroupScope::Node | CgroupScope::Sandbox => {}
            }
        }
    }

    /// `name` is that of the CPU counter.
    fn usage(&self, name: &str, usage: &CgroupUsage) -> Usage {
        let working_set = usage.working_set_bytes();
        let left = |limit: Option<u64>, used| limit.map(|limit| limit.saturating_sub(used));
        Usage {
            cpu: CpuStats {
                time: self.time(),
                usage_nano_cores: self.cpu_rates.get(name).copied(),
                usage_core_nano_seconds: Some(usage.cpu_nanos),
                psi: usage.pressure.cpu.map(psi),
            },
            memory: MemoryStats {
                time: self.time(),
                available_bytes: left(usage.memory_limit_bytes, working_set),
                usage_bytes: Some(usage.memory_bytes),
                working_set_bytes: Some(working_set),
                rss_bytes: Some(usage.rss_bytes),
                page_faults: Some(usage.page_faults),
                major_page_faults: Some(usage.major_page_faults),
                psi: usage.pressure.memory.map(psi),
            },
            swap: Some(SwapStats {
                time: self.time(),
                swap_usage_bytes: usage.swap_bytes,
                swap_available_bytes: left(usage.swap_limit_bytes, usage.swap_bytes),
            }),
            io: usage.pressure.io.map(|pressure| IoStats {
                time: self.time(),
                psi: psi(pressure),
            }),
        }
    }
}

fn psi(pressure: ResourcePressure) -> PsiStats {
    let data = |stall: StallTime| {
        let [avg10, avg60, avg300] = stall.averages_percent;
        PsiData {
            total: stall.total_us,
            avg10,
            avg60,
            avg300,
        }
    };
    PsiStats {
        some: data(pressure.some),
        full: data(pressure.full),
    }
}

/// The default interface is `eth0`, if there is one.
fn network(time: String, interfaces: &[InterfaceUsage]) -> NetworkStats {
    let interface = |i: &InterfaceUsage| InterfaceStats {
        name: i.name.clone(),
        rx_bytes: Some(i.received.bytes),
        rx_errors: Some(i.received.errors),
        tx_bytes: Some(i.transmitted.bytes),
        tx_errors: Some(i.transmitted.errors),
    };
    let default = interfaces.iter().find(|i| i.name == "eth0");
    NetworkStats {
        time,
        default_interface: default.map_or_default(interface),
        interfaces: interfaces.iter().map(interface).collect(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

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
        let containers = ["c", "d"].map(|name| ContainerStats {
            name: name.into(),
            ..ContainerStats::default()
        });
        let mut pod = PodStats {
            containers: containers.into(),
            ..PodStats::default()
        };
        pod.pod_ref.uid = "u".into();
        pod.containers[1].usage.memory.usage_bytes = Some(1);
        let elsewhere = json!(pod.containers[1]);
        measured.add_to_pod(&mut pod);
        let pod = json!(pod);
        let container = &pod["containers"][0];
        assert_eq!(container["cpu"]["usageNanoCores"], 7);
        assert_eq!(container["memory"]["availableBytes"], 70);
        assert_eq!(container["swap"]["swapAvailableBytes"], 6);
        assert_eq!(container["io"]["psi"]["full"]["total"], 0);
        assert!(container["cpu"].get("psi").is_none());
        assert_eq!(pod["containers"][1], elsewhere);
    }
}
