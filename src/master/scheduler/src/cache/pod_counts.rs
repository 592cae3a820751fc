//! [`PodCounts`]: the number of pods on each node that match a filter, updated with every binding.
//!
//! Pods with the same namespace, labels and controller form a group. A filter is compared once with
//! each group, never with all pods. After that a binding updates one counter for each filter that
//! matches the pod.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::selectors::{PodSelector, SelectedNamespaces, SelectorIndex};
use crate::pod::Pod;

/// The maximum number of tracked filters. At the limit all are dropped, and recounted on demand.
const FILTERS_MAX: usize = 4096;

/// Selects the pods to count. All conditions have to hold.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodFilter {
    /// Selectors, at least one.
    pub selectors: Vec<PodSelector>,
    /// The uid of the pods' controller.
    pub controller_uid: Option<String>,
    /// Whether terminating pods count.
    pub includes_terminating: bool,
}

impl PodFilter {
    /// Whether the filter matches the pod.
    pub fn matches(&self, pod: &Pod) -> bool {
        (self.includes_terminating || !pod.metadata.is_deleting())
            && self.selectors.iter().all(|s| s.matches(pod))
            && (self.controller_uid.is_none()
                || self.controller_uid.as_deref() == controller_uid(pod))
    }
}

fn controller_uid(pod: &Pod) -> Option<&str> {
    pod.metadata.controller().map(|o| o.uid.as_str())
}

/// Pod counts by node index. Nodes without matching pods are omitted.
#[derive(Clone, Debug, Default)]
pub struct NodeCounts(Vec<(u32, i32)>);

impl NodeCounts {
    /// Iterates over node indexes and their counts.
    pub fn iter(&self) -> impl Iterator<Item = (usize, i64)> + '_ {
        self.0
            .iter()
            .map(|(node, n)| (*node as usize, i64::from(*n)))
    }

    /// The counts as a dense vector by node index, up to the last node with pods.
    pub fn to_dense_vec(&self) -> Vec<i64> {
        let mut counts = vec![0; self.0.last().map_or(0, |(last, _)| *last as usize + 1)];
        for (node, n) in self.iter() {
            counts[node] = n;
        }
        counts
    }

    /// Whether no node has a pod.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, node: usize, n: i32) {
        let node = u32::try_from(node).expect("there are fewer than 2^32 nodes");
        match self.0.binary_search_by_key(&node, |(n, _)| *n) {
            Err(at) => self.0.insert(at, (node, n)),
            Ok(at) if self.0[at].1 + n == 0 => drop(self.0.remove(at)),
            Ok(at) => self.0[at].1 += n,
        }
    }
}

/// A representative pod of a group, compared by the fields that define the group. The namespace is
/// the key of an outer map.
#[derive(Debug)]
struct GroupKey(Arc<Pod>);

impl PartialEq for GroupKey {
    fn eq(&self, other: &GroupKey) -> bool {
        let (a, b) = (&self.0.metadata, &other.0.metadata);
        a.labels == b.labels
            && controller_uid(&self.0) == controller_uid(&other.0)
            && a.is_deleting() == b.is_deleting()
    }
}

impl Eq for GroupKey {}

impl Hash for GroupKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.metadata.labels.hash(state);
        controller_uid(&self.0).hash(state);
        self.0.metadata.is_deleting().hash(state);
    }
}

#[derive(Debug, Default)]
struct PodGroup {
    pods: NodeCounts,
    /// The filters that count this group.
    filters: Vec<usize>,
}

/// The pod counts by filter and node.
#[derive(Debug, Default)]
pub(super) struct PodCounts {
    /// Groups by namespace.
    groups: HashMap<String, HashMap<GroupKey, PodGroup>>,
    /// The id of each filter: its index in `counts_by_filter_id`.
    filters: HashMap<Arc<PodFilter>, usize>,
    /// Each tracked filter with its counts.
    counts_by_filter_id: Vec<(Arc<PodFilter>, Arc<NodeCounts>)>,
    /// Finds the ids of the filters whose first selector may match a pod's labels.
    index: SelectorIndex,
}

impl PodCounts {
    /// Counts a pod on its node. `delta` is 1 for a new pod and -1 for a removed one.
    pub(super) fn adjust_counts(&mut self, pod: &Arc<Pod>, node: usize, delta: i32) {
        let namespace = &pod.metadata.namespace;
        if !self.groups.contains_key(namespace) {
            self.groups.insert(namespace.clone(), HashMap::new());
        }
        let groups = self
            .groups
            .get_mut(namespace)
            .expect("it was just inserted");
        let group = groups.entry(GroupKey(pod.clone())).or_insert_with(|| {
            let candidates = self.index.candidates(&pod.metadata.labels);
            let filters = candidates.filter(|f| self.counts_by_filter_id[*f].0.matches(pod));
            PodGroup {
                pods: NodeCounts::default(),
                filters: filters.collect(),
            }
        });
        group.pods.add(node, delta);
        for f in &group.filters {
            Arc::make_mut(&mut self.counts_by_filter_id[*f].1).add(node, delta);
        }
        if group.pods.is_empty() {
            groups.remove(&GroupKey(pod.clone()));
            if groups.is_empty() {
                self.groups.remove(namespace);
            }
        }
    }

    /// The counts of the pods that match a filter.
    pub(super) fn get(&mut self, filter: &PodFilter) -> Arc<NodeCounts> {
        let id = match self.filters.get(filter) {
            Some(id) => *id,
            None => self.start_tracking(filter),
        };
        self.counts_by_filter_id[id].1.clone()
    }

    fn start_tracking(&mut self, filter: &PodFilter) -> usize {
        if self.counts_by_filter_id.len() >= FILTERS_MAX {
            self.filters.clear();
            self.counts_by_filter_id.clear();
            self.index = SelectorIndex::default();
            let groups = self.groups.values_mut().flat_map(HashMap::values_mut);
            groups.for_each(|g| g.filters.clear());
        }
        let (id, filter) = (self.counts_by_filter_id.len(), Arc::new(filter.clone()));
        let mut pods = NodeCounts::default();
        let mut count = |groups: &mut HashMap<GroupKey, PodGroup>| {
            for (_, group) in groups.iter_mut().filter(|(k, _)| filter.matches(&k.0)) {
                group.filters.push(id);
                for (node, n) in &group.pods.0 {
                    pods.add(*node as usize, *n);
                }
            }
        };
        let first = filter.selectors.first().expect("a filter has a selector");
        match &first.namespaces {
            SelectedNamespaces::All => self.groups.values_mut().for_each(count),
            SelectedNamespaces::Named(names) => {
                // The API does not refuse a namespace that is named twice.
                let mut names: Vec<&String> = names.iter().collect();
                names.sort_unstable();
                names.dedup();
                for name in names {
                    self.groups.get_mut(name).into_iter().for_each(&mut count);
                }
            }
        }
        self.index.insert(&first.labels, id);
        self.filters.insert(filter.clone(), id);
        self.counts_by_filter_id.push((filter, Arc::new(pods)));
        id
    }
}
