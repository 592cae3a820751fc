//! Defaults, validation and warnings for the spec of a PersistentVolumeClaim, which is also part of
//! StatefulSets and of the ephemeral volumes of pods.

pub(crate) mod data_source;

use kontiki_api::names::dns1123_subdomain_errors;
use kontiki_model::core_v1::{
    PersistentVolumeAccessMode as AccessMode, PersistentVolumeClaimSpec, PersistentVolumeMode,
    ResourceName,
};
use kontiki_model::{Enum, Field, FieldMut, List, Map, Quantity, Report};

use super::Errors;
use super::checks::Checks;
use super::labels::validate_label_selector;
use super::warnings::add_fractional_byte_warning;
use crate::pod_spec::resources::round_to_millis;

/// The storage in a list of resources.
pub(crate) fn storage(amounts: Field<'_, Map<Quantity>>) -> Field<'_, Quantity> {
    amounts.entry(ResourceName::Storage.as_str())
}

pub(crate) fn default_claim_spec(spec: FieldMut<'_, PersistentVolumeClaimSpec>) {
    let mut spec = spec.ensure();
    spec.volume_mode()
        .default_to(PersistentVolumeMode::Filesystem);
    let mut resources = spec.resources().ensure();
    round_to_millis(resources.requests());
    round_to_millis(resources.limits());
}

pub(crate) fn validate_claim_spec(errors: &mut Errors, spec: Field<'_, PersistentVolumeClaimSpec>) {
    errors.check_has_items(spec.access_modes(), "at least 1 access mode is required");
    validate_label_selector(errors, spec.selector());
    validate_access_modes(errors, spec.access_modes());
    let size = storage(spec.resources().requests().reported_as(spec.resources()));
    if !size.is_set() {
        errors.required(size, "");
    } else if size.get() <= Quantity::ZERO {
        errors.invalid(size, "must be greater than zero");
    }
    errors.check_text_unless_empty(spec.storage_class_name(), dns1123_subdomain_errors);
    errors.check_known_if_set(spec.volume_mode());
    data_source::validate(errors, spec);
    errors.check_text_unless_empty(
        spec.volume_attributes_class_name(),
        dns1123_subdomain_errors,
    );
}

pub(crate) fn validate_access_modes(errors: &mut Errors, modes: Field<'_, List<AccessMode>>) {
    use AccessMode::{ReadOnlyMany, ReadWriteMany, ReadWriteOnce, ReadWriteOncePod};
    let supported = [ReadOnlyMany, ReadWriteMany, ReadWriteOnce, ReadWriteOncePod];
    let mut has_other = false;
    for mode in modes.iter() {
        let mode = errors.check_one_of(mode.reported_as(modes), &supported);
        has_other |= mode.is_some_and(|mode| mode != ReadWriteOncePod);
    }
    if has_other && modes.contains(ReadWriteOncePod.as_str()) {
        errors.forbidden(
            modes,
            "may not use ReadWriteOncePod with other access modes",
        );
    }
}

pub(crate) fn add_claim_warnings(
    out: &mut Vec<String>,
    spec: Field<'_, PersistentVolumeClaimSpec>,
) {
    add_fractional_byte_warning(out, storage(spec.resources().requests()));
    add_fractional_byte_warning(out, storage(spec.resources().limits()));
}
