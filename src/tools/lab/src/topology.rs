//! The nodes of a lab (a local test cluster), with their names and addresses. No I/O.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::{DualStack, IpFamily, ip};
use serde::{Deserialize, Serialize};

use crate::Error;

/// The host part of the address of the supervisor (the process that runs the nodes) in the lab's
/// networks.
pub(crate) const SUPERVISOR_HOST_NUMBER: u8 = 1;
/// The host parts of the addresses of the first master and the first worker.
const FIRST_MASTER_HOST_NUMBER: u8 = 11;
const FIRST_WORKER_HOST_NUMBER: u8 = 51;
/// The host parts of the addresses that fake nodes share. The supervisor's bridge has them.
pub(crate) const FAKE_NODE_HOST_NUMBERS: std::ops::Range<u8> = 201..221;
/// More masters make writes slower, without more fault tolerance.
const MASTERS_MAX: u32 = 7;
/// The maximum number of workers, chosen to fit in the memory of a laptop.
const WORKERS_MAX: u32 = 20;

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// Runs the store, API server, scheduler and controllers.
    Master,
    /// Runs the kubelet, service proxy and DNS.
    Worker,
}

impl std::fmt::Display for NodeRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            NodeRole::Master => "master",
            NodeRole::Worker => "worker",
        })
    }
}

/// A node of a lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeConfig {
    /// The node's name, such as `master-1`.
    pub(crate) name: String,
    pub(crate) role: NodeRole,
    /// The node's address in each IP family.
    pub(crate) address: DualStack<IpAddr>,
    /// The port on 127.0.0.1 that is forwarded to a master's API server; 0 until it is assigned,
    /// and for workers.
    pub(crate) port: u16,
    /// Whether the node has been ready with its current disk.
    #[serde(rename = "settled")]
    pub(crate) has_joined: bool,
}

/// Returns a host's address with the prefix length. The lab uses the documentation ranges (RFC
/// 5737, RFC 3849), which no real network uses. The IPv6 address ends in the same digits as the
/// IPv4 address.
pub(crate) fn address_with_prefix(family: IpFamily, host: u8) -> IpNet {
    let digits = u16::from_str_radix(&host.to_string(), 16).expect("at most three digits");
    match family {
        IpFamily::V4 => IpNet::new_assert([192, 0, 2, host].into(), 24),
        IpFamily::V6 => IpNet::new_assert([0x2001, 0xdb8, 0, 0, 0, 0, 0, digits].into(), 64),
    }
}

/// A constant MAC address for each host, so that ARP entries stay valid after a restart.
pub(crate) fn mac_address(host: u8) -> String {
    format!("02:6b:6f:6e:74:{host:02x}")
}

impl NodeConfig {
    /// The host part of the node's address in the lab's networks.
    pub(crate) fn address_host_part(&self) -> u8 {
        let address = self.address.primary();
        let [.., last] = ip::to_integer(address).to_be_bytes();
        if address.is_ipv4() {
            last
        } else {
            // The hexadecimal digits are read as decimal ones, which reverses
            // `address_with_prefix`.
            last / 16 * 10 + last % 16
        }
    }

    /// The name of the node's link at the bridge.
    pub(crate) fn bridge_port(&self) -> String {
        format!("port{}", self.address_host_part())
    }

    /// The address of the node's API server.
    pub(crate) fn api_address(&self) -> std::net::SocketAddr {
        (self.address.primary(), crate::forward::API_PORT).into()
    }
}

/// Returns the nodes of a new lab.
///
/// # Errors
/// The number of masters or workers is invalid.
pub(crate) fn node_configs(
    masters: u32,
    workers: u32,
    families: DualStack<IpFamily>,
) -> Result<Vec<NodeConfig>, Error> {
    if masters == 0 || masters > MASTERS_MAX {
        return Err(Error::Refused(format!(
            "a lab has 1 to {MASTERS_MAX} masters, not {masters}"
        )));
    }
    if masters.is_multiple_of(2) {
        return Err(Error::Refused(format!(
            "the number of masters must be odd, because one of {masters} would never vote: use {} or {}",
            masters - 1,
            masters + 1
        )));
    }
    if workers > WORKERS_MAX {
        return Err(Error::Refused(format!(
            "a lab has at most {WORKERS_MAX} workers, not {workers}"
        )));
    }
    let nodes_of = |role: NodeRole, count: u32, first: u8| {
        (1..=count).zip(first..).map(move |(n, host)| NodeConfig {
            name: format!("{role}-{n}"),
            role,
            address: families.map(|family| address_with_prefix(family, host).addr()),
            port: 0,
            has_joined: false,
        })
    };
    Ok(
        nodes_of(NodeRole::Master, masters, FIRST_MASTER_HOST_NUMBER)
            .chain(nodes_of(
                NodeRole::Worker,
                workers,
                FIRST_WORKER_HOST_NUMBER,
            ))
            .collect(),
    )
}

/// The content of `/etc/hosts`.
pub(crate) fn hosts_file(nodes: &[NodeConfig]) -> String {
    let localhost = "127.0.0.1 localhost\n".to_owned();
    nodes.iter().fold(localhost, |text, m| {
        format!("{text}{} {}\n", m.address.primary(), m.name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_addresses_and_ports_are_unique() {
        let all = node_configs(MASTERS_MAX, WORKERS_MAX, IpFamily::V6.into())
            .expect("the largest lab is valid");
        let mut seen: Vec<String> = all.iter().map(|m| m.address.to_string()).collect();
        seen.extend(all.iter().map(|m| m.name.clone()));
        seen.extend(all.iter().map(NodeConfig::bridge_port));
        let count = seen.len();
        seen.sort();
        seen.dedup();
        assert_eq!(seen.len(), count);
        assert_eq!(
            (all[0].name.as_str(), all[0].role),
            ("master-1", NodeRole::Master)
        );
        assert_eq!(
            (all[0].address_host_part(), all[0].api_address().to_string()),
            (11, "[2001:db8::11]:6443".into())
        );
        assert_eq!(all.last().expect("some").name, "worker-20");
    }

    #[test]
    fn labs_without_masters_with_an_even_number_or_too_large_are_refused() {
        for (masters, workers) in [(0, 1), (2, 0), (4, 0), (8, 0), (9, 0), (1, 21)] {
            assert!(
                node_configs(masters, workers, DualStack::default()).is_err(),
                "{masters} {workers}"
            );
        }
    }
}
