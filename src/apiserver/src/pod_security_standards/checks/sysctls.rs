//! The Pod Security Standards check that a pod sets only safe sysctls. No I/O.

use kontiki_api::object::{list, text};

use super::Violation;
use crate::pod_security_standards::pod::PodParts;

/// The sysctls that affect only the pod. Later versions allow more of them.
const SAFE: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
];

/// Reports the sysctls that are not among the first `safe_count` of [`SAFE`].
pub(super) fn forbidden(pod: PodParts<'_>, safe_count: usize) -> Option<Violation> {
    let sysctls = list(pod.spec, &["securityContext", "sysctls"]).iter();
    let names = sysctls.map(|s| text(s, &["name"]));
    let names: Vec<&str> = names
        .filter(|name| !SAFE[..safe_count].contains(name))
        .collect();
    (!names.is_empty()).then(|| Violation {
        reason: "forbidden sysctls",
        detail: names.join(", "),
    })
}
