//! The fields of Nodes that determine the addresses in the status of Ingresses and Gateways. No
//! I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_api::ObjectMeta;
use kontiki_api::core_v1::NodeAddressType;
use kontiki_api::host_claims::list_items;
use kontiki_api::reserved_ports::GATEWAY_PORTS_ANNOTATION;
use kontiki_api::well_known::{GATEWAY_NODE_ROLE_ANNOTATION, NODE_ROLE_LABEL_PREFIX};
use kontiki_base::IpFamily;
use kontiki_reconcile::views::NodeView;

use crate::config::SocketPort;

/// An address of a node, with the ports that its gateway serves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeGatewayAddress {
    /// The address for clients.
    pub(crate) ip: IpAddr,
    pub(crate) ports: BTreeSet<SocketPort>,
    /// The address for other nodes.
    pub(crate) internal_ip: IpAddr,
    pub(crate) node: String,
}

/// Whether the node has the role that an IngressClass or a GatewayClass asks for, if any.
pub(crate) fn serves(node: &NodeView, class: &ObjectMeta) -> bool {
    let role = class.annotations.get(GATEWAY_NODE_ROLE_ANNOTATION);
    role.is_none_or(|role| {
        node.metadata
            .labels
            .contains_key(&format!("{NODE_ROLE_LABEL_PREFIX}{role}"))
    })
}

/// The labels with the node's roles.
pub(crate) fn roles(node: &NodeView) -> Vec<String> {
    let labels = node.metadata.labels.keys();
    labels
        .filter(|label| label.starts_with(NODE_ROLE_LABEL_PREFIX))
        .cloned()
        .collect()
}

/// The node's address for clients in each address family, with the ports that its gateway
/// serves. Empty if the node is not ready or serves no ports.
pub(crate) fn addresses_with_served_ports(node: &NodeView) -> Vec<NodeGatewayAddress> {
    let annotation = node.metadata.annotations.get(GATEWAY_PORTS_ANNOTATION);
    let ports = list_items(annotation.map_or("", String::as_str));
    let ports = BTreeSet::from_iter(ports.filter_map(|p| SocketPort::try_from(p.to_owned()).ok()));
    if !node.is_ready()
        || node.is_excluded_from_load_balancers()
        || node.metadata.is_deleting()
        || ports.is_empty()
    {
        return Vec::new();
    }
    let address = |family: IpFamily| {
        let ip = node.client_address(family)?;
        Some(NodeGatewayAddress {
            ip,
            ports: ports.clone(),
            internal_ip: node
                .address(NodeAddressType::InternalIP, family)
                .unwrap_or(ip),
            node: node.metadata.name.clone(),
        })
    };
    IpFamily::ALL.into_iter().filter_map(address).collect()
}
