//! Tests of the scheduling of pods with ResourceClaims, against the in-memory `FakeApi`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

fn put_node_with_devices(fake: &FakeApi, node_name: &str, devices: &Value) {
    fake.put(known::nodes(), node_with_cpu(node_name, "100"));
    fake.put(known::deviceclasses(), json!({"metadata": {"name": "gpu"}}));
    let pool = json!({"name": node_name, "resourceSliceCount": 1});
    let spec = json!({"driver": "d.io", "nodeName": node_name, "pool": pool, "devices": devices});
    fake.put(
        known::resourceslices(),
        json!({"metadata": {"name": node_name}, "spec": spec}),
    );
}

fn put_claim(fake: &FakeApi, name: &str, request: &Value) {
    let metadata = json!({"namespace": "ns", "name": name});
    fake.put(
        known::resourceclaims(),
        json!({"metadata": metadata, "spec": {"devices": {"requests": [request]}}}),
    );
}

fn one_gpu() -> Value {
    json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": 1}})
}

fn pod_with_claim(name: &str, claim: &str) -> Value {
    let mut pod = pod_requesting_cpu(name, "1");
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": claim}]);
    pod
}

/// Creates a pod with a claim of the same name for one device.
fn put_pod_and_claim(fake: &FakeApi, name: &str) {
    put_claim(fake, name, &one_gpu());
    fake.put(known::pods(), pod_with_claim(name, name));
}

fn claim(fake: &FakeApi, name: &str) -> Value {
    fake.object(known::resourceclaims(), "ns", name)
        .expect("it exists")
}

/// Pool and name of the first device of each allocated claim.
fn allocated_devices(fake: &FakeApi) -> Vec<String> {
    let claims = fake.objects(known::resourceclaims());
    let results = claims
        .iter()
        .filter_map(|c| c.pointer("/status/allocation/devices/results/0"));
    results
        .map(|r| format!("{}/{}", r["pool"], r["device"]).replace('"', ""))
        .collect()
}

async fn wait_for_bound(fake: &FakeApi, count: usize) {
    fake.wait_for(known::pods(), "bind pods", |p| {
        assigned_nodes(p).len() == count
    })
    .await;
}

async fn wait_for_event(fake: &FakeApi, part: &str) {
    let has_part = |e: &Value| e["message"].as_str().is_some_and(|m| m.contains(part));
    fake.wait_for(known::events(), part, |e| e.iter().any(has_part))
        .await;
}

#[tokio::test]
async fn each_device_is_allocated_once_across_a_scheduler_restart() {
    let fake = FakeApi::default();
    for name in ["a", "b"] {
        put_node_with_devices(&fake, name, &json!([{"name": "x"}, {"name": "y"}]));
    }
    for i in 0..3 {
        put_pod_and_claim(&fake, &format!("p{i}"));
    }
    let first = start_scheduler(&fake);
    wait_for_bound(&fake, 3).await;
    first.stop().await;
    put_pod_and_claim(&fake, "p3");
    put_pod_and_claim(&fake, "p4");
    let second = start_scheduler(&fake);
    wait_for_bound(&fake, 4).await;
    wait_for_event(
        &fake,
        "2 cannot allocate all claims. still not schedulable, preemption: ",
    )
    .await;
    assert_eq!(
        allocated_devices(&fake)
            .into_iter()
            .collect::<BTreeSet<_>>()
            .len(),
        4
    );
    let (mut freed, pod) = (
        claim(&fake, "p0"),
        fake.object(known::pods(), "ns", "p0").expect("it exists"),
    );
    assert_eq!(
        freed["metadata"]["finalizers"],
        json!(["resource.kubernetes.io/delete-protection"])
    );
    assert_eq!(
        freed["status"]["reservedFor"][0]["uid"],
        pod["metadata"]["uid"]
    );
    assert_eq!(
        freed["status"]["allocation"]["devices"]["results"][0]["pool"],
        pod["spec"]["nodeName"]
    );

    freed["status"] = json!({});
    fake.put(known::resourceclaims(), freed);
    wait_for_bound(&fake, 5).await;
    assert_eq!(
        allocated_devices(&fake)
            .into_iter()
            .collect::<BTreeSet<_>>()
            .len(),
        4
    );
    second.stop().await;
}

#[tokio::test]
async fn pods_wait_for_their_shared_claim_and_run_on_the_node_of_its_first_subrequest() {
    let fake = FakeApi::default();
    let tasks = start_scheduler(&fake);
    put_node_with_devices(&fake, "a", &json!([{"name": "x"}]));
    put_node_with_devices(&fake, "b", &json!([{"name": "x"}, {"name": "y"}]));
    put_node_with_devices(&fake, "c", &json!([{"name": "x"}]));
    for i in 0..20 {
        fake.put(known::pods(), pod_with_claim(&format!("p{i}"), "shared"));
    }
    wait_for_event(&fake, "could not find ResourceClaim \"ns/shared\"").await;
    let sub = |name, count| json!({"name": name, "deviceClassName": "gpu", "count": count});
    put_claim(
        &fake,
        "shared",
        &json!({"name": "r", "firstAvailable": [sub("two", 2), sub("one", 1)]}),
    );
    wait_for_bound(&fake, 20).await;
    assert_eq!(assigned_nodes(&fake.objects(known::pods())), ["b"; 20]);
    let consumers = claim(&fake, "shared")["status"]["reservedFor"]
        .as_array()
        .map(Vec::len);
    assert_eq!(consumers, Some(20));
    tasks.stop().await;
}

#[tokio::test]
async fn a_device_stays_reserved_after_a_write_without_a_response() {
    static IS_RESPONSE_LOST: AtomicBool = AtomicBool::new(true);
    let fake = FakeApi::default();
    fake.fail_when(|r| {
        let is_lost =
            r.resource.plural == "resourceclaims" && r.subresource == "status" && r.name == "first";
        (is_lost && IS_RESPONSE_LOST.load(Ordering::SeqCst)).then(|| CallError::Unavailable {
            reason: "no answer".into(),
            maybe_executed: true,
        })
    });
    put_node_with_devices(&fake, "a", &json!([{"name": "x"}]));
    put_pod_and_claim(&fake, "first");
    let tasks = start_scheduler(&fake);
    wait_for_event(&fake, "no answer").await;
    put_pod_and_claim(&fake, "second");
    wait_for_event(&fake, "1 cannot allocate all claims").await;
    IS_RESPONSE_LOST.store(false, Ordering::SeqCst);
    wait_for_bound(&fake, 1).await;
    assert!(claim(&fake, "first")["status"]["allocation"].is_object());
    assert_eq!(allocated_devices(&fake), ["a/x"]);
    tasks.stop().await;
}

#[tokio::test]
async fn an_unused_allocation_on_a_node_that_is_gone_is_replaced() {
    let fake = FakeApi::default();
    put_node_with_devices(&fake, "a", &json!([{"name": "x"}]));
    put_pod_and_claim(&fake, "p");
    let mut stale = claim(&fake, "p");
    let field = json!({"key": "metadata.name", "operator": "In", "values": ["gone"]});
    stale["status"] =
        json!({"allocation": {"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [field]}]}}});
    fake.put(known::resourceclaims(), stale);
    let tasks = start_scheduler(&fake);
    wait_for_event(
        &fake,
        "not available on the node. deallocation of ResourceClaim completed",
    )
    .await;
    wait_for_bound(&fake, 1).await;
    assert_eq!(allocated_devices(&fake), ["a/x"]);
    tasks.stop().await;
}

#[tokio::test]
async fn a_pod_is_bound_when_the_binding_conditions_of_its_device_hold() {
    let fake = FakeApi::default();
    let device = json!({"name": "x", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
    put_node_with_devices(&fake, "a", &json!([device]));
    put_pod_and_claim(&fake, "p");
    let tasks = start_scheduler(&fake);
    let report = async |condition: &str| {
        let is_waiting =
            |c: &Value| c["status"]["allocation"].is_object() && c["status"]["devices"].is_null();
        fake.wait_for(known::resourceclaims(), "allocate", |c| {
            c.iter().any(is_waiting)
        })
        .await;
        wait_for_event(&fake, "waiting for binding conditions for device on node a").await;
        assert_eq!(assigned_nodes(&fake.objects(known::pods())), [""; 0]);
        let (mut claim, conditions) = (
            claim(&fake, "p"),
            json!([{"type": condition, "status": "True"}]),
        );
        claim["status"]["devices"] =
            json!([{"driver": "d.io", "pool": "a", "device": "x", "conditions": conditions}]);
        fake.put(known::resourceclaims(), claim);
    };
    report("Broken").await;
    wait_for_event(&fake, "device binding failed: claim=p").await;
    report("Attached").await;
    wait_for_bound(&fake, 1).await;
    tasks.stop().await;
}

#[tokio::test]
async fn the_claim_for_an_extended_resource_is_recreated_after_a_failed_binding() {
    static IS_REFUSED: AtomicBool = AtomicBool::new(true);
    let fake = FakeApi::default();
    fake.fail_when(|r| {
        (r.subresource == "binding" && IS_REFUSED.swap(false, Ordering::SeqCst)).then(|| {
            CallError::Unavailable {
                reason: "refused".into(),
                maybe_executed: false,
            }
        })
    });
    put_node_with_devices(&fake, "a", &json!([{"name": "x"}]));
    let mut pod = pod_requesting_cpu("p", "1");
    pod["spec"]["containers"][0]["resources"]["requests"]["x.io/gpu"] = "1".into();
    fake.put(known::pods(), pod);
    let tasks = start_scheduler(&fake);
    wait_for_event(&fake, "1 Insufficient x.io/gpu. no new claims").await;
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu"}});
    fake.put(known::deviceclasses(), class);
    wait_for_event(&fake, "deletion of ResourceClaim completed").await;
    let leftover = fake.objects(known::resourceclaims()).remove(0);
    assert!(
        leftover["metadata"]["deletionTimestamp"].is_string()
            && allocated_devices(&fake).is_empty()
    );
    assert!(fake.objects(known::pods())[0]["status"]["extendedResourceClaimStatus"].is_null());
    let name = leftover["metadata"]["name"].as_str().expect("a name");
    fake.remove(known::resourceclaims(), "ns", name);
    wait_for_bound(&fake, 1).await;
    assert_eq!(allocated_devices(&fake), ["a/x"]);
    let mapping = json!({"containerName": "c", "resourceName": "x.io/gpu", "requestName": "container-0-request-1"});
    assert_eq!(
        fake.objects(known::pods())[0]["status"]["extendedResourceClaimStatus"],
        json!({"resourceClaimName": name, "requestMappings": [mapping]})
    );
    tasks.stop().await;
}

#[tokio::test]
async fn a_selector_error_on_one_node_makes_the_pod_unschedulable() {
    let fake = FakeApi::default();
    put_node_with_devices(&fake, "a", &json!([{"name": "x"}]));
    put_node_with_devices(
        &fake,
        "b",
        &json!([{"name": "x", "attributes": {"fast": {"bool": true}}}]),
    );
    let mut request = one_gpu();
    request["exactly"]["selectors"] =
        json!([{"cel": {"expression": "device.attributes['d.io'].fast"}}]);
    put_claim(&fake, "p", &request);
    fake.put(known::pods(), pod_with_claim("p", "p"));
    let tasks = start_scheduler(&fake);
    wait_for_event(&fake, "selector #0: CEL runtime error: no such key: fast").await;
    assert!(allocated_devices(&fake).is_empty());
    fake.remove(known::resourceslices(), "", "a");
    wait_for_bound(&fake, 1).await;
    tasks.stop().await;
}

#[tokio::test]
async fn a_pod_is_bound_when_the_taint_rule_of_its_device_is_deleted() {
    let fake = FakeApi::default();
    put_node_with_devices(&fake, "a", &json!([{"name": "x"}]));
    let spec = json!({"deviceSelector": {}, "taint": {"key": "k", "effect": "NoSchedule"}});
    let rule = json!({"metadata": {"name": "r"}, "spec": spec});
    fake.put(known::devicetaintrules(), rule);
    put_pod_and_claim(&fake, "p");
    let tasks = start_scheduler(&fake);
    wait_for_event(&fake, "1 cannot allocate all claims").await;
    fake.remove(known::devicetaintrules(), "", "r");
    wait_for_bound(&fake, 1).await;
    tasks.stop().await;
}
