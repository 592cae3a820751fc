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
    /// `status.declaredFeatures`.
    pub declared_features: Vec<String>,
    /// The minor number of the kubelet's version, as in `37`, if the node reports one.
    pub kubelet_minor: Option<u32>,
}

impl SchedulerNode {
    /// Whether a field that plugins read differs. Heartbeats do not change any.
    pub fn differs_for_scheduling(&self, other: &SchedulerNode) -> bool {
        self.unschedulable != other.unschedulable
            || self.taints != other.taints
            || self.allocatable != other.allocatable
            || self.pods_max != other.pods_max
            || self.declared_features != other.declared_features
            || self.kubelet_minor != other.kubelet_minor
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
        let minor = node.status.node_info.kubelet_version.split('.').nth(1);
        SchedulerNode {
            kubelet_minor: minor.and_then(|m| m.parse().ok()),
            declared_features: node.status.declared_features,
            metadata: node.metadata,
            unschedulable: node.spec.unschedulable,
            taints: node.spec.taints,
            allocatable: Resources::from_list(&node.status.allocatable),
            pods_max: pods.map_or(0, Quantity::to_int_rounded_up),
            images: node.status.images,
        }
    }
}
