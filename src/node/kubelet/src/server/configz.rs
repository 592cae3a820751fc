//! `/configz`: renders the configuration in use as upstream's `KubeletConfiguration`. No I/O.

use std::collections::BTreeMap;

use kontiki_api::Quantity;
use kontiki_api::go_duration;
use kontiki_json::{Value, json};

use crate::config::KubeletConfig;
use crate::config::threshold::{Signal, Threshold, ThresholdValue};

fn threshold_text(v: ThresholdValue) -> String {
    match v {
        ThresholdValue::Quantity(n) => Quantity::from_bytes(n).to_string(),
        ThresholdValue::Share(share) => {
            // Four decimals hide the error of the `f32`, which would turn 15% into 15.000001%.
            let parts_per_million = (f64::from(share) * 1e6).round();
            format!("{}%", parts_per_million / 1e4)
        }
    }
}

/// The thresholds that `value_of` returns a value for, by signal.
fn thresholds(
    thresholds_in_use: &[Threshold],
    value_of: impl Fn(&Threshold) -> Option<String>,
) -> BTreeMap<&'static str, String> {
    // The threshold for the memory of the cgroup of all pods is left out: it is a copy of the hard
    // `memory.available`.
    let configured = thresholds_in_use
        .iter()
        .filter(|t| t.signal != Signal::AllocatableMemoryAvailable);
    configured
        .filter_map(|t| Some((t.signal.name(), value_of(t)?)))
        .collect()
}

/// Returns the response body.
pub(super) fn configuration(config: &KubeletConfig) -> Value {
    let eviction = &config.eviction;
    let all = &eviction.thresholds;
    let is_soft = |t: &Threshold| !t.is_hard();
    let reserved = &config.reserved;
    let groups = config.shutdown_groups.iter().map(
        |g| json!({"priority": g.priority, "shutdownGracePeriodSeconds": g.grace_period.as_secs()}),
    );
    let topology = &config.topology;
    let reserved_memory = topology.reserved_memory_bytes.iter().map(
        |(node, bytes)| json!({"numaNode": node, "limits": {"memory": Quantity::from_bytes(*bytes).to_string()}}),
    );
    let mut out = json!({"kubeletconfig": {
        "address": config.listen.ip(),
        "port": config.listen.port(),
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": if config.cgroup_root.is_empty() { "/" } else { &config.cgroup_root },
        "clusterDNS": config.cluster_dns,
        "clusterDomain": config.cluster_domain,
        "containerLogMaxFiles": config.log_files_max,
        "containerLogMaxSize": Quantity::from_bytes(i64::try_from(config.log_bytes_max).unwrap_or(i64::MAX)).to_string(),
        "containerRuntimeEndpoint": format!("unix://{}", config.cri_socket.display()),
        "cpuManagerPolicy": if config.has_static_cpu_policy { "static" } else { "none" },
        "enforceNodeAllocatable": ["pods"],
        "evictionHard": thresholds(all, |t| t.is_hard().then(|| threshold_text(t.value))),
        "evictionSoft": thresholds(all, |t| is_soft(t).then(|| threshold_text(t.value))),
        "evictionSoftGracePeriod": thresholds(all, |t| is_soft(t).then(|| go_duration::format(t.grace_period))),
        "evictionMinimumReclaim": thresholds(all, |t| t.min_reclaim.map(threshold_text)),
        "evictionPressureTransitionPeriod": go_duration::format(eviction.pressure_transition_period),
        "evictionMaxPodGracePeriod": eviction.max_pod_grace_seconds,
        "imageGCHighThresholdPercent": config.image_gc.high_threshold_percent,
        "imageGCLowThresholdPercent": config.image_gc.low_threshold_percent,
        "imageMinimumGCAge": go_duration::format(config.image_gc.min_age),
        // The sum of the system and Kubernetes reservations.
        "kubeReserved": {
            "cpu": Quantity::from_millis(reserved.cpu_millis).to_string(),
            "memory": Quantity::from_bytes(reserved.memory_bytes).to_string(),
            "ephemeral-storage": Quantity::from_bytes(reserved.storage_bytes).to_string(),
            "pid": reserved.pids.to_string(),
        },
        "maxPods": config.pods_max,
        "memorySwap": {"swapBehavior": config.memory.swap_behavior.name()},
        "failSwapOn": config.memory.fail_swap_on,
        "singleProcessOOMKill": config.memory.single_process_oom_kill,
        "userNamespaces": {"idsPerPod": config.user_namespace_id_pool.ids_per_pod()},
        "allowedUnsafeSysctls": config.sysctls.patterns(),
        "podLogsDir": config.pod_logs_dir,
        "podPidsLimit": config.pod_pids_max,
        "resolvConf": config.resolv_conf,
        "maxParallelImagePulls": config.image_pulls_max,
        "serializeImagePulls": config.image_pulls_max == 1,
        "shutdownGracePeriodByPodPriority": groups.collect::<Vec<_>>(),
        "staticPodPath": config.static_pods_path,
    }});
    let fields = &mut out["kubeletconfig"];
    fields["topologyManagerPolicy"] = topology.policy.name().into();
    fields["topologyManagerScope"] = topology.scope.name().into();
    fields["memoryManagerPolicy"] = if topology.has_static_memory_policy {
        "Static"
    } else {
        "None"
    }
    .into();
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
            "imagefs.available": "15%", "imagefs.inodesFree": "5%",
        });
        assert_eq!(config["topologyManagerScope"], "container");
        assert_eq!(config["evictionHard"], hard);
        assert_eq!(config["evictionPressureTransitionPeriod"], "5m0s");
        assert_eq!(
            (&config["maxPods"], &config["containerLogMaxSize"]),
            (&json!(110), &json!("10Mi"))
        );
    }

    #[test]
    fn percentages_keep_their_decimals() {
        for percent in [0.05_f32, 7.5, 15.0, 33.3, 99.99, 100.0] {
            let text = threshold_text(ThresholdValue::Share(percent / 100.0));
            assert_eq!(text, format!("{percent}%"));
        }
    }
}
