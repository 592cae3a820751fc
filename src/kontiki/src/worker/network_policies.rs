//! Starts the enforcement of NetworkPolicies and of the pods' source addresses, which the kubelet
//! waits for before it starts the containers of a pod.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use async_trait::async_trait;
use kontiki_api::ObjectMeta;
use kontiki_base::Tasks;
use kontiki_config::NetworkPolicyMode;
use kontiki_host::HostNetwork;
use kontiki_installation::KontikiConfig;
use kontiki_kubelet::{NetworkAdmission, NetworkNotReady};
use kontiki_network::SourceFilter;
use kontiki_networkpolicy::{NetworkPolicies, NetworkPolicyConfig};
use kontiki_reconcile::SharedInformerFactory;

#[derive(Debug)]
struct PolicyAdmission {
    sources: Arc<SourceFilter>,
    policies: NetworkPolicies,
}

#[async_trait]
impl NetworkAdmission for PolicyAdmission {
    async fn admit(&self, pod: &ObjectMeta, addresses: &[IpAddr]) -> Result<(), NetworkNotReady> {
        let (namespace, name, uid) = (&pod.namespace, &pod.name, &pod.uid);
        let admitted = self.policies.admit_pod(namespace, name, uid, addresses);
        let (admitted, filtered) = tokio::join!(admitted, self.sources.admit(addresses));
        admitted.map_err(|e| NetworkNotReady(e.into()))?;
        filtered.map_err(|e| NetworkNotReady(e.into()))
    }

    fn needs_addresses_early(&self) -> bool {
        self.policies.may_have_policies()
    }
}

/// Starts to enforce policies. If enforcement is turned off, removes the rules of an earlier run
/// and returns `None`.
pub(crate) async fn start(
    config: &KontikiConfig,
    informers: &SharedInformerFactory,
    host: &HostNetwork,
    tasks: &Tasks,
) -> Result<Option<Arc<dyn NetworkAdmission>>> {
    if config.network.built_in_mode().is_none() || config.network.policies == NetworkPolicyMode::Off
    {
        kontiki_networkpolicy::cleanup(&*host.nft)
            .await
            .context("the network policies of an earlier configuration cannot be removed")?;
        return Ok(None);
    }
    let policies = NetworkPolicyConfig {
        families: config.network.pod_cidr.families(),
        bridge: config.network.bridge.clone(),
        log_dropped: config.network.policies == NetworkPolicyMode::Log,
        ..NetworkPolicyConfig::new(&config.node.name)
    };
    let policies = NetworkPolicies::start(policies, informers, &host.nft, tasks);
    let sources = SourceFilter::start(
        kontiki_installation::runtime::pod_network_config(config).ipam_dir,
        host.nft.clone(),
        tasks,
    );
    Ok(Some(Arc::new(PolicyAdmission { sources, policies })))
}
