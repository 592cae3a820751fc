//! Replays the cases of `tests/sequences.yaml`, whose answers are those of kube-apiserver 1.36.2.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::*;

/// A request and what its answer has to be.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    /// The method and the path. `~` stands for the path of the case's namespace.
    send: String,
    /// The impersonated user, and its group if it has one.
    #[serde(default)]
    user: Vec<String>,
    #[serde(default)]
    body: Value,
    /// Any success if it is missing.
    status: Option<u16>,
    /// Values by JSON pointer; null for one that is missing. With `/rows`, a table is requested.
    #[serde(default)]
    has: BTreeMap<String, Value>,
    /// The texts of all warnings; any if it is missing.
    warnings: Option<Vec<String>>,
}

impl Step {
    /// Sends the request once, and describes an answer that is not the expected one.
    async fn check(&self, c: &TestApiServer, namespace: &str) -> Result<(), String> {
        let line = self
            .send
            .replace('~', &format!("/api/v1/namespaces/{namespace}"));
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let content_type = match method {
            "PATCH" if path.contains("fieldManager") => "application/apply-patch+yaml",
            "PATCH" if self.body.to_string().contains("$setElementOrder") => {
                "application/strategic-merge-patch+json"
            }
            "PATCH" => "application/merge-patch+json",
            _ if self.body.as_str().is_some_and(|raw| raw.starts_with("---")) => "application/yaml",
            _ => "application/json",
        };
        let mut request = Request::builder().method(method).uri(path);
        request = request
            .header("host", "localhost")
            .header("content-type", content_type);
        if self.has.keys().any(|pointer| pointer.starts_with("/rows")) {
            request = request.header("accept", "application/json;as=Table;g=meta.k8s.io;v=v1");
        }
        for (header, name) in ["impersonate-user", "impersonate-group"]
            .iter()
            .zip(&self.user)
        {
            request = request.header(*header, name);
        }
        let body = match &self.body {
            Value::Null => String::new(),
            Value::String(raw) => raw.clone(),
            body => body.to_string(),
        };
        let request = request.body(Full::new(body.into())).expect("a request");
        let mut sender = c.connect(Some(&c.admin_identity())).await;
        let response = sender.send_request(request).await.expect("an answer");
        let status = response.status();
        let warnings = response.headers().get_all("warning").iter();
        let warnings = Vec::from_iter(warnings.map(|w| w.to_str().expect("text").to_owned()));
        let is_expected = |texts: &Vec<String>| {
            texts
                .iter()
                .map(|t| format!("299 - {t:?}"))
                .eq(warnings.iter().cloned())
        };
        let body = response.collect().await.expect("a body").to_bytes();
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let has =
            |(at, value): (&String, &Value)| answer.pointer(at).unwrap_or(&Value::Null) == value;
        if self.status.map_or(status.is_success(), |s| s == status)
            && self.has.iter().all(has)
            && self.warnings.as_ref().is_none_or(is_expected)
        {
            return Ok(());
        }
        Err(format!(
            "{namespace}: {line}: {status} {warnings:?} {answer}"
        ))
    }
}

#[tokio::test]
async fn each_sequence_gets_the_answers_of_upstream() {
    // `yaml::decode` would drop the nulls.
    let cases = kontiki_schema::yaml::parse(include_bytes!("../../tests/sequences.yaml"))
        .expect("it is YAML");
    let cases: BTreeMap<String, Vec<Value>> =
        kontiki_json::from_value(cases).expect("it has cases");
    let c = start_apiserver().await;
    let mut failures = Vec::new();
    for (namespace, steps) in cases {
        let set_up = [
            json!({"send": "POST /api/v1/namespaces", "body": {"metadata": {"name": namespace}}}),
            json!({"send": "POST ~/serviceaccounts", "body": {"metadata": {"name": "default"}}}),
        ];
        for step in set_up.into_iter().chain(steps) {
            let step: Step = kontiki_json::from_value(step).expect("a step");
            // Definitions, policies and roles take effect after the answer to their write.
            let is_repeatable = step.send.starts_with("GET") || step.send.contains("dryRun");
            let checked = if is_repeatable {
                let check = || step.check(&c, &namespace);
                WAIT.try_until(&step.send, check)
                    .await
                    .map_err(|e| e.to_string())
            } else {
                step.check(&c, &namespace).await
            };
            if let Err(failure) = checked {
                failures.push(failure);
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_large_server_side_apply_removes_the_annotation_of_a_client_side_one() {
    const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
    let c = start_apiserver().await;
    let small = json!({"metadata": {"name": "a", "annotations": {LAST_APPLIED: "{}"}}});
    c.send_as_admin(Method::POST, CONFIGMAPS, small).await;
    let data = json!({"a": "x".repeat(300_000)});
    let large =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data});
    let line = format!("PATCH {CONFIGMAPS}/a?fieldManager=kubectl");
    let applied = requests::send(&c, &line, "application/apply-patch+yaml", large).await;
    assert_eq!(applied.status, 200);
    assert_eq!(applied.json()["metadata"]["annotations"], Value::Null);
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_kubelet_cannot_read_a_terminating_pod_of_another_node_by_deleting_it() {
    let spec = json!({"nodeName": "a", "serviceAccountName": "a", "containers": [{"name": "a", "image": "a"}]});
    let c = start_apiserver().await;
    for step in [
        json!({"send": "POST ~/serviceaccounts", "body": {"metadata": {"name": "a"}}}),
        json!({"send": "POST ~/pods", "body": {"metadata": {"name": "a"}, "spec": spec}}),
        json!({"send": "DELETE ~/pods/a"}),
        json!({"send": "DELETE ~/pods/a", "user": ["system:node:a", "system:nodes"]}),
        json!({"send": "DELETE ~/pods/a", "user": ["system:node:b", "system:nodes"], "status": 403}),
    ] {
        let step: Step = kontiki_json::from_value(step).expect("a step");
        assert_eq!(step.check(&c, "default").await, Ok(()));
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_review_accepts_the_token_of_a_pod_without_its_node_and_with_a_line_break() {
    const NAMESPACE: &str = "/api/v1/namespaces/default";
    let c = start_apiserver().await;
    let post = async |path: String, body| c.send_as_admin(Method::POST, &path, body).await.json();
    post(
        format!("{NAMESPACE}/serviceaccounts"),
        json!({"metadata": {"name": "default"}}),
    )
    .await;
    let spec = json!({"nodeName": "a", "containers": [{"name": "a", "image": "a"}]});
    post(
        format!("{NAMESPACE}/pods"),
        json!({"metadata": {"name": "a"}, "spec": spec}),
    )
    .await;
    let bound =
        json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "a"}}});
    let issued = post(format!("{NAMESPACE}/serviceaccounts/default/token"), bound).await;
    let token = format!("{}\n", issued["status"]["token"].as_str().expect("a token"));
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews".to_owned();
    let review = post(reviews, json!({"spec": {"token": token}})).await;
    let extra = &review["status"]["user"]["extra"];
    assert_eq!(
        extra["authentication.kubernetes.io/node-name"],
        json!(["a"])
    );
    assert_eq!(extra["authentication.kubernetes.io/node-uid"], Value::Null);
    c.tasks.stop().await;
}

#[tokio::test]
async fn aggregated_discovery_is_not_sent_again_to_a_client_that_has_it() {
    let c = start_apiserver().await;
    let get = async |known: &[u8]| {
        let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
        let request = Request::get("/apis").header("host", "localhost");
        let request = request
            .header("accept", accept)
            .header("if-none-match", known);
        let request = request.body(Full::default()).expect("a request");
        let mut sender = c.connect(Some(&c.admin_identity())).await;
        let response = sender.send_request(request).await.expect("an answer");
        (
            response.status().as_u16(),
            response.headers()["etag"].clone(),
        )
    };
    let (status, tag) = get(b"\"other\"").await;
    assert_eq!((status, get(tag.as_bytes()).await.0), (200, 304));
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_custom_resource_stays_writable_when_its_definition_gets_a_scale() {
    let crds = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let fleets = "/apis/example.com/v1/fleets";
    let definition = |subresources: Value| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        json!({"metadata": {"name": "fleets.example.com"}, "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"kind": "Fleet", "plural": "fleets"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": subresources}],
        }})
    };
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    let fleet = json!({"apiVersion": "example.com/v1", "kind": "Fleet", "metadata": {"name": "a"}, "spec": {"size": "large"}});
    let c = start_apiserver().await;
    for step in [
        json!({"send": format!("POST {crds}"), "body": definition(json!({}))}),
        json!({"send": format!("POST {fleets}"), "body": fleet}),
        json!({"send": format!("PATCH {crds}/fleets.example.com"), "body": definition(json!({"scale": scale}))}),
        json!({"send": format!("PATCH {fleets}/a?dryRun=All"), "body": {"spec": {"size": "small"}}, "status": 422}),
        json!({"send": format!("PATCH {fleets}/a"), "body": {"spec": {"other": 1}}}),
    ] {
        let step: Step = kontiki_json::from_value(step).expect("a step");
        let checked = WAIT.try_until(&step.send, || step.check(&c, "default"));
        checked.await.expect("the expected answer");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_object_that_only_its_managers_make_too_large_is_stored_without_them() {
    let data: kontiki_json::Map = (0..4000)
        .map(|n| (format!("{n:0>200}"), "a".into()))
        .collect();
    let applied = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    let c = start_apiserver().await;
    for step in [
        json!({
            "send": "POST ~/configmaps", "body": {"metadata": {"name": "a"}, "data": data},
            "has": {"/metadata/managedFields": null},
            "warnings": ["metadata.managedFields: dropped, as the object is too large"],
        }),
        json!({"send": "PATCH ~/configmaps/a?fieldManager=a", "body": applied, "status": 500}),
    ] {
        let step: Step = kontiki_json::from_value(step).expect("a step");
        assert_eq!(step.check(&c, "default").await, Ok(()));
    }
    c.tasks.stop().await;
}
