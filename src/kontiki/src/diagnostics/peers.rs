//! The checks of a machine with the rest of its cluster: clock, DNS, and packets to each node.

use std::sync::Arc;

use jiff::Timestamp;
use kontiki_api::catalogue::known;
use kontiki_cli::raw;
use kontiki_client::RestClient;
use kontiki_config::machine::MachineRole;
use kontiki_installation::KontikiConfig;
use kontiki_installation::checks::Severity::Failed;
use kontiki_installation::checks::{Check, Found, failure, warning};
use kontiki_installation::network_probes::{PacketLoss, cluster_dns, has_tunnel, ping_nodes};
use kontiki_reconcile::views::PeerNodeView;

/// The header `Date` has whole seconds.
const CLOCK_SKEW_SECONDS_MAX: i64 = 3;

pub(super) async fn check(
    role: MachineRole,
    config: &KontikiConfig,
    masters: &RestClient,
) -> Vec<Check> {
    let mut checks = vec![Check::new("clock skew", clock_skew(masters).await)];
    if role.runs_pods() {
        let (dns, traffic) = tokio::join!(cluster_dns(config), traffic(config, masters, None));
        let dns = dns.map_err(|e| e.to_string()).map_or_else(failure, |()| {
            Ok(format!("{} answers", config.network.dns_address))
        });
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

/// Pings the other nodes, or `only` one.
pub(super) async fn traffic(
    config: &KontikiConfig,
    masters: &RestClient,
    only: Option<&str>,
) -> Found {
    let nodes = raw::list_cached::<PeerNodeView>(masters, known::nodes()).await;
    let nodes = nodes.map_err(|e| (Failed, format!("the nodes cannot be listed: {e}")))?;
    let (own, mut others): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .partition(|node| node.metadata.name == config.node.name);
    others.retain(|node| only.is_none_or(|name| name == node.metadata.name));
    let others = Vec::from_iter(others.into_iter().map(Arc::new));
    let losses = ping_nodes(config, own.first(), &others).await;
    match losses.problem(config) {
        // Hosts need not answer pings at their own addresses.
        Some(problem) if !has_tunnel(config) && losses.nodes(PacketLoss::All).is_some() => {
            warning(problem)
        }
        Some(problem) => failure(problem),
        None if has_tunnel(config) => Ok(format!(
            "{} other nodes answer through the pod network, with full packets",
            others.len()
        )),
        None => Ok(format!(
            "{} other nodes answer at their own addresses",
            others.len()
        )),
    }
}
