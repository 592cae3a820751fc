//! Selects the service proxy's backend, IPVS or nftables, from the configured mode and what the
//! kernel supports.

use ipvs_rs::Ipvs;
use kontiki_base::HasIpFamily;
use kontiki_host::HostNetwork;

use crate::backend::ProxyBackend;
use crate::config::{ProxyConfig, ProxyFamily};
use crate::error::ProxyError;
use crate::ipvs::IpvsBackend;
use crate::nftables::{NftablesBackend, NftablesConfig};
use kontiki_config::ProxyMode;

/// The selected backend.
#[derive(Clone, Debug)]
pub(crate) enum SelectedBackend {
    Ipvs(Ipvs),
    Nftables,
}

impl SelectedBackend {
    pub(crate) async fn select(mode: ProxyMode) -> Result<SelectedBackend, ProxyError> {
        if matches!(mode, ProxyMode::Nftables | ProxyMode::None) {
            return Ok(SelectedBackend::Nftables);
        }
        match Ipvs::connect().await {
            Ok(ipvs) => Ok(SelectedBackend::Ipvs(ipvs)),
            Err(e) if mode == ProxyMode::Ipvs => Err(ProxyError::NoIpvs(e)),
            Err(e) => {
                tracing::info!(why = %e, "services are balanced by nftables");
                Ok(SelectedBackend::Nftables)
            }
        }
    }

    pub(crate) fn is_ipvs(&self) -> bool {
        matches!(self, SelectedBackend::Ipvs(_))
    }

    /// Creates the backend of an IP family. It does not change the kernel yet. The IPVS backend
    /// contains an nftables backend, for what IPVS cannot do, such as rejecting and masquerading
    /// packets.
    pub(crate) fn create_backend(
        &self,
        config: &ProxyConfig,
        family: ProxyFamily,
        host: &HostNetwork,
    ) -> Box<dyn ProxyBackend> {
        let nftables = NftablesConfig {
            service_cidr: family.service_cidr,
            cluster_cidr: family.cluster_cidr,
            node_ip: family.node_ip,
            // Service addresses that the node itself listens on, such as the cluster DNS address.
            local_vips: config.local_vips_of(family.family()).cloned().collect(),
            // Ports of the node's own components, which Services must not capture.
            host_ports: config.node_component_ports.clone(),
            // Whether pods may connect to the cloud's metadata service (169.254.169.254). If not,
            // nftables blocks it.
            allows_cloud_metadata: config.allows_metadata_access,
            ipvs_balances_cluster_ips: self.is_ipvs(),
            has_other_proxy: config.mode == ProxyMode::None,
        };
        let nftables = NftablesBackend::new(nftables, host.nft.clone());
        match self {
            SelectedBackend::Nftables => Box::new(nftables),
            SelectedBackend::Ipvs(ipvs) => Box::new(IpvsBackend::new(
                ipvs.clone(),
                host.sysctls.clone(),
                nftables,
                family.service_cidr,
            )),
        }
    }
}
