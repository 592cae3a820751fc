//! [`SchedulerNode`]: a typed view of the fields of a Node that scheduling depends on.

use kontiki_api::ObjectMeta;
use kontiki_api::meta::null_is_default;
use kontiki_api::taints::Taint;
use serde::Deserialize;

use crate::resources::{ResourceList, Resources};
use crate::volumes::image_hash;

/// A Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "RawNode")]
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
    /// The images on the node, with one entry for each name.
    pub images: Vec<NodeImage>,
}

/// An image on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeImage {
    /// The hash of one of the image's names.
    pub name_hash: u64,
    /// The size of the image in bytes.
    pub bytes: i64,
}

impl SchedulerNode {
    /// The size of an image in bytes, if the node has it.
    pub fn image_bytes(&self, name_hash: u64) -> Option<i64> {
        let at = self
            .images
            .binary_search_by_key(&name_hash, |i| i.name_hash);
        Some(self.images[at.ok()?].bytes)
    }

    /// Whether a field that plugins read differs. Heartbeats do not change any.
    pub fn differs_for_scheduling(&self, other: &SchedulerNode) -> bool {
        self.unschedulable != other.unschedulable
            || self.taints != other.taints
            || self.allocatable != other.allocatable
            || self.pods_max != other.pods_max
            || self.metadata.labels != other.metadata.labels
    }
}

#[derive(Deserialize)]
struct RawNode {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: RawNodeSpec,
    #[serde(default)]
    status: RawNodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawNodeSpec {
    unschedulable: bool,
    #[serde(deserialize_with = "null_is_default")]
    taints: Vec<Taint>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawNodeStatus {
    #[serde(deserialize_with = "null_is_default")]
    allocatable: ResourceList,
    #[serde(deserialize_with = "null_is_default")]
    images: Vec<RawImage>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawImage {
    #[serde(deserialize_with = "null_is_default")]
    names: Vec<String>,
    size_bytes: i64,
}

impl From<RawNode> for SchedulerNode {
    fn from(raw: RawNode) -> SchedulerNode {
        let mut metadata = raw.metadata;
        metadata.annotations.clear();
        let pods = raw
            .status
            .allocatable
            .get("pods")
            .and_then(|p| p.parse::<kontiki_api::Quantity>().ok());
        let images = raw.status.images.iter().flat_map(|i| {
            let names = i.names.iter();
            names.map(|n| NodeImage {
                name_hash: image_hash(n),
                bytes: i.size_bytes,
            })
        });
        let mut images: Vec<NodeImage> = images.collect();
        images.sort_unstable_by_key(|i| i.name_hash);
        images.dedup_by_key(|i| i.name_hash);
        SchedulerNode {
            images,
            metadata,
            unschedulable: raw.spec.unschedulable,
            taints: raw.spec.taints,
            allocatable: Resources::from_list(&raw.status.allocatable),
            pods_max: pods.map_or(0, kontiki_api::Quantity::to_int_rounded_up),
        }
    }
}

kontiki_reconcile::impl_view!(SchedulerNode);
