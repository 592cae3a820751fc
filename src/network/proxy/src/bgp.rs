//! Announces the addresses of load balancers to routers with BGP (RFC 4271).
//!
//! The node opens one session to each router, and sends it a host route for each address of the
//! session's family. It accepts no connections and ignores the routes that it receives. When the
//! process stops, the sessions end and the routers withdraw the routes.

mod messages;
mod session;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use kontiki_base::{Backoff, DualStack, IpFamily, Tasks, error_chain, ip};
use kontiki_config::{BgpPeer, BgpSettings};
use tokio::sync::watch;
use tokio::time::Instant;

const RETRY_DELAY_INITIAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The BGP sessions of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpConfig {
    /// The AS number of the node.
    pub asn: u32,
    /// The routers.
    pub peers: Vec<BgpPeer>,
}

impl BgpConfig {
    /// The sessions that the settings ask for, if any.
    pub fn of(settings: &BgpSettings) -> Option<BgpConfig> {
        let peers = settings.peers.clone();
        settings.asn.map(|asn| BgpConfig { asn, peers })
    }
}

/// The BGP identifier of a node: its IPv4 address, or else its IPv6 address folded to 32 bits (RFC
/// 6286).
fn router_id(node_ips: DualStack<IpAddr>) -> Ipv4Addr {
    let address = ip::to_integer(node_ips.get(IpFamily::V4).unwrap_or(node_ips.primary()));
    let folded = (0..4).fold(0, |id, word| id ^ (address >> (32 * word)) as u32);
    Ipv4Addr::from_bits(folded.max(1))
}

/// Keeps a session to each peer while `tasks` run, and announces the current `addresses` in it.
pub(crate) fn start(
    config: &BgpConfig,
    node_ips: DualStack<IpAddr>,
    addresses: &watch::Receiver<BTreeSet<IpAddr>>,
    tasks: &Tasks,
) {
    let local = messages::LocalSpeaker {
        asn: config.asn,
        router_id: router_id(node_ips),
    };
    for peer in config.peers.iter().copied() {
        let (token, addresses) = (tasks.token().clone(), addresses.clone());
        tasks.spawn_restarting("bgp", move || {
            let (token, addresses) = (token.clone(), addresses.clone());
            async move {
                token
                    .run_until_cancelled(run_session_with_retries(local, peer, addresses))
                    .await;
            }
        });
    }
}

/// Opens a new session after each failure.
async fn run_session_with_retries(
    local: messages::LocalSpeaker,
    peer: BgpPeer,
    mut addresses: watch::Receiver<BTreeSet<IpAddr>>,
) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
    loop {
        let started = Instant::now();
        let error = session::run(local, peer, &mut addresses).await;
        tracing::warn!(peer = %peer.address, error = error_chain(&error), "a BGP session has failed");
        if started.elapsed() > RETRY_DELAY_MAX {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
