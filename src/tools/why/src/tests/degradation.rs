//! Workloads that run, and are slow or stale.

use kontiki_api::catalogue::{self, known};
use kontiki_json::{Value, json};
use kontiki_kubelet::load::{ContainerCounters, NODE_LOAD_PATH};
use kontiki_reconcile::history::ChangeVerb;

use super::shop::{CONTAINER, Shop, forbidden, minutes_ago, set_traffic, slow_requests};
use crate::Verdict::{Cause, NoFault, Unknown};
use crate::degradation::load::tests::{crowded_node, load, waiting};
use crate::degradation::traffic::tests::slot;
use crate::inquiry::resource;

const SUBJECTS: [&str; 5] = [
    "pod/web-1",
    "deploy/web",
    "svc/web",
    "ingress/web",
    "ns/default",
];

#[tokio::test]
async fn throttling_is_found_from_every_side_and_starts_with_its_change() {
    let shop = Shop::new(json!({"resources": {"limits": {"cpu": "20m"}}}));
    shop.api.put(
        known::namespaces(),
        json!({"metadata": {"name": "default"}}),
    );
    shop.record(
        7,
        "Deployment/web",
        &format!("{CONTAINER}.image"),
        ["a", "b"],
    );
    shop.record(
        6,
        "Deployment/web",
        &format!("{CONTAINER}.resources.limits.cpu"),
        ["1", "20m"],
    );
    for object in SUBJECTS {
        shop.expect(object, NoFault, &["If an application still fails"])
            .await;
    }
    shop.answer("web-1", &slow_requests());
    let texts = [
        "UTC, when alice lowered the CPU limit of the Deployment web from 1 to 20m: the container web of the pod web-1 is throttled by its CPU limit of 20m",
        "\nUndo it with `kontiki undo deployment/web -n default`.",
        "UTC, alice changed the image",
    ];
    for object in SUBJECTS {
        assert!(
            shop.expect(object, Cause, &texts)
                .await
                .starts_with("slow since ")
        );
    }
    shop.record(1, "Deployment/web", "metadata.labels.team", ["a", "b"]);
    shop.expect(
        "deploy/web",
        Cause,
        &["-n default --to 2", "also undoes 1 later change"],
    )
    .await;
    *shop.lacks_history.lock().unwrap() = true;
    let text = shop
        .expect("deploy/web", Cause, &["UTC: the container web"])
        .await;
    assert!(!text.contains("alice"), "{text}");
}

#[tokio::test]
async fn a_raised_limit_is_no_cause_and_fewer_replicas_are() {
    let shop = Shop::new(json!({}));
    shop.answer("web-1", &slow_requests());
    shop.record(
        6,
        "Deployment/web",
        &format!("{CONTAINER}.resources.limits.cpu"),
        ["10m", "20m"],
    );
    let text = shop
        .expect("deploy/web", Cause, &["recent change: at", "alice raised"])
        .await;
    assert!(!text.contains("undo"), "{text}");
    shop.api
        .record(shop.change(1, "Deployment/web", "spec.replicas", [4.into(), 1.into()]));
    shop.expect(
        "deploy/web",
        Cause,
        &["when alice lowered the replicas of the Deployment web from 4 to 1"],
    )
    .await;
}

#[tokio::test]
async fn what_a_user_may_not_read_is_said_to_be_unchecked() {
    let shop = Shop::new(json!({"envFrom": [{"secretRef": {"name": "db"}}]}));
    shop.api
        .fail_when(|request| (request.resource == known::secrets()).then(forbidden));
    shop.answer("web-1", &load(&[waiting(3000, 20_000)], 100));
    let text = shop
        .expect(
            "deploy/web",
            Cause,
            &["100 % busy", "not checked: which other pods"],
        )
        .await;
    assert!(!text.contains("encoder"), "{text}");
    shop.answer(NODE_LOAD_PATH, &crowded_node());
    shop.expect(
        "deploy/web",
        Cause,
        &["; the pod batch/encoder uses 1.8 CPUs"],
    )
    .await;
    shop.answers.lock().unwrap().clear();
    let texts = [
        "not everything could be checked",
        "not checked: throttling",
        "their Secrets",
        "the gateways",
    ];
    shop.expect("ingress/web", NoFault, &texts).await;
}

/// Changes the data of the Secret `db`, which has been there for a day.
fn write_secret(shop: &Shop, minutes: i64, key: &str, data: Value) {
    let before = shop.api.object(known::secrets(), "default", "db");
    let manager = json!({"time": minutes_ago(minutes).to_string(), "fieldsV1": {"f:data": {"f:password": {}}}});
    let metadata =
        json!({"creationTimestamp": minutes_ago(1440).to_string(), "managedFields": [manager]});
    let mut secret = json!({"metadata": metadata});
    secret["data"] = data;
    shop.put(known::secrets(), "db", secret);
    let mut change = shop.change(
        minutes,
        "Secret/db",
        &format!("data.{key}"),
        ["x".into(), "y".into()],
    );
    change.before = before;
    shop.api.record(change);
}

#[tokio::test]
async fn a_pod_is_stale_only_while_a_key_that_it_reads_at_its_start_differs() {
    let variable =
        json!({"name": "PW", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}});
    let all = json!([{"secretRef": {"name": "db"}}]);
    let own = json!([{"name": "user", "value": "own"}]);
    let mount = |sub_path: &str| json!({"volumeMounts": [{"name": "v", "mountPath": "/pw", "subPath": sub_path}]});
    for (container, how) in [
        (json!({"env": [variable]}), "the variable PW"),
        (json!({"envFrom": all, "env": own}), "envFrom"),
        (mount("password"), "the subPath mount /pw"),
        (mount(""), ""),
    ] {
        let shop = Shop::new(container);
        shop.edit(known::pods(), "web-1", |pod| {
            pod["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "db"}}]);
        });
        write_secret(
            &shop,
            9,
            "password",
            json!({"password": "b2xk", "user": "YQ=="}),
        );
        write_secret(
            &shop,
            4,
            "user",
            json!({"password": "b2xk", "user": "Yg=="}),
        );
        shop.expect("deploy/web", NoFault, &["recent change: "])
            .await;
        write_secret(
            &shop,
            3,
            "password",
            json!({"password": "bmV3", "user": "Yg=="}),
        );
        if how.is_empty() {
            shop.expect("deploy/web", NoFault, &["alice changed the key password"])
                .await;
            continue;
        }
        let texts = [
            "stale since ",
            "when alice changed the key password of the Secret db: the pod web-1",
            how,
            "\n`kubectl rollout restart deployment -n default web`",
            "`kontiki undo secret/db -n default`",
        ];
        let text = shop.expect("svc/web", Cause, &texts).await;
        assert!(!text.contains("bmV3") && !text.contains("b2xk"), "{text}");
        set_traffic(&shop, 500, vec![slot(10, 20, 10)]);
        shop.expect(
            "ingress/web",
            Cause,
            &[
                "stale since ",
                "also: 1 s ago, the backend has answered a request with 500",
            ],
        )
        .await;
        set_traffic(&shop, 200, Vec::new());
        write_secret(
            &shop,
            2,
            "password",
            json!({"password": "b2xk", "user": "Yg=="}),
        );
        shop.expect("deploy/web", NoFault, &[]).await;
        let mut erased = shop.change(1, "Secret/db", "", [Value::Null, Value::Null]);
        (erased.fields, erased.is_erased) = (Vec::new(), true);
        shop.api.record(erased);
        shop.expect("deploy/web", Unknown, &["may be stale"]).await;
        *shop.lacks_history.lock().unwrap() = true;
        shop.expect("deploy/web", Unknown, &["may be stale"]).await;
    }
}

#[tokio::test]
async fn fewer_replicas_and_a_wider_selector_leave_a_doubt_until_they_are_set_again() {
    for (object, path, values, text) in [
        (
            "Deployment/web",
            "spec.replicas",
            [json!(4), json!(1)],
            "lowered the replicas",
        ),
        (
            "Service/web",
            "spec.selector.track",
            [json!("a"), Value::Null],
            "removed track from the selector",
        ),
    ] {
        let shop = Shop::new(json!({}));
        shop.api
            .record(shop.change(2, object, path, values.clone()));
        shop.expect("svc/web", Unknown, &[text, "kontiki undo"])
            .await;
        let [before, after] = values;
        shop.api
            .record(shop.change(1, object, path, [after, before]));
        shop.expect("svc/web", NoFault, &[]).await;
    }
}

#[tokio::test]
async fn a_policy_that_closes_a_dependency_is_named() {
    let shop = Shop::new(json!({"env": [{"name": "CACHE_HOST", "value": "cache"}]}));
    shop.add_workload("cache", json!({}));
    shop.expect("deploy/web", NoFault, &[]).await;
    let spec =
        json!({"podSelector": {"matchLabels": {"app": "cache"}}, "policyTypes": ["Ingress"]});
    let policies = resource("networking.k8s.io", "networkpolicies");
    shop.put(policies, "closed", json!({"spec": spec}));
    shop.expect(
        "deploy/web",
        Unknown,
        &["the Service cache", "default/closed"],
    )
    .await;
}

#[tokio::test]
async fn a_secret_that_was_deleted_under_running_pods_is_a_cause() {
    let shop = Shop::new(json!({"envFrom": [{"secretRef": {"name": "db"}}]}));
    let mut deletion = shop.change(1, "Secret/db", "", [Value::Null, Value::Null]);
    deletion.verb = ChangeVerb::Delete;
    shop.api.record(deletion);
    shop.expect(
        "deploy/web",
        Cause,
        &[
            "when alice deleted the Secret db",
            "the next start will fail",
        ],
    )
    .await;
}

#[tokio::test]
async fn a_slow_dependency_is_the_cause_only_of_requests_that_are_slow() {
    let shop = Shop::new(json!({"env": [{"name": "URL", "value": "postgres://app@db/shop"}]}));
    shop.add_workload("db", json!({}));
    shop.add_workload("unrelated", json!({}));
    shop.answer("unrelated-1", &slow_requests());
    shop.expect("ingress/web", NoFault, &[]).await;
    set_traffic(&shop, 200, vec![slot(10, 5000, 0), slot(60, 100, 0)]);
    shop.expect(
        "ingress/web",
        Unknown,
        &[
            "slow since ",
            "5.0 s on average to answer 10 requests, and 100 ms before",
        ],
    )
    .await;
    shop.answer("db-1", &slow_requests());
    for object in ["ingress/web", "svc/web", "deploy/web", "pod/web-1"] {
        shop.expect(object, Cause, &["the Service db", "db-1 is throttled"])
            .await;
    }
    set_traffic(&shop, 200, vec![slot(10, 20, 0)]);
    shop.expect("deploy/web", NoFault, &["its requests are fast, but"])
        .await;
    set_traffic(&shop, 200, Vec::new());
    shop.expect(
        "deploy/web",
        Unknown,
        &["may depend on the Service db", "db-1 is throttled"],
    )
    .await;
    let limit = format!("{CONTAINER}.resources.limits.cpu");
    shop.record(6, "Deployment/db", &limit, ["1", "20m"]);
    let change = "lowered the CPU limit of the Deployment db";
    shop.expect("deploy/web", Cause, &[change]).await;
    set_traffic(&shop, 200, vec![slot(10, 20, 0)]);
    shop.expect("deploy/web", NoFault, &[]).await;
}

#[tokio::test]
async fn reads_from_disks_at_the_memory_limit_are_a_cause_after_it_was_lowered() {
    let shop = Shop::new(json!({}));
    let read_with = |memory_mib: u64| {
        let counters = ContainerCounters {
            charged_bytes: 1000 << 20,
            faulted_bytes: 100 << 20,
            ..ContainerCounters::default()
        };
        let mut load = load(&[counters], 9);
        load.containers[0].memory_limit_bytes = Some(40 << 20);
        load.containers[0].memory_bytes = memory_mib << 20;
        shop.answer("web-1", &load);
    };
    read_with(20);
    shop.expect("deploy/web", NoFault, &[]).await;
    read_with(39);
    shop.expect("deploy/web", Unknown, &["reads 30 MiB a second"])
        .await;
    set_traffic(&shop, 200, vec![slot(10, 20, 0)]);
    shop.expect("deploy/web", NoFault, &["its requests are fast, but"])
        .await;
    set_traffic(&shop, 200, Vec::new());
    let limit = format!("{CONTAINER}.resources.limits.memory");
    shop.record(6, "Deployment/web", &limit, ["256Mi", "40Mi"]);
    shop.expect("deploy/web", Cause, &["lowered the memory limit"])
        .await;
}

#[tokio::test]
async fn throttling_is_put_down_to_a_lowered_maximum_of_the_autoscaler() {
    let shop = Shop::new(json!({}));
    shop.answer("web-1", &slow_requests());
    let autoscalers = catalogue::by_name("autoscaling", "v2", "horizontalpodautoscalers");
    let spec = json!({"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "maxReplicas": 1});
    shop.put(autoscalers.unwrap(), "web", json!({"spec": spec}));
    let (object, values) = ("HorizontalPodAutoscaler/web", [4.into(), 1.into()]);
    (shop.api).record(shop.change(1, object, "spec.maxReplicas", values));
    shop.expect("deploy/web", Cause, &["when alice lowered maxReplicas"])
        .await;
}

#[tokio::test]
async fn a_route_that_has_become_slow_names_only_a_change_at_that_time() {
    let shop = Shop::new(json!({}));
    shop.record(
        5,
        "Deployment/web",
        &format!("{CONTAINER}.image"),
        ["app:1", "app:2"],
    );
    set_traffic(
        &shop,
        200,
        vec![slot(10, 5000, 0), slot(290, 5000, 0), slot(320, 100, 0)],
    );
    shop.expect(
        "ingress/web",
        Cause,
        &["when alice changed the image of the Deployment web from app:1 to app:2"],
    )
    .await;
    set_traffic(&shop, 200, vec![slot(10, 5000, 0), slot(60, 100, 0)]);
    let text = shop
        .expect("ingress/web", Unknown, &["recent change: "])
        .await;
    assert!(!text.contains("when alice"), "{text}");
    // The pod is younger than these requests.
    set_traffic(&shop, 200, vec![slot(200, 5000, 0)]);
    let mut pod = shop
        .api
        .object(known::pods(), "default", "web-1")
        .expect("it exists");
    pod["metadata"]["creationTimestamp"] = minutes_ago(1).to_string().into();
    shop.api.remove(known::pods(), "default", "web-1");
    shop.put(known::pods(), "web-1", pod);
    shop.expect("ingress/web", NoFault, &[]).await;
}

#[tokio::test]
async fn settings_that_hold_a_workload_back_are_found_behind_its_service() {
    let shop = Shop::new(json!({}));
    let deployments = resource("apps", "deployments");
    let limited = json!({"type": "ScalingLimited", "status": "True", "reason": "TooManyReplicas"});
    let spec = json!({"maxReplicas": 1, "scaleTargetRef": {"kind": "Deployment", "name": "web"}});
    let autoscalers =
        catalogue::by_name("autoscaling", "v2", "horizontalpodautoscalers").expect("built in");
    shop.put(
        autoscalers,
        "h",
        json!({"spec": spec, "status": {"conditions": [limited]}}),
    );
    shop.expect(
        "svc/web",
        Cause,
        &["HorizontalPodAutoscaler h call for more than its maximum of 1"],
    )
    .await;
    shop.edit(deployments, "web", |deployment| {
        deployment["spec"]["paused"] = true.into();
        deployment["status"]["updatedReplicas"] = 0.into();
    });
    shop.api.record(shop.change(
        2,
        "Deployment/web",
        "spec.paused",
        [Value::Null, true.into()],
    ));
    shop.expect(
        "svc/web",
        Cause,
        &[
            "when alice paused the Deployment web",
            "\n`kubectl rollout resume",
        ],
    )
    .await;
    for (strategy, verdict, text) in [
        (
            json!({"type": "OnDelete"}),
            Cause,
            "OnDelete, which leaves 2 of its pods",
        ),
        (
            json!({"rollingUpdate": {"partition": 2}}),
            Cause,
            "the partition 2",
        ),
        (json!({"rollingUpdate": {"partition": 1}}), NoFault, ""),
    ] {
        let set = json!({"spec": {"updateStrategy": strategy}, "status": {"replicas": 3, "updatedReplicas": 1}});
        shop.put(resource("apps", "statefulsets"), "web", set);
        shop.edit(known::pods(), "web-1", |pod| {
            pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "controller": true}]);
        });
        shop.expect("svc/web", verdict, &[text]).await;
    }
}

#[tokio::test]
async fn a_claim_is_concerned_only_with_the_disk_of_its_pods() {
    let shop = Shop::new(json!({}));
    shop.put(
        known::persistentvolumeclaims(),
        "data",
        json!({"status": {"phase": "Bound"}}),
    );
    shop.edit(known::pods(), "web-1", |pod| {
        pod["spec"]["volumes"] =
            json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    });
    shop.answer("web-1", &slow_requests());
    shop.expect("pvc/data", NoFault, &[]).await;
    let mut stuck = load(&[waiting(0, 0)], 9);
    stuck.containers[0].blocked_percent = 100;
    shop.answer("web-1", &stuck);
    shop.expect("pvc/data", Unknown, &["completes no I/O"])
        .await;
}

#[tokio::test]
async fn runs_of_a_cron_job_that_pile_up_are_a_cause() {
    let shop = Shop::new(json!({}));
    let cron_job = shop.put(known::cronjobs(), "c", json!({"spec": {}}));
    let owned = |kind: &str, owner: &Value| json!([{"kind": kind, "uid": owner["metadata"]["uid"], "controller": true}]);
    for (name, verdict) in [("j1", NoFault), ("j2", NoFault), ("j3", Cause)] {
        let metadata = json!({"ownerReferences": owned("CronJob", &cron_job)});
        let job = shop.put(
            known::jobs(),
            name,
            json!({"metadata": metadata, "status": {"active": 1}}),
        );
        shop.edit(known::pods(), "web-1", |pod| {
            pod["metadata"]["ownerReferences"] = owned("Job", &job);
        });
        shop.expect("cronjob/c", verdict, &[]).await;
    }
}

#[tokio::test]
async fn readiness_that_flaps_is_found_while_the_pod_is_ready() {
    let shop = Shop::new(json!({"readinessProbe": {}}));
    let pod = shop
        .api
        .object(known::pods(), "default", "web-1")
        .expect("it exists");
    let event = json!({
        "involvedObject": {"uid": pod["metadata"]["uid"]}, "reason": "Unhealthy", "count": 9,
        "message": "Readiness probe failed: 503", "lastTimestamp": minutes_ago(6).to_string(),
    });
    shop.put(known::events(), "e", event);
    for (ages_ms, verdict, text) in [
        (vec![], NoFault, ""),
        (vec![400_000, 500_000], NoFault, ""),
        (vec![9000], Unknown, "was not 9.0 s ago"),
        (
            vec![9000, 40_000],
            Cause,
            "left its Services 2 times: Readiness probe failed: 503",
        ),
    ] {
        let mut load = load(&[], 9);
        load.containers[0].readiness_loss_ages_ms = ages_ms;
        shop.answer("web-1", &load);
        shop.expect("deploy/web", verdict, &[text]).await;
    }
}
