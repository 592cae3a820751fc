//! The DNS queries and pings of `kontiki doctor` and of a node's health checks.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use kontiki_base::HasIpFamily;
use kontiki_cluster::some_of;
use kontiki_config::NetworkMode;
use kontiki_host::links::vxlan_link_address;
use kontiki_host::neighbours::ping::ping;
use kontiki_network::TUNNEL_PORT;
use kontiki_network::node_view::MTU_ANNOTATION;
use kontiki_reconcile::views::PeerNodeView;
use tokio::net::UdpSocket;

use crate::config::KontikiConfig;

/// Below the time of a health check, so that a failure always has the same message.
const DNS_TIMEOUT: Duration = Duration::from_millis(1800);
const CONCURRENT_PINGS_MAX: usize = 256;

/// Whether a name server has a record.
///
/// # Errors
/// It does not answer.
pub async fn query(server: IpAddr, name: &str, kind: RecordType) -> anyhow::Result<bool> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(Name::from_ascii(name)?, kind));
    let socket = UdpSocket::bind((server.family().unspecified(), 0)).await?;
    let mut response = [0; 1500];
    socket.connect(SocketAddr::new(server, 53)).await?;
    socket.send(&request.to_vec()?).await?;
    let length = tokio::time::timeout(DNS_TIMEOUT, socket.recv(&mut response)).await??;
    Ok(!Message::from_vec(&response[..length])?.answers.is_empty())
}

/// The cluster's name server does not work.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ClusterDnsError {
    #[error("{server} does not know {name}")]
    UnknownName { server: IpAddr, name: String },
    #[error("{server} does not answer ({cause}); `kontiki why node/{node}` may say why")]
    NoAnswer {
        server: IpAddr,
        cause: anyhow::Error,
        node: String,
    },
}

/// Resolves the Service `kubernetes`.
///
/// # Errors
/// See [`ClusterDnsError`].
pub async fn cluster_dns(config: &KontikiConfig) -> Result<(), ClusterDnsError> {
    let server = config.network.dns_address;
    let name = format!("kubernetes.default.svc.{}.", config.network.domain);
    let kind = if config.api_service_ip().is_ipv4() {
        RecordType::A
    } else {
        RecordType::AAAA
    };
    match query(server, &name, kind).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(ClusterDnsError::UnknownName { server, name }),
        Err(cause) => Err(ClusterDnsError::NoAnswer {
            server,
            cause,
            node: config.node.name.clone(),
        }),
    }
}

/// Whether packets between the pods of two nodes may be encapsulated.
pub fn has_tunnel(config: &KontikiConfig) -> bool {
    config
        .network
        .built_in_mode()
        .is_some_and(|mode| mode != NetworkMode::HostGw)
}

/// Which packets to a node are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketLoss {
    /// None arrives.
    All,
    /// Small ones arrive.
    Large,
}

/// The nodes to which packets are lost.
pub struct PacketLosses(pub BTreeMap<String, PacketLoss>);

impl PacketLosses {
    /// The names of the nodes with this loss, if there are any.
    pub fn nodes(&self, with: PacketLoss) -> Option<String> {
        let nodes = self.0.iter().filter(|(_, loss)| **loss == with);
        Some(some_of(nodes.map(|(name, _)| name), ", ")).filter(|n| !n.is_empty())
    }

    /// The worst loss with its remedy, if there is one.
    pub fn problem(&self, config: &KontikiConfig) -> Option<String> {
        Some(match self.nodes(PacketLoss::All) {
            Some(names) if has_tunnel(config) => format!(
                "no answer from {names} through the pod network; open UDP port {TUNNEL_PORT} between the nodes"
            ),
            Some(names) => format!("no answer to a ping from {names}"),
            None => format!(
                "large packets to {} are lost, and small ones arrive; lower network.mtu to what the path carries",
                self.nodes(PacketLoss::Large)?
            ),
        })
    }
}

/// Pings nodes in each family: through the tunnel if there is one, and with the MTU of pods.
pub async fn ping_nodes(
    config: &KontikiConfig,
    own: Option<&PeerNodeView>,
    others: &[Arc<PeerNodeView>],
) -> PacketLosses {
    let mut targets: Vec<(String, IpAddr, usize)> = Vec::new();
    for node in others {
        for family in config.network.pod_cidr.families() {
            // While a family is being added, a node has its range before it has an address.
            let address = match node.addresses(family).next() {
                Some(_) if has_tunnel(config) => node.pod_range(family).map(vxlan_link_address),
                address => address,
            };
            let bytes = own.and_then(mtu).min(mtu(node)).unwrap_or_default();
            targets.extend(address.map(|address| (node.metadata.name.clone(), address, bytes)));
        }
    }
    let results = futures::stream::iter(targets).map(|(name, address, bytes)| async move {
        match tokio::join!(ping(address, bytes), ping(address, 0)) {
            (Ok(true), _) => None,
            (_, Ok(true)) => Some((name, PacketLoss::Large)),
            _ => Some((name, PacketLoss::All)),
        }
    });
    let losses = results
        .buffered(CONCURRENT_PINGS_MAX)
        .filter_map(std::future::ready);
    PacketLosses(losses.collect().await)
}

fn mtu(node: &PeerNodeView) -> Option<usize> {
    node.metadata.annotations.get(MTU_ANNOTATION)?.parse().ok()
}
