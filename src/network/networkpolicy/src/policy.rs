//! Converts NetworkPolicies into the form that the nftables rules are generated from: parsed
//! selectors, and ranges without overlap. No I/O.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_api::labels::{LabelSelector, Selector};
use kontiki_api::networking_v1::PolicyType;
use kontiki_base::{IpFamily, ip};
use kontiki_host::Protocol;

use crate::ranges::Ranges;
use crate::views::{IpBlock, PeerView, PodView, PolicySpec, PortOrName, PortView, RuleView};

/// The namespace in which selectors find the built-in gateway. No Namespace can have this name.
const GATEWAY_NAMESPACE: &str = "gateway.kontiki.dev";
/// The label with the name of a Namespace, which the API server sets.
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The labels of all Namespaces, by name.
pub(crate) type LabelsByNamespace = HashMap<String, BTreeMap<String, String>>;

/// The direction of a policy: ingress to the selected pods, or egress from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "the names are upstream's")]
pub(crate) enum Direction {
    Egress,
    Ingress,
}

impl Direction {
    pub(crate) const BOTH: [Direction; 2] = [Direction::Egress, Direction::Ingress];

    /// The name in the nftables table.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Direction::Egress => "egress",
            Direction::Ingress => "ingress",
        }
    }
}

/// The source addresses of a node's own packets, in one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeAddresses {
    /// The addresses in the Node's status.
    pub(crate) addresses: Vec<IpAddr>,
    /// The source address of the node's packets through the VXLAN link.
    pub(crate) pod_network_address: IpAddr,
    /// The source address of the built-in gateway's connections to pods of other nodes.
    pub(crate) gateway_address: IpAddr,
}

/// A policy. A direction without a rule list is not restricted; a direction with an empty list
/// allows nothing.
#[derive(Clone, Debug)]
pub(crate) struct ParsedNetworkPolicy {
    /// No other policy of its plan has had this number.
    pub(crate) version: u64,
    pub(crate) pod_selector: Selector,
    egress: Option<Vec<TrafficRule>>,
    ingress: Option<Vec<TrafficRule>>,
}

impl ParsedNetworkPolicy {
    pub(crate) fn new(
        family: IpFamily,
        namespace: &str,
        spec: &PolicySpec,
        version: u64,
    ) -> ParsedNetworkPolicy {
        let has_type = |kind: PolicyType, default: bool| match &*spec.policy_types {
            [] => default,
            types => types.iter().any(|t| *t == kind),
        };
        let rules = |views: &[RuleView]| {
            views
                .iter()
                .map(|r| TrafficRule::new(family, namespace, r))
                .collect()
        };
        ParsedNetworkPolicy {
            version,
            // An invalid selector selects all pods, so that the namespace is not left unprotected.
            pod_selector: selector(&spec.pod_selector).unwrap_or_default(),
            egress: has_type(PolicyType::Egress, !spec.egress.is_empty())
                .then(|| rules(&spec.egress)),
            ingress: has_type(PolicyType::Ingress, true).then(|| rules(&spec.ingress)),
        }
    }

    pub(crate) fn rules(&self, direction: Direction) -> Option<&[TrafficRule]> {
        match direction {
            Direction::Egress => self.egress.as_deref(),
            Direction::Ingress => self.ingress.as_deref(),
        }
    }
}

fn selector(label_selector: &LabelSelector) -> Option<Selector> {
    label_selector.to_selector().ok()
}

/// The connections that a rule allows. `None` stands for all.
#[derive(Clone, Debug)]
pub(crate) struct TrafficRule {
    pub(crate) ports: Option<Ports>,
    pub(crate) peers: Option<Peers>,
}

impl TrafficRule {
    pub(crate) fn allows_all(&self) -> bool {
        self.ports.is_none() && self.peers.is_none()
    }

    fn new(family: IpFamily, namespace: &str, view: &RuleView) -> TrafficRule {
        TrafficRule {
            ports: (!view.ports.is_empty()).then(|| Ports::new(&view.ports)),
            peers: (!view.peers.is_empty()).then(|| Peers::new(family, namespace, &view.peers)),
        }
    }
}

/// Destination ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ports {
    pub(crate) numbers: BTreeMap<Protocol, Ranges>,
    /// Names, which each destination pod resolves to its own ports.
    pub(crate) names: BTreeSet<(Protocol, String)>,
}

impl Ports {
    fn new(views: &[PortView]) -> Ports {
        let mut ports = Ports::default();
        for view in views {
            let Some(protocol) = Protocol::parse(view.protocol.as_str()) else {
                continue;
            };
            let (first, last) = match &view.port {
                Some(PortOrName::Name(name)) => {
                    ports.names.insert((protocol, name.clone()));
                    continue;
                }
                Some(PortOrName::Number(first)) => (*first, view.end_port.unwrap_or(*first)),
                None => (0, i64::from(u16::MAX)),
            };
            if let (Ok(first), Ok(last)) = (u16::try_from(first), u16::try_from(last)) {
                let range = (first.into(), last.into());
                let numbers = ports.numbers.entry(protocol).or_default();
                numbers.extend(&[range].into_iter().collect());
            }
        }
        ports
    }
}

/// The peers that a rule allows.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Peers {
    pub(crate) pods: BTreeSet<Arc<PodPeer>>,
    /// The addresses of the `ipBlock` peers.
    pub(crate) ip_blocks: Ranges,
}

impl Peers {
    fn new(family: IpFamily, namespace: &str, views: &[PeerView]) -> Peers {
        let (mut peers, mut blocks) = (Peers::default(), Vec::new());
        for view in views {
            match &view.ip_block {
                Some(b) => blocks.extend(ip_block_ranges(family, b).iter()),
                None => peers
                    .pods
                    .extend(PodPeer::new(namespace, view).map(Arc::new)),
            }
        }
        peers.ip_blocks = blocks.into_iter().collect();
        peers
    }

    fn extend(&mut self, other: &Peers) {
        self.pods.extend(other.pods.iter().cloned());
        self.ip_blocks.extend(&other.ip_blocks);
    }
}

/// The addresses of an `ipBlock`; empty if it is of the other family. An invalid `except` entry
/// also makes it empty, because the block would otherwise allow addresses that were meant to be
/// excluded.
fn ip_block_ranges(family: IpFamily, ip_block: &IpBlock) -> Ranges {
    let numbers = |text: &String| {
        let net: IpNet = family.parse_in_family(text)?;
        Some((
            ip::to_integer(net.network()),
            ip::to_integer(net.broadcast()),
        ))
    };
    let except: Option<Ranges> = ip_block.except.iter().map(numbers).collect();
    let cidr: Ranges = numbers(&ip_block.cidr).into_iter().collect();
    except.map_or_default(|except| cidr.without(&except))
}

#[derive(Clone, Debug)]
enum NamespaceMatch {
    /// The namespace of the policy.
    PolicyNamespace(String),
    Labels(Selector),
}

/// A peer that selects pods by labels. Two peers are equal if their selectors have the same text.
#[derive(Clone, Debug)]
pub(crate) struct PodPeer {
    /// An unambiguous text form of the selectors.
    key: String,
    namespaces: NamespaceMatch,
    pods: Selector,
}

impl PodPeer {
    /// `None` if a selector is invalid.
    fn new(namespace: &str, view: &PeerView) -> Option<PodPeer> {
        let selectors = (&view.namespace_selector, &view.pod_selector);
        let policy_namespace = view.namespace_selector.is_none().then_some(namespace);
        let namespaces = match &view.namespace_selector {
            Some(s) => NamespaceMatch::Labels(selector(s)?),
            None => NamespaceMatch::PolicyNamespace(namespace.to_owned()),
        };
        Some(PodPeer {
            key: serde_json::to_string(&(policy_namespace, selectors)).expect("labels are text"),
            namespaces,
            pods: match &view.pod_selector {
                Some(s) => selector(s)?,
                None => Selector::everything(),
            },
        })
    }

    pub(crate) fn matches(&self, pod: &PodView, namespaces: &LabelsByNamespace) -> bool {
        let namespace = &pod.metadata.namespace;
        let in_namespace = match &self.namespaces {
            NamespaceMatch::PolicyNamespace(name) => name == namespace,
            NamespaceMatch::Labels(s) => namespaces.get(namespace).is_some_and(|l| s.matches(l)),
        };
        in_namespace && self.pods.matches(&pod.metadata.labels)
    }

    /// Whether the selectors match a pod without labels in [`GATEWAY_NAMESPACE`].
    pub(crate) fn matches_gateway(&self) -> bool {
        let labels = BTreeMap::from([(NAMESPACE_NAME_LABEL.into(), GATEWAY_NAMESPACE.into())]);
        matches!(&self.namespaces, NamespaceMatch::Labels(s) if s.matches(&labels))
            && self.pods.matches(&BTreeMap::new())
    }
}

/// The selectors, as a comment in the nftables table.
impl fmt::Display for PodPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespaces {
            NamespaceMatch::PolicyNamespace(name) => write!(f, "{name}/({})", self.pods),
            NamespaceMatch::Labels(s) => write!(f, "({s})/({})", self.pods),
        }
    }
}

impl PartialEq for PodPeer {
    fn eq(&self, other: &PodPeer) -> bool {
        self.key == other.key
    }
}

impl Eq for PodPeer {}

impl PartialOrd for PodPeer {
    fn partial_cmp(&self, other: &PodPeer) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for PodPeer {
    fn cmp(&self, other: &PodPeer) -> Ordering {
        self.key.cmp(&other.key)
    }
}

/// The merged rules of all policies of a pod in one direction: the peers for each list of ports.
/// Many policies with the same ports thus become one rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MergedRules(pub(crate) BTreeMap<Option<Ports>, Option<Peers>>);

impl MergedRules {
    pub(crate) fn add(&mut self, rule: &TrafficRule) {
        match self.0.get_mut(&rule.ports) {
            Some(peers) => match (peers.as_mut(), &rule.peers) {
                (Some(peers), Some(more)) => peers.extend(more),
                _ => *peers = None,
            },
            None => drop(self.0.insert(rule.ports.clone(), rule.peers.clone())),
        }
    }

    /// For each node whose address is in an `ipBlock`, adds the node's addresses in the pod
    /// network: the sources of its packets through the tunnel between nodes, and of its gateway's.
    pub(crate) fn add_node_tunnel_addresses(&mut self, nodes: &BTreeMap<String, NodeAddresses>) {
        for peers in self.0.values_mut().flatten() {
            let is_in_block = |address: &IpAddr| peers.ip_blocks.contains(ip::to_integer(*address));
            let in_blocks = nodes
                .values()
                .filter(|n| n.addresses.iter().any(is_in_block));
            let in_network = in_blocks.flat_map(|n| [n.pod_network_address, n.gateway_address]);
            let numbers: Ranges = in_network.map(ip::to_integer).map(|n| (n, n)).collect();
            peers.ip_blocks.extend(&numbers);
        }
    }
}
