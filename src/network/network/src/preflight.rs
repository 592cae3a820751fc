//! Checks that the configuration fits the machine. Reads links and routes, and creates the file of
//! the WireGuard key.

use ipnet::IpNet;
use kontiki_base::HasIpFamily;
use kontiki_host::{HostNetwork, KernelRoute, Links, RouteKind, WireGuardPrivateKey};

use crate::config::NetworkConfig;
use crate::error::NetworkError;
use crate::flannel::FLANNEL_LINKS;
use crate::routing_state::{KONTIKI_ROUTE_PROTOCOL, VXLAN_LINK, WIREGUARD_LINK};
use crate::underlay::Underlay;
use crate::wireguard_key;
use kontiki_config::NetworkMode;

/// The WireGuard key of the node; `None` in other modes.
pub(crate) async fn load_private_key(
    config: &NetworkConfig,
    host: &HostNetwork,
) -> Result<Option<WireGuardPrivateKey>, NetworkError> {
    if config.mode != NetworkMode::WireGuard {
        return Ok(None);
    }
    if !host.wireguards.has_wireguard().await? {
        return Err(NetworkError::NoWireGuard);
    }
    let path = &config.wireguard_key_file;
    let key = wireguard_key::load_or_create(path).map(Some);
    key.map_err(|e| NetworkError::WireGuardKey(path.clone(), e))
}

/// Returns the underlay (the link for traffic between nodes) of each family, and the pod MTU that
/// all of them allow.
pub(crate) async fn find_underlays(
    config: &NetworkConfig,
    links: &dyn Links,
) -> Result<(Vec<Underlay>, u32), NetworkError> {
    let tunnel_family = config.families.primary().family();
    let (mut underlays, mut mtu_bytes) = (Vec::new(), u32::MAX);
    for family in config.families {
        let underlay = Underlay::find(links, family.node_ip).await?;
        mtu_bytes =
            mtu_bytes.min(underlay.pod_mtu_bytes(config.mode, tunnel_family, config.mtu_bytes)?);
        underlays.push(underlay);
    }
    for underlay in &underlays {
        // Checks the common MTU as if it were requested: the link of one family can be too small
        // for the minimum of the other.
        underlay.pod_mtu_bytes(config.mode, tunnel_family, Some(mtu_bytes))?;
    }
    Ok((underlays, mtu_bytes))
}

/// Checks that no other program has routes in the pod range.
pub(crate) fn check_no_foreign_routes(
    cluster: IpNet,
    bridge: &str,
    routes: &[KernelRoute],
) -> Result<(), NetworkError> {
    let foreign = routes.iter().find(|r| {
        r.kind == RouteKind::Unicast
            && r.protocol != KONTIKI_ROUTE_PROTOCOL
            && cluster.contains(&r.destination)
            && ![bridge, VXLAN_LINK, WIREGUARD_LINK].contains(&&*r.link)
            && !FLANNEL_LINKS.contains(&&*r.link)
    });
    match foreign {
        None => Ok(()),
        Some(r) => Err(NetworkError::RangeInUse {
            route: r.destination,
            link: r.link.clone(),
            cluster,
        }),
    }
}

/// The MTU that pods get on this machine.
///
/// # Errors
/// No link has the node's address, or its MTU is too small.
pub async fn pod_mtu_bytes(config: &NetworkConfig, links: &dyn Links) -> Result<u32, NetworkError> {
    Ok(find_underlays(config, links).await?.1)
}
