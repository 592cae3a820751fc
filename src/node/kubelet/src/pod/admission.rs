//! Admission of pods that are assigned to the node, and of in-place resizes: the node must have the
//! capacity and free host ports. Reasons and messages are those of upstream's kubelet. No I/O.

use std::sync::Arc;

use kontiki_api::core_v1::{OSName, Protocol};

use crate::config::KubeletConfig;
use crate::node::machine_info::MachineInfo;
use crate::pod::preemption::{self, ResourceShortage};
use crate::pod::state::StatusReason;
use crate::pod::view::{ContainerPort, Pod, resources};
use crate::resources::huge_pages;

pub(crate) mod host_ports;
// Checks a new pod against the labels and taints of the Node.
pub(crate) mod placement;

/// The host address of a port that is open on all addresses of the node.
const ALL_ADDRESSES: &str = "0.0.0.0";

/// A resource that the node lacks.
struct Shortage<'a> {
    resource: &'a str,
    requested: i64,
    used: i64,
    capacity: i64,
}

/// Returns the pods among `others` that use resources and ports of the node, excluding `pod`
/// itself.
fn other_active_pods<'a>(pod: &Pod, others: &'a [Arc<Pod>]) -> Vec<&'a Pod> {
    let others = others.iter().map(|p| &**p);
    others
        .filter(|p| p.metadata.uid != pod.metadata.uid && !p.is_terminal())
        .collect()
}

/// The resources that the node lacks for a pod, given the other pods.
fn shortages(
    pod: &Pod,
    others: &[Arc<Pod>],
    config: &KubeletConfig,
    machine: &MachineInfo,
) -> impl Iterator<Item = Shortage<'static>> {
    let active = other_active_pods(pod, others);
    let sum = |request_of: fn(&Pod) -> i64| active.iter().map(|p| request_of(p)).sum::<i64>();
    let checks = [
        (
            "pods",
            1,
            i64::try_from(active.len()).unwrap_or(i64::MAX),
            i64::from(config.settings.max_pods),
        ),
        (
            "cpu",
            resources::cpu_request_millis(pod),
            sum(resources::cpu_request_millis),
            machine.allocatable_cpu_millis(config),
        ),
        (
            "memory",
            resources::memory_request_bytes(pod),
            sum(resources::memory_request_bytes),
            machine.allocatable_memory_bytes(config),
        ),
    ];
    let all = checks.map(|(resource, requested, used, capacity)| Shortage {
        resource,
        requested,
        used,
        capacity,
    });
    all.into_iter()
        .filter(|s| s.requested > 0 && s.requested + s.used > s.capacity)
}

/// The rejection of a pod for which too few huge pages are left. No pod is preempted for them.
fn huge_pages_rejection(pod: &Pod, active: &[&Pod], machine: &MachineInfo) -> Option<StatusReason> {
    let mut requests = huge_pages::requests(pod).into_iter();
    requests.find_map(|(page_bytes, requested)| {
        let request_of = |p: &&Pod| huge_pages::requests(p).remove(&page_bytes);
        let used = active.iter().filter_map(request_of);
        let pool_bytes = machine.huge_pages.bytes_by_page_size.get(&page_bytes);
        let shortage = Shortage {
            resource: &huge_pages::resource_name(page_bytes),
            requested,
            used: used.fold(0, i64::saturating_add),
            capacity: pool_bytes.copied().unwrap_or(0),
        };
        (requested > 0 && requested > shortage.capacity - shortage.used)
            .then(|| shortage.rejection())
    })
}

/// The rejection of a pod for which too little ephemeral storage is left. No pod is preempted for
/// it.
fn storage_rejection(pod: &Pod, active: &[&Pod], capacity: i64) -> Option<StatusReason> {
    let requested = Some(resources::storage_request_bytes(pod)).filter(|bytes| *bytes > 0)?;
    let requests = active.iter().map(|p| resources::storage_request_bytes(p));
    let shortage = Shortage {
        resource: "ephemeral-storage",
        requested,
        used: requests.fold(0, i64::saturating_add),
        capacity,
    };
    (requested > capacity - shortage.used).then(|| shortage.rejection())
}

impl Shortage<'_> {
    fn rejection(&self) -> StatusReason {
        StatusReason::new(format!("OutOf{}", self.resource), self.to_string())
    }
}

impl std::fmt::Display for Shortage<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "Node didn't have enough resource: {}, requested: {}, used: {}, capacity: {}",
            self.resource, self.requested, self.used, self.capacity
        )
    }
}

/// The ports of the node that a pod uses as long as it runs.
fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let ports = pod.lasting_containers().flat_map(|c| &c.ports);
    ports.filter(|p| p.host_port.is_some_and(|h| h != 0))
}

/// Whether two containers cannot use these host ports on one node.
fn conflicts(a: &ContainerPort, b: &ContainerPort) -> bool {
    fn or<'a>(value: &'a Option<String>, default: &'a str) -> &'a str {
        value
            .as_deref()
            .filter(|v| !v.is_empty())
            .unwrap_or(default)
    }
    let ips = [a, b].map(|p| or(&p.host_ip, ALL_ADDRESSES));
    a.host_port == b.host_port
        && a.protocol.or(Protocol::TCP) == b.protocol.or(Protocol::TCP)
        && (ips[0] == ips[1] || ips.contains(&ALL_ADDRESSES))
}

/// Returns the reason for rejecting a new pod, or `None` to admit it. `others` are the pods that
/// the node runs.
pub fn rejection(
    pod: &Pod,
    others: &[Arc<Pod>],
    config: &KubeletConfig,
    machine: &MachineInfo,
) -> Option<StatusReason> {
    let os_label = pod.metadata.labels.get("kubernetes.io/os");
    if os_label.is_some_and(|os| os != "linux") {
        return Some(StatusReason {
            reason: "PodOSSelectorNodeLabelDoesNotMatch".into(),
            message: "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label"
                .into(),
        });
    }
    // Pod Security admission skips its Linux checks for pods of another OS, so they must not run
    // here.
    if pod.spec.os.name.or(OSName::Linux) != OSName::Linux {
        let message = "Failed to admit pod as the OS field doesn't match node OS";
        return Some(StatusReason::new("PodOSNotSupported", message));
    }
    // A critical pod can preempt other pods to get their resources.
    let mut lacking = shortages(pod, others, config, machine);
    if let Some(s) = lacking.next().filter(|_| !pod.is_critical()) {
        return Some(s.rejection());
    }
    let active = other_active_pods(pod, others);
    let storage = storage_rejection(pod, &active, machine.allocatable_storage_bytes(config));
    if let Some(rejection) = storage.or_else(|| huge_pages_rejection(pod, &active, machine)) {
        return Some(rejection);
    }
    let mut used = active.into_iter().flat_map(host_ports);
    used.any(|u| host_ports(pod).any(|p| conflicts(u, p)))
        .then(|| StatusReason {
            reason: "NodePorts".into(),
            message: "Predicate NodePorts failed: \
                      node(s) didn't have free ports for the requested pod ports"
                .into(),
        })
}

/// Returns the pods to preempt so that a critical pod has enough resources.
///
/// # Errors
/// The pod is rejected because preemption cannot free enough.
pub(crate) fn pods_to_preempt(
    pod: &Pod,
    others: &[Arc<Pod>],
    config: &KubeletConfig,
    machine: &MachineInfo,
) -> Result<Vec<Arc<Pod>>, StatusReason> {
    let requirements: Vec<ResourceShortage> = shortages(pod, others, config, machine)
        .map(|s| ResourceShortage {
            resource: s.resource,
            amount: s.requested + s.used - s.capacity,
        })
        .collect();
    if requirements.is_empty() {
        return Ok(Vec::new());
    }
    let others: Vec<Arc<Pod>> = others
        .iter()
        .filter(|o| o.metadata.uid != pod.metadata.uid && !o.is_terminal())
        .cloned()
        .collect();
    preemption::victims(pod, &others, &requirements).map_err(|e| StatusReason {
        reason: "UnexpectedAdmissionError".into(),
        message: format!(
            "Unexpected error while attempting to recover from admission failure: {e}"
        ),
    })
}

/// Returns the reason for rejecting the resize of a running pod, if any: `Deferred` until other
/// pods terminate, or `Infeasible` because the request exceeds the node's capacity.
pub fn resize_rejection(
    pod: &Pod,
    others: &[Arc<Pod>],
    config: &KubeletConfig,
    machine: &MachineInfo,
) -> Option<StatusReason> {
    // The first shortage that no termination can end takes precedence.
    let lacking =
        shortages(pod, others, config, machine).min_by_key(|s| s.requested <= s.capacity)?;
    if lacking.requested <= lacking.capacity {
        return Some(StatusReason::new("Deferred", lacking.to_string()));
    }
    let message = format!(
        "Node didn't have enough capacity: {}, requested: {}, capacity: {}",
        lacking.resource, lacking.requested, lacking.capacity
    );
    Some(StatusReason::new("Infeasible", message))
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;
    use crate::testing;

    fn pod(uid: &str, cpu: &str) -> Arc<Pod> {
        let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]});
        Arc::new(
            kontiki_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec}))
                .expect("a pod"),
        )
    }

    #[test]
    fn a_pod_is_rejected_if_it_does_not_fit_beside_the_others() {
        let (config, machine) = (
            testing::config(),
            MachineInfo {
                cpus: 2,
                memory_bytes: 1 << 30,
                ..MachineInfo::default()
            },
        );
        let all = [pod("a", "1500m"), pod("b", "600m")];
        assert_eq!(rejection(&all[0], &all[..1], &config, &machine), None);
        let e = rejection(&all[1], &all, &config, &machine).expect("too much");
        assert_eq!(e.reason, "OutOfcpu");
        assert!(
            e.message
                .contains("requested: 600, used: 1500, capacity: 2000"),
            "{}",
            e.message
        );
        let reason = |pod: &Pod| resize_rejection(pod, &all, &config, &machine).map(|w| w.reason);
        assert_eq!(reason(&all[1]).as_deref(), Some("Deferred"));
        let infeasible = reason(&pod("b", "3"));
        assert_eq!(infeasible.as_deref(), Some("Infeasible"));
        // The CPU can become free, but the memory cannot.
        let requests = json!({"cpu": "600m", "memory": "2Gi"});
        let spec = json!({"containers": [{"name": "c", "resources": {"requests": requests}}]});
        let both: Pod = kontiki_json::from_value(json!({"metadata": {"uid": "b"}, "spec": spec}))
            .expect("a pod");
        assert_eq!(reason(&both).as_deref(), Some("Infeasible"));
    }

    #[test]
    fn a_pod_is_rejected_if_a_running_one_has_its_host_port() {
        let (config, machine) = (testing::config(), MachineInfo::default());
        let pod = |uid: &str, list: &str, phase: &str, port: &Value| -> Arc<Pod> {
            let spec = json!({list: [{"name": "c", "restartPolicy": "Always", "ports": [port]}]});
            let status = json!({"phase": phase});
            let pod = json!({"metadata": {"uid": uid}, "spec": spec, "status": status});
            Arc::new(kontiki_json::from_value(pod).expect("a pod"))
        };
        let port_80 = json!({"hostPort": 80, "hostIP": "10.0.0.1", "protocol": "TCP"});
        for (port, is_free) in [
            (json!({"hostPort": 80}), false),
            (json!({"hostPort": 80, "hostIP": "0.0.0.0"}), false),
            (json!({"hostPort": 80, "hostIP": "10.0.0.1"}), false),
            (json!({"hostPort": 80, "hostIP": "10.0.0.2"}), true),
            (json!({"hostPort": 80, "protocol": "UDP"}), true),
            (json!({"hostPort": 81}), true),
            (json!({"containerPort": 80}), true),
        ] {
            for list in ["containers", "initContainers"] {
                let new = pod("new", list, "Pending", &port);
                let rejection_beside =
                    |old| rejection(&new, &[new.clone(), old], &config, &machine);
                let rejected = rejection_beside(pod("old", "containers", "Running", &port_80));
                assert_eq!(rejected.is_none(), is_free, "{port}");
                if let Some(r) = rejected {
                    assert_eq!(r.reason, "NodePorts");
                    assert!(r.message.starts_with("Predicate NodePorts failed: "));
                }
                let ended = pod("old", "containers", "Succeeded", &port_80);
                assert_eq!(rejection_beside(ended), None, "{port}");
            }
        }
    }

    #[test]
    fn pods_of_another_operating_system_are_refused() {
        let reason = |os: &str| {
            let pod = json!({"metadata": {"uid": "a"}, "spec": {"os": {"name": os}, "containers": [{"name": "c"}]}});
            let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
            let machine = MachineInfo {
                cpus: 1,
                memory_bytes: 1 << 30,
                ..MachineInfo::default()
            };
            rejection(&pod, &[], &testing::config(), &machine).map(|r| r.reason)
        };
        assert_eq!(reason("windows").as_deref(), Some("PodOSNotSupported"));
        assert_eq!(reason("linux"), None);
    }

    #[test]
    fn a_pod_is_rejected_if_others_have_the_huge_pages() {
        let machine = MachineInfo {
            huge_pages: huge_pages::HugePagePools {
                bytes_by_page_size: [(2 << 20, 6 << 20)].into(),
            },
            ..MachineInfo::default()
        };
        let all = ["a", "b"].map(|uid| -> Arc<Pod> {
            let spec = json!({"containers": [{"resources": {"limits": {"hugepages-2Mi": "4Mi"}}}]});
            Arc::new(
                kontiki_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec}))
                    .expect("a pod"),
            )
        });
        let reason =
            |others| rejection(&all[0], others, &testing::config(), &machine).map(|r| r.reason);
        assert_eq!(reason(&all[..1]), None);
        assert_eq!(reason(&all).as_deref(), Some("OutOfhugepages-2Mi"));
    }

    #[test]
    fn the_os_label_and_requests_for_ephemeral_storage_are_checked() {
        let machine = MachineInfo {
            disk_bytes: 10 << 30,
            ..MachineInfo::default()
        };
        let pod = |uid: &str, os: &str| -> Arc<Pod> {
            let spec =
                json!({"containers": [{"resources": {"requests": {"ephemeral-storage": "6Gi"}}}]});
            let metadata = json!({"uid": uid, "labels": {"kubernetes.io/os": os}});
            Arc::new(
                kontiki_json::from_value(json!({"metadata": metadata, "spec": spec}))
                    .expect("a pod"),
            )
        };
        let reason = |os, others: &[Arc<Pod>]| {
            let rejected = rejection(&pod("new", os), others, &testing::config(), &machine);
            rejected.map_or_default(|r| r.reason)
        };
        assert_eq!(reason("linux", &[]), "");
        assert_eq!(reason("windows", &[]), "PodOSSelectorNodeLabelDoesNotMatch");
        assert_eq!(
            reason("linux", &[pod("old", "linux")]),
            "OutOfephemeral-storage"
        );
    }
}
