//! Settings that all masters of a cluster share. They are fixed when the cluster is created, except
//! that its ranges can get a second address family.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::{DualStack, IpFamily};
use kontiki_join::kubeadm::{ClusterConfiguration, PodNetworkOptions};
use kontiki_json::{Map, Value};
use kontiki_machine::Options;
use serde::{Deserialize, Serialize};

/// The default of `--service-node-port-range`.
pub const NODE_PORT_RANGE_DEFAULT: &str = "30000-32767";

/// The settings, with the names of the options in the configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSettings {
    /// The ranges of the cluster IPs.
    pub service_cluster_ip_range: DualStack<IpNet>,
    /// The ranges of the addresses of pods.
    pub cluster_cidr: DualStack<IpNet>,
    /// The node ports, as `FIRST-LAST`.
    pub service_node_port_range: String,
    /// The address of the Service for DNS.
    #[serde(rename = "clusterDns")]
    pub cluster_dns: IpAddr,
    /// The DNS domain of the cluster.
    pub cluster_domain: String,
    /// A default that nodes can override, so that a cluster can change its pod network node by
    /// node.
    #[serde(default)]
    pub pod_network: PodNetworkOptions,
    /// The address of the API server that moves between the masters. Also only a default; it is
    /// stored so that joining masters inherit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_virtual_ip: Option<IpAddr>,
}

impl From<ClusterConfiguration> for ClusterSettings {
    fn from(config: ClusterConfiguration) -> ClusterSettings {
        ClusterSettings {
            service_cluster_ip_range: config.service_subnet,
            cluster_cidr: config.pod_subnet,
            service_node_port_range: config
                .node_ports
                .unwrap_or_else(|| NODE_PORT_RANGE_DEFAULT.to_owned()),
            cluster_dns: config.cluster_dns,
            cluster_domain: config.domain,
            pod_network: config.pod_network,
            // Only masters have a virtual IP.
            api_virtual_ip: None,
        }
    }
}

impl From<&ClusterSettings> for ClusterConfiguration {
    fn from(settings: &ClusterSettings) -> ClusterConfiguration {
        ClusterConfiguration {
            service_subnet: settings.service_cluster_ip_range,
            pod_subnet: settings.cluster_cidr,
            node_ports: Some(settings.service_node_port_range.clone()),
            cluster_dns: settings.cluster_dns,
            domain: settings.cluster_domain.clone(),
            pod_network: settings.pod_network.clone(),
        }
    }
}

impl ClusterSettings {
    /// The address families of the cluster.
    pub fn families(&self) -> DualStack<IpFamily> {
        self.cluster_cidr.families()
    }

    /// These settings with the ranges of those that the node is configured with, if they only add a
    /// second family.
    pub fn with_added_ip_family(&self, config: &ClusterSettings) -> ClusterSettings {
        let mut settings = self.clone();
        if config
            .service_cluster_ip_range
            .adds_second_family_to(self.service_cluster_ip_range)
            && config.cluster_cidr.adds_second_family_to(self.cluster_cidr)
        {
            (settings.service_cluster_ip_range, settings.cluster_cidr) =
                (config.service_cluster_ip_range, config.cluster_cidr);
        }
        settings
    }

    /// The settings to store in a snapshot. They omit the virtual IP, which a restored cluster must
    /// not take from the original, running one.
    pub fn for_snapshot(&self) -> ClusterSettings {
        ClusterSettings {
            api_virtual_ip: None,
            ..self.clone()
        }
    }

    /// The part of these settings that the options, from which they were resolved, set explicitly.
    pub fn explicitly_set(&self, options: &Options) -> Map {
        let is_set = [
            (
                "serviceClusterIpRange",
                options.service_cluster_ip_range.is_some(),
            ),
            ("clusterCidr", options.cluster_cidr.is_some()),
            (
                "serviceNodePortRange",
                options.service_node_port_range.is_some(),
            ),
            ("clusterDns", options.cluster_dns.is_some()),
            ("clusterDomain", options.cluster_domain.is_some()),
        ];
        let mut settings = self.to_map();
        settings.retain(|key, _| is_set.iter().any(|(name, is_set)| name == key && *is_set));
        settings
    }

    fn to_map(&self) -> Map {
        match kontiki_json::to_value(self) {
            Ok(Value::Object(m)) => m,
            other => unreachable!("settings are an object: {other:?}"),
        }
    }

    /// The requested settings that differ, as `clusterCidr is 10.1.0.0/16 and not 10.2.0.0/16`.
    pub fn conflicts(&self, requested: &Map) -> Vec<String> {
        let text = |v: &Value| v.as_str().map_or_else(|| v.to_string(), str::to_owned);
        let actual = self.to_map();
        requested
            .iter()
            .filter_map(|(key, value)| match actual.get(key) {
                Some(actual) if actual == value => None,
                Some(actual) => Some(format!("{key} is {} and not {}", text(actual), text(value))),
                None => Some(format!("{key} is not known here")),
            })
            .collect()
    }

    /// Adds these settings to options that do not set them.
    pub fn apply_as_defaults(&self, options: Options) -> Options {
        // `podNetworkMode` conflicts with `cni: none`.
        let mode = self.pod_network.mode.clone();
        let mode = mode.filter(|_| options.cni.as_deref() != Some("none"));
        let cni = self.pod_network.cni.clone();
        let cni =
            cni.filter(|_| options.pod_network_mode.is_none() && options.pod_network_mtu.is_none());
        options.with_fallback(Options {
            cni,
            pod_network_mode: mode,
            proxy_mode: self.pod_network.proxy.clone(),
            service_cluster_ip_range: Some(self.service_cluster_ip_range),
            cluster_cidr: Some(self.cluster_cidr),
            service_node_port_range: Some(self.service_node_port_range.clone()),
            cluster_dns: Some(self.cluster_dns),
            cluster_domain: Some(self.cluster_domain.clone()),
            api_virtual_ip: self.api_virtual_ip,
            ..Options::default()
        })
    }
}

impl ClusterSettings {
    /// The default settings, for tests.
    pub fn fake() -> ClusterSettings {
        kontiki_json::from_value(kontiki_json::json!({
            "serviceClusterIpRange": "10.96.0.0/12", "clusterCidr": "10.244.0.0/16", "clusterDns": "10.96.0.10",
            "clusterDomain": "cluster.local", "serviceNodePortRange": "30000-32767",
        }))
        .expect("settings")
    }
}
