//! Validation of updates of a PersistentVolume (upstream's `ValidatePersistentVolumeUpdate`).

use kontiki_api::field::Error;
use kontiki_json::{Value, json};
use kontiki_model::core_v1::{NodeSelectorRequirement, PersistentVolumeSpec, VolumeNodeAffinity};
use kontiki_model::{Field, Json, List, Report};

use crate::validation::Errors;

type Spec<'a> = Field<'a, PersistentVolumeSpec>;

/// The deprecated node labels, each with the label that may replace it in a node affinity.
const BETA_TO_GA_LABELS: [(&str, &str); 5] = [
    (
        "failure-domain.beta.kubernetes.io/zone",
        "topology.kubernetes.io/zone",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "topology.kubernetes.io/region",
    ),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    (
        "beta.kubernetes.io/instance-type",
        "node.kubernetes.io/instance-type",
    ),
];

/// Refuses changes of the immutable parts of the spec.
pub(super) fn validate(errors: &mut Errors, spec: Spec<'_>, old: Spec<'_>, change: NodeChange) {
    let was_directory = old.local().is_set() || old.host_path().is_set();
    let is_adopted = change.is_adopted && was_directory && spec.local().is_set();
    if !is_adopted && source_of(spec, old) != source_of(old, old) {
        let why = "spec.persistentvolumesource is immutable after creation";
        errors.push(Error::forbidden(
            &spec.error_path().child("persistentvolumesource"),
            why,
        ));
    }
    // Upstream reports two fields without `spec`.
    let top = spec.reported_as(Field::<Json>::unset());
    errors.check_immutable(top.volume_mode(), old.volume_mode());
    // Upstream's feature gate `MutablePVNodeAffinity` is alpha, and off by default.
    if old.node_affinity().is_set()
        && !change.is_moving
        && !is_same_affinity(spec.node_affinity(), old.node_affinity())
    {
        let why = "field is immutable, except for updating from beta label to GA";
        errors.invalid(top.node_affinity(), why);
    }
    let class = spec.volume_attributes_class_name();
    if old.volume_attributes_class_name().is_set() && !class.is_set() {
        errors.forbidden(class, "update from non-nil value to nil is forbidden");
    }
}

/// What an update does to the annotation that names the node of a provisioned local volume.
#[derive(Clone, Copy, Default)]
pub(super) struct NodeChange {
    /// It names another node, so the affinity can change.
    pub(super) is_moving: bool,
    /// It is new, as after a takeover, so the directory can get another path.
    pub(super) is_adopted: bool,
}

/// The spec with only its source. A CSI volume without a secret for expansion can get one.
fn source_of(spec: Spec<'_>, old: Spec<'_>) -> Value {
    let mut copy = json!(spec.json());
    let mut spec = PersistentVolumeSpec::of_mut(&mut copy);
    spec.capacity().remove();
    spec.access_modes().remove();
    spec.claim_ref().remove();
    spec.persistent_volume_reclaim_policy().remove();
    spec.storage_class_name().remove();
    spec.mount_options().remove();
    spec.volume_mode().remove();
    spec.node_affinity().remove();
    spec.volume_attributes_class_name().remove();
    if !old.csi().controller_expand_secret_ref().is_set() {
        spec.csi().controller_expand_secret_ref().remove();
    }
    copy
}

fn is_same_affinity(
    new: Field<'_, VolumeNodeAffinity>,
    old: Field<'_, VolumeNodeAffinity>,
) -> bool {
    is_same_list(
        new.required().node_selector_terms(),
        old.required().node_selector_terms(),
        |new, old| {
            is_same_list(
                new.match_expressions(),
                old.match_expressions(),
                is_same_requirement,
            ) && is_same_list(new.match_fields(), old.match_fields(), is_same_requirement)
        },
    )
}

fn is_same_list<T>(
    new: Field<'_, List<T>>,
    old: Field<'_, List<T>>,
    is_same: fn(Field<'_, T>, Field<'_, T>) -> bool,
) -> bool {
    new.len() == old.len()
        && new
            .iter()
            .zip(old.iter())
            .all(|(new, old)| is_same(new, old))
}

fn is_same_requirement(
    new: Field<'_, NodeSelectorRequirement>,
    old: Field<'_, NodeSelectorRequirement>,
) -> bool {
    let keys = (old.key().get(), new.key().get());
    (keys.0 == keys.1 || BETA_TO_GA_LABELS.contains(&keys))
        && new.operator().equals(old.operator())
        && new.values().equals(old.values())
}
