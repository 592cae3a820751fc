//! The part of a node's configuration that all masters of its cluster share.

use anyhow::Result;
use kontiki_join::kubeadm::PodNetworkOptions;
use kontiki_membership::{ClusterSettings, MembershipRecord};
use kontiki_proxy::ProxyMode;

use super::KontikiConfig;

impl KontikiConfig {
    /// The settings that this configuration gives to a new cluster.
    pub(crate) fn cluster_settings(&self) -> ClusterSettings {
        let (first, last) = self.node_port_range;
        ClusterSettings {
            service_cluster_ip_range: self.service_cidr,
            cluster_cidr: self.cluster_cidr,
            service_node_port_range: format!("{first}-{last}"),
            cluster_dns: self.cluster_dns,
            cluster_domain: self.cluster_domain.clone(),
            pod_network: PodNetworkOptions {
                cni: self.pod_network.is_none().then(|| "none".to_owned()),
                mode: self.pod_network.map(|network| network.mode.to_string()),
                proxy: (self.proxy_mode == ProxyMode::None).then(|| "none".to_owned()),
            },
            api_virtual_ip: self.api_virtual_ip,
        }
    }

    /// Records a second address family that the options have added, so that later starts keep it
    /// without those options.
    ///
    /// # Errors
    /// The record cannot be read or written.
    pub(crate) fn persist_added_ip_family(&self) -> Result<()> {
        let Some(mut record) = MembershipRecord::read(&self.data_dir)? else {
            return Ok(());
        };
        let settings = record
            .settings
            .with_added_ip_family(&self.cluster_settings());
        if settings == record.settings {
            return Ok(());
        }
        self.check_cidrs_of_new_families(Some(record.settings.families()))?;
        record.settings = settings;
        Ok(record.write(&self.data_dir)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Options;
    use crate::config::host_facts::HostFacts;

    fn resolve(options: &Options) -> KontikiConfig {
        KontikiConfig::resolve(options.clone(), &HostFacts::fake()).expect("valid")
    }

    #[test]
    fn only_explicit_settings_can_conflict() {
        let options = Options {
            cluster_cidr: Some("10.50.0.0/16".parse().expect("a range")),
            cluster_domain: Some("example.test.".into()),
            ..Options::default()
        };
        let config = resolve(&options);
        let requested = config.cluster_settings().explicitly_set(&options);
        assert_eq!(requested.len(), 2);
        let cluster = resolve(&Options::default()).cluster_settings();
        let conflicts = cluster.conflicts(&requested);
        assert!(
            conflicts.contains(&"clusterCidr is 10.244.0.0/16 and not 10.50.0.0/16".to_owned()),
            "{conflicts:?}"
        );
        assert_eq!(
            config.cluster_settings().conflicts(&requested),
            Vec::<String>::new()
        );
        let inherited = resolve(
            &config
                .cluster_settings()
                .apply_as_defaults(Options::default()),
        );
        assert_eq!(inherited.cluster_settings(), config.cluster_settings());
    }

    #[test]
    fn masters_inherit_the_virtual_ip_until_it_is_changed_or_removed() {
        let options = |ip: Option<&str>| Options {
            api_virtual_ip: ip.map(|ip| ip.parse().expect("an address")),
            ..Options::default()
        };
        let first = resolve(&options(Some("192.0.2.100"))).cluster_settings();
        let inherited = |settings: &ClusterSettings, own| {
            let ip = resolve(&settings.apply_as_defaults(options(own))).api_virtual_ip;
            ip.map(|ip| ip.to_string())
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(inherited(&first, None), some("192.0.2.100"));
        let other = "192.0.2.101";
        assert_eq!(inherited(&first, Some(other)), some(other));
        assert_eq!(inherited(&first, Some("0.0.0.0")), None);
        assert_eq!(inherited(&first.for_snapshot(), None), None);
    }

    #[test]
    fn nodes_inherit_the_pod_network_unless_their_options_set_it() {
        let options = |cni: Option<&str>, mode: Option<&str>| Options {
            cni: cni.map(str::to_owned),
            pod_network_mode: mode.map(str::to_owned),
            ..Options::default()
        };
        let mode = |cluster: Options, node: Options| {
            let joined = resolve(&resolve(&cluster).cluster_settings().apply_as_defaults(node));
            joined.pod_network.map(|n| n.mode.to_string())
        };
        let some = |text: &str| Some(text.to_owned());
        let (unset, host_gw) = (Options::default, || options(None, Some("host-gw")));
        assert_eq!(mode(host_gw(), unset()), some("host-gw"));
        assert_eq!(mode(host_gw(), options(None, Some("vxlan"))), some("vxlan"));
        assert_eq!(mode(host_gw(), options(Some("none"), None)), None);
        assert_eq!(mode(options(Some("none"), None), unset()), None);
        assert_eq!(
            mode(options(Some("none"), None), host_gw()),
            some("host-gw")
        );
    }

    #[test]
    fn of_the_proxy_modes_nodes_inherit_only_none() {
        let inherited = |mode: &str| {
            let cluster = resolve(&Options::parse(&format!("proxyMode: {mode}")).expect("valid"));
            resolve(
                &cluster
                    .cluster_settings()
                    .apply_as_defaults(Options::default()),
            )
            .proxy_mode
        };
        assert_eq!(inherited("none"), ProxyMode::None);
        assert_eq!(inherited("ipvs"), ProxyMode::Auto);
    }

    #[test]
    fn a_second_family_can_be_added_and_no_range_changed() {
        let cluster = resolve(&Options::default()).cluster_settings();
        let conflicts = |settings: &ClusterSettings, pods: &str| {
            let yaml = format!("nodeIp: 192.0.2.1,2001:db8::1\nclusterCidr: {pods}");
            let options = Options::parse(&yaml).expect("valid");
            let config = resolve(&options);
            let extended = settings.with_added_ip_family(&config.cluster_settings());
            (
                extended
                    .conflicts(&config.cluster_settings().explicitly_set(&options))
                    .len(),
                extended,
            )
        };
        let (count, dual) = conflicts(&cluster, "10.244.0.0/16,fd01::/56");
        assert_eq!(
            (count, dual.families().to_string()),
            (0, "IPv4,IPv6".into())
        );
        assert_eq!(conflicts(&cluster, "10.1.0.0/16,fd01::/56").0, 1);
        assert_eq!(conflicts(&cluster, "fd01::/56,10.244.0.0/16").0, 1);
        assert_eq!(conflicts(&dual, "10.244.0.0/16").0, 1);
        assert_eq!(conflicts(&dual, "10.244.0.0/16,fd02::/56").0, 1);
    }
}
