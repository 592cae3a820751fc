//! The fields of Nodes and EndpointSlices that the pod network reads, and the annotations that it
//! writes. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use kontiki_base::IpFamily;
use kontiki_host::WireGuardPublicKey;
use kontiki_reconcile::View;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::mode::NetworkMode;
use crate::underlay::mtu_bytes_min;
use crate::wireguard_key;

/// The annotation with a node's mode.
pub const MODE_ANNOTATION: &str = "kontiki.dev/pod-network-mode";
/// The annotation with the MTU of a node's pods, in bytes.
pub const MTU_ANNOTATION: &str = "kontiki.dev/pod-network-mtu";
/// The annotation with the public key of a node in mode `wireguard`, in base64.
pub const WIREGUARD_KEY_ANNOTATION: &str = "kontiki.dev/wireguard-public-key";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeView {
    metadata: ObjectMeta,
    spec: NodeSpecView,
    status: NodeStatusView,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct NodeSpecView {
    #[serde(rename = "podCIDR")]
    pod_cidr: String,
    #[serde(rename = "podCIDRs", deserialize_with = "null_is_default")]
    pod_cidrs: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct NodeStatusView {
    #[serde(deserialize_with = "null_is_default")]
    addresses: Vec<NodeAddressView>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct NodeAddressView {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

/// The endpoints of the Service `kubernetes`: the masters.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MasterEndpoints {
    metadata: ObjectMeta,
    #[serde(deserialize_with = "null_is_default")]
    endpoints: Vec<Endpoint>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Endpoint {
    addresses: Vec<String>,
}

impl View for MasterEndpoints {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl MasterEndpoints {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let all = self.endpoints.iter().flat_map(|e| &e.addresses);
        all.filter_map(|a| a.parse().ok())
    }
}

impl View for NodeView {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

/// A node with a pod range, in one family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NetworkNode {
    pub(crate) name: String,
    /// `metadata.creationTimestamp`; empty if it is missing.
    pub(crate) creation_timestamp: String,
    /// The node's pod range.
    pub(crate) pod_cidr: IpNet,
    /// The node's internal address; `None` until its kubelet has reported it.
    pub(crate) address: Option<IpAddr>,
    /// The node's internal address in the family of tunnel packets.
    pub(crate) tunnel_address: Option<IpAddr>,
    /// The node's mode; `None` until that node has written the annotation.
    pub(crate) mode: Option<NetworkMode>,
    /// The MTU of the node's pods; `None` until that node has written the annotation.
    pub(crate) mtu_bytes: Option<u32>,
    /// The node's public key; `None` unless that node has written the annotation in mode
    /// `wireguard`.
    pub(crate) wireguard_key: Option<WireGuardPublicKey>,
}

impl NodeView {
    /// `spec.podCIDR`; empty until controllers have allocated it.
    pub(crate) fn pod_cidr(&self) -> &str {
        &self.spec.pod_cidr
    }

    /// Whether this node and `other` are equal in all fields that the pod network uses.
    pub(crate) fn has_same_network_fields(&self, other: &NodeView) -> bool {
        let (annotations, other_annotations) =
            (&self.metadata.annotations, &other.metadata.annotations);
        (&self.spec, &self.status) == (&other.spec, &other.status)
            && self.metadata.creation_timestamp == other.metadata.creation_timestamp
            && [MODE_ANNOTATION, MTU_ANNOTATION, WIREGUARD_KEY_ANNOTATION]
                .iter()
                .all(|a| annotations.get(*a) == other_annotations.get(*a))
    }

    /// The node's pod range in this address family, if it has a valid one.
    pub(crate) fn pod_range(&self, family: IpFamily) -> Option<IpNet> {
        let mut all = self.spec.pod_cidrs.iter().chain([&self.spec.pod_cidr]);
        all.find_map(|r| family.parse_in_family::<IpNet>(r))
            .map(|r| r.trunc())
    }

    /// All addresses of the node in a family, from which its packets can come.
    pub(crate) fn addresses(&self, family: IpFamily) -> impl Iterator<Item = IpAddr> {
        self.status
            .addresses
            .iter()
            .filter_map(move |a| family.parse_in_family(&a.address))
    }

    fn address(&self, family: IpFamily) -> Option<IpAddr> {
        let mut internal = self
            .status
            .addresses
            .iter()
            .filter(|a| a.kind == "InternalIP");
        internal.find_map(|a| family.parse_in_family(&a.address))
    }

    /// The node as part of the pod network of a family; `None` without a valid pod range.
    /// `tunnel_family` is the family of tunnel packets.
    pub(crate) fn network_node(
        &self,
        family: IpFamily,
        tunnel_family: IpFamily,
    ) -> Option<NetworkNode> {
        let annotation = |name| self.metadata.annotations.get(name);
        Some(NetworkNode {
            name: self.metadata.name.clone(),
            creation_timestamp: self.metadata.creation_timestamp.clone().unwrap_or_default(),
            pod_cidr: self.pod_range(family)?,
            address: self.address(family),
            tunnel_address: self.address(tunnel_family),
            mode: annotation(MODE_ANNOTATION).and_then(|m| m.parse().ok()),
            mtu_bytes: annotation(MTU_ANNOTATION)
                .and_then(|m| m.parse().ok())
                .filter(|m| *m >= mtu_bytes_min(family)),
            wireguard_key: annotation(WIREGUARD_KEY_ANNOTATION)
                .and_then(|key| wireguard_key::parse_public(key)),
        })
    }

    /// The patch for the annotations of this node; `None` if they are up to date.
    pub(crate) fn annotation_patch(
        &self,
        mode: NetworkMode,
        mtu_bytes: u32,
        key: Option<WireGuardPublicKey>,
    ) -> Option<Value> {
        let desired = [
            (MODE_ANNOTATION, Some(mode.to_string())),
            (MTU_ANNOTATION, Some(mtu_bytes.to_string())),
            (
                WIREGUARD_KEY_ANNOTATION,
                key.map(wireguard_key::format_public),
            ),
        ];
        let changes: BTreeMap<&str, Option<String>> = desired
            .into_iter()
            .filter(|(name, value)| self.metadata.annotations.get(*name) != value.as_ref())
            .collect();
        (!changes.is_empty()).then(|| json!({"metadata": {"annotations": changes}}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(value: Value) -> NodeView {
        serde_json::from_value(value).expect("a node")
    }

    #[test]
    fn a_node_without_a_range_is_not_part_of_the_network() {
        assert_eq!(
            node(json!({"metadata": {"name": "a"}, "spec": {}}))
                .network_node(IpFamily::V4, IpFamily::V4),
            None
        );
        let n = node(json!({
            "metadata": {"name": "a", "annotations": {MODE_ANNOTATION: "host-gw", MTU_ANNOTATION: "1500"}},
            "spec": {"podCIDR": "10.244.1.0/24"},
            "status": {"addresses": [{"type": "Hostname", "address": "a"}, {"type": "InternalIP", "address": "fd00::1"},
                {"type": "InternalIP", "address": "192.0.2.1"}]},
        }));
        let m = n
            .network_node(IpFamily::V4, IpFamily::V4)
            .expect("it has a range");
        assert_eq!(m.address, Some(IpAddr::from([192, 0, 2, 1])));
        assert_eq!(
            (m.mode, m.mtu_bytes),
            (Some(NetworkMode::HostGw), Some(1500))
        );
        assert_eq!(n.annotation_patch(NetworkMode::HostGw, 1500, None), None);
        let patch = json!({"metadata": {"annotations": {MTU_ANNOTATION: "1450"}}});
        assert_eq!(
            n.annotation_patch(NetworkMode::HostGw, 1450, None),
            Some(patch)
        );
    }
}
