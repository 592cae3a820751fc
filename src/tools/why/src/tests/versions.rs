//! Pods that run an earlier version than the one that has been made.

use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_reconcile::history::ChangeVerb;

use super::shop::{Shop, minutes_ago};
use crate::Verdict::{Cause, NoFault, Unknown, Waiting};
use crate::inquiry::resource;

#[tokio::test]
async fn a_service_or_route_that_leads_to_the_earlier_deployment_is_stale() {
    let shop = Shop::new(json!({}));
    shop.add_workload("web-v2", json!({}));
    for object in ["ingress/web", "svc/web", "deploy/web-v2"] {
        shop.expect(object, Cause, &["no route to the Service web-v2"])
            .await;
    }
    shop.api.remove(known::services(), "default", "web-v2");
    shop.expect(
        "svc/web",
        Cause,
        &["the later web-v2 is ready", "app=web-v2"],
    )
    .await;
    shop.edit(known::services(), "web", |service| {
        service["spec"]["selector"]["app"] = "web-v2".into();
    });
    for object in ["ingress/web", "svc/web", "deploy/web-v2"] {
        shop.expect(object, NoFault, &[]).await;
    }
}

#[tokio::test]
async fn a_rollout_that_cannot_create_pods_is_found_behind_the_service() {
    let shop = Shop::new(json!({}));
    let deployments = resource("apps", "deployments");
    shop.edit(deployments, "web", |deployment| {
        deployment["status"] = json!({"replicas": 2, "updatedReplicas": 1, "readyReplicas": 2});
    });
    shop.expect(
        "svc/web",
        Waiting,
        &["still has pods of an earlier template"],
    )
    .await;
    let mut set = shop
        .api
        .object(known::replicasets(), "default", "web")
        .expect("it exists");
    let owners = set["metadata"]["ownerReferences"].clone();
    let annotations = json!({"deployment.kubernetes.io/revision": "2"});
    set["metadata"] =
        json!({"ownerReferences": owners, "labels": {"app": "web"}, "annotations": annotations});
    let failure = json!({"type": "ReplicaFailure", "status": "True", "message": "exceeded quota"});
    set["status"] = json!({"conditions": [failure]});
    shop.put(known::replicasets(), "web-new", set);
    shop.expect(
        "ingress/web",
        Cause,
        &["earlier template", "exceeded quota"],
    )
    .await;
    shop.edit(deployments, "web", |deployment| {
        deployment["spec"]["minReadySeconds"] = 3600.into();
    });
    shop.expect("svc/web", Cause, &["minReadySeconds: 3600"])
        .await;
}

#[tokio::test]
async fn a_file_is_stale_if_it_was_copied_at_the_start() {
    let mounts =
        json!([{"name": "v", "mountPath": "/config"}, {"name": "www", "mountPath": "/www"}]);
    for (script, has_init_container, verdict) in [
        ("httpd -h /config", false, NoFault),
        ("cp /config/other /www; httpd", false, NoFault),
        ("cp /config/page /www; httpd", false, Cause),
        ("httpd", true, Cause),
    ] {
        let shop = Shop::new(json!({"args": [script], "volumeMounts": mounts}));
        shop.edit(known::pods(), "web-1", |pod| {
            pod["spec"]["volumes"] =
                json!([{"name": "v", "configMap": {"name": "c"}}, {"name": "www", "emptyDir": {}}]);
            if has_init_container {
                pod["spec"]["containers"][0]["volumeMounts"] = json!([mounts[1]]);
                pod["spec"]["initContainers"] = json!([{"name": "copy", "volumeMounts": mounts}]);
                let state = json!({"terminated": {"startedAt": minutes_ago(5).to_string()}});
                pod["status"]["initContainerStatuses"] = json!([{"name": "copy", "state": state}]);
            }
        });
        let metadata = json!({"creationTimestamp": minutes_ago(9).to_string()});
        shop.put(
            known::configmaps(),
            "c",
            json!({"metadata": metadata, "data": {"page": "b"}}),
        );
        shop.record(1, "ConfigMap/c", "data.page", ["a", "b"]);
        shop.expect("svc/web", verdict, &["the key page"]).await;
    }
}

#[tokio::test]
async fn an_unused_successor_of_a_config_map_is_named() {
    for (is_immutable, data, verdict) in [
        (true, json!({"A": "2"}), Cause),
        (false, json!({"A": "2"}), Unknown),
        (true, json!({"A": "1"}), NoFault),
        (true, json!({"B": "2"}), NoFault),
    ] {
        let shop = Shop::new(json!({"envFrom": [{"configMapRef": {"name": "c-v1"}}]}));
        shop.put(
            known::configmaps(),
            "c-v1",
            json!({"immutable": is_immutable, "data": {"A": "1"}}),
        );
        shop.put(known::configmaps(), "c-v2", json!({"data": data}));
        let mut creation = shop.change(1, "ConfigMap/c-v2", "", [Value::Null, Value::Null]);
        creation.verb = ChangeVerb::Create;
        shop.api.record(creation);
        let text = shop.expect("deploy/web", verdict, &[]).await;
        assert_eq!(
            text.contains("no pod reads c-v2"),
            verdict != NoFault,
            "{text}"
        );
    }
}

#[tokio::test]
async fn pods_of_one_workload_with_different_images_are_stale() {
    for (id, policy, verdict) in [
        ("app@sha256:1", "Always", NoFault),
        ("app@sha256:2", "Always", Cause),
        ("app@sha256:2", "Never", NoFault),
    ] {
        let shop = Shop::new(json!({"image": "app:latest", "imagePullPolicy": policy}));
        shop.edit(known::pods(), "web-1", |pod| {
            pod["status"]["containerStatuses"][0]["imageID"] = "app@sha256:1".into();
        });
        let mut pod = shop
            .api
            .object(known::pods(), "default", "web-1")
            .expect("it exists");
        pod["metadata"]["uid"] = "second".into();
        pod["status"]["containerStatuses"][0]["imageID"] = id.into();
        shop.put(known::pods(), "web-2", pod);
        shop.expect("svc/web", verdict, &[]).await;
    }
}

#[tokio::test]
async fn a_cron_job_that_no_longer_runs_is_found_from_the_pods_of_its_claim() {
    let every_minute = || json!("* * * * *");
    for (path, values, verdict, text) in [
        (
            "spec.suspend",
            [json!(false), json!(true)],
            Cause,
            "suspended the CronJob feed",
        ),
        (
            "spec.schedule",
            [every_minute(), json!("@every 900h")],
            Cause,
            "does not run again until",
        ),
        (
            "spec.schedule",
            [every_minute(), json!("*/5 * * * *")],
            NoFault,
            "",
        ),
    ] {
        let shop = Shop::new(json!({}));
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        let template = json!({"spec": {"template": {"spec": {"volumes": volumes}}}});
        let spec = json!({"suspend": path == "spec.suspend", "jobTemplate": template});
        shop.put(known::cronjobs(), "feed", json!({"spec": spec}));
        shop.api
            .record(shop.change(2, "CronJob/feed", path, values));
        shop.expect("svc/web", NoFault, &[]).await;
        shop.edit(known::pods(), "web-1", |pod| {
            pod["spec"]["volumes"] = volumes;
        });
        shop.expect("svc/web", verdict, &[text]).await;
    }
}

#[tokio::test]
async fn a_recent_kill_for_lack_of_memory_counts_although_the_container_runs() {
    let shop = Shop::new(json!({}));
    for (minutes, verdict) in [(1, Cause), (6, NoFault)] {
        let time = minutes_ago(minutes).to_string();
        let end =
            json!({"reason": "OOMKilled", "exitCode": 137, "startedAt": time, "finishedAt": time});
        shop.edit(known::pods(), "web-1", |pod| {
            let status = &mut pod["status"]["containerStatuses"][0];
            status["state"]["running"]["startedAt"] = time.into();
            status["lastState"] = json!({"terminated": end});
            status["restartCount"] = 1.into();
        });
        shop.expect("deploy/web", verdict, &[]).await;
    }
}
