//! Checks a pod's local storage against the `sizeLimit` of its emptyDir volumes and its
//! `ephemeral-storage` limits. No I/O.

use std::collections::HashMap;

use kontiki_api::Quantity;
use kontiki_api::pod::InitContainer;
use kontiki_host::DiskUsage;

use crate::pod::view::resources::{EPHEMERAL_STORAGE, storage_limit};
use crate::pod::view::volume::{EmptyDirSource, VolumeSource};
use crate::pod::view::{Container, Pod};

/// A pod's usage of the node's disks.
#[derive(Clone, Debug, Default)]
pub struct StorageUsage {
    /// The usage of the disk-backed emptyDir volumes, by volume name.
    pub volumes: HashMap<String, DiskUsage>,
    /// The usage of the container logs, by container name.
    pub logs: HashMap<String, DiskUsage>,
    /// The usage of the writable layers, by container name.
    pub layers: HashMap<String, DiskUsage>,
    /// The usage of `/etc/hosts` and the termination messages, which containers can write to.
    pub managed_files: DiskUsage,
}

impl StorageUsage {
    /// The total usage of volumes, logs, layers and managed files.
    pub fn total(&self) -> DiskUsage {
        let parts = [&self.volumes, &self.logs, &self.layers];
        let parts = parts.into_iter().flat_map(HashMap::values);
        parts.chain([&self.managed_files]).copied().sum()
    }
}

/// The emptyDir volumes of a pod that are on a disk.
pub fn empty_dirs_on_disk(pod: &Pod) -> impl Iterator<Item = (&str, &EmptyDirSource)> {
    let volumes = pod.spec.volumes.iter();
    volumes.filter_map(|v| match &v.source {
        VolumeSource::EmptyDir(e) if e.medium.is_empty() => Some((v.name.as_str(), e)),
        _ => None,
    })
}

fn size_limit(source: &EmptyDirSource) -> Option<Quantity> {
    let limit = source.size_limit.as_ref()?.quantity();
    (!limit.is_zero() && !limit.is_negative()).then_some(limit)
}

/// Whether the pod has limits of its local storage.
pub fn has_storage_limits(pod: &Pod) -> bool {
    empty_dirs_on_disk(pod).any(|(_, e)| size_limit(e).is_some()) || storage_limit(pod).is_some()
}

/// A limit that a pod exceeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageLimitViolation {
    /// The name of the limit in upstream's metrics.
    pub signal: &'static str,
    /// Upstream's message.
    pub message: String,
}

/// Returns the first limit that the pod exceeds. Writable layers on a dedicated image file system
/// count for the pod, but not for its containers.
pub fn violation(
    pod: &Pod,
    usage: &StorageUsage,
    has_dedicated_image_fs: bool,
) -> Option<StorageLimitViolation> {
    let exceeds = |used: DiskUsage, limit: Quantity| {
        i64::try_from(used.bytes).unwrap_or(i64::MAX) > limit.to_int_rounded_up()
    };
    let usage_of = |by_name: &HashMap<String, DiskUsage>, name: &str| {
        by_name.get(name).copied().unwrap_or_default()
    };
    for (name, volume) in empty_dirs_on_disk(pod) {
        if let Some(limit) =
            size_limit(volume).filter(|l| exceeds(usage_of(&usage.volumes, name), *l))
        {
            return Some(StorageLimitViolation {
                signal: "emptydirfs.limit",
                message: format!(
                    "Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\". "
                ),
            });
        }
    }
    if let Some(limit) = storage_limit(pod).filter(|l| exceeds(usage.total(), *l)) {
        return Some(StorageLimitViolation {
            signal: "ephemeralpodfs.limit",
            message: format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "
            ),
        });
    }
    let used = |c: &Container| {
        let layer = if has_dedicated_image_fs {
            DiskUsage::default()
        } else {
            usage_of(&usage.layers, &c.name)
        };
        usage_of(&usage.logs, &c.name) + layer
    };
    let sidecars = pod.spec.init_containers.iter().filter(|c| c.is_sidecar());
    pod.spec.containers.iter().chain(sidecars).find_map(|c| {
        let limit = c.resources.limit(EPHEMERAL_STORAGE)?;
        exceeds(used(c), limit).then(|| StorageLimitViolation {
            signal: "ephemeralcontainerfs.limit",
            message: format!(
                "Container {} exceeded its local ephemeral storage limit \"{limit}\". ",
                c.name
            ),
        })
    })
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    fn mib(n: u64) -> DiskUsage {
        DiskUsage {
            bytes: n << 20,
            inodes: 1,
        }
    }

    #[test]
    fn volumes_containers_and_the_pod_have_limits() {
        let limits = |n: &str| json!({"limits": {"ephemeral-storage": n}});
        let spec = json!({
            "containers": [{"name": "a", "resources": limits("10Mi")}, {"name": "b", "resources": limits("90Mi")}],
            "volumes": [
                {"name": "v", "emptyDir": {"sizeLimit": "50Mi"}},
                {"name": "ram", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
            ],
        });
        let pod: Pod = kontiki_json::from_value(json!({"spec": spec})).expect("a pod");
        assert!(has_storage_limits(&pod));
        let usage = |volume, log, layer| StorageUsage {
            volumes: [("v".to_owned(), mib(volume))].into(),
            logs: [("a".to_owned(), mib(log))].into(),
            layers: [("a".to_owned(), mib(layer))].into(),
            managed_files: DiskUsage::default(),
        };
        let check = |u: &StorageUsage| {
            let found = violation(&pod, u, false);
            found.map_or_default(|v| v.message)
        };
        assert_eq!(check(&usage(50, 5, 5)), "");
        assert_eq!(
            check(&usage(51, 5, 5)),
            "Usage of EmptyDir volume \"v\" exceeds the limit \"50Mi\". "
        );
        let container_over_limit = usage(50, 5, 6);
        assert_eq!(
            check(&container_over_limit),
            "Container a exceeded its local ephemeral storage limit \"10Mi\". "
        );
        assert_eq!(violation(&pod, &container_over_limit, true), None);
        assert_eq!(
            check(&usage(50, 0, 51)),
            "Pod ephemeral local storage usage exceeds the total limit of containers 100Mi. "
        );
        let sidecar = json!({"name": "a", "restartPolicy": "Always", "resources": limits("10Mi")});
        let spec = json!({"initContainers": [sidecar], "containers": [spec["containers"][1]]});
        let with_sidecar: Pod = kontiki_json::from_value(json!({"spec": spec})).expect("a pod");
        let found = violation(&with_sidecar, &container_over_limit, false);
        assert_eq!(found.map(|v| v.signal), Some("ephemeralcontainerfs.limit"));
        let unlimited =
            json!({"spec": {"containers": [{"name": "a"}], "volumes": [{"name": "v"}]}});
        assert!(!has_storage_limits(
            &kontiki_json::from_value(unlimited).expect("a pod")
        ));
    }
}
