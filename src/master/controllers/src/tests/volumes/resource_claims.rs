//! Tests of the ResourceClaim controller against the in-memory `FakeApi`. It runs with the volume
//! controllers.

use super::*;

const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

fn put_pod(fake: &FakeApi, name: &str, node: &str, entry: &Value) -> Value {
    let spec = json!({"nodeName": node, "resourceClaims": [entry]});
    fake.put(
        known::pods(),
        json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec}),
    )
}

fn consumer(pod: &Value) -> Value {
    json!({"resource": "pods", "name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"]})
}

#[tokio::test]
async fn a_claim_from_a_template_is_created_once_and_deleted_when_its_pod_terminates() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    put_pod(
        &fake,
        "p",
        "",
        &json!({"name": "gpu", "resourceClaimTemplateName": "t"}),
    );
    let is_failure = |e: &Value| e["reason"] == "FailedResourceClaimCreation";
    fake.wait_for(known::events(), "report the missing template", |e| {
        e.iter().any(is_failure)
    })
    .await;
    let spec = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"devices": {"requests": [{"name": "r"}]}}});
    let template = json!({"metadata": {"namespace": "ns", "name": "t"}, "spec": spec});
    fake.put(known::resourceclaimtemplates(), template);
    let has_status = |p: &[Value]| p[0]["status"]["resourceClaimStatuses"].is_array();
    fake.wait_for(known::pods(), "name the claim", has_status)
        .await;
    tasks.stop().await;

    // Simulates a controller that stopped between its two writes.
    let mut pod = fake.objects(known::pods()).remove(0);
    let statuses = pod["status"]["resourceClaimStatuses"].take();
    fake.put(known::pods(), pod);
    let tasks = start_volume_controllers(&fake);
    fake.wait_for(known::pods(), "name the claim again", has_status)
        .await;
    let mut pod = fake.objects(known::pods()).remove(0);
    let [mut claim] =
        <[Value; 1]>::try_from(fake.objects(known::resourceclaims())).expect("one claim");
    assert_eq!(pod["status"]["resourceClaimStatuses"], statuses);
    assert_eq!(
        statuses,
        json!([{"name": "gpu", "resourceClaimName": claim["metadata"]["name"]}])
    );
    assert_eq!(claim["metadata"]["labels"], spec["metadata"]["labels"]);
    assert_eq!(claim["spec"], spec["spec"]);

    claim["metadata"]["finalizers"] = json!([FINALIZER]);
    claim["status"] = json!({"allocation": {"devices": {}}, "reservedFor": [consumer(&pod)]});
    fake.put(known::resourceclaims(), claim);
    pod["status"]["phase"] = "Succeeded".into();
    fake.put(known::pods(), pod);
    fake.wait_for(
        known::resourceclaims(),
        "delete the claim",
        <[Value]>::is_empty,
    )
    .await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_shared_claim_is_deallocated_after_its_last_pod() {
    let fake = FakeApi::default();
    let tasks = start_volume_controllers(&fake);
    let entry = json!({"name": "gpu", "resourceClaimName": "shared"});
    let (first, second) = (
        put_pod(&fake, "a", "n", &entry),
        put_pod(&fake, "b", "n", &entry),
    );
    let metadata = json!({"namespace": "ns", "name": "shared", "finalizers": [FINALIZER]});
    let status = json!({"allocation": {"devices": {}}, "reservedFor": [consumer(&first)]});
    fake.put(
        known::resourceclaims(),
        json!({"metadata": metadata, "status": status}),
    );
    let wait_for_consumers = async |consumers: Value| {
        let has_consumers = |c: &[Value]| {
            c[0]["status"]["reservedFor"] == consumers && c[0]["status"]["allocation"].is_object()
        };
        fake.wait_for(
            known::resourceclaims(),
            "update the consumers",
            has_consumers,
        )
        .await;
    };
    wait_for_consumers(json!([consumer(&first), consumer(&second)])).await;
    fake.remove(known::pods(), "ns", "a");
    wait_for_consumers(json!([consumer(&second)])).await;
    fake.remove(known::pods(), "ns", "b");
    let is_free = |c: &[Value]| {
        c[0]["status"]["allocation"].is_null() && c[0]["metadata"]["finalizers"].is_null()
    };
    fake.wait_for(known::resourceclaims(), "deallocate", is_free)
        .await;
    tasks.stop().await;
}
