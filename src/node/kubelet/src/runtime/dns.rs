//! Computes the resolver configuration of a pod from its `dnsPolicy` and `dnsConfig`. No I/O.

use std::net::IpAddr;

use kontiki_api::core_v1::DNSPolicy;

use crate::pod::view::{DnsConfig, Pod};
use crate::runtime::cri::v1 as cri;

/// The node's settings on which resolver configurations are based.
#[derive(Clone, Debug, Default)]
pub struct NodeDns<'a> {
    /// The addresses of the cluster's DNS.
    pub cluster_dns: &'a [IpAddr],
    /// The cluster's domain.
    pub cluster_domain: &'a str,
    /// The contents of the node's `resolv.conf`.
    pub resolv_conf: &'a str,
}

/// Upstream's limits, which follow from the limits of resolver libraries.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCH_LINE_CHARS_MAX: usize = 2048;

fn parse_resolv_conf(resolv_conf: &str) -> cri::DnsConfig {
    let mut out = cri::DnsConfig::default();
    for line in resolv_conf.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => out.servers.extend(words.next().map(str::to_owned)),
            // Some libraries accept neither a trailing dot nor the root domain, which is a lone
            // dot.
            Some("search") => {
                out.searches = words
                    .filter(|w| *w != ".")
                    .map(|w| w.strip_suffix('.').unwrap_or(w).to_owned())
                    .collect();
            }
            Some("options") => {
                for option in words {
                    set_option(&mut out.options, option.to_owned());
                }
            }
            _ => {}
        }
    }
    out
}

/// Adds an option, `name` or `name:value`. It replaces an option of the same name.
fn set_option(options: &mut Vec<String>, option: String) {
    options.retain(|old| old.split(':').next() != option.split(':').next());
    options.push(option);
}

/// The resolver configuration of the pod's policy.
fn by_policy(pod: &Pod, node_dns: &NodeDns<'_>) -> cri::DnsConfig {
    let policy = pod.spec.dns_policy.or(DNSPolicy::ClusterFirst);
    let uses_cluster_dns = match policy.variant() {
        Some(DNSPolicy::None) => return cri::DnsConfig::default(),
        Some(DNSPolicy::ClusterFirst) => !pod.spec.host_network,
        Some(DNSPolicy::ClusterFirstWithHostNet) => true,
        _ => false,
    };
    let mut node_config = parse_resolv_conf(node_dns.resolv_conf);
    let cluster_servers = Vec::from_iter(node_dns.cluster_dns.iter().map(IpAddr::to_string));
    // A resolver on the node's loopback, such as Docker's, is out of a pod's reach. The cluster's
    // DNS runs on the node, and forwards to it.
    let is_loopback = |server: &String| server.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if !pod.spec.host_network
        && !node_config.servers.is_empty()
        && node_config.servers.iter().all(is_loopback)
        && !cluster_servers.is_empty()
    {
        node_config.servers.clone_from(&cluster_servers);
    }
    if !uses_cluster_dns || node_dns.cluster_dns.is_empty() {
        return node_config;
    }
    let domain = node_dns.cluster_domain;
    let mut searches = vec![
        format!("{}.svc.{domain}", pod.metadata.namespace),
        format!("svc.{domain}"),
        domain.to_owned(),
    ];
    extend_unique(&mut searches, &node_config.searches);
    cri::DnsConfig {
        servers: cluster_servers,
        searches,
        options: vec!["ndots:5".into()],
    }
}

fn extend_unique(to: &mut Vec<String>, from: &[String]) {
    for s in from {
        if !to.contains(s) {
            to.push(s.clone());
        }
    }
}

/// Adds the pod's `dnsConfig`, whose options replace existing options of the same name.
fn add_pod_config(out: &mut cri::DnsConfig, pod_config: &DnsConfig) {
    extend_unique(&mut out.servers, &pod_config.nameservers);
    extend_unique(&mut out.searches, &pod_config.searches);
    for option in &pod_config.options {
        let text = match option.value.as_deref() {
            Some(value) if !value.is_empty() => format!("{}:{value}", option.name),
            _ => option.name.clone(),
        };
        set_option(&mut out.options, text);
    }
}

/// Removes entries beyond the limits. Returns upstream's messages about them.
fn apply_limits(config: &mut cri::DnsConfig) -> Vec<String> {
    let mut messages = Vec::new();
    if config.servers.len() > NAMESERVERS_MAX {
        config.servers.truncate(NAMESERVERS_MAX);
        messages.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            config.servers.join(" ")
        ));
    }
    let before = config.searches.len();
    config.searches.truncate(SEARCHES_MAX);
    while config.searches.join(" ").len() > SEARCH_LINE_CHARS_MAX {
        config.searches.pop();
    }
    if config.searches.len() < before {
        messages.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            config.searches.join(" ")
        ));
    }
    messages
}

fn config_before_limits(pod: &Pod, node_dns: &NodeDns<'_>) -> cri::DnsConfig {
    let mut out = by_policy(pod, node_dns);
    if let Some(pod_config) = &pod.spec.dns_config {
        add_pod_config(&mut out, pod_config);
    }
    out
}

/// The resolver configuration of a pod.
pub fn config(pod: &Pod, node_dns: &NodeDns<'_>) -> cri::DnsConfig {
    let mut out = config_before_limits(pod, node_dns);
    apply_limits(&mut out);
    out
}

/// Messages for events about entries that exceed the limits and are left out.
pub fn resolv_conf_limit_warnings(pod: &Pod, node_dns: &NodeDns<'_>) -> Vec<String> {
    apply_limits(&mut config_before_limits(pod, node_dns))
}

/// The domain of a pod that has a subdomain, as `sub.ns.svc.cluster.local`.
pub fn pod_domain(pod: &Pod, cluster_domain: &str) -> Option<String> {
    if pod.spec.hostname_override.is_some() {
        return None;
    }
    let sub = pod.spec.subdomain.as_deref().filter(|s| !s.is_empty())?;
    Some(format!(
        "{sub}.{}.svc.{cluster_domain}",
        pod.metadata.namespace
    ))
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    const RESOLV_CONF: &str =
        "# x\nnameserver 192.0.2.1\nsearch other\nsearch example.com.\noptions timeout:2\n";

    #[allow(
        clippy::needless_pass_by_value,
        reason = "a json! reads better at the calls"
    )]
    fn config_on_node(spec: Value, resolv_conf: &str) -> cri::DnsConfig {
        let pod: Pod = kontiki_json::from_value(
            json!({"metadata": {"namespace": "n", "name": "p"}, "spec": spec}),
        )
        .expect("a pod");
        let dns = [IpAddr::from([10, 96, 0, 10])];
        config(
            &pod,
            &NodeDns {
                cluster_dns: &dns,
                cluster_domain: "cluster.local",
                resolv_conf,
            },
        )
    }

    fn config_for_spec(spec: Value) -> cri::DnsConfig {
        config_on_node(spec, RESOLV_CONF)
    }

    #[test]
    fn a_resolver_on_the_nodes_loopback_is_reached_through_the_clusters_dns() {
        let servers = |spec| config_on_node(spec, "nameserver 127.0.0.11\n").servers;
        assert_eq!(servers(json!({"dnsPolicy": "Default"})), ["10.96.0.10"]);
        assert_eq!(servers(json!({"hostNetwork": true})), ["127.0.0.11"]);
        assert_eq!(
            config_for_spec(json!({"dnsPolicy": "Default"})).servers,
            ["192.0.2.1"]
        );
    }

    #[test]
    fn cluster_first_searches_the_namespace_first() {
        let config = config_for_spec(json!({}));
        assert_eq!(config.servers, ["10.96.0.10"]);
        assert_eq!(
            config.searches,
            [
                "n.svc.cluster.local",
                "svc.cluster.local",
                "cluster.local",
                "example.com"
            ]
        );
        assert_eq!(config.options, ["ndots:5"]);
    }

    #[test]
    fn pods_in_the_host_network_use_the_nodes_resolver_by_default() {
        assert_eq!(
            config_for_spec(json!({"hostNetwork": true})).servers,
            ["192.0.2.1"]
        );
        let with = json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"});
        assert_eq!(config_for_spec(with).servers, ["10.96.0.10"]);
        assert_eq!(
            config_for_spec(json!({"dnsPolicy": "Default"})).options,
            ["timeout:2"]
        );
    }

    #[test]
    fn a_pods_own_configuration_is_added_and_its_options_win() {
        let config = config_for_spec(
            json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.9"], "searches": ["a.b"]}}),
        );
        assert_eq!(
            (config.servers.as_slice(), config.searches.as_slice()),
            (&["192.0.2.9".to_owned()][..], &["a.b".to_owned()][..])
        );
        let config = config_for_spec(
            json!({"dnsConfig": {"options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}}),
        );
        assert_eq!(config.options, ["ndots:2", "edns0"]);
    }

    #[test]
    fn duplicates_and_entries_beyond_the_limits_are_left_out() {
        let pod_dns_config = json!({"nameservers": ["10.96.0.10", "192.0.2.2", "192.0.2.3", "192.0.2.4"],
                         "searches": ["svc.cluster.local", "a.b"], "options": [{"name": "debug", "value": ""}]});
        let config = config_for_spec(json!({"dnsConfig": pod_dns_config}));
        assert_eq!(config.servers, ["10.96.0.10", "192.0.2.2", "192.0.2.3"]);
        assert_eq!(config.searches[3..], ["example.com", "a.b"]);
        assert_eq!(config.options, ["ndots:5", "debug"]);

        let long: Vec<String> = (0..31)
            .map(|i| format!("{i}.{}.example", "x".repeat(60)))
            .collect();
        let mut config = cri::DnsConfig {
            searches: long.clone(),
            ..cri::DnsConfig::default()
        };
        let messages = apply_limits(&mut config);
        assert_eq!(
            (config.searches.len(), messages.len()),
            (28, 1),
            "{messages:?}"
        );
        assert!(messages[0].ends_with(&long[27]), "{messages:?}");
    }

    #[test]
    fn the_root_domain_is_not_searched_and_options_lines_are_merged() {
        let config = parse_resolv_conf("search . a.b.\noptions ndots:1 edns0\noptions ndots:2\n");
        assert_eq!(config.searches, ["a.b"]);
        assert_eq!(config.options, ["edns0", "ndots:2"]);
    }
}
