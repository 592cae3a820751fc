//! The answer of `/stats/summary` (`k8s.io/kubelet/pkg/apis/stats/v1alpha1`). Times are RFC 3339.

use serde::Serialize;

/// Declares structs. The fields after a semicolon are options, which JSON omits if they are `None`.
macro_rules! structs {
    ($($name:ident {
        $($(#[$attribute:meta])* $field:ident: $ty:ty),*;
        $($(#[$option_attribute:meta])* $option:ident: $option_ty:ty),*
    })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Serialize)]
        #[serde(rename_all = "camelCase")]
        pub(crate) struct $name {
            $($(#[$attribute])* pub(crate) $field: $ty,)*
            $(
                $(#[$option_attribute])*
                #[serde(skip_serializing_if = "Option::is_none")]
                pub(crate) $option: Option<$option_ty>,
            )*
        }
    )*};
}

structs! {
    Summary { node: NodeStats, pods: Vec<PodStats>; }
    NodeStats {
        node_name: String,
        start_time: String,
        system_containers: Vec<ContainerStats>,
        #[serde(flatten)] usage: Usage,
        network: NetworkStats,
        rlimit: RlimitStats;
        fs: FsStats,
        runtime: RuntimeStats
    }
    RlimitStats { time: String, maxpid: u64, curproc: u64; }
    RuntimeStats { image_fs: FsStats, container_fs: FsStats; }
    PodStats {
        pod_ref: PodReference,
        start_time: String,
        containers: Vec<ContainerStats>,
        #[serde(flatten)] usage: Usage;
        network: NetworkStats,
        volume: Vec<VolumeStats>,
        #[serde(rename = "ephemeral-storage")] ephemeral_storage: FsStats,
        #[serde(rename = "process_stats")] process_stats: ProcessStats
    }
    PodReference { namespace: String, name: String, uid: String; }
    ProcessStats { #[serde(rename = "process_count")] process_count: u64; }
    ContainerStats {
        name: String,
        start_time: String,
        #[serde(flatten)] usage: Usage;
        rootfs: FsStats,
        logs: FsStats
    }

    // What the node, a pod and a container have in common.
    Usage { cpu: CpuStats, memory: MemoryStats; swap: SwapStats, io: IoStats }
    CpuStats { time: String; usage_nano_cores: u64, usage_core_nano_seconds: u64, psi: PsiStats }
    MemoryStats {
        time: String;
        available_bytes: u64,
        usage_bytes: u64,
        working_set_bytes: u64,
        rss_bytes: u64,
        page_faults: u64,
        major_page_faults: u64,
        psi: PsiStats
    }
    SwapStats { time: String, swap_usage_bytes: u64; swap_available_bytes: u64 }
    IoStats { time: String, psi: PsiStats; }
    PsiStats { some: PsiData, full: PsiData; }
    // The total is in microseconds, and the averages are percentages.
    PsiData { total: u64, avg10: f64, avg60: f64, avg300: f64; }

    NetworkStats {
        time: String,
        #[serde(flatten)] default_interface: InterfaceStats,
        interfaces: Vec<InterfaceStats>;
    }
    InterfaceStats { name: String; rx_bytes: u64, rx_errors: u64, tx_bytes: u64, tx_errors: u64 }
    FsStats {
        time: String;
        available_bytes: u64,
        capacity_bytes: u64,
        used_bytes: u64,
        inodes: u64,
        inodes_free: u64,
        inodes_used: u64
    }
    VolumeStats { name: String, #[serde(flatten)] fs: FsStats; pvc_ref: PvcReference }
    PvcReference { namespace: String, name: String; }
}
