//! The fields of Nodes and EndpointSlices that the pod network reads, and the annotations that it
//! writes. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_api::core_v1::NodeAddressType;
use kontiki_api::model;
use kontiki_base::IpFamily;
use kontiki_host::WireGuardPublicKey;
use kontiki_json::Value;
use kontiki_reconcile::sites::{EXTERNAL_ADDRESS_ANNOTATION, Location, SITE_ANNOTATION};
use kontiki_reconcile::views::PeerNodeView;

use crate::flannel::{self, FlannelLease};
use crate::site_policy::{SITE_POLICY_ANNOTATION, SitePolicy};
use crate::underlay::mtu_bytes_min;
use crate::wireguard_key;
use kontiki_config::NetworkMode;

/// The annotation with a node's mode.
pub const MODE_ANNOTATION: &str = "kontiki.dev/pod-network-mode";
/// The annotation with the MTU of a node's pods, in bytes.
pub const MTU_ANNOTATION: &str = "kontiki.dev/pod-network-mtu";
/// The annotation with the public key of a node in mode `wireguard`, in base64.
pub const WIREGUARD_KEY_ANNOTATION: &str = "kontiki.dev/wireguard-public-key";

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
    /// Where the node is, in the family of tunnel packets.
    pub(crate) location: Option<Location>,
    /// Whether its kubelet has stopped reporting.
    pub(crate) is_unreachable: bool,
    /// The node's mode; `None` until that node has written the annotation.
    pub(crate) mode: Option<NetworkMode>,
    /// The MTU of the node's pods; `None` until that node has written the annotation.
    pub(crate) mtu_bytes: Option<u32>,
    /// The node's public key; `None` unless that node has written the annotation in mode
    /// `wireguard`.
    pub(crate) wireguard_key: Option<WireGuardPublicKey>,
    pub(crate) site_policy: SitePolicy,
    pub(crate) flannel_lease: Option<FlannelLease>,
}

/// Whether this node and `other` are equal in all fields that the pod network uses.
pub(crate) fn has_same_network_fields(node: &PeerNodeView, other: &PeerNodeView) -> bool {
    let (annotations, other_annotations) =
        (&node.metadata.annotations, &other.metadata.annotations);
    node.is_equivalent(other)
        && node.metadata.creation_timestamp == other.metadata.creation_timestamp
        && node.is_unreachable() == other.is_unreachable()
        && [
            MODE_ANNOTATION,
            MTU_ANNOTATION,
            WIREGUARD_KEY_ANNOTATION,
            SITE_ANNOTATION,
            SITE_POLICY_ANNOTATION,
            EXTERNAL_ADDRESS_ANNOTATION,
        ]
        .iter()
        .chain(&flannel::ANNOTATIONS)
        .all(|a| annotations.get(*a) == other_annotations.get(*a))
}

fn address(node: &PeerNodeView, family: IpFamily) -> Option<IpAddr> {
    let mut internal = node
        .status
        .addresses
        .iter()
        .filter(|a| a.kind == NodeAddressType::InternalIP);
    internal.find_map(|a| family.parse_in_family(&a.address))
}

/// The node as part of the pod network of a family; `None` without a valid pod range.
/// `tunnel_family` is the family of tunnel packets.
pub(crate) fn network_node(
    node: &PeerNodeView,
    family: IpFamily,
    tunnel_family: IpFamily,
) -> Option<NetworkNode> {
    let annotation = |name| node.metadata.annotations.get(name);
    Some(NetworkNode {
        name: node.metadata.name.clone(),
        creation_timestamp: node.metadata.creation_timestamp.clone().unwrap_or_default(),
        pod_cidr: node.pod_range(family)?,
        address: address(node, family),
        location: address(node, tunnel_family)
            .map(|ip| Location::annotated(ip, &node.metadata.annotations)),
        is_unreachable: node.is_unreachable(),
        mode: annotation(MODE_ANNOTATION).and_then(|m| NetworkMode::from_name(m)),
        mtu_bytes: annotation(MTU_ANNOTATION)
            .and_then(|m| m.parse().ok())
            .filter(|m| *m >= mtu_bytes_min(family)),
        wireguard_key: annotation(WIREGUARD_KEY_ANNOTATION)
            .and_then(|key| wireguard_key::parse_public(key)),
        site_policy: site_policy(node),
        flannel_lease: flannel_lease(node, family),
    })
}

fn has_mode(node: &PeerNodeView) -> bool {
    node.metadata.annotations.contains_key(MODE_ANNOTATION)
}

pub(crate) fn flannel_lease(node: &PeerNodeView, family: IpFamily) -> Option<FlannelLease> {
    FlannelLease::read(&node.metadata.annotations, has_mode(node), family)
}

pub(crate) fn site_policy(node: &PeerNodeView) -> SitePolicy {
    let annotations = &node.metadata.annotations;
    let annotation = annotations.get(SITE_POLICY_ANNOTATION).map(String::as_str);
    SitePolicy::published(annotation, has_mode(node))
}

/// The patch for the annotations of this node; `None` if they are up to date. Without
/// `flannel_leases`, those of flannel stay as they are.
pub(crate) fn annotation_patch(
    node: &PeerNodeView,
    location: &Location,
    mode: NetworkMode,
    mtu_bytes: u32,
    key: Option<WireGuardPublicKey>,
    site_policy: SitePolicy,
    flannel_leases: Option<&[FlannelLease]>,
) -> Option<Value> {
    let of_flannel = flannel_leases.map_or_default(|leases| {
        flannel::annotations(&node.metadata.annotations, has_mode(node), leases)
    });
    let desired = [
        (SITE_POLICY_ANNOTATION, Some(site_policy.name().to_owned())),
        (MODE_ANNOTATION, Some(mode.to_string())),
        (MTU_ANNOTATION, Some(mtu_bytes.to_string())),
        (
            WIREGUARD_KEY_ANNOTATION,
            key.map(wireguard_key::format_public),
        ),
    ];
    let changes: BTreeMap<&str, Option<String>> = desired
        .into_iter()
        .chain(location.annotations())
        .chain(of_flannel)
        .filter(|(name, value)| node.metadata.annotations.get(*name) != value.as_ref())
        .collect();
    (!changes.is_empty()).then(|| model!(core_v1::Node, {"metadata": {"annotations": changes}}))
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn node(value: Value) -> PeerNodeView {
        kontiki_json::from_value(value).expect("a node")
    }

    #[test]
    fn a_node_without_a_range_is_not_part_of_the_network() {
        assert_eq!(
            network_node(
                &node(json!({"metadata": {"name": "a"}, "spec": {}})),
                IpFamily::V4,
                IpFamily::V4
            ),
            None
        );
        let n = node(json!({
            "metadata": {"name": "a", "annotations": {MODE_ANNOTATION: "host-gw", MTU_ANNOTATION: "1500", SITE_POLICY_ANNOTATION: "refused"}},
            "spec": {"podCIDR": "10.244.1.0/24"},
            "status": {"addresses": [{"type": "Hostname", "address": "a"}, {"type": "InternalIP", "address": "fd00::1"},
                {"type": "InternalIP", "address": "192.0.2.1"}]},
        }));
        let m = network_node(&n, IpFamily::V4, IpFamily::V4).expect("it has a range");
        assert_eq!(m.address, Some(IpAddr::from([192, 0, 2, 1])));
        assert_eq!(
            (m.mode, m.mtu_bytes),
            (Some(NetworkMode::HostGw), Some(1500))
        );
        let location = m.location.expect("it has an address");
        assert_eq!(
            annotation_patch(
                &n,
                &location,
                NetworkMode::HostGw,
                1500,
                None,
                m.site_policy,
                Some(&[])
            ),
            None
        );
        let patch = json!({"metadata": {"annotations": {MTU_ANNOTATION: "1450"}}});
        assert_eq!(
            annotation_patch(
                &n,
                &location,
                NetworkMode::HostGw,
                1450,
                None,
                m.site_policy,
                Some(&[])
            ),
            Some(patch)
        );
    }
}
