//! Tests watches from a revision that has left the watch cache: they are served from the store's
//! history only while that is cheap. Runs an API server with an in-memory store.

use futures::StreamExt;
use kontiki_api::catalogue::known;
use kontiki_reconcile::{Client, WatchEvent, WatchParams};

use super::*;

#[tokio::test]
async fn old_revisions_are_replayed_unless_most_changes_are_not_selected() {
    let memory = Arc::new(kontiki_cost::ProcessMemory::default());
    let store = Arc::new(kontiki_raft::memory());
    let c = start_configured(store, |config| config.memory = memory.clone()).await;
    let api = &c.server.in_process;
    let client = Client::new(api.clone(), "test");
    let create = async |namespace: &str, object: Value| {
        let created = client.create(known::configmaps(), namespace, &object).await;
        created.expect("created")
    };
    let before = c.store.applied_revision().0.to_string();
    for n in 0..300 {
        create("default", configmap(&format!("small-{n}"))).await;
    }
    // These push the earlier events out of the cache, which keeps 128 KiB while memory is short.
    let _taken = memory.events.reserve(1 << 30);
    for n in 0..20 {
        let data = json!({"key": "x".repeat(7000)});
        create(
            "kube-system",
            json!({"metadata": {"name": format!("large-{n}")}, "data": data}),
        )
        .await;
    }
    let first_event = async |label_selector: &str, field_selector: &str| {
        let params = WatchParams {
            namespace: "default".into(),
            label_selector: label_selector.into(),
            field_selector: field_selector.into(),
            resource_version: before.clone(),
            ..Default::default()
        };
        let mut watch = api.watch(known::configmaps(), params).await?;
        match tokio::time::timeout(DEADLINE, watch.next()).await {
            Ok(Some(WatchEvent::Added(object))) => {
                let object: Value = serde_json::from_slice(&object).expect("JSON");
                Ok::<_, kontiki_reconcile::CallError>(object["metadata"]["name"].clone())
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(first_event("", "").await.expect("replayed"), "small-0");
    let by_name = first_event("", "metadata.name=small-299").await;
    assert_eq!(by_name.expect("replayed"), "small-299");
    let error = first_event("app=other", "")
        .await
        .expect_err("a list is cheaper");
    assert_eq!(
        error.api_error().map(kontiki_api::ApiError::code),
        Some(410)
    );
    c.tasks.stop().await;
}

#[tokio::test]
async fn watches_resume_after_a_restart() {
    let c = start_apiserver().await;
    let list = c
        .send_as_admin(Method::GET, CONFIGMAPS, Value::Null)
        .await
        .json();
    let revision = list["metadata"]["resourceVersion"]
        .as_str()
        .expect("a revision")
        .to_owned();
    c.send_as_admin(Method::POST, CONFIGMAPS, configmap("a"))
        .await;
    c.send_as_admin(Method::DELETE, &format!("{CONFIGMAPS}/a"), Value::Null)
        .await;
    c.tasks.stop().await;
    let restarted = start_on_store(c.store.clone()).await;
    restarted
        .send_as_admin(Method::POST, CONFIGMAPS, configmap("b"))
        .await;
    let path = format!("{CONFIGMAPS}?watch=1&timeoutSeconds=1&resourceVersion={revision}");
    let observed = restarted
        .send_as_admin(Method::GET, &path, Value::Null)
        .await
        .body;
    let lines = observed.split(|b| *b == b'\n').filter(|l| !l.is_empty());
    let events: Vec<(String, String)> = lines
        .map(|l| serde_json::from_slice::<Value>(l).expect("an event"))
        .map(|e| {
            (
                e["type"].to_string(),
                e["object"]["metadata"]["name"].to_string(),
            )
        })
        .collect();
    let event = |t: &str, n: &str| (format!("{t:?}"), format!("{n:?}"));
    assert_eq!(
        events,
        [
            event("ADDED", "a"),
            event("DELETED", "a"),
            event("ADDED", "b")
        ]
    );
    restarted.tasks.stop().await;
}

#[tokio::test]
async fn a_watch_that_selects_few_changes_resumes_after_a_restart() {
    let c = start_apiserver().await;
    let before = c.store.applied_revision().0;
    let client = Client::new(c.server.in_process.clone(), "test");
    // More than one step of the history, and more than a single watch may discard.
    for n in 0..1100 {
        let mut object = configmap(&format!("c{n}"));
        object["metadata"]["labels"] = json!({"selected": (n % 500 == 0).to_string()});
        let created = client.create(known::configmaps(), "default", &object).await;
        created.expect("created");
    }
    c.tasks.stop().await;
    let restarted = start_on_store(c.store.clone()).await;
    let names_after = async |revision: u64| {
        let query = format!(
            "watch=1&timeoutSeconds=1&labelSelector=selected%3Dtrue&resourceVersion={revision}"
        );
        let response = restarted
            .send_as_admin(Method::GET, &format!("{CONFIGMAPS}?{query}"), Value::Null)
            .await;
        let events = serde_json::Deserializer::from_slice(&response.body).into_iter::<Value>();
        Vec::from_iter(events.map(|e| e.expect("an event")["object"]["metadata"]["name"].clone()))
    };
    // The second watch extends the history of the first, and the third needs no more.
    assert_eq!(names_after(before + 750).await, ["c1000"]);
    assert_eq!(names_after(before).await, ["c0", "c500", "c1000"]);
    assert_eq!(names_after(before + 250).await, ["c500", "c1000"]);
    restarted.tasks.stop().await;
}
