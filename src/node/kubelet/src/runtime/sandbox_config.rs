//! Builds the CRI `PodSandboxConfig` with which the runtime creates a pod's sandbox. No I/O.

use kontiki_api::core_v1::Protocol;

use crate::config::KubeletConfig;
use crate::pod::view::{Container, Pod, resources};
use crate::runtime::cri::v1 as cri;
use crate::runtime::dns;
use crate::runtime::labels::pod_identity_labels;
use crate::runtime::logs;
use crate::runtime::security;
use kontiki_config::forms::dotted_sysctl;

/// The configuration of a pod's sandbox.
pub fn config(
    pod: &Pod,
    attempt: u32,
    config: &KubeletConfig,
    resolv_conf: &str,
) -> cri::PodSandboxConfig {
    let pod_metadata = &pod.metadata;
    let mut labels = pod_identity_labels(pod);
    for (k, v) in &pod_metadata.labels {
        labels.entry(k.clone()).or_insert_with(|| v.clone());
    }
    let log_dir = logs::pod_log_dir(&config.settings.pod_logs_dir, pod_metadata);
    let sysctls = pod.spec.security_context.iter().flat_map(|s| &s.sysctls);
    let (sandbox_resources, overhead) = resources::sandbox_resources(pod);
    let metadata = cri::PodSandboxMetadata {
        name: pod_metadata.name.clone(),
        uid: pod_metadata.uid.clone(),
        namespace: pod_metadata.namespace.clone(),
        attempt,
    };
    cri::PodSandboxConfig {
        metadata: Some(metadata),
        hostname: hostname(pod, &config.cluster_domain),
        log_directory: log_dir.to_string_lossy().into_owned(),
        dns_config: Some(dns::config(pod, &node_dns(config, resolv_conf))),
        port_mappings: port_mappings(pod),
        labels,
        annotations: pod_metadata.annotations.clone().into_iter().collect(),
        linux: Some(cri::LinuxPodSandboxConfig {
            cgroup_parent: resources::pod_cgroup(config.settings.cgroup_prefix(), pod),
            security_context: Some(security::sandbox(pod, &config.root_dir.join("seccomp"))),
            sysctls: sysctls
                .map(|s| (dotted_sysctl(&s.name), s.value.clone()))
                .collect(),
            overhead: Some(overhead),
            resources: Some(sandbox_resources),
        }),
    }
}

/// The node's DNS settings; `resolv_conf` is the contents of that file.
pub fn node_dns<'a>(config: &'a KubeletConfig, resolv_conf: &'a str) -> dns::NodeDns<'a> {
    dns::NodeDns {
        cluster_dns: &config.cluster_dns,
        cluster_domain: &config.cluster_domain,
        resolv_conf,
    }
}

/// A sandbox in the host network must not have a host name of its own.
fn hostname(pod: &Pod, cluster_domain: &str) -> String {
    if pod.spec.host_network {
        return String::new();
    }
    let host = pod.hostname();
    match dns::pod_domain(pod, cluster_domain) {
        Some(domain) if pod.spec.set_hostname_as_fqdn == Some(true) => format!("{host}.{domain}"),
        _ => host,
    }
}

fn port_mappings(pod: &Pod) -> Vec<cri::PortMapping> {
    if pod.spec.host_network {
        return Vec::new();
    }
    let ports = pod.all_containers().flat_map(|c: &Container| &c.ports);
    ports
        .filter_map(|p| {
            let host_port = p.host_port.filter(|h| *h != 0)?;
            let protocol = match p.protocol.variant() {
                Some(Protocol::UDP) => cri::Protocol::Udp,
                Some(Protocol::SCTP) => cri::Protocol::Sctp,
                _ => cri::Protocol::Tcp,
            };
            Some(cri::PortMapping {
                protocol: protocol.into(),
                container_port: p.container_port.into(),
                host_port: host_port.into(),
                host_ip: p.host_ip.clone().unwrap_or_default(),
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;
    use crate::runtime::labels::POD_UID_LABEL;
    use crate::testing;

    #[test]
    fn a_sandbox_has_the_labels_of_its_pod() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"app": "x", "io.kubernetes.pod.uid": "forged"}},
            "spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}]}]},
        }))
        .expect("a pod");
        let sandbox = config(&pod, 3, &testing::config(), "");
        assert_eq!(sandbox.labels["app"], "x");
        assert_eq!(sandbox.labels[POD_UID_LABEL], "u");
        assert_eq!(
            (sandbox.port_mappings.len(), sandbox.hostname.as_str()),
            (1, "p")
        );
        assert_eq!(sandbox.metadata.map(|m| m.attempt), Some(3));
        let linux = sandbox.linux.expect("there");
        assert_eq!(linux.cgroup_parent, "/kubepods/besteffort/podu");
    }

    #[test]
    fn a_sandbox_in_the_host_network_has_no_host_name_and_no_port_mappings() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "p"},
            "spec": {"hostNetwork": true, "containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]},
        }))
        .expect("a pod");
        let sandbox = config(&pod, 0, &testing::config(), "");
        assert_eq!(
            (sandbox.hostname.as_str(), sandbox.port_mappings.len()),
            ("", 0)
        );
    }
}
