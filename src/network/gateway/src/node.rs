//! The fields of Nodes that determine the addresses in the status of Ingresses and Gateways. No
//! I/O.

use std::net::IpAddr;

use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use kontiki_api::well_known::{
    EXCLUDE_FROM_LOAD_BALANCERS, GATEWAY_NODE_ROLE_ANNOTATION, NODE_ROLE_LABEL_PREFIX,
};
use kontiki_base::IpFamily;
use kontiki_reconcile::View;
use serde::Deserialize;

use kontiki_api::reserved_ports::{self, GATEWAY_PORTS_ANNOTATION};

/// A Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeView {
    /// The Node's metadata.
    pub(crate) metadata: ObjectMeta,
    /// The Node's status.
    #[serde(deserialize_with = "null_is_default")]
    pub(crate) status: NodeStatus,
}

/// `NodeStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeStatus {
    #[serde(deserialize_with = "null_is_default")]
    pub(crate) addresses: Vec<NodeAddress>,
    #[serde(deserialize_with = "null_is_default")]
    pub(crate) conditions: Vec<NodeCondition>,
}

/// `NodeAddress`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeAddress {
    #[serde(rename = "type")]
    pub(crate) type_: String,
    pub(crate) address: String,
}

/// `NodeCondition`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeCondition {
    #[serde(rename = "type")]
    pub(crate) type_: String,
    pub(crate) status: String,
}

/// An address of a node, with the ports that its gateway serves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeGatewayAddress {
    pub(crate) ip: IpAddr,
    pub(crate) ports: Vec<u16>,
}

impl View for NodeView {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl NodeView {
    /// Whether the node has the role that an IngressClass or a GatewayClass asks for, if any.
    pub(crate) fn serves(&self, class: &ObjectMeta) -> bool {
        let role = class.annotations.get(GATEWAY_NODE_ROLE_ANNOTATION);
        role.is_none_or(|role| {
            self.metadata
                .labels
                .contains_key(&format!("{NODE_ROLE_LABEL_PREFIX}{role}"))
        })
    }

    /// The labels with the node's roles.
    pub(crate) fn roles(&self) -> Vec<String> {
        let labels = self.metadata.labels.keys();
        labels
            .filter(|label| label.starts_with(NODE_ROLE_LABEL_PREFIX))
            .cloned()
            .collect()
    }

    /// The node's address for clients in each address family, with the ports that its gateway
    /// serves. Empty if the node is not ready or serves no ports.
    pub(crate) fn addresses_with_served_ports(&self) -> Vec<NodeGatewayAddress> {
        let mut conditions = self.status.conditions.iter();
        let is_ready = conditions.any(|c| c.type_ == "Ready" && c.status == "True");
        let is_excluded = self
            .metadata
            .labels
            .contains_key(EXCLUDE_FROM_LOAD_BALANCERS);
        let ports = reserved_ports::in_annotation(&self.metadata, GATEWAY_PORTS_ANNOTATION);
        let ports = Vec::from_iter(ports);
        if !is_ready || is_excluded || self.metadata.is_deleting() || ports.is_empty() {
            return Vec::new();
        }
        let address = |family: IpFamily| {
            ["ExternalIP", "InternalIP"].into_iter().find_map(|type_| {
                let mut all = self.status.addresses.iter().filter(|a| a.type_ == type_);
                all.find_map(|a| family.parse_in_family(&a.address))
            })
        };
        let addresses = IpFamily::ALL.into_iter().filter_map(address);
        addresses
            .map(|ip| NodeGatewayAddress {
                ip,
                ports: ports.clone(),
            })
            .collect()
    }
}
