//! The kubelet. The names are those of upstream's KubeletConfiguration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_json::Map;

use crate::forms;
use crate::setting::Audience::All;
use crate::setting::Section;
use crate::value::choice;
use crate::value::kinds::{Reserved, Size, ThresholdValue};

/// The IDs that the user namespace of a pod has at least.
pub const IDS_PER_POD_MIN: u32 = 1 << 16;

choice! {
    /// An eviction signal. The variants are ordered by the priority with which shortages are
    /// handled.
    pub enum Signal as "SIGNAL" {
        MemoryAvailable = "memory.available",
        /// The memory that is available below the limit of the cgroup of all pods.
        AllocatableMemoryAvailable = "allocatableMemory.available",
        NodeFsAvailable = "nodefs.available",
        NodeFsInodesFree = "nodefs.inodesFree",
        ImageFsAvailable = "imagefs.available",
        ImageFsInodesFree = "imagefs.inodesFree",
        PidAvailable = "pid.available",
    }
}

choice! {
    /// Which containers may use swap space.
    #[derive(Default)]
    pub enum SwapBehavior as "BEHAVIOR" {
        #[default]
        NoSwap = "NoSwap",
        /// Those of Burstable pods, in proportion to their memory request.
        LimitedSwap = "LimitedSwap",
    }
}

choice! {
    /// How containers get CPUs.
    pub enum CpuManagerPolicy as "POLICY" {
        None = "none",
        /// Those that request whole CPUs in Guaranteed pods get exclusive ones.
        Static = "static",
    }
}

choice! {
    /// How containers get memory.
    pub enum MemoryManagerPolicy as "POLICY" {
        None = "None",
        /// That of Guaranteed pods is bound to NUMA nodes.
        Static = "Static",
    }
}

choice! {
    /// The topology manager policy, as in
    /// <https://kubernetes.io/docs/tasks/administer-cluster/topology-manager/>.
    pub enum TopologyPolicy as "POLICY" {
        /// Each resource is placed on its own.
        None = "none",
        /// Resources are aligned as far as possible.
        BestEffort = "best-effort",
        /// A pod is rejected if its resources are on more NUMA nodes than they would be on an empty
        /// machine.
        Restricted = "restricted",
        /// A pod is rejected if its resources are not on one NUMA node.
        SingleNumaNode = "single-numa-node",
    }
}

choice! {
    /// The unit whose resources are aligned with each other.
    pub enum TopologyScope as "SCOPE" {
        Container = "container",
        Pod = "pod",
    }
}

crate::settings! {
    /// The kubelet. The names are those of upstream's KubeletConfiguration.
    #[section("kubelet", Workers)]
    pub struct KubeletSettings {
        /// Port of the kubelet
        #[setting(Machine, Restart, used_by(All))]
        pub port: u16 = "10250",
        /// Maximum number of pods on this node, whose /24 of pod addresses holds 250
        #[setting(Machine, Restart, range(1, 250))]
        pub max_pods: u32 = "110",
        /// Maximum number of processes and threads of a pod
        #[setting(Machine, Restart, computed("a quarter of the node's limit"))]
        pub pod_pids_limit: Option<u32>,
        /// Directory of pod logs
        #[setting(Local, Reboot, set_by_image, shown_as("DIR"))]
        pub pod_logs_dir: PathBuf = "/var/log/pods",
        /// Size at which the log of a container is rotated
        #[setting(Machine, Restart)]
        pub container_log_max_size: Size = "10Mi",
        /// Number of log files of a container, with the current one
        #[setting(Machine, Restart, range(2, 1000), shown_as("N"))]
        pub container_log_max_files: u16 = "5",
        /// Directory with the manifests of static pods
        #[setting(Local, Restart, shown_as("DIR"),
            computed("static-pods in the configuration directory"))]
        pub static_pod_path: Option<PathBuf>,
        /// Parent cgroup of pods
        #[setting(Local, Reboot, set_by_image, shown_as("CGROUP"))]
        pub cgroup_root: String = "/",
        /// resolv.conf with the name servers for names outside of the cluster
        #[setting(Local, Restart, set_by_image, shown_as("FILE"),
            computed("/etc/resolv.conf, or that of systemd-resolved"))]
        pub resolv_conf: PathBuf = "/etc/resolv.conf",
        /// Swap space of containers: NoSwap, or LimitedSwap for a share by their memory request in
        /// Burstable pods
        #[setting(Machine, Restart)]
        pub swap_behavior: SwapBehavior = "NoSwap",
        /// Whether the node refuses to start on a machine with swap space
        #[setting(Machine, Restart)]
        pub fail_swap_on: bool = "false",
        /// Whether the kernel kills one process of a container that lacks memory, instead of all
        #[setting(Machine, Restart)]
        pub single_process_oom_kill: bool = "false",
        /// User and group IDs of a pod with a user namespace, a multiple of 65536
        #[setting(Machine, Restart, range(65_536, 4_294_967_295))]
        pub ids_per_pod: u32 = "65536",
        /// Sysctls that pods may set beside the safe ones, as in net.core.somaxconn,kernel.msg*
        #[setting(Machine, Restart, form(forms::sysctl_pattern))]
        pub allowed_unsafe_sysctls: Vec<String>,
        /// Resources reserved for Kubernetes' own processes: cpu, memory, ephemeral-storage and pid
        #[setting(Machine, Restart,
            computed("cpu, memory and pid by the machine's size, unless systemReserved has them"))]
        pub kube_reserved: Reserved,
        /// Resources reserved for the other processes of the system, in the same form
        #[setting(Machine, Restart)]
        pub system_reserved: Reserved,
        /// Hard eviction thresholds, below which pods are evicted immediately
        #[setting(Machine, Restart, used_by(All))]
        pub eviction_hard: BTreeMap<Signal, ThresholdValue> =
            "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,\
             imagefs.available<15%,imagefs.inodesFree<5%,pid.available<5%",
        /// Soft eviction thresholds, below which pods are evicted after a grace period
        #[setting(Machine, Restart)]
        pub eviction_soft: BTreeMap<Signal, ThresholdValue>,
        /// Grace periods of the soft thresholds
        #[setting(Machine, Restart)]
        pub eviction_soft_grace_period: BTreeMap<Signal, Duration>,
        /// Minimum amounts that an eviction reclaims beyond the thresholds
        #[setting(Machine, Restart)]
        pub eviction_minimum_reclaim: BTreeMap<Signal, ThresholdValue>,
        /// Time before the node reports that a shortage has ended
        #[setting(Machine, Restart)]
        pub eviction_pressure_transition_period: Duration = "5m",
        /// Maximum grace period in seconds of a pod that is evicted for a soft threshold
        #[setting(Machine, Restart, shown_as("SECONDS"))]
        pub eviction_max_pod_grace_period: u32 = "0",
        /// Percentage of the disk in use above which unused images are removed; 100 to keep them
        #[setting(Machine, Restart, range(0, 100))]
        pub image_gc_high_threshold_percent: u8 = "85",
        /// Percentage of the disk in use down to which unused images are removed
        #[setting(Machine, Restart, range(0, 100), computed("80, or the high threshold if lower"))]
        pub image_gc_low_threshold_percent: u8 = "80",
        /// Minimum age of an unused image before it is removed
        #[setting(Machine, Restart)]
        pub image_minimum_gc_age: Duration = "2m",
        /// Number of images that are pulled at the same time; 1 to pull one after the other
        #[setting(Machine, Restart, range(1, 4_294_967_295))]
        pub max_parallel_image_pulls: u32 = "5",
        /// CredentialProviderConfig with the plugins that provide credentials for registries
        #[setting(Local, Restart, shown_as("FILE"))]
        pub image_credential_provider_config: Option<PathBuf>,
        /// Directory of these plugins
        #[setting(Local, Restart, shown_as("DIR"))]
        pub image_credential_provider_bin_dir: Option<PathBuf>,
        /// CPUs of containers: none, or static for exclusive CPUs in Guaranteed pods that request
        /// whole CPUs
        #[setting(Machine, Restart)]
        pub cpu_manager_policy: CpuManagerPolicy = "none",
        /// Memory of containers: None, or Static to bind the memory of Guaranteed pods to NUMA
        /// nodes
        #[setting(Machine, Restart)]
        pub memory_manager_policy: MemoryManagerPolicy = "None",
        /// Memory that the Static policy keeps for the system, by the number of the NUMA node
        #[setting(Machine, Restart)]
        pub reserved_memory: BTreeMap<u32, Size>,
        /// Alignment of CPUs, memory and devices on NUMA nodes
        #[setting(Machine, Restart)]
        pub topology_manager_policy: TopologyPolicy = "none",
        /// Unit whose resources are aligned on NUMA nodes
        #[setting(Machine, Restart)]
        pub topology_manager_scope: TopologyScope = "container",
        /// Time that pods have to terminate before the machine stops, after which they are replaced
        /// elsewhere; 0 to kill them with the machine
        #[setting(Machine, Restart,
            computed("each pod's own grace period, up to 2m; pods restart with the machine"))]
        pub shutdown_grace_period: Option<Duration>,
        /// Final part of the shutdown grace period that is reserved for critical pods
        #[setting(Machine, Restart)]
        pub shutdown_grace_period_critical_pods: Duration = "0",
        /// Shutdown grace periods by the lowest priority of their pods, instead of the two previous
        /// settings
        #[setting(Machine, Restart)]
        pub shutdown_grace_period_by_pod_priority: BTreeMap<i32, Duration>,
    }
}

impl Default for KubeletSettings {
    fn default() -> KubeletSettings {
        KubeletSettings::read(&Map::new()).expect("the defaults are valid")
    }
}

impl KubeletSettings {
    /// The sum of both reservations. The kubelet adds a default for the resources that it lacks.
    pub fn reserved(&self) -> Reserved {
        self.kube_reserved + self.system_reserved
    }

    /// The amount of a resource below which pods are evicted immediately. It is not allocatable.
    pub fn hard_threshold(&self, signal: Signal, capacity: i64) -> i64 {
        let value = self.eviction_hard.get(&signal).filter(|v| v.is_in_effect());
        value.map_or(0, |value| value.amount_for_capacity(capacity))
    }

    /// `cgroup_root` as the start of paths; empty for the root cgroup.
    pub fn cgroup_prefix(&self) -> &str {
        self.cgroup_root.trim_end_matches('/')
    }
}
