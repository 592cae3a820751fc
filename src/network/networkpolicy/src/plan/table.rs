//! Tracks the reference-counted chains and sets of the NetworkPolicy nftables table, and generates
//! their updates. Pods with the same policies share a chain, and rules with the same peers share a
//! set. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::IpFamily;
use kontiki_host::Protocol;
use kontiki_host::nft::{self, elements::Element};

use super::elements::{ElementKey, ElementStore};
use super::rules::{self, ChainSpec, TABLE_NAME};

use crate::policy::{LabelsByNamespace, PodPeer};
use crate::views::PodView;

/// The pods of the cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterPods {
    pub(crate) namespaces: LabelsByNamespace,
    /// The pod that has each address.
    pub(crate) by_address: BTreeMap<IpAddr, Arc<PodView>>,
}

impl ClusterPods {
    pub(crate) fn is_peer(&self, pod: &PodView, peers: &BTreeSet<Arc<PodPeer>>) -> bool {
        peers.iter().any(|p| p.matches(pod, &self.namespaces))
    }
}

/// A chain or set with its reference count.
#[derive(Debug)]
struct SharedTableObject {
    name: Arc<str>,
    reference_count: usize,
}

/// An update of the table as one transaction: first `create_commands`, then the elements, then
/// `delete_commands`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableChanges {
    /// The family of the table.
    pub family: IpFamily,
    /// The commands that add sets and chains.
    pub create_commands: String,
    /// The elements to delete.
    pub deleted_elements: Vec<Element>,
    /// The elements to add.
    pub added_elements: Vec<Element>,
    /// The commands that delete chains and sets.
    pub delete_commands: String,
}

impl TableChanges {
    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.changes_only_elements()
            && self.deleted_elements.is_empty()
            && self.added_elements.is_empty()
    }

    /// Whether chains and sets stay as they are.
    pub fn changes_only_elements(&self) -> bool {
        self.create_commands.is_empty() && self.delete_commands.is_empty()
    }

    /// The whole change as a script.
    pub fn script(&self) -> String {
        let elements = nft::elements::to_commands(
            &nft::qualified_table_name(self.family, TABLE_NAME),
            &self.deleted_elements,
            &self.added_elements,
        );
        format!("{}{elements}{}", self.create_commands, self.delete_commands)
    }
}

/// The part of the table that depends on policies.
#[derive(Debug, Default)]
pub(crate) struct PolicyTable {
    pub(crate) family: IpFamily,
    pub(crate) elements: ElementStore,
    chains: BTreeMap<Arc<ChainSpec>, SharedTableObject>,
    peer_sets: BTreeMap<BTreeSet<Arc<PodPeer>>, SharedTableObject>,
    /// One set for each named port (protocol and name), with the address and port number of every
    /// pod that has such a port.
    port_sets: BTreeMap<(Protocol, String), SharedTableObject>,
    next_number: u64,
    /// Names of sets and chains that are not in the kernel yet.
    uncreated_names: BTreeSet<Arc<str>>,
    /// The names of released chains that are still in the kernel.
    released_chains: Vec<Arc<str>>,
    released_sets: Vec<Arc<str>>,
}

impl PolicyTable {
    /// Names a new chain or set, which has one reference.
    fn new_object(&mut self, prefix: &str) -> SharedTableObject {
        self.next_number += 1;
        let name: Arc<str> = format!("{prefix}-{}", self.next_number).into();
        self.uncreated_names.insert(name.clone());
        SharedTableObject {
            name,
            reference_count: 1,
        }
    }

    /// Increments the reference count of a chain, creating the chain if necessary, and returns its
    /// name.
    pub(crate) fn acquire_chain(&mut self, spec: &Arc<ChainSpec>, pods: &ClusterPods) -> Arc<str> {
        if let Some(chain) = self.chains.get_mut(spec) {
            chain.reference_count += 1;
            return chain.name.clone();
        }
        for (ports, peers) in &spec.rules.0 {
            for port in ports.iter().flat_map(|p| &p.names) {
                self.acquire_port_set(port, pods);
            }
            if let Some(peers) = peers.as_ref().filter(|p| !p.pods.is_empty()) {
                self.acquire_peer_set(&peers.pods, pods);
            }
        }
        let chain = self.new_object(spec.direction.name());
        let name = chain.name.clone();
        self.chains.insert(spec.clone(), chain);
        name
    }

    /// Decrements the reference count of a chain.
    pub(crate) fn release_chain(&mut self, spec: &ChainSpec) {
        let Some(name) = release(&mut self.chains, spec) else {
            return;
        };
        if !self.uncreated_names.remove(&name) {
            self.released_chains.push(name);
        }
        for (ports, peers) in &spec.rules.0 {
            let ports = ports.iter().flat_map(|p| &p.names);
            let mut unused: Vec<Arc<str>> = ports
                .filter_map(|port| release(&mut self.port_sets, port))
                .collect();
            if let Some(peers) = peers.as_ref().filter(|p| !p.pods.is_empty()) {
                unused.extend(release(&mut self.peer_sets, &peers.pods));
            }
            for set in unused {
                self.elements.drop_set(&set);
                if !self.uncreated_names.remove(&set) {
                    self.released_sets.push(set);
                }
            }
        }
    }

    fn acquire_peer_set(&mut self, peers: &BTreeSet<Arc<PodPeer>>, pods: &ClusterPods) {
        if let Some(set) = self.peer_sets.get_mut(peers) {
            set.reference_count += 1;
            return;
        }
        let set = self.new_object("pods");
        for (ip, pod) in &pods.by_address {
            if pods.is_peer(pod, peers) {
                self.elements
                    .add_to_set(&set.name, ElementKey::Address(*ip));
            }
        }
        self.peer_sets.insert(peers.clone(), set);
    }

    fn acquire_port_set(&mut self, port: &(Protocol, String), pods: &ClusterPods) {
        if let Some(set) = self.port_sets.get_mut(port) {
            set.reference_count += 1;
            return;
        }
        let set = self.new_object("ports");
        for (ip, pod) in &pods.by_address {
            for key in ports_of(*ip, pod, port) {
                self.elements.add_to_set(&set.name, key);
            }
        }
        self.port_sets.insert(port.clone(), set);
    }

    /// Updates the sets that select this pod, or no longer select it.
    pub(crate) fn update_address(
        &mut self,
        ip: IpAddr,
        old: Option<&PodView>,
        new: Option<&PodView>,
        pods: &ClusterPods,
    ) {
        for (peers, set) in &self.peer_sets {
            let is_peer = new.is_some_and(|pod| pods.is_peer(pod, peers));
            let key = ElementKey::Address(ip);
            if is_peer {
                self.elements.add_to_set(&set.name, key);
            } else {
                self.elements.remove(&set.name, key);
            }
        }
        for (port, set) in &self.port_sets {
            let keys = |pod: Option<&PodView>| -> BTreeSet<ElementKey> {
                pod.iter().flat_map(|p| ports_of(ip, p, port)).collect()
            };
            let (old, new) = (keys(old), keys(new));
            for key in old.difference(&new) {
                self.elements.remove(&set.name, *key);
            }
            for key in new {
                self.elements.add_to_set(&set.name, key);
            }
        }
    }

    /// The family and name of the table.
    fn qualified_name(&self) -> String {
        nft::qualified_table_name(self.family, TABLE_NAME)
    }

    /// The commands that create the sets and chains with these names.
    fn create_commands(&self, is_included: impl Fn(&Arc<str>) -> bool) -> String {
        let (table, address) = (self.qualified_name(), nft::address_type(self.family));
        let mut out = String::new();
        let mut add = |kind: &str, name: &str, rest: &str| {
            writeln!(out, "add {kind} {table} {name} {rest}")
                .expect("writing to a String does not fail");
        };
        for (peers, set) in self.peer_sets.iter().filter(|(_, s)| is_included(&s.name)) {
            let selectors: Vec<String> = peers.iter().map(ToString::to_string).collect();
            let comment = rules::comment(&selectors.join(" or "));
            add("set", &set.name, &format!("{{ type {address}; {comment}}}"));
        }
        for ((protocol, port), set) in self.port_sets.iter().filter(|(_, s)| is_included(&s.name)) {
            let declaration = format!("type {address} . inet_proto . inet_service;");
            let comment = rules::comment(&format!("{} {port}", protocol.name()));
            add("set", &set.name, &format!("{{ {declaration} {comment}}}"));
        }
        let peer_set = |peers: &BTreeSet<Arc<PodPeer>>| self.peer_sets[peers].name.clone();
        let port_set = |port: &(Protocol, String)| self.port_sets[port].name.clone();
        let mut chains = Vec::from_iter(self.chains.iter().filter(|(_, c)| is_included(&c.name)));
        // A jump needs its target.
        chains.sort_by_key(|(spec, _)| !spec.is_segment);
        for (spec, chain) in chains {
            let comment = rules::comment(&spec.comment);
            add("chain", &chain.name, &format!("{{ {comment}}}"));
            for rule in rules::chain_rules(self.family, spec, peer_set, port_set) {
                add("rule", &chain.name, &rule);
            }
        }
        out
    }

    /// Returns the changes since the last call.
    pub(crate) fn take_changes(&mut self) -> TableChanges {
        let new = std::mem::take(&mut self.uncreated_names);
        let before = if new.is_empty() {
            String::new()
        } else {
            self.create_commands(|name| new.contains(name))
        };
        let (delete, add) = self.elements.take_changes();
        let (table, mut after) = (self.qualified_name(), String::new());
        let mut remove = |verb: &str, kind: &str, names: &[Arc<str>]| {
            for name in names {
                after.push_str(&format!("{verb} {kind} {table} {name}\n"));
            }
        };
        let chains = std::mem::take(&mut self.released_chains);
        // A set can only be deleted when no rule refers to it.
        remove("flush", "chain", &chains);
        remove("delete", "chain", &chains);
        remove("delete", "set", &std::mem::take(&mut self.released_sets));
        TableChanges {
            family: self.family,
            create_commands: before,
            deleted_elements: delete,
            added_elements: add,
            delete_commands: after,
        }
    }

    /// The commands that create everything.
    pub(crate) fn full_script(&self) -> String {
        self.create_commands(|_| true)
            + &nft::elements::to_commands(&self.qualified_name(), &[], &self.elements.all())
    }
}

/// Decrements a reference count. At zero, removes the object and returns its name.
fn release<K: Ord + std::borrow::Borrow<Q>, Q: Ord + ?Sized>(
    objects: &mut BTreeMap<K, SharedTableObject>,
    key: &Q,
) -> Option<Arc<str>> {
    let shared = objects.get_mut(key)?;
    shared.reference_count -= 1;
    if shared.reference_count > 0 {
        return None;
    }
    objects.remove(key).map(|s| s.name)
}

/// The ports of a pod with this protocol and name.
fn ports_of(
    ip: IpAddr,
    pod: &PodView,
    (protocol, name): &(Protocol, String),
) -> impl Iterator<Item = ElementKey> {
    let ports = pod.ports.iter();
    ports
        .filter(move |p| p.protocol == *protocol && p.name == *name)
        .map(move |p| ElementKey::Port(ip, p.protocol, p.port))
}
