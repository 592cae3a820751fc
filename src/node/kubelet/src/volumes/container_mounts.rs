//! Converts a container's volume mounts and volume devices to their CRI form, and bind-mounts
//! sub-paths.

use std::cell::Cell;
use std::path::Path;

use kontiki_api::core_v1::MountPropagationMode;
use kontiki_host::mounts::Mounts;

use super::{VolumeError, VolumePaths, subpath};
use crate::pod::view::volume::{VolumeMount, VolumeSource};
use crate::pod::view::{Container, Pod};
use crate::runtime::cri::v1 as cri;
use crate::runtime::env::VariableExpander;

/// See [`super::Volumes::mounts`]. Sub-paths are bind-mounted below `subpath_dir`.
pub(super) fn mounts(
    pod: &Pod,
    container: &Container,
    paths: &VolumePaths,
    env: &[(String, String)],
    subpath_dir: &Path,
    host_mounts: &dyn Mounts,
) -> Result<Vec<cri::Mount>, VolumeError> {
    let mut out = Vec::new();
    for (index, mount) in container.volume_mounts.iter().enumerate() {
        let base = paths.get(&mount.name).ok_or_else(|| {
            VolumeError::Missing(format!("volume {:?} is not mounted", mount.name))
        })?;
        let volume = pod.spec.volumes.iter().find(|v| v.name == mount.name);
        let source = volume.map(|v| &v.source);
        let host_path = match sub_path(mount, env)? {
            None => base.clone(),
            Some(sub_path) => {
                let target = subpath_dir
                    .join(&mount.name)
                    .join(&container.name)
                    .join(index.to_string());
                // A read-only mount gets its directory too, unless the volume itself must not be
                // written to.
                let create = source.is_none_or(|s| s.projects_api_objects() || !s.is_read_only());
                let bound = subpath::bind(base, &sub_path, &target, create, host_mounts);
                bound.map_err(|e| {
                    let (volume, container, cause) = (&mount.name, &container.name, kontiki_base::error_chain(&e));
                    VolumeError::Invalid(format!(
                        "failed to prepare subPath for volumeMount {volume:?} of container {container:?}: {cause}"
                    ))
                })?
            }
        };
        out.push(cri::Mount {
            container_path: absolute(&mount.mount_path),
            host_path: host_path.to_string_lossy().into_owned(),
            readonly: mount.read_only || source.is_some_and(VolumeSource::is_read_only),
            propagation: propagation(mount).into(),
            ..cri::Mount::default()
        });
    }
    Ok(out)
}

/// Returns the block devices of a container in their CRI form.
///
/// # Errors
/// A volume does not exist.
pub fn devices(
    pod: &Pod,
    container: &Container,
    paths: &VolumePaths,
) -> Result<Vec<cri::Device>, VolumeError> {
    let devices = container.volume_devices.iter().map(|d| {
        let path = paths
            .get(&d.name)
            .ok_or_else(|| VolumeError::Missing(format!("volume {:?} is not mapped", d.name)))?;
        let volume = pod.spec.volumes.iter().find(|v| v.name == d.name);
        let is_read_only = volume.is_some_and(|v| v.source.is_read_only());
        Ok(cri::Device {
            container_path: d.device_path.clone(),
            host_path: path.to_string_lossy().into_owned(),
            permissions: if is_read_only { "r" } else { "mrw" }.into(),
        })
    });
    devices.collect()
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{path}")
    }
}

fn sub_path(mount: &VolumeMount, env: &[(String, String)]) -> Result<Option<String>, VolumeError> {
    let Some(expr) = mount.sub_path_expr.as_deref().filter(|e| !e.is_empty()) else {
        return Ok(mount.sub_path.clone().filter(|s| !s.is_empty()));
    };
    let is_missing = Cell::new(false);
    let expanded = VariableExpander::default().expand(expr, |name| {
        let value = env.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str());
        is_missing.set(is_missing.get() || value.is_none_or(str::is_empty));
        value
    });
    match expanded {
        Ok(path) if !is_missing.get() => Ok(Some(path)),
        _ => Err(VolumeError::Invalid(format!(
            "failed to expand subPathExpr {expr:?}"
        ))),
    }
}

fn propagation(mount: &VolumeMount) -> cri::MountPropagation {
    match mount.mount_propagation.variant() {
        Some(MountPropagationMode::HostToContainer) => {
            cri::MountPropagation::PropagationHostToContainer
        }
        Some(MountPropagationMode::Bidirectional) => {
            cri::MountPropagation::PropagationBidirectional
        }
        _ => cri::MountPropagation::PropagationPrivate,
    }
}
