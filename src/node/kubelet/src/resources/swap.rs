//! Computes the swap limits and OOM killer settings of containers, by the rules of
//! <https://kubernetes.io/docs/concepts/cluster-administration/swap-memory-management/>. No I/O.

use kontiki_api::Quantity;
use kontiki_api::core_v1::ResourceResizeRestartPolicy;
use kontiki_host::cgroups::MemoryController;

use crate::node::machine_info::MachineInfo;
use crate::pod::state::StatusReason;
use crate::pod::view::{Container, Pod, Qos};
use crate::runtime::cri::v1 as cri;
use kontiki_config::SwapBehavior;

/// The first version of Linux with the option `noswap` of tmpfs.
const NOSWAP_KERNEL_MIN: (u32, u32) = (6, 4);

/// The node settings that determine the swap limits of containers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SwapPolicy<'a> {
    pub(crate) swap_behavior: SwapBehavior,
    pub(crate) single_process_oom_kill: bool,
    pub(crate) machine: &'a MachineInfo,
    pub(crate) memory_controller: MemoryController,
}

impl SwapPolicy<'_> {
    /// Names the volumes in memory that can reach swap space on this node.
    pub(crate) fn swappable_volumes(&self) -> Option<&'static str> {
        let is_forbidden = self.swap_behavior == SwapBehavior::NoSwap
            && self.memory_controller.is_cgroup_v2
            && self.memory_controller.supports_swap_limit;
        match (self.machine.has_selinux, is_forbidden) {
            _ if !can_swap_memory_volumes(self.machine) => None,
            (true, _) if !self.memory_controller.is_cgroup_v2 => {
                Some("Secrets and emptyDirs in memory")
            }
            (_, false) => Some("emptyDirs in memory"),
            (_, true) => None,
        }
    }

    /// Returns a container's swap limit: the same fraction of the node's swap as its request is of
    /// the node's memory.
    fn limit_bytes(&self, pod: &Pod, container: &Container) -> i64 {
        let request = container.resources.memory_request_bytes();
        let limit = container
            .resources
            .limit("memory")
            .map(Quantity::to_int_rounded_up);
        let may_swap = self.swap_behavior == SwapBehavior::LimitedSwap
            && self.memory_controller.is_cgroup_v2
            && self.memory_controller.supports_swap_limit
            && Qos::of(pod) == Qos::Burstable
            && !pod.is_critical()
            && limit != Some(request)
            && (1..=self.machine.memory_bytes).contains(&request);
        if !may_swap {
            return 0;
        }
        let share = i128::from(request) * i128::from(self.machine.swap_bytes)
            / i128::from(self.machine.memory_bytes);
        i64::try_from(share).unwrap_or(0)
    }

    /// Adds the swap and OOM settings to a container's resources, whose memory limit is already
    /// set.
    pub(crate) fn apply(
        &self,
        pod: &Pod,
        container: &Container,
        resources: &mut cri::LinuxContainerResources,
    ) {
        if !self.memory_controller.is_cgroup_v2 {
            if self.memory_controller.supports_swap_limit {
                // cgroup v1 limits the sum of memory and swap.
                resources.memory_swap_limit_in_bytes = resources.memory_limit_in_bytes;
            }
            return;
        }
        if self.memory_controller.supports_swap_limit {
            let limit = self.limit_bytes(pod, container).to_string();
            resources.unified.insert("memory.swap.max".into(), limit);
        }
        if !self.single_process_oom_kill {
            resources
                .unified
                .insert("memory.oom.group".into(), "1".into());
        }
    }

    /// Returns the reason if a running pod cannot be resized to `desired`: the swap limit of a
    /// running container cannot change.
    pub(crate) fn resize_rejection(&self, allocated: &Pod, desired: &Pod) -> Option<StatusReason> {
        let is_affected = |(old, new): (&Container, &Container)| {
            let restarts = old.resize_policy.iter().any(|p| {
                p.resource_name == "memory"
                    && p.restart_policy == ResourceResizeRestartPolicy::RestartContainer
            });
            !restarts
                && old.resources.request("memory") != new.resources.request("memory")
                && self
                    .limit_bytes(allocated, old)
                    .max(self.limit_bytes(desired, new))
                    > 0
        };
        let mut containers = allocated.all_containers().zip(desired.all_containers());
        let message = "In-place resize of containers with swap is not supported.";
        containers
            .any(is_affected)
            .then(|| StatusReason::new("Infeasible", message))
    }
}

/// Whether the kernel can write a tmpfs to swap space.
fn can_swap_memory_volumes(machine: &MachineInfo) -> bool {
    let mut numbers = machine
        .kernel
        .split(['.', '-'])
        .map(|n| n.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    machine.swap_bytes > 0 && version < NOSWAP_KERNEL_MIN
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    fn machine() -> MachineInfo {
        MachineInfo {
            memory_bytes: 8 << 30,
            swap_bytes: 2 << 30,
            ..MachineInfo::default()
        }
    }

    fn limited_swap_policy(machine: &MachineInfo) -> SwapPolicy<'_> {
        SwapPolicy {
            swap_behavior: SwapBehavior::LimitedSwap,
            single_process_oom_kill: false,
            machine,
            memory_controller: MemoryController {
                is_cgroup_v2: true,
                supports_swap_limit: true,
            },
        }
    }

    fn pod(resources: &Value) -> Pod {
        let spec = json!({"containers": [{"name": "c", "resources": resources}]});
        kontiki_json::from_value(json!({"spec": spec})).expect("a pod")
    }

    fn pod_requesting(memory: &str) -> Pod {
        pod(&json!({"requests": {"memory": memory}}))
    }

    fn applied_resources(policy: SwapPolicy<'_>, pod: &Pod) -> cri::LinuxContainerResources {
        let mut resources = cri::LinuxContainerResources {
            memory_limit_in_bytes: 4096,
            ..cri::LinuxContainerResources::default()
        };
        policy.apply(pod, &pod.spec.containers[0], &mut resources);
        resources
    }

    #[test]
    fn only_burstable_containers_get_a_share_of_the_swap_space() {
        let machine = machine();
        let mut policy = limited_swap_policy(&machine);
        let swap =
            |policy, pod: &Pod| applied_resources(policy, pod).unified["memory.swap.max"].clone();
        assert_eq!(
            swap(policy, &pod_requesting("1Gi")),
            (256 << 20).to_string()
        );
        let mut critical = pod_requesting("1Gi");
        critical.is_static = true;
        let limited = pod(&json!({"limits": {"memory": "1Gi"}}));
        for pod in [critical, limited, pod(&json!({})), pod_requesting("9Gi")] {
            assert_eq!(swap(policy, &pod), "0");
        }
        policy.swap_behavior = SwapBehavior::NoSwap;
        assert_eq!(swap(policy, &pod_requesting("1Gi")), "0");
    }

    #[test]
    fn only_settings_that_the_kernel_supports_are_applied() {
        let (machine, pod) = (machine(), pod_requesting("1Gi"));
        let mut policy = limited_swap_policy(&machine);
        policy.memory_controller.supports_swap_limit = false;
        let keys: Vec<String> = applied_resources(policy, &pod)
            .unified
            .into_keys()
            .collect();
        assert_eq!(keys, ["memory.oom.group"]);
        policy.single_process_oom_kill = true;
        assert!(applied_resources(policy, &pod).unified.is_empty());
        policy.memory_controller = MemoryController {
            is_cgroup_v2: false,
            supports_swap_limit: true,
        };
        let v1 = applied_resources(policy, &pod);
        assert_eq!((v1.memory_swap_limit_in_bytes, v1.unified.len()), (4096, 0));
    }

    #[test]
    fn the_request_of_a_container_with_swap_space_changes_only_with_a_restart() {
        let machine = machine();
        let policy = limited_swap_policy(&machine);
        let (mut old, new) = (pod_requesting("1Gi"), pod_requesting("2Gi"));
        assert!(policy.resize_rejection(&old, &old).is_none());
        assert!(policy.resize_rejection(&old, &new).is_some());
        let restart = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        old.spec.containers[0].resize_policy = kontiki_json::from_value(restart).expect("a policy");
        assert!(policy.resize_rejection(&old, &new).is_none());
    }

    #[test]
    fn kernels_before_6_4_swap_volumes() {
        let swaps = |kernel: &str| {
            can_swap_memory_volumes(&MachineInfo {
                kernel: kernel.into(),
                ..machine()
            })
        };
        assert_eq!(["6.1.0-18-amd64", "6.12.3"].map(swaps), [true, false]);
    }
}
