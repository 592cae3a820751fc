//! Settings that all masters of a cluster share. They are fixed when the cluster is created, except
//! that its ranges can get a second address family.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::{DualStack, IpFamily};
use kontiki_config::{
    ApiSettings, Cni, Config, NetworkSettings, PortRange, ProxyMode, ProxySettings, Setting,
    Settings,
};
use kontiki_join::kubeadm::{ClusterConfiguration, PodNetworkOptions};
use serde::{Deserialize, Serialize};

/// The settings as `cluster.json`, snapshots and the answer to a join have them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSettings {
    /// The ranges of the cluster IPs.
    pub service_cluster_ip_range: DualStack<IpNet>,
    /// The ranges of the addresses of pods.
    pub cluster_cidr: DualStack<IpNet>,
    /// The node ports, as `FIRST-LAST`.
    pub service_node_port_range: PortRange,
    /// The address of the Service for DNS.
    #[serde(rename = "clusterDns")]
    pub cluster_dns: IpAddr,
    /// The DNS domain of the cluster.
    pub cluster_domain: String,
    /// A default that nodes can override, so that a cluster can change its pod network node by
    /// node.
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
            service_node_port_range: config.node_ports.unwrap_or_else(|| {
                Settings::default().get_or_default(NetworkSettings::node_port_range)
            }),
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
            node_ports: Some(settings.service_node_port_range),
            cluster_dns: settings.cluster_dns,
            domain: settings.cluster_domain.clone(),
            pod_network: settings.pod_network.clone(),
        }
    }
}

impl ClusterSettings {
    /// The settings that a configuration gives to a new cluster.
    pub fn of(config: &Config) -> ClusterSettings {
        let network = &config.network;
        ClusterSettings {
            service_cluster_ip_range: network.service_cidr,
            cluster_cidr: network.pod_cidr,
            service_node_port_range: network.node_port_range,
            cluster_dns: network.dns_address,
            cluster_domain: network.domain.clone(),
            pod_network: PodNetworkOptions {
                cni: Some(network.cni).filter(|cni| *cni == Cni::None),
                mode: network.built_in_mode(),
                proxy: Some(config.proxy.mode).filter(|mode| *mode == ProxyMode::None),
                only_site: None,
            },
            api_virtual_ip: config.api.virtual_ip,
        }
    }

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

    /// The settings that never change.
    pub fn fixed(&self) -> Settings {
        let mut all = Settings::default();
        all.set(
            NetworkSettings::service_cidr,
            &self.service_cluster_ip_range,
        );
        all.set(NetworkSettings::pod_cidr, &self.cluster_cidr);
        all.set(
            NetworkSettings::node_port_range,
            &self.service_node_port_range,
        );
        all.set(NetworkSettings::dns_address, &self.cluster_dns);
        all.set(NetworkSettings::domain, &self.cluster_domain);
        all
    }

    /// The fixed settings among `given` that differ, as `network.domain is a and not b`.
    pub fn conflicts(&self, given: &Settings) -> Vec<String> {
        let own = self.fixed();
        let conflict = |setting: &Setting| {
            let [own, given] = [&own, given].map(|all| all.value(setting)?.as_str());
            Some(format!("{setting} is {} and not {}", own?, given?))
        };
        own.differences(given).filter_map(conflict).collect()
    }

    /// The settings as defaults for a node that has `given` itself.
    pub fn as_defaults(&self, given: &Settings) -> Settings {
        let (mut all, network) = (self.fixed(), &self.pod_network);
        // A mode conflicts with `cni: none`.
        if let Some(mode) = network
            .mode
            .filter(|_| given.get(NetworkSettings::cni) != Some(Cni::None))
        {
            all.set(NetworkSettings::mode, &mode);
        }
        let is_built_in = given
            .value(&NetworkSettings::mode)
            .or(given.value(&NetworkSettings::mtu));
        if let Some(cni) = network.cni.filter(|_| is_built_in.is_none()) {
            all.set(NetworkSettings::cni, &cni);
        }
        if let Some(mode) = network.proxy {
            all.set(ProxySettings::mode, &mode);
        }
        all.set(ApiSettings::virtual_ip, &self.api_virtual_ip);
        all
    }
}

impl ClusterSettings {
    /// The default settings, for tests.
    pub fn fake() -> ClusterSettings {
        kontiki_json::from_value(kontiki_json::json!({
            "serviceClusterIpRange": "10.96.0.0/12", "clusterCidr": "10.244.0.0/16", "clusterDns": "10.96.0.10",
            "clusterDomain": "cluster.local", "serviceNodePortRange": "30000-32767", "podNetwork": {},
        }))
        .expect("settings")
    }
}

#[cfg(test)]
mod tests {
    use kontiki_config::{HostFacts, Layers, NetworkMode, Origin};

    use super::*;

    fn parse(yaml: &str) -> Settings {
        Settings::parse(yaml).expect("valid")
    }

    fn resolve(settings: Settings) -> Config {
        let resolved = Layers::of(Origin::Flag, settings).resolve(&HostFacts::fake());
        resolved.expect("valid").config
    }

    fn cluster(yaml: &str) -> ClusterSettings {
        ClusterSettings::of(&resolve(parse(yaml)))
    }

    fn joined(cluster: &ClusterSettings, own: &str) -> Config {
        resolve(parse(own).or(&cluster.as_defaults(&parse(own))))
    }

    #[test]
    fn only_given_settings_can_conflict() {
        let own = "network: {podCIDR: 10.50.0.0/16, domain: cluster.local., cni: none}";
        let conflict = "network.podCIDR is 10.244.0.0/16 and not 10.50.0.0/16";
        assert_eq!(cluster("").conflicts(&parse(own)), [conflict]);
        assert_eq!(cluster(own).conflicts(&parse("")), [""; 0]);
        assert_eq!(
            ClusterSettings::of(&joined(&cluster(own), "")),
            cluster(own)
        );
    }

    #[test]
    fn masters_inherit_the_virtual_ip_until_it_is_changed_or_removed() {
        let first = cluster("api: {virtualIP: 192.0.2.100}");
        let inherited = |settings, own| joined(settings, own).api.virtual_ip;
        assert_eq!(inherited(&first, ""), Some([192, 0, 2, 100].into()));
        assert_eq!(
            inherited(&first, "api: {virtualIP: 192.0.2.9}"),
            Some([192, 0, 2, 9].into())
        );
        assert_eq!(inherited(&first, "api: {virtualIP: 0.0.0.0}"), None);
        assert_eq!(inherited(&first.for_snapshot(), ""), None);
    }

    #[test]
    fn nodes_inherit_the_pod_network_unless_they_set_it() {
        let mode = |first, own| joined(&cluster(first), own).network.built_in_mode();
        let (direct, none) = ("network: {mode: host-gw}", "network: {cni: none}");
        assert_eq!(mode(direct, ""), Some(NetworkMode::HostGw));
        assert_eq!(
            mode(direct, "network: {mode: vxlan}"),
            Some(NetworkMode::Vxlan)
        );
        assert_eq!((mode(direct, none), mode(none, "")), (None, None));
        assert_eq!(mode(none, direct), Some(NetworkMode::HostGw));
    }

    #[test]
    fn of_the_proxy_modes_nodes_inherit_only_none() {
        let inherited = |first| joined(&cluster(first), "").proxy.mode;
        assert_eq!(inherited("proxy: {mode: none}"), ProxyMode::None);
        assert_eq!(inherited("proxy: {mode: ipvs}"), ProxyMode::Auto);
    }

    #[test]
    fn a_second_family_can_be_added_and_no_range_changed() {
        let conflicts = |settings: &ClusterSettings, pods: &str| {
            let own =
                format!("node: {{ip: '192.0.2.1,2001:db8::1'}}\nnetwork: {{podCIDR: '{pods}'}}");
            let extended = settings.with_added_ip_family(&cluster(&own));
            (extended.conflicts(&parse(&own)).len(), extended)
        };
        let (count, dual) = conflicts(&cluster(""), "10.244.0.0/16,fd01::/56");
        assert_eq!(
            (count, dual.families().to_string()),
            (0, "IPv4,IPv6".into())
        );
        assert_eq!(conflicts(&cluster(""), "10.1.0.0/16,fd01::/56").0, 1);
        assert_eq!(conflicts(&cluster(""), "fd01::/56,10.244.0.0/16").0, 1);
        assert_eq!(conflicts(&dual, "10.244.0.0/16").0, 1);
        assert_eq!(conflicts(&dual, "10.244.0.0/16,fd02::/56").0, 1);
    }
}
