//! Decides which mounts the runtime gives the container's SELinux label, as upstream's volume
//! plugins do with their attributes `Managed` and `SELinuxRelabel`. The only I/O is the check
//! whether the file system of a CSI volume supports labels.

use std::collections::HashMap;
use std::path::Path;

use parking_lot::Mutex;

use super::Volumes;
use super::claims::PersistentVolume;
use crate::pod::view::volume::{Volume, VolumeSource};
use crate::pod::view::{Container, Pod};
use crate::runtime::cri::v1 as cri;

/// Whether the files of a volume are relabelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relabel {
    Never,
    Always,
    /// A CSI driver can mount any file system, and only some store labels.
    IfSupported,
}

/// The rules for the PersistentVolumes behind claims, by pod UID and by the volume's name in the
/// pod.
#[derive(Debug, Default)]
pub(super) struct ClaimRelabelling(Mutex<HashMap<String, HashMap<String, Relabel>>>);

impl ClaimRelabelling {
    /// Records the PersistentVolume that a volume of a pod is bound to.
    pub(super) fn insert(&self, pod: &Pod, name: &str, volume: &PersistentVolume) {
        let spec = &volume.spec;
        let rule = if spec.csi.is_some() {
            Relabel::IfSupported
        } else if spec.local.is_some() || spec.iscsi.as_ref().is_some_and(|i| !i.read_only) {
            Relabel::Always
        } else {
            Relabel::Never
        };
        let mut pods = self.0.lock();
        let rules = pods.entry(pod.metadata.uid.clone()).or_default();
        rules.insert(name.to_owned(), rule);
    }

    /// Removes the records of a pod.
    pub(super) fn forget_pod(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    fn rule(&self, pod: &Pod, volume: &Volume) -> Relabel {
        match &volume.source {
            // These volumes are read-only for containers, but not on the node.
            source if source.projects_api_objects() => Relabel::Always,
            source if source.is_read_only() => Relabel::Never,
            VolumeSource::EmptyDir(_) | VolumeSource::Iscsi(_) => Relabel::Always,
            VolumeSource::Csi(_) => Relabel::IfSupported,
            VolumeSource::Claim(_) | VolumeSource::Ephemeral => {
                let pods = self.0.lock();
                let rules = pods.get(&pod.metadata.uid);
                let rule = rules.and_then(|rules| rules.get(&volume.name));
                rule.copied().unwrap_or(Relabel::Never)
            }
            // Other users of host paths and of NFS shares would lose their access.
            _ => Relabel::Never,
        }
    }

    fn mark_for_relabelling(
        &self,
        pod: &Pod,
        container: &Container,
        mounts: &mut [cri::Mount],
        supports_labels: impl Fn(&Path) -> bool,
    ) {
        for (index, mount) in mounts.iter_mut().enumerate() {
            let rule = match container.volume_mounts.get(index) {
                Some(spec) => {
                    let volume = pod.spec.volumes.iter().find(|v| v.name == spec.name);
                    volume.map_or(Relabel::Never, |v| self.rule(pod, v))
                }
                None => Relabel::Always,
            };
            mount.selinux_relabel = match rule {
                Relabel::Never => false,
                Relabel::Always => true,
                Relabel::IfSupported => supports_labels(Path::new(&mount.host_path)),
            };
        }
    }
}

impl Volumes {
    /// Marks the mounts that the runtime has to relabel on a node with SELinux. `mounts` are the
    /// container's volume mounts in the order of its spec, followed by the files that the kubelet
    /// writes: `/etc/hosts` and the termination message.
    pub(crate) fn mark_for_relabelling(
        &self,
        pod: &Pod,
        container: &Container,
        mounts: &mut [cri::Mount],
    ) {
        self.selinux_relabel_rules.mark_for_relabelling(pod, container, mounts, |path| {
            kontiki_host::selinux::supports_labels(path).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "cannot check a volume for SELinux labels");
                false
            })
        });
    }
}

#[cfg(test)]
mod tests {
    use kontiki_json::{Value, json};

    use super::*;

    /// Whether a volume is relabelled on a file system without labels, and on one with labels.
    fn is_relabelled(mut volume: Value, bound_to: Option<&Value>) -> [bool; 2] {
        volume["name"] = "v".into();
        let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let pod = json!({"spec": {"containers": [container], "volumes": [volume]}});
        let pod: Pod = kontiki_json::from_value(pod).expect("a pod");
        let claims = ClaimRelabelling::default();
        if let Some(spec) = bound_to {
            let volume = json!({"metadata": {"name": "pv"}, "spec": spec});
            let volume = kontiki_json::from_value(volume).expect("a volume");
            claims.insert(&pod, "v", &volume);
        }
        [false, true].map(|has_labels| {
            let mut mounts = [cri::Mount::default(), cri::Mount::default()];
            claims.mark_for_relabelling(&pod, &pod.spec.containers[0], &mut mounts, |_| has_labels);
            assert!(mounts[1].selinux_relabel, "a file of the kubelet");
            mounts[0].selinux_relabel
        })
    }

    #[test]
    fn only_volumes_that_the_kubelet_manages_are_relabelled() {
        let (always, never, if_supported) = ([true; 2], [false; 2], [false, true]);
        for kind in [
            "emptyDir",
            "configMap",
            "secret",
            "downwardAPI",
            "projected",
        ] {
            assert_eq!(is_relabelled(json!({kind: {}}), None), always, "{kind}");
        }
        assert_eq!(is_relabelled(json!({"image": {}}), None), never);
        let claim = |read_only: bool| json!({"persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}});
        for (source, expected) in [
            (json!({"hostPath": {"path": "/home"}}), never),
            (json!({"nfs": {"server": "s", "path": "/"}}), never),
            (json!({"iscsi": {"iqn": "i"}}), always),
            (json!({"iscsi": {"iqn": "i", "readOnly": true}}), never),
            (json!({"csi": {"driver": "d"}}), if_supported),
        ] {
            assert_eq!(is_relabelled(source.clone(), None), expected, "{source}");
            assert_eq!(
                is_relabelled(claim(false), Some(&source)),
                expected,
                "{source}"
            );
            assert_eq!(is_relabelled(claim(true), Some(&source)), never, "{source}");
        }
        let local = json!({"local": {"path": "/disk"}});
        assert_eq!(is_relabelled(claim(false), Some(&local)), always);
        assert_eq!(
            is_relabelled(json!({"ephemeral": {}}), Some(&local)),
            always
        );
    }
}
