//! Computes the content of the NetworkPolicy nftables table from policies, pods and Namespaces, and
//! the incremental update for each change of these objects. No I/O.
//!
//! The table has a map for each direction, from the addresses of this node's pods to chains. A
//! chain has the rules of all policies that select the pod. The pods that a rule allows are a set
//! of addresses, so most changes of pods only add or remove elements.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use kontiki_base::{HasIpFamily, IpFamily};
use kontiki_host::gateway_source::gateway_source_address;
use kontiki_host::links::vxlan_link_address;

use crate::policy::{Direction, NodeAddresses, ParsedNetworkPolicy};
use crate::views::{PeerNodeView, PodView, PolicyView};

mod chains;
mod elements;
mod rules;
mod table;

use chains::{ChainContext, ChainKey, PodChains, Policies};
use elements::ElementKey;
pub use rules::TABLE_NAME;
pub(crate) use rules::block_unused_family_commands;
pub use table::TableChanges;
use table::{ClusterPods, PolicyTable};

/// The chain with the hook. If it exists, so does the table.
pub const HOOK_CHAIN: &str = rules::HOOK_CHAIN;

/// The namespace and name of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct ObjectName {
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    /// The name of an object.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> ObjectName {
        ObjectName {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

/// A pod that reports an address. If two pods briefly report the same address, it belongs to the
/// newer pod, which sorts last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AddressOwner {
    /// The pod's `creationTimestamp`.
    creation_timestamp: String,
    pod: Arc<ObjectName>,
}

impl AddressOwner {
    fn new(name: &Arc<ObjectName>, pod: &PodView) -> AddressOwner {
        AddressOwner {
            creation_timestamp: pod.metadata.creation_timestamp.clone().unwrap_or_default(),
            pod: name.clone(),
        }
    }
}

/// A pod with a network, and the addresses that it reports.
#[derive(Debug)]
struct ReportedPod {
    view: Arc<PodView>,
    addresses: BTreeSet<IpAddr>,
}

/// A pod of this node, by its address.
#[derive(Debug, Default)]
struct LocalPod {
    /// The policies that select the pod.
    policies: Policies,
    /// The pod's chains; a direction without one uses [`rules::UNRESTRICTED_CHAIN`].
    chains: Vec<Arc<ChainKey>>,
}

/// The node settings that the table depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableOptions {
    /// The range of this node's pods. Traffic of addresses in it that belong to no known pod is
    /// dropped.
    pub node_pod_cidr: Option<IpNet>,
    /// The bridge of the pods.
    pub bridge: String,
    /// Whether the kernel logs dropped packets.
    pub log_dropped: bool,
}

/// The plan for one node and address family. Addresses of the other family are ignored.
#[derive(Debug, Default)]
pub struct PolicyPlan {
    node_name: String,
    policies: BTreeMap<String, Policies>,
    last_policy_version: u64,
    chains: PodChains,
    nodes: BTreeMap<String, NodeAddresses>,
    reported_pods: HashMap<Arc<ObjectName>, ReportedPod>,
    address_owners: HashMap<IpAddr, BTreeSet<AddressOwner>>,
    pods: ClusterPods,
    local_pods: BTreeMap<IpAddr, LocalPod>,
    /// The addresses of local pods whose chains may have changed.
    changed_pods: BTreeSet<IpAddr>,
    table: PolicyTable,
}

impl PolicyPlan {
    /// The plan for a node without pods and policies.
    pub fn new(node_name: impl Into<String>, family: IpFamily) -> PolicyPlan {
        let mut plan = PolicyPlan {
            node_name: node_name.into(),
            ..PolicyPlan::default()
        };
        plan.table.family = family;
        plan
    }

    /// The address family of the plan's table.
    pub fn family(&self) -> IpFamily {
        self.table.family
    }

    /// Adds or replaces a policy, or removes it with `None`.
    pub fn set_policy(&mut self, name: &ObjectName, policy: Option<&PolicyView>) {
        self.last_policy_version += 1;
        let (family, version) = (self.family(), self.last_policy_version);
        let parse =
            |p: &PolicyView| ParsedNetworkPolicy::new(family, &name.namespace, &p.spec, version);
        let policy = policy.map(parse).map(Arc::new);
        for (ip, local_pod) in &mut self.local_pods {
            let Some(pod) = self.pods.by_address.get(ip) else {
                continue;
            };
            if pod.metadata.namespace != name.namespace {
                continue;
            }
            let was_selected = local_pod.policies.remove(&name.name).is_some();
            let selecting =
                (policy.iter()).filter(|p| p.pod_selector.matches(&pod.metadata.labels));
            (local_pod.policies).extend(selecting.map(|p| (name.name.clone(), p.clone())));
            if was_selected || local_pod.policies.contains_key(&name.name) {
                self.changed_pods.insert(*ip);
            }
        }
        let policies = self.policies.entry(name.namespace.clone()).or_default();
        match policy {
            Some(policy) => drop(policies.insert(name.name.clone(), policy)),
            None => drop(policies.remove(&name.name)),
        }
        if policies.is_empty() {
            self.policies.remove(&name.namespace);
        }
    }

    /// Sets the labels of a Namespace, or removes it with `None`.
    pub fn set_namespace(&mut self, name: &str, labels: Option<&BTreeMap<String, String>>) {
        let namespaces = &mut self.pods.namespaces;
        let old = match labels {
            Some(labels) => namespaces.insert(name.to_owned(), labels.clone()),
            None => namespaces.remove(name),
        };
        if old.as_ref() == labels {
            return;
        }
        for (ip, pod) in &self.pods.by_address {
            if pod.metadata.namespace == name {
                let pod = Some(&**pod);
                self.table.update_address(*ip, pod, pod, &self.pods);
            }
        }
    }

    /// Adds or replaces a Node, or removes it with `None`.
    pub fn set_node(&mut self, name: &str, node: Option<&PeerNodeView>) {
        let family = self.family();
        let addresses = node.and_then(|n| {
            let range = n.pod_range(family)?;
            Some(NodeAddresses {
                addresses: n.addresses(family).collect(),
                pod_network_address: vxlan_link_address(range),
                gateway_address: gateway_source_address(range),
            })
        });
        if self.nodes.get(name) == addresses.as_ref() {
            return;
        }
        let (elements, gateways) = (&mut self.table.elements, rules::GATEWAYS_SET.into());
        if let Some(old) = self.nodes.remove(name).map(|n| n.gateway_address) {
            // Another Node can have got the range already.
            if self.nodes.values().all(|n| n.gateway_address != old) {
                elements.remove(&gateways, ElementKey::Address(old));
            }
        }
        if let Some(addresses) = addresses {
            elements.add_to_set(&gateways, ElementKey::Address(addresses.gateway_address));
            self.nodes.insert(name.to_owned(), addresses);
        }
        self.chains.nodes_version += 1;
        self.changed_pods.extend(self.local_pods.keys());
    }

    /// Adds or replaces a pod, or removes it with `None`. `assigned` are the addresses that the
    /// kubelet has reported for a new pod, which are newer than the pod's status.
    pub fn set_pod(
        &mut self,
        name: &ObjectName,
        pod: Option<&Arc<PodView>>,
        assigned: Option<&[IpAddr]>,
    ) {
        let name = Arc::new(name.clone());
        let mut changed = BTreeSet::new();
        if let Some(old) = self.reported_pods.remove(&name) {
            let owner = AddressOwner::new(&name, &old.view);
            for ip in old.addresses {
                let owners = self.address_owners.entry(ip).or_default();
                owners.remove(&owner);
                if owners.is_empty() {
                    self.address_owners.remove(&ip);
                }
                changed.insert(ip);
            }
        }
        if let Some(pod) = pod.filter(|p| p.has_own_addresses) {
            let all = assigned.unwrap_or(&pod.addresses).iter().copied();
            let addresses: BTreeSet<IpAddr> = all.filter(|a| a.family() == self.family()).collect();
            for ip in &addresses {
                let owners = self.address_owners.entry(*ip).or_default();
                owners.insert(AddressOwner::new(&name, pod));
            }
            changed.extend(&addresses);
            let view = pod.clone();
            self.reported_pods
                .insert(name, ReportedPod { view, addresses });
        }
        for ip in changed {
            let newest = self.address_owners.get(&ip).and_then(BTreeSet::last);
            let pod = newest.map(|owner| self.reported_pods[&owner.pod].view.clone());
            self.update_address(ip, pod.as_ref());
        }
    }

    fn update_address(&mut self, ip: IpAddr, pod: Option<&Arc<PodView>>) {
        let by_address = &mut self.pods.by_address;
        let old = match pod {
            Some(pod) => by_address.insert(ip, pod.clone()),
            None => by_address.remove(&ip),
        };
        let (old, pod) = (old.as_deref(), pod.map(|p| &**p));
        self.table.update_address(ip, old, pod, &self.pods);
        let local = pod.filter(|p| p.node_name == self.node_name);
        if let Some(pod) = local {
            let policies = self.policies.get(&pod.metadata.namespace);
            let selecting = policies.into_iter().flatten();
            let selecting = selecting.filter(|(_, p)| p.pod_selector.matches(&pod.metadata.labels));
            let local_pod = self.local_pods.entry(ip).or_default();
            local_pod.policies = selecting
                .map(|(name, p)| (name.clone(), p.clone()))
                .collect();
        }
        if local.is_some() || self.local_pods.contains_key(&ip) {
            self.changed_pods.insert(ip);
        }
    }

    /// Returns the table changes since the last call of this method or of
    /// [`PolicyPlan::replacement_script`].
    pub fn take_changes(&mut self) -> TableChanges {
        self.update_local_pods();
        self.table.take_changes()
    }

    /// The script that replaces the table with this plan.
    pub fn replacement_script(&mut self, options: &TableOptions) -> String {
        drop(self.take_changes());
        let family = self.family();
        rules::base_table_commands(family, options)
            + &self.table.full_script()
            + &rules::hook_commands(family, options)
    }

    /// Assigns the chains of changed local pods.
    fn update_local_pods(&mut self) {
        // They are released after the new chains are acquired, so that shared chains and sets stay.
        let mut replaced = Vec::new();
        for ip in std::mem::take(&mut self.changed_pods) {
            let pod = self.pods.by_address.get(&ip);
            let namespace = pod
                .filter(|p| p.node_name == self.node_name)
                .map(|p| p.metadata.namespace.clone());
            let local_pod = self.local_pods.entry(ip).or_default();
            replaced.append(&mut local_pod.chains);
            for direction in Direction::BOTH {
                let map = rules::pods_map(direction).into();
                let Some(namespace) = &namespace else {
                    self.table.elements.remove(&map, ElementKey::Address(ip));
                    continue;
                };
                let mut context = ChainContext {
                    direction,
                    namespace,
                    nodes: &self.nodes,
                    pods: &self.pods,
                    table: &mut self.table,
                };
                let chain = match self.chains.acquire(&local_pod.policies, &mut context) {
                    Some((key, name)) => {
                        local_pod.chains.push(key);
                        name
                    }
                    None => rules::UNRESTRICTED_CHAIN.into(),
                };
                let element = ElementKey::Address(ip);
                self.table.elements.map_to_chain(&map, element, chain);
            }
            let is_restricted = !local_pod.chains.is_empty();
            let pair = ElementKey::SameSourceAndDestination(ip);
            let pairs = rules::HAIRPIN_SET.into();
            if is_restricted {
                self.table.elements.add_to_set(&pairs, pair);
            } else {
                self.table.elements.remove(&pairs, pair);
            }
            if namespace.is_none() {
                self.local_pods.remove(&ip);
            }
        }
        for key in replaced {
            self.chains.release(&key, &mut self.table);
        }
    }
}

#[cfg(test)]
mod tests;
