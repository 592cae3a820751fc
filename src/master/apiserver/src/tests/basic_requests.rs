//! Tests the basics of the REST API against a server on the loopback interface with an in-memory
//! store: watches, paging, credentials, invalid input and finalizers.

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_pki::{Ca, CertificateProfile};
use kontiki_reconcile::{Client, ListParams, WatchEvent, WatchParams};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::WAIT;
use super::{CONFIGMAPS, DEADLINE, configmap, start_apiserver};

#[tokio::test]
async fn watches_see_each_write_of_an_object() {
    let c = start_apiserver().await;
    let list = c.send_as_admin(Method::GET, CONFIGMAPS, Value::Null).await;
    let revision = list.json()["metadata"]["resourceVersion"].clone();
    let revision = revision.as_str().expect("a revision");

    let created = c
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let a = created.json();
    assert_eq!(a["metadata"]["managedFields"][0]["manager"], "test");
    let path = format!("{CONFIGMAPS}/a");
    assert_eq!(
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json(),
        a
    );
    assert_eq!(
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
            .await
            .status,
        409
    );

    let same = c.send_as_admin(Method::PUT, &path, a.clone()).await;
    assert_eq!(
        same.json(),
        a,
        "an update that changes nothing writes nothing"
    );
    let patched = c
        .send_as_admin(Method::PATCH, &path, json!({"data": {"y": "2"}}))
        .await;
    assert_eq!(patched.json()["data"], json!({"x": "1", "y": "2"}));
    let stale = c.send_as_admin(Method::PUT, &path, a).await;
    assert_eq!(stale.json()["reason"], "Conflict");
    assert_eq!(
        c.send_as_admin(Method::DELETE, &path, Value::Null)
            .await
            .json()["status"],
        "Success"
    );
    assert_eq!(
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status,
        404
    );

    let watch = format!("{CONFIGMAPS}?watch=1&timeoutSeconds=1&resourceVersion={revision}");
    let observed = c.send_as_admin(Method::GET, &watch, Value::Null).await;
    let events: Vec<Value> = observed
        .body
        .split(|b| *b == b'\n')
        .filter(|l| !l.is_empty())
        .map(|l| serde_json::from_slice(l).expect("an event"))
        .collect();
    let types: Vec<&str> = events.iter().filter_map(|e| e["type"].as_str()).collect();
    assert_eq!(types, ["ADDED", "MODIFIED", "DELETED"]);
    let expired = format!("{CONFIGMAPS}?watch=1&resourceVersion=1&resourceVersionMatch=Exact");
    assert_eq!(
        c.send_as_admin(Method::GET, &expired, Value::Null)
            .await
            .status,
        422
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn warnings_and_errors_are_bounded() {
    let c = start_apiserver().await;
    c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await;
    let mut operation = json!({"op": "add", "path": "/data/y", "value": "1"});
    let unknown = |i: usize| (format!("unknown{i}"), json!(1));
    let fields = operation.as_object_mut().expect("an object");
    fields.extend((0..50_000).map(unknown));
    let request = Request::patch(format!("{CONFIGMAPS}/a"))
        .header("host", "localhost")
        .header("content-type", "application/json-patch+json")
        .body(Full::new(json!([operation]).to_string().into()))
        .expect("a request");
    let mut sender = c.connect(Some(&c.admin_identity())).await;
    let response = tokio::time::timeout(DEADLINE, sender.send_request(request)).await;
    let response = response.expect("in time").expect("an answer");
    let warnings = response.headers().get_all("warning").iter();
    let bytes: usize = warnings.map(http::HeaderValue::len).sum();
    assert!(bytes < 16 << 10, "{bytes}");

    let mut invalid = configmap("b");
    let labels = (0..50_000).map(|i| (format!("/{i}"), json!("")));
    invalid["metadata"]["labels"] = Value::Object(labels.collect());
    let refused = c.send_as_admin(Method::POST, CONFIGMAPS, invalid);
    let refused = tokio::time::timeout(DEADLINE, refused).await;
    let refused = refused.expect("in time");
    assert_eq!(refused.status, 422);
    assert!(refused.body.len() < 2 << 20, "{}", refused.body.len());
    c.tasks.stop().await;
}

#[tokio::test]
async fn subresources_are_validated() {
    let c = start_apiserver().await;
    let path = "/api/v1/namespaces/default";
    let mut namespace = c.send_as_admin(Method::GET, path, Value::Null).await.json();
    namespace["spec"]["finalizers"] = json!(["??bad"]);
    let finalize = format!("{path}/finalize");
    let finalized = c.send_as_admin(Method::PUT, &finalize, namespace).await;
    assert_eq!(finalized.status, 422);

    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let deployment = json!({"metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let created = c.send_as_admin(Method::POST, deployments, deployment).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    let path = format!("{deployments}/d/scale");
    for (name, namespace, want) in [
        ("other", "default", 400),
        ("d", "other", 400),
        ("d", "default", 200),
    ] {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale",
            "metadata": {"name": name, "namespace": namespace}, "spec": {"replicas": 2}});
        let scaled = c.send_as_admin(Method::PUT, &path, scale).await;
        assert_eq!(scaled.status, want, "{name} {namespace}: {:?}", scaled.body);
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_binding_assigns_its_pod() {
    let c = start_apiserver().await;
    let namespace = "/api/v1/namespaces/default";
    let account = json!({"metadata": {"name": "default"}});
    c.send_as_admin(
        Method::POST,
        &format!("{namespace}/serviceaccounts"),
        account,
    )
    .await;
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "node-1"}});
    for (plural, object) in [("pods", pod), ("bindings", binding)] {
        let created = c
            .send_as_admin(Method::POST, &format!("{namespace}/{plural}"), object)
            .await;
        assert_eq!(created.status, 201, "{:?}", created.body);
    }
    let bound = c
        .send_as_admin(Method::GET, &format!("{namespace}/pods/p"), Value::Null)
        .await;
    assert_eq!(bound.json()["spec"]["nodeName"], "node-1");
    c.tasks.stop().await;
}

#[tokio::test]
async fn components_are_healthy_while_their_leases_are_renewed() {
    let c = start_apiserver().await;
    let now = kontiki_api::object::micro_time_text(jiff::Timestamp::now());
    for (name, renewed) in [
        ("kube-scheduler", now.as_str()),
        ("kube-controller-manager", "2020-01-01T00:00:00.000000Z"),
    ] {
        let spec = json!({"renewTime": renewed, "leaseDurationSeconds": 600});
        let lease = json!({"metadata": {"name": name}, "spec": spec});
        let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
        assert_eq!(c.send_as_admin(Method::POST, path, lease).await.status, 201);
    }
    let get = async |path: &str| {
        let path = format!("/api/v1/componentstatuses{path}");
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json()
    };
    assert_eq!(get("").await["items"].as_array().map(Vec::len), Some(3));
    for (name, status) in [
        ("/scheduler", "True"),
        ("/etcd-0", "True"),
        ("/controller-manager", "False"),
    ] {
        assert_eq!(get(name).await["conditions"][0]["status"], status, "{name}");
    }
    assert_eq!(get("/other").await["reason"], "NotFound");
    c.tasks.stop().await;
}

#[tokio::test]
async fn pages_of_a_list_show_one_snapshot() {
    let c = start_apiserver().await;
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap(name))
            .await;
    }
    let page = c
        .send_as_admin(Method::GET, &format!("{CONFIGMAPS}?limit=2"), Value::Null)
        .await
        .json();
    assert_eq!(page["metadata"]["remainingItemCount"], 3);
    assert_eq!(
        page["items"][0].get("kind"),
        None,
        "items of a list name no kind"
    );
    c.send_as_admin(Method::DELETE, &format!("{CONFIGMAPS}/d"), Value::Null)
        .await;
    let token = page["metadata"]["continue"].as_str().expect("a token");
    let rest = c
        .send_as_admin(
            Method::GET,
            &format!("{CONFIGMAPS}?continue={token}"),
            Value::Null,
        )
        .await
        .json();
    let items = rest["items"].as_array().expect("items");
    let shown: Vec<&str> = items
        .iter()
        .filter_map(|i| i["metadata"]["name"].as_str())
        .collect();
    assert_eq!(
        shown,
        ["c", "d", "e"],
        "the deleted one is still in the snapshot"
    );
    assert_eq!(
        rest["metadata"]["resourceVersion"],
        page["metadata"]["resourceVersion"]
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn invalid_credentials_are_refused() {
    let c = start_apiserver().await;
    let anonymous = c.send(None, Method::GET, CONFIGMAPS, "").await;
    assert_eq!(
        (anonymous.status, anonymous.json()["reason"].clone()),
        (403, json!("Forbidden"))
    );
    assert_eq!(c.send(None, Method::GET, "/readyz", "").await.body, "ok");
    let foreign = Ca::create("other").expect("a CA");
    let identity = foreign
        .issue(&CertificateProfile::client(
            "kubernetes-admin",
            "system:masters",
        ))
        .expect("a certificate");
    // The CA of the certificate is not among the acceptable issuers; the client sends it all the
    // same.
    let response = c.send(Some(&identity), Method::GET, CONFIGMAPS, "").await;
    assert_eq!(response.status, 401);
    assert_eq!(response.json()["message"], "Unauthorized");
    let user = c
        .pki
        .ca()
        .issue(&CertificateProfile::client("jane", "people"))
        .expect("a certificate");
    let jane = c.send(Some(&user), Method::GET, CONFIGMAPS, "").await;
    assert_eq!(
        jane.json()["message"],
        "configmaps is forbidden: User \"jane\" cannot list resource \"configmaps\" in API group \"\" in the namespace \"default\""
    );
    assert_eq!(
        c.send(Some(&user), Method::GET, "/apis", "").await.status,
        200
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn invalid_input_is_refused_with_upstreams_messages() {
    let c = start_apiserver().await;
    let strict = format!("{CONFIGMAPS}?fieldValidation=Strict");
    let mut unknown = configmap("a");
    unknown["nope"] = 1.into();
    let e = c.send_as_admin(Method::POST, &strict, unknown).await.json();
    assert_eq!(
        (e["code"].clone(), e["reason"].clone()),
        (json!(400), json!("BadRequest"))
    );
    let warned = c.send_as_admin(Method::POST, CONFIGMAPS, {
        let mut v = configmap("warned");
        v["nope"] = 1.into();
        v
    });
    assert_eq!(
        warned.await.headers["warning"],
        "299 - \"unknown field \\\"nope\\\"\""
    );
    // The error of a patch does not contain the object.
    let patch = format!("{CONFIGMAPS}/warned?fieldValidation=Strict");
    let e = c
        .send_as_admin(Method::PATCH, &patch, json!({"nope": 1}))
        .await;
    let message = e.json()["message"].as_str().unwrap_or_default().to_owned();
    let want = "patch: Invalid value: strict decoding error: unknown field \"nope\"";
    assert!(e.status == 422 && message.ends_with(want), "{message}");
    assert_eq!(
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap("Bad_Name"))
            .await
            .status,
        422
    );
    assert_eq!(
        c.send(Some(&c.admin_identity()), Method::POST, CONFIGMAPS, "{")
            .await
            .status,
        400
    );
    let mut large = configmap("large");
    large["data"]["x"] = "x".repeat(1_100_000).into();
    let e = c
        .send_as_admin(Method::POST, CONFIGMAPS, large.clone())
        .await;
    assert_eq!(e.status, 422, "a config map holds 1 MiB");
    let huge = c
        .send(
            Some(&c.admin_identity()),
            Method::POST,
            CONFIGMAPS,
            vec![b' '; 3 << 20 | 1],
        )
        .await;
    assert_eq!(huge.json()["reason"], "RequestEntityTooLarge");
    assert_eq!(
        c.send_as_admin(
            Method::POST,
            "/api/v1/namespaces/none/configmaps",
            configmap("a")
        )
        .await
        .status,
        404
    );
    assert_eq!(
        c.send_as_admin(Method::GET, "/api/v1/nothing", Value::Null)
            .await
            .status,
        404
    );
    assert_eq!(
        c.send_as_admin(Method::PATCH, CONFIGMAPS, json!({}))
            .await
            .status,
        405
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn failed_handshakes_leave_no_connections() {
    let c = start_apiserver().await;
    for n in [0, 1, 5, 40] {
        let mut tcp = c.connect_tcp().await;
        let hello = [0x16, 3, 1, 2, 0]
            .into_iter()
            .chain(std::iter::repeat(1))
            .take(n)
            .collect::<Vec<u8>>();
        tcp.write_all(&hello).await.expect("written");
        tcp.shutdown().await.expect("closed");
        let mut rest = Vec::new();
        drop(tcp.read_to_end(&mut rest).await);
    }
    let are_closed = async || c.metrics.encode().contains("apiserver_connections 0\n");
    WAIT.until("all connections are closed", are_closed).await;
    assert!(
        c.metrics
            .encode()
            .contains("apiserver_tls_handshake_errors_total 4")
    );
    assert_eq!(c.send(None, Method::GET, "/livez", "").await.status, 200);
    c.tasks.stop().await;
}

#[tokio::test]
async fn in_process_watches_see_writes() {
    let c = start_apiserver().await;
    // `loop` is the field manager of the client's writes.
    let client = Client::new(c.server.in_process.clone(), "loop");
    let page = c
        .server
        .in_process
        .list(known::configmaps(), ListParams::default())
        .await
        .expect("a list");
    let params = WatchParams {
        resource_version: page.resource_version,
        ..WatchParams::default()
    };
    let mut watch = c
        .server
        .in_process
        .watch(known::configmaps(), params)
        .await
        .expect("a watch");
    let created = client
        .create(known::configmaps(), "default", &configmap("a"))
        .await
        .expect("created");
    let event = tokio::time::timeout(DEADLINE, watch.next())
        .await
        .expect("in time")
        .expect("an event");
    let WatchEvent::Added(bytes) = event else {
        panic!("{event:?}")
    };
    assert_eq!(
        serde_json::from_slice::<Value>(&bytes).expect("JSON"),
        created
    );
    let again = client
        .create(known::configmaps(), "default", &configmap("a"))
        .await;
    assert!(again.expect_err("it exists").is_already_exists());
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_error_for_an_expired_continue_token_contains_a_new_token() {
    let c = start_apiserver().await;
    for name in ["a", "b", "c"] {
        c.send_as_admin(Method::POST, CONFIGMAPS, configmap(name))
            .await;
    }
    let page = c
        .send_as_admin(Method::GET, &format!("{CONFIGMAPS}?limit=1"), Value::Null)
        .await
        .json();
    let token = page["metadata"]["continue"].as_str().expect("a token");
    c.send_as_admin(Method::POST, CONFIGMAPS, configmap("d"))
        .await;
    let now = c.store.applied_revision();
    c.store.compact(now).await.expect("compacted");
    let expired = c
        .send_as_admin(
            Method::GET,
            &format!("{CONFIGMAPS}?continue={token}"),
            Value::Null,
        )
        .await
        .json();
    assert_eq!(
        (expired["code"].clone(), expired["reason"].clone()),
        (json!(410), json!("Expired"))
    );
    let token = expired["metadata"]["continue"]
        .as_str()
        .expect("another token");
    let rest = c
        .send_as_admin(
            Method::GET,
            &format!("{CONFIGMAPS}?continue={token}"),
            Value::Null,
        )
        .await
        .json();
    let items = rest["items"].as_array().expect("items");
    let shown: Vec<&str> = items
        .iter()
        .filter_map(|i| i["metadata"]["name"].as_str())
        .collect();
    assert_eq!(shown, ["b", "c", "d"], "the rest in its current state");
    c.tasks.stop().await;
}

#[tokio::test]
async fn tokens_are_valid_while_their_service_account_exists() {
    let c = start_apiserver().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "bot"}});
    assert_eq!(
        c.send_as_admin(Method::POST, accounts, account)
            .await
            .status,
        201
    );
    let request =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let response = c
        .send_as_admin(Method::POST, &format!("{accounts}/bot/token"), request)
        .await
        .json();
    let token = response["status"]["token"]
        .as_str()
        .expect("a token")
        .to_owned();
    let request_with = async |token: String| {
        let request = Request::get("/api/v1/pods")
            .header("host", "localhost")
            .header("authorization", format!("Bearer {token}"))
            .body(Full::new(Bytes::new()))
            .expect("a request");
        let response = c
            .connect(None)
            .await
            .send_request(request)
            .await
            .expect("an answer");
        let status = response.status().as_u16();
        (
            status,
            response
                .into_body()
                .collect()
                .await
                .expect("a body")
                .to_bytes(),
        )
    };
    let (status, body) = request_with(token.clone()).await;
    assert_eq!(status, 403);
    assert!(String::from_utf8_lossy(&body).contains("system:serviceaccount:default:bot"));
    let (mut forged, last) = (token.clone(), token.len() - 10);
    forged.replace_range(
        last..=last,
        if &token[last..=last] == "A" { "B" } else { "A" },
    );
    assert_eq!(request_with(forged).await.0, 401);
    c.send_as_admin(Method::DELETE, &format!("{accounts}/bot"), Value::Null)
        .await;
    assert_eq!(request_with(token).await.0, 401);
    c.tasks.stop().await;
}

#[tokio::test]
async fn finalizers_delay_the_deletion_of_objects_and_namespaces() {
    let c = start_apiserver().await;
    let mut with_finalizer = configmap("held");
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/f"]);
    c.send_as_admin(Method::POST, CONFIGMAPS, with_finalizer)
        .await;
    let path = format!("{CONFIGMAPS}/held");
    let marked = c
        .send_as_admin(Method::DELETE, &path, Value::Null)
        .await
        .json();
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status,
        200
    );
    c.send_as_admin(
        Method::PATCH,
        &path,
        json!({"metadata": {"finalizers": null}}),
    )
    .await;
    assert_eq!(
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status,
        404
    );

    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}});
    c.send_as_admin(Method::POST, "/api/v1/namespaces", namespace)
        .await;
    let terminating = c
        .send_as_admin(Method::DELETE, "/api/v1/namespaces/n", Value::Null)
        .await
        .json();
    assert_eq!(terminating["status"]["phase"], "Terminating");
    let late = c
        .send_as_admin(
            Method::POST,
            "/api/v1/namespaces/n/configmaps",
            configmap("a"),
        )
        .await
        .json();
    assert_eq!(
        late["details"]["causes"][0]["reason"],
        "NamespaceTerminating"
    );
    let mut empty = terminating;
    empty["spec"] = json!({});
    assert_eq!(
        c.send_as_admin(Method::PUT, "/api/v1/namespaces/n/finalize", empty)
            .await
            .status,
        200
    );
    assert_eq!(
        c.send_as_admin(Method::GET, "/api/v1/namespaces/n", Value::Null)
            .await
            .status,
        404
    );
    assert_eq!(
        c.send_as_admin(Method::DELETE, "/api/v1/namespaces/default", Value::Null)
            .await
            .status,
        403
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_pages_of_a_long_list_keep_their_objects_and_counts_while_others_come_and_go() {
    use kontiki_api::catalogue::known;
    let c = start_apiserver().await;
    let client = Client::new(c.server.in_process.clone(), "test");
    let create = async |name: String| {
        let object = json!({"metadata": {"name": name, "labels": {"a": "b"}}});
        client
            .create(known::configmaps(), "default", &object)
            .await
            .expect("created");
    };
    let names = Vec::from_iter((0..1200).map(|n| format!("o-{n:04}")));
    futures::future::join_all(names.iter().cloned().map(create)).await;
    let page = async |selector: &str, token: &Value| {
        let token = token.as_str().unwrap_or_default();
        let path = format!("{CONFIGMAPS}?limit=50&labelSelector={selector}&continue={token}");
        c.send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json()
    };
    let firsts = [
        ("", page("", &Value::Null).await),
        ("a", page("a", &Value::Null).await),
    ];
    // More new objects in a row than a page reads ahead, and a gap.
    futures::future::join_all((0..1100).map(|n| create(format!("o-0060-{n}")))).await;
    for name in &names[100..160] {
        let options = kontiki_reconcile::DeleteOptions::default();
        client
            .delete(known::configmaps(), "default", name, &options)
            .await
            .expect("deleted");
    }
    for (selector, mut current) in firsts {
        let mut listed = Vec::new();
        loop {
            let items = current["items"].as_array().expect("a list").iter();
            listed.extend(items.map(|o| kontiki_api::object::name(o).to_owned()));
            let metadata = &current["metadata"];
            if metadata["continue"].as_str().is_none_or(str::is_empty) {
                break;
            }
            let remaining = selector
                .is_empty()
                .then_some((names.len() - listed.len()) as u64);
            assert_eq!(metadata["remainingItemCount"].as_u64(), remaining);
            current = page(selector, &metadata["continue"]).await;
        }
        assert_eq!(listed, names, "{selector}");
    }
    c.tasks.stop().await;
}

/// The steps of upstream's conformance spec "CRUD Tests resource.k8s.io/v1 DeviceTaintRule".
#[tokio::test]
async fn a_device_taint_rule_has_all_verbs_and_a_status() {
    const RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";
    let c = start_apiserver().await;
    let send = async |method, suffix: &str, body| {
        let response = c
            .send_as_admin(method, &format!("{RULES}{suffix}"), body)
            .await;
        assert!(response.status < 300, "{}", response.json());
        response.json()
    };
    let status = json!({"conditions": [{"type": "EvictionInProgress", "status": "False",
        "reason": "NotStarted", "lastTransitionTime": "2020-01-01T00:00:00Z"}]});
    let rule = json!({"apiVersion": "resource.k8s.io/v1", "kind": "DeviceTaintRule", "status": status,
        "metadata": {"name": "r", "labels": {"a": "b"}}, "spec": {"taint": {"key": "k", "effect": "None"}}});
    let mut stored = send(Method::POST, "", rule.clone()).await;
    assert!(stored["spec"]["taint"]["timeAdded"].is_string());
    assert_eq!(stored["status"], json!({}));
    assert_eq!(send(Method::GET, "/r", Value::Null).await, stored);

    stored["spec"]["taint"]["effect"] = "NoSchedule".into();
    stored["status"] = status.clone();
    let updated = send(Method::PUT, "/r", stored).await;
    assert_eq!(updated["metadata"]["generation"], 2);
    assert_eq!(updated["status"], json!({}));
    let patch = json!({"metadata": {"labels": {"a": "c"}}, "spec": {"taint": {"key": "l"}}, "status": status});
    let patched = send(Method::PATCH, "/r/status", patch).await;
    assert_eq!(patched["status"]["conditions"][0]["reason"], "NotStarted");
    assert_eq!(patched["spec"], updated["spec"]);
    assert_eq!(patched["metadata"]["generation"], 2);
    let listed = send(Method::GET, "?labelSelector=a%3Db", Value::Null).await;
    assert_eq!(listed["items"][0]["metadata"], patched["metadata"]);

    let deleted = send(Method::DELETE, "/r", Value::Null).await;
    assert_eq!(deleted["kind"], "DeviceTaintRule");
    send(Method::POST, "", rule).await;
    send(Method::DELETE, "?labelSelector=a%3Db", Value::Null).await;
    assert_eq!(send(Method::GET, "", Value::Null).await["items"], json!([]));
}
