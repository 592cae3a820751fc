//! Generates the nftables chains that choose an endpoint. All frontends (addresses and ports of
//! Services) with the same number of endpoints and the same options share a chain. The endpoints
//! are elements of a map, so that changes of a Service do not change rules. No I/O.

use std::fmt;

use super::NftablesConfig;
use super::static_rules::{ClientScope, dnat_rule};
use crate::plan::{Protocol, Scheduler};

/// The first endpoint number for [`ClientScope::OutsideUnmasqueraded`]. The numbers for other
/// clients begin at 0.
pub(super) const OUTSIDE_ENDPOINT_OFFSET: u32 = 1 << 16;
/// A constant seed, so that all nodes choose the same endpoint, also after a restart.
const HASH_SEED: &str = "0x1";

/// A chain that chooses one of `endpoint_count` endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EndpointChain {
    pub(super) clients: ClientScope,
    pub(super) protocol: Protocol,
    /// Whether the choice depends on the source address, instead of being random.
    pub(super) hashes_source: bool,
    pub(super) is_node_port: bool,
    pub(super) endpoint_count: usize,
}

/// The name of the chain, as in `cluster-tcp-random-2` or `node-external-udp-hash-3`.
impl fmt::Display for EndpointChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = if self.is_node_port { "node-" } else { "" };
        let clients = match self.clients {
            ClientScope::AllWithNonPodsMasqueraded => "cluster",
            ClientScope::AllMasqueraded => "external",
            ClientScope::OutsideUnmasqueraded => "outside",
        };
        let method = if self.hashes_source { "hash" } else { "random" };
        let protocol = self.protocol.name();
        write!(
            f,
            "{node}{clients}-{protocol}-{method}-{}",
            self.endpoint_count
        )
    }
}

impl EndpointChain {
    pub(super) fn rules(&self, config: &NftablesConfig) -> Vec<String> {
        let offset = match self.clients {
            ClientScope::OutsideUnmasqueraded => format!(" offset {OUTSIDE_ENDPOINT_OFFSET}"),
            ClientScope::AllWithNonPodsMasqueraded | ClientScope::AllMasqueraded => String::new(),
        };
        let dnat = |number: String| {
            let number = number + &offset;
            dnat_rule(config, self.protocol, self.is_node_port, &number)
        };
        let (ip, count) = (config.nft_family(), self.endpoint_count);
        let number = if self.hashes_source {
            format!("jhash {ip} saddr mod {count} seed {HASH_SEED}")
        } else {
            format!("numgen random mod {count}")
        };
        let mut rules = Vec::from_iter(self.clients.masquerade_mark_rule(config));
        rules.push(dnat(number));
        if count > 1 {
            // A fallback: while the number of endpoints shrinks, a packet can get the number of a
            // removed endpoint.
            rules.push(dnat("numgen random mod 1".to_owned()));
        }
        rules
    }
}

/// Whether the scheduler chooses by the source address. Other schedulers of IPVS need the number of
/// connections, or are equivalent to a random choice.
pub(super) fn hashes_source_address(scheduler: Scheduler) -> bool {
    matches!(scheduler, Scheduler::Sh | Scheduler::Mh)
}

/// Whether the backend implements the scheduler.
pub(super) fn supports(scheduler: Scheduler) -> bool {
    hashes_source_address(scheduler) || scheduler == Scheduler::Default
}
