//! Tests of the binding, reclaiming, protection and attachment of volumes in unusual orders of
//! events, against the in-memory `FakeApi`. From `main.rs`: `start_volume_controllers` runs the
//! controllers, and `claim(class)` builds the PersistentVolumeClaim `ns/data`.

use kontiki_reconcile::Verb;

use super::*;

fn volume(name: &str, claim_ref: &Value) -> Value {
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "claimRef": claim_ref});
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Stores a claim that is bound to the volume `v`, and returns a reference to it.
fn put_bound_claim(fake: &FakeApi) -> Value {
    let mut bound = data_claim_of_class("");
    bound["spec"]["volumeName"] = "v".into();
    bound["status"] = json!({"phase": "Bound"});
    bound["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    let bound = fake.put(known::persistentvolumeclaims(), bound);
    json!({"namespace": "ns", "name": "data", "uid": bound["metadata"]["uid"]})
}

#[tokio::test]
async fn a_volume_and_a_claim_that_name_each_other_are_bound_although_their_classes_differ() {
    let fake = FakeApi::default();
    let mut named = data_claim_of_class("default");
    named["spec"]["volumeName"] = "v".into();
    fake.put(known::persistentvolumeclaims(), named);
    let mut reserved = volume("v", &json!({"namespace": "ns", "name": "data"}));
    reserved["spec"]["volumeAttributesClassName"] = "gold".into();
    fake.put(known::persistentvolumes(), reserved);
    let tasks = start_volume_controllers(&fake);
    let bound = wait_for_claim_phase(&fake, "Bound").await;
    assert_eq!(bound["status"]["currentVolumeAttributesClassName"], "gold");
    tasks.stop().await;
}

#[tokio::test]
async fn a_reserved_volume_that_is_too_small_is_not_bound_to_a_delayed_claim() {
    let fake = FakeApi::default();
    let class = json!({"metadata": {"name": "late"}, "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put(known::storageclasses(), class);
    fake.put(known::persistentvolumeclaims(), data_claim_of_class("late"));
    let mut small = volume("v", &json!({"namespace": "ns", "name": "data"}));
    small["spec"]["capacity"]["storage"] = "1Mi".into();
    fake.put(known::persistentvolumes(), small);
    let tasks = start_volume_controllers(&fake);
    wait_for_claim_phase(&fake, "Pending").await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_local_volume_with_a_volumeattributesclass_is_refused() {
    let fake = FakeApi::default();
    let class = json!({"metadata": {"name": "local"}, "provisioner": "kontiki.dev/local", "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put(known::storageclasses(), class);
    let mut fast = data_claim_of_class("local");
    fast["spec"]["volumeAttributesClassName"] = "gold".into();
    fake.put(known::persistentvolumeclaims(), fast);
    let tasks = start_volume_controllers(&fake);
    fake.wait_for(known::events(), "report the failure", |e| {
        e.iter().any(|e| e["reason"] == "ProvisioningFailed")
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_provisioned_volume_whose_claim_got_another_volume_is_deleted_if_it_is_unchanged() {
    let fake = FakeApi::default();
    let (volumes, claim_ref) = (known::persistentvolumes(), put_bound_claim(&fake));
    fake.put(volumes, volume("v", &claim_ref));
    let mut spare = volume("spare", &claim_ref);
    spare["metadata"]["annotations"] =
        json!({"pv.kubernetes.io/provisioned-by": "kontiki.dev/local"});
    spare["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
    fake.put(volumes, spare);
    let tasks = start_volume_controllers(&fake);
    fake.wait_for(volumes, "lose the spare volume", |v| {
        v.len() == 1 && v[0]["metadata"]["name"] == "v"
    })
    .await;
    let deletion = fake.requests().into_iter().find(|q| q.verb == Verb::Delete);
    let options: Value = serde_json::from_slice(&deletion.expect("a deletion").body).expect("JSON");
    assert!(options["preconditions"]["resourceVersion"].is_string());
    tasks.stop().await;
}

#[tokio::test]
async fn the_claim_of_an_ephemeral_volume_does_not_wait_for_its_stopped_pod() {
    let fake = FakeApi::default();
    let (claims, deleted_at) = (known::persistentvolumeclaims(), "2026-12-21T00:00:00Z");
    for (name, grace_seconds) in [("running", 30), ("stopped", 0)] {
        let metadata = json!({"namespace": "ns", "name": name, "finalizers": ["foregroundDeletion"],
            "deletionTimestamp": deleted_at, "deletionGracePeriodSeconds": grace_seconds});
        let spec = json!({"nodeName": "n1", "volumes": [{"name": "v", "ephemeral": {}}]});
        let pod = fake.put(known::pods(), json!({"metadata": metadata, "spec": spec}));
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": pod["metadata"]["uid"], "controller": true});
        let mut owned = data_claim_of_class("");
        owned["metadata"]["name"] = format!("{name}-v").into();
        owned["metadata"]["ownerReferences"] = json!([owner]);
        owned["metadata"]["deletionTimestamp"] = deleted_at.into();
        fake.put(claims, owned);
    }
    let tasks = start_volume_controllers(&fake);
    fake.wait_for(claims, "keep only the claim of the running pod", |c| {
        c.len() == 1 && c[0]["metadata"]["name"] == "running-v"
    })
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_volume_for_one_node_is_attached_once_when_two_nodes_need_it_at_the_same_time() {
    let fake = FakeApi::default();
    fake.set_latency(std::time::Duration::from_millis(50));
    let mut disk = volume("v", &put_bound_claim(&fake));
    disk["spec"]["csi"] = json!({"driver": "d", "volumeHandle": "h"});
    fake.put(known::persistentvolumes(), disk);
    for name in ["a", "b"] {
        fake.put(known::nodes(), json!({"metadata": {"name": name}}));
        let spec = json!({"nodeName": name, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
        fake.put(
            known::pods(),
            json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec}),
        );
    }
    let tasks = start_volume_controllers(&fake);
    fake.wait_for(known::events(), "report the conflict", |e| {
        e.iter().any(|e| e["reason"] == "FailedAttachVolume")
    })
    .await;
    let attachments = by_name("storage.k8s.io", "v1", "volumeattachments");
    assert_eq!(
        fake.objects(attachments.expect("the resource is in the catalogue"))
            .len(),
        1
    );
    tasks.stop().await;
}
