//! [`Profile`]: the enabled scheduling plugins with their weights and arguments (upstream's
//! `KubeSchedulerProfile`).

use super::{Plugin, ScoringStrategy};
use crate::SCHEDULER_NAME_DEFAULT;
use crate::constraints::{NodeAffinity, TopologySpreadConstraint};
use crate::pod::Pod;

/// How the pods of one `spec.schedulerName` are scheduled.
#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// The profile is for pods with this `spec.schedulerName`.
    pub scheduler_name: String,
    /// The search for nodes stops when this percentage of nodes is feasible. 0 for a percentage
    /// that falls with the size of the cluster.
    pub percentage_of_nodes_to_score: usize,
    /// The plugins that filter nodes, in their order.
    pub filters: Vec<Plugin>,
    /// The plugins that score nodes, with their weights.
    pub weighted_score_plugins: Vec<(Plugin, i64)>,
    /// How `NodeResourcesFit` scores nodes.
    pub scoring_strategy: ScoringStrategy,
    /// Whether pods can preempt others (upstream's plugin `DefaultPreemption`).
    pub has_preemption: bool,
    /// Node affinity that all pods have in addition to their own.
    pub added_affinity: NodeAffinity,
    /// The weight of a required affinity term of an existing pod that selects the pod.
    pub hard_pod_affinity_weight: i64,
    /// Whether preferred terms of existing pods only count for pods that have such terms too.
    pub ignores_preferred_terms_of_existing_pods: bool,
    /// The topology spread constraints for pods that have none. `None` selects upstream's defaults,
    /// which spread pods over hosts and zones.
    pub default_constraints: Option<Vec<TopologySpreadConstraint>>,
}

impl Profile {
    /// Whether the pod may have ResourceClaims, and the plugin for them is enabled.
    pub fn allocates_devices(&self, pod: &Pod) -> bool {
        pod.may_have_devices() && self.filters.contains(&Plugin::DynamicResources)
    }
}

impl Default for Profile {
    fn default() -> Self {
        let is_filter = |p: &Plugin| {
            !matches!(
                p,
                Plugin::NodeResourcesBalancedAllocation | Plugin::ImageLocality
            )
        };
        Profile {
            scheduler_name: SCHEDULER_NAME_DEFAULT.into(),
            percentage_of_nodes_to_score: 0,
            filters: Plugin::ALL.iter().copied().filter(is_filter).collect(),
            weighted_score_plugins: vec![
                (Plugin::TaintToleration, 3),
                (Plugin::NodeAffinity, 2),
                (Plugin::NodeResourcesFit, 1),
                (Plugin::VolumeBinding, 1),
                (Plugin::PodTopologySpread, 2),
                (Plugin::InterPodAffinity, 2),
                (Plugin::DynamicResources, 2),
                (Plugin::NodeResourcesBalancedAllocation, 1),
                (Plugin::ImageLocality, 1),
            ],
            scoring_strategy: ScoringStrategy::default(),
            has_preemption: true,
            added_affinity: NodeAffinity::default(),
            hard_pod_affinity_weight: 1,
            ignores_preferred_terms_of_existing_pods: false,
            default_constraints: None,
        }
    }
}
