//! Faults that follow a change, and changes that have nothing to do with a fault.

use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_reconcile::history::ChangeVerb;

use super::shop::{CONTAINER, Shop, minutes_ago};
use crate::Verdict::{Cause, NoFault};

fn set_waiting(shop: &Shop, status: Value) {
    shop.edit(known::pods(), "web-1", |pod| {
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
        pod["status"]["containerStatuses"] = Value::from(vec![status]);
    });
}

fn crash(shop: &Shop, restarts: i64) {
    let now = minutes_ago(0).to_string();
    let end = json!({"terminated": {"exitCode": 1, "startedAt": now, "finishedAt": now}});
    let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    set_waiting(
        shop,
        json!({"name": "web", "restartCount": restarts, "state": state, "lastState": end}),
    );
}

#[tokio::test]
async fn a_crash_loop_is_put_down_to_the_one_change_before_it() {
    let variable =
        json!({"name": "MODE", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "mode"}}});
    let shop = Shop::new(json!({"env": [variable]}));
    shop.record(7, "ConfigMap/c", "data.mode.txt", ["a", "b"]);
    shop.record(6, "Deployment/web", "metadata.annotations.note", ["a", "b"]);
    shop.record(
        6,
        "Deployment/web",
        &format!("{CONTAINER}.image"),
        ["app:1", "app:2"],
    );
    // So many restarts take the five minutes that the pod exists.
    crash(&shop, 6);
    let texts = [
        "broken since ",
        "when alice changed the image of the Deployment web from app:1 to app:2: the process",
        "Undo it with",
    ];
    shop.expect("deploy/web", Cause, &texts).await;
    // The pod has worked with the image.
    crash(&shop, 1);
    let text = shop.expect("deploy/web", Cause, &["recent change: "]).await;
    assert!(text.starts_with("the process"), "{text}");
    shop.record(1, "ConfigMap/c", "data.mode", ["a", "b"]);
    let texts = [
        "when alice changed the key mode of the ConfigMap c",
        "`kontiki undo configmap/c -n default`",
    ];
    shop.expect("deploy/web", Cause, &texts).await;
    // The loop is older than this change.
    crash(&shop, 6);
    shop.expect("deploy/web", Cause, &["when alice changed the image"])
        .await;
    shop.record(
        6,
        "Deployment/web",
        &format!("{CONTAINER}.env[A].value"),
        ["a", "hunter2"],
    );
    let text = shop
        .expect(
            "deploy/web",
            Cause,
            &["may be the cause: ", "containers[web].env[A].value"],
        )
        .await;
    assert!(
        text.starts_with("the process") && !text.contains("hunter2"),
        "{text}"
    );
}

#[tokio::test]
async fn a_selector_is_at_fault_if_the_earlier_one_matches() {
    for (earlier, is_named) in [("web", true), ("gone", false)] {
        let shop = Shop::new(json!({}));
        shop.edit(known::services(), "web", |service| {
            service["spec"]["selector"]["app"] = "wbe".into();
        });
        shop.record(3000, "Service/web", "spec.selector.app", [earlier, "wbe"]);
        let text = shop
            .expect("ingress/web", Cause, &["matches no running pod"])
            .await;
        assert_eq!(
            text.contains("`kontiki undo service/web -n default`"),
            is_named,
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_missing_secret_names_who_has_deleted_it() {
    let shop = Shop::new(
        json!({"envFrom": [{"secretRef": {"name": "other"}}, {"secretRef": {"name": "db"}}]}),
    );
    let waiting =
        json!({"reason": "CreateContainerConfigError", "message": "secret \"db\" not found"});
    set_waiting(&shop, json!({"name": "web", "state": {"waiting": waiting}}));
    for object in ["Secret/db", "Secret/other"] {
        let mut deletion = shop.change(90, object, "", [Value::Null, Value::Null]);
        deletion.verb = ChangeVerb::Delete;
        shop.api.record(deletion);
    }
    let texts = [
        "when alice deleted the Secret db",
        "`kontiki undo secret/db -n default`",
    ];
    shop.expect("deploy/web", Cause, &texts).await;
}

#[tokio::test]
async fn an_amount_with_the_wrong_unit_is_spelled_out() {
    for (limit, meaning, meant) in [
        (
            "512m",
            "512m, which is 0.512 bytes: m means thousandths",
            "Write 512Mi",
        ),
        ("512", "512 bytes, as it has no unit", "Write 512Mi"),
        ("2", "2 bytes", "Write 2Gi"),
        ("256Ki", "only 262144 bytes", "Write 256Mi"),
    ] {
        let shop = Shop::new(json!({"resources": {"limits": {"memory": limit}}}));
        shop.record(
            6,
            "Deployment/web",
            &format!("{CONTAINER}.resources.limits.memory"),
            ["1Gi", limit],
        );
        crash(&shop, 6);
        shop.expect(
            "deploy/web",
            Cause,
            &["when alice lowered the memory limit", meaning, meant],
        )
        .await;
    }
    let shop = Shop::new(json!({"resources": {"requests": {"memory": "64m"}}}));
    shop.expect("deploy/web", NoFault, &["did you mean 64Mi?"])
        .await;
    let shop = Shop::new(
        json!({"resources": {"requests": {"cpu": "500"}, "limits": {"ephemeral-storage": "100m"}}}),
    );
    crash(&shop, 0);
    shop.edit(known::pods(), "web-1", |pod| {
        pod["status"]["reason"] = "Evicted".into();
    });
    shop.expect(
        "pod/web-1",
        Cause,
        &["the ephemeral-storage limit", "Write 100Mi"],
    )
    .await;
    shop.edit(known::pods(), "web-1", |pod| {
        pod["status"]["reason"] = "".into();
        pod["spec"]["nodeName"] = "".into();
        let message = "0/1 nodes are available: 1 Insufficient cpu.";
        pod["status"]["conditions"] =
            json!([{"type": "PodScheduled", "status": "False", "message": message}]);
    });
    shop.expect(
        "pod/web-1",
        Cause,
        &["Insufficient cpu", "500 whole CPUs", "Write 500m"],
    )
    .await;
}

#[tokio::test]
async fn a_change_and_its_rollback_read_differently() {
    let shop = Shop::new(json!({}));
    for (minutes, values) in [(7, ["app:1", "app:2"]), (6, ["app:2", "app:1"])] {
        let [image, variable] = ["image", "env[A].value"].map(|field| {
            let path = format!("{CONTAINER}.{field}");
            shop.change(minutes, "Deployment/web", &path, values.map(Value::from))
        });
        let mut change = image;
        change.fields.extend(variable.fields);
        shop.api.record(change);
    }
    let texts = [
        "the image (from app:1 to app:2) and containers[web].env[A].value of the Deployment web",
        "(from app:2 to app:1) and containers[web].env[A].value of the Deployment web, which takes back the change at",
    ];
    shop.expect("deploy/web", NoFault, &texts).await;
}

#[tokio::test]
async fn pods_beyond_the_replicas_are_not_counted_as_a_share_of_them() {
    let shop = Shop::new(json!({}));
    shop.edit(
        crate::inquiry::resource("apps", "deployments"),
        "web",
        |deployment| {
            deployment["status"]["readyReplicas"] = 2.into();
        },
    );
    let query = vec![("object".into(), "deploy/web".into())];
    let explanation = crate::answer(shop, query).await.expect("it exists");
    assert_eq!(
        explanation["chain"][0]["state"],
        "has 2 pods ready, and needs 1"
    );
}
