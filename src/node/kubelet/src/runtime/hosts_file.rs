//! Generates the contents of the kubelet-managed `/etc/hosts` of pods. No I/O.

use std::fmt::Write as _;

use crate::pod::view::Pod;
use crate::runtime::dns::pod_domain;

/// The name of the file in the pod's directory.
pub const FILE_NAME: &str = "etc-hosts";

/// The contents of a pod's `/etc/hosts`. A pod in the host network has the entries of the node's
/// file.
pub fn hosts_file(pod: &Pod, pod_ips: &[String], cluster_domain: &str, node_hosts: &str) -> String {
    let mut out = String::new();
    if pod.spec.host_network {
        out.push_str("# Kubernetes-managed hosts file (host network).\n");
        out.push_str(node_hosts);
    } else {
        out.push_str(
            "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
             fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n",
        );
        let host = pod.hostname();
        for ip in pod_ips {
            let line = match pod_domain(pod, cluster_domain) {
                Some(domain) => format!("{ip}\t{host}.{domain}\t{host}\n"),
                None => format!("{ip}\t{host}\n"),
            };
            out.push_str(&line);
        }
    }
    if !pod.spec.host_aliases.is_empty() {
        out.push_str("\n# Entries added by HostAliases.\n");
        for a in &pod.spec.host_aliases {
            writeln!(out, "{}\t{}", a.ip, a.hostnames.join("\t"))
                .expect("writing to a String does not fail");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_hosts_file_has_the_pod_and_its_aliases() {
        let pod: Pod = kontiki_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n"},
            "spec": {"subdomain": "s", "hostAliases": [{"ip": "192.0.2.7", "hostnames": ["x", "y"]}]},
        }))
        .expect("a pod");
        let text = hosts_file(&pod, &["10.244.0.5".into()], "cluster.local", "");
        assert!(
            text.contains("10.244.0.5\tp.s.n.svc.cluster.local\tp\n"),
            "{text}"
        );
        assert!(text.ends_with("192.0.2.7\tx\ty\n"), "{text}");
    }
}
