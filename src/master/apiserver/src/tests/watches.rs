//! Tests the bookmarks of watches, against an API server with an in-memory store.

use futures::StreamExt;
use http::Method;
use http_body_util::{BodyExt, Full};
use kontiki_api::catalogue::known;
use kontiki_json::{Value, json};
use kontiki_reconcile::views::PeerNodeView;
use kontiki_reconcile::{Client, ListParams, PatchKind, WatchEvent, WatchParams, WatchStream};

use super::{CONFIGMAPS, DEADLINE, TestApiServer, configmap, start_apiserver};

/// More than the cooperative budget of a tokio task.
const EVENTS: usize = 400;
/// More than the queue of a watch holds.
const OVERFLOWING_EVENTS: usize = 1100;

/// Opens a watch of ConfigMaps, and makes `count` changes without reading from it.
async fn unread_watch(cluster: &TestApiServer, count: usize) -> WatchStream {
    let (api, r) = (cluster.server.in_process.clone(), known::configmaps());
    let page = api.list(r, ListParams::default()).await.expect("a list");
    let params = WatchParams {
        resource_version: page.resource_version,
        ..WatchParams::default()
    };
    let watch = api.watch(r, params).await.expect("a watch");
    // `loop` is the field manager of the writes.
    let client = Client::new(api, "loop");
    for n in 0..count {
        // The queue would grow with the number of objects.
        let name = format!("c{}", n % EVENTS);
        let mut object = configmap(&name);
        object["data"] = kontiki_json::json!({"change": n.to_string()});
        object["apiVersion"] = "v1".into();
        object["kind"] = "ConfigMap".into();
        let applied = client.force_apply(r, ("default", &name), &object).await;
        applied.expect("applied");
    }
    watch
}

#[tokio::test]
async fn a_bookmark_does_not_overtake_queued_events() {
    let c = start_apiserver().await;
    let api = c.server.in_process.clone();
    let mut watch = unread_watch(&c, EVENTS).await;
    let progress_revision = api
        .request_watch_progress()
        .await
        .expect("the store answers");
    // Tokio renews the cooperative budget whenever the task yields, so this loop must await nothing
    // but the watch.
    let mut received = 0;
    let bookmark = tokio::time::timeout(DEADLINE, async {
        loop {
            match watch.next().await.expect("the watch goes on") {
                WatchEvent::Added(_) => received += 1,
                WatchEvent::Bookmark(revision) => break revision,
                other => panic!("{other:?}"),
            }
        }
    });
    let bookmark = bookmark.await.expect("in time");
    assert_eq!(received, EVENTS, "the bookmark {bookmark} came too early");
    assert!(bookmark.parse::<u64>().expect("a revision") >= progress_revision);
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_watch_that_has_fallen_behind_ends_without_a_bookmark() {
    let c = start_apiserver().await;
    let api = c.server.in_process.clone();
    let watch = unread_watch(&c, OVERFLOWING_EVENTS).await;
    api.request_watch_progress()
        .await
        .expect("the store answers");
    // The queue holds a multiple of the cooperative budget, so a whole budget ends with its last
    // event.
    tokio::task::yield_now().await;
    let events = tokio::time::timeout(DEADLINE, watch.collect::<Vec<_>>()).await;
    let events = events.expect("the watch ends");
    assert!(events.len() < OVERFLOWING_EVENTS);
    let other = events
        .iter()
        .find(|e| !matches!(e, WatchEvent::Added(_) | WatchEvent::Modified(_)));
    assert!(other.is_none(), "{other:?} skips the dropped events");
    c.tasks.stop().await;
}

#[tokio::test]
async fn the_end_of_the_initial_events_is_in_a_row_of_a_table() {
    let c = start_apiserver().await;
    let path = format!(
        "{CONFIGMAPS}?watch=1&labelSelector=none&allowWatchBookmarks=true\
         &sendInitialEvents=true&resourceVersionMatch=NotOlderThan&timeoutSeconds=10"
    );
    let request = http::Request::get(path)
        .header("host", "localhost")
        .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
        .body(Full::default())
        .expect("a request");
    let mut connection = c.connect(Some(&c.admin_identity())).await;
    let response = connection.send_request(request).await.expect("an answer");
    let mut body = response.into_body();
    let mut line: Vec<u8> = Vec::new();
    while !line.contains(&b'\n') {
        let frame = body.frame().await.expect("an event").expect("read");
        line.extend_from_slice(&frame.into_data().expect("data"));
    }
    let event: Value = serde_json::from_slice(&line).expect("one event");
    assert_eq!(event["type"], "BOOKMARK");
    let annotations = &event["object"]["rows"][0]["object"]["metadata"]["annotations"];
    assert_eq!(annotations["k8s.io/initial-events-end"], "true", "{event}");
    drop((body, connection));
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_bookmark_has_the_fields_that_upstream_always_serializes() {
    let c = start_apiserver().await;
    for resource in ["pods", "podaddresses"] {
        let query = "watch=1&allowWatchBookmarks=true&timeoutSeconds=1";
        let path = format!("/api/v1/namespaces/default/{resource}?{query}");
        let events = c.send_as_admin(Method::GET, &path, Value::Null).await.body;
        let first = events.split(|b| *b == b'\n').next().expect("a line");
        let event: Value = serde_json::from_slice(first).expect("an event");
        assert_eq!(event["type"], "BOOKMARK");
        assert_eq!(event["object"]["spec"], json!({"containers": null}));
        let annotations = &event["object"]["metadata"]["annotations"];
        assert_eq!(annotations["k8s.io/initial-events-end"], "true");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn every_read_refuses_a_resource_version_that_is_no_number() {
    let c = start_apiserver().await;
    for query in ["/default?", "?", "?watch=1&"] {
        let path = format!("/api/v1/namespaces{query}resourceVersion=a");
        let response = c.send_as_admin(Method::GET, &path, Value::Null).await;
        assert_eq!(response.status, 400, "{path}");
    }
    c.tasks.stop().await;
}

#[tokio::test]
async fn a_watch_gets_a_bookmark_before_its_timeout() {
    let c = start_apiserver().await;
    let created = c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"));
    let created = created.await.json();
    let revision = |object: &Value| {
        let text = object["metadata"]["resourceVersion"].as_str();
        text.expect("a version").parse::<u64>().expect("a number")
    };
    let path = format!(
        "{CONFIGMAPS}?watch=1&labelSelector=none&allowWatchBookmarks=true&timeoutSeconds=3\
         &resourceVersion={}&pretty=true",
        revision(&created) - 1
    );
    let response = c.send_as_admin(Method::GET, &path, Value::Null).await;
    // Clients read events line by line, so `pretty` has no effect.
    assert_eq!(memchr::memchr_iter(b'\n', &response.body).count(), 1);
    let event = response.json();
    assert_eq!(event["type"], "BOOKMARK");
    assert!(revision(&event["object"]) >= revision(&created));
    c.tasks.stop().await;
}

/// Every node has such a watch, so an event for each status report would grow with the square of
/// the nodes.
#[tokio::test]
async fn a_reduced_watch_has_only_the_changes_that_nodes_read() {
    let c = start_apiserver().await;
    let client = Client::new(c.server.in_process.clone(), "test");
    let get = async |path: &str| c.send_as_admin(Method::GET, path, Value::Null).await;
    let account = json!({"metadata": {"name": "default"}});
    let _may_exist = client
        .create(known::serviceaccounts(), "default", &account)
        .await;
    let node = json!({"metadata": {"name": "a", "annotations": {"a": "b"}}, "spec": {
        "podCIDR": "10.1.0.0/24", "taints": [{"key": "a", "effect": "NoSchedule"}]}});
    let containers = json!([{"name": "c", "image": "i"}]);
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": containers}});
    let address = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
    let pod_ip = json!({"podIP": "10.1.0.2", "podIPs": [{"ip": "10.1.0.2"}]});
    for (resource, namespace, path, object, visible) in [
        (known::nodes(), "", "nodes?reduced=true", node, address),
        (known::pods(), "default", "podaddresses?", pod, pod_ip),
    ] {
        let revision = |object: &Value| object["metadata"]["resourceVersion"].clone();
        let created = client.create(resource, namespace, &object).await;
        let before = revision(&created.expect("created"));
        let before = before.as_str().expect("a version");
        let patch = async |status: Value| {
            let (key, patch) = ((namespace, "a"), json!({"status": status}));
            let patched = client.patch(resource, key, "status", PatchKind::Merge, &patch);
            revision(&patched.await.expect("patched"))
        };
        let condition =
            |why| json!({"conditions": [{"type": "A", "status": "True", "reason": why}]});
        let path = format!("/api/v1/{path}&watch=1&resourceVersion={before}&timeoutSeconds=");
        let request = http::Request::get(format!("{path}60")).header("host", "localhost");
        let mut connection = c.connect(Some(&c.admin_identity())).await;
        let live = connection.send_request(request.body(Full::default()).expect("a request"));
        let mut live = live.await.expect("an answer").into_body();

        patch(condition("Before")).await;
        let changed = patch(visible).await;
        patch(condition("After")).await;
        let frame = live.frame().await.expect("an event").expect("read");
        let replayed = get(&format!("{path}1")).await.body;
        for events in [frame.into_data().expect("data"), replayed] {
            let event: Value = serde_json::from_slice(&events).expect("one event");
            assert_eq!(revision(&event["object"]), changed, "{event}");
            assert!(event["object"]["status"].get("conditions").is_none());
        }
    }
    let [whole, reduced] = ["/api/v1/nodes", "/api/v1/nodes?reduced=true"].map(get);
    let view = |list: Value| kontiki_json::from_value::<PeerNodeView>(list["items"][0].clone());
    let [whole, reduced] = [whole.await, reduced.await].map(|r| view(r.json()).expect("a Node"));
    assert_eq!(whole, reduced);
    c.tasks.stop().await;
}
