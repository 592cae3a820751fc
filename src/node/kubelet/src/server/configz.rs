//! `/configz`: renders the configuration in use as upstream's `KubeletConfiguration`. No I/O.
#![allow(
    clippy::disallowed_macros,
    reason = "the model has no `KubeletConfiguration`"
)]

use kontiki_api::{Quantity, go_duration};
use kontiki_config::SettingValue;
use kontiki_json::{Value, json};

use crate::config::{KubeletConfig, ShutdownGroup};

/// Returns the response body.
pub(super) fn configuration(config: &KubeletConfig) -> Value {
    let settings = &config.settings;
    let by_default = config.reserved_by_default.lock().unwrap_or_default();
    let groups = ShutdownGroup::all(settings).into_iter().map(
        |g| json!({"priority": g.priority, "shutdownGracePeriodSeconds": g.grace_period.as_secs()}),
    );
    let reserved_memory = settings.reserved_memory.iter();
    let reserved_memory = reserved_memory
        .map(|(node, size)| json!({"numaNode": node, "limits": {"memory": size.write()}}));
    let mut out = json!({"kubeletconfig": {
        "address": config.listen.ip(),
        "port": config.listen.port(),
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": settings.cgroup_root,
        "clusterDNS": config.cluster_dns,
        "clusterDomain": config.cluster_domain,
        "containerLogMaxFiles": settings.container_log_max_files,
        "containerLogMaxSize": Quantity::from_bytes(settings.container_log_max_size.0).to_string(),
        "containerRuntimeEndpoint": format!("unix://{}", config.cri_socket.display()),
        "cpuManagerPolicy": settings.cpu_manager_policy,
        "enforceNodeAllocatable": ["pods"],
        "evictionHard": settings.eviction_hard.write(),
        "evictionSoft": settings.eviction_soft.write(),
        "evictionSoftGracePeriod": settings.eviction_soft_grace_period.write(),
        "evictionMinimumReclaim": settings.eviction_minimum_reclaim.write(),
        "evictionPressureTransitionPeriod": go_duration::format(settings.eviction_pressure_transition_period),
        "evictionMaxPodGracePeriod": settings.eviction_max_pod_grace_period,
        "imageGCHighThresholdPercent": settings.image_gc_high_threshold_percent,
        "imageGCLowThresholdPercent": settings.image_gc_low_threshold_percent,
        "imageMinimumGCAge": go_duration::format(settings.image_minimum_gc_age),
        "kubeReserved": (settings.kube_reserved + by_default).write(),
        "systemReserved": settings.system_reserved.write(),
        "maxPods": settings.max_pods,
        "memorySwap": {"swapBehavior": settings.swap_behavior},
        "failSwapOn": settings.fail_swap_on,
        "singleProcessOOMKill": settings.single_process_oom_kill,
        "userNamespaces": {"idsPerPod": config.user_namespace_id_pool.ids_per_pod()},
        "allowedUnsafeSysctls": settings.allowed_unsafe_sysctls,
        "podLogsDir": settings.pod_logs_dir,
        "podPidsLimit": settings.pod_pids_limit,
        "resolvConf": settings.resolv_conf,
        "maxParallelImagePulls": settings.max_parallel_image_pulls,
        "serializeImagePulls": settings.max_parallel_image_pulls == 1,
        "shutdownGracePeriodByPodPriority": groups.collect::<Vec<_>>(),
        "staticPodPath": settings.static_pod_path,
    }});
    let fields = &mut out["kubeletconfig"];
    fields["topologyManagerPolicy"] = settings.topology_manager_policy.write();
    fields["topologyManagerScope"] = settings.topology_manager_scope.write();
    fields["memoryManagerPolicy"] = settings.memory_manager_policy.write();
    fields["reservedMemory"] = reserved_memory.collect();
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn the_configuration_has_upstreams_fields() {
        let config = &configuration(&testing::config())["kubeletconfig"];
        let hard = json!({
            "memory.available": "100Mi", "nodefs.available": "10%", "nodefs.inodesFree": "5%",
            "imagefs.available": "15%", "imagefs.inodesFree": "5%", "pid.available": "5%",
        });
        assert_eq!(config["topologyManagerScope"], "container");
        assert_eq!(config["evictionHard"], hard);
        assert_eq!(config["evictionPressureTransitionPeriod"], "5m0s");
        assert_eq!(
            (&config["maxPods"], &config["containerLogMaxSize"]),
            (&json!(110), &json!("10Mi"))
        );
    }
}
