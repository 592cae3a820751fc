//! Tests of snapshots and clones of local volumes against the in-memory `FakeApi`. The tests answer
//! copy requests in place of the kubelet. A local volume is a directory on a node; requests to copy
//! or discard one, and their results, are annotations of the Node.

use crate::views::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent};
use kontiki_api::catalogue::known;
use kontiki_api::local_volumes::{
    COPY_REQUESTS, COPY_RESULTS, DATA_SOURCE_NODE_ANNOTATION, DISCARD_REQUESTS, DISCARD_RESULTS,
    SNAPSHOT_GROUP,
};
use kontiki_api::object::{name, text};
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;
use kontiki_reconcile::volumes::SELECTED_NODE;
use kontiki_reconcile::{Client, DeleteOptions, PatchKind};

use super::{data_claim_of_class, start_volume_controllers, wait_for_claim_phase};

/// Creates a node and the bound claim `data`. Returns the name of the claim's volume.
async fn provision_source_claim(fake: &FakeApi) -> String {
    let class = json!({"metadata": {"name": "local"}, "provisioner": "kontiki.dev/local", "volumeBindingMode": "WaitForFirstConsumer"});
    fake.put(known::storageclasses(), class);
    let default = json!({"snapshot.storage.kubernetes.io/is-default-class": "true"});
    let class = json!({"metadata": {"name": "local", "annotations": default}, "driver": "kontiki.dev/local", "deletionPolicy": "Delete"});
    fake.put(VolumeSnapshotClass::resource(), class);
    fake.put(
        known::nodes(),
        json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "host-1"},
        "annotations": {"kontiki.dev/local-volumes": "/volumes"}}}),
    );
    let mut data = data_claim_of_class("local");
    data["metadata"]["annotations"] = json!({SELECTED_NODE: "n1"});
    fake.put(known::persistentvolumeclaims(), data);
    text(
        &wait_for_claim_phase(fake, "Bound").await,
        &["spec", "volumeName"],
    )
    .to_owned()
}

async fn annotate(
    fake: &FakeApi,
    resource: &'static kontiki_api::Resource,
    key: (&str, &str),
    annotations: Value,
) {
    let (client, patch) = (
        Client::new(fake.api(), "test"),
        json!({"metadata": {"annotations": annotations}}),
    );
    client
        .patch(resource, key, "", PatchKind::Merge, &patch)
        .await
        .expect("it exists");
}

/// Waits for the request of a copy whose name has this prefix, and answers it as the kubelet does.
/// Returns the name and the request.
async fn answer_copy_request(fake: &FakeApi, prefix: &str, result: Value) -> (String, Value) {
    let request = |nodes: &[Value]| {
        let all =
            serde_json::from_str(text(&nodes[0], &["metadata", "annotations", COPY_REQUESTS]));
        let all: kontiki_json::Map = all.ok()?;
        all.into_iter().find(|(name, _)| name.starts_with(prefix))
    };
    fake.wait_for(known::nodes(), "have a copy request", |n| {
        request(n).is_some()
    })
    .await;
    let (target, request) =
        request(&fake.objects(known::nodes())).expect("it stays until it is answered");
    let answer = json!({target.clone(): result}).to_string();
    annotate(
        fake,
        known::nodes(),
        ("", "n1"),
        json!({COPY_RESULTS: answer}),
    )
    .await;
    (target, request)
}

/// Creates the claim `copy`, whose name sorts before `data`.
fn put_target_claim(fake: &FakeApi, source: &Value, size: &str) {
    let mut copy = data_claim_of_class("local");
    copy["metadata"]["name"] = "copy".into();
    copy["spec"]["dataSource"] = source.clone();
    copy["spec"]["resources"]["requests"]["storage"] = size.into();
    fake.put(known::persistentvolumeclaims(), copy);
}

/// Selects the node of the source for the claim `copy`, as the scheduler does.
async fn schedule_target_claim(fake: &FakeApi) {
    let claims = known::persistentvolumeclaims();
    fake.wait_for(claims, "showed the node of the source", |c| {
        c[0]["metadata"]["annotations"][DATA_SOURCE_NODE_ANNOTATION] == "n1"
    })
    .await;
    annotate(fake, claims, ("ns", "copy"), json!({SELECTED_NODE: "n1"})).await;
}

async fn wait_for_event(fake: &FakeApi, part: &str) {
    fake.wait_for(known::events(), part, |all| {
        all.iter().any(|e| text(e, &["message"]).contains(part))
    })
    .await;
}

#[tokio::test]
async fn a_snapshot_is_taken_restored_and_removed() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let volume = provision_source_claim(&fake).await;
    let (snapshots, claims) = (VolumeSnapshot::resource(), known::persistentvolumeclaims());
    let snapshot = json!({"metadata": {"namespace": "ns", "name": "s"}, "spec": {"source": {"persistentVolumeClaimName": "data"}}});
    fake.put(snapshots, snapshot);
    let (_, request) = answer_copy_request(&fake, "snapshot-", json!({"failed": "no space"})).await;
    assert_eq!(
        (&request["source"], &request["claim"]),
        (&json!(volume), &json!(["ns", "data"]))
    );
    fake.wait_for(snapshots, "showed the error", |s| {
        s[0]["status"]["error"]["message"] == "no space"
    })
    .await;
    let finalizers = |c: &[Value]| {
        c[0]["metadata"]["finalizers"]
            .as_array()
            .map_or(0, Vec::len)
    };
    assert_eq!(
        finalizers(&fake.objects(claims)),
        2,
        "the claim is protected"
    );

    let (directory, _) = answer_copy_request(&fake, "snapshot-", json!("done")).await;
    fake.wait_for(snapshots, "became ready", |s| {
        s[0]["status"]["readyToUse"] == true
    })
    .await;
    let status = &fake.objects(snapshots)[0]["status"];
    assert_eq!(
        (&status["restoreSize"], &status["error"]),
        (&json!("1Gi"), &Value::Null)
    );
    fake.wait_for(claims, "have no snapshot finalizer", |c| finalizers(c) == 1)
        .await;

    // The snapshot stays until the claim has its data.
    put_target_claim(
        &fake,
        &json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": "s"}),
        "2Gi",
    );
    schedule_target_claim(&fake).await;
    let client = Client::new(fake.api(), "test");
    client
        .delete(snapshots, "ns", "s", &DeleteOptions::default())
        .await
        .expect("it exists");
    wait_for_event(&fake, "being used to restore").await;
    let (_, request) = answer_copy_request(&fake, "pvc-", json!("done")).await;
    assert_eq!(request["source"], *directory);
    wait_for_claim_phase(&fake, "Bound").await;

    fake.wait_for(known::nodes(), "have a discard request", |n| {
        n[0]["metadata"]["annotations"][DISCARD_REQUESTS] == *directory
    })
    .await;
    assert_eq!(fake.objects(snapshots).len(), 1);
    annotate(
        &fake,
        known::nodes(),
        ("", "n1"),
        json!({DISCARD_RESULTS: directory}),
    )
    .await;
    fake.wait_for(snapshots, "were gone", <[Value]>::is_empty)
        .await;
    assert!(fake.objects(VolumeSnapshotContent::resource()).is_empty());
    tasks.stop().await;
}

#[tokio::test]
async fn a_clone_is_bound_only_with_the_data_of_its_source() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let volume = provision_source_claim(&fake).await;
    let (claims, source) = (
        known::persistentvolumeclaims(),
        json!({"kind": "PersistentVolumeClaim", "name": "data"}),
    );
    put_target_claim(&fake, &source, "1Mi");
    wait_for_event(&fake, "has 1Gi, which is more than the claim requests").await;
    fake.remove(claims, "ns", "copy");

    put_target_claim(&fake, &source, "1Gi");
    schedule_target_claim(&fake).await;
    let (target, request) =
        answer_copy_request(&fake, "pvc-", json!({"failed": "no reflinks"})).await;
    assert_eq!(request["source"], *volume);
    wait_for_event(&fake, "failed to provision volume: no reflinks").await;
    assert_eq!(fake.objects(claims)[0]["status"]["phase"], "Pending");
    answer_copy_request(&fake, "pvc-", json!("done")).await;
    wait_for_claim_phase(&fake, "Bound").await;
    let copy = &fake.objects(claims)[0];
    assert_eq!(
        (name(copy), text(copy, &["spec", "volumeName"])),
        ("copy", &*target)
    );
    tasks.stop().await;
}
