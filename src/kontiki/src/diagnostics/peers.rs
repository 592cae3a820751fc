//! The checks of a machine with the rest of its cluster: clock, DNS, and packets to each node.

use std::net::IpAddr;

use futures::StreamExt;
use hickory_proto::rr::RecordType;
use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_cli::raw;
use kontiki_client::RestClient;
use kontiki_cluster::some_of;
use kontiki_host::links::vxlan_link_address;
use kontiki_host::neighbours::ping::ping;
use kontiki_machine::MachineRole;
use kontiki_network::node_view::MTU_ANNOTATION;
use kontiki_network::{NetworkMode, TUNNEL_PORT};
use kontiki_networkpolicy::views::PeerNodeView;

use super::Severity::Failed;
use super::{Check, Found, failure, host, warning};
use crate::config::KontikiConfig;

/// The header `Date` has whole seconds.
const CLOCK_SKEW_SECONDS_MAX: i64 = 3;
const CONCURRENT_PINGS_MAX: usize = 256;

pub(super) async fn check(
    role: MachineRole,
    config: &KontikiConfig,
    masters: &RestClient,
) -> Vec<Check> {
    let mut checks = vec![Check::new("clock skew", clock_skew(masters).await)];
    if role.runs_pods() {
        let (dns, traffic) = tokio::join!(cluster_dns(config), traffic(config, masters, None));
        checks.extend([
            Check::new("cluster DNS", dns),
            Check::new("traffic", traffic),
        ]);
    }
    checks
}

async fn clock_skew(masters: &RestClient) -> Found {
    let before = Timestamp::now();
    let answer = raw::get(masters, "/version").await;
    let time = answer
        .map_err(|e| (Failed, format!("no master answers: {e}")))?
        .server_time
        .unwrap_or(before);
    let skew = time
        .clamp(before, Timestamp::now().max(before))
        .duration_since(time)
        .as_secs();
    match skew.abs() <= CLOCK_SKEW_SECONDS_MAX {
        true => Ok(format!("at most {CLOCK_SKEW_SECONDS_MAX} s")),
        false => failure(format!(
            "this clock is {skew:+} s from that of {}; synchronize both",
            masters.current_master()
        )),
    }
}

async fn cluster_dns(config: &KontikiConfig) -> Found {
    let server = config.cluster_dns;
    let name = format!("kubernetes.default.svc.{}.", config.cluster_domain);
    let kind = if config.api_service_ip().is_ipv4() {
        RecordType::A
    } else {
        RecordType::AAAA
    };
    match host::query(server, &name, kind).await {
        Ok(true) => Ok(format!("{server} answers")),
        Ok(false) => failure(format!("{server} does not know {name}")),
        Err(e) => failure(format!(
            "{server} does not answer ({e}); `kontiki why node/{}` may say why",
            config.node_name
        )),
    }
}

/// Pings the other nodes, or `only` one, in each family: through the tunnel if there is one, and
/// with the MTU of pods.
pub(super) async fn traffic(
    config: &KontikiConfig,
    masters: &RestClient,
    only: Option<&str>,
) -> Found {
    let nodes = raw::list_cached::<PeerNodeView>(masters, known::nodes()).await;
    let nodes = nodes.map_err(|e| (Failed, format!("the nodes cannot be listed: {e}")))?;
    let (own, mut others): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .partition(|node| node.metadata.name == config.node_name);
    others.retain(|node| only.is_none_or(|name| name == node.metadata.name));
    let mtu = |node: &PeerNodeView| {
        let mtu = node.metadata.annotations.get(MTU_ANNOTATION)?;
        mtu.parse::<usize>().ok()
    };
    let has_tunnel = config
        .pod_network
        .is_some_and(|network| network.mode != NetworkMode::HostGw);
    let mut targets: Vec<(String, IpAddr, usize)> = Vec::new();
    for node in &others {
        for family in config.cluster_cidr.families() {
            let address = match has_tunnel {
                true => node.pod_range(family).map(vxlan_link_address),
                false => node.addresses(family).next(),
            };
            let bytes = own.first().and_then(mtu).min(mtu(node)).unwrap_or_default();
            targets.extend(address.map(|address| (node.metadata.name.clone(), address, bytes)));
        }
    }
    let results = futures::stream::iter(targets).map(|(name, address, bytes)| async move {
        match tokio::join!(ping(address, bytes), ping(address, 0)) {
            (Ok(true), _) => None,
            (_, small) => Some((name, small.unwrap_or_default())),
        }
    });
    let problems: Vec<_> = results
        .buffer_unordered(CONCURRENT_PINGS_MAX)
        .filter_map(std::future::ready)
        .collect()
        .await;
    let names = |is_small_answered| {
        let nodes = problems
            .iter()
            .filter(|(_, small)| *small == is_small_answered);
        Some(some_of(nodes.map(|(name, _)| name), ", ")).filter(|n| !n.is_empty())
    };
    match (names(false), names(true)) {
        (Some(names), _) if has_tunnel => failure(format!(
            "no answer from {names} through the pod network; open UDP port {TUNNEL_PORT} between the nodes"
        )),
        (Some(names), _) => warning(format!("no answer to a ping from {names}")),
        (None, Some(names)) => failure(format!(
            "large packets to {names} are lost, and small ones arrive; lower podNetworkMtu to what the path carries"
        )),
        (None, None) if has_tunnel => Ok(format!(
            "{} other nodes answer through the pod network, with full packets",
            others.len()
        )),
        (None, None) => Ok(format!(
            "{} other nodes answer at their own addresses",
            others.len()
        )),
    }
}
