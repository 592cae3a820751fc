//! A reference model for tests: evaluates the documented NetworkPolicy semantics for one packet,
//! directly from the API objects.
//!
//! `NODE` is the node that enforces the policies, and `POD_RANGE` is its pod range.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_api::labels::LabelSelector;

use super::{GATEWAY, NODE, POD_RANGE};
use crate::plan::ObjectName;
use crate::views::{PeerNodeView, PeerView, PodView, PolicyView, PortOrName, PortView, RuleView};

type Labels = BTreeMap<String, String>;

/// The first packet of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub(super) source: IpAddr,
    pub(super) destination: IpAddr,
    pub(super) protocol: &'static str,
    pub(super) port: u16,
}

#[derive(Debug, Default)]
pub(super) struct Cluster {
    policies: BTreeMap<ObjectName, PolicyView>,
    namespaces: BTreeMap<String, Labels>,
    pods: BTreeMap<ObjectName, Arc<PodView>>,
    node: Option<PeerNodeView>,
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    let equal = selector.match_labels.iter();
    let mut equal = equal.map(|(k, v)| labels.get(k) == Some(v));
    let mut expressions = selector.match_expressions.iter().map(|e| {
        let value = labels.get(&e.key);
        match e.operator.as_str() {
            "In" => value.is_some_and(|v| e.values.contains(v)),
            "NotIn" => !value.is_some_and(|v| e.values.contains(v)),
            "Exists" => value.is_some(),
            other => panic!("{other} is not generated"),
        }
    });
    equal.all(|m| m) && expressions.all(|m| m)
}

/// The gateway counts as a pod without labels in a namespace of its own.
fn selects_gateway(peer: &PeerView) -> bool {
    let name = ("kubernetes.io/metadata.name", "gateway.kontiki.dev");
    let labels = Labels::from([(name.0.to_owned(), name.1.to_owned())]);
    let namespaces = peer.namespace_selector.as_ref();
    let pods = peer.pod_selector.as_ref();
    namespaces.is_some_and(|s| matches(s, &labels))
        && pods.is_none_or(|s| matches(s, &Labels::new()))
}

impl Cluster {
    pub(super) fn set_policy(&mut self, name: ObjectName, policy: Option<PolicyView>) {
        set(&mut self.policies, name, policy);
    }

    pub(super) fn set_namespace(&mut self, name: String, labels: Option<Labels>) {
        set(&mut self.namespaces, name, labels);
    }

    pub(super) fn set_node(&mut self, node: Option<PeerNodeView>) {
        self.node = node;
    }

    pub(super) fn set_pod(&mut self, name: ObjectName, pod: Option<Arc<PodView>>) {
        set(&mut self.pods, name, pod);
    }

    /// The pod with this address; the newest, if there are several.
    fn pod_with_address(&self, ip: IpAddr) -> Option<&PodView> {
        let all = self.pods.iter();
        let at = all.filter(|(_, p)| p.has_own_addresses && p.addresses.contains(&ip));
        let newest = at.max_by_key(|(name, p)| (p.metadata.creation_timestamp.clone(), *name));
        newest.map(|(_, p)| &**p)
    }

    pub(super) fn allows(&self, packet: &Packet) -> bool {
        // A pod can always reach itself.
        let is_restricted = |ip| !self.pod_allows(ip, packet);
        let (from, to) = (packet.source, packet.destination);
        !(is_restricted(from) || is_restricted(to))
            || (from == to && self.pod_with_address(from).is_some())
    }

    /// Whether the policies of the pod with this address allow the packet, which is from or to it.
    fn pod_allows(&self, ip: IpAddr, packet: &Packet) -> bool {
        let Some(pod) = self.pod_with_address(ip) else {
            let range: IpNet = POD_RANGE.parse().expect("a range");
            return !range.contains(&ip);
        };
        if pod.node_name != NODE {
            return true;
        }
        let mut directions = Vec::new();
        if packet.source == ip {
            directions.push(("Egress", packet.destination));
        }
        if packet.destination == ip {
            directions.push(("Ingress", packet.source));
        }
        directions
            .into_iter()
            .all(|(direction, peer)| self.pod_allows_in_direction(direction, pod, peer, packet))
    }

    fn pod_allows_in_direction(
        &self,
        direction: &str,
        pod: &PodView,
        peer: IpAddr,
        packet: &Packet,
    ) -> bool {
        let mut is_isolated = false;
        for (name, policy) in &self.policies {
            let spec = &policy.spec;
            let rules = if direction == "Egress" {
                &spec.egress
            } else {
                &spec.ingress
            };
            let applies = match &*spec.policy_types {
                [] => direction == "Ingress" || !spec.egress.is_empty(),
                types => types.iter().any(|t| t.as_str() == direction),
            };
            if name.namespace != pod.metadata.namespace
                || !applies
                || !matches(&spec.pod_selector, &pod.metadata.labels)
            {
                continue;
            }
            is_isolated = true;
            if rules
                .iter()
                .any(|r| self.rule_allows(r, &name.namespace, peer, packet))
            {
                return true;
            }
        }
        !is_isolated
    }

    fn rule_allows(&self, rule: &RuleView, namespace: &str, peer: IpAddr, packet: &Packet) -> bool {
        let mut peers = rule.peers.iter();
        let mut ports = rule.ports.iter();
        let is_gateway = self.node.is_some() && peer == GATEWAY && peer == packet.source;
        let is_peer = |p| self.matches_peer(p, namespace, peer) || is_gateway && selects_gateway(p);
        (rule.peers.is_empty() || peers.any(is_peer))
            && (rule.ports.is_empty() || ports.any(|p| self.matches_port(p, packet)))
    }

    fn matches_peer(&self, peer: &PeerView, namespace: &str, ip: IpAddr) -> bool {
        if let Some(block) = &peer.ip_block {
            let contains = |ip: IpAddr| {
                let is_in = |cidr: &String| cidr.parse::<IpNet>().expect("a block").contains(&ip);
                is_in(&block.cidr) && !block.except.iter().any(is_in)
            };
            // The first address of a node's pod range is the node's source address on the VXLAN
            // link. It and the gateway also match if the block has an address of the node.
            let node = self.node.as_ref();
            let node = node.filter(|n| {
                n.pod_range(kontiki_base::IpFamily::V4)
                    .is_some_and(|r| r.network() == ip || ip == GATEWAY)
            });
            return contains(ip)
                || node.is_some_and(|n| n.addresses(kontiki_base::IpFamily::V4).any(contains));
        }
        let Some(pod) = self.pod_with_address(ip) else {
            return false;
        };
        let pod_namespace = &pod.metadata.namespace;
        let in_namespace = match &peer.namespace_selector {
            None => pod_namespace == namespace,
            Some(s) => self
                .namespaces
                .get(pod_namespace)
                .is_some_and(|l| matches(s, l)),
        };
        let selected = peer.pod_selector.as_ref();
        in_namespace && selected.is_none_or(|s| matches(s, &pod.metadata.labels))
    }

    fn matches_port(&self, port: &PortView, packet: &Packet) -> bool {
        let protocol = port
            .protocol
            .or(kontiki_api::core_v1::Protocol::TCP)
            .as_str()
            .to_lowercase();
        if protocol != packet.protocol {
            return false;
        }
        match &port.port {
            None => true,
            Some(PortOrName::Number(first)) => {
                let last = port.end_port.unwrap_or(*first);
                (*first..=last).contains(&i64::from(packet.port))
            }
            Some(PortOrName::Name(name)) => {
                let pod = self.pod_with_address(packet.destination);
                let mut ports = pod.iter().flat_map(|p| &p.ports);
                ports.any(|p| {
                    (p.protocol.name(), &p.name, p.port) == (packet.protocol, name, packet.port)
                })
            }
        }
    }
}
