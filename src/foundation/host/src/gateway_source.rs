//! The source address of the built-in gateway's connections to pods of other nodes. The pod network
//! sets it, and NetworkPolicies recognize the gateway by it.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::ip::nth_address;

/// The UID and GID of the gateway's proxy process, which no account uses.
pub const GATEWAY_PROXY_ID: u32 = 65_533;

/// The gateway's address on the node with this pod range. It is that of the bridge, which no pod
/// gets, and which masquerading never uses for packets to another node.
pub fn gateway_source_address(pod_range: IpNet) -> IpAddr {
    nth_address(pod_range, 1)
}
