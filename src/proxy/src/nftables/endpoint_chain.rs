//! Generates the nftables chains that choose an endpoint. All frontends (addresses and ports of Services) with the same number of endpoints
//! and the same options share a chain. The endpoints are elements of a map, so that changes of a Service do not change rules. No I/O.

use std::fmt;

use super::NftablesConfig;
use super::base::{MARK_CHAIN, endpoints, node_port_endpoints};
use crate::plan::{Masquerade, Protocol, Scheduler};

/// The first endpoint number for [`ClientScope::Outside`]. The numbers for other clients begin at 0.
pub(super) const OUTSIDE_OFFSET: u32 = 1 << 16;
/// A constant seed, so that all nodes choose the same endpoint, also after a restart.
const HASH_SEED: &str = "0x1";

/// The clients of a chain, and whether they are masqueraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ClientScope {
    /// All clients; clients outside the pod range are masqueraded.
    Cluster,
    /// All clients; all are masqueraded.
    External,
    /// Clients outside of the cluster that connect to local endpoints; they are not masqueraded.
    Outside,
}

impl From<Masquerade> for ClientScope {
    fn from(masquerade: Masquerade) -> Self {
        match masquerade {
            Masquerade::External => ClientScope::Cluster,
            Masquerade::All => ClientScope::External,
        }
    }
}

impl ClientScope {
    /// The rule that marks packets for masquerading, if any.
    pub(super) fn mark(self, config: &NftablesConfig) -> Option<String> {
        match (self, config.cluster_cidr) {
            (ClientScope::Outside, _) => None,
            (ClientScope::Cluster, Some(pods)) => {
                Some(format!("{} saddr != {pods} jump {MARK_CHAIN}", config.ip()))
            }
            _ => Some(format!("jump {MARK_CHAIN}")),
        }
    }
}

/// A chain that chooses one of `endpoint_count` endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EndpointChain {
    pub(super) clients: ClientScope,
    pub(super) protocol: Protocol,
    /// Whether the choice depends on the source address, instead of being random.
    pub(super) by_source: bool,
    pub(super) is_node_port: bool,
    pub(super) count: usize,
}

/// The name of the chain, as in `cluster-tcp-random-2` or `node-external-udp-hash-3`.
impl fmt::Display for EndpointChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = if self.is_node_port { "node-" } else { "" };
        let clients = match self.clients {
            ClientScope::Cluster => "cluster",
            ClientScope::External => "external",
            ClientScope::Outside => "outside",
        };
        let method = if self.by_source { "hash" } else { "random" };
        let protocol = self.protocol.name();
        write!(f, "{node}{clients}-{protocol}-{method}-{}", self.count)
    }
}

impl EndpointChain {
    pub(super) fn rules(&self, config: &NftablesConfig) -> Vec<String> {
        let (ip, port) = (config.ip(), format!("{} dport", self.protocol.name()));
        let (key, map) = if self.is_node_port {
            (port, node_port_endpoints(self.protocol))
        } else {
            (format!("{ip} daddr . {port}"), endpoints(self.protocol))
        };
        let offset = match self.clients {
            ClientScope::Outside => format!(" offset {OUTSIDE_OFFSET}"),
            ClientScope::Cluster | ClientScope::External => String::new(),
        };
        let dnat = |number: String| format!("dnat to {key} . {number}{offset} map @{map}");
        let number = if self.by_source {
            format!("jhash {ip} saddr mod {} seed {HASH_SEED}", self.count)
        } else {
            format!("numgen random mod {}", self.count)
        };
        let mut rules: Vec<String> = self.clients.mark(config).into_iter().collect();
        rules.push(dnat(number));
        if self.count > 1 {
            // A fallback: while the number of endpoints shrinks, a packet can get the number of a removed endpoint.
            rules.push(dnat("numgen random mod 1".to_owned()));
        }
        rules
    }
}

/// Whether the scheduler chooses by the source address. Other schedulers of IPVS need the number of connections, or are equivalent to a random
/// choice.
pub(super) fn by_source(scheduler: Scheduler) -> bool {
    matches!(scheduler, Scheduler::Sh | Scheduler::Mh)
}

/// Whether the backend implements the scheduler.
pub(super) fn supports(scheduler: Scheduler) -> bool {
    by_source(scheduler) || scheduler == Scheduler::Default
}
