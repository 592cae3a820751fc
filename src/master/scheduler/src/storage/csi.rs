//! [`CsiObjects`]: the scheduler's cache of CSINodes, CSIDrivers, CSIStorageCapacities and
//! VolumeAttachments. No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_api::labels::LabelSelector;
use kontiki_api::{ObjectMeta, Quantity, view};
pub use kontiki_reconcile::views::{CsiDriver, VolumeAttachment};

use crate::cache_update::CacheUpdate;

/// A CSINode: the drivers of a node.
#[view(of = storage_v1::CSINode)]
pub struct CsiNode {
    pub metadata: ObjectMeta,
    pub spec: CsiNodeSpec,
}

/// The spec of a CSINode.
#[view(of = storage_v1::CSINodeSpec)]
pub struct CsiNodeSpec {
    pub drivers: Vec<CsiNodeDriver>,
}

/// A driver on a node.
#[view(of = storage_v1::CSINodeDriver)]
pub struct CsiNodeDriver {
    pub name: String,
    pub allocatable: VolumeLimits,
}

/// How many volumes of a driver can be attached to a node.
#[view(of = storage_v1::VolumeNodeResources)]
pub struct VolumeLimits {
    pub count: Option<usize>,
}

impl CsiNode {
    /// The number of a driver's volumes that can be attached. `None` without a limit.
    pub fn volume_limit(&self, driver: &str) -> Option<usize> {
        let mut drivers = self.spec.drivers.iter();
        drivers.find(|d| d.name == driver)?.allocatable.count
    }
}

/// A CSIStorageCapacity: the free storage of a class for some nodes.
#[view(of = storage_v1::CSIStorageCapacity)]
pub struct CsiStorageCapacity {
    pub metadata: ObjectMeta,
    pub storage_class_name: String,
    pub node_topology: Option<LabelSelector>,
    pub capacity: Option<String>,
    pub maximum_volume_size: Option<String>,
}

impl CsiStorageCapacity {
    fn has_room(&self, size: Quantity, node: &ObjectMeta) -> bool {
        let limit = self.maximum_volume_size.as_ref().or(self.capacity.as_ref());
        let limit = limit.and_then(|l| l.parse::<Quantity>().ok());
        let selector = self.node_topology.as_ref().map(LabelSelector::to_selector);
        limit.is_some_and(|l| l >= size)
            && selector.is_some_and(|s| s.is_ok_and(|s| s.matches(&node.labels)))
    }
}

kontiki_reconcile::impl_view!(CsiNode, CsiStorageCapacity);

/// The objects of CSI drivers.
#[derive(Clone, Debug, Default)]
pub struct CsiObjects {
    nodes: HashMap<String, Arc<CsiNode>>,
    drivers: HashMap<String, Arc<CsiDriver>>,
    capacities: HashMap<(String, String), Arc<CsiStorageCapacity>>,
    /// The attachments by node name, then by their own name.
    attachments: HashMap<String, HashMap<String, Arc<VolumeAttachment>>>,
}

impl CsiObjects {
    /// Stores a CSINode, or removes a deleted one.
    pub fn set_node(&mut self, node: &Arc<CsiNode>, update: CacheUpdate) {
        update.apply(&mut self.nodes, node.metadata.name.clone(), node);
    }

    /// Stores a CSIDriver, or removes a deleted one.
    pub fn set_driver(&mut self, driver: &Arc<CsiDriver>, update: CacheUpdate) {
        update.apply(&mut self.drivers, driver.metadata.name.clone(), driver);
    }

    /// Stores a CSIStorageCapacity, or removes a deleted one.
    pub fn set_capacity(&mut self, capacity: &Arc<CsiStorageCapacity>, update: CacheUpdate) {
        let m = &capacity.metadata;
        let key = (m.namespace.clone(), m.name.clone());
        update.apply(&mut self.capacities, key, capacity);
    }

    /// Stores a VolumeAttachment, or removes a deleted one.
    pub fn set_attachment(&mut self, attachment: &Arc<VolumeAttachment>, update: CacheUpdate) {
        let (node, name) = (&attachment.spec.node_name, &attachment.metadata.name);
        let node_attachments = self.attachments.entry(node.clone()).or_default();
        update.apply(node_attachments, name.clone(), attachment);
        if node_attachments.is_empty() {
            self.attachments.remove(node);
        }
    }

    /// The CSINode of a node.
    pub fn node(&self, name: &str) -> Option<&CsiNode> {
        self.nodes.get(name).map(|n| &**n)
    }

    /// Whether a driver is missing on a node, and has asked not to get pods on such nodes.
    pub fn is_required_and_missing(&self, driver: &str, node: &str) -> bool {
        let object = self.drivers.get(driver);
        let mut installed = self.node(node).into_iter().flat_map(|n| &n.spec.drivers);
        object.is_some_and(|d| d.spec.prevent_pod_scheduling_if_missing == Some(true))
            && !installed.any(|d| d.name == driver)
    }

    /// The VolumeAttachments of a node.
    pub fn attachments(&self, node: &str) -> impl Iterator<Item = &VolumeAttachment> {
        let node_attachments = self.attachments.get(node).into_iter();
        node_attachments.flat_map(HashMap::values).map(|a| &**a)
    }

    /// Whether a driver has enough free storage for a new volume of a class on a node. True if the
    /// driver does not report its storage.
    pub fn has_capacity(
        &self,
        driver: &str,
        class: &str,
        size: Option<Quantity>,
        node: &ObjectMeta,
    ) -> bool {
        let size = size.filter(|_| self.reports_capacity(driver));
        size.is_none_or(|size| {
            self.capacities_with_room(class, size, node)
                .next()
                .is_some()
        })
    }

    /// The most free storage that a driver reports for a new volume of a class on a node.
    pub fn free_capacity(
        &self,
        driver: &str,
        class: &str,
        size: Quantity,
        node: &ObjectMeta,
    ) -> Option<Quantity> {
        if !self.reports_capacity(driver) {
            return None;
        }
        let capacities = self.capacities_with_room(class, size, node);
        capacities
            .filter_map(|c| c.capacity.as_ref()?.parse().ok())
            .max()
    }

    fn reports_capacity(&self, driver: &str) -> bool {
        let driver = self.drivers.get(driver);
        driver.is_some_and(|d| d.spec.storage_capacity == Some(true))
    }

    fn capacities_with_room(
        &self,
        class: &str,
        size: Quantity,
        node: &ObjectMeta,
    ) -> impl Iterator<Item = &Arc<CsiStorageCapacity>> {
        let all = self.capacities.values();
        all.filter(move |c| c.storage_class_name == class && c.has_room(size, node))
    }
}
