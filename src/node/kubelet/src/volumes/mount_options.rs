//! [`MountOptions`]: what the volumes of pods forbid, beyond the spec of the pod. The runtime
//! remounts a volume for each container, so the options of the mount on the host are not enough.

use std::collections::HashMap;
use std::path::Path;

use kontiki_host::mounts::{BindOptions, ContainerMount};
use parking_lot::Mutex;
use rustix::fs::StatVfsMountFlags;

use super::claims::PersistentVolume;
use crate::pod::view::{Container, Pod};
use crate::runtime::cri::v1 as cri;

/// The options by the UID of the pod and the name of its volume.
#[derive(Debug, Default)]
pub(crate) struct MountOptions(Mutex<HashMap<(String, String), BindOptions>>);

fn is_on_read_only_mount(path: &Path) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|fs| fs.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// The options that have no effect on a `hostPath` volume.
pub(super) fn ignored_for_host_path(options: &[String]) -> Vec<&str> {
    let all = options.iter().flat_map(|option| option.split(','));
    let is_ignored = |option: &&str| {
        let option = [(*option).to_owned()];
        let (parsed, unknown) = BindOptions::parse(&option);
        let is_enforced = parsed.is_read_only() || parsed == parsed.restrictions();
        !unknown.is_empty() || !is_enforced
    };
    all.filter(is_ignored).collect()
}

impl MountOptions {
    fn insert(&self, pod: &Pod, name: &str, options: &[String], is_read_only: bool) {
        let mut options = options.to_vec();
        options.extend(is_read_only.then(|| "ro".to_owned()));
        let key = (pod.metadata.uid.clone(), name.to_owned());
        self.0.lock().insert(key, BindOptions::parse(&options).0);
    }

    /// Records a path of the host, which stays read-only if the host has mounted it so.
    pub(super) fn insert_host_path(&self, pod: &Pod, name: &str, path: &Path) {
        self.insert(pod, name, &[], is_on_read_only_mount(path));
    }

    /// Records the PersistentVolume behind a volume of a pod, which is set up at `path`.
    pub(super) fn insert_claim(
        &self,
        pod: &Pod,
        name: &str,
        volume: &PersistentVolume,
        path: &Path,
    ) {
        let spec = &volume.spec;
        let is_directory = !volume.is_block() && (spec.host_path.is_some() || spec.local.is_some());
        let is_read_only = spec.csi.as_ref().is_some_and(|csi| csi.read_only)
            || spec.nfs.as_ref().is_some_and(|nfs| nfs.read_only)
            || spec.iscsi.as_ref().is_some_and(|iscsi| iscsi.read_only)
            || (is_directory && is_on_read_only_mount(path));
        self.insert(pod, name, &spec.mount_options, is_read_only);
    }

    pub(super) fn forget_pod(&self, uid: &str) {
        self.0.lock().retain(|(pod, _), _| pod != uid);
    }

    fn get(&self, pod: &Pod, name: &str) -> Option<BindOptions> {
        let key = (pod.metadata.uid.clone(), name.to_owned());
        self.0.lock().get(&key).copied()
    }

    /// Makes the mounts and devices of read-only volumes read-only. Both begin with those of the
    /// container's spec, in its order.
    pub(crate) fn forbid_writing(
        &self,
        pod: &Pod,
        container: &Container,
        mounts: &mut [cri::Mount],
        devices: &mut [cri::Device],
    ) {
        let is_read_only = |name| self.get(pod, name).is_some_and(BindOptions::is_read_only);
        for (mount, spec) in mounts.iter_mut().zip(&container.volume_mounts) {
            mount.readonly |= is_read_only(&spec.name);
        }
        for (device, spec) in devices.iter_mut().zip(&container.volume_devices) {
            if is_read_only(&spec.name) {
                "r".clone_into(&mut device.permissions);
            }
        }
    }

    /// The mounts with options that CRI cannot express.
    pub(crate) fn restricted_mounts(
        &self,
        pod: &Pod,
        container: &Container,
        mounts: &[cri::Mount],
    ) -> Vec<ContainerMount> {
        let all = mounts.iter().zip(&container.volume_mounts);
        all.filter_map(|(mount, spec)| {
            let options = self.get(pod, &spec.name)?.restrictions();
            (!options.is_empty()).then(|| ContainerMount {
                source: mount.host_path.clone().into(),
                target: mount.container_path.clone().into(),
                options,
            })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::json;

    use super::*;

    #[test]
    fn the_source_and_the_options_of_a_volume_make_it_read_only() {
        let container = json!({"volumeMounts": [{"name": "v"}], "volumeDevices": [{"name": "v"}]});
        let container: Container = kontiki_json::from_value(container).expect("a container");
        for (spec, is_read_only) in [
            (
                json!({"csi": {"readOnly": true}, "mountOptions": ["rw"]}),
                true,
            ),
            (json!({"nfs": {"readOnly": true}}), true),
            (json!({"iscsi": {"readOnly": true}}), true),
            (json!({"csi": {}, "mountOptions": ["discard,ro"]}), true),
            (json!({"nfs": {}, "mountOptions": ["ro", "rw"]}), false),
        ] {
            let volume = kontiki_json::from_value(json!({"spec": spec})).expect("a volume");
            let (options, pod) = (MountOptions::default(), Pod::default());
            options.insert_claim(&pod, "v", &volume, Path::new("/"));
            let (mut mounts, mut devices) = ([cri::Mount::default()], [cri::Device::default()]);
            options.forbid_writing(&pod, &container, &mut mounts, &mut devices);
            assert_eq!(mounts[0].readonly, is_read_only, "{spec}");
            assert_eq!(devices[0].permissions == "r", is_read_only, "{spec}");
        }
        let options = ["ro,noexec,rw", "noatime", "discard"].map(str::to_owned);
        assert_eq!(ignored_for_host_path(&options), ["noatime", "discard"]);
    }
}
