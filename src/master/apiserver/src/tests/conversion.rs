//! Tests conversion webhooks, and custom resources that were stored under an older
//! CustomResourceDefinition, against an API server with an in-memory store and a local webhook
//! server.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use kontiki_json::{Value, json};

use super::requests::{APPLY, send};
use super::webhooks::FakeWebhookServer;
use super::{DEADLINE, TestApiServer, start_apiserver, start_on_store};

const DEFINITION: &str =
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/hosts.example.com";
const V1: &str = "/apis/example.com/v1/namespaces/default/hosts";
const V2: &str = "/apis/example.com/v2/namespaces/default/hosts";

/// The webhook's response to a ConversionReview. Objects have `hostPort` in v1, and `host` and
/// `port` in v2.
pub(super) async fn conversion_response(path: &str, review: &Value) -> Value {
    let request = &review["request"];
    let desired = request["desiredAPIVersion"].as_str().expect("a version");
    let objects = request["objects"].as_array().expect("a list").iter();
    let convert = |object: &Value| {
        let mut object = object.clone();
        assert_ne!(object["apiVersion"], desired);
        object["apiVersion"] = desired.into();
        let fields = object.as_object_mut().expect("an object");
        if desired.ends_with("v2") {
            let joined = fields.remove("hostPort").unwrap_or_default();
            if let Some((host, port)) = joined.as_str().and_then(|t| t.split_once(':')) {
                fields.insert("host".into(), host.into());
                fields.insert("port".into(), port.into());
            }
        } else if let (Some(Value::String(host)), Some(Value::String(port))) =
            (fields.remove("host"), fields.remove("port"))
        {
            fields.insert("hostPort".into(), format!("{host}:{port}").into());
        }
        object["metadata"]["labels"]["converted"] = "true".into();
        object
    };
    let mut response = json!({"uid": request["uid"], "result": {"status": "Success"}});
    let mut converted: Vec<Value> = objects.map(convert).collect();
    match path {
        "/convert" => {}
        "/hang" => std::future::pending().await,
        "/uid" => response["uid"] = "other".into(),
        "/large" => response["padding"] = " ".repeat(17 << 20).into(),
        "/lose" => drop(converted.pop()),
        "/rename" => converted[0]["metadata"]["name"] = "other".into(),
        "/refuse" => response["result"] = json!({"status": "Failure", "message": "no way"}),
        other => panic!("there is no webhook {other}"),
    }
    response["convertedObjects"] = converted.into();
    json!({"apiVersion": review["apiVersion"], "kind": "ConversionReview", "response": response})
}

/// The definition of `hosts`, converted by the webhook at `path`. `storage` is the index of its
/// storage version: 0 for v1, 1 for v2.
fn definition(hooks: &FakeWebhookServer, path: &str, storage: usize) -> Value {
    let version = |i: usize, fields: &[&str]| {
        let properties = fields
            .iter()
            .map(|f| (f.to_string(), json!({"type": "string"})));
        let properties: kontiki_json::Map = properties.collect();
        let selectable = fields.iter().map(|f| json!({"jsonPath": format!(".{f}")}));
        json!({
            "name": format!("v{}", i + 1), "served": true, "storage": i == storage,
            "schema": {"openAPIV3Schema": {"type": "object", "required": [fields[0]], "properties": properties}},
            "selectableFields": selectable.collect::<Vec<_>>(),
        })
    };
    let client = json!({"url": format!("{}{path}", hooks.url), "caBundle": STANDARD.encode(hooks.ca.cert_pem())});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": client});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "hosts.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "hosts", "kind": "Host"},
            "versions": [version(0, &["hostPort"]), version(1, &["host", "port"])],
            "conversion": {"strategy": "Webhook", "webhook": webhook},
        },
    })
}

async fn create_definition(c: &TestApiServer, definition: Value) {
    let definitions = DEFINITION.rsplit_once('/').expect("a path").0;
    let created = c.send_as_admin(Method::POST, definitions, definition).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    assert!(created.headers.get("warning").is_none());
    let served =
        async { while c.send_as_admin(Method::GET, V1, Value::Null).await.status != 200 {} };
    let served = tokio::time::timeout(DEADLINE, served).await;
    served.expect("the definition is established");
}

/// Changes the spec of the definition.
async fn update_definition(c: &TestApiServer, change: impl Fn(&mut Value)) {
    let mut definition = c
        .send_as_admin(Method::GET, DEFINITION, Value::Null)
        .await
        .json();
    change(&mut definition["spec"]);
    let changed = c.send_as_admin(Method::PUT, DEFINITION, definition).await;
    assert_eq!(changed.status, 200, "{:?}", changed.body);
}

fn host(name: &str, host_port: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Host", "metadata": {"name": name}, "hostPort": host_port})
}

async fn create(c: &TestApiServer, object: Value) -> Value {
    let created = c.send_as_admin(Method::POST, V1, object).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    created.json()
}

/// The names in a list.
fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().into_iter().flatten();
    items
        .filter_map(|o| o["metadata"]["name"].as_str())
        .collect()
}

/// The events of a watch that ends after a second.
async fn watch_events(c: &TestApiServer, path: &str) -> Vec<Value> {
    let observed = c.send_as_admin(Method::GET, path, Value::Null).await;
    let lines = observed
        .body
        .split(|b| *b == b'\n')
        .filter(|l| !l.is_empty());
    let events = lines.map(|l| serde_json::from_slice(l).expect("an event"));
    events.collect()
}

#[tokio::test]
async fn every_request_gets_objects_in_its_version() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let second = start_on_store(c.store.clone()).await;
    create_definition(&c, definition(&hooks, "/convert", 0)).await;
    let created = create(&c, host("a", "x:1")).await;
    create(&c, host("b", "y:2")).await;
    assert_eq!(
        hooks.call_count("/convert"),
        0,
        "the storage version needs no webhook"
    );

    let list = c.send_as_admin(Method::GET, V2, Value::Null).await.json();
    assert_eq!(
        hooks.call_count("/convert"),
        1,
        "a list is converted in one call"
    );
    assert_eq!(names(&list), ["a", "b"]);
    let a = c
        .send_as_admin(Method::GET, &format!("{V2}/a"), Value::Null)
        .await
        .json();
    assert_eq!(a, list["items"][0]);
    assert_eq!(
        (&a["host"], &a["port"], &a["hostPort"]),
        (&"x".into(), &"1".into(), &Value::Null)
    );
    assert_eq!(a["metadata"]["uid"], created["metadata"]["uid"]);
    for (path, selected) in [
        (format!("{V2}?fieldSelector=host%3Dy"), vec!["b"]),
        (
            format!("{V2}?labelSelector=converted%3Dtrue"),
            vec!["a", "b"],
        ),
        (format!("{V1}?labelSelector=converted%3Dtrue"), vec![]),
        (format!("{V1}?fieldSelector=hostPort%3Dx:1"), vec!["a"]),
    ] {
        let list = c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        assert_eq!(names(&list), selected, "{path}");
    }
    assert_eq!(
        hooks.call_count("/convert"),
        1,
        "objects are converted once"
    );
    let path = format!("{V2}/a");
    let elsewhere = second.send_as_admin(Method::GET, &path, Value::Null).await;
    assert_eq!(elsewhere.json(), a);

    // Validated in the version of the request, and stored in the other one.
    let refused =
        json!({"apiVersion": "example.com/v2", "kind": "Host", "metadata": {"name": "c"}});
    assert_eq!(c.send_as_admin(Method::POST, V2, refused).await.status, 422);
    let patched = c
        .send_as_admin(Method::PATCH, &format!("{V2}/a"), json!({"port": "3"}))
        .await;
    assert_eq!(patched.json()["port"], "3", "{:?}", patched.body);
    let a = c
        .send_as_admin(Method::GET, &format!("{V1}/a"), Value::Null)
        .await
        .json();
    assert_eq!(a["hostPort"], "x:3");
    let applied = json!({"apiVersion": "example.com/v2", "kind": "Host", "host": "z", "port": "4"});
    let line = format!("PATCH {V2}/a?fieldManager=m&force=true");
    let applied = send(&c, &line, APPLY, applied).await.json();
    assert_eq!(
        (&applied["host"], &applied["port"]),
        (&"z".into(), &"4".into()),
        "{applied}"
    );

    assert_eq!(
        c.send_as_admin(Method::DELETE, &format!("{V2}/b"), Value::Null)
            .await
            .status,
        200
    );
    let revision = list["metadata"]["resourceVersion"]
        .as_str()
        .expect("a revision");
    let watch = format!("{V2}?watch=1&timeoutSeconds=1&resourceVersion={revision}&fieldSelector=");
    let observed = watch_events(&c, &format!("{watch}host%3Dx")).await;
    let types: Vec<&Value> = observed.iter().map(|e| &e["type"]).collect();
    // The object no longer matches the selector after its host changes.
    assert_eq!(types, ["MODIFIED", "DELETED"]);
    assert_eq!(observed[0]["object"]["port"], "3");
    let observed = watch_events(&second, &format!("{watch}host%3Dy")).await;
    assert_eq!(observed.len(), 1);
    assert_eq!(
        (&observed[0]["type"], &observed[0]["object"]["host"]),
        (&"DELETED".into(), &"y".into())
    );
    for c in [c, second] {
        c.tasks.stop().await;
    }
}

#[tokio::test]
async fn managers_own_fields_by_the_names_of_their_version() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let mut optional = definition(&hooks, "/convert", 0);
    for i in 0..2 {
        let schema = &mut optional["spec"]["versions"][i]["schema"]["openAPIV3Schema"];
        schema["required"].take();
        schema["properties"]["tls"] =
            json!({"type": "object", "properties": {"secret": {"type": "string"}}});
    }
    create_definition(&c, optional).await;
    let apply = async |manager: &str, collection: &str, mut config: Value| {
        let version = if collection == V1 { "v1" } else { "v2" };
        config["apiVersion"] = format!("example.com/{version}").into();
        config["kind"] = "Host".into();
        config["metadata"] = json!({"name": "a"});
        let line = format!("PATCH {collection}/a?fieldManager={manager}");
        send(&c, &line, APPLY, config).await.json()
    };
    let split = |port: &str| json!({"host": "x", "port": port});
    apply("one", V1, json!({"hostPort": "x:1"})).await;
    let refused = apply("two", V2, split("2")).await;
    assert_eq!(refused["details"]["causes"][0]["field"], ".hostPort");

    // A field stays while a manager of any version owns it.
    apply("two", V2, split("1")).await;
    assert_eq!(apply("two", V2, json!({})).await["host"], "x");
    // A manager that moves to another version gives up what it no longer sends.
    let left = apply("one", V2, json!({})).await;
    assert_eq!(
        (&left["kind"], &left["host"]),
        (&"Host".into(), &Value::Null)
    );

    // An update takes a field from a manager of another version.
    apply("one", V1, json!({"hostPort": "x:1"})).await;
    c.send_as_admin(Method::PATCH, &format!("{V2}/a"), json!({"port": "3"}))
        .await;
    let changed = apply("two", V1, json!({"hostPort": "x:4"})).await;
    let causes = changed["details"]["causes"].as_array().expect("a conflict");
    assert_eq!((causes.len(), &causes[0]["field"]), (1, &".port".into()));

    // An applied map outlasts its fields.
    apply("three", V2, json!({"tls": {"secret": "s"}})).await;
    apply("four", V1, json!({"hostPort": "x:3"})).await;
    assert_eq!(
        apply("three", V2, json!({"tls": {}})).await["tls"],
        json!({})
    );

    // The managers of a version that is no longer served still own their fields.
    update_definition(&c, |spec| spec["versions"][0]["served"] = false.into()).await;
    let hidden =
        async { while c.send_as_admin(Method::GET, V1, Value::Null).await.status != 404 {} };
    tokio::time::timeout(DEADLINE, hidden)
        .await
        .expect("v1 is gone");
    let refused = apply("two", V2, json!({"host": "y"})).await;
    assert_eq!(refused["details"]["causes"][0]["field"], ".hostPort");
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_list_has_the_type_that_the_version_of_its_manager_gives_it() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let mut plain = definition(&hooks, "/convert", 1);
    plain["spec"]["conversion"].take();
    for (i, list_type) in ["atomic", "set"].into_iter().enumerate() {
        let schema = &mut plain["spec"]["versions"][i]["schema"]["openAPIV3Schema"];
        schema["required"].take();
        schema["properties"]["aliases"] = json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": list_type});
    }
    let fields = &mut plain["spec"]["versions"][1]["schema"]["openAPIV3Schema"]["properties"];
    fields["ports"] = fields["aliases"].clone();
    create_definition(&c, plain).await;
    let apply = async |manager: &str, version: &str, mut config: Value| {
        config["apiVersion"] = format!("example.com/{version}").into();
        config["kind"] = "Host".into();
        config["metadata"] = json!({"name": "a"});
        let collection = V1.replace("/v1/", &format!("/{version}/"));
        let line = format!("PATCH {collection}/a?fieldManager={manager}");
        send(&c, &line, APPLY, config).await.json()
    };
    apply("one", "v1", json!({"aliases": ["a"]})).await;
    let refused = apply("two", "v2", json!({"aliases": ["b"]})).await;
    assert_eq!(refused["details"]["causes"][0]["field"], ".aliases");

    // `host` and `ports` exist only in v2.
    apply("two", "v2", json!({"host": "x", "ports": ["1", "2"]})).await;
    let left = apply("two", "v2", json!({"host": "x", "ports": ["1"]})).await;
    assert_eq!(left["ports"], json!(["1"]));
    let moved = apply("one", "v2", json!({})).await;
    assert_eq!(
        (&moved["host"], &moved["aliases"]),
        (&"x".into(), &Value::Null)
    );

    // The managers of a version that was removed keep their fields, and can move to another one.
    apply("one", "v1", json!({"aliases": ["a"]})).await;
    update_definition(&c, |spec| spec["versions"] = json!([spec["versions"][1]])).await;
    let removed =
        async { while c.send_as_admin(Method::GET, V1, Value::Null).await.status != 404 {} };
    let removed = tokio::time::timeout(DEADLINE, removed).await;
    removed.expect("v1 is gone");
    assert_eq!(apply("two", "v2", json!({})).await["aliases"], json!(["a"]));
    let moved = apply("one", "v2", json!({"host": "y"})).await;
    assert_eq!(
        (&moved["host"], &moved["aliases"]),
        (&"y".into(), &Value::Null)
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_write_to_an_event_drops_the_managers_of_its_other_group() {
    let c = start_apiserver().await;
    let apply = async |manager: &str, root: &str, mut config: Value| {
        config["kind"] = "Event".into();
        config["metadata"] = json!({"name": "a"});
        let line = format!("PATCH {root}/namespaces/default/events/a?fieldManager={manager}");
        send(&c, &line, APPLY, config).await.json()
    };
    let event =
        json!({"apiVersion": "v1", "involvedObject": {"namespace": "default"}, "message": "a"});
    apply("one", "/api/v1", event).await;
    let other = json!({"apiVersion": "events.k8s.io/v1", "note": "a"});
    let applied = apply("two", "/apis/events.k8s.io/v1", other).await;
    let managers = |event: &Value| {
        let managers = event["metadata"]["managedFields"].as_array();
        Vec::from_iter(managers.into_iter().flatten().map(|m| m["manager"].clone()))
    };
    assert_eq!(managers(&applied), ["two"]);
    let path = "/api/v1/namespaces/default/events/a?fieldManager=three";
    let patched = c.send_as_admin(Method::PATCH, path, json!({"message": "b"}));
    assert_eq!(managers(&patched.await.json()), ["three"]);
    c.tasks.stop().await;
}

#[tokio::test]
async fn an_apply_keeps_what_managers_of_another_version_own() {
    let c = start_apiserver().await;
    let apply = async |manager: &str, version: &str, spec: Value| {
        let config = json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a"}, "spec": spec});
        let path =
            format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/a");
        let response = send(
            &c,
            &format!("PATCH {path}?fieldManager={manager}"),
            APPLY,
            config,
        )
        .await;
        assert!(response.status < 300, "{:?}", response.body);
        response.json()["spec"].take()
    };
    // The target is one field in `v1`, and three in `v2`.
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
    let v1 =
        json!({"maxReplicas": 3, "scaleTargetRef": target, "targetCPUUtilizationPercentage": 50});
    apply("one", "v1", v1).await;
    let metrics = apply("two", "v2", json!({})).await["metrics"].take();
    let shared = json!({"scaleTargetRef": {"name": "a"}, "metrics": metrics, "minReplicas": 1});
    apply("two", "v2", shared).await;
    let left = apply("two", "v2", json!({})).await;
    assert_eq!(
        (&left["scaleTargetRef"], &left["metrics"]),
        (&target, &metrics)
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_faulty_webhook_fails_only_requests_that_need_conversion() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    create_definition(&c, definition(&hooks, "/lose", 0)).await;
    create(&c, host("a", "x:1")).await;
    let a = format!("{V2}/a");
    for (path, why) in [
        ("/lose", " returned 0 objects, expected 1"),
        (
            "/rename",
            " returned invalid converted object at index 0: must have the same name: a != other",
        ),
        ("/refuse", " failed: no way"),
    ] {
        let client = definition(&hooks, path, 0)["spec"]["conversion"].take();
        update_definition(&c, |spec| spec["conversion"] = client.clone()).await;
        let refused = c.send_as_admin(Method::GET, &a, Value::Null).await;
        assert_eq!(refused.status, 500);
        let message = format!("conversion webhook for example.com/v1, Kind=Host{why}");
        assert_eq!(refused.json()["message"], message);
        let observed = watch_events(
            &c,
            &format!("{V2}?watch=1&timeoutSeconds=1&resourceVersion=1"),
        )
        .await;
        assert_eq!(observed[0]["type"], "ERROR");
    }
    for (path, why) in [
        ("/uid", "expected response.uid="),
        ("/redirect", "a redirect (307), which is not followed"),
        ("/large", "the response is longer than 16777216 bytes"),
        ("/garbage", "json parse error"),
        ("/broken", "out of order"),
        ("/close", "EOF"),
    ] {
        let client = definition(&hooks, path, 0)["spec"]["conversion"].take();
        update_definition(&c, |spec| spec["conversion"] = client.clone()).await;
        let refused = c.send_as_admin(Method::GET, &a, Value::Null).await;
        let message = refused.json()["message"].to_string();
        assert_eq!(refused.status, 500, "{path}: {message}");
        assert!(message.contains(why), "{path}: {message}");
        let new = json!({"apiVersion": "example.com/v2", "kind": "Host", "metadata": {"name": "n"}, "host": "x"});
        let dry_run = c
            .send_as_admin(Method::POST, &format!("{V2}?dryRun=All"), new)
            .await;
        assert_eq!(dry_run.status, 500, "{path}");
        let stored = c.send_as_admin(Method::GET, V1, Value::Null).await.json();
        assert_eq!(names(&stored), ["a"], "{path}");
    }
    assert_eq!(hooks.call_count("/allow"), 0, "the target of the redirect");
    let client = definition(&hooks, "/hang", 0)["spec"]["conversion"].take();
    update_definition(&c, |spec| spec["conversion"] = client.clone()).await;
    let hanging = c.send_as_admin(Method::GET, &a, Value::Null);
    let others = async {
        while hooks.call_count("/hang") == 0 {
            tokio::task::yield_now().await;
        }
        create(&c, host("b", "y:2")).await;
        let list = c.send_as_admin(Method::GET, V1, Value::Null).await.json();
        assert_eq!(names(&list), ["a", "b"]);
    };
    tokio::select! {
        _ = hanging => panic!("the webhook does not answer"),
        () = others => {}
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn objects_are_migrated_by_updates_that_change_nothing() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    create_definition(&c, definition(&hooks, "/convert", 0)).await;
    let a = create(&c, host("a", "x:1")).await;
    let versions = definition(&hooks, "/convert", 1)["spec"]["versions"].take();
    update_definition(&c, |spec| spec["versions"] = versions.clone()).await;
    create(&c, host("b", "y:2")).await;
    for (path, field) in [(V1, "hostPort"), (V2, "host")] {
        let list = c.send_as_admin(Method::GET, path, Value::Null).await.json();
        assert_eq!(names(&list), ["a", "b"]);
        let items = list["items"].as_array().expect("a list");
        assert!(items.iter().all(|o| o[field].is_string()), "{list}");
    }
    let stored = async || {
        let store = kontiki_raft::Range::prefix("/registry/example.com/hosts/");
        // Reads the current state, without a limit on the number of keys.
        let page = c.store.range(store, None, 0).expect("it is readable");
        let first = String::from_utf8_lossy(&page.kvs[0].value).into_owned();
        (
            first.contains("example.com/v2\",\"kind"),
            page.kvs[0].mod_revision,
        )
    };
    assert!(!stored().await.0, "nothing has written it yet");
    // An empty patch, as storage version migrators send.
    let migrated = c
        .send_as_admin(Method::PATCH, &format!("{V1}/a"), json!({}))
        .await;
    assert_eq!(migrated.status, 200, "{:?}", migrated.body);
    assert_ne!(
        migrated.json()["metadata"]["resourceVersion"],
        a["metadata"]["resourceVersion"]
    );
    let (is_migrated, revision) = stored().await;
    assert!(is_migrated);
    let restarted = start_on_store(c.store.clone()).await;
    for c in [&c, &restarted] {
        c.send_as_admin(Method::PATCH, &format!("{V1}/a"), json!({}))
            .await;
    }
    assert_eq!(
        stored().await,
        (true, revision),
        "there is nothing left to migrate"
    );

    let without_v1 = |definition: &mut Value| {
        let versions = definition["spec"]["versions"].as_array_mut();
        versions.expect("a list").remove(0);
    };
    let mut definition = c
        .send_as_admin(Method::GET, DEFINITION, Value::Null)
        .await
        .json();
    assert_eq!(definition["status"]["storedVersions"], json!(["v1", "v2"]));
    without_v1(&mut definition);
    assert_eq!(
        c.send_as_admin(Method::PUT, DEFINITION, definition)
            .await
            .status,
        422
    );
    let status = json!({"status": {"storedVersions": ["v2"]}});
    let patched = c
        .send_as_admin(Method::PATCH, &format!("{DEFINITION}/status"), status)
        .await;
    let mut definition = patched.json();
    without_v1(&mut definition);
    assert_eq!(
        c.send_as_admin(Method::PUT, DEFINITION, definition)
            .await
            .status,
        200
    );
    for c in [c, restarted] {
        c.tasks.stop().await;
    }
}

#[tokio::test]
async fn thousands_of_objects_get_a_new_default() {
    const OBJECTS: usize = 3000;
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    let mut plain = definition(&hooks, "", 0);
    plain["spec"]["conversion"] = json!({"strategy": "None"});
    create_definition(&c, plain).await;
    // Written directly to the store, as if by another master.
    let store = Arc::clone(&c.store);
    let template = create(&c, host("template", "x:1")).await;
    let key = |name: &str| format!("/registry/example.com/hosts/default/{name}");
    let range = kontiki_raft::Range::prefix(key("template"));
    let page = store.range(range, None, 0).expect("it is readable");
    let stored = String::from_utf8_lossy(&page.kvs[0].value).into_owned();
    let ops = (0..OBJECTS).map(|i| kontiki_raft::Op::Put {
        key: key(&format!("o{i:04}")).into(),
        value: stored
            .replace("\"template\"", &format!("\"o{i:04}\""))
            .into(),
        ttl: None,
    });
    let ops: Vec<_> = ops.collect();
    for ops in ops.chunks(500) {
        let txn = kontiki_raft::Txn {
            preconditions: Vec::new(),
            ops: ops.to_vec(),
        };
        store.txn(txn).await.expect("written");
    }
    let first_page = format!("{V1}?limit=1000");
    let before = c
        .send_as_admin(Method::GET, &first_page, Value::Null)
        .await
        .json();
    update_definition(&c, |spec| {
        for version in spec["versions"].as_array_mut().expect("a list") {
            let schema = &mut version["schema"]["openAPIV3Schema"]["properties"];
            schema["color"] = json!({"type": "string", "default": "red"});
        }
    })
    .await;
    let is_red = |list: &Value| {
        let mut items = list["items"].as_array().expect("a list").iter();
        items.all(|o| o["color"] == "red")
    };
    // The next page comes from the history.
    let token = before["metadata"]["continue"].as_str().expect("a token");
    for path in [
        format!("{first_page}&continue={token}"),
        V1.to_owned(),
        V2.to_owned(),
    ] {
        let list = c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        assert!(is_red(&list), "{path}");
        let expected = if path.contains("limit") {
            1000
        } else {
            OBJECTS + 1
        };
        assert_eq!(names(&list).len(), expected);
    }
    // Events from before the change also come from the history.
    let revision = &template["metadata"]["resourceVersion"];
    let revision = revision.as_str().expect("a revision");
    let watch = format!("{V1}?watch=1&timeoutSeconds=1&resourceVersion={revision}");
    let observed = watch_events(&c, &watch).await;
    assert_eq!(observed.len(), OBJECTS);
    assert!(observed.iter().all(|e| e["object"]["color"] == "red"));
    c.tasks.stop().await;
}

#[tokio::test]
async fn field_managers_and_policies_see_the_field_names_of_their_version() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    create_definition(&c, definition(&hooks, "/convert", 0)).await;
    let created = create(&c, host("a", "x:1")).await;
    let owned = created["metadata"]["managedFields"][0]["fieldsV1"].to_string();
    assert!(owned.contains("f:hostPort"), "{owned}");
    let path = format!("{V2}/a");
    let patched = c
        .send_as_admin(Method::PATCH, &path, json!({"port": "2"}))
        .await;
    let owners = patched.json()["metadata"]["managedFields"].to_string();
    assert!(
        owners.contains("f:port") && !owners.contains("f:hostPort"),
        "{owners}"
    );

    let group = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["v2"], "operations": ["CREATE"], "resources": ["hosts"]});
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "object.port != '9'"}],
    }});
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    for (plural, object) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("{group}/validatingadmission{plural}");
        let created = c.send_as_admin(Method::POST, &path, object).await;
        assert_eq!(created.status, 201, "{:?}", created.body);
    }
    let refused = c.send_as_admin(Method::POST, V1, host("b", "x:9")).await;
    assert_eq!(refused.status, 422, "{:?}", refused.body);
    create(&c, host("c", "x:8")).await;
    c.tasks.stop().await;
}

#[tokio::test]
async fn match_conditions_see_objects_in_the_version_of_the_rule() {
    let c = start_apiserver().await;
    let hooks = FakeWebhookServer::start_with_alpn(&["http/1.1"]).await;
    create_definition(&c, definition(&hooks, "/convert", 0)).await;
    let fields = json!({
        "rules": [{"apiGroups": ["example.com"], "apiVersions": ["v2"], "operations": ["CREATE"], "resources": ["hosts"]}],
        "matchConditions": [{"name": "port", "expression": "object.port == '9'"}], "failurePolicy": "Ignore",
    });
    c.configure_validating_webhooks("v", vec![hooks.webhook_entry("deny", "", fields)])
        .await;
    let refused = c.send_as_admin(Method::POST, V1, host("a", "x:9")).await;
    assert_eq!(refused.status, 418, "{:?}", refused.body);
    create(&c, host("b", "x:8")).await;

    // A failed conversion does not let the object bypass the webhook.
    let client = definition(&hooks, "/refuse", 0)["spec"]["conversion"].take();
    update_definition(&c, |spec| spec["conversion"] = client.clone()).await;
    let refused = c.send_as_admin(Method::POST, V1, host("a", "x:9")).await;
    assert_eq!(refused.status, 500, "{:?}", refused.body);
    c.tasks.stop().await;
}
