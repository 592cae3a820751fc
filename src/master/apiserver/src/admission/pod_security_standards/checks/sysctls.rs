//! The Pod Security Standards check that a pod sets only safe sysctls. No I/O.

use super::PodSecurityViolation;
use crate::admission::pod_security_standards::pod::PodMetadataAndSpec;

/// The sysctls that affect only the pod, each with the minor version of Kubernetes that first
/// allows it.
const SAFE_SINCE: [(&str, u32); 14] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

/// Reports the sysctls that this minor version of Kubernetes does not allow.
pub(super) fn forbidden_in_minor_version(
    pod: PodMetadataAndSpec<'_>,
    minor_version: u32,
) -> Option<PodSecurityViolation> {
    let is_safe = |name: &str| {
        SAFE_SINCE
            .iter()
            .any(|&(safe, since)| safe == name && since <= minor_version)
    };
    let sysctls = pod.spec.security_context().sysctls().iter();
    let names = sysctls.map(|s| s.name().get());
    let names: Vec<&str> = names.filter(|name| !is_safe(name)).collect();
    (!names.is_empty()).then(|| PodSecurityViolation {
        reason: "forbidden sysctls",
        detail: names.join(", "),
    })
}
