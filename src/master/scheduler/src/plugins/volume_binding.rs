//! The plugin `VolumeBinding`: a pod fits on a node where its PersistentVolumes are accessible, or
//! can be bound or provisioned. Nodes on which more storage stays free score higher.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_api::core_v1::PersistentVolumeClaimPhase;
use kontiki_api::local_volumes::{self, DATA_SOURCE_NODE_ANNOTATION};
use kontiki_api::well_known::NO_PROVISIONER;
use kontiki_api::{Feature, KubernetesVersion, Quantity};
use kontiki_reconcile::volumes::{PersistentVolume, PersistentVolumeClaim, StorageClass};

use super::{NodeRejection, Plugin, Reasons, SCORE_MAX};
use crate::cluster_event::ClusterEvent;
use crate::node::SchedulerNode;
use crate::pod::Pod;
use crate::storage::StorageObjects;
use crate::volumes::PodPvc;

const SCORING: Feature = Feature::named("StorageCapacityScoring");

const NODE_CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";
const BIND_CONFLICT: &str = "node(s) didn't find available persistent volumes to bind";
const NO_SPACE: &str = "node(s) did not have enough free storage";
const NO_SOURCE: &str = "node(s) didn't have the data source of a claim";
const NO_VOLUME: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

/// A claim that is bound when a node is selected.
#[derive(Debug)]
struct DelayedClaim {
    claim: Arc<PersistentVolumeClaim>,
    class: Arc<StorageClass>,
    /// Volumes that could be bound, the best first.
    candidates: Vec<Arc<PersistentVolume>>,
}

/// The reason why no volume can be provisioned for a node; `None` if provisioning is possible.
fn provision_conflict(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &SchedulerNode,
    storage: &StorageObjects,
) -> Option<&'static str> {
    let (provisioner, node) = (class.provisioner.as_str(), &node.metadata);
    if matches!(provisioner, "" | NO_PROVISIONER) || !class.allows_node(node) {
        return Some(BIND_CONFLICT);
    }
    // A copy of a local volume can only be made on the node of its source.
    let is_copy = provisioner == local_volumes::PROVISIONER && claim.source_to_copy().is_some();
    if is_copy && claim.metadata.annotations.get(DATA_SOURCE_NODE_ANNOTATION) != Some(&node.name) {
        return Some(NO_SOURCE);
    }
    let (class, size) = (&class.metadata.name, claim.requested_size());
    let has_room = storage.csi.has_capacity(provisioner, class, size, node);
    (!has_room).then_some(NO_SPACE)
}

/// A free volume, and the claim that it is chosen for.
pub type VolumeForClaim = (Arc<PersistentVolume>, Arc<PersistentVolumeClaim>);

/// The claims of a pod.
#[derive(Debug, Default)]
pub struct PreFilterState {
    /// The volumes of bound claims; `None` for a missing volume.
    bound_volumes: Vec<Option<Arc<PersistentVolume>>>,
    /// The claims that wait for a node, the smallest request first.
    delayed_claims: Vec<DelayedClaim>,
}

impl PreFilterState {
    /// Looks up the claims of a pod.
    ///
    /// # Errors
    /// A claim cannot be used now on any node.
    pub fn new(pod: &Pod, storage: &StorageObjects) -> Result<PreFilterState, NodeRejection> {
        let reject = |text| NodeRejection::unresolvable_on_all_nodes(Plugin::VolumeBinding, text);
        let find = |c| find_claim(pod, c, storage).map_err(reject);
        let claims = pod.spec.pvcs.iter().map(find);
        let claims: Vec<Arc<PersistentVolumeClaim>> = claims.collect::<Result<_, _>>()?;
        let mut out = PreFilterState::default();
        for claim in claims {
            if let Some(volume) = claim.bound_volume() {
                out.bound_volumes.push(storage.volume(volume).cloned());
                continue;
            }
            let class = storage.class_of(&claim);
            let class = class.filter(|c| c.waits_for_first_consumer());
            let Some(class) = class.filter(|_| claim.spec.volume_name.is_empty()) else {
                let text = "pod has unbound immediate PersistentVolumeClaims";
                return Err(reject(text.to_owned()));
            };
            out.delayed_claims.push(DelayedClaim {
                class: class.clone(),
                candidates: storage.candidate_volumes(&claim),
                claim,
            });
        }
        out.delayed_claims.sort_by_key(|d| d.claim.requested_size());
        Ok(out)
    }

    /// Rejects nodes on which a volume of the pod cannot be used.
    pub fn filter(
        &self,
        node: &SchedulerNode,
        storage: &StorageObjects,
    ) -> Result<(), NodeRejection> {
        let mut reasons = Vec::new();
        // Upstream stops at the first volume that has a conflict.
        let bound = self.bound_volumes.iter().map(|v| match v {
            None => Some(NO_VOLUME),
            Some(v) => (!v.is_usable_on(&node.metadata)).then_some(NODE_CONFLICT),
        });
        reasons.extend(bound.flatten().next());
        reasons.extend(self.choose_volumes(node, storage).err());
        match reasons[..] {
            [] => Ok(()),
            [reason] => Err(NodeRejection::unresolvable(Plugin::VolumeBinding, reason)),
            _ => Err(NodeRejection {
                plugin: Plugin::VolumeBinding,
                reasons: Reasons::Many(reasons.into_iter().map(Into::into).collect()),
                is_resolvable_by_preemption: false,
            }),
        }
    }

    /// Whether the volumes of the pod have a part in the scores of nodes.
    pub fn is_scored(&self, version: KubernetesVersion) -> bool {
        !self.delayed_claims.is_empty() && version.has(SCORING)
    }

    /// The percentage of storage that the claims leave free, averaged over their classes: of the
    /// existing volumes that they get, or without any, of what the drivers report for the node.
    pub fn score(&self, node: &SchedulerNode, storage: &StorageObjects) -> i64 {
        let chosen = self.choose_volumes(node, storage).unwrap_or_default();
        let bytes = |q: Option<Quantity>| q.map_or(0, |q| i128::from(q.to_int_rounded_up()));
        let mut by_class: BTreeMap<&str, (i128, i128)> = BTreeMap::new();
        for DelayedClaim { claim, class, .. } in &self.delayed_claims {
            let (name, size) = (class.metadata.name.as_str(), claim.requested_size());
            if let Some((volume, _)) = chosen.iter().find(|(_, c)| Arc::ptr_eq(c, claim)) {
                let (requested, capacity) = by_class.entry(name).or_default();
                *requested += bytes(size);
                *capacity += bytes(volume.capacity());
            } else if chosen.is_empty()
                && let Some(size) = size
                && let Some(free) =
                    storage
                        .csi
                        .free_capacity(&class.provisioner, name, size, &node.metadata)
            {
                let (requested, capacity) = by_class.entry(name).or_default();
                *requested += bytes(Some(size));
                *capacity = bytes(Some(free));
            }
        }
        let scores = by_class.values().map(|(requested, capacity)| {
            let used = (requested * i128::from(SCORE_MAX)).checked_div(*capacity);
            let used = used.and_then(|u| i64::try_from(u).ok());
            used.map_or(0, |u| SCORE_MAX - u.clamp(0, SCORE_MAX))
        });
        let (sum, count) = scores.fold((0, 0), |(sum, count), s| (sum + s, count + 1));
        (2 * sum + count).checked_div(2 * count).unwrap_or(0)
    }

    /// Chooses a distinct existing volume for each delayed claim where possible. Fails if a
    /// remaining claim cannot get a provisioned volume.
    fn choose_volumes(
        &self,
        node: &SchedulerNode,
        storage: &StorageObjects,
    ) -> Result<Vec<VolumeForClaim>, &'static str> {
        let mut chosen: Vec<VolumeForClaim> = Vec::new();
        let mut to_provision = Vec::new();
        for delayed in &self.delayed_claims {
            match delayed.claim.selected_node() {
                Some(selected) if selected != node.metadata.name => return Err(BIND_CONFLICT),
                Some(_) => to_provision.push(delayed),
                None => {
                    let mut free = delayed.candidates.iter().filter(|v| {
                        let is_chosen = chosen.iter().any(|(c, _)| Arc::ptr_eq(c, v));
                        !is_chosen && v.is_usable_on(&node.metadata)
                    });
                    match free.next() {
                        Some(volume) => chosen.push((volume.clone(), delayed.claim.clone())),
                        None => to_provision.push(delayed),
                    }
                }
            }
        }
        let mut conflicts = to_provision.iter();
        match conflicts.find_map(|d| provision_conflict(&d.claim, &d.class, node, storage)) {
            Some(conflict) => Err(conflict),
            None => Ok(chosen),
        }
    }
}

/// The existing volumes that the unbound claims of a pod get on a node that the filter accepts.
pub fn volumes_to_bind(
    pod: &Pod,
    node: &SchedulerNode,
    storage: &StorageObjects,
) -> Vec<VolumeForClaim> {
    let state = PreFilterState::new(pod, storage).ok();
    let chosen = state.and_then(|s| s.choose_volumes(node, storage).ok());
    chosen.unwrap_or_default()
}

/// Whether a volume can be provisioned for a claim on a node.
pub fn can_provision(
    claim: &PersistentVolumeClaim,
    node: &SchedulerNode,
    storage: &StorageObjects,
) -> bool {
    let class = storage.class_of(claim);
    class.is_some_and(|class| provision_conflict(claim, class, node, storage).is_none())
}

fn find_claim(
    pod: &Pod,
    claim: &PodPvc,
    storage: &StorageObjects,
) -> Result<Arc<PersistentVolumeClaim>, String> {
    let (metadata, name) = (&pod.metadata, &claim.name);
    let Some(found) = storage.claim(&metadata.namespace, name) else {
        return Err(if claim.is_ephemeral {
            format!(
                "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
            )
        } else {
            format!("persistentvolumeclaim {name:?} not found")
        });
    };
    if found.status.phase == PersistentVolumeClaimPhase::Lost {
        let volume = &found.spec.volume_name;
        return Err(format!(
            "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
        ));
    }
    if found.metadata.is_deleting() {
        return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
    }
    let owner = found.metadata.controller();
    if claim.is_ephemeral && owner.is_none_or(|o| o.uid != metadata.uid) {
        return Err(format!(
            "PVC {} was not created for pod {} (pod is not owner)",
            found.metadata.key(),
            metadata.key()
        ));
    }
    Ok(found.clone())
}

/// Whether an event may make a pod schedulable that this plugin has rejected.
pub fn may_become_schedulable(pod: &Pod, event: &ClusterEvent) -> bool {
    match event {
        ClusterEvent::PvcChanged(claim) => pod.uses_pvc(&claim.metadata),
        ClusterEvent::PersistentVolumeChanged
        | ClusterEvent::StorageClassChanged(_)
        | ClusterEvent::CsiChanged => true,
        _ => event.changes_node_labels(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::super::testing::{cache_with, node, pod};
    use super::super::{CycleState, Profile};
    use super::*;
    use crate::cache_update::CacheUpdate;

    fn storage(claim: &Value, provisioner: &str, mode: &str) -> StorageObjects {
        let mut all = StorageObjects::default();
        let class = json!({"metadata": {"name": "c"}, "provisioner": provisioner, "volumeBindingMode": mode});
        all.set_class(
            &Arc::new(kontiki_json::from_value(class).expect("a class")),
            CacheUpdate::Store,
        );
        let on_a = json!({"required": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}]}});
        let volume = json!({"metadata": {"name": "v"}, "spec": {"storageClassName": "c", "nodeAffinity": on_a},
            "status": {"phase": "Available"}});
        all.set_volume(
            &Arc::new(kontiki_json::from_value(volume).expect("a volume")),
            CacheUpdate::Store,
        );
        all.set_claim(
            &Arc::new(kontiki_json::from_value(claim.clone()).expect("a claim")),
            CacheUpdate::Store,
        );
        all
    }

    /// The rejection reasons of the nodes `a` and `b` for a pod with the claim `d`.
    fn reasons(storage: &StorageObjects) -> [String; 2] {
        reasons_for(&["d"], storage)
    }

    fn reasons_for(claims: &[&str], storage: &StorageObjects) -> [String; 2] {
        let volume = |c: &&str| json!({"name": c, "persistentVolumeClaim": {"claimName": c}});
        let volumes: Vec<Value> = claims.iter().map(volume).collect();
        // `pod` and `node` take a name, labels and a spec.
        let pod = pod("p", &json!({}), &json!({ "volumes": volumes }));
        ["a", "b"].map(|name| {
            let node = node(name, &json!({}), &json!({}));
            let state = PreFilterState::new(&pod, storage);
            let result = state.and_then(|s| s.filter(&node, storage));
            let reasons = result
                .err()
                .map(|r| r.reasons.iter().collect::<Vec<_>>().join(","));
            reasons.unwrap_or_default()
        })
    }

    #[test]
    fn a_pod_runs_where_its_volumes_are_or_can_be_provisioned() {
        const DELAYED: &str = "WaitForFirstConsumer";
        let claim = |annotations: &Value, volume: &str| {
            json!({"metadata": {"namespace": "ns", "name": "d", "annotations": annotations},
                "spec": {"storageClassName": "c", "volumeName": volume}})
        };
        let bound = json!({"pv.kubernetes.io/bind-completed": "yes"});
        let reasons_with = |claim: &Value, provisioner: &str, mode: &str| {
            reasons(&storage(claim, provisioner, mode))
        };
        assert_eq!(
            reasons_with(&claim(&bound, "v"), "x", "Immediate"),
            ["", NODE_CONFLICT]
        );
        assert_eq!(
            reasons_with(&claim(&bound, "gone"), "x", "Immediate"),
            [NO_VOLUME; 2]
        );
        let new = claim(&json!({}), "");
        assert_eq!(
            reasons_with(&new, "x", "Immediate"),
            ["pod has unbound immediate PersistentVolumeClaims"; 2]
        );
        assert_eq!(reasons_with(&new, "x", DELAYED), [""; 2]);
        assert_eq!(
            reasons_with(&new, NO_PROVISIONER, DELAYED),
            ["", BIND_CONFLICT]
        );
        let selected = claim(&json!({"volume.kubernetes.io/selected-node": "b"}), "");
        assert_eq!(reasons_with(&selected, "x", DELAYED), [BIND_CONFLICT, ""]);
        assert_eq!(
            reasons(&StorageObjects::default()),
            ["persistentvolumeclaim \"d\" not found"; 2]
        );
    }

    #[test]
    fn each_claim_of_a_pod_needs_a_volume_of_its_own() {
        let claim = |name: &str| {
            // The annotation is the older form of the field.
            json!({"metadata": {"namespace": "ns", "name": name, "annotations": {"volume.beta.kubernetes.io/storage-class": "c"}},
                "spec": {"resources": {"requests": {"storage": "1Gi"}}}})
        };
        let mut all = storage(&claim("d"), NO_PROVISIONER, "WaitForFirstConsumer");
        let other = kontiki_json::from_value(claim("e")).expect("a claim");
        all.set_claim(&Arc::new(other), CacheUpdate::Store);
        for (name, node) in [("v", "a"), ("w", "b"), ("x", "b")] {
            let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
            let affinity = json!({"required": {"nodeSelectorTerms": [{"matchFields": [field]}]}});
            let volume = json!({"metadata": {"name": name}, "status": {"phase": "Available"},
                "spec": {"storageClassName": "c", "capacity": {"storage": "1Gi"}, "nodeAffinity": affinity}});
            let volume = kontiki_json::from_value(volume).expect("a volume");
            all.set_volume(&Arc::new(volume), CacheUpdate::Store);
        }
        assert_eq!(reasons_for(&["d"], &all), [""; 2]);
        assert_eq!(reasons_for(&["d", "e"], &all), [BIND_CONFLICT, ""]);
    }

    #[test]
    fn a_driver_that_reports_its_free_storage_needs_enough() {
        let claim = json!({"metadata": {"namespace": "ns", "name": "d"},
            "spec": {"storageClassName": "c", "resources": {"requests": {"storage": "5Gi"}}}});
        let mut all = storage(&claim, "driver", "WaitForFirstConsumer");
        assert_eq!(reasons(&all), [""; 2]);
        let driver = json!({"metadata": {"name": "driver"}, "spec": {"storageCapacity": true}});
        let driver = Arc::new(kontiki_json::from_value(driver).expect("a CSIDriver"));
        all.csi.set_driver(&driver, CacheUpdate::Store);
        assert_eq!(reasons(&all), [NO_SPACE; 2]);
        for (capacity, want) in [("4Gi", NO_SPACE), ("5Gi", "")] {
            let capacity = json!({"metadata": {"name": "x"}, "storageClassName": "c", "capacity": capacity, "nodeTopology": {}});
            let capacity = Arc::new(kontiki_json::from_value(capacity).expect("a capacity"));
            all.csi.set_capacity(&capacity, CacheUpdate::Store);
            assert_eq!(reasons(&all), [want; 2]);
        }
    }

    #[test]
    fn nodes_score_by_the_storage_that_stays_free() {
        let claim = json!({"metadata": {"namespace": "ns", "name": "d"},
            "spec": {"storageClassName": "c", "resources": {"requests": {"storage": "5Gi"}}}});
        let mut all = storage(&claim, "driver", "WaitForFirstConsumer");
        let driver = json!({"metadata": {"name": "driver"}, "spec": {"storageCapacity": true}});
        let driver = Arc::new(kontiki_json::from_value(driver).expect("a CSIDriver"));
        all.csi.set_driver(&driver, CacheUpdate::Store);
        let nodes = [("a", "10Gi"), ("b", "50Gi")].map(|(name, free)| {
            let capacity = json!({"metadata": {"name": name}, "storageClassName": "c", "capacity": free,
                "nodeTopology": {"matchLabels": {"node": name}}});
            let capacity = Arc::new(kontiki_json::from_value(capacity).expect("a capacity"));
            all.csi.set_capacity(&capacity, CacheUpdate::Store);
            node(name, &json!({"node": name}), &json!({}))
        });
        let spec = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "d"}}]});
        let pod = pod("p", &json!({}), &spec);
        let (mut cache, profile) = (cache_with(nodes.into(), vec![]), Profile::default());
        cache.storage = all;
        let lead_of_b = |version| {
            cache.kubernetes_version.set(version);
            let state = CycleState::new(&pod, &cache, &profile).expect("the claim exists");
            let scores = state.score(&Vec::from_iter(cache.nodes().map(|(_, info)| info)));
            scores[1] - scores[0]
        };
        assert_eq!(lead_of_b(KubernetesVersion::newest()), 90 - 50);
        assert_eq!(lead_of_b(KubernetesVersion::OLDEST), 0);
    }

    #[test]
    fn a_local_copy_is_made_on_the_node_of_its_source() {
        let mut claim = json!({"metadata": {"namespace": "ns", "name": "d"}, "spec": {"storageClassName": "c",
            "resources": {"requests": {"storage": "1Gi"}}, "dataSource": {"kind": "PersistentVolumeClaim", "name": "old"}}});
        let reasons_with = |claim: &Value, provisioner| {
            reasons(&storage(claim, provisioner, "WaitForFirstConsumer"))
        };
        assert_eq!(reasons_with(&claim, "driver"), [""; 2]);
        assert_eq!(
            reasons_with(&claim, local_volumes::PROVISIONER),
            [NO_SOURCE; 2]
        );
        claim["metadata"]["annotations"] = json!({DATA_SOURCE_NODE_ANNOTATION: "b"});
        assert_eq!(
            reasons_with(&claim, local_volumes::PROVISIONER),
            [NO_SOURCE, ""]
        );
    }
}
