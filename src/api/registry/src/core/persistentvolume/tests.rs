//! Unit tests of the API server's validation and warnings for PersistentVolumes.

use kontiki_json::json;

use super::*;
use crate::core::persistentvolumeclaim::PersistentVolumeClaim;
use crate::testing::cases::{assert_create_errors, errors_at};
use crate::testing::{defaulted, empty_cluster_context, error_paths};

fn volume() -> Value {
    defaulted(
        &PersistentVolume,
        json!({"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/x"}}}),
    )
}

#[test]
fn volumes_need_one_source_and_a_capacity() {
    assert!(
        PersistentVolume
            .validate(&empty_cluster_context(), &volume())
            .is_empty()
    );
    let mut o = volume();
    o["spec"]["csi"] = json!({"driver": "d", "volumeHandle": "h"});
    o["spec"]["capacity"] = json!({});
    assert_eq!(
        error_paths(&PersistentVolume.validate(&empty_cluster_context(), &o)),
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
        error_paths(&PersistentVolume.validate_update(&empty_cluster_context(), &new, &old)),
        ["spec.persistentvolumesource"]
    );
}

#[test]
fn a_local_path_has_no_backsteps() {
    let local = json!({"local": {"path": "/mnt/../etc"}, "nodeAffinity": {}});
    let errors = errors_at("spec", &local, |e, s| spec::validate_source(e, s, ""));
    assert_eq!(error_paths(&errors), ["spec.local.path"]);
}

#[test]
fn a_node_affinity_can_only_be_added_or_moved_to_ga_labels() {
    let (beta, ga) = ("beta.kubernetes.io/os", "kubernetes.io/os");
    let with_affinity = |key: &str, value: &str| {
        let mut object = volume();
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
        object["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
        object
    };
    for (old, new, expected) in [
        (volume(), with_affinity(ga, "a"), &[][..]),
        (with_affinity(ga, "a"), with_affinity(ga, "a"), &[]),
        (with_affinity(beta, "a"), with_affinity(ga, "a"), &[]),
        (
            with_affinity(ga, "a"),
            with_affinity(beta, "a"),
            &["nodeAffinity"],
        ),
        (
            with_affinity(beta, "a"),
            with_affinity(ga, "b"),
            &["nodeAffinity"],
        ),
        (with_affinity(ga, "a"), volume(), &["nodeAffinity"]),
    ] {
        let errors: Vec<String> =
            error_paths(&PersistentVolume.validate_update(&empty_cluster_context(), &new, &old));
        let errors: Vec<&str> = errors.iter().map(String::as_str).collect();
        assert_eq!(errors, expected, "{old} to {new}");
    }
}

#[test]
fn an_expansion_secret_and_an_attributes_class_can_be_added_but_not_removed() {
    let without = json!({"csi": {"driver": "d", "volumeHandle": "h"}});
    let mut with = without.clone();
    with["csi"]["controllerExpandSecretRef"] = json!({"namespace": "ns", "name": "s"});
    with["volumeAttributesClassName"] = "fast".into();
    let mut errors = Errors::new();
    let [with, without] = [&with, &without].map(core_v1::PersistentVolumeSpec::of);
    let at = kontiki_api::field::Path::new("spec");
    update::validate(&mut errors, with, without, update::NodeChange::default());
    assert!(errors.is_empty());
    update::validate(
        &mut errors,
        without.reported_at(&at),
        with,
        update::NodeChange::default(),
    );
    assert_eq!(
        error_paths(&errors),
        [
            "spec.persistentvolumesource",
            "spec.volumeAttributesClassName"
        ]
    );
}

#[test]
fn specs_are_validated() {
    let cases = r#"
        {"hostPath": {"path": "/./"}, "persistentVolumeReclaimPolicy": "Recycle"}
            => ~.persistentVolumeReclaimPolicy Forbidden;
        {"accessModes": ["ReadWriteOnce", "ReadWriteOncePod"]} => ~.accessModes Forbidden;
        {"nodeAffinity": {}} => ~.nodeAffinity.required Required;
        {"volumeAttributesClassName": ""} => ~.volumeAttributesClassName Required, ~.csi Required;
        {"hostPath": null, "nfs": {"server": "s", "path": "p"}} => ~.nfs.path Invalid;
        {"hostPath": null, "csi": {"driver": "-", "volumeHandle": "h",
            "nodeExpandSecretRef": {"name": "A"}}} => ~.csi.driver Invalid,
            ~.csi.nodeExpandSecretRef.name Invalid, ~.csi.nodeExpandSecretRef.namespace Required;
        {"hostPath": null, "glusterfs": {"endpoints": "e", "path": "p", "endpointsNamespace": ""}}
            => ~.glusterfs.endpointsNamespace Invalid;
        {"hostPath": null, "cinder": {"volumeID": "v", "secretRef": {"name": "n"}}}
            => ~.cinder.secretRef.namespace Required;
        {"hostPath": null, "iscsi": {"targetPortal": "t", "secretRef": {}}}
            => ~.iscsi.iqn Required, ~.iscsi.secretRef.name Required;
    "#;
    assert_create_errors(&PersistentVolume, &volume(), "/spec", cases);
    let cases = r#"{"metadata": {"annotations": {"volume.beta.kubernetes.io/mount-options": ""}}}
        => metadata.annotations.volume.beta.kubernetes.io/mount-options Forbidden;
    "#;
    assert_create_errors(&PersistentVolume, &volume(), "", cases);
}

#[test]
fn an_inline_spec_has_only_a_csi_source() {
    let errors = errors_at("s", &volume()["spec"], spec::validate_inline_spec);
    assert_eq!(error_paths(&errors), ["s.capacity", "s.csi"]);
}

#[test]
fn a_new_phase_gets_the_time_of_the_request_unless_the_client_sets_one() {
    let in_phase =
        |phase, time| json!({"status": {"phase": phase, "lastPhaseTransitionTime": time}});
    let old = in_phase("Pending", "earlier");
    for (sent, stored) in [("earlier", crate::testing::NOW), ("own", "own")] {
        let mut new = in_phase("Bound", sent);
        PersistentVolume.prepare_for_status_update(&empty_cluster_context(), &mut new, &old);
        assert_eq!(new, in_phase("Bound", stored));
    }
}

#[test]
fn a_directory_gets_another_path_only_when_it_is_adopted() {
    let with_path = |path: &str, node: Option<&str>| {
        let mut volume = volume();
        let term = json!({"matchExpressions": [{"key": "k", "operator": "Exists"}]});
        volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
        volume["spec"]["hostPath"] = Value::Null;
        volume["spec"]["local"] = json!({"path": path});
        if let Some(node) = node {
            let name = kontiki_api::local_volumes::NODE_ANNOTATION;
            volume["metadata"]["annotations"] = json!({name: node});
        }
        volume
    };
    let is_allowed = |new: Value, old: Value| {
        (PersistentVolume.validate_update(&empty_cluster_context(), &new, &old)).is_empty()
    };
    assert!(is_allowed(
        with_path("/new", Some("a")),
        with_path("/old", None)
    ));
    assert!(!is_allowed(
        with_path("/new", None),
        with_path("/old", None)
    ));
    assert!(!is_allowed(
        with_path("/new", Some("b")),
        with_path("/old", Some("a"))
    ));
}
