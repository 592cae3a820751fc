//! [`ClusterEvent`]: a change in the cluster that may make unschedulable pods schedulable.

use std::sync::Arc;

use kontiki_reconcile::devices::ResourceClaim;
use kontiki_reconcile::volumes::{PersistentVolumeClaim, StorageClass};

use crate::node::SchedulerNode;
use crate::pod::Pod;

/// A change of an object.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum ClusterEvent {
    /// A node was added (`old` is `None`), or a field that plugins read has changed.
    NodeChanged {
        old: Option<Arc<SchedulerNode>>,
        new: Arc<SchedulerNode>,
    },
    NodeRemoved(Arc<SchedulerNode>),
    /// A pod was assigned to a node.
    PodAssigned(Arc<Pod>),
    /// Labels or requests of an assigned pod have changed.
    PodUpdated {
        old: Arc<Pod>,
        new: Arc<Pod>,
    },
    /// An assigned pod was deleted or has terminated.
    PodRemoved(Arc<Pod>),
    PvcChanged(Arc<PersistentVolumeClaim>),
    PersistentVolumeChanged,
    StorageClassChanged(Arc<StorageClass>),
    /// A CSINode, CSIDriver or CSIStorageCapacity has changed, or a VolumeAttachment was deleted.
    CsiChanged,
    ResourceClaimChanged(Arc<ResourceClaim>),
    /// Devices were deallocated, or a ResourceSlice, DeviceClass or DeviceTaintRule has changed.
    DevicesChanged,
}

impl ClusterEvent {
    /// Whether `accepts` holds for the node that was added or changed, and did not hold before.
    pub fn node_newly_satisfies(&self, accepts: impl Fn(&SchedulerNode) -> bool) -> bool {
        match self {
            ClusterEvent::NodeChanged { old, new } => {
                accepts(new) && !old.as_ref().is_some_and(|o| accepts(o))
            }
            _ => false,
        }
    }

    /// Whether a node was added.
    pub fn is_new_node(&self) -> bool {
        matches!(self, ClusterEvent::NodeChanged { old: None, .. })
    }

    /// Whether a node was added, or its labels have changed.
    pub fn changes_node_labels(&self) -> bool {
        match self {
            ClusterEvent::NodeChanged { old, new } => old
                .as_ref()
                .is_none_or(|o| o.metadata.labels != new.metadata.labels),
            _ => false,
        }
    }
}
