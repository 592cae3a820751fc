//! Tests of the eviction for DeviceTaintRules against the in-memory `FakeApi`.

use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_reconcile::fake::FakeApi;

use super::fixture::start_controllers;
use crate::ControllersConfig;

/// A running pod whose claim has the device of the same name.
fn put_pod_with_device(fake: &FakeApi, name: &str, tolerations: &Value) {
    let metadata = json!({"namespace": "ns", "name": name});
    let spec =
        json!({"nodeName": "n", "resourceClaims": [{"name": "c", "resourceClaimName": name}]});
    fake.put(known::pods(), json!({"metadata": metadata, "spec": spec}));
    let device = json!({"driver": "d.io", "pool": "p", "device": name, "tolerations": tolerations});
    let status = json!({"allocation": {"devices": {"results": [device]}},
        "reservedFor": [{"resource": "pods", "name": name}]});
    fake.put(
        known::resourceclaims(),
        json!({"metadata": metadata, "status": status}),
    );
}

async fn wait_for_condition(fake: &FakeApi, status: &str, reason: &str, message: &str) {
    fake.wait_for(known::devicetaintrules(), message, |rules| {
        let condition = &rules[0]["status"]["conditions"][0];
        let text = condition["message"].as_str().unwrap_or_default();
        condition["status"] == status && condition["reason"] == reason && text.starts_with(message)
    })
    .await;
}

fn active_pods(fake: &FakeApi) -> Vec<Value> {
    let pods = fake.objects(known::pods()).into_iter();
    let pods = pods.filter(|p| p["metadata"]["deletionTimestamp"].is_null());
    pods.map(|p| p["metadata"]["name"].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_taint_rule_previews_evicts_and_reports_its_progress() {
    let fake = FakeApi::default();
    put_pod_with_device(&fake, "a", &json!([]));
    let for_a_while = json!([{"operator": "Exists", "tolerationSeconds": 3600}]);
    put_pod_with_device(&fake, "b", &for_a_while);
    put_pod_with_device(&fake, "c", &json!([{"operator": "Exists"}]));
    let spec = json!({"driver": "d.io", "pool": {"name": "p"}, "devices": [{"name": "a"}]});
    fake.put(
        known::resourceslices(),
        json!({"metadata": {"name": "s"}, "spec": spec}),
    );
    let spec =
        json!({"deviceSelector": {"driver": "d.io"}, "taint": {"key": "k", "effect": "None"}});
    fake.put(
        known::devicetaintrules(),
        json!({"metadata": {"name": "r"}, "spec": spec}),
    );
    let config = ControllersConfig::default();
    let tasks = start_controllers(&fake, &["device-taint-eviction"], config);
    let preview = "1 published device selected. 3 allocated devices selected. \
        2 pods would be evicted in 1 namespace if the effect was NoExecute.";
    wait_for_condition(&fake, "False", "NoEffect", preview).await;
    assert_eq!(active_pods(&fake), ["a", "b", "c"]);

    let mut rule = fake.objects(known::devicetaintrules()).remove(0);
    rule["spec"]["taint"]["effect"] = "NoExecute".into();
    fake.put(known::devicetaintrules(), rule);
    let progress = "1 pod needs to be evicted in 1 namespace. 1 pod evicted since";
    wait_for_condition(&fake, "True", "PodsPendingEviction", progress).await;
    assert_eq!(active_pods(&fake), ["b", "c"]);

    fake.remove(known::resourceclaims(), "ns", "b");
    wait_for_condition(&fake, "False", "Completed", "1 pod evicted since").await;
    tasks.stop().await;
}
