//! Reads the resource usage of the node's cgroups for the metrics endpoints. It is read from the
//! kernel for each request; nothing is measured between requests.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use kontiki_api::ApiError;
use kontiki_host::cgroups::{CgroupUsage, Cgroups};

use super::response::runtime_error;
use crate::blocking;
use crate::node::host_stats::HostStats;
use crate::node::machine_info::MachineInfo;
use crate::pod::view::resources::{Qos, pod_cgroups_for_all_qos_classes};
use crate::runtime::cri::{Runtime, v1 as cri};
use crate::runtime::labels::{
    CONTAINER_NAME_LABEL, IMAGE_ANNOTATION, POD_NAME_LABEL, POD_NAMESPACE_LABEL, POD_UID_LABEL,
};

/// The counters of a network interface from `/proc/net/dev` that cAdvisor reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct InterfaceUsage {
    pub(super) name: String,
    pub(super) received: TrafficCounters,
    pub(super) transmitted: TrafficCounters,
}

/// The counters of one direction of a network interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TrafficCounters {
    pub(super) bytes: u64,
    pub(super) packets: u64,
    pub(super) errors: u64,
    pub(super) dropped_packets: u64,
}

/// The names of the workload in a cgroup, escaped as label values. Those that do not apply to its
/// scope are empty.
#[derive(Clone, Debug, Default)]
pub(super) struct CgroupOwner {
    pub(super) container: String,
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) uid: String,
}

/// The workload that a cgroup contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CgroupScope {
    /// The whole node, or all pods of a QoS class.
    #[default]
    Node,
    Pod,
    Sandbox,
    Container,
}

/// A cgroup with its usage and its metric labels.
#[derive(Clone, Debug, Default)]
pub(super) struct CgroupSample {
    pub(super) scope: CgroupScope,
    pub(super) path: String,
    /// The metric labels in cAdvisor's format, without braces.
    pub(super) labels: String,
    pub(super) owner: CgroupOwner,
    pub(super) usage: CgroupUsage,
    pub(super) created_nanos: Option<i64>,
    pub(super) interfaces: Vec<InterfaceUsage>,
}

impl CgroupSample {
    fn new(
        scope: CgroupScope,
        [id, image, name]: [&str; 3],
        cri_labels: &HashMap<String, String>,
        usage: CgroupUsage,
    ) -> CgroupSample {
        let label = |k: &str| cri_labels.get(k).map_or_default(|v| escape_label_value(v));
        let container = match scope {
            CgroupScope::Container => label(CONTAINER_NAME_LABEL),
            _ => String::new(),
        };
        let (namespace, pod) = (label(POD_NAMESPACE_LABEL), label(POD_NAME_LABEL));
        CgroupSample {
            scope,
            path: id.to_owned(),
            labels: format!(
                "container=\"{container}\",id=\"{}\",image=\"{}\",name=\"{}\",namespace=\"{namespace}\",pod=\"{pod}\"",
                escape_label_value(id),
                escape_label_value(image),
                escape_label_value(name),
            ),
            owner: CgroupOwner {
                container,
                namespace,
                pod,
                uid: label(POD_UID_LABEL),
            },
            usage,
            ..CgroupSample::default()
        }
    }
}

/// The sources that the metrics are read from.
#[derive(Clone)]
pub(super) struct StatsSources {
    pub(super) cgroups: Arc<dyn Cgroups>,
    pub(super) host: Arc<dyn HostStats>,
    pub(super) volume_claims: Arc<crate::volumes::UsedClaims>,
    pub(super) machine: MachineInfo,
    pub(super) cgroup_root: String,
    pub(super) root_dir: PathBuf,
    pub(super) pod_logs_dir: PathBuf,
}

/// Escapes a label value for the Prometheus text format.
pub(super) fn escape_label_value(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    escaped.replace('\n', "\\n")
}

/// Parses `/proc/net/dev`, without the loopback interface.
fn parse_interfaces(text: &str) -> Vec<InterfaceUsage> {
    let interface = |line: &str| {
        let (name, values) = line.split_once(':')?;
        let values: Vec<u64> = values
            .split_whitespace()
            .map_while(|v| v.parse().ok())
            .collect();
        let counters = |from: usize| {
            let &[bytes, packets, errors, dropped_packets, ..] = values.get(from..)? else {
                return None;
            };
            Some(TrafficCounters {
                bytes,
                packets,
                errors,
                dropped_packets,
            })
        };
        let name = name.trim();
        (name != "lo").then_some(InterfaceUsage {
            name: name.to_owned(),
            received: counters(0)?,
            transmitted: counters(8)?,
        })
    };
    text.lines().filter_map(interface).collect()
}

/// Returns the interfaces in the network namespace of a process; empty if that is the host's
/// namespace.
fn interfaces(pid: u32) -> Vec<InterfaceUsage> {
    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let pid = pid.to_string();
    if namespace(&pid) == namespace("self") {
        return Vec::new();
    }
    let text = std::fs::read_to_string(format!("/proc/{pid}/net/dev"));
    parse_interfaces(&text.unwrap_or_default())
}

/// The interfaces of the node, without its ends of the links to pods.
pub(super) fn node_interfaces() -> Vec<InterfaceUsage> {
    let text = std::fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
    let mut all = parse_interfaces(&text);
    all.retain(|interface| !interface.name.starts_with("veth"));
    all
}

impl StatsSources {
    /// The usage of the node, its pods and their containers.
    ///
    /// # Errors
    /// The runtime does not list its containers.
    pub(super) async fn sample_cgroups(
        &self,
        runtime: &Runtime,
    ) -> Result<Vec<CgroupSample>, ApiError> {
        let listed = tokio::try_join!(runtime.containers(), runtime.sandboxes());
        let (containers, sandboxes) = listed.map_err(|e| runtime_error(&e))?;
        let node = self.clone();
        Ok(blocking::run(move || node.sample_cgroups_blocking(sandboxes, containers)).await)
    }

    fn sample_cgroups_blocking(
        &self,
        sandboxes: Vec<cri::PodSandbox>,
        containers: Vec<cri::Container>,
    ) -> Vec<CgroupSample> {
        let no_labels = HashMap::new();
        let mut out = Vec::new();
        let classes = Qos::ALL.map(|class| class.cgroup(&self.cgroup_root));
        for id in std::iter::once("/".to_owned()).chain(classes) {
            let Some(mut usage) = self.cgroups.usage(&id) else {
                continue;
            };
            if id == "/" && usage.memory_bytes == 0 {
                // The root cgroup of cgroup v2 has no memory accounting.
                let memory = self.host.memory();
                usage.memory_bytes = memory.total_bytes.saturating_sub(memory.available_bytes);
            }
            out.push(CgroupSample::new(
                CgroupScope::Node,
                [&id, "", ""],
                &no_labels,
                usage,
            ));
        }
        let mut pod_cgroups: HashMap<String, String> = HashMap::new();
        let mut sample_pod_cgroup =
            |labels: &HashMap<String, String>, out: &mut Vec<CgroupSample>| {
                let uid = labels.get(POD_UID_LABEL)?;
                if let Some(known) = pod_cgroups.get(uid) {
                    return Some(known.clone());
                }
                let mut candidates =
                    pod_cgroups_for_all_qos_classes(&self.cgroup_root, uid).into_iter();
                let (id, usage) =
                    candidates.find_map(|g| Some((g.clone(), self.cgroups.usage(&g)?)))?;
                out.push(CgroupSample::new(
                    CgroupScope::Pod,
                    [&id, "", ""],
                    labels,
                    usage,
                ));
                pod_cgroups.insert(uid.clone(), id.clone());
                Some(id)
            };
        for s in sandboxes {
            let Some(pod_cgroup) = sample_pod_cgroup(&s.labels, &mut out) else {
                continue;
            };
            let id = format!("{pod_cgroup}/{}", s.id);
            if let Some(usage) = self.cgroups.usage(&id) {
                let process = self.cgroups.any_pid(&id);
                let names = [&*id, "pause", &*s.id];
                out.push(CgroupSample {
                    created_nanos: Some(s.created_at),
                    interfaces: process.map_or_default(interfaces),
                    ..CgroupSample::new(CgroupScope::Sandbox, names, &s.labels, usage)
                });
            }
        }
        for c in containers {
            let Some(pod_cgroup) = sample_pod_cgroup(&c.labels, &mut out) else {
                continue;
            };
            let id = format!("{pod_cgroup}/{}", c.id);
            if let Some(usage) = self.cgroups.usage(&id) {
                let image = c.image.as_ref().map_or("", |i| {
                    if i.user_specified_image.is_empty() {
                        c.annotations.get(IMAGE_ANNOTATION).unwrap_or(&i.image)
                    } else {
                        &i.user_specified_image
                    }
                });
                let names = [&*id, image, &*c.id];
                out.push(CgroupSample {
                    created_nanos: Some(c.created_at),
                    ..CgroupSample::new(CgroupScope::Container, names, &c.labels, usage)
                });
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use kontiki_host::cgroups::FakeCgroups;

    use super::*;
    use crate::node::host_stats::FakeStats;
    use crate::server::system_usage::SystemUsage;

    #[test]
    fn containers_have_the_labels_that_dashboards_select_by() {
        let cgroups = FakeCgroups::default();
        let usage = CgroupUsage {
            cpu_nanos: 1_500_000_000,
            memory_bytes: 100,
            inactive_file_bytes: 40,
            ..CgroupUsage::default()
        };
        for group in [
            "/x/kubepods/burstable/podu",
            "/x/kubepods/burstable/podu/c1",
        ] {
            cgroups.set_usage(group, usage.clone());
        }
        let to_owned = |l: &[(&str, &str)]| -> HashMap<String, String> {
            let to_owned = |(k, v): &(&str, &str)| ((*k).to_owned(), (*v).to_owned());
            l.iter().map(to_owned).collect()
        };
        let container = cri::Container {
            id: "c1".into(),
            image: Some(cri::ImageSpec {
                image: "nginx:1".into(),
                ..cri::ImageSpec::default()
            }),
            labels: to_owned(&[
                (POD_UID_LABEL, "u"),
                (POD_NAME_LABEL, "p"),
                (POD_NAMESPACE_LABEL, "n"),
                (CONTAINER_NAME_LABEL, "web"),
            ]),
            ..cri::Container::default()
        };
        let sources = StatsSources {
            volume_claims: Arc::default(),
            cgroups: Arc::new(cgroups),
            host: Arc::new(FakeStats::default()),
            machine: MachineInfo::default(),
            cgroup_root: "/x".into(),
            root_dir: "/x".into(),
            pod_logs_dir: "/x/logs".into(),
        };
        let groups = sources.sample_cgroups_blocking(Vec::new(), vec![container]);
        let text = super::super::cadvisor::encode(&sources, &groups);
        for want in [
            "container_cpu_usage_seconds_total{container=\"web\",id=\"/x/kubepods/burstable/podu/c1\",image=\"nginx:1\",name=\"c1\",\
             namespace=\"n\",pod=\"p\",cpu=\"total\"} 1.5\n",
            "container_memory_working_set_bytes{container=\"\",id=\"/x/kubepods/burstable/podu\",image=\"\",name=\"\",namespace=\"n\",\
             pod=\"p\"} 60\n",
            "machine_cpu_cores{",
        ] {
            assert!(text.contains(want), "{want}\n{text}");
        }
        let text = super::super::resource_metrics::encode(&groups, &SystemUsage::default());
        for want in [
            "container_cpu_usage_seconds_total{container=\"web\",namespace=\"n\",pod=\"p\"} 1.5 0\n",
            "pod_memory_working_set_bytes{namespace=\"n\",pod=\"p\"} 60 0\n",
            "node_memory_working_set_bytes 0 0\n",
        ] {
            assert!(text.contains(want), "{want}\n{text}");
        }
    }

    #[test]
    fn interfaces_have_counters_for_both_directions() {
        let text = "Inter-|   Receive\n face |bytes packets\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  \
                    eth0: 428 10 1 2 0 0 0 0 591 6 3 4 0 0 0 0\n";
        let want = InterfaceUsage {
            name: "eth0".into(),
            received: TrafficCounters {
                bytes: 428,
                packets: 10,
                errors: 1,
                dropped_packets: 2,
            },
            transmitted: TrafficCounters {
                bytes: 591,
                packets: 6,
                errors: 3,
                dropped_packets: 4,
            },
        };
        assert_eq!(parse_interfaces(text), [want]);
    }
}
