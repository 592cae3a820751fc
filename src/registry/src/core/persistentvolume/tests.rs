//! Tests of the strategy for PersistentVolumes.

use super::*;
use crate::core::persistentvolumeclaim::PersistentVolumeClaim;
use crate::testing::{cx, defaulted, fields};

fn volume() -> Value {
    defaulted(
        &PersistentVolume,
        json!({"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/x"}}}),
    )
}

#[test]
fn volumes_need_one_source_and_a_capacity() {
    assert!(PersistentVolume.validate(&cx(), &volume()).is_empty());
    let mut o = volume();
    o["spec"]["csi"] = json!({"driver": "d", "volumeHandle": "h"});
    o["spec"]["capacity"] = json!({});
    assert_eq!(
        fields(&PersistentVolume.validate(&cx(), &o)),
        ["spec.capacity", "spec.capacity", "spec.csi"]
    );
}

#[test]
fn volumes_and_claims_have_upstreams_warnings() {
    let annotations = json!({"volume.beta.kubernetes.io/storage-class": "c"});
    let class = "metadata.annotations[volume.beta.kubernetes.io/storage-class]: deprecated since v1.8; \
                     use \"storageClassName\" attribute instead";
    let old = json!({"metadata": {"annotations": annotations}, "spec": {"rbd": {}}});
    let rbd = "spec.rbd: deprecated in v1.28, non-functional in v1.31+";
    assert_eq!(PersistentVolume.warnings(&old, None), [class, rbd]);
    let resources = json!({"requests": {"storage": "1500m"}, "limits": {"storage": "1Gi"}});
    let claim = json!({"metadata": {"annotations": annotations}, "spec": {"resources": resources}});
    let size = "spec.resources.requests[storage]: fractional byte value \"1500m\" is invalid, must be an integer";
    let warnings = PersistentVolumeClaim.warnings(&claim, None);
    assert_eq!(warnings, [class, size]);
}

#[test]
fn the_source_is_immutable() {
    let (old, mut new) = (volume(), volume());
    new["spec"]["hostPath"]["path"] = "/y".into();
    assert_eq!(
        fields(&PersistentVolume.validate_update(&cx(), &new, &old)),
        ["spec.persistentvolumesource"]
    );
}

#[test]
fn a_local_path_has_no_backsteps() {
    let mut errors = Errors::new();
    validate_volume_source(
        &mut errors,
        &Path::new("spec"),
        &json!({"local": {"path": "/mnt/../etc"}}),
    );
    assert_eq!(fields(&errors), ["spec.local.path"]);
}
