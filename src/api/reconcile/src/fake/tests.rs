//! Unit tests of `FakeApi`: preconditions, watches, lists and finalizers.
//!
//! `known` has the built-in resources. The client's field manager is `test`, and the subresource
//! `""` is the object itself.

use futures::StreamExt;
use kontiki_api::catalogue::known;
use kontiki_json::json;

use super::*;
use crate::client::{Client, DeleteOptions};

fn pod(name: &str, node: &str) -> Value {
    json!({"metadata": {"namespace": "ns", "name": name, "labels": {"app": name}}, "spec": {"nodeName": node}})
}

async fn next(stream: &mut WatchStream) -> (&'static str, Value) {
    let (kind, bytes) = match stream.next().await.expect("the watch is open") {
        WatchEvent::Added(b) => ("added", b),
        WatchEvent::Modified(b) => ("modified", b),
        WatchEvent::Deleted(b) => ("deleted", b),
        e => panic!("{e:?}"),
    };
    (kind, serde_json::from_slice(&bytes).expect("JSON"))
}

#[tokio::test]
async fn writes_check_preconditions_and_raise_generation_and_revision() {
    let fake = FakeApi::default();
    let client = Client::new(fake.api(), "test");
    let r = known::deployments();
    let created = client
        .create(
            r,
            "ns",
            &json!({"metadata": {"name": "d"}, "spec": {"replicas": 1}}),
        )
        .await
        .expect("new");
    assert!(
        client
            .create(r, "ns", &created)
            .await
            .expect_err("twice")
            .is_already_exists()
    );
    let patch = json!({"metadata": {"resourceVersion": "1"}, "spec": {"replicas": 2}});
    let stale = client
        .patch(r, ("ns", "d"), "", PatchKind::Merge, &patch)
        .await;
    assert!(stale.expect_err("stale").is_conflict());
    let patch = json!({"spec": {"replicas": 2}, "status": {"replicas": 9}});
    let v = client
        .patch(r, ("ns", "d"), "", PatchKind::Merge, &patch)
        .await
        .expect("patched");
    assert_eq!(
        (&v["metadata"]["generation"], &v["status"]),
        (&json!(2), &Value::Null)
    );
    let patch = json!({"spec": {"replicas": 3}, "status": {"replicas": 2}});
    let v = client
        .patch(r, ("ns", "d"), "status", PatchKind::Merge, &patch)
        .await
        .expect("patched");
    assert_eq!(
        (&v["spec"]["replicas"], &v["status"]["replicas"]),
        (&json!(2), &json!(2))
    );
    let ops = json!([{"op": "test", "path": "/spec/replicas", "value": 5}]);
    assert!(
        client
            .patch(r, ("ns", "d"), "", PatchKind::Json, &ops)
            .await
            .is_err(),
        "the `test` operation of the JSON patch fails"
    );
}

#[tokio::test]
async fn watches_report_objects_that_start_or_stop_to_match() {
    let fake = FakeApi::default();
    let r = known::pods();
    let params = WatchParams {
        field_selector: "spec.nodeName=n".into(),
        resource_version: "1".into(),
        ..WatchParams::default()
    };
    let mut stream = fake.watch(r, params).await.expect("a watch");
    fake.put(r, pod("other", "m"));
    fake.put(r, pod("p", ""));
    let client = Client::new(fake.api(), "test");
    let binding = json!({"target": {"name": "n"}});
    client
        .create_subresource(r, ("ns", "p"), "binding", &binding)
        .await
        .expect("bound");
    assert!(
        client
            .create_subresource(r, ("ns", "p"), "binding", &binding)
            .await
            .expect_err("twice")
            .is_conflict()
    );
    let (kind, v) = next(&mut stream).await;
    assert_eq!((kind, v["metadata"]["name"].as_str()), ("added", Some("p")));
    client
        .delete(r, "ns", "p", &DeleteOptions::default())
        .await
        .expect("deleted");
    assert_eq!(
        next(&mut stream).await.0,
        "modified",
        "the pod stays during its grace period"
    );
    let now = DeleteOptions {
        grace_period_seconds: Some(0),
        ..DeleteOptions::default()
    };
    client.delete(r, "ns", "p", &now).await.expect("deleted");
    assert_eq!(next(&mut stream).await.0, "deleted");
    fake.compact();
    let params = WatchParams {
        resource_version: "2".into(),
        ..WatchParams::default()
    };
    let first = fake.watch(r, params).await.expect("a watch").next().await;
    assert!(matches!(first, Some(WatchEvent::Error(e)) if e.reason() == Reason::Expired));
}

#[tokio::test]
async fn lists_have_pages_and_selectors() {
    let fake = FakeApi::default();
    let r = known::pods();
    for name in ["a", "b", "c"] {
        fake.put(r, pod(name, "n"));
    }
    let mut p = ListParams {
        limit: 2,
        ..ListParams::default()
    };
    let page = fake.list(r, p.clone()).await.expect("a page");
    p.continue_token = page.continue_token;
    assert_eq!(
        (
            page.items.len(),
            fake.list(r, p).await.expect("a page").items.len()
        ),
        (2, 1)
    );
    let p = ListParams {
        label_selector: "app in (b,c)".into(),
        ..ListParams::default()
    };
    assert_eq!(fake.list(r, p).await.expect("a page").items.len(), 2);
}

#[tokio::test]
async fn finalizers_delay_the_removal() {
    let fake = FakeApi::default();
    let client = Client::new(fake.api(), "test");
    fake.put(known::namespaces(), json!({"metadata": {"name": "x"}}));
    client
        .delete(known::namespaces(), "", "x", &DeleteOptions::default())
        .await
        .expect("deleted");
    let ns = fake
        .object(known::namespaces(), "", "x")
        .expect("the finalizer keeps the namespace");
    assert_eq!(ns["status"]["phase"], "Terminating");
    let body = json!({"spec": {"finalizers": []}});
    client
        .update(known::namespaces(), ("", "x"), "finalize", &body)
        .await
        .expect("finalized");
    assert!(fake.object(known::namespaces(), "", "x").is_none());
    fake.put(known::pods(), pod("p", ""));
    let foreground = DeleteOptions {
        propagation_policy: Some("Foreground"),
        ..DeleteOptions::default()
    };
    client
        .delete(known::pods(), "ns", "p", &foreground)
        .await
        .expect("deleted");
    let none = json!({"metadata": {"finalizers": null}});
    client
        .patch(known::pods(), ("ns", "p"), "", PatchKind::Merge, &none)
        .await
        .expect("patched");
    assert!(fake.object(known::pods(), "ns", "p").is_none());
}
