//! The plugin `VolumeZone`: a pod whose PersistentVolumes have zone or region labels fits only on
//! nodes in these zones.

use kontiki_api::well_known::ZONE_LABEL;
use kontiki_reconcile::volumes::PersistentVolume;

use super::{NodeRejection, Plugin};
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;
use crate::storage::StorageObjects;

const REGION: &str = "topology.kubernetes.io/region";
/// Each topology label, paired with its current name.
const LABELS: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", ZONE_LABEL),
    ("failure-domain.beta.kubernetes.io/region", REGION),
    (ZONE_LABEL, ZONE_LABEL),
    (REGION, REGION),
];
/// Separates the values if a volume is in several zones.
const SEPARATOR: &str = "__";

/// The zones of the pod's volumes.
#[derive(Debug, Default)]
pub struct PreFilterState(Vec<VolumeZones>);

#[derive(Debug)]
struct VolumeZones {
    label: &'static str,
    newer_label: &'static str,
    values: Vec<String>,
}

impl PreFilterState {
    /// Looks up the bound volumes of a pod.
    ///
    /// # Errors
    /// A claim, or the volume that it is bound to, does not exist.
    pub fn new(pod: &Pod, storage: &StorageObjects) -> Result<PreFilterState, NodeRejection> {
        let reject = |text| {
            Err(NodeRejection::unresolvable_on_all_nodes(
                Plugin::VolumeZone,
                text,
            ))
        };
        let mut zones = Vec::new();
        for claim in pod.spec.pvcs.iter().filter(|c| !c.is_ephemeral) {
            let name = &claim.name;
            let Some(claim) = storage.claim(&pod.metadata.namespace, name) else {
                return reject(format!("persistentvolumeclaim {name:?} not found"));
            };
            let volume = &claim.spec.volume_name;
            if volume.is_empty() {
                // The plugin VolumeBinding has checked that the claim's class is
                // `WaitForFirstConsumer`, so the volume has no zone yet.
                continue;
            }
            let Some(volume) = storage.volume(volume) else {
                return reject(format!("persistentvolume {volume:?} not found"));
            };
            zones.extend(zones_of(volume));
        }
        Ok(PreFilterState(zones))
    }

    /// Rejects nodes in other zones. Nodes without any zone label are accepted.
    pub fn filter(&self, node: &SchedulerNode) -> Result<(), NodeRejection> {
        let labels = &node.metadata.labels;
        let is_in = |z: &VolumeZones| {
            let value = labels.get(z.label).or_else(|| labels.get(z.newer_label));
            value.is_some_and(|v| z.values.contains(v))
        };
        if self.0.iter().all(is_in) || LABELS.iter().all(|(l, _)| !labels.contains_key(*l)) {
            return Ok(());
        }
        let text = "node(s) had no available volume zone";
        Err(NodeRejection::unresolvable(Plugin::VolumeZone, text))
    }
}

fn zones_of(volume: &PersistentVolume) -> impl Iterator<Item = VolumeZones> + '_ {
    LABELS.iter().filter_map(|(label, newer_label)| {
        let value = volume.metadata.labels.get(*label)?;
        let values = value.split(SEPARATOR).map(|v| v.trim().to_owned());
        let values: Vec<String> = values.collect();
        // A label with an empty zone is invalid, and ignored.
        let is_valid = values.iter().all(|v| !v.is_empty());
        is_valid.then_some(VolumeZones {
            label,
            newer_label,
            values,
        })
    })
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    match event {
        ClusterEvent::PvcChanged(claim) => pod.uses_pvc(&claim.metadata),
        ClusterEvent::StorageClassChanged(class) => class.waits_for_first_consumer(),
        ClusterEvent::PersistentVolumeChanged => true,
        _ => event.changes_node_labels(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::json;

    use super::super::testing::{cache_with, fits_by_node, node, pod};
    use super::*;
    use crate::cache_update::CacheUpdate;

    #[test]
    fn a_pod_runs_in_a_zone_of_its_volume() {
        // `node` takes a name, labels and a spec; so does `pod`.
        let in_zone = |name: &str, zone: &str| node(name, &json!({ZONE_LABEL: zone}), &json!({}));
        let nodes = vec![
            node("a", &json!({}), &json!({})),
            in_zone("b", "1"),
            in_zone("c", "2"),
            in_zone("d", "3"),
        ];
        let mut c = cache_with(nodes, vec![]);
        let claim = json!({"metadata": {"namespace": "ns", "name": "d", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
            "spec": {"volumeName": "v"}});
        let claim = kontiki_json::from_value(claim).expect("a claim");
        c.storage.set_claim(&Arc::new(claim), CacheUpdate::Store);
        let volume = json!({"persistentVolumeClaim": {"claimName": "d"}});
        let p = pod("p", &json!({}), &json!({"volumes": [volume]}));
        for (label, value, want) in [
            (ZONE_LABEL, "1", [true, true, false, false]),
            (LABELS[0].0, "1__3", [true, true, false, true]),
            ("other", "1", [true; 4]),
        ] {
            let volume = json!({"metadata": {"name": "v", "labels": {label: value}}});
            let volume = kontiki_json::from_value(volume).expect("a volume");
            c.storage.set_volume(&Arc::new(volume), CacheUpdate::Store);
            assert_eq!(fits_by_node(&p, &c), want, "{label} {value}");
        }
    }
}
