//! The kernel parameters that pods may set, as in
//! <https://kubernetes.io/docs/tasks/administer-cluster/sysctl-cluster/>. No I/O.

use kontiki_config::forms::{dotted_sysctl, sysctl_namespace};

/// Parameters with which a pod affects neither the node nor other pods.
const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The namespaces that a pod shares with the host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostNamespaces {
    pub(crate) network: bool,
    pub(crate) ipc: bool,
}

/// Returns the reason why a pod must not set a sysctl, if any, given the namespaces that it
/// shares with the host. `allowed` has further names, or prefixes followed by `*`.
pub(crate) fn rejection_reason(
    allowed: &[String],
    name: &str,
    host: HostNamespaces,
) -> Option<String> {
    let name = dotted_sysctl(name);
    let matches = |pattern: &String| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => *pattern == name,
    };
    if !SAFE.contains(&name.as_str()) && !allowed.iter().any(matches) {
        return Some(format!("{name:?} not allowlisted"));
    }
    let kind = sysctl_namespace(&name)?;
    let is_shared = if kind == "Net" {
        host.network
    } else {
        host.ipc
    };
    is_shared.then(|| format!("{name:?} not allowed with host {kind} enabled"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_parameters_of_the_pods_own_namespaces_are_allowed() {
        let list = ["kernel.msg*".into(), "net.core.somaxconn".into()];
        let isolated = HostNamespaces {
            network: false,
            ipc: false,
        };
        let host_network = HostNamespaces {
            network: true,
            ..isolated
        };
        for name in [
            "kernel/shm_rmid_forced",
            "net.ipv4.tcp_notsent_lowat",
            "net.ipv4.tcp_slow_start_after_idle",
            "kernel.msgmax",
            "net.core.somaxconn",
        ] {
            assert_eq!(rejection_reason(&list, name, isolated), None, "{name}");
        }
        assert_eq!(
            rejection_reason(&list, "kernel.shmmax", isolated).as_deref(),
            Some(r#""kernel.shmmax" not allowlisted"#)
        );
        assert_eq!(
            rejection_reason(&list, "net.ipv4.tcp_rmem", host_network).as_deref(),
            Some(r#""net.ipv4.tcp_rmem" not allowed with host Net enabled"#)
        );
        assert_eq!(rejection_reason(&list, "kernel.msgmax", host_network), None);
        assert_eq!(dotted_sysctl("net/conf/eth0.7/x"), "net.conf.eth0/7.x");
    }
}
