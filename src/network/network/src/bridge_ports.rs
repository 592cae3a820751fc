//! Connects running pods again after another program has removed their bridge or its addresses.
//! The CNI plugin sets both up only when a pod starts.

use std::net::IpAddr;

use ipnet::IpNet;

use kontiki_base::DualStack;
use kontiki_host::links::Mac;
use kontiki_host::{LinkError, Links};

use crate::cni;
use crate::config::NetworkConfig;

/// Restores the ports and the gateway addresses of the bridge. `known_index` is the index of the
/// bridge that had its ports at the last call.
pub(crate) async fn restore(
    config: &NetworkConfig,
    links: &dyn Links,
    pod_cidr: DualStack<IpNet>,
    known_index: &mut Option<u32>,
) -> Result<(), LinkError> {
    let bridge = &config.bridge;
    let index = links.link(bridge).await?.map(|link| link.index);
    let addresses = links.addresses().await?;
    let has_gateway = |range: IpNet| {
        let mut all = addresses.iter();
        all.any(|(link, address)| link == bridge && range.contains(address))
    };
    if index == *known_index && pod_cidr.into_iter().all(has_gateway) {
        return Ok(());
    }
    let dir = config.ipam_dir.clone();
    let attachments = tokio::task::spawn_blocking(move || cni::attachments(&dir)).await;
    for attachment in &attachments.unwrap_or_default() {
        let [old_bridge, port, ..] = &attachment.result.interfaces[..] else {
            continue;
        };
        let port = port.name.as_str();
        if links.attach_port(bridge, port).await? {
            tracing::warn!(
                bridge,
                port,
                "a pod had lost its bridge, and is connected again"
            );
            // The pod still has this address for its gateway.
            if let Some(mac) = parse_mac(&old_bridge.mac) {
                links.set_mac(bridge, mac).await?;
            }
        }
        for ip in &attachment.result.ips {
            let Ok(gateway) = ip.gateway.parse::<IpAddr>() else {
                continue;
            };
            let range = pod_cidr.into_iter().find(|range| range.contains(&gateway));
            if let Some(Ok(address)) = range.map(|range| IpNet::new(gateway, range.prefix_len())) {
                links.ensure_address(bridge, address).await?;
            }
        }
    }
    *known_index = index;
    Ok(())
}

fn parse_mac(text: &str) -> Option<Mac> {
    let bytes = text
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16).ok());
    Some(Mac(bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()?))
}
