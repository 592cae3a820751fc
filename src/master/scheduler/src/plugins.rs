//! The scheduling plugins, one file each, with upstream's names, order and weights. No I/O.
//!
//! A filter decides about one node. Data that it needs about other nodes is calculated once for
//! each pod, as a `PreFilterState`.

pub mod dynamic_resources;
pub mod image_locality;
pub mod inter_pod_affinity;
pub mod node_affinity;
pub mod node_declared_features;
pub mod node_name;
pub mod node_ports;
pub mod node_resources_balanced_allocation;
pub mod node_resources_fit;
pub mod node_unschedulable;
pub mod node_volume_limits;
pub mod pod_topology_spread;
mod profile;
mod scoring_strategy;
pub mod taint_toleration;
pub mod volume_binding;
pub mod volume_restrictions;
pub mod volume_zone;

use std::borrow::Cow;
use std::sync::Arc;

pub use profile::Profile;
pub use scoring_strategy::{ScoringStrategy, ShapePoint, StrategyKind};

use crate::cache::{NodeInfo, SchedulerCache};
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;

/// The highest score of a plugin (upstream's `MaxNodeScore`).
pub const SCORE_MAX: i64 = 100;

/// Whether another pod is added to the counts of a scheduling cycle, or removed from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodDelta {
    /// The pod is counted from now on.
    Add,
    /// The pod is no longer counted.
    Remove,
}

impl PodDelta {
    /// The change of a count that includes the pod.
    fn amount(self) -> i64 {
        match self {
            PodDelta::Add => 1,
            PodDelta::Remove => -1,
        }
    }
}

macro_rules! plugins {
    ($($name:ident),*) => {
        /// A plugin that rejects or scores nodes, in the order in which they run.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[allow(missing_docs, reason = "the variants are named after upstream's plugins")]
        pub enum Plugin {
            $($name),*
        }

        impl Plugin {
            /// All plugins.
            pub const ALL: &[Plugin] = &[$(Plugin::$name),*];

            /// The upstream name of the plugin.
            pub fn name(self) -> &'static str {
                match self {
                    $(Plugin::$name => stringify!($name)),*
                }
            }
        }
    };
}

plugins!(
    NodeUnschedulable,
    NodeName,
    TaintToleration,
    NodeAffinity,
    NodePorts,
    NodeResourcesFit,
    VolumeRestrictions,
    NodeVolumeLimits,
    VolumeBinding,
    VolumeZone,
    PodTopologySpread,
    InterPodAffinity,
    DynamicResources,
    NodeDeclaredFeatures,
    NodeResourcesBalancedAllocation,
    ImageLocality
);

impl Plugin {
    /// Whether events of this kind can help pods that this plugin has rejected (upstream's
    /// `EventsToRegister`). Most events are bindings, and thousands of pods can wait for free
    /// resources.
    pub fn is_relevant_event(self, event: &ClusterEvent) -> bool {
        !matches!(event, ClusterEvent::PodAssigned(_))
            || matches!(self, Plugin::PodTopologySpread | Plugin::InterPodAffinity)
    }

    /// Whether an event may make a pod schedulable that this plugin has rejected (upstream's
    /// `QueueingHintFn`).
    pub fn may_become_schedulable(self, pod: &Pod, event: &ClusterEvent) -> bool {
        match self {
            Plugin::NodeUnschedulable => node_unschedulable::may_become_schedulable(pod, event),
            Plugin::TaintToleration => taint_toleration::may_become_schedulable(pod, event),
            Plugin::NodeAffinity => node_affinity::may_become_schedulable(pod, event),
            Plugin::NodePorts => node_ports::may_become_schedulable(pod, event),
            Plugin::NodeResourcesFit => node_resources_fit::may_become_schedulable(pod, event),
            Plugin::VolumeRestrictions => volume_restrictions::may_become_schedulable(pod, event),
            Plugin::NodeVolumeLimits => node_volume_limits::may_become_schedulable(pod, event),
            Plugin::VolumeBinding => volume_binding::may_become_schedulable(pod, event),
            Plugin::VolumeZone => volume_zone::may_become_schedulable(pod, event),
            Plugin::PodTopologySpread => pod_topology_spread::may_become_schedulable(pod, event),
            Plugin::InterPodAffinity => inter_pod_affinity::may_become_schedulable(pod, event),
            Plugin::DynamicResources => dynamic_resources::may_become_schedulable(pod, event),
            Plugin::NodeDeclaredFeatures => {
                event.node_newly_satisfies(|node| node_declared_features::filter(pod, node).is_ok())
            }
            Plugin::NodeName => event.is_new_node(),
            Plugin::NodeResourcesBalancedAllocation | Plugin::ImageLocality => false,
        }
    }
}

/// Why a pod does not fit on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRejection {
    /// The plugin that rejects the node.
    pub plugin: Plugin,
    /// Upstream's messages.
    pub reasons: Reasons,
    /// Whether the pod could fit if other pods were deleted from the node.
    pub is_resolvable_by_preemption: bool,
}

/// The messages of a rejection. Most are constants, because thousands of nodes can be rejected with
/// the same message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Reasons {
    One(&'static str),
    Many(Vec<Cow<'static, str>>),
}

impl Reasons {
    /// The messages.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let (one, some) = match self {
            Reasons::One(text) => (Some(*text), &[][..]),
            Reasons::Many(texts) => (None, texts.as_slice()),
        };
        one.into_iter().chain(some.iter().map(|text| &**text))
    }
}

impl NodeRejection {
    /// A rejection that preemption may resolve (upstream's `Unschedulable`).
    pub fn unschedulable(plugin: Plugin, reason: &'static str) -> NodeRejection {
        NodeRejection {
            plugin,
            reasons: Reasons::One(reason),
            is_resolvable_by_preemption: true,
        }
    }

    /// A rejection that preemption cannot resolve (upstream's `UnschedulableAndUnresolvable`).
    pub fn unresolvable(plugin: Plugin, reason: &'static str) -> NodeRejection {
        NodeRejection {
            is_resolvable_by_preemption: false,
            ..NodeRejection::unschedulable(plugin, reason)
        }
    }

    /// The rejection of all nodes because of the pod itself (upstream's plugins reject it in
    /// `PreFilter`).
    pub fn unresolvable_on_all_nodes(plugin: Plugin, reason: String) -> NodeRejection {
        NodeRejection {
            plugin,
            reasons: Reasons::Many(vec![reason.into()]),
            is_resolvable_by_preemption: false,
        }
    }
}

/// The state of the plugins for one pod (upstream's `CycleState`).
#[derive(Clone, Debug)]
pub struct CycleState<'a> {
    pod: &'a Pod,
    cache: &'a SchedulerCache,
    profile: &'a Profile,
    /// The filters that can reject a node for this pod.
    filters: Arc<[Plugin]>,
    volume_restrictions: volume_restrictions::PreFilterState,
    volume_limits: node_volume_limits::PreFilterState,
    volume_binding: Arc<volume_binding::PreFilterState>,
    volume_zones: Arc<volume_zone::PreFilterState>,
    spread: pod_topology_spread::PreFilterState,
    affinity: inter_pod_affinity::PreFilterState,
    /// `None` for pods without ResourceClaims.
    devices: Option<Arc<dynamic_resources::PreFilterState>>,
}

impl<'a> CycleState<'a> {
    /// Runs the pre-filter part of the plugins.
    ///
    /// # Errors
    /// The pod cannot run on any node, for a reason that is independent of the nodes.
    pub fn new(
        pod: &'a Pod,
        cache: &'a SchedulerCache,
        profile: &'a Profile,
    ) -> Result<CycleState<'a>, NodeRejection> {
        let is_enabled = |p| profile.filters.contains(&p);
        if is_enabled(Plugin::NodeAffinity) {
            node_affinity::pre_filter(pod)?;
        }
        let mut state = CycleState {
            pod,
            cache,
            profile,
            filters: Arc::default(),
            volume_restrictions: volume_restrictions::PreFilterState::default(),
            volume_limits: node_volume_limits::PreFilterState::default(),
            volume_binding: Arc::default(),
            volume_zones: Arc::default(),
            spread: pod_topology_spread::PreFilterState::default(),
            affinity: inter_pod_affinity::PreFilterState::default(),
            devices: None,
        };
        if !pod.spec.pvcs.is_empty() {
            if is_enabled(Plugin::VolumeRestrictions) {
                state.volume_restrictions = volume_restrictions::PreFilterState::new(pod, cache)?;
            }
            if is_enabled(Plugin::NodeVolumeLimits) {
                state.volume_limits = node_volume_limits::PreFilterState::new(pod, &cache.storage);
            }
            if is_enabled(Plugin::VolumeBinding) {
                state.volume_binding =
                    Arc::new(volume_binding::PreFilterState::new(pod, &cache.storage)?);
            }
            if is_enabled(Plugin::VolumeZone) {
                state.volume_zones =
                    Arc::new(volume_zone::PreFilterState::new(pod, &cache.storage)?);
            }
        }
        if is_enabled(Plugin::PodTopologySpread) {
            state.spread = pod_topology_spread::PreFilterState::new(pod, cache, profile);
        }
        if is_enabled(Plugin::InterPodAffinity) {
            state.affinity = inter_pod_affinity::PreFilterState::new(pod, cache);
        }
        if profile.allocates_devices(pod) {
            let devices = dynamic_resources::PreFilterState::new(pod, &cache.devices)?;
            state.devices = devices.map(Arc::new);
        }
        let filters = profile.filters.iter().copied();
        state.filters = filters.filter(|p| state.can_reject(*p)).collect();
        Ok(state)
    }

    /// Whether a filter can reject a node for this pod.
    fn can_reject(&self, plugin: Plugin) -> bool {
        let spec = &self.pod.spec;
        match plugin {
            Plugin::NodeName => !self.pod.node_name.is_empty(),
            Plugin::NodeAffinity => {
                self.profile.added_affinity.required.is_some()
                    || !node_affinity::matches_all_nodes(self.pod)
            }
            Plugin::NodePorts => !spec.host_ports.is_empty(),
            Plugin::VolumeRestrictions => {
                !spec.inline_network_disks.is_empty() || !spec.pvcs.is_empty()
            }
            Plugin::NodeVolumeLimits | Plugin::VolumeBinding | Plugin::VolumeZone => {
                !spec.pvcs.is_empty()
            }
            Plugin::DynamicResources => self.devices.is_some(),
            Plugin::NodeDeclaredFeatures => {
                spec.restarts_all_containers || spec.projects_certificates
            }
            Plugin::PodTopologySpread => !self.spread.is_empty(),
            Plugin::InterPodAffinity => !self.affinity.is_empty(),
            _ => true,
        }
    }

    /// Whether the topology domains of a node allow the pod. This only reads a few counters, so it
    /// is much cheaper than [`CycleState::filter`], which includes it.
    pub fn passes_spread_and_pod_affinity(&self, node_index: usize) -> bool {
        self.spread.filter(node_index).is_ok() && self.affinity.filter(node_index).is_ok()
    }

    /// Runs the filters in upstream's order, up to the first rejection. The node is `info.node`.
    pub fn filter(&self, info: &NodeInfo) -> Result<(), NodeRejection> {
        let Some(node) = info.node.as_deref() else {
            let text = "node(s) didn't match the requested node name";
            return Err(NodeRejection::unresolvable(Plugin::NodeName, text));
        };
        let pod = self.pod;
        for plugin in &*self.filters {
            match plugin {
                Plugin::NodeUnschedulable => node_unschedulable::filter(pod, node)?,
                Plugin::NodeName => node_name::filter(pod, node)?,
                Plugin::TaintToleration => taint_toleration::filter(pod, node)?,
                Plugin::NodeAffinity => node_affinity::filter(pod, node, self.profile)?,
                Plugin::NodePorts => node_ports::filter(pod, info)?,
                Plugin::NodeResourcesFit => match &self.devices {
                    None => node_resources_fit::filter(pod, node, info)?,
                    Some(d) => node_resources_fit::filter_ignoring_claimed(
                        pod,
                        node,
                        info,
                        d.claimed_resources(node),
                    )?,
                },
                Plugin::VolumeRestrictions => self.volume_restrictions.filter(pod, info)?,
                Plugin::NodeVolumeLimits => self.volume_limits.filter(info, &self.cache.storage)?,
                Plugin::VolumeBinding => self.volume_binding.filter(node, &self.cache.storage)?,
                Plugin::VolumeZone => self.volume_zones.filter(node)?,
                Plugin::PodTopologySpread => self.spread.filter(info.index)?,
                Plugin::InterPodAffinity => self.affinity.filter(info.index)?,
                Plugin::DynamicResources => {
                    if let Some(devices) = &self.devices {
                        devices.filter(pod, node, info.index, &self.cache.devices)?;
                    }
                }
                Plugin::NodeDeclaredFeatures => node_declared_features::filter(pod, node)?,
                Plugin::NodeResourcesBalancedAllocation | Plugin::ImageLocality => {}
            }
        }
        Ok(())
    }

    /// Runs the filters with the pods that are nominated for the node and have the same or a higher
    /// priority. If there are any, the pod also has to fit without them, as they may run elsewhere.
    pub fn filter_with_nominated(&self, info: &NodeInfo) -> Result<(), NodeRejection> {
        let nominated = info
            .node
            .as_deref()
            .map_or(&[][..], |n| self.cache.nominated_pods(n));
        let mut competing = nominated.iter().filter(|p| {
            p.metadata.uid != self.pod.metadata.uid && p.spec.priority >= self.pod.spec.priority
        });
        if let Some(first) = competing.next() {
            let (mut state, mut info) = (self.clone(), info.clone());
            for p in std::iter::once(first).chain(competing) {
                info.add(p.clone());
                state.adjust_for_pod(p, info.index, PodDelta::Add);
            }
            state.filter(&info)?;
        }
        self.filter(info)
    }

    /// An error of the pod itself that was found while nodes were filtered.
    pub fn pod_rejection(&self) -> Option<NodeRejection> {
        self.devices.as_ref()?.pod_rejection()
    }

    /// Adds or removes another pod on a node in this state, without changing the cache.
    pub fn adjust_for_pod(&mut self, other: &Pod, node_index: usize, delta: PodDelta) {
        self.volume_restrictions.count_pod(self.pod, other, delta);
        self.spread.count_pod(other, node_index, delta);
        self.affinity
            .count_pod(self.pod, other, node_index, delta, self.cache);
    }

    /// The scores of feasible nodes: the weighted sums of the plugins' scores.
    pub fn score(&self, nodes: &[&NodeInfo]) -> Vec<i64> {
        let (pod, mut total) = (self.pod, vec![0; nodes.len()]);
        for (plugin, weight) in &self.profile.weighted_score_plugins {
            let scores = match plugin {
                Plugin::NodeResourcesFit => {
                    score_each(nodes, |n, i| self.profile.scoring_strategy.score(pod, n, i))
                }
                Plugin::NodeResourcesBalancedAllocation => score_each(nodes, |n, i| {
                    node_resources_balanced_allocation::score(pod, n, i)
                }),
                Plugin::TaintToleration => normalize_scores_reversed(score_each(nodes, |n, _| {
                    taint_toleration::score(pod, n)
                })),
                Plugin::NodeAffinity => normalize_scores(score_each(nodes, |n, _| {
                    node_affinity::score(pod, n, self.profile)
                })),
                Plugin::VolumeBinding
                    if self
                        .volume_binding
                        .is_scored(self.cache.kubernetes_version.get()) =>
                {
                    score_each(nodes, |n, _| {
                        self.volume_binding.score(n, &self.cache.storage)
                    })
                }
                Plugin::ImageLocality => image_locality::score(pod, nodes, self.cache),
                Plugin::PodTopologySpread => {
                    pod_topology_spread::score(pod, nodes, self.cache, self.profile)
                }
                Plugin::InterPodAffinity => {
                    inter_pod_affinity::score(pod, nodes, self.cache, self.profile)
                }
                Plugin::DynamicResources => match &self.devices {
                    Some(devices) => {
                        normalize_scores(score_each(nodes, |_, i| devices.score(i.index)))
                    }
                    None => continue,
                },
                _ => continue,
            };
            for (sum, s) in total.iter_mut().zip(scores) {
                *sum += weight * s;
            }
        }
        total
    }
}

/// The score of each node.
fn score_each(nodes: &[&NodeInfo], score: impl Fn(&SchedulerNode, &NodeInfo) -> i64) -> Vec<i64> {
    let score_node = |info: &&NodeInfo| info.node.as_deref().map_or(0, |node| score(node, info));
    nodes.iter().map(score_node).collect()
}

/// Scales scores so that the highest becomes [`SCORE_MAX`].
fn normalize_scores(scores: Vec<i64>) -> Vec<i64> {
    let highest = scores.iter().copied().max().unwrap_or(0);
    if highest <= 0 {
        return scores;
    }
    scores
        .into_iter()
        .map(|s| s * SCORE_MAX / highest)
        .collect()
}

/// Scales scores in reverse: 0 becomes [`SCORE_MAX`], and the highest becomes 0.
fn normalize_scores_reversed(scores: Vec<i64>) -> Vec<i64> {
    let normalized = normalize_scores(scores).into_iter();
    normalized.map(|s| SCORE_MAX - s).collect()
}

#[cfg(test)]
pub(crate) mod testing {
    use std::sync::Arc;

    use kontiki_json::{Value, json};

    use super::{CycleState, NodeInfo, Pod, Profile, SchedulerCache, SchedulerNode};

    /// A pod in the namespace `ns`. Its uid is its name.
    pub(crate) fn pod(name: &str, labels: &Value, spec: &Value) -> Pod {
        let metadata = json!({"namespace": "ns", "name": name, "uid": name, "labels": labels});
        kontiki_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
    }

    /// A node with 4 CPUs, 8 GiB of memory and at most 110 pods.
    pub(crate) fn node(name: &str, labels: &Value, spec: &Value) -> SchedulerNode {
        let allocatable = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});
        kontiki_json::from_value(json!({
            "metadata": {"name": name, "labels": labels}, "spec": spec, "status": {"allocatable": allocatable}
        }))
        .expect("a node")
    }

    /// A cache with these nodes and pods.
    pub(crate) fn cache_with(nodes: Vec<SchedulerNode>, pods: Vec<(Pod, &str)>) -> SchedulerCache {
        let mut c = SchedulerCache::default();
        for n in nodes {
            c.update_node(Arc::new(n));
        }
        for (p, n) in pods {
            c.assign(Arc::new(p), n);
        }
        c
    }

    /// The filters' results for a pod on all nodes.
    pub(crate) fn fits_by_node(pod: &Pod, cache: &SchedulerCache) -> Vec<bool> {
        let profile = Profile::default();
        let state = CycleState::new(pod, cache, &profile).expect("the pod passes the pre-filters");
        cache
            .nodes()
            .map(|(_, i)| state.filter(i).is_ok())
            .collect()
    }

    /// A node without pods.
    pub(crate) fn node_without_pods(node: SchedulerNode) -> (SchedulerNode, NodeInfo) {
        let info = NodeInfo {
            node: Some(Arc::new(node.clone())),
            ..NodeInfo::default()
        };
        (node, info)
    }
}
