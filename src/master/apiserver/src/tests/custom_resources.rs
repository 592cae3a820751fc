//! Tests serving custom resources (schemas, versions, discovery, deletion) against API servers with
//! an in-memory store.

use http::Method;
use kontiki_json::{Value, json};

use super::{DEADLINE, TestApiServer, start_apiserver, start_on_store};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub(super) const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// A CustomResourceDefinition with a default, a limit, and the subresources `status` and `scale`.
fn definition() -> Value {
    let spec = json!({"type": "object", "properties": {
        "size": {"type": "string", "default": "small"},
        "replicas": {"type": "integer", "maximum": 10},
    }});
    let status = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    let scale =
        json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    let version = |name: &str, is_stored: bool| {
        json!({
            "name": name, "served": true, "storage": is_stored, "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": scale},
            "additionalPrinterColumns": [{"name": "Size", "type": "string", "jsonPath": ".spec.size"}],
            "selectableFields": [{"jsonPath": ".spec.size"}],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "shortNames": ["wd"]},
            "versions": [version("v1", true), version("v2", false)],
        },
    })
}

pub(super) fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

/// Waits until a request for the path returns this status code.
pub(super) async fn wait_for_status(c: &TestApiServer, path: &str, status: u16) {
    let reached = async {
        while c.send_as_admin(Method::GET, path, Value::Null).await.status != status {
            tokio::task::yield_now().await;
        }
    };
    let reached = tokio::time::timeout(DEADLINE, reached).await;
    reached.unwrap_or_else(|_| panic!("{path} does not answer {status}"));
}

/// Creates the definition and waits until its kind is served.
pub(super) async fn define_widgets(c: &TestApiServer) {
    let created = c
        .send_as_admin(Method::POST, DEFINITIONS, definition())
        .await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    wait_for_status(c, WIDGETS, 200).await;
}

#[tokio::test]
async fn objects_are_pruned_defaulted_and_validated() {
    let c = start_apiserver().await;
    assert_eq!(
        c.send_as_admin(Method::GET, WIDGETS, Value::Null)
            .await
            .status,
        404
    );
    define_widgets(&c).await;
    let a = widget("a", json!({"replicas": 1, "unknown": true}));
    let created = c.send_as_admin(Method::POST, WIDGETS, a.clone()).await;
    assert_eq!(created.status, 201, "{:?}", created.body);
    assert_eq!(
        created.json()["spec"],
        json!({"replicas": 1, "size": "small"})
    );
    assert_eq!(created.json()["metadata"]["generation"], 1);
    let strict = format!("{WIDGETS}?fieldValidation=Strict");
    assert_eq!(c.send_as_admin(Method::POST, &strict, a).await.status, 400);

    let too_many = widget("b", json!({"replicas": 11}));
    let refused = c.send_as_admin(Method::POST, WIDGETS, too_many).await;
    assert_eq!(refused.status, 422);
    assert_eq!(
        refused.json()["details"]["causes"][0]["field"],
        "spec.replicas"
    );

    let path = format!("{WIDGETS}/a");
    let patch = json!({"spec": {"size": "large"}, "status": {"replicas": 5}});
    let patched = c.send_as_admin(Method::PATCH, &path, patch).await.json();
    assert_eq!(patched["spec"]["size"], "large");
    assert_eq!(
        patched["status"],
        Value::Null,
        "the status is writable only through its subresource"
    );
    assert_eq!(patched["metadata"]["generation"], 2);
    let status = json!({"status": {"replicas": 5}, "spec": {"size": "small"}});
    let status_path = format!("{path}/status");
    let written = c
        .send_as_admin(Method::PATCH, &status_path, status)
        .await
        .json();
    assert_eq!(written["status"]["replicas"], 5);
    assert_eq!(written["spec"]["size"], "large");

    let scale = format!("{path}/scale");
    let scaled = c.send_as_admin(Method::PATCH, &scale, json!({"spec": {"replicas": 3}}));
    assert_eq!(scaled.await.json()["spec"]["replicas"], 3);
    let refused = c.send_as_admin(Method::PATCH, &scale, json!({"spec": {"replicas": 12}}));
    assert_eq!(refused.await.status, 422);
    c.tasks.stop().await;
}

#[tokio::test]
async fn every_version_is_served_in_discovery_lists_and_watches() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    for (name, size) in [("a", "small"), ("b", "large")] {
        let created = c.send_as_admin(Method::POST, WIDGETS, widget(name, json!({"size": size})));
        assert_eq!(created.await.status, 201);
    }
    let groups = c
        .send_as_admin(Method::GET, "/apis/example.com", Value::Null)
        .await;
    assert_eq!(groups.json()["preferredVersion"]["version"], "v2");
    let resources = c.send_as_admin(Method::GET, "/apis/example.com/v1", Value::Null);
    let resources = resources.await.json();
    let names: Vec<&Value> = resources["resources"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|r| &r["name"])
        .collect();
    assert_eq!(names, ["widgets", "widgets/scale", "widgets/status"]);
    assert_eq!(resources["resources"][0]["shortNames"], json!(["wd"]));

    let selected = format!("{WIDGETS}?fieldSelector=spec.size%3Dlarge");
    let second = WIDGETS.replace("/v1/", "/v2/");
    let list = c
        .send_as_admin(Method::GET, &selected, Value::Null)
        .await
        .json();
    assert_eq!(list["kind"], "WidgetList");
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(list["items"][0]["metadata"]["name"], "b");
    let list = c
        .send_as_admin(Method::GET, &second, Value::Null)
        .await
        .json();
    assert_eq!(list["items"][0]["apiVersion"], "example.com/v2");
    let watch = format!("{second}?watch=1&timeoutSeconds=1&fieldSelector=spec.size%3Dlarge");
    let events = c.send_as_admin(Method::GET, &watch, Value::Null).await;
    let event: Value = serde_json::from_slice(&events.body).expect("one event");
    assert_eq!(event["object"]["apiVersion"], "example.com/v2");
    assert_eq!(event["object"]["metadata"]["name"], "b");
    c.tasks.stop().await;
}

#[tokio::test]
async fn other_masters_serve_a_kind_too_and_a_restart_keeps_it() {
    let first = start_apiserver().await;
    let second = start_on_store(first.store.clone()).await;
    define_widgets(&first).await;
    let created = second.send_as_admin(Method::POST, WIDGETS, widget("a", json!({})));
    assert_eq!(created.await.status, 201);
    let path = format!("{WIDGETS}/a");
    assert_eq!(
        first
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .status,
        200
    );

    // A new default applies to stored objects as well.
    let color_pointer = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/color";
    let definition_path = format!("{DEFINITIONS}/widgets.example.com");
    let mut changed = first
        .send_as_admin(Method::GET, &definition_path, Value::Null)
        .await
        .json();
    let (parent, field) = color_pointer.rsplit_once('/').expect("a path");
    changed.pointer_mut(parent).expect("a schema")[field] =
        json!({"type": "string", "default": "red"});
    let updated = first
        .send_as_admin(Method::PUT, &definition_path, changed)
        .await;
    assert_eq!(updated.status, 200, "{:?}", updated.body);
    let third = start_on_store(first.store.clone()).await;
    for c in [&first, &second, &third] {
        let a = c
            .send_as_admin(Method::GET, &path, Value::Null)
            .await
            .json();
        assert_eq!(a["spec"], json!({"color": "red", "size": "small"}));
    }
    for c in [first, second, third] {
        c.tasks.stop().await;
    }
}

#[tokio::test]
async fn objects_stay_usable_after_the_storage_version_changes() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    let created = c.send_as_admin(Method::POST, WIDGETS, widget("a", json!({})));
    assert_eq!(created.await.status, 201);
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let mut changed = c
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .json();
    for (version, is_stored) in [(0, false), (1, true)] {
        changed["spec"]["versions"][version]["storage"] = is_stored.into();
    }
    let updated = c.send_as_admin(Method::PUT, &path, changed).await;
    assert_eq!(updated.status, 200, "{:?}", updated.body);

    let a = format!("{}/a", WIDGETS.replace("/v1/", "/v2/"));
    let read = c.send_as_admin(Method::GET, &a, Value::Null).await.json();
    assert_eq!(read["apiVersion"], "example.com/v2");
    let patch = json!({"spec": {"size": "large"}});
    let patched = c.send_as_admin(Method::PATCH, &a, patch).await;
    assert_eq!(patched.status, 200, "{:?}", patched.body);
    c.tasks.stop().await;
}

#[tokio::test]
async fn deleting_a_definition_deletes_its_objects() {
    let c = start_apiserver().await;
    define_widgets(&c).await;
    c.send_as_admin(Method::POST, WIDGETS, widget("a", json!({})))
        .await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    assert_eq!(
        c.send_as_admin(Method::DELETE, &path, Value::Null)
            .await
            .status,
        200
    );
    wait_for_status(&c, &path, 404).await;
    wait_for_status(&c, WIDGETS, 404).await;
    define_widgets(&c).await;
    let list = c
        .send_as_admin(Method::GET, WIDGETS, Value::Null)
        .await
        .json();
    assert_eq!(list["items"], json!([]));
    c.tasks.stop().await;
}
