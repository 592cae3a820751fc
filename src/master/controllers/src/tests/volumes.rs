//! Tests of the controllers of claims and volumes against the in-memory `FakeApi`. The tests make
//! the writes of the scheduler and the kubelet. A local volume is a directory on a node, from the
//! built-in provisioner `kontiki.dev/local`.

mod binding;
use super::fixture;
mod resource_claims;
mod snapshots;

use crate::ControllersConfig;
use kontiki_api::catalogue::{by_name, known};
use kontiki_base::Tasks;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use fixture::start_controllers;

fn start_volume_controllers(fake: &FakeApi) -> Tasks {
    let controllers = [
        "ephemeral-volume",
        "persistentvolume-attach-detach",
        "persistentvolume-binder",
        "persistentvolume-expander",
        "persistentvolume-protection",
        "persistentvolumeclaim-protection",
        "local-volume",
        "local-volume-snapshot",
        "resourceclaim",
        "volumeattributesclass-protection",
    ];
    start_controllers(fake, &controllers, ControllersConfig::default())
}

fn data_claim_of_class(class: &str) -> Value {
    json!({"metadata": {"namespace": "ns", "name": "data", "finalizers": ["kubernetes.io/pvc-protection"]},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

async fn wait_for_claim_phase(fake: &FakeApi, phase: &str) -> Value {
    let claims = known::persistentvolumeclaims();
    fake.wait_for(claims, phase, |c| {
        c.iter().all(|c| c["status"]["phase"] == phase)
    })
    .await;
    fake.object(claims, "ns", "data").expect("it exists")
}

#[tokio::test]
async fn a_local_volume_is_provisioned_on_the_selected_node_and_removed_with_its_claim() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let (claims, volumes) = (known::persistentvolumeclaims(), known::persistentvolumes());
    fake.put(
        known::storageclasses(),
        json!({"metadata": {"name": "local"}, "provisioner": "kontiki.dev/local",
        "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "mountOptions": ["noatime"]}),
    );
    fake.put(
        known::nodes(),
        json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "host-1"},
        "annotations": {"kontiki.dev/local-volumes": "/volumes"}}}),
    );
    fake.put(claims, data_claim_of_class("local"));
    let mut waiting = wait_for_claim_phase(&fake, "Pending").await;
    assert!(fake.objects(volumes).is_empty(), "no node is selected yet");

    waiting["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    fake.put(claims, waiting);
    let bound = wait_for_claim_phase(&fake, "Bound").await;
    assert_eq!(bound["status"]["capacity"]["storage"], "1Gi");
    let volume = fake.objects(volumes).remove(0);
    assert_eq!(volume["metadata"]["name"], bound["spec"]["volumeName"]);
    assert_eq!(volume["status"]["phase"], "Bound");
    let name = volume["metadata"]["name"]
        .as_str()
        .expect("a name")
        .to_owned();
    assert_eq!(volume["spec"]["local"]["path"], format!("/volumes/{name}"));
    assert_eq!(volume["spec"]["mountOptions"], json!(["noatime"]));

    // The claim stays while a pod uses it.
    let pod = json!({"metadata": {"namespace": "ns", "name": "p"},
        "spec": {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    fake.put(known::pods(), pod);
    let mut deleted = bound;
    deleted["metadata"]["deletionTimestamp"] = "2026-12-21T00:00:00Z".into();
    fake.put(claims, deleted);
    fake.wait_for(known::events(), "report the provisioning", |e| {
        e.iter().any(|e| e["reason"] == "ProvisioningSucceeded")
    })
    .await;
    assert_eq!(fake.objects(claims).len(), 1);
    fake.remove(known::pods(), "ns", "p");

    // The kubelet removes the directory before the volume is deleted.
    let discard = "kontiki.dev/discard-local-volumes";
    fake.wait_for(known::nodes(), "have a volume to discard", |n| {
        n[0]["metadata"]["annotations"][discard] == *name
    })
    .await;
    assert!(fake.objects(claims).is_empty());
    assert_eq!(fake.objects(volumes).len(), 1);
    let mut node = fake.object(known::nodes(), "", "n1").expect("it exists");
    node["metadata"]["annotations"]["kontiki.dev/discarded-local-volumes"] = name.into();
    fake.put(known::nodes(), node);
    fake.wait_for(volumes, "be gone", <[Value]>::is_empty).await;
    fake.wait_for(known::nodes(), "have nothing to discard", |n| {
        n[0]["metadata"]["annotations"][discard].is_null()
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_volume_that_was_created_by_hand_is_bound_and_keeps_its_data() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let volumes = known::persistentvolumes();
    fake.put(
        known::persistentvolumeclaims(),
        data_claim_of_class("manual"),
    );
    wait_for_claim_phase(&fake, "Pending").await;
    fake.put(volumes, json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "5Gi"}, "accessModes": ["ReadWriteOnce"],
        "storageClassName": "manual", "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/data"}}}));
    let bound = wait_for_claim_phase(&fake, "Bound").await;
    assert_eq!(bound["status"]["capacity"]["storage"], "5Gi");
    let wait_for_unused = async |status: &str| {
        let has_status = |claims: &[Value]| {
            let condition = &claims[0]["status"]["conditions"][0];
            condition["type"] == "Unused" && condition["status"] == status
        };
        fake.wait_for(known::persistentvolumeclaims(), status, has_status)
            .await;
    };
    wait_for_unused("True").await;
    let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
    let pod = json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": spec});
    let mut pod = fake.put(known::pods(), pod);
    wait_for_unused("False").await;
    pod["status"]["phase"] = "Succeeded".into();
    fake.put(known::pods(), pod);
    wait_for_unused("True").await;
    fake.remove(known::persistentvolumeclaims(), "ns", "data");
    fake.wait_for(volumes, "be released", |v| {
        v[0]["status"]["phase"] == "Released"
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_volume_that_has_failed_is_reclaimed_without_a_change_of_its_phase() {
    let fake = FakeApi::default();
    let volumes = known::persistentvolumes();
    let metadata = json!({"name": "v", "finalizers": ["example.com/kept"],
        "annotations": {"pv.kubernetes.io/provisioned-by": "kontiki.dev/local"}});
    let spec = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "ns", "name": "gone", "uid": "u"}});
    let status = json!({"phase": "Failed", "message": "the disk is broken"});
    fake.put(
        volumes,
        json!({"metadata": metadata, "spec": spec, "status": status}),
    );
    let tasks = start_volume_controllers(&fake);
    fake.wait_for(volumes, "be deleted", |v| {
        v[0]["metadata"]["deletionTimestamp"].is_string()
    })
    .await;
    assert_eq!(fake.objects(volumes)[0]["status"], status);
    tasks.stop().await;
}

#[tokio::test]
async fn a_volumeattributesclass_is_deleted_when_no_claim_and_no_volume_uses_it() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let classes = by_name("storage.k8s.io", "v1", "volumeattributesclasses");
    let classes = classes.expect("the resource is in the catalogue");
    let (claims, volumes) = (known::persistentvolumeclaims(), known::persistentvolumes());
    let mut used = data_claim_of_class("manual");
    used["spec"]["volumeAttributesClassName"] = "gold".into();
    fake.put(claims, used);
    let volume = json!({"metadata": {"name": "v"}, "spec": {"volumeAttributesClassName": "gold"}});
    fake.put(volumes, volume);
    fake.put(classes, json!({"metadata": {"name": "gold"}}));
    fake.wait_for(classes, "be protected", |c| {
        c[0]["metadata"]["finalizers"] == json!(["kubernetes.io/vac-protection"])
    })
    .await;
    for name in ["gold", "unused"] {
        let mut deleted =
            json!({"metadata": {"name": name, "finalizers": ["kubernetes.io/vac-protection"]}});
        deleted["metadata"]["deletionTimestamp"] = "2026-12-21T00:00:00Z".into();
        fake.put(classes, deleted);
    }
    let is_gone =
        |name: &'static str| move |all: &[Value]| all.iter().all(|c| c["metadata"]["name"] != name);
    fake.wait_for(
        classes,
        "no longer include the unused class",
        is_gone("unused"),
    )
    .await;
    fake.remove(claims, "ns", "data");
    assert!(
        fake.object(classes, "", "gold").is_some(),
        "a volume still uses the class"
    );
    fake.remove(volumes, "", "v");
    fake.wait_for(classes, "be gone", <[Value]>::is_empty).await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_csi_volume_is_attached_for_its_pod_and_detached_when_the_node_has_unmounted_it() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let attachments = by_name("storage.k8s.io", "v1", "volumeattachments");
    let attachments = attachments.expect("the resource is in the catalogue");
    let nodes = known::nodes();
    fake.put(nodes, json!({"metadata": {"name": "n1"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    let mut bound = data_claim_of_class("csi");
    bound["spec"]["volumeName"] = "v".into();
    bound["status"] = json!({"phase": "Bound"});
    bound["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    let bound = fake.put(known::persistentvolumeclaims(), bound);
    let claim_ref = json!({"namespace": "ns", "name": "data", "uid": bound["metadata"]["uid"]});
    fake.put(known::persistentvolumes(), json!({"metadata": {"name": "v"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "h"}, "claimRef": claim_ref}}));
    let mut pod = json!({"metadata": {"namespace": "ns", "name": "p"},
        "spec": {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    fake.put(known::pods(), pod.clone());
    fake.wait_for(attachments, "exist", |a| !a.is_empty()).await;
    let mut attachment = fake.objects(attachments).remove(0);
    assert_eq!(attachment["spec"]["attacher"], "d");
    // Makes the writes of the external attacher and the kubelet.
    attachment["status"] = json!({"attached": true});
    fake.put(attachments, attachment);
    let name = "kubernetes.io/csi/d^h";
    fake.wait_for(nodes, "have the volume attached", |n| {
        n[0]["status"]["volumesAttached"][0]["name"] == name
    })
    .await;
    let set_in_use = |names: Value| {
        let mut node = fake.object(nodes, "", "n1").expect("it exists");
        node["status"]["volumesInUse"] = names;
        fake.put(nodes, node);
    };
    set_in_use(json!([name]));
    fake.remove(known::pods(), "ns", "p");
    fake.wait_for(known::events(), "report the attachment", |e| {
        e.iter().any(|e| e["reason"] == "SuccessfulAttachVolume")
    })
    .await;
    assert_eq!(fake.objects(attachments).len(), 1, "it is still mounted");
    set_in_use(json!([]));
    fake.wait_for(attachments, "be gone", <[Value]>::is_empty)
        .await;
    let node = fake.object(nodes, "", "n1").expect("it exists");
    assert_eq!(node["status"]["volumesAttached"], json!([]));

    // The driver stops requiring attachment while a pod starts, and another one runs.
    let claim =
        json!({"metadata": {"namespace": "ns", "name": "other"}, "spec": {"volumeName": "w"}});
    let claim = fake.put(known::persistentvolumeclaims(), claim);
    let claim_ref = json!({"namespace": "ns", "name": "other", "uid": claim["metadata"]["uid"]});
    fake.put(known::persistentvolumes(), json!({"metadata": {"name": "w"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "i"}, "claimRef": claim_ref}}));
    fake.put(known::pods(), json!({"metadata": {"namespace": "ns", "name": "q"}, "status": {"phase": "Running"},
        "spec": {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "other"}}]}}));
    pod["status"] = json!({"phase": "Pending"});
    let mut pod = fake.put(known::pods(), pod);
    fake.wait_for(attachments, "exist", |a| a.len() == 2).await;
    set_in_use(json!([name]));
    let drivers = by_name("storage.k8s.io", "v1", "csidrivers").expect("it is in the catalogue");
    fake.put(
        drivers,
        json!({"metadata": {"name": "d"}, "spec": {"attachRequired": false}}),
    );
    fake.wait_for(attachments, "be that of the starting pod", |a| {
        a.len() == 1 && a[0]["spec"]["source"]["persistentVolumeName"] == "v"
    })
    .await;
    pod["status"]["phase"] = "Running".into();
    fake.put(known::pods(), pod);
    fake.wait_for(attachments, "be gone", <[Value]>::is_empty)
        .await;
    tasks.stop().await;
}

#[tokio::test]
async fn an_ephemeral_volume_gets_a_claim_and_a_larger_claim_a_larger_volume() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let (claims, volumes) = (known::persistentvolumeclaims(), known::persistentvolumes());
    let template = json!({"metadata": {"labels": {"a": "b"}},
        "spec": {"storageClassName": "local", "resources": {"requests": {"storage": "1Gi"}}}});
    let pod = json!({"metadata": {"namespace": "ns", "name": "p"},
        "spec": {"volumes": [{"name": "v", "ephemeral": {"volumeClaimTemplate": template}}]}});
    let pod = fake.put(known::pods(), pod);
    fake.wait_for(claims, "exist", |c| !c.is_empty()).await;
    let mut claim = fake.object(claims, "ns", "p-v").expect("it has this name");
    assert_eq!(claim["metadata"]["labels"]["a"], "b");
    let owner = &claim["metadata"]["ownerReferences"][0];
    assert_eq!(
        (&owner["uid"], &owner["controller"]),
        (&pod["metadata"]["uid"], &json!(true))
    );

    let claim_ref = json!({"namespace": "ns", "name": "p-v", "uid": claim["metadata"]["uid"]});
    fake.put(volumes, json!({"metadata": {"name": "pvc-1", "annotations": {"pv.kubernetes.io/provisioned-by": "kontiki.dev/local"}},
        "spec": {"capacity": {"storage": "1Gi"}, "storageClassName": "local", "claimRef": claim_ref}}));
    claim["spec"]["volumeName"] = "pvc-1".into();
    claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    claim["spec"]["resources"]["requests"]["storage"] = "2Gi".into();
    fake.put(claims, claim);
    fake.wait_for(claims, "wait for the node", |c| {
        c[0]["status"]["conditions"][0]["type"] == "FileSystemResizePending"
    })
    .await;
    let volume = fake.object(volumes, "", "pvc-1").expect("it exists");
    assert_eq!(volume["spec"]["capacity"]["storage"], "2Gi");
    tasks.stop().await;
}

#[tokio::test]
async fn a_claim_without_a_class_gets_a_default_that_is_created_later() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let mut early = data_claim_of_class("");
    early["spec"]["storageClassName"] = Value::Null;
    fake.put(known::persistentvolumeclaims(), early);
    wait_for_claim_phase(&fake, "Pending").await;
    let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    fake.put(
        known::storageclasses(),
        json!({"metadata": {"name": "late", "annotations": annotations}}),
    );
    fake.wait_for(
        known::persistentvolumeclaims(),
        "have the default class",
        |c| c[0]["spec"]["storageClassName"] == "late",
    )
    .await;
    tasks.stop().await;
}
