//! Validation of the volume mounts and block devices of a container.

use kontiki_model::core_v1::{
    Container, MountPropagationMode as Propagation, RecursiveReadOnlyMode as Recursion, VolumeMount,
};
use kontiki_model::{Field, Report};

use super::volumes::VolumeNames;
use crate::validation::Errors;
use crate::validation::checks::Checks;
use crate::validation::seen::Seen;
use crate::validation::values::validate_local_descending_path;

pub(super) fn validate_mounts(
    errors: &mut Errors,
    container: Field<'_, Container>,
    volumes: &VolumeNames<'_>,
) {
    let devices = container.volume_devices();
    let device_names = Seen::from_iter(devices.iter().map(|d| d.name().get()));
    let device_paths = Seen::from_iter(devices.iter().map(|d| d.device_path().get()));
    let mut paths = Seen::new();
    for mount in container.volume_mounts().iter() {
        let name = mount.name();
        errors.check_not_empty(name);
        if !volumes.valid.contains(name.get()) {
            errors.not_found(name);
        }
        let path = mount.mount_path();
        errors.check_not_empty(path);
        if !paths.insert(path.get()) {
            errors.invalid(path, "must be unique");
        }
        if device_names.contains(name.get()) {
            errors.invalid(name, "must not already exist in volumeDevices");
        }
        if device_paths.contains(path.get()) {
            errors.invalid(path, "must not already exist as a path in volumeDevices");
        }
        if !mount.sub_path().is_empty() && !mount.sub_path_expr().is_empty() {
            errors.invalid(
                mount.sub_path_expr(),
                "subPathExpr and subPath are mutually exclusive",
            );
        }
        // Upstream leaves out the index for the remaining fields.
        let mount = mount.reported_as(container.volume_mounts());
        validate_local_descending_path(errors, mount.sub_path());
        validate_local_descending_path(errors, mount.sub_path_expr());
        validate_mount_options(errors, mount, container);
    }
}

fn validate_mount_options(
    errors: &mut Errors,
    mount: Field<'_, VolumeMount>,
    container: Field<'_, Container>,
) {
    let propagation = mount.mount_propagation();
    errors.check_known_if_set(propagation);
    if propagation.is(Propagation::Bidirectional)
        && !container.security_context().privileged().get()
    {
        let why = "Bidirectional mount propagation is available only to privileged containers";
        errors.forbidden(propagation, why);
    }
    let recursion = mount.recursive_read_only();
    errors.check_known_if_set(recursion);
    if recursion.is(Recursion::Enabled) || recursion.is(Recursion::IfPossible) {
        if !mount.read_only().get() {
            errors.forbidden(recursion, "may only be specified when readOnly is true");
        }
        if propagation.is_set() && !propagation.is(Propagation::None) {
            let why = "may only be specified when mountPropagation is None or not specified";
            errors.forbidden(recursion, why);
        }
    }
}

pub(super) fn validate_devices(
    errors: &mut Errors,
    container: Field<'_, Container>,
    volumes: &VolumeNames<'_>,
) {
    if container.volume_devices().is_empty() {
        return;
    }
    let mounts = container.volume_mounts();
    let mount_names = Seen::from_iter(mounts.iter().map(|m| m.name().get()));
    let mount_paths = Seen::from_iter(mounts.iter().map(|m| m.mount_path().get()));
    let mut names = Seen::new();
    let mut paths = Seen::new();
    for device in container.volume_devices().iter() {
        let name = device.name();
        if errors.check_not_empty(name) && !names.insert(name.get()) {
            errors.invalid(name, "must be unique");
        }
        if !volumes.valid.contains(name.get()) {
            errors.not_found(name);
        } else if !volumes.claims.contains(name.get()) {
            let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for \
                       block mode";
            errors.invalid(name, why);
        }
        let path = device.device_path();
        errors.check_not_empty(path);
        if path.get().split('/').any(|part| part == "..") {
            errors.invalid(path, "can not contain backsteps ('..')");
        } else if !paths.insert(path.get()) {
            errors.invalid(path, "must be unique");
        }
        if mount_names.contains(name.get()) {
            errors.invalid(name, "must not already exist in volumeMounts");
        }
        if mount_paths.contains(path.get()) {
            errors.invalid(path, "must not already exist as a path in volumeMounts");
        }
    }
}
