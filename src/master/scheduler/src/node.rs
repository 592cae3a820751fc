//! [`SchedulerNode`]: the fields of a Node that scheduling depends on, with parsed quantities.

use kontiki_api::taints::Taint;
use kontiki_api::{ObjectMeta, Quantity};
use kontiki_reconcile::views::{NodeImages, NodeView};
use serde::Deserialize;

use crate::resources::Resources;

/// A Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "NodeView")]
pub struct SchedulerNode {
    /// The metadata, without annotations.
    pub metadata: ObjectMeta,
    /// `spec.unschedulable`: whether the node is cordoned.
    pub unschedulable: bool,
    /// `spec.taints`.
    pub taints: Vec<Taint>,
    /// The resources that pods can request.
    pub allocatable: Resources,
    /// The maximum number of pods.
    pub pods_max: i64,
    /// The images on the node.
    pub images: NodeImages,
}

impl SchedulerNode {
    /// Whether a field that plugins read differs. Heartbeats do not change any.
    pub fn differs_for_scheduling(&self, other: &SchedulerNode) -> bool {
        self.unschedulable != other.unschedulable
            || self.taints != other.taints
            || self.allocatable != other.allocatable
            || self.pods_max != other.pods_max
            || self.metadata.labels != other.metadata.labels
    }
}

impl From<NodeView> for SchedulerNode {
    fn from(mut node: NodeView) -> SchedulerNode {
        node.metadata.annotations.clear();
        let pods = node
            .status
            .allocatable
            .get("pods")
            .and_then(|p| p.parse().ok());
        SchedulerNode {
            metadata: node.metadata,
            unschedulable: node.spec.unschedulable,
            taints: node.spec.taints,
            allocatable: Resources::from_list(&node.status.allocatable),
            pods_max: pods.map_or(0, Quantity::to_int_rounded_up),
            images: node.status.images,
        }
    }
}
