//! Requests that have become slow or fail, seen from the objects behind their route.

use kontiki_api::catalogue::known;
use kontiki_gateway::observations::TrafficSlot;
use kontiki_json::{Value, json};
use kontiki_kubelet::load::{ContainerCounters, NODE_LOAD_PATH};
use kontiki_reconcile::history::ChangeVerb;

use super::shop::{CONTAINER, Shop, set_traffic, slow_requests};
use crate::Verdict::{Cause, NoFault, Unknown};
use crate::degradation::load::tests::{crowded_node, load, waiting};
use crate::degradation::traffic::tests::slot;
use crate::inquiry::resource;

const SUBJECTS: [&str; 4] = ["pod/web-1", "deploy/web", "svc/web", "ingress/web"];
const RESTART: &str = "spec.template.metadata.annotations.kubectl.kubernetes.io/restartedAt";

/// Requests that are bad since the pods have started, five minutes ago.
fn bad_since_start(latency_ms: u64, errors: u32) -> Vec<TrafficSlot> {
    let bad = |age| slot(age, latency_ms, errors);
    vec![bad(10), bad(295), slot(320, 20, 0)]
}

fn reads_settings() -> Value {
    json!({"envFrom": [{"configMapRef": {"name": "settings"}}]})
}

fn record_verb(shop: &Shop, minutes: i64, object: &str, verb: ChangeVerb) {
    let mut change = shop.change(minutes, object, "", [Value::Null, Value::Null]);
    change.verb = verb;
    change.fields.clear();
    shop.api.record(change);
}

#[tokio::test]
async fn a_change_that_a_later_restart_has_brought_into_effect_is_the_cause() {
    for (traffic, start) in [
        (bad_since_start(2000, 0), "slow since"),
        (bad_since_start(20, 10), "broken since"),
    ] {
        let shop = Shop::new(reads_settings());
        record_verb(&shop, 900, "Deployment/web", ChangeVerb::Create);
        // The pods of the second rollout have answered well with these two.
        shop.record(200, "ConfigMap/settings", "data.COLOUR", ["a", "b"]);
        shop.record(
            100,
            "Deployment/web",
            &format!("{CONTAINER}.image"),
            ["a", "b"],
        );
        shop.record(90, "ConfigMap/settings", "data.MODE", ["a", "b"]);
        shop.record(5, "Deployment/web", RESTART, ["a", "b"]);
        set_traffic(&shop, 200, traffic);
        let texts = [
            start,
            "alice changed the key MODE of the ConfigMap settings",
            "`kontiki undo configmap/settings -n default`, and restart the pods",
        ];
        for object in SUBJECTS {
            shop.expect(object, Cause, &texts).await;
        }
    }
}

#[tokio::test]
async fn a_change_is_only_a_guess_without_good_requests_or_beside_another() {
    let shop = Shop::new(reads_settings());
    shop.record(6, "ConfigMap/settings", "data.MODE", ["a", "b"]);
    set_traffic(&shop, 200, vec![slot(10, 2000, 0), slot(200, 2000, 0)]);
    let text = shop
        .expect(
            "deploy/web",
            Unknown,
            &["at the Ingress web", "may be the cause"],
        )
        .await;
    assert!(!text.contains("when alice"), "{text}");
    set_traffic(&shop, 200, bad_since_start(2000, 0));
    shop.expect("deploy/web", Cause, &["when alice"]).await;
    shop.record(
        5,
        "Deployment/web",
        &format!("{CONTAINER}.args"),
        ["a", "b"],
    );
    shop.expect("deploy/web", Unknown, &["may be the cause"])
        .await;
    // The pod has answered well with both.
    set_traffic(
        &shop,
        200,
        vec![slot(10, 2000, 0), slot(270, 2000, 0), slot(285, 20, 0)],
    );
    let text = shop.expect("deploy/web", Unknown, &[]).await;
    assert!(!text.contains("undo"), "{text}");
    set_traffic(&shop, 200, vec![slot(10, 20, 0), slot(320, 20, 0)]);
    shop.expect("deploy/web", NoFault, &[]).await;
}

#[tokio::test]
async fn a_replaced_config_map_is_undone_to_before_its_deletion() {
    let shop = Shop::new(reads_settings());
    record_verb(&shop, 7, "ConfigMap/settings", ChangeVerb::Delete);
    record_verb(&shop, 6, "ConfigMap/settings", ChangeVerb::Create);
    set_traffic(&shop, 200, bad_since_start(2000, 0));
    let texts = ["which was then created again", "-n default --to 2"];
    shop.expect("svc/web", Cause, &texts).await;
}

#[tokio::test]
async fn the_change_of_a_dependency_is_a_cause() {
    let shop = Shop::new(json!({"env": [{"name": "API_HOST", "value": "api"}]}));
    shop.add_workload("api", json!({}));
    shop.add_workload("unrelated", json!({}));
    set_traffic(&shop, 200, bad_since_start(2000, 0));
    for object in ["Deployment/api", "Deployment/unrelated"] {
        shop.record(5, object, &format!("{CONTAINER}.image"), ["a", "b"]);
    }
    shop.expect("deploy/web", Cause, &["the image of the Deployment api"])
        .await;
}

#[tokio::test]
async fn the_requests_of_another_backend_are_not_held_against_a_workload() {
    let shop = Shop::new(json!({}));
    shop.add_workload("api", json!({}));
    shop.edit(
        resource("networking.k8s.io", "ingresses"),
        "web",
        |ingress| {
            let backend = json!({"service": {"name": "api", "port": {"number": 80}}});
            ingress["spec"]["rules"] = json!([{"http": {"paths": [{"backend": backend}]}}]);
        },
    );
    set_traffic(&shop, 200, bad_since_start(2000, 0));
    shop.expect("deploy/web", Unknown, &["which also leads to other pods"])
        .await;
    let image = format!("{CONTAINER}.image");
    shop.record(5, "Deployment/api", &image, ["a", "b"]);
    shop.expect("deploy/web", NoFault, &["probably at another backend"])
        .await;
    shop.expect("deploy/api", Cause, &["the image of the Deployment api"])
        .await;
    shop.record(5, "Deployment/web", &image, ["a", "b"]);
    shop.expect("deploy/web", Unknown, &["may be the cause"])
        .await;
}

#[tokio::test]
async fn the_gateway_decides_whether_fewer_replicas_matter() {
    for (latency_ms, verdict, text) in [
        (450, Cause, "from 3 to 1: the backends have taken 450 ms"),
        (200, Unknown, "may slow requests down"),
        (160, NoFault, ""),
    ] {
        let shop = Shop::new(json!({}));
        shop.api
            .record(shop.change(2, "Deployment/web", "spec.replicas", [3.into(), 1.into()]));
        set_traffic(&shop, 200, vec![slot(10, latency_ms, 0), slot(200, 150, 0)]);
        for object in ["deploy/web", "svc/web", "ingress/web"] {
            shop.expect(object, verdict, &[text]).await;
        }
    }
}

#[tokio::test]
async fn a_wait_that_cannot_be_measured_is_a_cause_if_the_requests_show_it() {
    let shop = Shop::new(json!({}));
    let unwatched = ContainerCounters {
        unwatched_cpu_us: 3_000_000,
        ..waiting(3000, 10)
    };
    let mut pod_load = load(&[unwatched], 100);
    let node = [100, 10].map(|busy| load(&[], busy).node[0].counters);
    pod_load.node = crate::degradation::load::tests::intervals(&node);
    shop.answer("web-1", &pod_load);
    shop.expect("svc/web", Unknown, &["short-lived"]).await;
    set_traffic(&shop, 200, vec![slot(10, 20, 0)]);
    shop.expect("svc/web", NoFault, &["its requests are fast, but"])
        .await;
    // The requests were slow before the node was busy.
    set_traffic(
        &shop,
        200,
        vec![slot(10, 2000, 0), slot(200, 2000, 0), slot(215, 20, 0)],
    );
    shop.answer(NODE_LOAD_PATH, &crowded_node());
    shop.expect("svc/web", Unknown, &[]).await;
    set_traffic(&shop, 200, vec![slot(10, 2000, 0), slot(45, 20, 0)]);
    shop.expect(
        "svc/web",
        Cause,
        &["since the node became busy", "batch/encoder"],
    )
    .await;
}

#[tokio::test]
async fn name_servers_that_do_not_know_a_dependency_are_named() {
    let shop = Shop::new(json!({"env": [{"name": "API_HOST", "value": "api"}]}));
    shop.add_workload("api", json!({}));
    let metadata = json!({"name": "kube-dns", "namespace": "kube-system"});
    let dns = json!({"metadata": metadata, "spec": {"clusterIP": "10.96.0.10"}});
    shop.api.put(known::services(), dns);
    set_traffic(&shop, 200, vec![slot(10, 5000, 0)]);
    for (first, verdict, text) in [
        ("192.0.2.1", Cause, "first asks the name server 192.0.2.1"),
        ("10.96.0.10", Unknown, ""),
    ] {
        shop.edit(known::pods(), "web-1", |pod| {
            pod["spec"]["dnsPolicy"] = "None".into();
            pod["spec"]["dnsConfig"] = json!({"nameservers": [first, "10.96.0.10"]});
        });
        shop.expect("deploy/web", verdict, &[text]).await;
    }
}

#[tokio::test]
async fn a_limit_that_the_template_lacks_is_traced_to_its_limit_range() {
    let shop = Shop::new(json!({"resources": {"limits": {"cpu": "20m"}}}));
    shop.answer("web-1", &slow_requests());
    let ranges = resource("", "limitranges");
    let limits = json!([{"type": "Container", "default": {"cpu": "20m"}}]);
    shop.put(ranges, "small", json!({"spec": {"limits": limits}}));
    record_verb(&shop, 6, "LimitRange/small", ChangeVerb::Create);
    let set_defaults = |note: &str| {
        let note = format!("LimitRanger plugin set: {note}");
        shop.edit(known::pods(), "web-1", |pod| {
            pod["metadata"]["annotations"] = json!({"kubernetes.io/limit-ranger": note});
        });
    };
    set_defaults("cpu request for container web; memory limit for container web");
    let text = shop.expect("deploy/web", Cause, &[]).await;
    assert!(!text.contains("LimitRange"), "{text}");
    set_defaults("cpu request for container web; cpu, memory limit for container web");
    let texts = [
        "when alice created the LimitRange small",
        "the default of the LimitRange small",
        "`kontiki undo limitrange/small -n default`, and restart the pods",
    ];
    shop.expect("deploy/web", Cause, &texts).await;
    shop.api.remove(ranges, "default", "small");
    shop.expect(
        "deploy/web",
        Cause,
        &["from a LimitRange when it was created"],
    )
    .await;
}

#[tokio::test]
async fn good_requests_in_the_first_bad_slot_clear_an_earlier_rollout() {
    let shop = Shop::new(reads_settings());
    let mut rollout = shop.change(
        5,
        "Deployment/web",
        &format!("{CONTAINER}.args"),
        ["a".into(), "b".into()],
    );
    rollout.time -= jiff::SignedDuration::from_secs(15);
    shop.api.record(rollout);
    shop.record(5, "ConfigMap/settings", "data.MODE", ["a", "b"]);
    shop.record(5, "Deployment/web", RESTART, ["a", "b"]);
    let mut traffic = vec![slot(10, 2000, 0), slot(308, 2000, 0), slot(323, 20, 0)];
    set_traffic(&shop, 200, traffic.clone());
    shop.expect("deploy/web", Unknown, &["may be the cause"])
        .await;
    traffic.push(slot(308, 20, 0));
    set_traffic(&shop, 200, traffic);
    shop.expect("deploy/web", Cause, &["when alice changed the key MODE"])
        .await;
}

#[tokio::test]
async fn a_volume_is_full_only_if_its_size_is_enforced() {
    let shop = Shop::new(json!({"volumeMounts": [{"name": "v", "mountPath": "/data"}]}));
    shop.put(
        known::persistentvolumeclaims(),
        "data",
        json!({"status": {"phase": "Bound"}}),
    );
    shop.edit(known::pods(), "web-1", |pod| {
        pod["spec"]["volumes"] =
            json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    });
    shop.expect(
        "deploy/web",
        NoFault,
        &["not checked: whether volumes are full"],
    )
    .await;
    let pod = shop
        .api
        .object(known::pods(), "default", "web-1")
        .expect("it exists");
    for (used_mib, free_mib, verdict, text) in [
        (8, 0, Cause, "the claim data is full, with 8 MiB of 8 MiB"),
        (7, 1, NoFault, ""),
        (9, 0, NoFault, ""),
    ] {
        let [used, free, all] = [used_mib, free_mib, 8].map(|mib: u64| mib << 20);
        let usage =
            json!({"name": "v", "usedBytes": used, "availableBytes": free, "capacityBytes": all});
        let pods = json!([{"podRef": {"uid": pod["metadata"]["uid"]}, "volume": [usage]}]);
        shop.answer("/stats/summary", &json!({"pods": pods}));
        for object in ["deploy/web", "pvc/data"] {
            shop.expect(object, verdict, &[text]).await;
        }
    }
}
