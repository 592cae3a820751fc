//! The transport that two nodes derive from the modes of their pod networks. No I/O.

use kontiki_config::NetworkMode;

/// How packets travel between two nodes. The transport is the same in both directions, because
/// reverse path filtering expects packets on the link that replies leave through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeTransport {
    /// The other node is the next hop.
    Direct,
    /// Packets are encapsulated.
    Vxlan,
    /// Packets are encapsulated and encrypted.
    WireGuard,
}

impl NodeTransport {
    /// The transport between nodes with two modes; `None` if they have none in common.
    pub(crate) fn between(own: NetworkMode, other: NetworkMode, same_link: bool) -> Option<Self> {
        let direct =
            |m: NetworkMode| matches!(m, NetworkMode::VxlanCrossSubnet | NetworkMode::HostGw);
        if same_link && direct(own) && direct(other) {
            Some(NodeTransport::Direct)
        } else if own.has_vxlan() && other.has_vxlan() {
            Some(NodeTransport::Vxlan)
        } else if own == NetworkMode::WireGuard && other == own {
            Some(NodeTransport::WireGuard)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wireguard_never_falls_back_to_another_transport() {
        for &other in NetworkMode::ALL {
            let expected = (other == NetworkMode::WireGuard).then_some(NodeTransport::WireGuard);
            assert_eq!(
                NodeTransport::between(NetworkMode::WireGuard, other, true),
                expected
            );
        }
    }

    #[test]
    fn both_nodes_choose_the_same_transport() {
        for &a in NetworkMode::ALL {
            for &b in NetworkMode::ALL {
                for same_link in [true, false] {
                    assert_eq!(
                        NodeTransport::between(a, b, same_link),
                        NodeTransport::between(b, a, same_link),
                        "{a} {b}"
                    );
                }
            }
        }
        let transport = |a: NetworkMode, b, same_link| NodeTransport::between(a, b, same_link);
        assert_eq!(
            transport(NetworkMode::Vxlan, NetworkMode::Vxlan, true),
            Some(NodeTransport::Vxlan)
        );
        let mixed = NetworkMode::VxlanCrossSubnet;
        assert_eq!(transport(mixed, mixed, true), Some(NodeTransport::Direct));
        assert_eq!(transport(mixed, mixed, false), Some(NodeTransport::Vxlan));
        // The mode of a cluster is changed node by node.
        assert_eq!(
            transport(mixed, NetworkMode::HostGw, true),
            Some(NodeTransport::Direct)
        );
        assert_eq!(
            transport(mixed, NetworkMode::Vxlan, true),
            Some(NodeTransport::Vxlan)
        );
        assert_eq!(
            transport(NetworkMode::HostGw, NetworkMode::HostGw, false),
            None
        );
        assert_eq!(
            transport(NetworkMode::HostGw, NetworkMode::Vxlan, true),
            None
        );
    }
}
