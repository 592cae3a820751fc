//! [`SchedulerCache`]: the nodes with their pods, updated by watch events and by the scheduler's
//! own decisions (upstream's `cache.Cache`). No I/O.
//!
//! The totals that plugins need are updated with each binding, so that the cost of scheduling a pod
//! does not grow with the number of placed pods. An "assumed" pod has a node in the cache while its
//! binding is still being written.

mod affinity_terms;
mod node_criteria;
mod pod_counts;
mod selectors;
mod services;
mod topology;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kontiki_api::ServedVersion;

pub use affinity_terms::{AssignedPodTerm, TermKind};
pub use node_criteria::NodeCriteria;
pub use pod_counts::{NodeCounts, PodFilter};
pub use selectors::{PodSelector, SelectedNamespaces};
pub use services::Service;
pub use topology::{DomainCounts, TopologyDomains};

use crate::devices::DeviceObjects;
use crate::node::SchedulerNode;
use crate::pod::{HostPort, Pod};
use crate::resources::Resources;
use crate::storage::StorageObjects;

/// The maximum number of topology keys whose domains are cached. At the limit the cache is cleared
/// and refilled on demand.
const TOPOLOGY_KEYS_MAX: usize = 64;
/// The labels that identify the zone of a node.
const ZONE_LABELS: [&str; 2] = [
    "topology.kubernetes.io/region",
    kontiki_api::well_known::ZONE_LABEL,
];

/// A node with its pods.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    /// The index of the node in the cache. It is reused only after the node and all of its pods are
    /// gone.
    pub index: usize,
    /// The name of the node.
    pub name: String,
    /// The Node object. `None` if it does not exist, but pods are assigned to it.
    pub node: Option<Arc<SchedulerNode>>,
    /// The pods on the node, including assumed pods.
    pub pods: Vec<Arc<Pod>>,
    /// The sum of the pods' requests.
    pub requested: Resources,
    /// The sum of the pods' CPU requests for scoring, in millicores. A container without a request
    /// counts with a default.
    pub non_zero_milli_cpu: i64,
    /// The sum of the pods' memory requests for scoring, in bytes. A container without a request
    /// counts with a default.
    pub non_zero_memory_bytes: i64,
    /// The host ports that the pods use.
    pub host_ports: Vec<HostPort>,
    /// The lowest priority of the pods; `None` without pods.
    pub priority_min: Option<i32>,
}

impl NodeInfo {
    /// Adds a pod to the node.
    pub fn add(&mut self, pod: Arc<Pod>) {
        self.requested.add(&pod.spec.request);
        self.non_zero_milli_cpu += pod.spec.non_zero_milli_cpu;
        self.non_zero_memory_bytes += pod.spec.non_zero_memory_bytes;
        self.host_ports.extend_from_slice(&pod.spec.host_ports);
        let lowest = self.priority_min.unwrap_or(i32::MAX);
        self.priority_min = Some(lowest.min(pod.spec.priority));
        self.pods.push(pod);
    }

    /// Removes a pod from the node.
    pub fn remove(&mut self, uid: &str) -> Option<Arc<Pod>> {
        let at = self.pods.iter().position(|p| p.metadata.uid == uid)?;
        let pod = self.pods.swap_remove(at);
        self.requested.subtract(&pod.spec.request);
        self.non_zero_milli_cpu -= pod.spec.non_zero_milli_cpu;
        self.non_zero_memory_bytes -= pod.spec.non_zero_memory_bytes;
        for port in &pod.spec.host_ports {
            if let Some(at) = self.host_ports.iter().position(|p| p == port) {
                self.host_ports.swap_remove(at);
            }
        }
        if self.priority_min == Some(pod.spec.priority) {
            self.priority_min = self.pods.iter().map(|p| p.spec.priority).min();
        }
        Some(pod)
    }
}

/// The nodes with their pods.
#[derive(Debug, Default)]
pub struct SchedulerCache {
    /// The version of Kubernetes whose feature gates count.
    pub kubernetes_version: ServedVersion,
    /// The PersistentVolumeClaims of pods, and their volumes.
    pub storage: StorageObjects,
    /// The ResourceClaims of pods, and the devices.
    pub devices: DeviceObjects,
    /// The Services.
    pub services: services::ServicesByNamespace,
    nodes: Vec<NodeInfo>,
    by_name: HashMap<String, usize>,
    /// Unused entries of `nodes`.
    free_indexes: Vec<usize>,
    /// The index of each pod's node, by uid.
    node_index_by_pod: HashMap<String, usize>,
    /// Labels by namespace.
    namespaces: HashMap<String, BTreeMap<String, String>>,
    /// Pods with a nominated node, by the node's name. They count as on this node for pods of the
    /// same or a lower priority.
    nominated_pods: HashMap<String, Vec<Arc<Pod>>>,
    /// The nominated node of each pod in `nominated_pods`, by uid.
    nominated_node_by_pod: HashMap<String, String>,
    /// The number of nodes that have an image, by the image's hash.
    images: HashMap<u64, i64>,
    /// How many assigned pods use a PersistentVolumeClaim, by the claim's `namespace/name`.
    used_claims: HashMap<String, usize>,
    terms: affinity_terms::AffinityTerms,
    pod_counts: RefCell<pod_counts::PodCounts>,
    /// The existing nodes, alternating between zones. Computed on demand, and dropped when nodes
    /// change.
    node_indices_in_search_order: RefCell<Option<Arc<[usize]>>>,
    /// Domains by topology key. Computed on demand, and dropped when nodes change.
    topology_domains: RefCell<HashMap<String, Arc<TopologyDomains>>>,
    /// The nodes that fulfil the node selector, node affinity and tolerations of recent pods.
    matching_nodes: RefCell<node_criteria::MatchingNodesCache>,
}

impl SchedulerCache {
    /// The existing nodes, alternating between zones.
    pub fn nodes(&self) -> impl Iterator<Item = (&SchedulerNode, &NodeInfo)> {
        let order = self.node_indices_in_search_order();
        (0..order.len()).filter_map(move |i| {
            let info = &self.nodes[order[i]];
            Some((&**info.node.as_ref()?, info))
        })
    }

    /// The indices of the existing nodes, alternating between zones.
    pub fn node_indices_in_search_order(&self) -> Arc<[usize]> {
        let mut order = self.node_indices_in_search_order.borrow_mut();
        order.get_or_insert_with(|| self.alternate_zones()).clone()
    }

    fn alternate_zones(&self) -> Arc<[usize]> {
        let mut zones: BTreeMap<[Option<&String>; 2], Vec<usize>> = BTreeMap::new();
        for info in &self.nodes {
            if let Some(node) = &info.node {
                let zone = ZONE_LABELS.map(|l| node.metadata.labels.get(l));
                zones.entry(zone).or_default().push(info.index);
            }
        }
        let longest = zones.values().map(Vec::len).max().unwrap_or(0);
        let rounds = (0..longest).flat_map(|i| zones.values().filter_map(move |z| z.get(i)));
        rounds.copied().collect()
    }

    /// The node with this index.
    pub fn node_at(&self, index: usize) -> &NodeInfo {
        &self.nodes[index]
    }

    /// The node with this name.
    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.by_name.get(name).map(|i| &self.nodes[*i])
    }

    fn get_or_insert_index(&mut self, name: &str) -> usize {
        if let Some(index) = self.by_name.get(name) {
            return *index;
        }
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            self.nodes.len() - 1
        });
        self.nodes[index] = NodeInfo {
            index,
            name: name.to_owned(),
            ..NodeInfo::default()
        };
        self.by_name.insert(name.to_owned(), index);
        index
    }

    /// Removes the entry of a node that does not exist and has no pods.
    fn release_unused(&mut self, index: usize) {
        let info = &self.nodes[index];
        if info.node.is_none() && info.pods.is_empty() {
            self.by_name.remove(&info.name);
            self.free_indexes.push(index);
        }
    }

    fn invalidate_node_caches(&mut self) {
        *self.node_indices_in_search_order.get_mut() = None;
        self.topology_domains.get_mut().clear();
        self.matching_nodes.get_mut().clear();
    }

    /// Adds or updates a node.
    pub fn update_node(&mut self, node: Arc<SchedulerNode>) {
        let index = self.get_or_insert_index(&node.metadata.name);
        for image in node.images.name_hashes() {
            *self.images.entry(image).or_default() += 1;
        }
        let old = self.nodes[index].node.take();
        self.remove_images(old.as_deref());
        let has_same_labels = |old: &SchedulerNode| old.metadata.labels == node.metadata.labels;
        if !old.as_deref().is_some_and(has_same_labels) {
            self.invalidate_node_caches();
        } else if old.is_some_and(|old| old.taints != node.taints) {
            self.matching_nodes.get_mut().clear();
        }
        self.nodes[index].node = Some(node);
    }

    fn remove_images(&mut self, node: Option<&SchedulerNode>) {
        for image in node.iter().flat_map(|n| n.images.name_hashes()) {
            if let Some(n) = self.images.get_mut(&image) {
                *n -= 1;
                if *n == 0 {
                    self.images.remove(&image);
                }
            }
        }
    }

    /// The number of nodes that have an image.
    pub fn nodes_with_image(&self, name_hash: u64) -> i64 {
        self.images.get(&name_hash).copied().unwrap_or(0)
    }

    /// Removes a node. Its pods are kept until they are removed themselves.
    pub fn remove_node(&mut self, name: &str) {
        if let Some(index) = self.by_name.get(name).copied() {
            let old = self.nodes[index].node.take();
            self.remove_images(old.as_deref());
            self.release_unused(index);
            self.invalidate_node_caches();
        }
    }

    /// The domains of a topology key.
    pub fn topology_domains(&self, key: &str) -> Arc<TopologyDomains> {
        let mut by_key = self.topology_domains.borrow_mut();
        if let Some(domains) = by_key.get(key) {
            return domains.clone();
        }
        if by_key.len() >= TOPOLOGY_KEYS_MAX {
            by_key.clear();
        }
        let nodes = self.nodes.iter().filter_map(|info| {
            let node = info.node.as_ref()?;
            Some((info.index, node.metadata.labels.get(key)))
        });
        let domains = Arc::new(TopologyDomains::new(key, nodes));
        by_key.insert(key.to_owned(), domains.clone());
        domains
    }

    /// Whether each node fulfils these criteria, by node index. `fulfils` is called only if the
    /// result is not cached.
    pub fn nodes_matching_criteria(
        &self,
        criteria: NodeCriteria,
        fulfils: impl Fn(&SchedulerNode) -> bool,
    ) -> Arc<[bool]> {
        let nodes = self.nodes.iter().map(|info| info.node.as_deref());
        self.matching_nodes
            .borrow_mut()
            .get(criteria, nodes, fulfils)
    }

    /// The number of pods on each node that match a filter.
    pub fn count_pods(&self, filter: &PodFilter) -> Arc<NodeCounts> {
        self.pod_counts.borrow_mut().get(filter)
    }

    /// The affinity terms of assigned pods that select this pod, each with the number of pods per
    /// node that have the term.
    pub fn affinity_terms_selecting<'a>(
        &'a self,
        pod: &'a Pod,
    ) -> impl Iterator<Item = (&'a AssignedPodTerm, &'a NodeCounts)> + 'a {
        let namespace = self.namespace_labels(&pod.metadata.namespace);
        self.terms.matching(pod, namespace)
    }

    /// Whether an assigned pod uses the PersistentVolumeClaim with this `namespace/name`.
    pub fn is_pvc_used(&self, key: &str) -> bool {
        self.used_claims.contains_key(key)
    }

    /// Stores the nominated node of a pod, or removes the pod if it has none.
    pub fn nominate(&mut self, pod: &Arc<Pod>) {
        self.remove_nomination(&pod.metadata.uid);
        if !pod.nominated_node_name.is_empty() {
            let (uid, node) = (&pod.metadata.uid, &pod.nominated_node_name);
            self.nominated_node_by_pod.insert(uid.clone(), node.clone());
            let pods = self.nominated_pods.entry(node.clone()).or_default();
            pods.push(pod.clone());
        }
    }

    fn remove_nomination(&mut self, uid: &str) {
        let Some(node) = self.nominated_node_by_pod.remove(uid) else {
            return;
        };
        if let Some(pods) = self.nominated_pods.get_mut(&node) {
            pods.retain(|p| p.metadata.uid != uid);
            if pods.is_empty() {
                self.nominated_pods.remove(&node);
            }
        }
    }

    /// Removes and returns the pods of a lower priority that are nominated for a node. They may no
    /// longer fit there.
    pub fn remove_lower_priority_nominations(
        &mut self,
        node: &str,
        priority: i32,
    ) -> Vec<Arc<Pod>> {
        let pods = self.nominated_pods.get(node).cloned().unwrap_or_default();
        let displaced = pods.into_iter().filter(|p| p.spec.priority < priority);
        let displaced: Vec<Arc<Pod>> = displaced.collect();
        for pod in &displaced {
            self.remove_nomination(&pod.metadata.uid);
        }
        displaced
    }

    /// The pods that are nominated for a node.
    pub fn nominated_pods(&self, node: &SchedulerNode) -> &[Arc<Pod>] {
        if self.nominated_pods.is_empty() {
            return &[];
        }
        let pods = self.nominated_pods.get(&node.metadata.name);
        pods.map_or(&[], Vec::as_slice)
    }

    /// Assigns a pod to a node, either because it is bound or because the scheduler assumes that it
    /// will be.
    pub fn assign(&mut self, pod: Arc<Pod>, node: &str) {
        self.remove_nomination(&pod.metadata.uid);
        if self.replace_equivalent(&pod, node) {
            return;
        }
        self.unassign(&pod.metadata.uid);
        let index = self.get_or_insert_index(node);
        self.pod_counts.get_mut().adjust_counts(&pod, index, 1);
        self.terms.adjust_counts(&pod, index, 1);
        for claim in claim_keys(&pod) {
            *self.used_claims.entry(claim).or_default() += 1;
        }
        self.node_index_by_pod
            .insert(pod.metadata.uid.clone(), index);
        self.nodes[index].add(pod);
    }

    /// Replaces a pod that is already on this node, if the update does not affect scheduling. Most
    /// updates change only the status.
    fn replace_equivalent(&mut self, pod: &Arc<Pod>, node: &str) -> bool {
        let index = self.node_index_by_pod.get(&pod.metadata.uid).copied();
        let info = index.map(|i| &mut self.nodes[i]).filter(|i| i.name == node);
        let old = info.and_then(|i| {
            let mut pods = i.pods.iter_mut();
            pods.find(|p| p.metadata.uid == pod.metadata.uid)
        });
        match old {
            Some(old) if old.has_same_scheduling_effect(pod) => {
                *old = pod.clone();
                true
            }
            _ => false,
        }
    }

    /// Removes a pod from its node. Returns the pod if it was assigned to one.
    pub fn unassign(&mut self, uid: &str) -> Option<Arc<Pod>> {
        let index = self.node_index_by_pod.remove(uid)?;
        let pod = self.nodes[index].remove(uid)?;
        self.pod_counts.get_mut().adjust_counts(&pod, index, -1);
        self.terms.adjust_counts(&pod, index, -1);
        for claim in claim_keys(&pod) {
            if let Some(n) = self.used_claims.get_mut(&claim) {
                *n -= 1;
                if *n == 0 {
                    self.used_claims.remove(&claim);
                }
            }
        }
        self.release_unused(index);
        Some(pod)
    }

    /// Removes a deleted pod. Returns the pod if it was assigned to a node.
    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<Pod>> {
        self.remove_nomination(uid);
        self.unassign(uid)
    }

    /// The node to which a pod is assigned.
    pub fn node_of(&self, uid: &str) -> Option<&NodeInfo> {
        self.node_index_by_pod.get(uid).map(|i| &self.nodes[*i])
    }

    /// Stores the labels of a namespace, or removes a deleted one.
    pub fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        match labels {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
    }

    /// The labels of a namespace.
    pub fn namespace_labels(&self, name: &str) -> Option<&BTreeMap<String, String>> {
        self.namespaces.get(name)
    }

    /// The names and labels of all namespaces.
    pub fn namespaces(&self) -> impl Iterator<Item = (&String, &BTreeMap<String, String>)> {
        self.namespaces.iter()
    }
}

fn claim_keys(pod: &Pod) -> impl Iterator<Item = String> + '_ {
    let claims = pod.spec.pvcs.iter();
    claims.map(|c| format!("{}/{}", pod.metadata.namespace, c.name))
}
