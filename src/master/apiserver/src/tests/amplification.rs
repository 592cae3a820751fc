//! Tests that a small write cannot make the server repeat one of its long parts many times.

use super::requests::{JSON, send};
use super::*;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const APPLY: &str = "application/apply-patch+yaml";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

fn many(count: usize, item: impl Fn(String) -> Value) -> Value {
    (0..count).map(|n| item(format!("n{n}"))).collect()
}

#[tokio::test]
async fn the_refusal_of_a_pod_does_not_repeat_a_long_text() {
    let c = start_apiserver().await;
    let account = json!({"metadata": {"name": "default"}});
    send(
        &c,
        &format!("POST {NAMESPACE}/serviceaccounts"),
        JSON,
        account,
    )
    .await;
    let long = "x".repeat(50_000);
    let container = |name: String| json!({"name": name, "image": "i"});
    let term = json!({"topologyKey": "t", "labelSelector": {}, "matchLabelKeys": ["a"]});
    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": vec![term; 200]});
    let claims = many(200, |name| json!({"name": name}));
    for (case, metadata, mut spec) in [
        (
            "token volume",
            json!({"name": "a"}),
            json!({
                "volumes": [{"name": format!("kube-api-access-{long}")}], "containers": many(200, container),
            }),
        ),
        (
            "label",
            json!({"name": "a", "labels": {"a": long}}),
            json!({"affinity": {"podAffinity": terms}}),
        ),
        (
            "claim",
            json!({"name": "a"}),
            json!({
                "resourceClaims": [{"name": long, "resourceClaimName": "a"}],
                "containers": [{"name": "c", "image": "i", "resources": {"claims": claims}}],
            }),
        ),
        (
            "name",
            json!({"name": long}),
            json!({
                "volumes": many(200, |name| json!({"name": name, "ephemeral": {}})),
            }),
        ),
        (
            "value",
            json!({"name": "a", "labels": {"a": "\u{7f}".repeat(400_000)}}),
            json!({}),
        ),
    ] {
        if spec["containers"].is_null() {
            spec["containers"] = many(1, container);
        }
        let pod = json!({"metadata": metadata, "spec": spec});
        let refusal = send(&c, &format!("POST {NAMESPACE}/pods"), JSON, pod).await;
        assert_eq!(refusal.status, 422, "{case}");
        assert!(
            refusal.body.len() < 1 << 20,
            "{case}: {}",
            refusal.body.len()
        );
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_defaults_of_a_limit_range_are_not_repeated_without_bound() {
    let c = start_apiserver().await;
    let account = json!({"metadata": {"name": "default"}});
    send(
        &c,
        &format!("POST {NAMESPACE}/serviceaccounts"),
        JSON,
        account,
    )
    .await;
    let amounts = (0..200).map(|n| (format!("example.com/n{n}"), "1".into()));
    let limit = json!({"type": "Container", "default": kontiki_json::Map::from_iter(amounts)});
    let range = json!({"metadata": {"name": "a"}, "spec": {"limits": [limit]}});
    send(&c, &format!("POST {NAMESPACE}/limitranges"), JSON, range).await;
    for (count, status) in [(2, 201), (200, 403)] {
        let containers = many(count, |name| json!({"name": name, "image": "i"}));
        let pod = json!({"metadata": {"generateName": "a"}, "spec": {"containers": containers}});
        let answer = send(&c, &format!("POST {NAMESPACE}/pods"), JSON, pod).await;
        assert_eq!(answer.status, status, "{count}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_names_in_managed_fields_are_validated() {
    let c = start_apiserver().await;
    for (field, text, status) in [
        ("manager", "m".repeat(129), 422),
        ("manager", "a\nb".to_owned(), 422),
        ("subresource", "s".repeat(257), 422),
        ("manager", "m".repeat(128), 201),
    ] {
        let mut entry = json!({
            "manager": "m", "operation": "Apply", "apiVersion": "v1",
            "fieldsType": "FieldsV1", "fieldsV1": {"f:immutable": {}},
        });
        entry[field] = text.into();
        let map = json!({"metadata": {"name": "a", "managedFields": [entry]}});
        let answer = send(&c, &format!("POST {NAMESPACE}/configmaps"), JSON, map).await;
        assert_eq!(answer.status, status, "{field}: {:?}", answer.body);
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn conflicts_do_not_repeat_a_long_api_version() {
    let c = start_apiserver().await;
    let keys = || (0..200).map(|n| format!("n{n}"));
    let map = |value: &str| {
        let data = kontiki_json::Map::from_iter(keys().map(|key| (key, value.into())));
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data})
    };
    let path = format!("{NAMESPACE}/configmaps");
    let mut stored = send(&c, &format!("POST {path}"), JSON, map("a"))
        .await
        .json();
    stored["metadata"]["managedFields"][0]["apiVersion"] = "v".repeat(50_000).into();
    assert_eq!(
        send(&c, &format!("PUT {path}/a"), JSON, stored)
            .await
            .status,
        200
    );
    let refusal = send(
        &c,
        &format!("PATCH {path}/a?fieldManager=b"),
        APPLY,
        map("b"),
    )
    .await;
    assert_eq!(refusal.status, 409);
    assert!(refusal.body.len() < 1 << 20, "{}", refusal.body.len());
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_strategic_patch_may_repeat_a_large_item_only_a_few_times() {
    let c = start_apiserver().await;
    let spec = |containers: Value| json!({"template": {"spec": {"containers": containers}}});
    let env = many(100, |name| json!({"name": name, "value": "v".repeat(1000)}));
    let mut template = spec(json!([{"name": "c", "image": "i", "env": env}]));
    template["metadata"] = json!({"name": "a"});
    let path = format!("{NAMESPACE}/podtemplates");
    assert_eq!(
        send(&c, &format!("POST {path}"), JSON, template)
            .await
            .status,
        201
    );
    // In the last case no single list is repeated too often.
    for (count, inner, status) in [(3, 3, 200), (500, 0, 413), (60, 400, 413)] {
        let env = many(inner, |_| json!({"name": "n0"}));
        let patch = spec(many(count, |_| json!({"name": "c", "env": env})));
        let answer = send(&c, &format!("PATCH {path}/a"), STRATEGIC, patch).await;
        assert_eq!(answer.status, status, "{count}");
    }
    c.tasks.stop().await;
}
