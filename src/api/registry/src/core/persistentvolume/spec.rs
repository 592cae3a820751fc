//! Validation of the spec of a PersistentVolume.

use kontiki_api::field::Error;
use kontiki_api::names::{dns1123_label_errors, dns1123_subdomain_errors};
use kontiki_json::json;
use kontiki_model::core_v1::{
    CSIPersistentVolumeSource, ISCSIPersistentVolumeSource, PersistentVolumeMode,
    PersistentVolumeReclaimPolicy as Reclaim, PersistentVolumeSpec, ResourceName,
};
use kontiki_model::{Enum, Field, Json, Map, Quantity, Report};

use crate::pod_spec::affinity::validate_node_selector;
use crate::pod_spec::volumes::storage;
use crate::validation::Errors;
use crate::validation::checks::{Checks, OneOf};
use crate::validation::pvc_spec::{self, validate_access_modes};
use crate::validation::values::validate_path_no_backsteps;

pub(super) fn validate(errors: &mut Errors, spec: Field<'_, PersistentVolumeSpec>, name: &str) {
    validate_modes(errors, spec);
    validate_capacity(errors, spec.capacity());
    let reclaim = spec.persistent_volume_reclaim_policy();
    errors.check_known(reclaim);
    let nodes = spec.node_affinity().required();
    if nodes.is_set() {
        validate_node_selector(errors, nodes);
    } else if spec.node_affinity().is_set() {
        errors.required(nodes, "must specify required node constraints");
    }
    validate_source(errors, spec, name);
    // Recycling deletes every file of the volume.
    if reclaim.is(Reclaim::Recycle) && is_root(spec.host_path().path().get()) {
        errors.forbidden(reclaim, "may not be 'recycle' for a hostPath mount of '/'");
    }
    errors.check_text_unless_empty(spec.storage_class_name(), dns1123_subdomain_errors);
    errors.check_known_if_set(spec.volume_mode());
    validate_attributes_class(errors, spec);
}

/// Validates the spec in a VolumeAttachment, which describes a CSI volume of a pod.
pub(crate) fn validate_inline_spec(errors: &mut Errors, spec: Field<'_, PersistentVolumeSpec>) {
    let reclaim = spec.persistent_volume_reclaim_policy();
    let mode = spec.volume_mode();
    let unspecified = "may not be specified";
    let mut forbid_if = |is_broken: bool, field: Field<'_, Json>, why: &str| {
        if is_broken {
            errors.forbidden(field, format!("{why} in the context of inline volumes"));
        }
    };
    let (claim, capacity) = (spec.claim_ref(), spec.capacity());
    forbid_if(claim.is_set(), claim.cast(), unspecified);
    forbid_if(!capacity.is_empty(), capacity.cast(), unspecified);
    let (affinity, class) = (spec.node_affinity(), spec.storage_class_name());
    forbid_if(affinity.is_set(), affinity.cast(), unspecified);
    forbid_if(!class.is_empty(), class.cast(), unspecified);
    let is_reclaimed = !reclaim.is_empty() && !reclaim.is(Reclaim::Retain);
    forbid_if(is_reclaimed, reclaim.cast(), "may only be Retain");
    let has_other_mode = mode.is_set() && !mode.is(PersistentVolumeMode::Filesystem);
    let why = "may not specify volumeMode other than Filesystem";
    forbid_if(has_other_mode, mode.cast(), why);
    errors.check_set(
        spec.csi(),
        "has to be specified in the context of inline volumes",
    );
    validate_modes(errors, spec);
    validate_source(errors, spec, "");
    validate_attributes_class(errors, spec);
}

fn is_root(path: &str) -> bool {
    let depth = path.split('/').fold(0_usize, |depth, part| match part {
        "" | "." => depth,
        ".." => depth.saturating_sub(1),
        _ => depth + 1,
    });
    path.starts_with('/') && depth == 0
}

fn validate_modes(errors: &mut Errors, spec: Field<'_, PersistentVolumeSpec>) {
    errors.check_has_items(spec.access_modes(), "");
    validate_access_modes(errors, spec.access_modes());
}

fn validate_attributes_class(errors: &mut Errors, spec: Field<'_, PersistentVolumeSpec>) {
    let Some(class) = spec.volume_attributes_class_name().present() else {
        return;
    };
    errors.check_has_text(class, "an empty string is disallowed");
    errors.check_text_unless_empty(class, dns1123_subdomain_errors);
    errors.check_set(
        spec.csi(),
        "has to be specified when using volumeAttributesClassName",
    );
}

fn validate_capacity(errors: &mut Errors, capacity: Field<'_, Map<Quantity>>) {
    if capacity.is_empty() {
        errors.required(capacity, "");
    }
    if !pvc_spec::storage(capacity).is_set() || capacity.len() > 1 {
        let shown = capacity.json().cloned().unwrap_or(json!({}));
        errors.push(Error::not_supported(
            &capacity.error_path(),
            shown,
            &[ResourceName::Storage.as_str()],
        ));
    }
    for (_, amount) in capacity
        .iter()
        .filter(|(_, amount)| amount.get() <= Quantity::ZERO)
    {
        if amount.get().is_negative() {
            errors.invalid(amount, "must be a valid resource quantity");
        }
        errors.invalid(amount, "must be greater than zero");
    }
}

/// Checks the sources in upstream's order, which decides the one that is refused. Most have the
/// fields of a pod's source, and a namespace in their references.
pub(super) fn validate_source(
    errors: &mut Errors,
    spec: Field<'_, PersistentVolumeSpec>,
    name: &str,
) {
    let mut sources = OneOf::new(errors, "volume");
    sources.check(spec.host_path(), storage::validate_host_path);
    sources.check(spec.gce_persistent_disk(), |errors, _| {
        storage::validate_gce_disk(errors, spec.cast());
    });
    sources.check(spec.aws_elastic_block_store(), storage::validate_aws_disk);
    sources.check(spec.glusterfs(), |errors, source| {
        storage::validate_glusterfs(errors, source.cast());
        errors.check_text_if_set(source.endpoints_namespace(), dns1123_label_errors);
    });
    sources.check(spec.flocker(), storage::validate_flocker);
    sources.check(spec.nfs(), storage::validate_nfs);
    sources.check(spec.rbd().cast(), storage::validate_rbd);
    sources.check(spec.quobyte(), storage::validate_quobyte);
    sources.check_misnamed(
        spec.cephfs().cast(),
        (spec, "cephFS"),
        storage::validate_cephfs,
    );
    sources.check(spec.iscsi(), |errors, source| {
        validate_iscsi(errors, source, name);
    });
    sources.check(spec.cinder(), |errors, source| {
        storage::validate_cinder(errors, source.cast());
        if source.secret_ref().is_set() {
            errors.check_not_empty(source.secret_ref().namespace());
        }
    });
    sources.check(spec.fc(), storage::validate_fibre_channel);
    // Upstream accepts this source beside an earlier one, by mistake.
    sources.check(spec.flex_volume().cast(), storage::validate_flex_volume);
    sources.check(spec.azure_file(), |errors, source| {
        storage::validate_azure_file(errors, source.cast());
        if let Some(namespace) = source.secret_namespace().present() {
            errors.check_not_empty(namespace);
        }
    });
    storage::check_cloud_disks(&mut sources, spec.cast());
    sources.check(spec.scale_io().cast(), storage::validate_scale_io);
    sources.check(spec.local(), |errors, source| {
        errors.check_not_empty(source.path());
        validate_path_no_backsteps(errors, source.path());
        errors.check_set(spec.node_affinity(), "Local volume requires node affinity");
    });
    sources.check(spec.storageos(), |errors, source| {
        storage::validate_storageos(errors, source.cast());
        if source.secret_ref().is_set() {
            errors.check_not_empty(source.secret_ref().namespace());
        }
    });
    sources.check(spec.csi(), validate_csi);
    sources.finish(spec);
}

fn validate_iscsi(errors: &mut Errors, source: Field<'_, ISCSIPersistentVolumeSource>, name: &str) {
    storage::validate_iscsi(errors, source.cast());
    let path = source.error_path().child("targetportal");
    storage::validate_iscsi_name_length(
        errors,
        source.cast(),
        name,
        source.target_portal().reported_at(&path),
    );
    if source.secret_ref().is_set() {
        errors.check_not_empty(source.secret_ref().name());
    }
}

fn validate_csi(errors: &mut Errors, source: Field<'_, CSIPersistentVolumeSource>) {
    storage::validate_csi_driver_name(errors, source.driver());
    errors.check_not_empty(source.volume_handle());
    let secrets = [
        source.controller_publish_secret_ref(),
        source.controller_expand_secret_ref(),
        source.node_publish_secret_ref(),
        source.node_expand_secret_ref(),
    ];
    for secret in secrets.into_iter().filter(Field::is_set) {
        errors.check_required_text(secret.name(), dns1123_subdomain_errors);
        errors.check_required_text(secret.namespace(), dns1123_label_errors);
    }
}

/// Whether the source is one of those that took mount options from an annotation.
pub(super) fn takes_mount_annotation(spec: Field<'_, PersistentVolumeSpec>) -> bool {
    spec.gce_persistent_disk().is_set()
        || spec.aws_elastic_block_store().is_set()
        || spec.glusterfs().is_set()
        || spec.nfs().is_set()
        || spec.rbd().is_set()
        || spec.quobyte().is_set()
        || spec.iscsi().is_set()
        || spec.cinder().is_set()
        || spec.cephfs().is_set()
        || spec.azure_file().is_set()
        || spec.vsphere_volume().is_set()
        || spec.azure_disk().is_set()
        || spec.photon_persistent_disk().is_set()
}
