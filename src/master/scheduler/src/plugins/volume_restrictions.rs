//! The plugin `VolumeRestrictions`: only one pod may use a `ReadWriteOncePod` claim, and some
//! network disks cannot be used twice on a node.

use kontiki_api::core_v1::PersistentVolumeAccessMode;
use kontiki_reconcile::View;

use super::{NodeRejection, Plugin, PodDelta};
use crate::cache::{NodeInfo, SchedulerCache};
use crate::cluster_event::ClusterEvent;
use crate::pod::Pod;

/// The number of uses of the pod's `ReadWriteOncePod` claims by other pods.
#[derive(Clone, Debug, Default)]
pub struct PreFilterState {
    exclusive_claims: Vec<String>,
    uses: i64,
}

impl PreFilterState {
    /// Looks up the claims of a pod.
    ///
    /// # Errors
    /// A claim does not exist.
    pub fn new(pod: &Pod, cache: &SchedulerCache) -> Result<PreFilterState, NodeRejection> {
        let namespace = &pod.metadata.namespace;
        let mut out = PreFilterState::default();
        for claim in pod.spec.pvcs.iter().filter(|c| !c.is_ephemeral) {
            let name = &claim.name;
            let Some(object) = cache.storage.claim(namespace, name) else {
                let text = format!("persistentvolumeclaim {name:?} not found");
                return Err(NodeRejection::unresolvable_on_all_nodes(
                    Plugin::VolumeRestrictions,
                    text,
                ));
            };
            if object
                .spec
                .access_modes
                .iter()
                .any(|m| *m == PersistentVolumeAccessMode::ReadWriteOncePod)
            {
                out.uses += i64::from(cache.is_pvc_used(&object.metadata().key()));
                out.exclusive_claims.push(name.clone());
            }
        }
        Ok(out)
    }

    /// Adds or removes another pod in this state.
    pub fn count_pod(&mut self, pod: &Pod, other: &Pod, delta: PodDelta) {
        if self.exclusive_claims.is_empty() || other.metadata.namespace != pod.metadata.namespace {
            return;
        }
        let claims = other.spec.pvcs.iter();
        let shared = claims.filter(|c| self.exclusive_claims.contains(&c.name));
        self.uses += delta.amount() * i64::try_from(shared.count()).unwrap_or(i64::MAX);
    }

    /// Rejects all nodes while a claim is in use, and nodes on which a disk of the pod is in use.
    pub fn filter(&self, pod: &Pod, info: &NodeInfo) -> Result<(), NodeRejection> {
        let reject = |text| {
            Err(NodeRejection::unschedulable(
                Plugin::VolumeRestrictions,
                text,
            ))
        };
        let is_used = |d| {
            let mut used = info.pods.iter().flat_map(|p| &p.spec.inline_network_disks);
            used.any(|other| other.conflicts(d))
        };
        if pod.spec.inline_network_disks.iter().any(is_used) {
            return reject("node(s) had no available disk");
        }
        if self.uses > 0 {
            return reject(
                "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
            );
        }
        Ok(())
    }
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    match event {
        ClusterEvent::PodRemoved(removed) => {
            let mut disks = pod.spec.inline_network_disks.iter();
            let mut claims = pod.spec.pvcs.iter();
            let freed = &removed.spec.inline_network_disks;
            removed.metadata.namespace == pod.metadata.namespace
                && (claims.any(|c| removed.spec.pvcs.contains(c))
                    || disks.any(|a| freed.iter().any(|b| a.conflicts(b))))
        }
        ClusterEvent::PvcChanged(claim) => pod.uses_pvc(&claim.metadata),
        _ => event.is_new_node(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_json::{Value, json};

    use super::super::testing::{cache_with, fits_by_node, node, pod};
    use super::*;
    use crate::cache_update::CacheUpdate;

    /// A pod with one volume. The helpers `pod` and `node` take a name, labels and a spec.
    fn using(name: &str, volume: &Value) -> Pod {
        pod(name, &json!({}), &json!({"volumes": [volume]}))
    }

    #[test]
    fn pods_share_a_disk_on_a_node_only_if_all_mount_it_read_only() {
        let gce =
            |read_only: bool| json!({"gcePersistentDisk": {"pdName": "d", "readOnly": read_only}});
        let rbd =
            |monitor: &str| json!({"rbd": {"monitors": [monitor, "x"], "image": "i", "pool": "p"}});
        let ebs = json!({"awsElasticBlockStore": {"volumeID": "v"}});
        for (first, second, want) in [
            (gce(true), gce(true), true),
            (gce(true), gce(false), false),
            (ebs.clone(), ebs.clone(), false),
            (gce(false), ebs, true),
            (rbd("a"), rbd("b"), false),
        ] {
            let nodes = vec![
                node("a", &json!({}), &json!({})),
                node("b", &json!({}), &json!({})),
            ];
            let c = cache_with(nodes, vec![(using("q", &first), "a")]);
            assert_eq!(
                fits_by_node(&using("p", &second), &c),
                [want, true],
                "{first} {second}"
            );
        }
    }

    #[test]
    fn uses_of_a_read_write_once_pod_claim_are_counted() {
        let volume = json!({"persistentVolumeClaim": {"claimName": "d"}});
        let claim = json!({"metadata": {"namespace": "ns", "name": "d"}, "spec": {"accessModes": ["ReadWriteOncePod"]}});
        let claim = Arc::new(kontiki_json::from_value(claim).expect("a claim"));
        let mut c = cache_with(vec![node("a", &json!({}), &json!({}))], vec![]);
        c.storage.set_claim(&claim, CacheUpdate::Store);
        let p = using("p", &volume);
        let uses = |c: &SchedulerCache| PreFilterState::new(&p, c).expect("the claim exists").uses;
        assert_eq!(uses(&c), 0);
        c.assign(Arc::new(using("q", &volume)), "a");
        assert_eq!(uses(&c), 1);
        let mut state = PreFilterState::new(&p, &c).expect("the claim exists");
        state.count_pod(&p, &using("q", &volume), PodDelta::Remove);
        assert_eq!(state.uses, 0, "a victim of preemption no longer uses it");
        c.unassign("q");
        assert_eq!(uses(&c), 0);
    }
}
