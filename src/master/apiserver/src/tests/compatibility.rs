//! Tests of details in which clients rely on the behaviour of kube-apiserver, against an API server
//! with an in-memory store.

use http::header::{ACCEPT, CONTENT_TYPE, HeaderName};
use kontiki_schema::protobuf;

use super::*;

/// Sends a request of the administrator with one header.
async fn send_with_header(
    c: &TestApiServer,
    (method, path): (Method, &str),
    (header, value): (HeaderName, &str),
    body: Value,
) -> TestResponse {
    let request = Request::builder().method(method).uri(path);
    let request = request.header("host", "localhost").header(header, value);
    let request = request.body(Full::new(body.to_string().into()));
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let response = sender.send_request(request.expect("a request")).await;
    let (head, body) = response.expect("an answer").into_parts();
    TestResponse {
        status: head.status.as_u16(),
        headers: head.headers,
        body: body.collect().await.expect("a body").to_bytes(),
    }
}

#[tokio::test]
async fn an_autoscaler_keeps_its_fields_when_it_is_written_in_version_1() {
    let c = start_apiserver().await;
    let collection = |version| {
        format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers")
    };
    let (v1, v2) = (collection("v1") + "/a", collection("v2") + "/a");
    let memory =
        json!({"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"}});
    let autoscaler = json!({"metadata": {"name": "a"}, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 3,
        "metrics": [{"type": "Resource", "resource": memory}], "behavior": {"scaleDown": {"selectPolicy": "Disabled"}},
    }});
    assert_eq!(
        c.send_as_admin(Method::POST, &collection("v2"), autoscaler)
            .await
            .status,
        201
    );
    let status = json!({"status": {"conditions": [{"type": "AbleToScale", "status": "True"}]}});
    let before = c
        .send_as_admin(Method::PATCH, &format!("{v2}/status"), status)
        .await
        .json();

    let mut object = c.send_as_admin(Method::GET, &v1, Value::Null).await.json();
    object["spec"]["maxReplicas"] = 4.into();
    assert_eq!(c.send_as_admin(Method::PUT, &v1, object).await.status, 200);
    let status = json!({"status": {"desiredReplicas": 2}});
    assert_eq!(
        c.send_as_admin(Method::PATCH, &format!("{v1}/status"), status)
            .await
            .status,
        200
    );

    let after = c.send_as_admin(Method::GET, &v2, Value::Null).await.json();
    let mut expected = before;
    expected["spec"]["maxReplicas"] = 4.into();
    expected["status"]["desiredReplicas"] = 2.into();
    assert_eq!(after["spec"], expected["spec"]);
    assert_eq!(after["status"], expected["status"]);
    assert_eq!(after["metadata"].get("annotations"), None);
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_applied_status_that_does_not_match_the_schema_is_refused_with_its_field() {
    let c = start_apiserver().await;
    let path = "/api/v1/namespaces/default/status?fieldManager=m";
    for (status, why) in [
        (
            json!({"nope": 1}),
            ".status.nope: field not declared in schema",
        ),
        (json!({"phase": 1}), ".status.phase: expected string"),
    ] {
        let config = json!({"apiVersion": "v1", "kind": "Namespace", "status": status});
        let header = (CONTENT_TYPE, "application/apply-patch+yaml");
        let response = send_with_header(&c, (Method::PATCH, path), header, config).await;
        // The field manager of kube-apiserver returns an error without a status code.
        assert_eq!(response.status, 500);
        let message = response.json()["message"].to_string();
        assert!(message.contains(why), "{message}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn errors_have_the_media_type_that_the_client_prefers() {
    let c = start_apiserver().await;
    let create = async |accept: &str| {
        send_with_header(
            &c,
            (Method::POST, CONFIGMAPS),
            (ACCEPT, accept),
            configmap("?"),
        )
        .await
    };
    let expected = create("application/json").await.json();
    assert_eq!(expected["details"]["causes"][0]["field"], "metadata.name");
    let response = create("application/vnd.kubernetes.protobuf, application/json").await;
    assert_eq!(response.status, 422);
    assert_eq!(response.headers[CONTENT_TYPE], protobuf::MEDIA_TYPE);
    let status = protobuf::decode(&response.body).expect("protobuf").object;
    for field in ["kind", "status", "code", "reason", "message"] {
        assert_eq!(status[field], expected[field]);
    }
    assert_eq!(status["details"]["causes"], expected["details"]["causes"]);
    let yaml = create("application/yaml").await;
    assert_eq!(yaml.headers[CONTENT_TYPE], "application/yaml");
    assert_eq!(create("text/html").await.json()["code"], 406);
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_proxy_distinguishes_missing_endpoints_from_empty_ones() {
    let c = start_apiserver().await;
    let base = "/api/v1/namespaces/default";
    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
    c.send_as_admin(Method::POST, &format!("{base}/services"), service)
        .await;
    let proxy = async |name: &str| {
        let path = format!("{base}/services/{name}/proxy/");
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json()["message"]
            .clone()
    };
    assert_eq!(proxy("s").await, "endpoints \"s\" not found");
    assert_eq!(
        proxy("s:81").await,
        "no service port 81 found for service \"s\""
    );
    let endpoints = json!({"metadata": {"name": "s"}});
    c.send_as_admin(Method::POST, &format!("{base}/endpoints"), endpoints)
        .await;
    assert_eq!(proxy("s").await, "no endpoints available for service \"s\"");
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_managed_fields_entry_of_a_scale_write_has_no_time() {
    let c = start_apiserver().await;
    let collection = "/api/v1/namespaces/default/replicationcontrollers";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let controller = json!({"metadata": {"name": "r"}, "spec": {"template": template}});
    c.send_as_admin(Method::POST, collection, controller).await;
    let scale = json!({"spec": {"replicas": 2}});
    c.send_as_admin(Method::PATCH, &format!("{collection}/r/scale"), scale)
        .await;
    let scaled = c
        .send_as_admin(Method::GET, &format!("{collection}/r"), Value::Null)
        .await
        .json();
    let managers = &scaled["metadata"]["managedFields"];
    assert_eq!(managers[0]["subresource"], "scale");
    assert_eq!(managers[0].get("time"), None);
    assert!(managers[1]["time"].is_string());
    c.tasks.stop().await;
}

#[tokio::test]
async fn statusz_shows_the_version() {
    let c = start_apiserver().await;
    let version = c
        .send_as_admin(Method::GET, "/version", Value::Null)
        .await
        .json();
    let version = version["gitVersion"].as_str().expect("a version");
    let page = c.send_as_admin(Method::GET, "/statusz", Value::Null).await;
    assert!(String::from_utf8_lossy(&page.body).contains(version));
    let accept = (
        ACCEPT,
        "application/json;v=v1beta1;g=config.k8s.io;as=Statusz",
    );
    let status = send_with_header(&c, (Method::GET, "/statusz"), accept, Value::Null).await;
    assert_eq!(status.json()["binaryVersion"], version);
    // Without a client certificate, the request is anonymous.
    assert_eq!(c.send(None, Method::GET, "/statusz", "").await.status, 403);
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_default_that_a_stored_object_lacks_is_no_change() {
    let c = start_apiserver().await;
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]});
    let job = json!({"metadata": {"name": "a"}, "spec": {"template": {"spec": pod}}});
    let path = "/apis/batch/v1/namespaces/default/jobs";
    c.send_as_admin(Method::POST, path, job).await;
    let range = kontiki_raft::Range::prefix("/registry/");
    let all = c.store.range(range, None, 0).expect("it is readable").kvs;
    let stored = all.iter().find(|kv| kv.key.ends_with(b"jobs/default/a"));
    let stored = stored.expect("the Job");
    let earlier =
        String::from_utf8_lossy(&stored.value).replace(r#""dnsPolicy":"ClusterFirst","#, "");
    let put = kontiki_raft::Op::Put {
        key: stored.key.clone(),
        value: earlier.into(),
        ttl: None,
    };
    let txn = kontiki_raft::Txn {
        preconditions: Vec::new(),
        ops: vec![put],
    };
    c.store.txn(txn).await.expect("written");

    let path = format!("{path}/a");
    let merge = (CONTENT_TYPE, "application/merge-patch+json");
    let patch = json!({"spec": {"parallelism": 2}});
    let job = send_with_header(&c, (Method::PATCH, &path), merge, patch)
        .await
        .json();
    assert_eq!(job["spec"]["parallelism"], 2, "{job}");
    assert_eq!(job["spec"]["template"]["spec"].get("dnsPolicy"), None);
}

#[tokio::test]
async fn only_a_job_without_labels_gets_the_generated_ones() {
    let c = start_apiserver().await;
    let labels = json!({"app": "x"});
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "restartPolicy": "Never"});
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    for (metadata, count) in [
        (json!({"name": "a"}), 5),
        (json!({"name": "b", "labels": labels}), 1),
    ] {
        let job = json!({"metadata": metadata, "spec": {"template": template}});
        let path = "/apis/batch/v1/namespaces/default/jobs";
        let created = c.send_as_admin(Method::POST, path, job).await.json();
        let labels = created["metadata"]["labels"].as_object().expect("labels");
        assert_eq!(labels.len(), count, "{created}");
    }
}

#[tokio::test]
async fn amounts_count_without_their_percent_sign_and_beyond_64_bits() {
    let c = start_apiserver().await;
    let labels = json!({"app": "x"});
    let pod = json!({"containers": [{"name": "c", "image": "i"}]});
    for (amount, cause) in [
        ("1", "may not be set when maxUnavailable is non-zero"),
        ("99999999999999999999%", "must not be greater than 100%"),
    ] {
        let set = json!({"metadata": {"name": "a"}, "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
            "updateStrategy": {"rollingUpdate": {"maxSurge": "25%", "maxUnavailable": amount}},
        }});
        let path = "/apis/apps/v1/namespaces/default/daemonsets";
        let refusal = c.send_as_admin(Method::POST, path, set).await.json();
        assert!(refusal.to_string().contains(cause), "{refusal}");
    }
}

#[tokio::test]
async fn a_removed_object_is_returned_with_the_revision_of_its_deletion() {
    let c = start_apiserver().await;
    let pod = json!({"containers": [{"name": "c", "image": "i"}]});
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account = json!({"metadata": {"name": "default"}});
    c.send_as_admin(Method::POST, accounts, account).await;
    // A pod gets a deletionTimestamp in a write of its own; a service account does not.
    for (plural, object) in [
        ("pods", json!({"metadata": {"name": "a"}, "spec": pod})),
        ("serviceaccounts", json!({"metadata": {"name": "a"}})),
    ] {
        let all = format!("/api/v1/namespaces/default/{plural}");
        let created = c.send_as_admin(Method::POST, &all, object).await.json();
        let one = format!("{all}/a");
        let removed = c.send_as_admin(Method::DELETE, &one, json!({})).await;
        let since = created["metadata"]["resourceVersion"].as_str();
        let since = since.unwrap_or_else(|| panic!("{created}"));
        let watch = format!("{all}?watch=1&timeoutSeconds=1&resourceVersion={since}");
        let events = c.send_as_admin(Method::GET, &watch, Value::Null).await;
        let events = String::from_utf8_lossy(&events.body);
        let deleted = events.lines().find(|event| event.contains("DELETED"));
        let deleted: Value = serde_json::from_str(deleted.expect("an event")).expect("JSON");
        assert_eq!(
            removed.json()["metadata"]["resourceVersion"],
            deleted["object"]["metadata"]["resourceVersion"],
            "{plural}"
        );
    }
}

#[tokio::test]
async fn a_field_that_changes_with_the_type_of_a_service_is_not_dropped() {
    let c = start_apiserver().await;
    let path = "/api/v1/namespaces/default/services";
    let kept = json!({"name": "a", "port": 80, "nodePort": 30001});
    let added = json!({"name": "b", "port": 81, "nodePort": 30002});
    let spec = json!({"type": "LoadBalancer", "ports": [kept]});
    let service = json!({"metadata": {"name": "a"}, "spec": spec});
    c.send_as_admin(Method::POST, path, service).await;
    let path = format!("{path}/a");
    for (spec, field) in [
        (
            json!({"type": "ClusterIP", "ports": [kept, added]}),
            "spec.ports[0].nodePort",
        ),
        (
            json!({"type": "NodePort", "loadBalancerClass": ""}),
            "spec.loadBalancerClass",
        ),
    ] {
        let merge = (CONTENT_TYPE, "application/merge-patch+json");
        let patch = json!({"spec": spec});
        let refusal = send_with_header(&c, (Method::PATCH, &path), merge, patch).await;
        let refusal = refusal.json();
        assert_eq!(refusal["details"]["causes"][0]["field"], field, "{refusal}");
    }
}
