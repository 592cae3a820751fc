//! Tests of the answers to sequences of requests, as `make apidiff` has compared them with
//! kube-apiserver's.

use super::custom_resources::{WIDGETS, define_widgets, widget};
use super::*;

pub(super) const JSON: &str = "application/json";
pub(super) const MERGE: &str = "application/merge-patch+json";
pub(super) const APPLY: &str = "application/apply-patch+yaml";
const CONTROLLERS: &str = "/api/v1/namespaces/default/replicationcontrollers";

/// Sends a request of the administrator, given as `METHOD PATH`.
pub(super) async fn send(
    c: &TestApiServer,
    line: &str,
    content_type: &str,
    body: impl ToString,
) -> TestResponse {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let request = Request::builder().method(method).uri(path);
    let request = request
        .header("host", "localhost")
        .header("content-type", content_type);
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

/// Returns the path of its collection.
pub(super) async fn create_pod_a(c: &TestApiServer) -> &'static str {
    let pods = "/api/v1/namespaces/default/pods";
    send(
        c,
        "POST /api/v1/namespaces/default/serviceaccounts",
        JSON,
        json!({"metadata": {"name": "default"}}),
    )
    .await;
    let pod =
        json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    send(c, &format!("POST {pods}"), JSON, pod).await;
    pods
}

fn warning_count(response: &TestResponse) -> usize {
    response.headers.get_all("warning").iter().count()
}

#[tokio::test]
async fn writes_to_a_scale_share_the_managers_of_the_replicas() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let controller = json!({"apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": "a"},
        "spec": {"replicas": 1, "template": template}});
    let scale = |replicas: u8| json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"}, "spec": {"replicas": replicas}});
    for (collection, workload) in [
        (CONTROLLERS, controller),
        (WIDGETS, widget("a", json!({"replicas": 1}))),
    ] {
        let owners = async || {
            let object = send(&c, &format!("GET {collection}/a"), JSON, "")
                .await
                .json();
            let managers = object["metadata"]["managedFields"]
                .as_array()
                .into_iter()
                .flatten();
            let owners = managers.filter(|m| m["fieldsV1"]["f:spec"]["f:replicas"].is_object());
            let mut names: Vec<String> = owners
                .map(|m| format!("{} {}", m["manager"], m["operation"]).replace('"', ""))
                .collect();
            names.sort();
            names
        };
        let apply = format!("PATCH {collection}/a?fieldManager=one");
        assert_eq!(send(&c, &apply, APPLY, &workload).await.status, 201);
        let apply = format!("PATCH {collection}/a/scale?fieldManager=two");
        let refused = send(&c, &apply, APPLY, scale(2)).await;
        assert_eq!(refused.status, 409, "{collection}");
        assert_eq!(
            refused.json()["details"]["causes"][0]["field"],
            ".spec.replicas"
        );
        assert_eq!(send(&c, &apply, APPLY, scale(1)).await.status, 200);
        assert_eq!(owners().await, ["one Apply", "two Apply"]);
        assert_eq!(
            send(&c, &format!("{apply}&force=true"), APPLY, scale(2))
                .await
                .status,
            200
        );
        assert_eq!(owners().await, ["two Apply"]);
        let update = format!("PUT {collection}/a/scale?fieldManager=three");
        assert_eq!(send(&c, &update, JSON, scale(3)).await.status, 200);
        assert_eq!(owners().await, ["three Update"]);
        assert_eq!(send(&c, &update, JSON, scale(0)).await.status, 200);
        assert_eq!(owners().await, [""; 0]);
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_apply_has_to_identify_its_object() {
    let c = start_apiserver().await;
    let apply = format!("PATCH {CONFIGMAPS}/a?fieldManager=m");
    for (change, status) in [
        (
            json!({"metadata": {"name": "a", "uid": "of-a-deleted-object"}}),
            409,
        ),
        (json!({"metadata": {}}), 400),
        (json!({"kind": "Secret"}), 400),
        (json!({"kind": null}), 400),
        (json!({}), 201),
    ] {
        let mut config = configmap("a");
        for (key, value) in change.as_object().expect("an object") {
            config[key] = value.clone();
        }
        assert_eq!(
            send(&c, &apply, APPLY, config).await.status,
            status,
            "{change}"
        );
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_unknown_field_is_not_also_reported_as_a_duplicate() {
    let c = start_apiserver().await;
    let body = r#"{"metadata": {"name": "a"}, "x": {"y": 1, "y": 2}, "x": 1}"#;
    let created = send(&c, &format!("POST {CONFIGMAPS}"), JSON, body).await;
    assert_eq!((created.status, warning_count(&created)), (201, 1));
    c.tasks.stop().await;
}

#[tokio::test]
async fn duplicate_keys_are_reported_in_every_kind_of_body() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    let labels = r#"{"a": "1", "a": "2"}"#;
    let patch = format!(r#"{{"metadata": {{"labels": {labels}}}}}"#);
    let operations = format!(r#"[{{"op": "add", "path": "/metadata/labels", "value": {labels}}}]"#);
    for (collection, object) in [
        (CONFIGMAPS, configmap("a")),
        (WIDGETS, widget("a", json!({}))),
    ] {
        assert_eq!(
            send(&c, &format!("POST {collection}"), JSON, &object)
                .await
                .status,
            201
        );
        let (api_version, kind) = (&object["apiVersion"], &object["kind"]);
        let yaml = format!(
            "apiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: b, labels: {labels}}}"
        );
        let mut cases = vec![
            (format!("POST {collection}"), "application/yaml", &yaml, 400),
            (format!("PATCH {collection}/a"), MERGE, &patch, 422),
            (
                format!("PATCH {collection}/a"),
                "application/json-patch+json",
                &operations,
                422,
            ),
        ];
        if collection == CONFIGMAPS {
            cases.push((
                format!("PATCH {collection}/a"),
                "application/strategic-merge-patch+json",
                &patch,
                422,
            ));
        }
        for (line, content_type, body, status) in cases {
            let validated = async |how| {
                send(
                    &c,
                    &format!("{line}?dryRun=All&fieldValidation={how}"),
                    content_type,
                    body,
                )
                .await
            };
            assert_eq!(
                validated("Strict").await.status,
                status,
                "{line} {content_type}"
            );
            assert_eq!(
                warning_count(&validated("Warn").await),
                1,
                "{line} {content_type}"
            );
            assert_eq!(
                warning_count(&validated("Ignore").await),
                0,
                "{line} {content_type}"
            );
        }
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn owner_references_need_a_version_and_are_stored_once() {
    let c = start_apiserver().await;
    let owned = |api_version: &str| {
        let owner = json!({"apiVersion": api_version, "kind": "A", "name": "a", "uid": "a"});
        json!({"metadata": {"name": "a", "ownerReferences": [owner, owner]}})
    };
    let create = format!("POST {CONFIGMAPS}");
    assert_eq!(send(&c, &create, JSON, owned("a/b/c")).await.status, 422);
    for (line, content_type) in [(create, JSON), (format!("PATCH {CONFIGMAPS}/a"), MERGE)] {
        let written = send(&c, &line, content_type, owned("v1")).await;
        assert_eq!(warning_count(&written), 1);
        assert_eq!(
            written.json()["metadata"]["ownerReferences"]
                .as_array()
                .map(Vec::len),
            Some(1)
        );
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn malformed_options_are_refused() {
    let c = start_apiserver().await;
    send(&c, &format!("POST {CONFIGMAPS}"), JSON, configmap("a")).await;
    for (method, query, status) in [
        ("GET", "/a?export=true", 400),
        ("GET", "?timeoutSeconds=a", 400),
        ("GET", "?watch=1&timeoutSeconds=1&limit=a", 400),
        ("GET", "?watch=1&timeoutSeconds=1&continue=a", 422),
        ("DELETE", "/a?uid=another", 409),
        ("DELETE", "/a?resourceVersion=1", 409),
    ] {
        let response = send(&c, &format!("{method} {CONFIGMAPS}{query}"), JSON, "").await;
        assert_eq!(response.status, status, "{method} {query}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_deletion_of_a_collection_respects_its_limit() {
    let c = start_apiserver().await;
    for name in ["a", "b"] {
        send(&c, &format!("POST {CONFIGMAPS}"), JSON, configmap(name)).await;
    }
    send(&c, &format!("DELETE {CONFIGMAPS}?limit=1"), JSON, "").await;
    for (name, status) in [("a", 404), ("b", 200)] {
        assert_eq!(
            send(&c, &format!("GET {CONFIGMAPS}/{name}"), JSON, "")
                .await
                .status,
            status
        );
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_collection_is_deleted_as_of_a_resource_version_unless_the_limit_is_negative() {
    let c = start_apiserver().await;
    let first = send(&c, &format!("POST {CONFIGMAPS}"), JSON, configmap("a"))
        .await
        .json();
    let version = kontiki_model::metadata(&first).resource_version().get();
    send(&c, &format!("POST {CONFIGMAPS}"), JSON, configmap("b")).await;
    for (limit, status) in [(0, 200), (-1, 404)] {
        let delete = format!("DELETE {CONFIGMAPS}?resourceVersion={version}&limit={limit}");
        // Without a body, the resourceVersion would be a precondition too.
        assert_eq!(send(&c, &delete, JSON, "{}").await.status, 200);
        let later = send(&c, &format!("GET {CONFIGMAPS}/b"), JSON, "").await;
        assert_eq!(later.status, status, "{limit}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_metadata_of_a_new_object_is_handled_as_upstream_does() {
    let c = start_apiserver().await;
    let create = async |metadata: Value| {
        send(
            &c,
            &format!("POST {CONFIGMAPS}"),
            JSON,
            json!({"metadata": metadata}),
        )
        .await
        .json()
    };
    let refusal = create(json!({"name": "a", "finalizers": ["example.com/a", "a"]})).await;
    assert_eq!(
        refusal["details"]["causes"][0]["field"],
        "metadata.finalizers[1]"
    );
    let created =
        create(json!({"name": "a", "resourceVersion": "a", "deletionGracePeriodSeconds": 1})).await;
    assert_eq!(created["metadata"]["name"], "a");
    assert_eq!(created["metadata"].get("managedFields"), None);
    let binding = json!({"target": {"name": "a"}});
    assert_eq!(
        send(
            &c,
            "POST /api/v1/namespaces/default/bindings",
            JSON,
            binding
        )
        .await
        .status,
        400
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_patch_of_the_status_is_refused_for_another_uid() {
    let c = start_apiserver().await;
    let patch = json!({"metadata": {"uid": "another"}});
    let refused = send(&c, "PATCH /api/v1/namespaces/default/status", MERGE, patch).await;
    assert_eq!(refused.status, 422);
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_exported_object_is_applied_but_does_not_replace_a_deleted_one() {
    let c = start_apiserver().await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let lease = |metadata| json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata});
    let gone = lease(json!({"name": "a", "uid": "gone"}));
    assert_eq!(
        send(&c, &format!("PUT {leases}/a"), JSON, gone)
            .await
            .status,
        409
    );
    let exported = lease(json!({"name": "a", "resourceVersion": "7"}));
    let apply = format!("PATCH {leases}/a?fieldManager=one");
    assert_eq!(send(&c, &apply, APPLY, exported).await.status, 201);
}

#[tokio::test]
async fn managers_of_an_autoscaler_conflict_across_its_versions() {
    let c = start_apiserver().await;
    let apply = async |version: &str, options: &str, field: &str, value: Value| {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
        let autoscaler = json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a"}, "spec": {"maxReplicas": 3, "scaleTargetRef": target, field: value}});
        let path =
            format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/a");
        send(
            &c,
            &format!("PATCH {path}?fieldManager={options}"),
            APPLY,
            autoscaler,
        )
        .await
    };
    let metrics = |percent: u8| json!([{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}}}]);
    let field = "targetCPUUtilizationPercentage";
    assert_eq!(apply("v1", "one", field, json!(50)).await.status, 201);
    assert_eq!(apply("v2", "two", "metrics", metrics(50)).await.status, 200);
    let refused = apply("v2", "two", "metrics", metrics(60)).await.json();
    assert_eq!(
        refused["details"]["causes"][0]["field"],
        format!(".spec.{field}"),
        "{refused}"
    );
    assert_eq!(
        apply("v2", "two&force=true", "metrics", metrics(60))
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn zero_times_and_raw_extensions_are_decoded_as_in_go() {
    let c = start_apiserver().await;
    let event = json!({"metadata": {"name": "a"}, "involvedObject": {"namespace": "default"}, "firstTimestamp": "0001-01-01T00:00:00Z"});
    let created = send(&c, "POST /api/v1/namespaces/default/events", JSON, event).await;
    assert_eq!(
        (created.status, created.json().get("firstTimestamp")),
        (201, Some(&Value::Null))
    );
    let revision = json!({"metadata": {"name": "a"}, "data": "text"});
    let refused = send(
        &c,
        "POST /apis/apps/v1/namespaces/default/controllerrevisions",
        JSON,
        revision,
    )
    .await;
    assert_eq!(refused.json()["details"]["causes"][0]["field"], "data");
}

#[tokio::test]
async fn subresources_of_pods_drop_disabled_fields_and_check_the_namespace() {
    let c = start_apiserver().await;
    let (accounts, pods) = (
        "/api/v1/namespaces/default/serviceaccounts",
        "/api/v1/namespaces/default/pods",
    );
    send(
        &c,
        &format!("POST {accounts}"),
        JSON,
        json!({"metadata": {"name": "default"}}),
    )
    .await;
    let pod =
        json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(
        send(&c, &format!("POST {pods}"), JSON, pod).await.status,
        201
    );
    let debugger = json!({"name": "d", "image": "i", "lifecycle": {"stopSignal": "SIGHUP"}});
    let patch = json!({"spec": {"ephemeralContainers": [debugger]}});
    assert_eq!(
        send(
            &c,
            &format!("PATCH {pods}/a/ephemeralcontainers"),
            MERGE,
            patch
        )
        .await
        .status,
        200
    );
    let binding = json!({"metadata": {"name": "a", "namespace": "other"}, "target": {"name": "n"}});
    assert_eq!(
        send(&c, &format!("POST {pods}/a/binding"), JSON, binding)
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn reads_of_custom_resources_take_head_and_check_their_options() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    assert_eq!(
        send(&c, &format!("HEAD {WIDGETS}"), JSON, "").await.status,
        200
    );
    assert_eq!(
        send(&c, &format!("GET {WIDGETS}/a/scale?export=true"), JSON, "")
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn finalizers_need_a_domain_only_on_some_kinds() {
    let c = start_apiserver().await;
    let object = json!({"metadata": {"name": "a", "finalizers": ["clean-up"]}});
    for (collection, status) in [
        (
            "/apis/coordination.k8s.io/v1/namespaces/default/leases",
            201,
        ),
        (
            "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
            201,
        ),
        ("/api/v1/namespaces/default/events", 201),
        ("/api/v1/namespaces/default/configmaps", 422),
    ] {
        let created = send(&c, &format!("POST {collection}"), JSON, &object).await;
        assert_eq!(created.status, status, "{collection}");
    }
}

#[tokio::test]
async fn the_status_is_written_only_through_its_subresource_which_cannot_delete() {
    let c = start_apiserver().await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    send(
        &c,
        &format!("POST {quotas}"),
        JSON,
        json!({"metadata": {"name": "a"}}),
    )
    .await;
    let status = |pods| json!({"status": {"used": {"pods": pods}}});
    let [object, subresource] = ["", "/status"].map(|part| format!("PATCH {quotas}/a{part}"));
    send(&c, &subresource, MERGE, status("1")).await;
    let kept = send(&c, &object, MERGE, status("2")).await.json();
    assert_eq!(kept["status"], status("1")["status"]);
    for metadata in [
        json!({"deletionTimestamp": "2020-01-02T03:04:05Z"}),
        json!({"deletionGracePeriodSeconds": 1}),
    ] {
        let refused = send(&c, &subresource, MERGE, json!({"metadata": metadata})).await;
        assert_eq!(refused.status, 422, "{metadata}");
    }
}

#[tokio::test]
async fn an_applied_empty_map_outlasts_its_fields() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    let apply = format!("PATCH {WIDGETS}/a?fieldManager=one");
    send(&c, &apply, APPLY, widget("a", json!({"size": "small"}))).await;
    let emptied = send(&c, &apply, APPLY, widget("a", json!({}))).await;
    assert_eq!(
        emptied.json()["spec"]["size"],
        "small",
        "its default applies: {:?}",
        emptied.body
    );
}

#[tokio::test]
async fn an_update_of_a_service_keeps_what_was_sent() {
    let c = start_apiserver().await;
    let services = "/api/v1/namespaces/default/services";
    let create = async |name: &str, spec: Value| {
        let service = json!({"metadata": {"name": name}, "spec": spec});
        send(&c, &format!("POST {services}"), JSON, service)
            .await
            .json()
    };
    create("a", json!({"ports": [{"port": 1}]})).await;
    let empty_policy = json!({"spec": {"ipFamilyPolicy": ""}});
    assert_eq!(
        send(&c, &format!("PATCH {services}/a"), MERGE, empty_policy)
            .await
            .status,
        422
    );
    let alias = create("b", json!({"type": "ExternalName", "externalName": "a.b", "ports": [{"port": 1, "nodePort": 30001}]})).await;
    assert_eq!(
        send(&c, &format!("PATCH {services}/b"), MERGE, "{}")
            .await
            .json(),
        alias
    );
}

#[tokio::test]
async fn the_status_of_a_pod_is_rounded_and_its_deletion_has_a_version_of_its_own() {
    let c = start_apiserver().await;
    let pods = create_pod_a(&c).await;
    let status = json!({"status": {"containerStatuses": [{"name": "a", "allocatedResources": {"cpu": "100u"}}]}});
    let written = send(&c, &format!("PATCH {pods}/a/status"), MERGE, status)
        .await
        .json();
    assert_eq!(
        written["status"]["containerStatuses"][0]["allocatedResources"]["cpu"],
        "1m"
    );
    let deleted = send(&c, &format!("DELETE {pods}/a"), JSON, "").await.json();
    assert_ne!(
        deleted["metadata"]["resourceVersion"],
        written["metadata"]["resourceVersion"]
    );
}

#[tokio::test]
async fn no_kind_takes_a_name_that_a_path_cannot_hold() {
    let c = start_apiserver().await;
    let create = "POST /apis/certificates.k8s.io/v1/certificatesigningrequests";
    for (field, name) in [("name", "a/b"), ("name", ".."), ("generateName", "../a")] {
        let refused = send(&c, create, JSON, json!({"metadata": {field: name}}))
            .await
            .json();
        assert_eq!(
            refused["details"]["causes"][0]["field"],
            format!("metadata.{field}"),
            "{name}"
        );
    }
}

#[tokio::test]
async fn a_patch_of_a_pods_subresource_is_refused_for_another_uid() {
    let c = start_apiserver().await;
    let pods = create_pod_a(&c).await;
    for subresource in ["resize", "ephemeralcontainers"] {
        let patch = json!({"metadata": {"uid": "another"}});
        let refused = send(&c, &format!("PATCH {pods}/a/{subresource}"), MERGE, patch).await;
        assert_eq!(refused.status, 422, "{subresource}");
    }
}

#[tokio::test]
async fn an_update_keeps_the_status_of_a_namespace() {
    let c = start_apiserver().await;
    send(
        &c,
        "POST /api/v1/namespaces",
        JSON,
        json!({"metadata": {"name": "a"}}),
    )
    .await;
    let patch = json!({"status": {"phase": "Terminating"}});
    let updated = send(&c, "PATCH /api/v1/namespaces/a", MERGE, patch).await;
    assert_eq!(updated.json()["status"], json!({"phase": "Active"}));
}

#[tokio::test]
async fn a_write_of_the_status_changes_and_owns_metadata_as_in_upstream() {
    let c = start_apiserver().await;
    let claims = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
    let claim = json!({"metadata": {"name": "a", "generateName": "a"}});
    let created = send(&c, &format!("POST {claims}"), JSON, claim)
        .await
        .json();
    let patch = json!({"metadata": {"generateName": "b"}});
    let patched = send(&c, &format!("PATCH {claims}/a/status"), MERGE, patch)
        .await
        .json();
    assert_eq!(patched["metadata"]["generateName"], "b");
    assert_eq!(
        patched["metadata"]["managedFields"],
        created["metadata"]["managedFields"]
    );

    let path = "PATCH /apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
    let schema =
        json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "a"}}});
    send(&c, &path.replace("PATCH", "POST"), JSON, schema).await;
    let patched = send(
        &c,
        &format!("{path}/a/status"),
        MERGE,
        json!({"metadata": {"uid": "b"}}),
    )
    .await;
    assert_eq!(patched.status, 200);
}

#[tokio::test]
async fn sent_managers_replace_the_stored_ones_only_if_they_are_well_formed() {
    let c = start_apiserver().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let map = json!({"metadata": {"name": "a"}, "data": {"a": "a"}});
    send(&c, &format!("POST {maps}?fieldManager=one"), JSON, map).await;
    let without_version = json!({"manager": "two", "operation": "Apply", "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {}}});
    let without_fields = json!({"manager": "two", "operation": "Apply", "fieldsType": "FieldsV1", "apiVersion": "v1"});
    for (sent, left) in [
        (without_version, json!("one")),
        (without_fields, Value::Null),
    ] {
        let patch = json!({"metadata": {"managedFields": [sent]}});
        let patched = send(&c, &format!("PATCH {maps}/a"), MERGE, patch)
            .await
            .json();
        assert_eq!(patched["metadata"]["name"], "a");
        assert_eq!(patched["metadata"]["managedFields"][0]["manager"], left);
    }
}

#[tokio::test]
async fn a_taken_name_can_be_retried_if_there_is_a_prefix() {
    let c = start_apiserver().await;
    let create = "POST /api/v1/namespaces/default/configmaps";
    let map = json!({"metadata": {"name": "a", "generateName": "a"}});
    send(&c, create, JSON, map.clone()).await;
    let refused = send(&c, create, JSON, map).await.json();
    assert_eq!(refused["details"]["retryAfterSeconds"], 1);
}

#[tokio::test]
async fn a_daemon_set_gets_missing_amounts_and_keeps_its_template_generation() {
    let c = start_apiserver().await;
    let template = json!({"metadata": {"labels": {"a": "a"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let set = json!({"metadata": {"name": "a"}, "spec": {"selector": {"matchLabels": {"a": "a"}}, "template": template,
        "updateStrategy": {"type": "OnDelete", "rollingUpdate": {}}}});
    let created = send(
        &c,
        "POST /apis/apps/v1/namespaces/default/daemonsets",
        JSON,
        set,
    )
    .await
    .json();
    assert_eq!(
        created["spec"]["updateStrategy"]["rollingUpdate"],
        json!({"maxSurge": 0, "maxUnavailable": 0})
    );
    let patch = json!({"metadata": {"annotations": null}});
    let patched = send(
        &c,
        "PATCH /apis/apps/v1/namespaces/default/daemonsets/a/status",
        MERGE,
        patch,
    )
    .await
    .json();
    assert_eq!(
        patched["metadata"]["annotations"],
        created["metadata"]["annotations"]
    );
}

#[tokio::test]
async fn the_valid_values_of_a_capacity_differ_in_whole_units() {
    let c = start_apiserver().await;
    let capacity =
        json!({"value": "1", "requestPolicy": {"default": "1", "validValues": ["100m", "1"]}});
    let device =
        json!({"name": "a", "allowMultipleAllocations": true, "capacity": {"a": capacity}});
    let slice = json!({"metadata": {"name": "a"}, "spec": {"driver": "a", "nodeName": "a",
        "pool": {"name": "a", "resourceSliceCount": 1}, "devices": [device]}});
    let refused = send(
        &c,
        "POST /apis/resource.k8s.io/v1/resourceslices",
        JSON,
        slice,
    )
    .await
    .json();
    assert_eq!(
        refused["details"]["causes"][0]["reason"],
        "FieldValueDuplicate"
    );
}

#[tokio::test]
async fn a_spec_that_a_scale_creates_has_its_defaults() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    let mut bare = widget("a", json!({}));
    let spec = send(&c, &format!("POST {WIDGETS}?dryRun=All"), JSON, &bare)
        .await
        .json()["spec"]
        .take();
    assert_ne!(spec, json!({}));
    bare.as_object_mut().expect("an object").remove("spec");
    send(&c, &format!("POST {WIDGETS}"), JSON, bare).await;
    send(
        &c,
        &format!("PATCH {WIDGETS}/a/scale"),
        MERGE,
        json!({"spec": {"replicas": 2}}),
    )
    .await;
    let mut expected = spec;
    expected["replicas"] = 2.into();
    assert_eq!(
        send(&c, &format!("GET {WIDGETS}/a"), JSON, "").await.json()["spec"],
        expected
    );
}

#[tokio::test]
async fn an_address_in_a_status_gets_a_warning_unless_it_is_canonical() {
    let c = start_apiserver().await;
    let pods = create_pod_a(&c).await;
    let services = "/api/v1/namespaces/default/services";
    let ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    for (collection, spec) in [
        (
            services,
            json!({"type": "LoadBalancer", "ports": [{"port": 8080}]}),
        ),
        (ingresses, json!({"rules": [{}]})),
    ] {
        let object = json!({"metadata": {"name": "a"}, "spec": spec});
        send(&c, &format!("POST {collection}"), JSON, object).await;
    }
    for (ip, warnings) in [("FD00:0::1", 1), ("fd00::1", 0)] {
        let of_balancer = json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
        let of_pod = json!({"podIP": ip, "podIPs": [{"ip": ip}]});
        for (collection, status) in [
            (pods, &of_pod),
            (services, &of_balancer),
            (ingresses, &of_balancer),
        ] {
            let line = format!("PATCH {collection}/a/status");
            let answer = send(&c, &line, MERGE, json!({"status": status})).await;
            assert_eq!(
                (answer.status, warning_count(&answer)),
                (200, warnings),
                "{line}"
            );
        }
    }
}
