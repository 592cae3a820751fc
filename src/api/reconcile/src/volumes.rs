//! Typed views of PersistentVolumeClaims, PersistentVolumes and StorageClasses for the scheduler
//! and the volume controllers, and the matching of volumes to claims (upstream's
//! `component-helpers/storage/volume`). No I/O.

#![allow(missing_docs, reason = "the fields are those of the Kubernetes API")]

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_api::core_v1::{
    ClaimResourceStatus, NodeSelectorOperator, PersistentVolumeAccessMode,
    PersistentVolumeClaimPhase, PersistentVolumeMode, PersistentVolumePhase,
    PersistentVolumeReclaimPolicy,
};
use kontiki_api::labels::LabelSelector;
use kontiki_api::local_volumes::{
    self, NODE_ANNOTATION, SNAPSHOT_GROUP, STATE_ANNOTATION, VolumeState,
};
use kontiki_api::meta::null_is_default;
use kontiki_api::node_selector::NodeSelector;
use kontiki_api::storage_v1::VolumeBindingMode;
use kontiki_api::well_known::HOSTNAME_LABEL;
use kontiki_api::well_known::STORAGE_CLASS_ANNOTATION;
use kontiki_api::{ObjectMeta, OpenEnum, Quantity, model, view};
use kontiki_json::Value;

/// The annotation of a claim with the node that the scheduler has selected for its first pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The annotation of a claim that was bound once. Such a claim is never bound to another volume.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The annotation of volumes and claims that were bound by a component of the cluster and not by
/// their creators.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The annotation of a volume with the provisioner that has created it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// A PersistentVolume.
#[view(of = core_v1::PersistentVolume)]
pub struct PersistentVolume {
    pub metadata: ObjectMeta,
    pub spec: PersistentVolumeSpec,
    pub status: VolumeStatus,
}

/// The spec of a PersistentVolume.
#[view(of = core_v1::PersistentVolumeSpec)]
pub struct PersistentVolumeSpec {
    pub capacity: BTreeMap<String, String>,
    pub access_modes: Vec<OpenEnum<PersistentVolumeAccessMode>>,
    pub volume_mode: OpenEnum<PersistentVolumeMode>,
    pub storage_class_name: String,
    #[serde(deserialize_with = "null_is_default")]
    pub volume_attributes_class_name: String,
    pub persistent_volume_reclaim_policy: OpenEnum<PersistentVolumeReclaimPolicy>,
    pub claim_ref: Option<ClaimReference>,
    pub node_affinity: VolumeNodeAffinity,
    pub csi: Option<CsiVolumeSource>,
}

/// `spec.csi` of a PersistentVolume.
#[view(of = core_v1::CSIPersistentVolumeSource, PartialEq, Eq)]
pub struct CsiVolumeSource {
    pub driver: String,
    pub volume_handle: String,
}

/// `spec.nodeAffinity` of a PersistentVolume.
#[view(of = core_v1::VolumeNodeAffinity)]
pub struct VolumeNodeAffinity {
    pub required: Option<NodeSelector>,
}

/// `spec.claimRef` of a PersistentVolume. A volume that is reserved for a claim has no uid until it
/// is bound.
#[view(of = core_v1::ObjectReference, PartialEq, Eq)]
pub struct ClaimReference {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// The status of a volume.
#[view(of = core_v1::PersistentVolumeStatus, PartialEq, Eq)]
pub struct VolumeStatus {
    pub phase: OpenEnum<PersistentVolumePhase>,
}

/// `status.modifyVolumeStatus` of a PersistentVolumeClaim.
#[view(of = core_v1::ModifyVolumeStatus, PartialEq, Eq)]
pub struct ModifyVolumeStatus {
    pub target_volume_attributes_class_name: String,
}

/// The status of a claim.
#[view(of = core_v1::PersistentVolumeClaimStatus, PartialEq, Eq)]
pub struct ClaimStatus {
    pub phase: OpenEnum<PersistentVolumeClaimPhase>,
    pub capacity: BTreeMap<String, String>,
    pub conditions: Vec<Value>,
    pub allocated_resource_statuses: BTreeMap<String, OpenEnum<ClaimResourceStatus>>,
    #[serde(deserialize_with = "null_is_default")]
    pub current_volume_attributes_class_name: String,
    pub modify_volume_status: ModifyVolumeStatus,
}

/// A PersistentVolumeClaim.
#[view(of = core_v1::PersistentVolumeClaim)]
pub struct PersistentVolumeClaim {
    pub metadata: ObjectMeta,
    pub spec: PersistentVolumeClaimSpec,
    pub status: ClaimStatus,
}

/// The spec of a PersistentVolumeClaim.
#[view(of = core_v1::PersistentVolumeClaimSpec)]
pub struct PersistentVolumeClaimSpec {
    pub access_modes: Vec<OpenEnum<PersistentVolumeAccessMode>>,
    pub volume_mode: OpenEnum<PersistentVolumeMode>,
    pub storage_class_name: Option<String>,
    #[serde(deserialize_with = "null_is_default")]
    pub volume_attributes_class_name: String,
    pub volume_name: String,
    pub selector: Option<LabelSelector>,
    pub resources: ClaimResources,
    pub data_source: Option<DataSource>,
}

/// `spec.dataSource` of a PersistentVolumeClaim, which the API server keeps equal to
/// `spec.dataSourceRef`.
#[view(of = core_v1::TypedLocalObjectReference)]
pub struct DataSource {
    #[serde(deserialize_with = "null_is_default")]
    pub api_group: String,
    pub kind: String,
    pub name: String,
}

impl DataSource {
    /// Whether the source is another claim, whose volume is cloned.
    pub fn is_claim(&self) -> bool {
        self.api_group.is_empty() && self.kind == "PersistentVolumeClaim"
    }

    /// Whether the volume is restored from a VolumeSnapshot.
    pub fn is_snapshot(&self) -> bool {
        self.api_group == SNAPSHOT_GROUP && self.kind == "VolumeSnapshot"
    }
}

/// `spec.resources` of a PersistentVolumeClaim.
#[view(of = core_v1::VolumeResourceRequirements)]
pub struct ClaimResources {
    pub requests: BTreeMap<String, String>,
}

/// A StorageClass.
#[view(of = storage_v1::StorageClass)]
pub struct StorageClass {
    pub metadata: ObjectMeta,
    pub provisioner: String,
    pub parameters: BTreeMap<String, String>,
    pub reclaim_policy: OpenEnum<PersistentVolumeReclaimPolicy>,
    pub volume_binding_mode: OpenEnum<VolumeBindingMode>,
    pub mount_options: Vec<String>,
    pub allowed_topologies: Vec<TopologySelectorTerm>,
}

/// Requirements for the labels of a node.
#[view(of = core_v1::TopologySelectorTerm)]
pub struct TopologySelectorTerm {
    pub match_label_expressions: Vec<TopologySelectorRequirement>,
}

/// A label that must have one of some values.
#[view(of = core_v1::TopologySelectorLabelRequirement)]
pub struct TopologySelectorRequirement {
    pub key: String,
    pub values: Vec<String>,
}

crate::impl_view!(PersistentVolume, PersistentVolumeClaim, StorageClass);

fn storage(amounts: &BTreeMap<String, String>) -> Option<Quantity> {
    amounts.get("storage")?.parse().ok()
}

/// Whether several nodes can use a volume in this mode at the same time.
pub fn is_for_many_nodes(mode: &OpenEnum<PersistentVolumeAccessMode>) -> bool {
    *mode == PersistentVolumeAccessMode::ReadOnlyMany
        || *mode == PersistentVolumeAccessMode::ReadWriteMany
}

impl PersistentVolume {
    /// The size of the volume.
    pub fn capacity(&self) -> Option<Quantity> {
        storage(&self.spec.capacity)
    }

    /// The name of the volume's StorageClass, or empty.
    pub fn class(&self) -> &str {
        let annotation = self.metadata.annotations.get(STORAGE_CLASS_ANNOTATION);
        annotation.unwrap_or(&self.spec.storage_class_name)
    }

    /// Whether several nodes can use the volume at the same time (upstream's
    /// `IsMultiAttachAllowed`).
    pub fn is_multi_attach_allowed(&self) -> bool {
        let modes = &self.spec.access_modes;
        modes.is_empty() || modes.iter().any(is_for_many_nodes)
    }

    /// Whether the volume's node affinity allows a node, and it is not held.
    pub fn is_usable_on(&self, node: &ObjectMeta) -> bool {
        let required = self.spec.node_affinity.required.as_ref();
        required.is_none_or(|r| r.matches(node)) && self.hold().is_none()
    }

    /// The value of [`local_volumes::HOLD_ANNOTATION`].
    pub fn hold(&self) -> Option<&str> {
        let annotations = &self.metadata.annotations;
        annotations
            .get(local_volumes::HOLD_ANNOTATION)
            .map(|v| &**v)
    }

    /// The name of the node of a volume that Kontiki has provisioned. Without
    /// [`NODE_ANNOTATION`], it is the hostname in the node affinity.
    pub fn provisioned_node(&self) -> Option<&str> {
        let m = &self.metadata;
        if !m.finalizers.iter().any(|f| f == local_volumes::FINALIZER) {
            return None;
        }
        if let Some(node) = m.annotations.get(NODE_ANNOTATION) {
            return Some(node);
        }
        let required = self.spec.node_affinity.required.as_ref()?;
        let term = required.node_selector_terms.first()?;
        let hostname = term.match_expressions.first()?.values.first()?;
        Some(hostname)
    }

    /// The node whose disk has the only copy of the volume: that of a provisioned local volume, or
    /// the one that every term of the node affinity names.
    pub fn only_node(&self, is_node: impl Fn(&str) -> bool) -> Option<&str> {
        if let Some(node) = self.metadata.annotations.get(NODE_ANNOTATION) {
            return Some(node);
        }
        self.only_value(|_, name| is_node(name))
    }

    /// The name or the host name that every term of the node affinity requires of a node.
    pub fn only_host(&self) -> Option<&str> {
        self.only_value(|key, _| key == HOSTNAME_LABEL || key == "metadata.name")
    }

    fn only_value(&self, is_node: impl Fn(&str, &str) -> bool) -> Option<&str> {
        let terms = &self
            .spec
            .node_affinity
            .required
            .as_ref()?
            .node_selector_terms;
        let mut nodes = terms.iter().map(|term| {
            let mut all = term.match_expressions.iter().chain(&term.match_fields);
            all.find_map(|r| match &r.values[..] {
                [name] if r.operator == NodeSelectorOperator::In && is_node(&r.key, name) => {
                    Some(&**name)
                }
                _ => None,
            })
        });
        let first = nodes.next()??;
        nodes.all(|node| node == Some(first)).then_some(first)
    }

    /// Whether the volume is bound to this claim, or was reserved for it.
    pub fn is_reserved_for(&self, claim: &PersistentVolumeClaim) -> bool {
        let m = &claim.metadata;
        self.spec.claim_ref.as_ref().is_some_and(|r| {
            r.namespace == m.namespace && r.name == m.name && (r.uid.is_empty() || r.uid == m.uid)
        })
    }

    /// Whether the volume's size, VolumeAttributesClass, volume mode and access modes satisfy a
    /// claim.
    pub fn satisfies_claim(&self, claim: &PersistentVolumeClaim) -> bool {
        let default_mode = PersistentVolumeMode::Filesystem;
        let (have, want) = (&self.spec, &claim.spec);
        let mut access_modes = want.access_modes.iter();
        self.capacity() >= claim.requested_size()
            && have.volume_attributes_class_name == want.volume_attributes_class_name
            && have.volume_mode.or(default_mode) == want.volume_mode.or(default_mode)
            && access_modes.all(|m| have.access_modes.contains(m))
    }
}

/// The node affinity of a local volume on a node; `None` if that has no hostname label.
pub fn local_node_affinity(node: &ObjectMeta) -> Option<Value> {
    let hostname = node.labels.get(HOSTNAME_LABEL)?;
    Some(model!(core_v1::VolumeNodeAffinity, {
        "required": {"nodeSelectorTerms": [{"matchExpressions": [
            {"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]},
        ]}]},
    }))
}

/// A new local volume that is reserved for a claim; `None` if the node has no directory for it.
pub fn new_local_volume(
    name: &str,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &ObjectMeta,
) -> Option<Value> {
    let directory = node
        .annotations
        .get(local_volumes::VOLUMES_ROOT_ANNOTATION)?;
    let (m, affinity) = (&claim.metadata, local_node_affinity(node)?);
    Some(model!(core_v1::PersistentVolume, {
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "annotations": {
                PROVISIONED_BY: local_volumes::PROVISIONER, NODE_ANNOTATION: node.name,
                STATE_ANNOTATION: VolumeState::Unused.as_str(),
            },
            "finalizers": [local_volumes::FINALIZER],
        },
        "spec": {
            "capacity": {"storage": claim.spec.resources.requests.get("storage")},
            "accessModes": claim.spec.access_modes, "volumeMode": "Filesystem",
            "storageClassName": class.metadata.name,
            "persistentVolumeReclaimPolicy":
                class.reclaim_policy.or(PersistentVolumeReclaimPolicy::Delete),
            "local": {"path": format!("{directory}/{name}")},
            "nodeAffinity": affinity,
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": m.namespace,
                "name": m.name, "uid": m.uid,
            },
            "mountOptions"?: Some(&class.mount_options).filter(|o| !o.is_empty()),
        },
    }))
}

/// The volumes that a claim can be bound to, best first: the volumes that were reserved for it, or
/// else the free volumes, smallest first (upstream's `FindMatchingVolume`).
pub fn find_matching_volumes<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
) -> Vec<Arc<PersistentVolume>> {
    let class = claim.class();
    let selector = claim.spec.selector.as_ref().map(LabelSelector::to_selector);
    let is_selected = |v: &PersistentVolume| match &selector {
        None => true,
        Some(Ok(selector)) => selector.matches(&v.metadata.labels),
        Some(Err(_)) => false,
    };
    let is_free = |v: &PersistentVolume| {
        v.spec.claim_ref.is_none()
            && v.status.phase == PersistentVolumePhase::Available
            && v.class() == class
            && is_selected(v)
    };
    // Most volumes are bound to other claims. They are skipped before any size is parsed.
    let candidates = volumes
        .into_iter()
        .filter(|v| v.is_reserved_for(claim) || is_free(v));
    let fulfilling = candidates.filter(|v| v.satisfies_claim(claim) && !v.metadata.is_deleting());
    let (reserved, free): (Vec<_>, Vec<_>) = fulfilling.partition(|v| v.is_reserved_for(claim));
    let mut found = if reserved.is_empty() { free } else { reserved };
    found.sort_by_cached_key(|v| (v.capacity(), v.metadata.name.clone()));
    found.into_iter().cloned().collect()
}

impl PersistentVolumeClaim {
    /// Whether its data is meant to stay: it is neither deleted nor an ephemeral volume of a pod.
    pub fn is_lasting(&self) -> bool {
        let owner = self.metadata.controller();
        !self.metadata.is_deleting() && owner.is_none_or(|owner| owner.kind != "Pod")
    }

    /// The requested size.
    pub fn requested_size(&self) -> Option<Quantity> {
        storage(&self.spec.resources.requests)
    }

    /// The size of the bound volume.
    pub fn capacity(&self) -> Option<Quantity> {
        storage(&self.status.capacity)
    }

    /// Whether the claim sets a class. The empty class counts, and excludes the default class.
    pub fn has_class(&self) -> bool {
        self.spec.storage_class_name.is_some()
            || self
                .metadata
                .annotations
                .contains_key(STORAGE_CLASS_ANNOTATION)
    }

    /// The name of the claim's StorageClass, or empty.
    pub fn class(&self) -> &str {
        let annotation = self.metadata.annotations.get(STORAGE_CLASS_ANNOTATION);
        let class = annotation.or(self.spec.storage_class_name.as_ref());
        class.map_or("", String::as_str)
    }

    /// The claim or snapshot that the provisioner has to copy. Other data sources are left to
    /// volume populators.
    pub fn source_to_copy(&self) -> Option<&DataSource> {
        let source = self.spec.data_source.as_ref();
        source.filter(|s| s.is_claim() || s.is_snapshot())
    }

    /// The name of its volume, once it is bound.
    pub fn bound_volume(&self) -> Option<&str> {
        let is_bound = self.metadata.annotations.contains_key(BIND_COMPLETED);
        Some(&*self.spec.volume_name).filter(|v| is_bound && !v.is_empty())
    }

    /// The node that the scheduler has selected for its first pod.
    pub fn selected_node(&self) -> Option<&str> {
        let annotations = &self.metadata.annotations;
        let node = annotations.get(SELECTED_NODE);
        node.map(String::as_str)
    }
}

impl StorageClass {
    /// Whether claims are bound only when a pod that uses them has a node.
    pub fn waits_for_first_consumer(&self) -> bool {
        self.volume_binding_mode == VolumeBindingMode::WaitForFirstConsumer
    }

    /// Whether volumes can be provisioned for a node.
    pub fn allows_node(&self, node: &ObjectMeta) -> bool {
        let holds = |r: &TopologySelectorRequirement| {
            let value = node.labels.get(&r.key);
            value.is_some_and(|v| r.values.contains(v))
        };
        let matches = |t: &TopologySelectorTerm| {
            !t.match_label_expressions.is_empty() && t.match_label_expressions.iter().all(holds)
        };
        self.allowed_topologies.is_empty() || self.allowed_topologies.iter().any(matches)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_class_annotation_of_a_volume_takes_precedence_over_the_field() {
        let volume = json!({
            "metadata": {"name": "v", "annotations": {STORAGE_CLASS_ANNOTATION: "fast"}},
            "spec": {"storageClassName": "slow"}, "status": {"phase": "Available"},
        });
        let volumes = [Arc::new(
            kontiki_json::from_value(volume).expect("a volume"),
        )];
        let found = |class: &str| {
            let claim = json!({"metadata": {"name": "c"}, "spec": {"storageClassName": class}});
            find_matching_volumes(&kontiki_json::from_value(claim).expect("a claim"), &volumes)
                .len()
        };
        assert_eq!((found("fast"), found("slow"), found("")), (1, 0, 0));
    }

    #[test]
    fn a_volume_needs_the_volumeattributesclass_of_the_claim() {
        let volume = json!({"metadata": {"name": "v"}, "spec": {"volumeAttributesClassName": "gold"}, "status": {"phase": "Available"}});
        let volumes = [Arc::new(
            kontiki_json::from_value(volume).expect("a volume"),
        )];
        let found = |class: &str| {
            let claim =
                json!({"metadata": {"name": "c"}, "spec": {"volumeAttributesClassName": class}});
            find_matching_volumes(&kontiki_json::from_value(claim).expect("a claim"), &volumes)
                .len()
        };
        assert_eq!((found("gold"), found("silver"), found("")), (1, 0, 0));
    }
}
