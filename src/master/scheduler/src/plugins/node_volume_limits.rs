//! The plugin `NodeVolumeLimits`: rejects nodes on which the pod would exceed a CSI driver's limit
//! of attached volumes, or that lack a driver with `preventPodSchedulingIfMissing`.

use std::collections::{HashMap, HashSet};

use super::{NodeRejection, Plugin, Reasons};
use crate::cache::NodeInfo;
use crate::cluster_event::ClusterEvent;
use crate::pod::Pod;
use crate::storage::StorageObjects;

/// A CSI volume: its driver and handle.
type VolumeId = (String, String);

/// The CSI volumes of the pod.
#[derive(Clone, Debug, Default)]
pub struct PreFilterState(HashSet<VolumeId>);

impl PreFilterState {
    /// Looks up the CSI volumes of a pod.
    pub fn new(pod: &Pod, storage: &StorageObjects) -> PreFilterState {
        PreFilterState(volumes(pod, storage).collect())
    }

    /// Rejects nodes to which the volumes of the pod cannot be attached in addition.
    pub fn filter(&self, info: &NodeInfo, storage: &StorageObjects) -> Result<(), NodeRejection> {
        let drivers = self.0.iter().map(|(driver, _)| driver);
        let missing = drivers.filter(|d| storage.csi.is_required_and_missing(d, &info.name));
        if let Some(driver) = missing.min() {
            let text = format!("{driver} CSI driver is not installed on the node");
            return Err(NodeRejection {
                plugin: Plugin::NodeVolumeLimits,
                reasons: Reasons::Many(vec![text.into()]),
                is_resolvable_by_preemption: true,
            });
        }
        let Some(node) = storage.csi.node(&info.name).filter(|_| !self.0.is_empty()) else {
            return Ok(());
        };
        let mut limits: HashMap<&str, usize> = HashMap::new();
        for (driver, _) in &self.0 {
            if let Some(limit) = node.volume_limit(driver) {
                limits.insert(driver, limit);
            }
        }
        if limits.is_empty() {
            return Ok(());
        }
        let mut attached: HashSet<VolumeId> = HashSet::new();
        attached.extend(info.pods.iter().flat_map(|p| volumes(p, storage)));
        let attachment_volumes = storage.csi.attachments(&info.name).filter_map(|a| {
            let volume = storage.volume(a.spec.source.persistent_volume_name.as_ref()?)?;
            let handle = volume.spec.csi.as_ref()?.volume_handle.clone();
            Some((a.spec.attacher.clone(), handle))
        });
        let attachment_volumes: Vec<VolumeId> = attachment_volumes.collect();
        let new: HashSet<&VolumeId> = self.0.iter().filter(|v| !attached.contains(*v)).collect();
        attached.extend(attachment_volumes);
        for (driver, limit) in limits {
            let has_driver = |v: &&VolumeId| v.0 == driver;
            let added = new.iter().filter(|v| has_driver(v)).count();
            if added > 0 && attached.iter().filter(has_driver).count() + added > limit {
                let text = "node(s) exceed max volume count";
                return Err(NodeRejection::unschedulable(Plugin::NodeVolumeLimits, text));
            }
        }
        Ok(())
    }
}

fn volumes<'a>(pod: &'a Pod, storage: &'a StorageObjects) -> impl Iterator<Item = VolumeId> + 'a {
    let claims = pod.spec.pvcs.iter();
    let claims = claims.filter_map(|c| storage.claim(&pod.metadata.namespace, &c.name));
    claims.filter_map(|c| storage.csi_volume(c))
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    match event {
        ClusterEvent::PodRemoved(removed) => !removed.spec.pvcs.is_empty(),
        ClusterEvent::PvcChanged(claim) => pod.uses_pvc(&claim.metadata),
        ClusterEvent::CsiChanged => true,
        _ => event.is_new_node(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::json;

    use super::super::testing::{cache_with, fits_by_node, node, pod};
    use crate::cache_update::CacheUpdate;

    #[test]
    fn volumes_are_counted_once_for_each_driver() {
        let using = |name: &str, claims: &[&str]| {
            let volume = |c: &&str| json!({"persistentVolumeClaim": {"claimName": c}});
            let volumes: Vec<_> = claims.iter().map(volume).collect();
            pod(name, &json!({}), &json!({"volumes": volumes}))
        };
        let nodes = ["limited", "free"].map(|n| node(n, &json!({}), &json!({})));
        let mut c = cache_with(nodes.into(), vec![]);
        for name in ["a", "b", "c"] {
            let volume = json!({"metadata": {"name": name}, "spec": {"csi": {"driver": "d", "volumeHandle": name}}});
            let volume = kontiki_json::from_value(volume).expect("a volume");
            c.storage.set_volume(&Arc::new(volume), CacheUpdate::Store);
            let claim = json!({"metadata": {"namespace": "ns", "name": name, "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
                "spec": {"volumeName": name}});
            let claim = kontiki_json::from_value(claim).expect("a claim");
            c.storage.set_claim(&Arc::new(claim), CacheUpdate::Store);
        }
        let limits = json!({"metadata": {"name": "limited"}, "spec": {"drivers": [{"name": "d", "allocatable": {"count": 2}}]}});
        let limits = kontiki_json::from_value(limits).expect("a CSINode");
        c.storage
            .csi
            .set_node(&Arc::new(limits), CacheUpdate::Store);
        assert_eq!(
            fits_by_node(&using("p", &["a", "b", "c"]), &c),
            [false, true]
        );
        c.assign(Arc::new(using("q", &["a"])), "limited");
        assert_eq!(fits_by_node(&using("p", &["a", "b"]), &c), [true, true]);
        assert_eq!(fits_by_node(&using("p", &["b", "c"]), &c), [false, true]);
        let attachment = json!({"metadata": {"name": "x"},
            "spec": {"attacher": "d", "nodeName": "limited", "source": {"persistentVolumeName": "c"}}});
        let attachment = kontiki_json::from_value(attachment).expect("a VolumeAttachment");
        c.storage
            .csi
            .set_attachment(&Arc::new(attachment), CacheUpdate::Store);
        assert_eq!(fits_by_node(&using("p", &["b"]), &c), [false, true]);

        // The node `free` has no CSINode.
        for is_required in [false, true] {
            let driver = json!({"metadata": {"name": "d"}, "spec": {"preventPodSchedulingIfMissing": is_required}});
            let driver = Arc::new(kontiki_json::from_value(driver).expect("a CSIDriver"));
            c.storage.csi.set_driver(&driver, CacheUpdate::Store);
            assert_eq!(fits_by_node(&using("p", &["a"]), &c), [true, !is_required]);
        }
    }
}
